// The terms of a partner that does not run ledgerd: its billing cycle, payment days, rounding, name and currencies, archiving and removal.

import { fetchJson } from "../lib/api.js";
import { field, muted, pageHeading, panel } from "../lib/components.js";
import { ask, factList, h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { ROUNDINGS } from "../rates/deck_settings.js";
import { readOnlyNote, runForm, select, signingForm, textInput } from "./forms.js";
import { CYCLES } from "./parts.js";

/**
 * Show a partner's settings in `page`.
 * @param {HTMLElement} page @param {{partner: string, mayEdit: boolean}} account @param {string} note What has just been done.
 */
export async function mountPartnerSettings(page, account, note = "") {
  const path = `v1/partners/${encodeURIComponent(account.partner)}`;
  const settings = await fetchJson(`${path}/settings`);
  const done = async (text) => {
    await mountPartnerSettings(page, account, text);
    page.querySelector("h1")?.focus();
  };
  const save = (form, body, text) => runForm(form, async () => {
    await fetchJson(`${path}/settings`, { body });
    await done(text);
  });
  setContent(page, pageHeading(`Terms with ${settings.title || settings.partner}`),
    note ? h("p", { class: "banner done", role: "status" }, note) : null,
    account.mayEdit ? [calendarForm(settings, save), paymentDaysForm(settings, done), roundingForm(settings, save), nameForm(settings, save), currencyForm(settings, save),
      archiveForm(settings, save), removalForm(settings, path)] : [summary(settings), readOnlyNote()]);
}

const summary = (settings) => panel("Terms", factList(["Billing cycle", CYCLES[settings.cycle]], ["Time zone", settings.billing_timezone], ["Payment days", settings.payment_days],
  ["Price of each call", Object.fromEntries(ROUNDINGS)[settings.call_rounding] ?? (settings.call_rounding || "Differs between the rate decks")],
  ["You charge in", settings.currency], ["The partner charges in", settings.their_currency]));

const action = (label, hint, disabled = false) => h("p", { class: "filter-end" }, h("button", { disabled }, label), muted(hint));

const nameForm = ({ partner, title }, save) => signingForm("Rename", (values, form) => save(form, values, "The partner was renamed."),
  h("div", { class: "fields-grid wide" }, field("Display name", textInput("title", { value: title, placeholder: partner, maxlength: 60 }))),
  action("Rename", `Shown in the list of accounts and on statements. Trunks, exports and commands keep the short name ${partner}.`));

const startField = (settings) => field("Apply to", select("calendar_from", [["next-period", `The next period, from ${f.dayName(settings.next_period)}`],
  settings.has_closed_period ? ["first-open-period", `All open periods, from ${f.dayName(settings.first_open_day)}`] : ["first-day", "All calls"]]));

function calendarForm(settings, save) {
  const isPending = settings.calendar_from >= settings.next_period;
  return signingForm("Billing cycle and time zone", (values, form) => save(form, values, "The terms were saved."),
    isPending ? h("p", null, `These terms apply from ${f.dayName(settings.calendar_from)}.`) : null,
    h("div", { class: "fields-grid wide" }, field("Billing cycle", select("cycle", Object.entries(CYCLES), settings.cycle)),
      field("Time zone", textInput("billing_timezone", { value: settings.billing_timezone, required: true, placeholder: "e.g. Europe/Vienna" })), startField(settings)),
    action("Save the cycle and time zone", "Closed periods stay as they are."));
}

function roundingForm(settings, save) {
  const present = settings.call_rounding;
  const isListed = ROUNDINGS.some(([value]) => value === present);
  const choice = select("call_rounding", isListed ? ROUNDINGS : [[present, present || "Differs between the rate decks"], ...ROUNDINGS], present);
  choice.required = true;
  const submit = (values, form) => save(form, values, `The rounding was saved. It applies ${
    { "next-period": `from ${f.dayName(settings.next_period)}`, "first-open-period": `from ${f.dayName(settings.first_open_day)}`, "first-day": "to all calls" }[values.calendar_from]}.`);
  return signingForm("Rounding", submit, h("div", { class: "fields-grid wide" }, field("Price of each call", choice), startField(settings)),
    action("Save the rounding", "Applies to all rates in both directions, until a new deck states its own rounding."));
}

function paymentDaysForm(settings, done) {
  const submit = (values, form) => runForm(form, async () => {
    await fetchJson(`v1/payment-terms/${encodeURIComponent(settings.partner)}`, { body: { days: Number(values.days), first_day: settings.first_open_day } });
    await done("The payment days were saved.");
  });
  return signingForm("Payment terms", submit,
    h("div", { class: "fields-grid wide" }, field("Payment days (after the period ends)", textInput("days", { type: "number", min: 0, max: 366, required: true, value: settings.payment_days }))),
    action("Save the payment days", "Applies to all open periods, in both directions."));
}

function currencyForm(settings, save) {
  const isFixed = settings.has_closed_period;
  const input = (name) => textInput(name, { value: settings[name], maxlength: 3, required: true, disabled: isFixed });
  const changed = (values) => Object.fromEntries(Object.entries(values).filter(([name, value]) => value !== settings[name]));
  return signingForm("Currencies", (values, form) => save(form, changed(values), "The currencies were saved. The calls are being rerated."),
    h("div", { class: "fields-grid wide" }, field("You charge in", input("currency")), field("The partner charges in", input("their_currency"))),
    action("Change the currencies", isFixed ? "The currencies are fixed, because a period has been closed."
      : "Applies to all rates and calls. Amounts are not converted, and payments keep their currency.", isFixed));
}

const archiveForm = ({ is_archived: isArchived }, save) => signingForm("Archive",
  (_, form) => save(form, { is_archived: !isArchived }, isArchived ? "The partner was restored." : "The partner was archived."),
  action(isArchived ? "Restore" : "Archive", "An archived partner is listed separately. Its amounts stay in the totals, and any further calls are still billed."));

function removalForm({ partner, has_closed_period: isBilled }, path) {
  const remove = async (_, form) => {
    if (!await ask(`Remove ${partner} with its trunks and rates?`, "Remove")) return;
    await runForm(form, async () => {
      await fetchJson(`${path}/removal`, { body: {} });
      location.hash = "#/";
    });
  };
  return signingForm("Remove", remove, action("Remove the partner", "Only for a partner without answered calls, closed periods or payments.", isBilled));
}
