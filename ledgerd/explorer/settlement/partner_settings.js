// The terms of a partner that does not run ledgerd: its billing cycle, name and currencies, archiving and removal.

import { fetchJson } from "../lib/api.js";
import { field, muted, pageHeading } from "../lib/components.js";
import { ask, h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { readOnlyNote, runForm, select, signingForm, textInput } from "./forms.js";
import { CYCLES } from "./parts.js";

/**
 * Show a partner's settings in `page`.
 * @param {HTMLElement} page @param {{partner: string, mayEdit: boolean}} account @param {string} note What has just been done.
 */
export async function mountPartnerSettings(page, account, note = "") {
  const path = `v1/partners/${encodeURIComponent(account.partner)}`;
  const settings = await fetchJson(`${path}/settings`);
  const save = (form, body, done) => runForm(form, async () => {
    await fetchJson(`${path}/settings`, { body });
    await mountPartnerSettings(page, account, done);
    page.querySelector("h1")?.focus();
  });
  setContent(page, pageHeading(`Terms with ${settings.title || settings.partner}`),
    note ? h("p", { class: "banner done", role: "status" }, note) : null,
    account.mayEdit ? [calendarForm(settings, save), nameForm(settings, save), currencyForm(settings, save), archiveForm(settings, save), removalForm(settings, path)] : readOnlyNote());
}

const action = (label, hint, disabled = false) => h("p", { class: "filter-end" }, h("button", { disabled }, label), muted(hint));

const nameForm = ({ partner, title }, save) => signingForm("Rename", (values, form) => save(form, values, "The partner was renamed."),
  h("div", { class: "fields-grid wide" }, field("Display name", textInput("title", { value: title, placeholder: partner, maxlength: 60 }))),
  action("Rename", `Shown in the list of accounts and on statements. Trunks, exports and commands keep the short name ${partner}.`));

function calendarForm(settings, save) {
  const starts = [["next-period", `The next period, from ${f.dayName(settings.next_period)}`], ...(settings.has_closed_period ? [] : [["first-day", "All calls"]])];
  const isPending = settings.calendar_from >= settings.next_period;
  return signingForm("Billing cycle and time zone", (values, form) => save(form, values, "The terms were saved."),
    isPending ? h("p", null, `These terms apply from ${f.dayName(settings.calendar_from)}.`) : null,
    h("div", { class: "fields-grid wide" }, field("Billing cycle", select("cycle", Object.entries(CYCLES), settings.cycle)),
      field("Time zone", textInput("billing_timezone", { value: settings.billing_timezone, required: true, placeholder: "e.g. Europe/Vienna" })),
      field("Apply to", select("calendar_from", starts))),
    action("Save the cycle and time zone", ["The payment days are under ", h("a", { href: `#/payments?partner=${settings.partner}` }, "Payments"), ". The rounding of prices is set with each ",
      h("a", { href: `#/rates?partner=${settings.partner}` }, "rate deck"), "."]));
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
