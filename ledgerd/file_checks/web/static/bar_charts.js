// Bar charts with axes. Values arrive as formatted text, and are parsed only to draw them.

import { h, s, table } from "./explorer/lib/dom.js";

/** @typedef {{title: string, unit: string, series: string[], labels: string[], values: string[][], note: string}} Chart */

const WIDTH = 540;
const HEIGHT = 290;
const DAY_LABELS_MAX = 7;
const NAME_CHARACTERS_MAX = 24;

/** @param {string} text */
const toNumber = (text) => Number(text.replaceAll(",", ""));

/**
 * Return round values for an axis that includes zero, and the position of a value on it.
 * @param {Chart} chart @param {number} from Position of the lowest value. @param {number} to
 * @returns {{ticks: {at: number, text: string}[], position: (value: number) => number}}
 */
function valueAxis(chart, from, to) {
  const values = chart.values.flat().map(toNumber);
  const [least, most] = [Math.min(0, ...values), Math.max(0.04, ...values)];
  const power = 10 ** Math.floor(Math.log10((most - least) / 5));
  const step = [1, 2, 5, 10].map((factor) => factor * power).find((size) => (most - least) / size <= 5) ?? 10 * power;
  const [first, last] = [Math.floor(least / step), Math.ceil(most / step)];
  const position = (value) => from + ((value / step - first) / (last - first)) * (to - from);
  const decimals = step < 1 ? Math.max(2, Math.ceil(-Math.log10(step))) : 0;
  const format = new Intl.NumberFormat(
    "en-GB",
    step >= 1e5 ? { notation: "compact" } : { minimumFractionDigits: decimals },
  );
  const ticks = Array.from({ length: last - first + 1 }, (_, index) => (first + index) * step).map((value) => ({
    at: position(value),
    text: format.format(value),
  }));
  return { ticks, position };
}

/** @param {Chart} chart @param {number} index @param {number} series */
function tooltip(chart, index, series) {
  return s(
    "title",
    null,
    `${chart.labels[index]}. ${chart.series[series]}: ${chart.values[index][series]} ${chart.unit}`,
  );
}

/** @param {Chart} chart @param {string} heading Of the labels. @param {SVGElement[]} shapes */
function chartPanel(chart, heading, shapes) {
  const columns = [[heading, "text"], ...chart.series.map((name) => [`${name}, ${chart.unit}`, "n"])];
  return h(
    "section",
    { class: "panel" },
    h("h2", null, chart.title),
    h(
      "p",
      { class: "legend" },
      chart.series.map((name, series) => h("span", null, h("span", { class: `key series${series}` }), name)),
    ),
    s("svg", { class: "plot", viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img", "aria-label": chart.title }, shapes),
    chart.note && h("p", { class: "note" }, chart.note),
    h(
      "details",
      null,
      h("summary", null, "Show as a table"),
      table(
        chart.title,
        columns,
        chart.labels.map((label, index) => [label, ...chart.values[index]]),
        { hidden: true },
      ),
    ),
  );
}

/** @param {Chart} chart With ISO dates as labels. @returns {HTMLElement} */
export function dayChart(chart) {
  const [left, right, top, bottom] = [56, WIDTH - 16, 26, HEIGHT - 26];
  const { ticks, position } = valueAxis(chart, bottom, top);
  const slot = (right - left) / chart.labels.length;
  const width = Math.min(44, (slot * 0.76) / chart.series.length);
  const every = Math.ceil(chart.labels.length / DAY_LABELS_MAX);
  const day = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", timeZone: "UTC" });
  return chartPanel(chart, "Day", [
    s("text", { x: 0, y: 12 }, chart.unit),
    ticks.map(({ at, text }) => [
      s("line", { class: "rule", x1: left, x2: right, y1: at, y2: at }),
      s("text", { x: left - 8, y: at + 4, "text-anchor": "end" }, text),
    ]),
    chart.values.map((values, index) => {
      const middle = left + (index + 0.5) * slot;
      return [
        values.map((value, series) =>
          s(
            "rect",
            {
              class: `series${series}`,
              x: middle + (series - values.length / 2) * width,
              width,
              y: position(Math.max(toNumber(value), 0)),
              height: Math.abs(position(toNumber(value)) - position(0)),
            },
            tooltip(chart, index, series),
          ),
        ),
        index % every === 0 && [
          s("line", { class: "axis", x1: middle, x2: middle, y1: bottom, y2: bottom + 4 }),
          s("text", { x: middle, y: bottom + 19, "text-anchor": "middle" }, day.format(new Date(chart.labels[index]))),
        ],
      ];
    }),
    s("line", { class: "axis", x1: left, x2: right, y1: position(0), y2: position(0) }),
  ]);
}

/** @param {Chart} chart @returns {HTMLElement} */
export function destinationChart(chart) {
  const [left, right, top, bottom] = [186, WIDTH - 24, 4, HEIGHT - 26];
  const { ticks, position } = valueAxis(chart, left, right);
  const slot = (bottom - top) / chart.labels.length;
  const height = Math.min(18, (slot * 0.72) / chart.series.length);
  // Names often differ only at their end, as in "United Kingdom Mobile EE".
  const shorten = (name) =>
    name.length > NAME_CHARACTERS_MAX ? `${name.slice(0, 11)}…${name.slice(12 - NAME_CHARACTERS_MAX)}` : name;
  return chartPanel(chart, "Destination", [
    s("text", { x: left - 24, y: bottom + 19, "text-anchor": "end" }, chart.unit),
    ticks.map(({ at, text }) => [
      s("line", { class: "rule", x1: at, x2: at, y1: top, y2: bottom + 4 }),
      s("text", { x: at, y: bottom + 19, "text-anchor": "middle" }, text),
    ]),
    chart.values.map((values, index) => {
      const middle = top + (index + 0.5) * slot;
      return [
        s("text", { class: "name", x: left - 8, y: middle + 4, "text-anchor": "end" }, shorten(chart.labels[index])),
        values.map((value, series) =>
          s(
            "rect",
            {
              class: `series${series}`,
              y: middle + (series - values.length / 2) * height,
              height,
              x: position(Math.min(toNumber(value), 0)),
              width: Math.abs(position(toNumber(value)) - position(0)),
            },
            tooltip(chart, index, series),
          ),
        ),
      ];
    }),
    s("line", { class: "axis", x1: position(0), x2: position(0), y1: top, y2: bottom }),
  ]);
}
