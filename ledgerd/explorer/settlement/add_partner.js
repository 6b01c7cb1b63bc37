// Adds a partner that does not run ledgerd, after a preview of its rate decks.

import { fetchJson } from "../lib/api.js";
import { field, pageHeading } from "../lib/components.js";
import { dateInput, zoneSelect } from "../lib/controls.js";
import { h, setContent } from "../lib/dom.js";
import { withDisplayNames } from "../lib/service_menu.js";
import { termStartField, termStartSelect } from "../money/payment_terms.js";
import { reviewDecks } from "../rates/deck_review.js";
import { ROUNDINGS } from "../rates/deck_settings.js";
import { productInput } from "../rates/products.js";
import { readUpload, runForm, select, signingForm, textInput } from "./forms.js";
import { errorText } from "./settlement_api.js";

const CYCLES = [
  ["month", "Monthly"],
  ["half-month", "Twice a month"],
  ["week", "Weekly"],
  ["day", "Daily"],
];
const SHORT_NAME = /^[a-z0-9-]{1,32}$/;
const SHORT_NAME_LENGTH_MAX = 32;
/** The letters that are not a plain one with an accent. */
const PLAIN_LETTERS = { ł: "l", ø: "o", đ: "d", ð: "d", æ: "ae", œ: "oe", þ: "th", ß: "ss" };
const deckFields = () => [
  field("What you charge the partner (CSV or Excel)", h("input", { type: "file", name: "prices" })),
  field("What the partner charges you (CSV or Excel)", h("input", { type: "file", name: "their_prices" })),
];

/** Return the short name for a typed name, as the spreadsheet of partners derives it. @param {string} name */
export function shortNameOf(name) {
  if (SHORT_NAME.test(name)) return name;
  const letters = name
    .toLowerCase()
    .normalize("NFKD")
    .replace(/\p{M}/gu, "")
    .replace(/./g, (letter) => PLAIN_LETTERS[letter] ?? letter);
  const shortName =
    letters
      .match(/[\p{L}\p{N}]+/gu)
      ?.join("-")
      .slice(0, SHORT_NAME_LENGTH_MAX)
      .replace(/-$/, "") ?? "";
  if (!SHORT_NAME.test(shortName))
    throw new Error("Enter the name in Latin letters. You can change it afterwards under Terms.");
  return shortName;
}

/**
 * Show the form for a new partner in `page`. After one is added, the form is empty again for the next.
 * @param {HTMLElement} page @param {HTMLElement | null} result What became of the previous one.
 */
export function mountAddPartner(page, result = null) {
  const showResult = (saved, name) => {
    const heading = h("h2", { tabindex: "-1" }, `${name} was added`);
    const added = h(
      "section",
      { class: "banner done added-partner" },
      heading,
      saved.notes.map((note) => h("p", null, withDisplayNames(note, new Map([[saved.partner, name]])))),
      h(
        "p",
        null,
        "Add another partner below, or go to ",
        h("a", { href: `#/rates?partner=${saved.partner}` }, "its rate decks"),
        ", ",
        h("a", { href: "#/trunks" }, "Trunks"),
        " or ",
        h("a", { href: "#/" }, "All partners"),
        ".",
      ),
    );
    mountAddPartner(page, added);
    heading.focus({ preventScroll: true });
    scrollTo(0, 0);
  };
  const area = h("div");
  const form = partnerForm(area, showResult);
  form.addEventListener("input", () => setContent(area));
  form.addEventListener("change", (/** @type {any} */ { target }) => {
    if (target.files?.length && form.checkValidity()) form.requestSubmit();
  });
  setContent(
    page,
    pageHeading("Add partner"),
    result ??
      h(
        "p",
        null,
        "If the partner runs ledgerd too, ",
        h("a", { href: "#/invite" }, "invite it, or enter its invitation code"),
        ". ",
        h("a", { href: "#/add-partners" }, "Add many partners from a spreadsheet"),
        ".",
      ),
    form,
    area,
  );
}

/** Save a new partner's addresses, and return what to say about them. The partner stays if they are refused. */
async function saveContact(partner, { postal_address: postalAddress, email }) {
  if (!postalAddress.trim() && !email.trim()) return [];
  try {
    const saved = await fetchJson(`v1/contacts/${partner}`, {
      method: "PUT",
      body: { postal_address: postalAddress, email },
    });
    return saved.warnings;
  } catch (error) {
    return [`The addresses were not saved. ${errorText(error)} Enter them under Company details.`];
  }
}

