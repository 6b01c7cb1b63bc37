// The terms of a partner that does not run ledgerd: its billing cycle, payment days, rounding, name and currencies, archiving and removal.

import { fetchJson } from "../lib/api.js";
import { field, muted, pageHeading, panel } from "../lib/components.js";
import { zoneSelect } from "../lib/controls.js";
import { ask, factList, h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { TERM_STARTS, termStartField, termStartSelect } from "../money/payment_terms.js";
import { ROUNDINGS } from "../rates/deck_settings.js";
import { readOnlyNote, runForm, select, signingForm, statusArea, textInput } from "./forms.js";
import { CYCLES } from "./parts.js";

/** The terms that change from a chosen period. */
const DATED = ["cycle", "billing_timezone", "call_rounding"];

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
  setContent(
    page,
    pageHeading(`Terms with ${settings.title || settings.partner}`),
    note ? h("p", { class: "banner done", role: "status" }, note) : null,
    account.mayEdit
      ? [termsForm(settings, path, done), removalPanel(settings, path, done)]
      : [summary(settings), readOnlyNote()],
  );
}

const summary = (settings) =>
  panel(
    "Terms",
    factList(
      ["Billing cycle", CYCLES[settings.cycle]],
      ["Time zone", settings.billing_timezone],
      ["Payment days", settings.payment_days],
      ["The days count from", TERM_STARTS[settings.counts_from]],
      [
        "Rounding of each call",
        Object.fromEntries(ROUNDINGS)[settings.call_rounding] ??
          (settings.call_rounding || "Differs between the rate decks"),
      ],
      ["You charge in", settings.currency],
      ["The partner charges in", settings.their_currency],
    ),
  );

const startField = (settings) =>
  field(
    "Change the cycle, time zone or rounding for",
    select("calendar_from", [
      ["next-period", `The next period, from ${f.dayName(settings.next_period)}`],
      settings.has_closed_period
        ? ["first-open-period", `All open periods, from ${f.dayName(settings.first_open_day)}`]
        : ["first-day", "All calls"],
    ]),
  );

function roundingField({ call_rounding: present }) {
  const isListed = ROUNDINGS.some(([value]) => value === present);
  return field(
    "Rounding of each call",
    select(
      "call_rounding",
      isListed ? ROUNDINGS : [[present, present || "Differs between the rate decks"], ...ROUNDINGS],
      present,
    ),
  );
}

/** Return the values that differ from the settings. A start by itself brings the cycle, zone and rounding forward. */
function changesOf({ calendar_from: start, ...values }, settings) {
  const changed = Object.keys(values).filter((name) => values[name] !== String(settings[name] ?? ""));
  const isBroughtForward = start !== "next-period" && !changed.some((name) => DATED.includes(name));
  const names = isBroughtForward ? [...changed, ...DATED.filter((name) => values[name])] : changed;
  return Object.fromEntries([["calendar_from", start], ...names.map((name) => [name, values[name]])]);
}

function termsForm(settings, path, done) {
  const submit = (values, form) =>
    runForm(form, async () => {
      const { payment_days: days, counts_from: countsFrom, ...body } = changesOf(values, settings);
      await fetchJson(`${path}/settings`, { body });
      if (days || countsFrom)
        await fetchJson(`v1/payment-terms/${encodeURIComponent(settings.partner)}`, {
          body: {
            days: Number(values.payment_days),
            counts_from: values.counts_from,
            first_day: settings.first_open_day,
          },
        });
      const start = {
        "next-period": `from ${f.dayName(settings.next_period)}`,
        "first-open-period": `from ${f.dayName(settings.first_open_day)}`,
        "first-day": "to all calls",
      }[body.calendar_from];
      await done(
        `The terms were saved.${DATED.some((name) => name in body) ? ` The new cycle, time zone or rounding applies ${start}.` : ""}`,
      );
    });
  const currency = (name) =>
    textInput(name, { value: settings[name], maxlength: 3, required: true, disabled: settings.has_closed_period });
  return signingForm(
    "Terms",
    submit,
    h(
      "div",
      { class: "fields-grid wide" },
      field(
        "Display name",
        textInput("title", { value: settings.title, placeholder: settings.partner, maxlength: 60 }),
      ),
      field("You charge in", currency("currency")),
      field("The partner charges in", currency("their_currency")),
      field("Billing cycle", select("cycle", Object.entries(CYCLES), settings.cycle)),
      field("Time zone", zoneSelect("billing_timezone", { value: settings.billing_timezone })),
      roundingField(settings),
      field(
        "Payment days",
        textInput("payment_days", { type: "number", min: 0, max: 366, required: true, value: settings.payment_days }),
      ),
      termStartField(termStartSelect(settings.counts_from)),
      startField(settings),
    ),
    h(
      "p",
      { class: "note" },
      settings.calendar_from >= settings.next_period
        ? `This cycle and time zone apply from ${f.dayName(settings.calendar_from)}. `
        : null,
      "Payment days apply to all open periods. ",
      settings.has_closed_period
        ? "The currencies are fixed, because a period has been closed."
        : "A new currency applies to all rates and calls, without converting them.",
    ),
    h("p", { class: "filter-end" }, h("button", { class: "primary" }, "Save the terms")),
  );
}

function removalPanel({ partner, title, is_archived: isArchived, has_closed_period: isBilled }, path, done) {
  const archive = () =>
    runForm(element, async () => {
      await fetchJson(`${path}/settings`, { body: { is_archived: !isArchived } });
      await done(isArchived ? "The partner was restored." : "The partner was archived.");
    });
  const remove = async () => {
    if (!(await ask(`Remove ${title || partner} with its trunks and rates?`, "Remove"))) return;
    await runForm(element, async () => {
      await fetchJson(`${path}/removal`, { body: {} });
      location.hash = "#/";
    });
  };
  const element = panel(
    null,
    h(
      "p",
      { class: "filter-end" },
      h("button", { onclick: archive }, isArchived ? "Restore" : "Archive"),
      muted(
        "An archived partner is listed separately. Its amounts stay in the totals, and any further calls are still billed.",
      ),
    ),
    h(
      "p",
      { class: "filter-end" },
      h("button", { onclick: remove, disabled: isBilled }, "Remove the partner"),
      muted("Only for a partner without answered calls, closed periods or payments."),
    ),
    statusArea(),
  );
  return element;
}
