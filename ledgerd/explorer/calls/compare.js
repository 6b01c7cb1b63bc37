// Shows one call as two carriers recorded it, side by side: the differences, and the seconds that each bills.
// Without a link between the two records, the user names the second one, or picks a suggestion.

import { fetchJson, fetchWhenReady, isServed, queryString, mayBeSignedIn, savedToken, viewUrl } from "../lib/api.js";
import { sipResponseText } from "./call_list.js";
import { choiceLinks, downloadButtons, muted, pageHeading, panel } from "../lib/components.js";
import { h, link, setContent, table } from "../lib/dom.js";
import { loadChoices } from "./filters.js";
import * as f from "../lib/format.js";
import { requestSettlement } from "../settlement/settlement_api.js";

/** Maximum number of records requested at once as candidates for the other record of a call. */
const NEARBY_MAX = 500;
const NEARBY_INTERVAL_MS = 5 * 60_000;
const SUGGESTIONS_MAX = 6;
/** The largest difference score that two records of the same call can have. */
const DIFFERENCE_SCORE_MAX = 90;
/** Talk times that differ by less count as equal, as in ledger-settle. */
const TALK_TOLERANCE_MS = 2_000;
/** So do two MOS values of one scale that differ by at most this, as in the node's pairs. */
const MOS_TOLERANCE_MILLI = 500;
const SCALES_TOLERANCE_MILLI = 1_000;

const positionOf = (found) => `${found.tx_id}/${found.index}`;

/** Show two records side by side; with only one, show candidates for the other. */
export async function showComparison(main, { tx, index, otherTx, otherIndex, query }, signal) {
  const places = [`${tx}/${index}`, otherTx && `${otherTx}/${otherIndex}`].filter(Boolean);
  const [choices, ...sides] = await Promise.all([loadChoices(signal), ...places.map((place) => fetchJson(`v1/records/${place}`, { signal }))]);
  if (sides.length < 2) setContent(main, pageHeading("The other carrier's record"), await otherRecordForm(sides[0], signal));
  else setContent(main, pageHeading("Two records, side by side"), comparisonView(sides, readBilling(query.billed), choices.rows));
  return sides.length < 2 ? "The other carrier's record" : "Two records, side by side";
}

// -- finding the other record ----------------------------------------------------------------------------------------

async function otherRecordForm(mine, signal) {
  const [near, partners] = await Promise.all([findSimilarRecords(mine, signal), partnersRecord(mine, signal)]);
  const note = h("p", { class: "note", role: "alert" });
  const goTo = (text) => {
    const [place] = text.match(/[0-9a-f]{64}\/\d{1,3}/) ?? [];
    if (place) location.hash = `#/compare/${positionOf(mine)}/${place}`;
    else note.textContent = "Enter the record ID as it appears in the receipt: 64 hexadecimal digits, a slash and a " +
      "number.";
  };
  const openReceipt = async ({ target }) => {
    const text = await target.files[0]?.text();
    if (text === undefined) return;
    try {
      const { tx_id: txId, index } = JSON.parse(text);
      goTo(`${txId}/${index}`);
    } catch {
      note.textContent = "That file is not a receipt (invalid JSON).";
    }
  };
  return [
    panel("This record", h("p", { class: "lead" }, link(`record/${positionOf(mine)}`, f.utcSecond(mine.record.setup_ms), " UTC"), ` · ${mine.member_id}, ${mine.record.leg} · `,
      sipResponseText(mine.record.sip_code), ` · ${f.count(f.billedSeconds(f.talkMs(mine.record)))} s billed`)),
    partners ? panel("The partner's record of this call", h("p", { class: "lead" }, h("a", { href: `#/compare/${positionOf(mine)}/${partners}` }, "Side by side"),
      muted(" · paired by the records' links"))) : null,
    panel("Select the other record", h("form", { class: "other", oninput: () => setContent(note), onsubmit: (event) => {
      event.preventDefault();
      goTo(event.target.elements.place.value);
    } },
    h("label", null, h("span", null, "Transaction ID/index"), h("input", { name: "place", type: "text", autocomplete: "off", spellcheck: "false" })),
    h("button", { class: "primary" }, "Compare"),
    h("label", null, h("span", null, "or the receipt that the other carrier sent"), h("input", { type: "file", accept: ".json", onchange: openReceipt }))), note),
    panel("Similar records", !near.length
      ? h("p", { class: "empty-note" }, "No similar records from other carriers were found.")
      : [table("Other carriers' records from the same time",
        [["Carrier"], ["Leg"], ["Start", "n"], ["Duration", "n"], ["Longer by", "n"], ["Outcome"], ["Record"]],
        near.map((other) => [other.member_id, other.leg, f.signedSeconds(other.setup_ms - mine.record.setup_ms), f.duration(f.talkMs(other)),
          f.signedSeconds(f.talkMs(other) - f.talkMs(mine.record)), sipResponseText(other.sip_code),
          h("a", { href: `#/compare/${positionOf(mine)}/${positionOf(other)}` }, "Side by side")]), { hidden: true }),
      h("p", { class: "note" }, "Sorted by how closely the time and duration match. Only the Call-ID in a receipt " +
        "proves that two records describe the same call.")]),
  ];
}

