// The form that adds or edits a trunk. It shows recent calls as dialled, understood and priced before it saves.

import { fetchJson, queryString } from "../lib/api.js";
import { field, muted } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { parseTime } from "../lib/dates.js";
import { h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { fetchProducts, productInput } from "../rates/products.js";
import { runForm, select, signingForm, textInput } from "../settlement/forms.js";
import { listing, tag } from "../settlement/parts.js";

const NATIONAL = "national";
const FORMATS = [
  ["", "Inferred from traffic"],
  ["international", "International, with or without +"],
  ["00", "International, after 00"],
  ["011", "International, after 011"],
  [NATIONAL, "National"],
];
const DIRECTIONS = [
  ["incoming", "Incoming: from the partner"],
  ["outgoing", "Outgoing: to the partner"],
  ["", "Both"],
];
const BILLED_ELSEWHERE = [
  ["", "No"],
  ["yes", "Yes, by another of your services"],
];
const NAME_LENGTH_MAX = 64;

/** @param {string} name */
export const trunkPath = (name) => `v1/declared-trunks/${encodeURIComponent(name)}`;

/** Return a name for a partner's trunk. It has no address, because names are logged. @param {string} partner @param {(name: string) => boolean} isTaken */
export function unusedName(partner, isTaken) {
  const stem = partner.replace(/^-+/, "") || "trunk";
  let name = stem;
  for (let number = 2; isTaken(name); number += 1) name = `${stem}-${number}`;
  return name;
}

export function formatName(numberFormat = "") {
  const [kind, country] = numberFormat.toLowerCase().split(":");
  return country
    ? `National (${country.toUpperCase()})`
    : (FORMATS.find(([name]) => name === kind)?.[1] ?? numberFormat);
}

/** @param {any} reading */
export const priceText = (reading) =>
  reading.amount === null
    ? "no rate"
    : `${reading.amount} ${reading.currency}${reading.destination && `, ${reading.destination}`}`;

/** Return a stored time as its control shows it: in UTC, to the minute. */
function minuteOf(time = "") {
  const ms = parseTime(time);
  return Number.isNaN(ms) ? "" : new Date(ms).toISOString().slice(0, 16);
}

/** @param {Record<string, string>} values those of the form @param {any} stored the trunk as it was before */
function trunkOf(values, stored) {
  // A time that was not changed keeps its seconds and its offset.
  const timeOf = (name) =>
    values[name] === minuteOf(stored[name]) ? (stored[name] ?? "") : values[name] && `${values[name]}Z`;
  const patterns = values.fields
    .split("\n")
    .filter((line) => line.trim())
    .map((line) => {
      const [name, ...pattern] = line.split("=");
      return [name.trim(), pattern.join("=").trim()];
    });
  const fields = Object.fromEntries(patterns);
  if (Object.keys(fields).length < patterns.length)
    throw new Error("Each CDR field can have only one pattern. Add a trunk for each.");
  return {
    partner: values.partner,
    direction: values.direction,
    product: values.product.trim(),
    address: values.address.split(/[\s,;]+/).filter(Boolean),
    port: Number(values.port),
    tech_prefix: values.tech_prefix.trim(),
    fields,
    since: timeOf("since"),
    until: timeOf("until"),
    was_assigned: Boolean(stored.was_assigned),
    billed_elsewhere: Boolean(values.billed_elsewhere),
    number_format:
      values.number_format === NATIONAL ? `${NATIONAL}:${values.country.trim().toUpperCase()}` : values.number_format,
  };
}

const fetchPreview = (name, trunk, replaces) =>
  fetchJson(`${trunkPath(name)}/preview${queryString({ replaces })}`, { method: "POST", body: trunk });

/** @param {any} preview @param {boolean} isPriced */
const warningsOf = (preview, isPriced) =>
  [
    isPriced &&
      preview.in_doubt &&
      `The number of ${f.plural(preview.in_doubt, "call")} is in doubt. Check the tech prefix and the number format.`,
    preview.taken_from.length &&
      `Some of these calls match ${preview.taken_from.join(", ")} today. Calls that are already in an account stay there.`,
    preview.ties_with.length &&
      `Some calls match ${preview.ties_with.join(", ")} equally well, and would be held. Add a condition.`,
  ].filter(Boolean);

/** Return a line with one call of a partner's trunk, as understood and priced, and any warnings. */
export async function shortPreview(name, trunk) {
  const preview = await fetchPreview(name, trunk);
  const call = preview.calls.find(({ seconds }) => seconds) ?? preview.calls[0];
  const readings = call?.readings.map((reading) => `${reading.number}: ${priceText(reading)}`).join(" or ");
  const lacksRate = call?.readings.some((reading) => reading.amount === null);
  return [
    readings
      ? h("span", { class: lacksRate ? "second warn" : "second" }, `e.g. ${f.count(call.seconds)} s to ${readings}`)
      : null,
    warningsOf(preview, true).map((text) => h("span", { class: "second warn" }, text)),
  ];
}

/** @param {any} preview @param {boolean} isPriced */
function previewContent(preview, isPriced) {
  const rows = preview.calls.map((/** @type {any} */ call) => [
    [h("code", null, call.dialled || "no number"), h("span", { class: "second" }, call.direction)],
    [
      call.readings.map((/** @type {any} */ reading) => reading.number).join(" or "),
      call.is_in_doubt ? [" ", tag("in doubt", "warn-tag")] : null,
    ],
    call.seconds ? `${f.count(call.seconds)} s` : "unanswered",
    isPriced ? call.readings.map(priceText).join(" or ") || "no rate" : "not billed",
  ]);
  return [
    h(
      "p",
      null,
      `This trunk matches ${f.count(preview.matched)} of ${f.plural(preview.examined, "held or recent call")}.`,
    ),
    listing(
      "Sample calls",
      [["As dialled"], ["As understood"], ["Duration", "n"], ["As priced", "long"]],
      rows,
      "Check the conditions, unless the trunk has not carried calls yet.",
    ),
    warningsOf(preview, isPriced).map((text) => h("p", { class: "banner warn" }, text)),
  ];
}

/** Return a warning if a partner has rates, but none for the product of its trunk. @param {any} trunk */
async function productWarning({ partner, product, direction }) {
  /** @type {string[]} */
  const products = await fetchProducts(partner, direction).catch(() => []);
  if (!products.length || products.includes(product)) return null;
  const named = (name) => (name ? `“${name}”` : "the default product");
  return h(
    "p",
    { class: "banner warn", role: "alert" },
    `${displayName(partner)} has no rates for ${named(product)}, so these calls would have no price. It has rates for ${products.map(named).join(" and for ")}.`,
  );
}

/** @param {string[][]} owners @param {string} [chosen] */
export const ownerSelect = (owners, chosen) => Object.assign(select("partner", owners, chosen), { required: true });

/** Return the controls. The rare ones are folded, unless the trunk uses one. @param {string[][]} owners @param {string} name @param {any} trunk @param {HTMLElement} product */
function controls(owners, name, trunk, product) {
  const [numberFormat, country] = (trunk.number_format ?? "").split(":");
  const patterns = Object.entries(trunk.fields ?? {})
    .map((pair) => pair.join("="))
    .join("\n");
  const usesRareOnes = Boolean(trunk.port || patterns || trunk.since || trunk.until || trunk.billed_elsewhere);
  return [
    h(
      "div",
      { class: "fields-grid wide" },
      field("Belongs to", ownerSelect(owners, trunk.partner)),
      field(
        "IP addresses or networks",
        textInput("address", { value: trunk.address?.join(", "), placeholder: "e.g. 203.0.113.0/24" }),
      ),
      field("Direction", select("direction", DIRECTIONS, trunk.direction ?? "")),
      field("Product (optional)", product),
      field(
        "Tech prefix (optional)",
        textInput("tech_prefix", { value: trunk.tech_prefix, maxlength: 20, placeholder: "e.g. 9901" }),
      ),
      field("Number format", select("number_format", FORMATS, numberFormat.toLowerCase())),
      field(
        "Country (of national numbers)",
        textInput("country", {
          value: country,
          required: true,
          pattern: "[A-Za-z]{2}",
          maxlength: 2,
          placeholder: "e.g. DE",
        }),
      ),
    ),
    h(
      "details",
      { open: usesRareOnes },
      h("summary", null, "Name, port, CDR fields and dates"),
      h(
        "div",
        { class: "fields-grid wide" },
        field("Name", textInput("name", { value: name, maxlength: NAME_LENGTH_MAX, placeholder: "Automatic" })),
        field("Port", textInput("port", { value: trunk.port || null, type: "number", min: 1, max: 65_535 })),
        field(
          "CDR fields (one per line)",
          h("textarea", { name: "fields", rows: 1, placeholder: "e.g. dstchannel=PJSIP/beta-*" }, patterns),
        ),
        field("In use since (UTC)", dateInput("since", { unit: "minute", value: minuteOf(trunk.since) })),
        field("In use until (UTC)", dateInput("until", { unit: "minute", value: minuteOf(trunk.until) })),
        field("Billed elsewhere", select("billed_elsewhere", BILLED_ELSEWHERE, trunk.billed_elsewhere ? "yes" : "")),
      ),
    ),
  ];
}

/**
 * Return the form for a trunk of a carrier's service. A trunk that has a name is replaced, and so is the assigned one in `replaces`.
 * @param {{name: string, trunk: any, replaces?: string, owners: string[][], own: string, unshared: string[], isTaken: (name: string) => boolean,
 *   onSaved: (name: string) => Promise<void>}} options
 */
export function declarationForm({ name: editedName, trunk, replaces, owners, own, unshared, isTaken, onSaved }) {
  const preview = h("div");
  const button = h("button", { class: "primary" });
  const product = productInput(trunk.product);
  let isPreviewed = false;

  async function suggestProducts() {
    const { partner, direction } = form.elements;
    const chosen = partner.value;
    const products = unshared.includes(chosen) ? await fetchProducts(chosen, direction.value).catch(() => []) : [];
    if (chosen === partner.value) product.suggest(products);
  }

  function clearPreview() {
    const { country, number_format: numberFormat } = form.elements;
    isPreviewed = false;
    country.disabled = numberFormat.value !== NATIONAL;
    country.closest("label").hidden = country.disabled;
    setContent(preview);
    setContent(button, "Preview");
  }

  /** @param {Record<string, string>} values */
  async function submit(values) {
    const name = values.name.trim() || editedName || unusedName(values.partner, isTaken);
    const body = trunkOf(values, trunk);
    if (name !== editedName && isTaken(name))
      throw new Error("A trunk with this name already exists. Choose another name.");
    if (isPreviewed) {
      await fetchJson(trunkPath(name) + queryString({ replaces }), {
        method: name === editedName ? "PUT" : "POST",
        body,
      });
      await onSaved(name);
      return;
    }
    const sample = await fetchPreview(name, body, replaces);
    setContent(
      preview,
      unshared.includes(body.partner) ? await productWarning(body) : null,
      previewContent(sample, body.partner !== own),
    );
    setContent(button, "Save trunk");
    isPreviewed = true;
  }

  /** @type {any} */
  const form = signingForm(
    editedName || replaces ? `Edit ${editedName || replaces}` : "Add a trunk",
    (/** @type {any} */ values) => runForm(form, () => submit(values)),
    controls(owners, editedName, trunk, product.input),
    product.suggestions,
    preview,
    h(
      "p",
      { class: "filter-end" },
      button,
      muted("A call must meet all conditions. Saving adds the held calls to the partner's account."),
    ),
  );
  form.addEventListener("input", clearPreview);
  for (const name of ["partner", "direction"]) form.elements[name].addEventListener("change", suggestProducts);
  clearPreview();
  suggestProducts();
  return form;
}

/**
 * Return the form for a node whose agents run separately. Its trunks are only an address or a CDR field.
 * @param {string[][]} owners
 * @param {(partner: string, source: {field: string, value: string, direction: string}) => unknown} assign
 */
export function sourceForm(owners, assign) {
  const submit = ({ partner, name, value, direction }) =>
    assign(partner, { field: name.trim() || "address", value: value.trim(), direction });
  return signingForm(
    "Add a trunk",
    submit,
    h(
      "div",
      { class: "fields-grid wide" },
      field("Belongs to", ownerSelect(owners)),
      field(
        "IP address, network or trunk name",
        textInput("value", { required: true, maxlength: 500, placeholder: "e.g. 203.0.113.0/24 or beta-*" }),
      ),
      field("CDR field (trunk names only)", textInput("name", { maxlength: 200, placeholder: "e.g. dstchannel" })),
      field(
        "Direction (trunk names only)",
        select("direction", [
          ["", "unknown"],
          ["incoming", "incoming"],
          ["outgoing", "outgoing"],
        ]),
      ),
    ),
    h(
      "p",
      { class: "filter-end" },
      h("button", { class: "primary" }, "Save trunk"),
      muted("In a trunk name, * matches any text."),
    ),
  );
}
