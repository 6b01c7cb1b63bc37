// Shows one call with a partner as both recorded it: seconds, price and differences, with the records and receipts that
// prove it.

import { fetchJson, queryString, serviceUrl, viewUrl } from "../lib/api.js";
import { recordedBeside } from "../calls/compare.js";
import { muted, pageHeading, panel } from "../lib/components.js";
import { parseTime } from "../lib/dates.js";
import { factList, h, link, setContent } from "../lib/dom.js";
import { qualityAndEnergy } from "../calls/record_panels.js";
import { attemptList } from "../traffic/calls.js";
import { loadChoices } from "../calls/filters.js";
import * as f from "../lib/format.js";
import { allows } from "../lib/navigation.js";
import { displayName } from "../lib/service_menu.js";
import { tokenWith } from "../lib/sign_in.js";
import { disputeTag } from "./settlement_calls.js";
import { describeDifference, errorText, isOver, money, requestSettlement } from "./settlement_api.js";
import { callCorrectionForm } from "./corrections.js";
import { settlementPage } from "./frame.js";

/** The dispute reason for each kind of difference. */
const REASONS = { talk: "duration", "time-out": "duration", answered: "volume", "called number": "destination", origin: "rate", "only-ours": "volume", "only-theirs": "volume", duplicate: "double-count" };
const DAY_MS = 86_400_000;
const SIDES = ["ours", "theirs"];

/** Show the call to which the record at `tx` and `index` belongs. */
export const showSettledCall = settlementPage("Calls", async (main, { tx, index, session }, signal) => {
  const call = await requestSettlement(`/calls/${tx}/${index}`, { signal });
  // Our record stands in for that of a partner without ledgerd, and must not be shown as the partner's.
  const isAlone = Boolean(session.own_records);
  const places = [call.record_ours, isAlone ? null : call.record_theirs];
  const [choices, ...records] = await Promise.all([loadChoices(signal), ...places.map((place) => place && fetchJson(`v1/records/${place}`, { signal }))]);
  const { rates } = await requestSettlement(`/calls/${tx}/${index}/rates`, { signal });
  const attempts = serviceUrl() && places[0] ? await attemptsPanel(call, signal) : null;
  const source = serviceUrl() && records[0] ? await sourceView(call, records[0], signal) : null;
  const known = records.filter(Boolean);
  const where = call.destination || call.prefix;
  setContent(main, pageHeading(`Call with ${displayName(call.partner)}`),
    h("p", { class: "lead" }, isAlone && call.outcome === "matched" ? null : h("span", { class: call.outcome === "matched" ? "tag good" : "tag bad" }, describeDifference(call)), disputeTag(call), " ",
      `${f.utcSecond(Date.parse(call.start))} UTC`, call.direction ? `, ${call.direction}` : "", where ? ` to ${where}` : "", call.trunk ? muted(` via ${call.trunk}`) : null),
    billedAmountsPanel(call, places, isAlone), correctionNotes(call, records),
    panel("Numbers and Call-ID", await partiesView(places[0], session, signal)),
    ratePanel(rates), attempts,
    known.length > 1 ? recordedBeside(known, choices.rows, null, calledNumber(call)) : [onlyRecordView(known[0], call), known[0].record.stream ? null : qualityAndEnergy(known[0].record, choices.rows)],
    source && panel("Source", source),
    panel("Proof", factList(
      ["Records", places.map((place, side) => place && [side && places[0] ? " · " : null, link(`record/${place}`, side ? `${call.partner}'s` : "yours")])],
      ["Recorded", await recordingDay(records[0], signal)],
      ["Receipts", [places.map((place, side) => place && [side && places[0] ? " · " : null,
        h("a", { href: `v1/records/${place}/receipt`, download: `receipt-${side ? call.partner : "ours"}.json` }, side ? `${call.partner}'s` : "yours")]),
      muted(" Anyone can verify a record with its receipt.")]],
      ["Dispute", allows("dispute") ? disputeLink(call) : null],
      ["See also", h("a", { href: viewUrl("settlement", { period: call.start.slice(0, 10), partner: call.partner }) }, `Calls with ${call.partner} on ${f.dayName(call.start.slice(0, 10))}`)],
    )), places[0] && session.maySign ? callCorrectionForm(call) : null);
  return `Call with ${displayName(call.partner)}`;
});

/** Return the rate that gives the call its price. Several conditions may give the same one. */
function ratePanel(rates) {
  const isSet = (amount) => Number(amount) > 0;
  return rates.length ? panel("Rate", rates.map((rate) => factList(
    ["Code", [`+${rate.prefix}`, rate.product ? muted(` · ${rate.product}`) : null, rate.condition ? muted(` · ${rate.condition}`) : null]],
    ["Rate per minute", [`${rate.rate} ${rate.currency}`, rate.first_rate === rate.rate ? null : muted(` · ${rate.first_rate} for the first ${rate.minimum_s} s`)]],
    ["Increment", `${rate.minimum_s}/${rate.increment_s}`],
    ["Connection fee", isSet(rate.fee) ? `${rate.fee} ${rate.currency}` : null],
    ["Minimum charge", isSet(rate.minimum_charge) ? `${rate.minimum_charge} ${rate.currency}` : null],
    ["In force since", `${f.utcHour(parseTime(rate.from_utc))} UTC`]))) : null;
}

/** Return both sides of the call, and the routes that failed before. */
async function attemptsPanel({ start, record_ours: record }, signal) {
  const day = f.utcDay(Date.parse(start));
  const view = await fetchJson(`${serviceUrl()}v1/traffic/calls${queryString({ first_day: day, last_day: day, record })}`, { signal })
    .then(({ calls }) => attemptList(calls, "The call has not reached the traffic figures yet."), (error) => h("p", { class: "empty-note" }, errorText(error)));
  return panel("Attempts", view);
}