/** Return a record's pairs; none if the reader may not see them. @param {string} place @param {AbortSignal} signal */
export async function fetchPairs(place, signal) {
  if (isServed() || !savedToken()) return [];
  try {
    return (await fetchWhenReady(`v1/records/${place}/pairs`, "calls", { signal })).calls;
  } catch (error) {
    if ([401, 403, 404].includes(error.status)) return [];
    throw error;
  }
}

/** Return the place of the other record of a call with a partner, if this reader may see it; else null. */
async function partnersRecord(mine, signal) {
  if (!mayBeSignedIn()) return null;
  const pair = (await fetchPairs(positionOf(mine), signal)).find((each) => each.method);
  if (pair) return [pair.ours, pair.theirs].map(positionOf).find((place) => place !== positionOf(mine));
  const call = await requestSettlement(`/calls/${positionOf(mine)}`, { signal }).catch(() => null);
  return [call?.record_ours, call?.record_theirs].find((place) => place && place !== positionOf(mine)) ?? null;
}

/**
 * Return the most similar records of other carriers. Their clocks may differ by minutes, but durations hardly differ.
 */
async function findSimilarRecords({ member_id: member, record }, signal) {
  const at = record.setup_ms;
  const request = (query) => fetchJson(`v1/records${queryString({ ...query, counts: "any", limit: NEARBY_MAX })}`, { signal });
  const talk = f.talkMs(record) / 1000;
  const found = await Promise.all([
    request({ from: at, until: at + NEARBY_INTERVAL_MS, order: "oldest" }),
    request({ from: at - NEARBY_INTERVAL_MS, until: at, order: "newest" }),
    // A busy chain has too many records near this time to get all of them: this request finds those of equal talk time.
    talk ? request({ from: at - NEARBY_INTERVAL_MS, until: at + NEARBY_INTERVAL_MS, talk_above: Math.max(0, talk - 0.1).toFixed(3), talk_below: (talk + 0.1).toFixed(3) }) : { records: [] },
  ]);
  const others = new Map(found.flatMap(({ records }) => records).filter((other) => other.member_id !== member)
    .map((other) => [positionOf(other), other]));
  return [...others.values()].map((other) => [differenceScore(record, other), other])
    .filter(([how]) => how < DIFFERENCE_SCORE_MAX).sort(([one], [other]) => one - other)
    .slice(0, SUGGESTIONS_MAX).map(([, other]) => other);
}

/** Return a score of how different two records are, roughly in seconds. */
function differenceScore(one, other) {
  const apart = (value) => Math.abs(value(one) - value(other)) / 1000;
  const isOther = (value) => Number(value(one) !== value(other));
  // Differences of duration count only up to a limit: a carrier may have missed the answer or the end of the call.
  return apart((r) => r.setup_ms) / 4 + Math.min(40, apart((r) => r.end_ms - r.setup_ms)) + Math.min(20, apart(f.talkMs))
    + 10 * isOther((r) => r.answer_ms > 0) + 10 * isOther((r) => r.sip_code) + 5 * (1 - isOther((r) => r.leg)) + 2 * isOther((r) => r.codec);
}

// -- comparing both records ------------------------------------------------------------------------------------------

function comparisonView(sides, billing, codecs) {
  const [one, other] = sides;
  const seconds = sides.map(({ record }) => billedIn(f.talkMs(record), billing));
  const more = Math.abs(seconds[0] - seconds[1]);
  const who = seconds[0] > seconds[1] ? one : other;
  return [
    recordedBeside(sides, codecs, h("p", { class: "pages" }, sides.map((side) => link(`record/${positionOf(side)}`, `${side.member_id}: full record and proof`)),
      h("a", { href: `#/compare/${positionOf(one)}` }, "Choose another record"))),
    h("section", { class: "panel bill", "aria-label": "Seconds billed" },
      sides.map((side, place) => h("div", null, h("h2", null, side.member_id, muted(` ${side.record.leg}`)),
        h("p", { class: "value" }, f.count(seconds[place]), h("span", { class: "unit" }, " s billed")),
        side.promise.state === "void" ? h("p", null, h("span", { class: "tag bad" }, "void"), " not billable") : null,
        h("p", { class: "note" }, `${f.exactSeconds(f.talkMs(side.record))} of talk time`))),
      h("div", { class: more ? "apart" : "alike" }, h("h2", null, "Difference"),
        h("p", { class: "value" }, f.count(more), h("span", { class: "unit" }, " s")),
        h("p", { class: "note" }, more ? `${who.member_id} bills more` : "Both carriers bill the same duration"))),
    choiceLinks("Billing increment", BILLING.map(([name, text]) => [
      text, viewUrl(`compare/${positionOf(one)}/${positionOf(other)}`, { billed: name === BILLING[0][0] ? "" : name }), name === billing.name])),
  ];
}

