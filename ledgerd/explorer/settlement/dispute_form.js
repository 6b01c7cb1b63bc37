// The form that opens a dispute. It shows the calls that the claim contains, and lets the reader choose among them.

import { queryString } from "../lib/api.js";
import { emptyCell, field, pageHeading } from "../lib/components.js";
import { h, setContent, table } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { commentField, options, readOnlyNote, select, showProblem, statusArea, submitForm, textInput } from "./forms.js";
import { settlementPage } from "./frame.js";
import { errorText, headlineMoney, money, periodName, requestSettlement, signedMoney, sumAmounts } from "./settlement_api.js";

const DAY_MS = 86_400_000;
/** Number of past days that can be chosen individually. */
const RECENT_DAYS = 35;
/** Fields of the form that decide which calls are claimed. */
const SELECTION_FIELDS = ["partner", "period", "reason", "outcome", "destination", "direction"];
const OUTCOMES = [["", "All calls for the selected reason"], ["differs", "Calls that differ"], ["only-ours", "Calls only in your " +
  "records"], ["only-theirs", "Calls " +
  "only in their records"], ["tolerated", "Calls within the tolerance"]];
const DIRECTIONS = [["", "both"], ["outgoing", "outgoing"], ["incoming", "incoming"]];

/** Show the form, filled with the values in the address. With a `record`, only its call is chosen. */
export const showDisputeForm = settlementPage("Disputes", async (main, { query, session }, signal) => {
  const [{ reasons }, { accounts }] = await Promise.all([requestSettlement("/disputes", { signal }), requestSettlement("/accounts", { signal })]);
  const partners = [...new Set([...accounts.map((account) => account.partner), ...(query.partner ? [query.partner] : [])])].sort();
  if (!partners.length || !session.maySign) {
    setContent(main, pageHeading("Open a dispute"), session.maySign ? h("p", { class: "panel empty-note" }, "You have no agreement with a partner yet.") : readOnlyNote());
    return "Open a dispute";
  }
  const list = h("div", { role: "group", "aria-label": "Calls in this claim" });
  const effect = h("p", { "aria-live": "polite" });
  const form = h("form", { class: "panel own claim", "aria-label": "Open a dispute", onsubmit: (event) => {
    event.preventDefault();
    const { records: _, ...given } = Object.fromEntries([...new FormData(form)].map(([name, value]) => [name, value.trim()]));
    const ticks = [...list.querySelectorAll("[name=records]")];
    const records = ticks.filter((tick) => tick.checked).map((tick) => tick.value);
    // An empty list means all calls. Only a wrong price or time zone can be claimed without calls, by its amount.
    if (ticks.length && !records.length && !(["rate", "time-zone"].includes(given.reason) && given.amount)) {
      showProblem(form, "Select at least one call.");
      return;
    }
    submitForm(form, "/disputes", { ...given, records: records.length === ticks.length && list.querySelector("[data-more]") ? [] : records }, (dispute) => { location.hash = `#/settlement/dispute/${dispute.id}`; });
  } },
  h("p", null, "You are claiming that these calls should be billed according to your records. Only the partner and " +
    "any arbiter can see the list of calls."),
  h("div", { class: "fields-grid" },
    field("Partner", select("partner", partners.map((name) => [name, displayName(name)]), query.partner)),
    field("Period", periodField(accounts, billingPeriodOf(accounts, query) ?? query.period)),
    field("Reason", select("reason", Object.entries(reasons), query.reason ?? "duration"))),
  h("details", { open: Boolean(query.destination || query.direction || query.outcome) }, h("summary", null, "Filter the calls or claim a different amount"),
    h("div", { class: "fields-grid" },
      field("Destination", textInput("destination", { value: query.destination ?? "" })), field("Direction", select("direction", DIRECTIONS, query.direction)),
      field("Calls to include", select("outcome", OUTCOMES, query.outcome ?? "")), field("Amount to claim", textInput("amount", { inputmode: "decimal", placeholder: "the difference in charges" })))),
  list,
  h("div", { class: "answer-fields" }, commentField()),
  effect,
  h("p", { class: "filter-end" }, h("button", { class: "primary" }, "Open the dispute")),
  statusArea());
  setContent(main, pageHeading("Open a dispute"), form);
  const currencyOf = (name) => {
    const currencies = new Set(accounts.find((account) => account.partner === name)?.periods.flatMap((row) => row.payments.map((payment) => payment.currency)));
    return currencies.size === 1 ? [...currencies][0] : "";
  };
  let last = null;
  const look = async (only = "") => {
    const asked = last = queryString(Object.fromEntries(SELECTION_FIELDS.map((name) => [name, form.elements[name].value.trim()])));
    const [text, isSplit] = describeEffect(accounts, form.elements.partner.value, form.elements.period.value);
    effect.className = isSplit ? "banner warn" : "note";
    setContent(effect, text);
    const found = await requestSettlement(`/claim${asked}${only ? `&record=${encodeURIComponent(only)}` : ""}`, { signal }).catch((error) => ({ error }));
    // The answer to an earlier choice may arrive after this one.
    if (!signal.aborted && asked === last) setContent(list, found.error ? h("p", { class: "banner warn", role: "alert" }, errorText(found.error)) : claimedCallsView(found, only, currencyOf(form.elements.partner.value)));
  };
  for (const name of SELECTION_FIELDS) form.elements[name].addEventListener("change", () => look(name === "period" ? query.record : ""));
  await look(query.record);
  return "Open a dispute";
});

