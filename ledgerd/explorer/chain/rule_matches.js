// Lists the calls behind a member's count for a rule or a service level.

import { causeOfMos } from "../calls/record_panels.js";
import { fetchJson, queryString, viewUrl } from "../lib/api.js";
import { emptyCell, pageHeading, panel } from "../lib/components.js";
import { h, link, setContent, table } from "../lib/dom.js";
import * as f from "../lib/format.js";

const TITLE = "Matching calls";
const perMinute = (record, amount, format) =>
  f.talkMs(record) ? format(Math.round((amount * 60_000) / f.talkMs(record))) : emptyCell();
const energyMj = ({ device_mj: device, network_mj: network, server_mj: server, pue_milli: pue }) =>
  device + network + Math.round((server * pue) / 1000);
const ofQuality = (cell) => (record) => (record.quality ? cell(record.quality, record) : emptyCell());
const ofEnergy = (cell) => (record) => (record.energy ? cell(record.energy, record) : emptyCell());
const packets = (record) => f.count(record.packets_sent + record.packets_received);
const assumedPower = ({ device_mj: device, network_mj: network }, record) =>
  f.talkMs(record) ? `${f.significant((device + network) / f.talkMs(record))} W` : emptyCell();

/**
 * The columns: for which tested fields each is shown, its heading, and its cell.
 * @type {[RegExp, string[], (record: any) => any][]}
 */
const COLUMNS = [
  [/sip_code|q850_cause/, ["SIP response"], (record) => f.sip(record.sip_code)],
  [/sip_code|q850_cause/, ["Q.850 cause"], (record) => f.q850(record.q850_cause)],
  [/mos_milli|r_milli/, ["MOS", "n"], ofQuality(({ mean }) => mosCell(mean.mos_milli))],
  [/mos_milli|r_milli/, ["Cause"], ({ quality }) => (quality ? causeOfMos(quality) : "no MOS")],
  [/loss_|packets_lost/, ["Loss", "n"], ofQuality(({ mean }) => f.ppm(mean.loss_ppm))],
  [/jitter_us/, ["Jitter", "n"], ofQuality(({ mean }) => f.usAsMs(mean.jitter_us))],
  [/rtt_us/, ["Round trip", "n"], ofQuality(({ mean }) => f.usAsMs(mean.rtt_us))],
  [/^quality\.|^packets_/, ["Packets", "n"], packets],
  [/_mj$/, ["Energy", "n"], ofEnergy((energy) => f.energy(energyMj(energy)))],
  [/_mj$/, ["Energy per minute", "n"], ofEnergy((energy, record) => perMinute(record, energyMj(energy), f.energy))],
  [/co2_ug/, ["CO₂e", "n"], ofEnergy((energy) => f.mass(energy.co2_ug))],
  [/co2_ug/, ["CO₂e per minute", "n"], ofEnergy((energy, record) => perMinute(record, energy.co2_ug, f.mass))],
  [/_mj$|co2_ug/, ["Device and network", "n"], ofEnergy(assumedPower)],
  [/co2_ug|grid_zone|intensity/, ["Grid"], ofEnergy((energy) => energy.grid_zone)],
];
/** Times are in every row. */
const TIME_FIELD = /^(setup|answer|end)_ms$/;
/** A page reads this many calls if there are as many, so that a usual list is in order as a whole. */
const PAGE_CALLS = 500;

/** Show a page of the calls. @param {Element} main @param {{query: any}} route @param {AbortSignal} signal */
export async function showMatches(main, { query }, signal) {
  const { rule, level, count, member, month, day } = query;
  const question = { rule, level, count, member, month, day };
  const period = day ? `${month}-${day.padStart(2, "0")}` : month;
  const path = level ? "v1/levels/calls" : "v1/governance/matches";
  const fetchPart = (from, skip) => fetchJson(`${path}${queryString({ ...question, from, skip })}`, { signal });
  let part = await fetchPart(query.from, query.skip);
  const calls = [...part.calls];
  // Each request reads only some blocks.
  while (calls.length < (level ? PAGE_CALLS : 1) && part.next_from !== null) {
    part = await fetchPart(part.next_from, part.next_skip);
    calls.push(...part.calls);
  }
  calls.sort((one, other) => one.record.setup_ms - other.record.setup_ms);
  const isWhole = !query.from && part.next_from === null;
  const total = isWhole ? calls.length : level && (await fetchTotal(question, period, signal));
  const columns = columnsFor(part.fields);
  const headings = [["Start, UTC"], ["Leg"], ["Duration", "n"], ...columns.map(([, heading]) => heading)];
  const rows = calls.map((call) => callRow(call, columns));
  const next = viewUrl("matches", { ...question, from: part.next_from, skip: part.next_skip });
  setContent(
    main,
    pageHeading(TITLE),
    part.lacks_earlier_blocks &&
      h("p", { class: "banner" }, "This node does not have the first blocks, so their calls are not listed."),
    panel(
      `${member}, ${period || "all months"}`,
      h("p", null, `${level ? "A call" : "An answered call"} is listed if ${part.words}.`),
      total > 0 && h("p", { class: "note" }, totalText(total, calls.length)),
      calls.length
        ? table(TITLE, headings, rows, { hidden: true })
        : h("p", { class: "empty-note" }, query.from ? "No further calls match." : "No calls match."),
      h(
        "nav",
        { class: "pages", "aria-label": "Pages" },
        query.from && h("a", { href: viewUrl("matches", question) }, "First page"),
        part.next_from !== null && h("a", { href: next, rel: "next" }, "Next page"),
      ),
    ),
  );
  return TITLE;
}

async function fetchTotal({ level, count, member, month, day }, period, signal) {
  const { results, is_counting: isCounting } = await fetchJson(`v1/levels${queryString({ month, member })}`, {
    signal,
  });
  const result = results.levels.find(({ name }) => name === level)?.members[0];
  const counts = day ? result?.days.find((each) => each.day === period) : result;
  return isCounting ? 0 : (counts?.[count ?? "bad"] ?? 0);
}

function totalText(total, shown) {
  const all = f.plural(total, "call");
  return total > shown
    ? `${all}, of which this page has ${f.count(shown)}, the earliest first.`
    : `${all}, the earliest first.`;
}

/** Return the columns with the figures that are tested. A field without one of its own gets its raw value. */
function columnsFor(fields) {
  const known = COLUMNS.filter(([pattern]) => fields.some((field) => pattern.test(field)));
  const others = fields.filter((field) => !TIME_FIELD.test(field) && !known.some(([pattern]) => pattern.test(field)));
  const valueOf = (field) => (record) => field.split(".").reduce((part, name) => part?.[name], record) ?? emptyCell();
  return [...known, ...others.map((field) => [null, [f.words(field.split(".").at(-1))], valueOf(field)])];
}

function mosCell(mosMilli) {
  return h("span", { class: mosMilli < f.POOR_MILLI ? "poor" : null }, f.milli(mosMilli, 3));
}

function callRow({ tx_id: tx, index, record }, columns) {
  return [
    link(`record/${tx}/${index}`, f.utcSecond(record.setup_ms)),
    record.leg,
    f.duration(f.talkMs(record)),
    ...columns.map(([, , cell]) => cell(record)),
  ];
}
