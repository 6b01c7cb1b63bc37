// The form that assigns a trunk. It shows recent calls as dialled, understood and priced before it saves.

import { fetchJson } from "../lib/api.js";
import { field, muted } from "../lib/components.js";
import { h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { runForm, select, signingForm, textInput } from "./forms.js";
import { listing, tag } from "./parts.js";

const NATIONAL = "national";
const FORMATS = [["", "Inferred from traffic"], ["international", "International, with or without +"], ["00", "International, after 00"], ["011", "International, after 011"], [NATIONAL, "National"]];
const DIRECTIONS = [["incoming", "Incoming: from the partner"], ["outgoing", "Outgoing: to the partner"], ["", "Both"]];

/** @param {string} name */
export const trunkPath = (name) => `v1/declared-trunks/${encodeURIComponent(name)}`;

export function formatName(numberFormat = "") {
  const [kind, country] = numberFormat.toLowerCase().split(":");
  return country ? `National (${country.toUpperCase()})` : FORMATS.find(([name]) => name === kind)?.[1] ?? numberFormat;
}

/** @param {any} reading */
export const priceText = (reading) => (reading.amount === null ? "no rate" : `${reading.amount} ${reading.currency}${reading.destination && `, ${reading.destination}`}`);

/** @param {Record<string, string>} values those of the form */
function trunkOf(values) {
  const patterns = values.fields.split("\n").filter((line) => line.trim()).map((line) => {
    const [name, ...pattern] = line.split("=");
    return [name.trim(), pattern.join("=").trim()];
  });
  const fields = Object.fromEntries(patterns);
  if (Object.keys(fields).length < patterns.length) throw new Error("Each CDR field can have only one pattern. Assign a trunk for each.");
  return {
    partner: values.partner, direction: values.direction, product: values.product.trim(), address: values.address.split(/[\s,;]+/).filter(Boolean),
    port: Number(values.port), tech_prefix: values.tech_prefix.trim(), fields,
    since: values.since.trim(), until: values.until.trim(), was_assigned: Boolean(values.was_assigned),
    number_format: values.number_format === NATIONAL ? `${NATIONAL}:${values.country.trim().toUpperCase()}` : values.number_format,
  };
}

/** @param {any} preview @param {boolean} isPriced */
function previewContent(preview, isPriced) {
  const warning = (/** @type {unknown} */ applies, /** @type {string} */ text) => (applies ? h("p", { class: "banner warn" }, text) : null);
  const rows = preview.calls.map((/** @type {any} */ call) => [
    [h("code", null, call.dialled || "no number"), h("span", { class: "second" }, call.direction)],
    [call.readings.map((/** @type {any} */ reading) => reading.number).join(" or "), call.is_in_doubt ? [" ", tag("in doubt", "warn-tag")] : null],
    call.seconds ? `${f.count(call.seconds)} s` : "unanswered",
    isPriced ? call.readings.map(priceText).join(" or ") || "no rate" : "not billed",
  ]);
  return [
    h("p", null, `This trunk matches ${f.count(preview.matched)} of ${f.plural(preview.examined, "held or recent call")}.`),
    listing("Sample calls", [["As dialled"], ["As understood"], ["Duration", "n"], ["As priced", "long"]], rows, "Check the conditions, unless the trunk has not carried calls yet."),
    warning(isPriced && preview.in_doubt, `The number of ${f.plural(preview.in_doubt, "call")} is in doubt. Check the tech prefix and the number format.`),
    warning(preview.taken_from.length, `Some of these calls match ${preview.taken_from.join(", ")} today. Calls that are already in an account stay there.`),
    warning(preview.ties_with.length, `Some calls match ${preview.ties_with.join(", ")} equally well, and would be held. Add a condition.`),
  ];
}

/** Return a warning if a partner has rates, but none for the product of its trunk. @param {any} trunk */
async function productWarning({ partner, product, direction }) {
  const uploads = await fetchJson(`v1/partners/${partner}/rates`).then((rates) => rates.uploads, () => []);
  const products = new Set(uploads.filter((upload) => !upload.undone_ms && [upload.direction, ""].includes(direction)).map((upload) => upload.product));
  if (!products.size || products.has(product)) return null;
  const named = (name) => (name ? `“${name}”` : "the default product");
  return h("p", { class: "banner warn", role: "alert" }, `${displayName(partner)} has no rates for ${named(product)}, so these calls would have no price. It has rates for ${[...products].map(named).join(" and for ")}.`);
}

/** @param {string[][]} owners */
const controls = (owners) => h("div", { class: "fields-grid wide" },
  field("Belongs to", Object.assign(select("partner", owners), { required: true })),
  field("Name", textInput("name", { required: true, maxlength: 64, placeholder: "e.g. beta-premium" })),
  field("Direction", select("direction", DIRECTIONS)),
  field("Product (optional)", textInput("product", { maxlength: 32, placeholder: "e.g. premium" })),
  field("IP addresses or networks", textInput("address", { placeholder: "e.g. 203.0.113.0/24" })),
  field("Port (optional)", textInput("port", { type: "number", min: 1, max: 65_535 })),
  field("Tech prefix (optional)", textInput("tech_prefix", { maxlength: 20, placeholder: "e.g. 9901" })),
  field("CDR fields (optional, one per line)", h("textarea", { name: "fields", rows: 1, placeholder: "e.g. dstchannel=PJSIP/beta-*" })),
  field("Number format", select("number_format", FORMATS)),
  field("Country (of national numbers)", textInput("country", { required: true, disabled: true, pattern: "[A-Za-z]{2}", maxlength: 2, placeholder: "e.g. DE" })),
  field("In use since (optional)", textInput("since", { maxlength: 40, placeholder: "e.g. 2027-01-15 (UTC)" })),
  field("In use until (optional)", textInput("until", { maxlength: 40, placeholder: "e.g. 2027-02-01T00:00+01:00" })),
  h("input", { type: "hidden", name: "was_assigned" }));

/**
 * Return the form, and a function that fills it with a trunk. One that has a name is replaced.
 * @param {{owners: string[][], own: string, unshared: string[], isTaken: (name: string) => boolean, onSaved: (name: string) => Promise<void>}} options
 */
export function declarationForm({ owners, own, unshared, isTaken, onSaved }) {
  const [preview, button] = [h("div"), h("button", null, "Preview")];
  let [editedName, isPreviewed] = ["", false];
  let suggestedName = "";

  function clearPreview() {
    isPreviewed = false;
    form.elements.country.disabled = form.elements.number_format.value !== NATIONAL;
    setContent(preview);
    setContent(button, "Preview");
  }

  /** @param {Record<string, string>} values */
  async function submit(values) {
    const [name, body] = [values.name.trim(), trunkOf(values)];
    if (name !== editedName && isTaken(name)) throw new Error("A trunk with this name already exists. Choose another name.");
    if (isPreviewed) {
      await fetchJson(trunkPath(name), { method: name === editedName ? "PUT" : "POST", body });
      fill("", {});
      await onSaved(name);
      return;
    }
    const sample = await fetchJson(`${trunkPath(name)}/preview`, { method: "POST", body });
    setContent(preview, unshared.includes(body.partner) ? await productWarning(body) : null, previewContent(sample, body.partner !== own));
    setContent(button, "Save trunk");
    isPreviewed = true;
  }

  /** @param {string} name @param {any} trunk */
  function fill(name, trunk) {
    const [numberFormat, country] = (trunk.number_format ?? "").split(":");
    const fields = Object.entries(trunk.fields ?? {}).map((pair) => pair.join("=")).join("\n");
    const values = { ...trunk, name, country, fields, number_format: numberFormat.toLowerCase(), address: trunk.address?.join(", ") };
    for (const control of form.querySelectorAll("[name]")) control.value = values[control.name] ?? "";
    editedName = name;
    clearPreview();
  }

  /** @type {any} */
  const form = signingForm("Assign a trunk", (/** @type {any} */ values) => runForm(form, () => submit(values)), controls(owners), preview,
    h("p", { class: "filter-end" }, button, muted("A call must meet all conditions. Saving adds the held calls to the partner's account.")));
  form.addEventListener("input", clearPreview);
  form.elements.partner.addEventListener("change", () => {
    const { partner, name, address, tech_prefix: prefix, fields } = form.elements;
    if (name.value && name.value !== suggestedName) return;
    const stem = [partner.value, address.value || fields.value.split("=")[1], prefix.value].join(" ").trim().replace(/[^\w-]+/g, "-").slice(0, name.maxLength);
    suggestedName = stem;
    for (let number = 2; isTaken(suggestedName); number += 1) suggestedName = `${stem.slice(0, name.maxLength - `-${number}`.length)}-${number}`;
    name.value = suggestedName;
  });
  return { form, fill };
}
