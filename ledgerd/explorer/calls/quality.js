// Shows voice quality by carrier, route, codec, hour and day, for the calls that a filter finds, and the worst calls
// first. MOS of different methods, kinds and bands cannot be compared, so each has its own figures.

import { callsUrl, fetchJson, queryString, viewUrl } from "../lib/api.js";
import { callsTable, filterProblem, filterProblemBanner } from "./call_list.js";
import { barChart, fillGaps, lineChart, shareBar } from "../lib/charts.js";
import { choiceLinks, downloadButtons, pageHeading, panel, userRecordsNote } from "../lib/components.js";
import { isoTime } from "../lib/dates.js";
import { h, setContent, table } from "../lib/dom.js";
import { filterPanel, filtersWithPeriod, loadChoices, noRecordsText, periodWithin, scaleFilters } from "./filters.js";
import * as f from "../lib/format.js";

const WORST_CALLS = 10;
const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;

/** By the node's name of a grouping: its title, the name of a row, and where a click on it leads. */
const GROUPS = {
  route: { title: "Route", name: (row) => `${row.member_id}, ${row.leg}`, next: (row) => ({ by: "hour", carrier: row.member_id, leg: row.leg }) },
  carrier: { title: "Carrier", name: (row) => row.member_id, next: (row) => ({ by: "route", carrier: row.member_id }) },
  codec: { title: "Codec", name: (row) => row.codec, next: (row) => ({ by: "route", codec: row.codec }) },
  hour: { title: "Hour", name: (row) => f.utcHour(row.start_ms), next: (row, filters) => ({ by: "route", ...periodWithin(filters, row.start_ms, HOUR_MS) }) },
  day: { title: "Day", name: (row) => isoTime(row.start_ms), next: (row, filters) => ({ by: "hour", ...periodWithin(filters, row.start_ms, DAY_MS) }) },
};

const keyOf = (mos) => `${mos.method},${mos.kind},${mos.band}`;
const scaleName = (mos) => `${f.kindName(mos.kind)} (${f.methodName(mos.method)}), ${f.words(mos.band)}`;
const mean = (mos) => mos.sum_milli / mos.count;
const hasNetworkFigures = (mos) => Boolean(mos.loss_ppm || mos.jitter_us || mos.rtt_us);

/** Show quality by groups. */
export async function showQuality(main, { query }, signal) {
  const filters = await filtersWithPeriod(query, signal);
  const by = GROUPS[query.by] ? query.by : "route";
  const [choices, found] = await Promise.all([loadChoices(signal),
    fetchJson(`v1/records/figures${queryString({ ...filters, by })}`, { signal }).catch(filterProblem)]);
  const more = { by: by === "route" ? "" : by, scale: query.scale };
  const form = filterPanel({ path: "quality", query: filters, more, choices, wrong: found.wrong });
  if (found.problem) {
    setContent(main, pageHeading("Quality"), form, filterProblemBanner(found.problem));
    return "Quality";
  }
  const scales = [...found.total.mos].sort((one, other) => other.count - one.count);
  const scale = scales.find((mos) => keyOf(mos) === query.scale) ?? scales[0];
  const worst = scale ? await fetchJson(`v1/records${queryString({ ...filters, ...scaleFilters(scale), order: "worst", limit: WORST_CALLS })}`, { signal }) : null;
  const address = (values) => viewUrl("quality", { ...filters, ...more, ...values });
  setContent(main, pageHeading("Quality"), form,
    !scale ? panel(null, h("p", { class: "empty-note" }, found.total.records
      ? "None of these calls has a MOS. Either the carrier does not measure voice quality, or the calls were too short."
      : noRecordsText("quality", filters, more))) : [
      scales.length > 1 ? choiceLinks("Scale", scales.map((mos) => [scaleName(mos), address({ scale: keyOf(mos) }), mos === scale])) : null,
      mosDistribution(scale, found.total, filters),
      groups(by, found.groups[by].rows, scale, filters, address),
      h("section", { class: "panel calls", "aria-labelledby": "worst" },
        h("div", { class: "panel-head" }, h("h2", { id: "worst" }, "Worst calls"),
          h("a", { href: callsUrl({ ...filters, ...scaleFilters(scale), order: "worst" }) }, "Show all, sorted by MOS")),
        callsTable(worst.records, choices.rows, { caption: "Worst calls", filters })),
    ], userRecordsNote(found.total.user_records));
  return "Quality";
}

/** Return the share of bad calls, as a link to them. */
function poorShare(mos, filters) {
  const href = callsUrl({ ...filters, ...scaleFilters(mos), mos_below: Math.min(f.POOR_MILLI / 1000, filters.mos_below ?? Infinity), order: "worst" });
  return mos.poor ? h("a", { href, title: "List these calls" }, f.percent(mos.poor, mos.count)) : f.percent(0, mos.count);
}

function mosDistribution(mos, total, filters) {
  const part = (place) => `${(1 + place / 10).toFixed(1)} to ${(1.1 + place / 10).toFixed(1)}`;
  return h("section", { class: "panel spread", "aria-label": scaleName(mos) },
    h("div", null,
      h("p", { class: "score" }, h("strong", null, f.milli(mean(mos))), ` mean ${f.kindName(mos.kind)}`),
      h("p", { class: "note" }, f.count(mos.count), ` of ${f.count(total.answered)} answered calls rated by `, h("code", null, f.methodName(mos.method)),
        `, lowest ${f.milli(mos.minimum_milli)}`),
      h("p", { class: "note" }, h("strong", null, poorShare(mos, filters)), " below 3.6, the level at which " +
        "many users are dissatisfied")),
    barChart({
      values: mos.bins, height: 80, kind: "mos", ticks: ["1", "2", "3", "4", "5"], axes: ["MOS", "Calls"],
      label: `MOS distribution: mean ${f.milli(mean(mos))}, ${f.percent(mos.poor, mos.count)} below 3.6.`,
      titles: mos.bins.map((count, place) => `MOS ${part(place)}: ${f.count(count)}`),
    }));
}