/** Return the file or platform that delivered the CDR of our record. */
function sourceView({ partner }, { record_key: key, record }, signal) {
  const note = (text) => h("p", { class: "empty-note" }, text);
  const name = ({ source, file }) => (file ? [file, muted(` · ${source}`)] : source);
  return fetchJson(`${serviceUrl()}v1/sources/records/${key}${queryString({ partner, setup_ms: record.setup_ms })}`, { signal }).then(
    ({ origins }) => (origins.length ? factList([origins.length > 1 ? "One of" : origins[0].file ? "Imported file" : "Received from",
      [origins.map((origin, at) => [at ? ", " : null, name(origin)]), " · ", h("a", { href: `${serviceUrl()}#/import` }, "All sources")]])
      : note("The source of this call is no longer known.")),
    (error) => note(errorText(error)));
}

/** Return the day of the block with our record, and a label if that was long after the call. */
async function recordingDay(found, signal) {
  const block = found?.promise.height && await fetchJson(`v1/blocks/${found.promise.height}`, { signal }).catch(() => null);
  if (!block) return null;
  const daysLater = Math.floor((block.time_ms - found.record.end_ms) / DAY_MS);
  return [f.dayName(f.utcDay(block.time_ms)), daysLater > 0 ? [" ", h("span", { class: "tag" }, `${f.plural(daysLater, "day")} after the call`)] : null];
}

/** Return a note for each side whose billed duration is not that of its record. */
const correctionNotes = (call, records) => records.map((found, side) => {
  const recorded = found && f.billedSeconds(f.talkMs(found.record));
  return found && recorded !== call[`seconds_${SIDES[side]}`] ? h("p", { class: "banner" },
    `${side ? `${call.partner}'s` : "Your"} record on the ledger shows ${f.count(recorded)}\u00a0s, but was changed by a `, link("settlement/corrections", "correction"), ".") : null;
});

/** Return the numbers and the Call-ID from our own record at `place`. They are never on the ledger. */
async function partiesView(place, session, signal) {
  const note = (text) => h("p", { class: "empty-note" }, text);
  if (!place) return note("Only the partner has a record of this call, so the phone numbers are not available.");
  if (!session.roles.includes("private")) return note(`The phone numbers and Call-ID are hidden. To see them, use ${tokenWith("settle private")}.`);
  const text = (value) => (value === null ? muted("erased") : value ? h("code", { class: "id" }, value) : muted("not recorded"));
  return requestSettlement(`/calls/${place}/parties`, { signal }).then(
    ({ caller, callee, call_id: callId }) => factList(["Calling number", text(caller)], ["Called number", text(callee)], ["Call-ID", text(callId)]),
    (error) => note(errorText(error)));
}

/** Return the link to the form that claims this call alone; null if the records match. */
function disputeLink(call) {
  const day = call.start.slice(0, 10);
  if (call.outcome === "matched" || call.outcome === "waiting" || call.dispute) return null;
  if (!isOver(day)) return muted("available after the day ends (UTC)");
  return h("a", { href: viewUrl("settlement/open", { partner: call.partner, period: day, start: call.start, reason: REASONS[call.why ?? call.outcome], record: call.record_ours ?? call.record_theirs }) }, "Open a dispute");
}

/** Return the row for the called number. Records only contain a code of it, which is the same for the same number. */
const calledNumber = ({ why, destination, prefix }) => (why !== "called number" ? []
  : [{ name: "Called number", texts: [destination || prefix || "as in your CDR", "a different number"], differs: true }]);

function billedAmountsPanel(call, places, isAlone) {
  const side = (name, at) => h("div", null, h("h2", null, name),
    places[at] ? h("p", { class: "value" }, f.count(call[`seconds_${SIDES[at]}`]), h("span", { class: "unit" }, " s")) : h("p", { class: "value soft" }, "–"),
    h("p", { class: "note" }, !places[at] ? "no record" : call[`price_${SIDES[at]}`] === null ? "no price" : money(call[`price_${SIDES[at]}`], call.currency)));
  if (isAlone) return h("section", { class: "panel bill single", "aria-label": "Billed amounts" }, side("Duration and charge", 0));
  const { worth } = call;
  const isAlike = worth === null || Number(worth) === 0;
  return h("section", { class: "panel bill", "aria-label": "Billed amounts" }, side("You", 0), side(call.partner, 1),
    h("div", { class: isAlike ? "" : "apart" }, h("h2", null, "Difference"),
      h("p", { class: "value" }, worth === null ? (call.outcome === "duplicate" ? "–" : "unknown") : money(worth.replace("-", ""), ""), worth === null ? null : h("span", { class: "unit" }, ` ${call.currency}`)),
      h("p", { class: "note" }, worth === null ? "The price is unknown." : isAlike ? "Both sides bill the same amount." : `higher in ${worth.startsWith("-") ? "your" : `${call.partner}'s`} record`)));
}

function onlyRecordView({ record, member_id: member }, call) {
  const text = call.outcome === "duplicate" ? "This record is a duplicate and is not billed."
    : call.outcome === "waiting" ? "The partner's record is not final yet." : `${member === call.partner ? "You have" : `${call.partner} has`} no record of this call.`;
  return panel(`Record from ${member}`, call.outcome === "matched" ? null : h("p", null, text), factList(
    ["Start", `${f.utcSecond(record.setup_ms)} UTC`], ["Answered", record.answer_ms ? `${f.utcSecond(record.answer_ms)} UTC` : "never"],
    ["Ended", `${f.utcSecond(record.end_ms)} UTC`], ["Duration", f.exactSeconds(f.talkMs(record))], ["SIP response", f.sip(record.sip_code)]));
}