/**
 * Return the times of a call and the values of both its records. `known` has further table rows, with values that the
 * records do not contain; `more` is added at the end.
 */
export function recordedBeside(sides, codecs, more = null, known = []) {
  return [
    panel("Recorded values", valuesBeside(sides, codecs, known), more),
    panel("Times", timeChart(sides), clockNote(sides)),
  ];
}

/** Return the values of both records of a call, with their differences. `known`: as for recordedBeside. */
export function valuesBeside(sides, codecs, known = []) {
  const [one, other] = sides;
  const rows = [...known, ...comparisonRows(sides, codecs)];
  const differing = rows.filter((row) => row.differs);
  const hasTwoScales = new Set(sides.map(({ record }) => scaleOf(record)).filter(Boolean)).size > 1;
  return [
    h("p", { class: differing.length ? "warn" : "soft" }, differing.length
      ? `Differs: ${differing.map((row) => row.name.split(",")[0].replace(/^[A-Z](?=[a-z])/, (first) => first.toLowerCase())).join(", ")}.` : "No relevant differences.",
    hasTwoScales ? " The two MOS values have different scales, so only a large difference counts." : null),
    sideTable(sides, rows),
    h("p", { class: "note" }, "Each carrier measures quality, packets and energy independently, so these values " +
      "may differ slightly."),
    downloadButtons("two-records", () => rows.map((row) => ({ field: row.name, [one.member_id]: row.texts[0], [`${other.member_id}${one.member_id === other.member_id ? " (2)" : ""}`]: row.texts[1], differs: row.differs }))),
  ];
}

const scaleOf = ({ quality }) => quality && `${quality.method} ${quality.band} ${quality.kind}`;

/** Return the table rows: name, both values, and whether they differ although they should be equal. */
function comparisonRows(sides, codecs) {
  const codec = (row) => codecs.find((one) => one.row === row)?.name ?? String(row);
  const offset = clockOffset(sides);
  const own = (name, show) => ({ name, texts: sides.map((side) => String(show(side.record, side) ?? "–")), differs: false });
  const same = (name, show) => {
    const row = own(name, show);
    return { ...row, differs: row.texts[0] !== row.texts[1] };
  };
  const near = (name, value, show, tolerance) => {
    const [a, b] = sides.map(({ record }) => value(record));
    return { name, texts: [show(a), show(b)], differs: Math.abs(a - b) > tolerance };
  };
  const moment = (name, key) => {
    const [a, b] = sides.map(({ record }) => record[key]);
    const isOff = Boolean(a) !== Boolean(b) || (a > 0 && Math.abs(b - a - offset) > TALK_TOLERANCE_MS);
    return { name, texts: [a, b].map((ms) => (ms ? f.utc(ms).slice(0, -4) : "never")), differs: isOff };
  };
  const mean = (show) => (record) => record.quality && show(record.quality.mean);
  const [first, second] = sides.map(({ record }) => record);
  const mosTolerance = scaleOf(first) === scaleOf(second) ? MOS_TOLERANCE_MILLI : SCALES_TOLERANCE_MILLI;
  const isMosOff = Boolean(first.quality && second.quality)
    && Math.abs(first.quality.mean.mos_milli - second.quality.mean.mos_milli) > mosTolerance;
  return [
    { ...own("MOS", mean((m) => f.milli(m.mos_milli))), differs: isMosOff },
    own("MOS method", (r) => r.quality && `${f.methodName(r.quality.method)}, ${f.words(r.quality.band)}`),
    own("Loss", mean((m) => f.ppm(m.loss_ppm))), own("Jitter", mean((m) => f.usAsMs(m.jitter_us))), own("Round trip", mean((m) => (m.rtt_us ? f.usAsMs(m.rtt_us) : "not measured"))),
    own("Packets from the caller", (r) => f.count(r.leg === "terminating" ? r.packets_received : r.packets_sent)),
    own("Packets from the callee", (r) => f.count(r.leg === "terminating" ? r.packets_sent : r.packets_received)),
    near("Duration", f.talkMs, f.exactSeconds, TALK_TOLERANCE_MS),
    moment("Start, UTC", "setup_ms"), moment("Answered, UTC", "answer_ms"), moment("Ended, UTC", "end_ms"),
    same("SIP response", (r) => f.sip(r.sip_code)), same("Q.850 cause", (r) => f.q850(r.q850_cause)),
    same("Released by", (r) => r.released_by), same("Service", (r) => f.words(r.service)), same("Codec", (r) => codec(r.codec)),
    own("CO\u2082e", (r) => r.energy && f.mass(r.energy.co2_ug)),
    own("On the chain", (_, side) => (side.promise.height ? `${side.promise.state}, block ${f.count(side.promise.height)}` : side.promise.state)),
    own("Unusual values", (_, side) => side.flags.map((flag) => flag.name).join(", ") || "nothing"),
  ];
}

