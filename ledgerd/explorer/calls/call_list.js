// Lists the calls found by a filter: newest, oldest or worst first. The address contains the filter, so it can be
// shared.

import { ApiError, callsUrl, fetchJson, isServed, queryString, viewUrl } from "../lib/api.js";
import { choiceLinks, emptyCell, pageHeading, syncNotices, userRecordsNote } from "../lib/components.js";
import { h, link, setContent, table } from "../lib/dom.js";
import { energyMj } from "./energy_figures.js";
import { filterPanel, filtersWithPeriod, loadChoices, noRecordsText, scaleFilters, withFilterLabels } from "./filters.js";
import * as f from "../lib/format.js";

const PAGE_RECORDS = 100;
/** How long the page waits for the totals, which usually arrive at once, before it shows the calls without them. */
const TOTALS_WAIT_MS = 150;
const ORDERS = [["newest", "Newest"], ["oldest", "Oldest"], ["worst", "Worst MOS"]];
/** SIP responses that are no network faults, because the caller or the called side caused them. */
const HARMLESS_RESPONSES = new Set([200, 480, 486, 487, 600, 603]);

/** Show a page of calls. */
export async function showCalls(main, { query }, signal) {
  const filters = await filtersWithPeriod(query, signal);
  const order = query.order ?? "newest";
  const more = order === "newest" ? {} : { order };
  const [choices, found] = await Promise.all([loadChoices(signal),
    fetchJson(`v1/records${queryString({ ...filters, order, limit: PAGE_RECORDS, page: query.page })}`, { signal }).catch(filterProblem)]);
  const place = h("div", { class: "sum" }, h("p", { class: "lead soft" }, h("strong", null, "…")));
  // Requested after the calls: on a large chain, totals take longer than a page of calls.
  const drawn = found.problem ? null : fetchJson(`v1/records/figures${queryString(filters)}`, { signal })
    .then(async ({ total }) => [totalsView(total, filters, order), order === "worst" && await leftOutNote(total, filters, signal)])
    .catch((error) => h("p", { class: "note" }, `Totals are not available: ${error.message}`))
    .then((view) => setContent(place, view));
  // If the totals arrive in time, nothing on the page moves.
  await Promise.race([drawn, new Promise((resolve) => setTimeout(resolve, TOTALS_WAIT_MS))]);
  signal.throwIfAborted();
  setContent(main, pageHeading("Calls"), h("p", { class: "pages" }, link("own", "Find your own calls by number or Call-ID"),
    isServed() ? null : link("pairs", "Compare your calls with other members'")),
    filterPanel({ path: "calls", query: filters, more, choices, wrong: found.wrong }),
    found.problem ? filterProblemBanner(found.problem) : h("section", { class: "panel calls", "aria-label": "Calls found" },
      place, h("div", { class: "tools" }, orderLinks(filters, order), downloadLinks(filters)), syncNotices(found),
      found.records.length ? callsTable(found.records, choices.rows, { filters, showsBand: order === "worst" }) : emptyResult(filters),
      pageLinks(filters, more, query, found), apiAddress(filters, order)));
  return "Calls";
}

/** Return the problem of an invalid filter or of a query that the node cannot answer; throw any other error again. */
export function filterProblem(error) {
  if (!(error instanceof ApiError) || ![400, 503].includes(error.status)) throw error;
  return { problem: error, wrong: error.document.field ?? "" };
}

/** Return the node's message about an invalid filter. */
export function filterProblemBanner(problem) {
  return h("div", { id: "refused", class: "banner warn", role: "alert" }, h("p", null, withFilterLabels(problem.message)));
}

function orderLinks(filters, order) {
  return choiceLinks("Sort order", ORDERS.map(([name, text]) => (
    [text, viewUrl("calls", { ...filters, order: name === "newest" ? "" : name }), name === order])));
}

const emptyResult = (filters) => h("p", { class: "empty-note" }, noRecordsText("calls", filters),
  Object.keys(filters).length ? h("a", { href: callsUrl({}) }, "Show all calls") : "Records appear here once they are final.");

/** Return a note on the records that the order by MOS does not list; null if there are none. */
async function leftOutNote(total, filters, signal) {
  const leftOut = total.records - total.mos.reduce((sum, mos) => sum + mos.count, 0);
  if (!leftOut) return null;
  const withoutMos = { ...filters, mos_method: "none" };
  // The others are streaming sessions, whose MOS is on another scale.
  const unrated = (filters.mos_method ?? "none") !== "none" ? 0
    : (await fetchJson(`v1/records/figures${queryString(withoutMos)}`, { signal })).total.records;
  return h("p", { class: "note" }, "This order leaves out ",
    unrated > 0 && [h("a", { href: callsUrl(withoutMos) }, f.plural(unrated, "call")), " without a MOS"],
    leftOut > unrated && `${unrated ? " and " : ""}${f.plural(leftOut - unrated, "streaming session")}`, ".");
}

