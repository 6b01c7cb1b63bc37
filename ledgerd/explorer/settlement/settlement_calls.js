// The list of calls that two carriers recorded differently: sorted, filtered, page by page, and as a file.

import { queryString, viewUrl } from "../lib/api.js";
import { Amount, choiceLinks, emptyCell, muted } from "../lib/components.js";
import { h, link, table } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { allows } from "../lib/navigation.js";
import { displayName } from "../lib/service_menu.js";
import { describeDifference, gainOf, periodName, reasonText, requestSettlement, signedMoney } from "./settlement_api.js";

const ORDERS = [["", "Latest"], ["largest", "Largest"]];
const DOWNLOAD_PAGE_CALLS = 2_000;

/** Columns of the table: title, class, and the name of the order by them. */
const COLUMNS = [["Start, UTC", "", "start"], ["Partner", "", "partner"], ["Reason", "long", "reason"], ["Direction", "", "direction"],
  ["Destination", "long", "destination"], ["Yours", "n", "ours"], ["Theirs", "n", "theirs"], ["Difference", "n", "difference"]];

/** Return the link to a call's page, by either of its records. */
const recordPosition = (call) => call?.record_ours ?? call?.record_theirs ?? "";

const seconds = (value) => (value === null ? emptyCell() : `${f.count(value)}\u00a0s`);

/** Return the panel with the calls that differ. `query`: period, partner, filters and order. */
export function differencesPanel(heading, found, query) {
  const { period, partner, order } = query;
  const filters = [query.trunk, query.destination, query.reason && reasonText(query.reason), query.direction].filter(Boolean);
  return h("section", { class: "panel differences", "aria-label": heading },
    h("div", { class: "panel-head" }, h("h2", null, heading, filters.length ? `: ${filters.join(", ")}` : ""),
      filters.length ? h("a", { href: viewUrl("settlement", { period, partner, order }) }, "All calls") : null,
      found.differences.length && allows("dispute") ? h("a", { href: viewUrl("settlement/open", { partner, period }) }, "Open a dispute") : null,
      muted(periodName(period), f.utcDay(Date.now()).startsWith(period) ? `, as of ${f.utcTime(found.time_ms)} UTC` : "")),
    found.differences.length ? choiceLinks("Sort order", ORDERS.map(([name, text]) => [text, viewUrl("settlement", { ...query, order: name }), name === order])) : null,
    differencesTable(heading, found, query));
}

/** Stages of disputes that have a result. */
const STAGES_WITH_RESULT = new Set(["accepted", "dropped", "decided"]);

/** Return the mark of a call that is or was in a dispute. */
export const disputeTag = ({ dispute }) => (dispute
  ? [" ", h("a", { class: `tag ${STAGES_WITH_RESULT.has(dispute.stage) ? "good" : "warn-tag"}`, href: `#/settlement/dispute/${dispute.id}` }, STAGES_WITH_RESULT.has(dispute.stage) ? "settled" : "in dispute")] : null);

function differencesTable(heading, { differences: rows, differences_before: before, differences_total: total, outcomes }, query) {
  if (!rows.length) return h("p", { class: "empty-note" }, Object.keys(outcomes).length ? "No calls differ." : "No calls in this period.");
  const at = /^[\d-]{10}$/.test(query.period) ? f.utcTime : f.utcSecond;
  const only = (name, value, text = value) => h("a", { class: "quiet", href: viewUrl("settlement", { ...query, [name]: value }) }, text);
  return [
    table(heading, COLUMNS.map(([title, kind, name]) => [title, kind, sortLink(name, query)]),
      rows.map((row) => [
        link(`settlement/call/${recordPosition(row)}`, at(Date.parse(row.start))), displayName(row.partner), [row.outcome === "matched" ? reasonText(query.reason) : only("reason", row.why ?? row.outcome, describeDifference(row)), disputeTag(row)],
        row.direction ? only("direction", row.direction) : emptyCell(), row.destination || row.prefix ? only("destination", row.destination || row.prefix) : emptyCell(),
        seconds(row.seconds_ours), seconds(row.seconds_theirs), row.worth === null ? (row.outcome === "duplicate" ? emptyCell() : "unknown") : signedMoney(gainOf(row), row.currency)]), { hidden: true }),
    total > rows.length ? pageLinks(rows, before, total, query) : null,
  ];
}

/** Return the link that sorts by a column, or turns the order around. */
function sortLink(name, query) {
  const now = query.order === name ? "ascending" : query.order === `-${name}` ? "descending" : null;
  return { href: viewUrl("settlement", { ...query, order: now === "ascending" ? `-${name}` : name }), order: now };
}

/** Return the links to the previous and next page of calls. */
function pageLinks(rows, before, total, query) {
  const last = before + rows.length;
  return h("nav", { class: "pages", "aria-label": "Pages" },
    h("span", null, `${f.count(before + 1)} to ${f.count(last)} of ${f.count(total)}`),
    before ? h("a", { href: viewUrl("settlement", query) }, "First page") : null,
    last < total ? h("a", { href: viewUrl("settlement", { ...query, after: recordPosition(rows.at(-1)) }), rel: "next" }, "Next page") : null);
}

/** Return all differing calls, for a download: the page only shows some of them. */
export async function downloadRows(query, signal) {
  const rows = [];
  for (let after = "", isMore = true; isMore; after = recordPosition(rows.at(-1))) {
    const part = await requestSettlement(`/differences${queryString({ ...query, after, limit: DOWNLOAD_PAGE_CALLS })}`, { signal });
    rows.push(...part.differences);
    isMore = part.differences.length === DOWNLOAD_PAGE_CALLS;
  }
  return rows.map(downloadRow);
}

const amount = (text) => (text === null ? null : new Amount(text));

function downloadRow(row) {
  return {
    start_utc: row.start, partner: row.partner, outcome: row.outcome, why: row.why, direction: row.direction, destination: row.destination, prefix: row.prefix,
    trunk: row.trunk, seconds_ours: row.seconds_ours, seconds_theirs: row.seconds_theirs, price_ours: amount(row.price_ours), price_theirs: amount(row.price_theirs),
    worth: amount(row.worth), currency: row.currency, record_ours: row.record_ours, record_theirs: row.record_theirs, dispute: row.dispute?.stage, difference: amount(gainOf(row)),
  };
}