const periodWith = (account, day) => account?.periods.find((row) => row.state !== "superseded" && row.first_day <= day && day <= row.last_day);

/** Return the billing period of the call that began at `start`, if it has ended. A statement for the call's day would split it. */
function billingPeriodOf(accounts, { partner, start }) {
  const account = accounts.find((each) => each.partner === partner);
  if (!account || !Date.parse(start)) return null;
  const day = new Date(start).toLocaleDateString("sv", { timeZone: account.time_zone });
  const row = periodWith(account, day);
  return row && row.state !== "running" ? row.period : day;
}

/** Return what opening a dispute does besides, and whether that splits a billing period. */
function describeEffect(accounts, partner, period) {
  const account = accounts.find((each) => each.partner === partner);
  const row = account?.periods.find((each) => each.period === period) ?? periodWith(account, period);
  if (row?.state === "agreed" || (row?.digest && row.period === period)) return ["This period already has a statement, so only the claim is sent.", false];
  if (!row || row.period === period) return [`Opening the dispute also sends your statement for ${periodName(period)} to the partner.`, false];
  const whole = periodName(row.period);
  return [`Opening the dispute also sends a statement for ${periodName(period)} alone. If the partner approves it, the rest of ${whole} ` +
    `needs separate statements. To avoid that, choose ${whole}${row.state === "running" ? " once it has ended" : ""}.`, true];
}

/** Return the options of the period: billing periods that are over, and past days. */
function periodField(accounts, chosen) {
  const days = Array.from({ length: RECENT_DAYS }, (_, back) => f.utcDay(Date.now() - (back + 1) * DAY_MS));
  const ended = accounts.flatMap((account) => account.periods).filter((row) => row.state !== "running").map((row) => row.period);
  const periods = [...new Set([...ended, ...(chosen ? [chosen] : [])])].filter((period) => !days.includes(period)).sort().reverse();
  const group = (label, names) => h("optgroup", { label }, options(names.map((name) => [name, periodName(name)]), chosen));
  return h("select", { name: "period" }, group("Billing periods", periods), group("Days", days));
}

const signedHeadline = (amount, currency) => `${amount.startsWith("-") ? "\u2212" : "+"}${headlineMoney(amount.replace("-", ""), currency)}`;

/** Return the calls of a claim with a tick for each, and their sum. `only`: the record of the only call that is ticked. */
function claimedCallsView({ calls, total, unpriced, amount }, only, currency) {
  if (!total) return h("p", { class: "empty-note" }, unpriced ? `Prices are not available yet for ${f.plural(unpriced, "call")}.` : "No calls were found for the selected reason. You can enter an amount instead.");
  const sum = h("p", { class: "lead", role: "status" });
  const ticks = calls.map((call) => h("input", { type: "checkbox", name: "records", value: call.record_ours ?? call.record_theirs, onchange: () => add(),
    checked: !only || [call.record_ours, call.record_theirs].includes(only), "aria-label": `Claim the call at ${f.utcSecond(Date.parse(call.start))}` }));
  const add = () => {
    const chosen = calls.filter((_, place) => ticks[place].checked);
    const isAll = chosen.length === calls.length;
    all.textContent = isAll ? "Select none" : "Select all";
    setContent(sum, h("strong", null, signedHeadline(isAll ? amount : sumAmounts(chosen.map((call) => call.gain)), currency)),
      ` for ${f.plural(isAll ? total : chosen.length, "call")}`, total > calls.length ? h("span", { class: "soft", "data-more": true }, `; only the largest ${f.count(calls.length)} are listed`) : null);
  };
  const all = h("button", { type: "button", class: "plain", onclick: () => {
    const isEvery = ticks.every((tick) => tick.checked);
    for (const tick of ticks) tick.checked = !isEvery;
    add();
  } }, "Select all");
  add();
  const side = (seconds, price) => (seconds === null ? emptyCell() : `${f.count(seconds)}\u00a0s, ${money(price, "")}`);
  const excluded = unpriced ? h("p", { class: "banner warn" }, `This claim excludes ${f.plural(unpriced, "call")} whose price is not known yet. ` +
    "The partner sends these prices within ten minutes, or at the latest with its statement.") : null;
  return [sum, excluded, all, table("Calls in this claim", [["Claim"], ["Start, UTC"], ["Direction"], ["Destination"], ["Yours", "n"], ["Theirs", "n"], ["In your favour", "n"]],
    calls.map((call, place) => [ticks[place], f.utcSecond(Date.parse(call.start)), call.direction, call.destination || emptyCell(),
      side(call.seconds_ours, call.price_ours), side(call.seconds_theirs, call.price_theirs), signedMoney(call.gain)]), { hidden: true })];
}
