// What the forms of the books have in common.

import { fetchJson } from "../lib/api.js";
import { field } from "../lib/components.js";
import { dateInput, undoButton } from "../lib/controls.js";
import { h, setContent } from "../lib/dom.js";
import { select, textInput } from "../settlement/forms.js";

const TEXT_LENGTH_MAX = 140;
/** Seven digits after a plus, or else nine that are not a document's number or a date. The service decides what is masked. */
const TELEPHONE_NUMBER =
  /\+\(?\d(?:[\s()./-]{0,3}\d){6}|(?<![#\w./-])(?!\d{4}-\d\d-\d\d\b|\d\d?\.\d\d?\.\d{4}\b)\d(?:[\s()./-]{0,2}\d){8}/;
const NUMBER_WARNING =
  "This may be a telephone number. The books would retain it, even after an erasure. Write a document's number as #2027000123.";

export const localToday = () => new Date().toLocaleDateString("sv");
export const grid = (...fields) => h("div", { class: "fields-grid" }, fields);
export const buttons = (...content) => h("p", { class: "filter-end" }, content);
export const rowButton = (label, onclick) => h("button", { type: "button", onclick }, label);
export const saveOrCancel = (label) =>
  buttons(
    h("button", { class: "primary" }, label),
    rowButton("Cancel", ({ target }) => target.closest("form").remove()),
  );
export const note = (text) => h("p", { class: "note" }, text);
export const doneBanner = (message) =>
  message ? h("p", { class: "banner done", role: "status", tabindex: "-1" }, message) : null;
export const dateField = () =>
  field("Date", dateInput("date", { value: localToday(), max: localToday(), required: true }));
export const amountField = (label, attributes = {}) =>
  field(label, textInput("amount", { inputmode: "decimal", required: true, ...attributes }));

/** Return the field for a text that the books keep for good, with a warning while it has a telephone number. */
export function textField(label, name, value = "") {
  const warning = h("p", { class: "warn", role: "alert", hidden: true }, NUMBER_WARNING);
  const oninput = ({ target }) => warning.toggleAttribute("hidden", !TELEPHONE_NUMBER.test(target.value));
  return [field(label, textInput(name, { value, required: true, maxlength: TEXT_LENGTH_MAX, oninput })), warning];
}

/** A second click, or a retry after a lost response, repeats a form's id. */
export const newRequestId = () => crypto.getRandomValues(new Uint32Array(4)).join("-");

/** Show a form in the place that a page keeps for one. */
export function openForm(editor, form) {
  setContent(editor, form);
  form.querySelector("input, select, a").focus();
}

/** Return the fields that say why a payment is undone. A payment that the bank returned counts until that day. */
function undoneFields(paidOn) {
  const latest = paidOn > localToday() ? paidOn : localToday();
  const day = dateInput("returned_on", { value: latest, min: paidOn, max: latest, required: true });
  const dayField = h("div", null, field("Returned on", day));
  const why = select(
    "",
    [
      ["mistake", "Entered by mistake"],
      ["returned", "Returned by the bank"],
    ],
    "mistake",
  );
  const showDay = () => {
    day.disabled = why.value !== "returned";
    dayField.hidden = day.disabled;
  };
  why.addEventListener("change", showDay);
  showDay();
  return [field("The payment was", why), dayField];
}

/**
 * Return the button that undoes an entry by reversing it. `noun` is its kind, `text` describes it, and `paidOn` is the
 * date of a payment.
 */
export const reversalButton = ({ id, noun, text, paidOn = "" }, done) =>
  undoButton({
    subject: `the ${noun}`,
    effect: `${text}. A reversal is booked, and both stay in the books.`,
    fields: () => [paidOn ? undoneFields(paidOn) : null, textField("Reason", "reason")],
    undo: (body) => fetchJson(`v1/books/entries/${id}/reversal`, { body }),
    onDone: () => done(`Reversed: ${text}.`),
  });
