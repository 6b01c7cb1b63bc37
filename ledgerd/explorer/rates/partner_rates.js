// The rates of a partner that does not run ledgerd: uploads a deck, lists the earlier ones, and undoes them.

import { fetchJson } from "../lib/api.js";
import { field, muted, pageHeading } from "../lib/components.js";
import { dateInput, undoButton } from "../lib/controls.js";
import { h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName, withDisplayNames } from "../lib/service_menu.js";
import { readOnlyNote, readUpload, runForm, select, signingForm, statusArea } from "../settlement/forms.js";
import { listing, longListing, section, tag } from "../settlement/parts.js";
import { reviewDecks } from "./deck_review.js";
import { productInput } from "./products.js";

const MODES = [
  ["", "As the file says"],
  ["amend", "Amendment: keep other codes"],
  ["replace", "Full deck: close other codes"],
];
const RATED_NUMBERS = { lrn: "LRN", number: "dialled number" };

/**
 * Show a partner's rates in `page`.
 * @param {HTMLElement} page @param {{partner: string, mayEdit: boolean}} account @param {string[]} notes What has just been done.
 */
export async function mountPartnerRates(page, account, notes = []) {
  const { partner, mayEdit } = account;
  const path = `v1/partners/${encodeURIComponent(partner)}/rates`;
  const rateByPath = `v1/partners/${encodeURIComponent(partner)}/rate-by`;
  const [{ uploads, first_day: firstDay }, { rates }, { declared }] = await Promise.all([
    fetchJson(path),
    fetchJson(rateByPath),
    fetchJson("v1/trunks"),
  ]);
  const done = async (messages) => {
    await mountPartnerRates(page, account, messages);
    page.querySelector("h1")?.focus();
  };
  const context = { ...account, path, uploads, firstDay, trunks: Object.values(declared), done };
  setContent(
    page,
    pageHeading(`Rates with ${displayName(partner)}`),
    notes.length
      ? h(
          "div",
          { class: "banner done", role: "status" },
          notes.map((note) => h("p", null, withDisplayNames(note))),
        )
      : null,
    rates.length ? portedNumbers({ ...context, path: rateByPath }, rates) : null,
    uploads.length || !mayEdit ? uploadList(context) : null,
    mayEdit ? uploadForm(context) : readOnlyNote(),
  );
}

/** Return the answers and open questions about the number by which ported calls are rated. */
function portedNumbers({ partner, mayEdit, path, done }, rates) {
  const answer = ({ direction, product }, value) =>
    runForm(list, async () => {
      await fetchJson(path, { body: { direction, product, rate_by: value } });
      await done([
        `Ported calls are now rated by ${RATED_NUMBERS[value]}. For closed periods, the next statement has the difference.`,
      ]);
    });
  const isOpen = (rate) => !rate.rate_by || rate.calls_in_doubt > 0;
  const buttons = (rate) =>
    Object.entries(RATED_NUMBERS)
      .filter(([value]) => isOpen(rate) || value !== rate.rate_by)
      .map(([value, name]) => [
        h("button", { type: "button", onclick: () => answer(rate, value) }, `Rate by ${name}`),
        " ",
      ]);
  const rows = rates.map((rate) => [
    rate.direction === "incoming" ? "you" : displayName(partner),
    rate.product || muted("default"),
    rate.rate_by
      ? RATED_NUMBERS[rate.rate_by]
      : [
          tag("not specified", "warn"),
          h("span", { class: "second" }, `${f.plural(rate.calls_in_doubt, "call")} in doubt`),
        ],
    mayEdit ? buttons(rate) : "",
  ]);
  const list = section(
    "Ported numbers",
    null,
    h(
      "p",
      null,
      "Where a deck does not specify it, choose whether its rates apply to the location routing number (LRN) or to the dialled number.",
    ),
    listing("Rating of ported numbers", [["Charged by"], ["Product"], ["Rated by"], ["Change"]], rows, ""),
    statusArea(),
  );
  return list;
}

/** Return whether one of some uploads is a full deck that is in force when another upload starts. */
const isCovered = (upload, others) =>
  others.some((other) => other.undone_ms === null && other.mode !== "amend" && other.from_ms <= upload.from_ms);

/**
 * Return the usual effective day: today, or the day from which calls lack a full deck. For the first deck of a direction
 * and product, that is the day from which the account has calls.
 */
export function usualStart({ uploads, firstDay }, direction, product) {
  const alike = uploads.filter((upload) => upload.direction === direction && upload.product === product);
  if (alike.every((upload) => upload.undone_ms !== null)) return firstDay;
  const gaps = alike.filter((upload) => upload.mode !== "amend" && !isCovered(upload, alike));
  return [f.utcDay(Date.now()), ...gaps.map((upload) => upload.start.slice(0, 10))].sort()[0];
}

/** Return the direction of all a partner's rates and trunks; empty if they have both, or none. */
function knownDirection(partner, uploads, trunks) {
  const known = [
    ...uploads.filter((upload) => upload.undone_ms === null),
    ...trunks.filter((trunk) => trunk.partner === partner),
  ];
  const directions = new Set(known.map((each) => each.direction).filter(Boolean));
  return directions.size === 1 ? [...directions][0] : "";
}