/** Return the totals of the calls found. */
function totalsView(total, filters, order) {
  const methods = [...new Set(total.mos.map((mos) => mos.method))];
  const hasBands = total.mos.some((mos) => mos.band !== total.mos[0].band);
  const scales = total.mos.map((mos) => [
    h("a", { href: callsUrl({ ...filters, ...scaleFilters(mos), order: "worst" }), title: "Show these calls, sorted by MOS" },
      f.milli(mos.sum_milli / mos.count)), ` ${f.methodName(mos.method)}`, hasBands ? ` (${f.words(mos.band)})` : ""]);
  return [
    h("p", { class: "lead" }, h("strong", null, f.count(total.records)), total.records === 1 ? " record" : " records",
      !total.records ? null : [" · ", f.percent(total.answered, total.records), " answered",
        total.answered ? [" · ", h("strong", null, f.count(total.billed_s)), " s billed"] : null,
        scales.length ? [" · MOS ", scales.map((scale, place) => [place ? ", " : "", scale])] : null]),
    userRecordsNote(total.user_records),
    order === "worst" && !filters.mos_method && methods.length > 1 ? h("p", { class: "note" },
      "MOS values from different methods are not comparable. Show only: ", methods.map((method, place) => [place ? " · " : "",
        h("a", { href: viewUrl("calls", { ...filters, mos_method: method, order }) }, f.methodName(method))])) : null,
  ];
}

function pageLinks(filters, more, { page }, found) {
  if (!page && !found.next_page) return null;
  return h("nav", { class: "pages", "aria-label": "Pages" },
    page ? h("a", { href: viewUrl("calls", { ...filters, ...more }) }, "First page") : null,
    found.next_page ? h("a", { href: viewUrl("calls", { ...filters, ...more, page: found.next_page }), rel: "next" }, "Next page") : null);
}

function downloadLinks(filters) {
  return h("p", { class: "downloads" }, "Download all: ",
    h("a", { href: `v1/records/calls.csv${queryString(filters)}`, download: "calls.csv" }, "CSV"), " ",
    h("a", { href: `v1/records/calls.jsonl${queryString(filters)}`, download: "calls.jsonl" }, "JSON lines"));
}

function apiAddress(filters, order) {
  return h("details", null, h("summary", null, "API URL for this list"),
    h("pre", { tabindex: "0" }, String(new URL(`v1/records${queryString({ ...filters, order })}`, document.baseURI))));
}

/** Return the SIP response that ended a call, coloured if the network failed. */
export function sipResponseText(code) {
  const [number, ...phrase] = f.sip(code).split(" ");
  return h("span", { class: code && !HARMLESS_RESPONSES.has(code) ? "failed" : null }, number, h("span", { class: "phrase" }, ` ${phrase.join(" ")}`));
}

/** Return a MOS with its method, coloured if it is poor. */
function mosText(record, { filters = {}, showsBand = false }) {
  const milli = record.mos_milli ?? record.stream_mos_milli ?? null;
  if (milli === null) return emptyCell();
  // A rounded MOS could appear to be on the wrong side of the filter's limit.
  const decimals = filters.mos_below || filters.mos_above ? 3 : 2;
  const band = showsBand && record.mos_band ? `, ${f.words(record.mos_band)}` : "";
  return [h("span", { class: milli < f.POOR_MILLI ? "poor" : null }, f.milli(milli, decimals)),
    h("span", { class: "by" }, ` ${f.methodName(record.mos_method ?? record.stream_mos_method)}${band}`)];
}

/** Return records from /v1/records as a table. `filters`: those that found them. */
export function callsTable(records, codecs, { caption = "Calls", ...options } = {}) {
  const names = new Map(codecs.map((codec) => [codec.row, codec.name]));
  const today = f.utcDay(Date.now());
  const at = records.every((record) => f.utcDay(record.setup_ms) === today) ? f.utcTime : f.utcSecond;
  return h("div", { class: "calls-table" }, table(caption,
    [["Start, UTC"], ["Carrier"], ["Leg"], ["Outcome"], ["Duration", "n"], ["Billed seconds", "n"], ["Codec"], ["Energy", "n"], ["MOS", "n"]],
    records.map((record) => {
      const talk = f.talkMs(record);
      return [
        [link(`record/${record.tx_id}/${record.index}`, at(record.setup_ms)),
          record.counts ? null : [" ", h("span", { class: "tag bad" }, "void")],
          record.is_user_record ? [" ", h("span", { class: "tag" }, "user's record")] : null],
        record.member_id, record.leg, sipResponseText(record.sip_code),
        record.answer_ms ? f.duration(talk) : emptyCell(), record.answer_ms ? [f.count(f.billedSeconds(talk)), h("span", { class: "unit" }, " s billed")] : emptyCell(),
        record.codec ? names.get(record.codec) ?? record.codec : emptyCell(),
        record.device_mj === null ? emptyCell() : f.energy(energyMj(record)), mosText(record, options),
      ];
    }), { hidden: true }));
}
