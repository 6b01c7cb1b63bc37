// Charts of the selected calls over time.

import { barChart, lineChart, pairedBarChart, withLabels } from "../lib/charts.js";
import { h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { DAY_MS, energy, hasPrices, mass, percent, scaleName } from "./parts.js";

const KEY_LENGTHS = { hour: 16, day: 10, month: 7 };

/** The name of the chart that was last chosen. */
let chosen = "";

/** Return the key of every interval of a report, with or without calls. */
function intervalKeys({ first_day: first, last_day: last, interval }) {
  const keys = new Set();
  for (let ms = Date.parse(first); ms < Date.parse(last) + DAY_MS; ms += interval === "hour" ? DAY_MS / 24 : DAY_MS) {
    keys.add(new Date(ms).toISOString().slice(0, KEY_LENGTHS[interval]));
  }
  return [...keys];
}

export function seriesCharts(report) {
  const { interval, currency, total } = report;
  const known = new Map(report.series.map((figures) => [figures.key[interval], figures]));
  const keys = intervalKeys(report);
  const rows = keys.map((key) => known.get(key));
  const names = keys.map((key) => key.replace("T", " "));
  const isOneDay = report.first_day === report.last_day;
  const labels = keys.map((key) =>
    interval === "month"
      ? key
      : interval === "day"
        ? f.shortDay(key)
        : isOneDay
          ? key.slice(-5)
          : `${f.shortDay(key.slice(0, 10))} ${key.slice(-5, -3)}h`,
  );
  const chart = (name, title, draw, options, describe) => ({
    name,
    draw: () =>
      h(
        "figure",
        null,
        h("figcaption", null, title),
        withLabels(
          draw({
            label: `${title} by ${interval}`,
            height: 110,
            ticks: [],
            ...options,
            titles: rows.map((row, place) => `${names[place]}: ${row ? describe(row) : "no calls"}`),
          }),
          labels,
        ),
      ),
  });
  const margins = rows.map((row) => (row?.margin ? Number(row.margin) : null));
  const widest = Math.ceil(Math.max(1, ...margins.map(Number).map(Math.abs)));
  const meanOf = (row, scale) => row?.mos.find((each) => each.scale === scale)?.mean ?? null;
  return chartChoice(
    [
      hasPrices(total) &&
        chart(
          "Revenue and cost",
          `Revenue (left) and cost, ${currency}`,
          pairedBarChart,
          { pairs: rows.map((row) => [Number(row?.revenue ?? 0), Number(row?.cost ?? 0)]) },
          (row) => `revenue ${row.revenue ?? "–"}, cost ${row.cost ?? "–"}`,
        ),
      total.margin
        ? chart(
            "Margin",
            `Margin, ${currency}`,
            lineChart,
            { points: margins, least: Math.min(...margins.map(Number)) < 0 ? -widest : 0, most: widest },
            (row) => row.margin,
          )
        : null,
      chart("Attempts", "Attempts", barChart, { values: rows.map((row) => row?.attempts ?? 0) }, (row) =>
        f.count(row.attempts),
      ),
      chart(
        "ASR",
        "ASR, %",
        lineChart,
        { points: rows.map((row) => row?.asr_percent ?? null), least: 0, most: 100 },
        (row) => percent(row.asr_percent),
      ),
      ...total.mos.map(({ scale }) =>
        chart(
          total.mos.length > 1 ? `MOS: ${scaleName(scale)}` : "MOS",
          `MOS: ${scaleName(scale)}`,
          lineChart,
          { points: rows.map((row) => meanOf(row, scale)), least: 1, most: 5 },
          (row) => meanOf(row, scale),
        ),
      ),
      total.energy_wh
        ? chart(
            "Energy",
            "Energy, Wh",
            barChart,
            { values: rows.map((row) => row?.energy_wh ?? 0) },
            (row) => `${energy(row.energy_wh ?? 0)}, ${mass(row.co2e_g ?? 0)} CO₂e`,
          )
        : null,
    ].filter(Boolean),
  );
}

/** Return one chart at the width of the page, with buttons for the others. */
function chartChoice(charts) {
  const shown = h("div");
  const buttons = charts.map((chart) =>
    h(
      "button",
      {
        type: "button",
        onclick: () => {
          chosen = chart.name;
          choose(chart);
        },
      },
      chart.name,
    ),
  );
  function choose(chart) {
    for (const button of buttons) button.ariaPressed = String(button.textContent === chart.name);
    setContent(shown, chart.draw());
  }
  choose(charts.find((chart) => chart.name === chosen) ?? charts[0]);
  return h(
    "section",
    { class: "panel series", "aria-label": "Over time" },
    h("div", { class: "choice", role: "group", "aria-label": "Chart" }, buttons),
    shown,
  );
}