function uploadForm({ partner, path, uploads, firstDay, trunks, done }) {
  const area = h("div");
  const [day, dayNote] = [dateInput("first_day", { required: true }), h("p", { class: "note" })];
  const preview = (values) =>
    runForm(form, async () => {
      const shared = {
        first_day: values.first_day,
        product: values.product.trim(),
        notice_days: values.notice_days ? Number(values.notice_days) : null,
      };
      const request = {
        ...shared,
        direction: values.direction,
        mode: values.mode || null,
        file: await readUpload(values.file),
      };
      const save = async (fields) =>
        done((await fetchJson(path, { body: { ...shared, ...fields, first_day: day.value } })).notes);
      await reviewDecks(area, {
        partner,
        requests: [request],
        label: "Apply the rates",
        save,
        onAnswer,
        earliestDay: firstDay,
        followsFile: !isDayChosen,
        cautions: productWarning(trunks, partner, shared.product),
      });
    });
  const modeSelect = select("mode", MODES);
  // The answer must outlast a second preview, e.g. from another day.
  const onAnswer = ({ mode, first_day: statedDay }) => {
    if (mode) modeSelect.value = mode;
    if (!statedDay) return;
    day.value = statedDay;
    dayNote.textContent = "The effective day was taken from the file.";
  };
  const product = productInput();
  product.suggest([...uploads, ...trunks.filter((trunk) => trunk.partner === partner)].map((each) => each.product));
  const form = signingForm(
    "New rate deck",
    preview,
    h(
      "div",
      { class: "fields-grid wide" },
      field("Rate deck (CSV or Excel)", h("input", { type: "file", name: "file", required: true })),
      field(
        "Direction",
        Object.assign(
          select(
            "direction",
            [
              ["", "Choose…"],
              ["outgoing", `${displayName(partner)} charges you`],
              ["incoming", `You charge ${displayName(partner)}`],
            ],
            knownDirection(partner, uploads, trunks),
          ),
          { required: true },
        ),
      ),
      field("Product", product.input),
      field("Type of deck", modeSelect),
      field("Effective day (rows may have later dates)", day),
      field(
        "Notice period for increases, days",
        h("input", { type: "number", name: "notice_days", min: 0, max: 366, placeholder: "as before, or 7" }),
      ),
    ),
    dayNote,
    product.suggestions,
    h(
      "p",
      { class: "filter-end" },
      h("button", null, "Preview"),
      muted("For days in a closed period, the difference appears on the next statement."),
    ),
  );
  let isDayChosen = false;
  const suggestDay = () => {
    const values = new FormData(form);
    if (!isDayChosen)
      day.value = usualStart({ uploads, firstDay }, values.get("direction"), String(values.get("product")).trim());
    if (isDayChosen || day.value === f.utcDay(Date.now())) dayNote.textContent = "";
    else if (day.value === firstDay)
      dayNote.textContent =
        "This is the first deck for these calls, so it starts on the account's first day and prices all of them.";
    else
      dayNote.textContent = "A full deck from this day was undone, so this one starts then and prices its calls again.";
  };
  form.addEventListener("input", (event) => {
    isDayChosen ||= event.target === day;
    suggestDay();
    setContent(area);
  });
  suggestDay();
  return [form, area];
}

/** Return a warning if a deck is for a product that none of a partner's trunks has. */
export function productWarning(allTrunks, partner, product) {
  const trunks = allTrunks.filter((trunk) => trunk.partner === partner);
  const products = [...new Set(trunks.map((trunk) => trunk.product).filter(Boolean))];
  return !product || products.includes(product.toLowerCase())
    ? null
    : h(
        "p",
        { class: "banner warn", role: "alert" },
        `No trunk of ${displayName(partner)} has the product “${product}”, so these rates would price no calls.${products.length ? ` Its trunks have ${products.map((name) => `“${name}”`).join(", ")}.` : ""}`,
      );
}

function uploadList({ partner, mayEdit, path, uploads, done }) {
  const effectOf = (upload) => {
    const isAlike = (other) => other.direction === upload.direction && other.product === upload.product;
    const others = uploads.filter((other) => other !== upload && other.undone_ms === null && isAlike(other));
    // An amendment has only a few codes, so it does not stand in for a full deck.
    const hasOther = upload.mode === "amend" ? others.length > 0 : isCovered(upload, others);
    const lastDeck =
      "No other full deck prices these calls, so they may count as free until you upload one. If a closed period has billed them, the next statement would then credit them.";
    return hasOther ? "Its calls will be rerated. Later uploads stay in place." : lastDeck;
  };
  const undoButtonOf = (upload) =>
    undoButton({
      subject: `upload ${upload.number}`,
      effect: effectOf(upload),
      undo: () => fetchJson(`${path}/${upload.number}/undo`, { body: {} }),
      onDone: () => done([`Upload ${upload.number} was undone.`]),
    });
  const state = (upload) => {
    if (upload.undone_ms !== null) return [tag("undone"), h("span", { class: "second" }, upload.undone_by)];
    return mayEdit ? undoButtonOf(upload) : tag("applied", "good");
  };
  const columns = [
    ["Upload"],
    ["File", "long"],
    ["Charged by"],
    ["Product"],
    ["Type"],
    ["From"],
    ["Rates", "n"],
    ["Uploaded, UTC"],
    ["State"],
  ];
  const rows = uploads.map((upload) => [
    String(upload.number),
    upload.file || muted("unknown"),
    upload.direction === "incoming" ? "you" : displayName(partner),
    upload.product || muted("default"),
    upload.mode === "amend" ? "amendment" : "full deck",
    upload.start,
    `${f.count(upload.rates)} in ${upload.currency}`,
    [f.utcHour(upload.time_ms), h("span", { class: "second" }, upload.actor)],
    state(upload),
  ]);
  return section(
    "Uploads",
    h("a", { href: "#/rates" }, "Look up a number"),
    longListing("Uploaded rate decks", columns, rows, "No rate decks."),
  );
}