/** Return a sentence if the setting could not be saved. */
async function saveTermStart(partner, { payment_days: days, counts_from: countsFrom }) {
  try {
    await fetchJson(`v1/payment-terms/${partner}`, { body: { days: Number(days), counts_from: countsFrom } });
    return [];
  } catch (error) {
    return [
      `The payment days count from the end of each period. ${errorText(error)} Change that in the partner's terms.`,
    ];
  }
}

function partnerForm(area, done) {
  const productField = productInput();
  // The form works without suggestions.
  fetchJson("v1/trunks").then(
    ({ declared }) => productField.suggest(Object.values(declared).map((trunk) => trunk.product)),
    () => {},
  );
  const submit = (values, form) =>
    runForm(form, async () => {
      setContent(area);
      const terms = Object.fromEntries(
        ["first_day", "currency", "their_currency", "billing_timezone", "cycle", "call_rounding"].map((name) => [
          name,
          values[name].trim(),
        ]),
      );
      const trunks = values.trunks
        .split("\n")
        .map((line) => line.trim())
        .filter(Boolean);
      const [name, product] = [values.partner.trim(), values.product.trim()];
      const partner = shortNameOf(name);
      const files = [
        ["incoming", values.prices],
        ["outgoing", values.their_prices],
      ].filter(([, file]) => file.name);
      if (!files.length) throw new Error("At least one rate deck is required.");
      const requests = await Promise.all(
        files.map(async ([direction, file]) => ({ direction, product, terms, file: await readUpload(file) })),
      );
      const save = async ({ prices, their_prices: theirs, settings }) => {
        const saved = await fetchJson("v1/partners", {
          body: {
            partner,
            title: name === partner ? "" : name,
            product,
            trunks,
            terms,
            payment_days: Number(values.payment_days),
            prices,
            their_prices: theirs,
            settings,
          },
        });
        const problems = [...(await saveTermStart(partner, values)), ...(await saveContact(partner, values))];
        done({ ...saved, notes: [...saved.notes, ...problems] }, name);
      };
      await reviewDecks(area, { partner, requests, label: "Add partner", save });
    });
  const termStart = termStartSelect("closing");
  const form = signingForm(
    "A partner that does not run ledgerd",
    submit,
    h(
      "p",
      { class: "soft" },
      "A name and one rate deck are enough. The partner does not confirm calls or amounts. Held calls on its trunks go into its account.",
    ),
    h(
      "div",
      { class: "fields-grid wide" },
      field("Name", textInput("partner", { required: true, maxlength: 60 })),
      field("Currency (if the decks name none)", textInput("currency", { placeholder: "e.g. EUR", maxlength: 3 })),
      field("Time zone (for billing days and time-of-day rates)", zoneSelect("billing_timezone")),
      field("Billing cycle", select("cycle", CYCLES)),
      field(
        "Payment terms, days",
        h("input", { type: "number", name: "payment_days", value: 30, min: 0, max: 366, required: true }),
      ),
      termStartField(termStart),
      field("Rounding of each call", select("call_rounding", [["", "As the decks specify"], ...ROUNDINGS])),
      field("First day (by default, a year ago)", dateInput("first_day")),
      field(
        "E-mail addresses for statements (optional)",
        textInput("email", { placeholder: "e.g. billing@example.net" }),
      ),
      field(
        "Trunks (one per line; may be assigned later)",
        h("textarea", { name: "trunks", rows: 2, placeholder: "e.g. 203.0.113.0/24" }),
      ),
      field("Postal address (optional)", h("textarea", { name: "postal_address", rows: 2, maxlength: 1000 })),
      field("Product of the decks (optional)", productField.input),
      // Choosing a deck opens its preview, so the decks come last.
      deckFields(),
    ),
    productField.suggestions,
    h(
      "details",
      null,
      h("summary", null, "You and the partner charge each other in different currencies"),
      h(
        "div",
        { class: "fields-grid wide" },
        field(
          "Currency of the partner's rates",
          textInput("their_currency", { placeholder: "e.g. USD", maxlength: 3 }),
        ),
      ),
    ),
    h("p", { class: "filter-end" }, h("button", { class: "primary" }, "Preview")),
  );
  // A supplier's terms do not depend on when we close a period.
  let isStartChosen = false;
  form.addEventListener("input", ({ target }) => {
    isStartChosen ||= target === termStart;
    const hasDeck = (name) => /** @type {any} */ (form).elements[name].files.length > 0;
    if (!isStartChosen) termStart.value = hasDeck("their_prices") && !hasDeck("prices") ? "period_end" : "closing";
  });
  return form;
}
