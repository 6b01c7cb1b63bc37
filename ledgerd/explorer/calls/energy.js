// The Energy page of a chain: the estimated energy and CO2e of the calls that a filter finds, in total and by group.

import { fetchFile, fetchJson, isServed, queryString, viewUrl } from "../lib/api.js";
import {
  choiceLinks,
  downloadButton,
  downloadButtons,
  field,
  pageHeading,
  panel,
  syncNotices,
  tile,
  userRecordsNote,
} from "../lib/components.js";
import { isoTime } from "../lib/dates.js";
import { h, setContent, table } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { filterProblem, filterProblemBanner } from "./call_list.js";
import { energyElsewhere, energyMj, hasEnergy, MJ_PER_WH, perMinute, UG_PER_G } from "./energy_figures.js";
import { filterPanel, filtersWithPeriod, loadChoices, noRecordsText, periodWithin } from "./filters.js";
import { carbonChart, energyChart, PERIODS } from "./period_charts.js";

const PARTS = { device_mj: "Devices", network_mj: "Network", server_mj: "Servers" };

const periodGroup = (title, period, by) => ({
  title,
  column: "start_utc",
  value: (row) => isoTime(row.start_ms),
  name: (row) => period.name(row.start_ms),
  next: (row, filters) => ({ by, ...periodWithin(filters, row.start_ms, period.widthMs) }),
});

/** @param {string} title @param {string} column @param {string} field @param {string} filter */
const namedGroup = (title, column, field, filter) => ({
  title,
  column,
  value: (row) => row[field],
  name: (row) => row[field] ?? "none",
  next: (row) => (row[field] === null ? null : { by: "", [filter]: row[field] }),
});

/** By the node's name of a grouping: its title, its column in a file, a row's value and name, and where that leads. */
const GROUPS = {
  day: periodGroup("Day", PERIODS.day, "hour"),
  hour: periodGroup("Hour", PERIODS.hour, "carrier"),
  carrier: namedGroup("Member", "member", "member_id", "carrier"),
  zone: namedGroup("Grid zone", "grid_zone", "grid_zone", "zone"),
  codec: namedGroup("Codec", "codec", "codec", "codec"),
};

/** Show energy by groups. @param {Element} main @param {{query: any}} route @param {AbortSignal} signal */
export async function showEnergy(main, { query }, signal) {
  const filters = await filtersWithPeriod(query, signal);
  const by = Object.hasOwn(GROUPS, query.by) ? query.by : "day";
  const period = by === "hour" ? "hour" : "day";
  const path = `v1/records/figures${queryString({ ...filters, by: [...new Set([by, period])].join() })}`;
  const [choices, found] = await Promise.all([loadChoices(signal), fetchJson(path, { signal }).catch(filterProblem)]);
  const more = { by: by === "day" ? "" : by };
  const address = (values) => viewUrl("energy", { ...filters, ...more, ...values });
  const form = filterPanel({ path: "energy", query: filters, more, choices, wrong: found.wrong });
  const content = found.problem
    ? filterProblemBanner(found.problem)
    : [
        syncNotices(found),
        figuresView(found, { by, period, filters, more, address }),
        userRecordsNote(found.total.user_records),
      ];
  // A carrier's service has its own report, by customer.
  const member = !isServed() && (filters.carrier || (await fetchJson("v1/status", { signal })).member_id);
  setContent(main, pageHeading("Energy"), form, content, member && reportPanel(member));
  return "Energy";
}

/** Return the form that downloads a member's report. */
function reportPanel(member) {
  const year = new Date().getUTCFullYear();
  const buttons = h("p", { class: "downloads" });
  const draw = () => {
    const month = period.value.replaceAll(" ", "") || String(year);
    const button = (label, format) =>
      downloadButton(label, `${member}-energy-${month.replace("..", "-to-")}.${format}`, () =>
        fetchFile(`v1/energy/export${queryString({ month, member, format })}`),
      );
    setContent(buttons, button("Download report", "csv"), " ", button("Download for Excel", "xlsx"));
  };
  const period = h("input", { name: "report", value: year, autocomplete: "off", maxlength: 40, oninput: draw });
  draw();
  return panel(
    `Energy report of ${member}`,
    h("p", { class: "note" }, "By month and grid zone, with the assumptions and any meter readings."),
    field(`Year, month or range, such as ${year - 1}-04..${year}-03`, period),
    buttons,
  );
}