function sideTable(sides, rows) {
  return h("div", { class: "sides", role: "region", "aria-label": "Recorded values", tabindex: "0" }, h("table", null,
    h("caption", { class: "unseen" }, "Each carrier's record, with differences highlighted"),
    h("thead", null, h("tr", null, h("th", { scope: "col" }, "Field"), sides.map((side) => h("th", { scope: "col" }, `${side.member_id}, ${side.record.leg}`)))),
    h("tbody", null, rows.map((row) => h("tr", { class: row.differs && "differs" },
      h("th", { scope: "row" }, row.name, row.differs ? [" ", h("span", { class: "tag warn-tag" }, "differs")] : null),
      row.texts.map((text) => h("td", null, text)))))));
}

/** Return by how much the second carrier's clock is ahead of the first one's. */
function clockOffset([one, other]) {
  const key = one.record.answer_ms && other.record.answer_ms ? "answer_ms" : "setup_ms";
  return other.record[key] - one.record[key];
}

function clockNote(sides) {
  const offset = clockOffset(sides);
  if (Math.abs(offset) < 1) return h("p", { class: "note" }, "The clocks agree.");
  const [ahead, behind] = offset > 0 ? [sides[1], sides[0]] : sides;
  return h("p", { class: "note" }, `${ahead.member_id}'s clock is ${f.exactSeconds(Math.abs(offset))} ahead of ${behind.member_id}'s. `
    + "This offset is not counted as a difference.");
}

/** Return a chart with both records on a common time axis: ringing, then talk. */
function timeChart(sides) {
  const records = sides.map((side) => side.record);
  const first = Math.min(...records.map((r) => r.setup_ms));
  const width = Math.max(1, Math.max(...records.map((r) => r.end_ms)) - first);
  const bar = (kind, from, until, text) => {
    const node = h("span", { class: `lane ${kind}`, title: text });
    node.style.left = `${(100 * (from - first)) / width}%`;
    node.style.width = `${(100 * Math.max(0, until - from)) / width}%`;
    return node;
  };
  return h("div", { class: "lanes" }, sides.map(({ member_id: name, record: r }) => [h("span", null, name),
    h("div", { role: "img", "aria-label": `${name}: ${r.answer_ms ? `rang for ${f.exactSeconds(r.answer_ms - r.setup_ms)}, then ${f.exactSeconds(f.talkMs(r))} of talk time` : `not answered, ended after ${f.exactSeconds(r.end_ms - r.setup_ms)}`}` },
      bar("ringing", r.setup_ms, r.answer_ms || r.end_ms, "ringing"), r.answer_ms ? bar("talk", r.answer_ms, r.end_ms, "talk") : null)]),
  h("span"), h("div", { class: "ticks", "aria-hidden": "true" }, h("span", null, f.utcTime(first)), h("span", null, `${f.utcTime(first + width)} UTC`)));
}

/** Billing increments by their name in the address, with the name that carriers use. */
const BILLING = [["1/1", "Per second"], ["6/6", "6/6"], ["30/6", "30/6"], ["60/1", "60/1"], ["60/60", "Per minute"]];

/** Return {name, least, step} of a billing increment; by the second if it is unknown. */
export function readBilling(text) {
  const [name] = BILLING.find(([known]) => known === text) ?? BILLING[0];
  const [least, step] = name.split("/").map(Number);
  return { name, least, step };
}

/** Return the billed seconds for a talk time, 0 if the call was not answered. */
export function billedIn(ms, { least, step }) {
  const seconds = Math.ceil(ms / 1000);
  if (!seconds) return 0;
  return least + Math.ceil(Math.max(0, seconds - least) / step) * step;
}