function groups(by, rows, scale, filters, address) {
  const { title: heading, name, next } = GROUPS[by];
  const withMos = (row) => ({ row, mos: row.mos.find((mos) => keyOf(mos) === keyOf(scale)) ?? null });
  const rated = rows.map(withMos);
  const isTime = "start_ms" in (rows[0] ?? {});
  const sorted = isTime ? rated.toReversed() : rated.toSorted((one, other) => rank(one) - rank(other));
  // Bars are relative to the worst group, but a group with few bad calls never gets a long bar.
  const most = Math.max(0.1, ...rated.map(({ mos }) => (mos ? mos.poor / mos.count : 0)));
  return h("section", { class: "panel", "aria-label": "By group" },
    choiceLinks("By", Object.entries(GROUPS).map(([key, group]) => [`By ${group.title.toLowerCase()}`, address({ by: key === "route" ? "" : key }), key === by])),
    isTime && rows.length > 1 ? timeChart(fillGaps(rows, by === "hour" ? HOUR_MS : DAY_MS).map(withMos), name) : null,
    table(`Quality by ${heading.toLowerCase()}`,
      [[isTime ? `${heading}, UTC` : heading, "long"], ["Records", "n"], ["Answered", "n"], ["Rated", "n extra"], ["Mean MOS", "n"], ["Below 3.6", "n"],
        ["Relative share", "wide"], ["Loss", "n extra"], ["Jitter", "n extra"], ["Round trip", "n extra"]],
      sorted.map(({ row, mos }) => [
        h("a", { href: address(next(row, filters)) }, name(row)), f.count(row.records), f.percent(row.answered, row.records, 0),
        ...(mos ? [f.count(mos.count), meanMosLink(row, mos, by, filters), f.percent(mos.poor, mos.count),
          shareBar(mos.poor / mos.count / most),
          ...(hasNetworkFigures(mos) ? [f.ppm(mos.loss_ppm), f.usAsMs(mos.jitter_us), f.usAsMs(mos.rtt_us)] : ["–", "–", "–"])] : ["–", "–", "–", "", "–", "–", "–"]),
      ]), { hidden: true }),
    h("p", { class: "note" }, "Loss, jitter and round trip are dashes if no call in the group reported any. In a mixed group, calls that " +
      "reported none count as 0."),
    downloadButtons(`quality-by-${by}`, () => rows.flatMap((row) => downloadRow(by, row))));
}

/** Sort key of a group: the worst MOS first, and those without a MOS last. */
const rank = ({ mos }) => (mos ? mean(mos) : Infinity);

/** Return the mean MOS of a group, as a link to its worst calls. */
function meanMosLink(row, mos, by, filters) {
  const { by: _, ...group } = GROUPS[by].next(row, filters);
  return h("a", { href: callsUrl({ ...filters, ...group, ...scaleFilters(mos), order: "worst" }), title: "Show these calls, sorted by MOS",
    class: mean(mos) < f.POOR_MILLI ? "poor" : null }, f.milli(mean(mos)));
}

function timeChart(rated, name) {
  const points = rated.map(({ mos }) => (mos ? mean(mos) / 1000 : null));
  const known = points.filter((point) => point !== null);
  // The scale is cut to the values: on a scale from 1 to 5, a bad hour would hardly be visible.
  const least = Math.max(1, Math.floor(2 * Math.min(...known) - 0.2) / 2);
  const most = Math.min(5, Math.ceil(2 * Math.max(...known) + 0.2) / 2);
  const scale = `Mean MOS, on a scale from ${least} to ${most}`;
  return !known.length ? null : [
    lineChart({
      points, least, most, height: 60, ticks: [name(rated[0].row), name(rated.at(-1).row)], label: scale, axes: ["Time, UTC", "Mean MOS"],
      titles: rated.map(({ row, mos }) => `${name(row)}: ` +
        `${mos ? `mean ${f.milli(mean(mos))} over ${f.plural(mos.count, "call")}` : "no rated calls"}`),
    }),
  ];
}

/** Return a group as rows for a file, one for each scale of MOS. */
function downloadRow(by, { mos, ...row }) {
  const { start_ms: start, member_id: carrier, leg, codec, records, answered, talk_ms: talk, billed_s: billed } = row;
  const group = by === "route" ? { carrier, leg } : by === "carrier" ? { carrier } : by === "codec" ? { codec } : { start_utc: isoTime(start) };
  const sums = { ...group, records, answered, talk_s: talk / 1000, billed_s: billed };
  const none = { method: "", kind: "", band: "", count: 0 };
  return (mos.length ? mos : [none]).map((one) => ({
    ...sums, mos_method: one.method, mos_kind: one.kind, mos_band: one.band, rated: one.count,
    mos_mean: one.count ? Math.round(mean(one)) / 1000 : null, mos_least: one.count ? one.minimum_milli / 1000 : null, below_3_6: one.poor ?? null,
    loss_percent: hasNetworkFigures(one) ? one.loss_ppm / 10_000 : null, jitter_ms: hasNetworkFigures(one) ? one.jitter_us / 1000 : null,
    round_trip_ms: hasNetworkFigures(one) ? one.rtt_us / 1000 : null,
  }));
}