function figuresView({ total, groups, carbon_basis: basis }, { by, period, filters, more, address }) {
  if (!hasEnergy(total)) {
    const text = total.records
      ? [
          `No energy is recorded for these calls (${f.plural(total.records, "record")}). A carrier records it only after choosing its grid zone. `,
          energyElsewhere(),
        ]
      : noRecordsText("energy", filters, more);
    return panel(null, h("p", { class: "empty-note" }, text));
  }
  const { rows, from_ms: firstMs } = groups[period];
  const choices = Object.entries(GROUPS).map(([key, { title }]) => [
    `By ${title.toLowerCase()}`,
    address({ by: key === "day" ? "" : key }),
    key === by,
  ]);
  const charts = [
    firstMs > total.from_ms &&
      h(
        "p",
        { class: "banner" },
        `The ${period}s before ${PERIODS[period].name(firstMs)} UTC are included in the totals, but not shown. ` +
          "Choose an earlier period to see them.",
      ),
    h("div", { class: "grid two period-charts" }, energyChart(rows, period), carbonChart(rows, period)),
  ];
  const byGroup = [
    groupTable(GROUPS[by], groups[by].rows, filters, address),
    downloadButtons(`${filters.carrier || "all-members"}-energy-by-${by}`, () =>
      groups[by].rows.map((row) => fileRow(GROUPS[by], row)),
    ),
  ];
  return [
    totalsView(total),
    total.records_without_energy > 0 && h("p", { class: "note" }, energyElsewhere()),
    h(
      "section",
      { class: "panel", "aria-label": "By group" },
      choiceLinks("By", choices),
      // The charts are always over time, so the chosen grouping comes first.
      by === period ? [charts, byGroup] : [byGroup, charts],
      h(
        "p",
        { class: "note" },
        "These figures are estimates, not measurements: each carrier calculates them mainly from a call's talk " +
          `time, so the codec matters little. CO₂e is based on the ${f.words(basis)} emissions of the grid zone. A call between two members has a record from each.`,
      ),
    ),
  ];
}

/** Return a total to a tenth of its unit, as ledger-verify prints it; `rounded` if it is below 1. */
const exact = (value, unit, rounded) =>
  value < 1
    ? rounded
    : `${value.toLocaleString("en", { minimumFractionDigits: 1, maximumFractionDigits: 1 })}\u00a0${unit}`;

const orDash = (value, format) => (value === null ? "–" : format(value));

function totalsView(total) {
  const mj = energyMj(total);
  const split = (format) =>
    Object.entries(PARTS)
      .map(([part, name]) => `${name.toLowerCase()}\u00a0${format(total[part])}`)
      .join(" · ");
  const minuteUg = perMinute(total, total.co2_ug);
  return h(
    "section",
    { class: "tiles energy-totals", "aria-label": "Totals" },
    tile("Estimated energy", exact(mj / MJ_PER_WH, "Wh", f.energy(mj)), split(f.energy)),
    tile(
      "Estimated CO₂e",
      exact(total.co2_ug / UG_PER_G, "g", f.mass(total.co2_ug)),
      `from ${f.plural(total.records - total.records_without_energy, "record")}`,
    ),
    tile(
      "Per call minute",
      orDash(perMinute(total, mj), f.energy),
      minuteUg === null
        ? "no talk time"
        : `${split((partMj) => f.energy(perMinute(total, partMj)))} · ${f.mass(minuteUg)}\u00a0CO₂e`,
    ),
    tile("Records without energy", f.count(total.records_without_energy), "left out of the figures per minute"),
  );
}

function groupTable({ title, column, name, next }, rows, filters, address) {
  const isTime = column === "start_utc";
  const sorted = isTime ? rows.toReversed() : rows.toSorted((one, other) => energyMj(other) - energyMj(one));
  const cells = (row) => {
    const stated = (value, format) => (hasEnergy(row) ? format(value) : "–");
    const target = next(row, filters);
    return [
      target ? h("a", { href: address(target) }, name(row)) : name(row),
      f.count(row.records),
      f.count(row.records_without_energy),
      stated(energyMj(row), f.energy),
      ...Object.keys(PARTS).map((part) => stated(row[part], f.energy)),
      stated(row.co2_ug, f.mass),
      orDash(perMinute(row, energyMj(row)), f.energy),
      orDash(perMinute(row, row.co2_ug), f.mass),
    ];
  };
  const figures = ["Records", "Without energy", "Energy", ...Object.values(PARTS), "CO₂e"];
  const columns = [
    [isTime ? `${title}, UTC` : title, "long"],
    ...[...figures, "Energy per minute", "CO₂e per minute"].map((heading) => [heading, "n"]),
  ];
  return table(`Energy by ${title.toLowerCase()}`, columns, sorted.map(cells), { hidden: true });
}

/** Return a group as a row of a file. Seven decimals keep each millijoule and microgram. */
function fileRow({ column, value }, row) {
  const scaled = (amount, unit) => (hasEnergy(row) && amount !== null ? Number((amount / unit).toFixed(7)) : null);
  const amounts = {
    energy_wh: [energyMj(row), MJ_PER_WH],
    devices_wh: [row.device_mj, MJ_PER_WH],
    network_wh: [row.network_mj, MJ_PER_WH],
    servers_wh: [row.server_mj, MJ_PER_WH],
    co2e_g: [row.co2_ug, UG_PER_G],
  };
  const columns = (suffix, convert) =>
    Object.entries(amounts).map(([name, [amount, unit]]) => [name + suffix, scaled(convert(amount), unit)]);
  return {
    [column]: value(row),
    records: row.records,
    records_without_energy: row.records_without_energy,
    talk_s: row.talk_ms / 1000,
    talk_s_without_energy: row.talk_ms_without_energy / 1000,
    ...Object.fromEntries([
      ...columns("", (amount) => amount),
      ...columns("_per_minute", (amount) => perMinute(row, amount)),
    ]),
  };
}
