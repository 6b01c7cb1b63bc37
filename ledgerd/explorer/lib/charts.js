// Small charts in SVG, with the figures as text for screen readers.

import { h, s } from "./dom.js";
import * as f from "./format.js";

const WIDTH = 400;

/**
 * Return bars. `values`: numbers; `label`: what a screen reader says; `titles`: of each bar; `ticks`: evenly spaced
 * labels below; `axes`: the titles [horizontal, vertical]; `height`: in units of which the width has 400; `isGrowing`: the
 * last bar is drawn differently, because its period is not over.
 */
export function barChart({
  values, label, titles = [], ticks = [], height = 90, axes = [], kind = "", isGrowing = false,
}) {
  const most = axisMaximum(Math.max(...values, 1));
  const step = WIDTH / values.length;
  const gap = Math.min(2, step * 0.25);
  const drawn = values.map((value, place) => {
    const look = isGrowing && place === values.length - 1 ? "bar growing" : "bar";
    const size = value > 0 ? Math.max((value / most) * height, 1.5) : 0;
    return s("g", null,
      s("title", null, titles[place] ?? String(value)),
      s("rect", { class: "hit", x: place * step, y: 0, width: step, height }),
      s("rect", { class: look, x: place * step + gap / 2, y: height - size, width: step - gap, height: size, rx: 1 }));
  });
  return chartFrame({ height, label, kind, ticks, axes, levels: [most, most / 2, 0].map(f.count) }, drawn);
}

/** Return two bars for each of `pairs`, which are [revenue, cost]. The other options are those of barChart. */
export function pairedBarChart({ pairs, label, titles, ticks, height = 90 }) {
  const most = axisMaximum(Math.max(...pairs.flat(), 1));
  const step = WIDTH / pairs.length;
  const drawn = pairs.map((pair, place) => s("g", null, s("title", null, titles[place]), s("rect", { class: "hit", x: place * step, y: 0, width: step, height }),
    pair.map((value, side) => {
      const size = value > 0 ? Math.max((value / most) * height, 1.5) : 0;
      return s("rect", { class: side ? "bar cost" : "bar", x: (place + 0.1 + side * 0.4) * step, y: height - size, width: step * 0.4, height: size });
    })));
  return chartFrame({ height, label, kind: "paired", ticks, axes: [], levels: [most, most / 2, 0].map(f.count) }, drawn);
}

/** Return the smallest round number from `value` up whose half is a whole number. */
function axisMaximum(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 3, 4, 5, 6, 8, 10].map((factor) => factor * unit).find((most) => most >= value && most % 2 === 0);
}

/** Return a line through the points that have a value: `points` are numbers or null, between `least` and `most`. */
export function lineChart({ points, label, titles = [], ticks = [], height = 50, least, most, axes = [] }) {
  const step = WIDTH / points.length;
  const at = (value) => height - ((value - least) / (most - least)) * height;
  const runs = [[]];
  points.forEach((value, place) => {
    if (value === null) runs.push([]);
    else runs.at(-1).push([(place + 0.5) * step, at(value)]);
  });
  const strokes = runs.filter((run) => run.length > 1).map((run) =>
    s("polyline", { class: "stroke", points: run.map(([x, y]) => `${x.toFixed(1)},${y.toFixed(1)}`).join(" ") }));
  const dots = runs.flat().map(([x, y]) => s("path", { class: "dot", d: `M${x.toFixed(1)} ${y.toFixed(1)}h0` }));
  const hits = points.map((value, place) => value === null ? null : s("g", null,
    s("title", null, titles[place] ?? String(value)),
    s("rect", { class: "hit", x: place * step, y: 0, width: step, height })));
  const levels = [most, (most + least) / 2, least].map(String);
  return chartFrame({ height, label, kind: "trend", ticks, axes, levels }, [strokes, dots, hits]);
}

const LABELS_MAX = 7;

/** Add to a chart a horizontal axis with labels below some of its values. `names` has one for each value. */
export function withLabels(chart, names) {
  const step = Math.ceil(names.length / LABELS_MAX);
  const isShown = (place) => place % step === step >> 1;
  chart.append(h("div", { class: "ticks centred", "aria-hidden": "true" }, names.map((name, place) => h("span", null, isShown(place) ? name : ""))));
  return chart;
}

/** Return rows for consecutive periods of `width` milliseconds, with empty rows for periods without calls. */
export function fillGaps(rows, width) {
  const known = new Map(rows.map((row) => [row.start_ms, row]));
  const length = rows.length ? (rows.at(-1).start_ms - rows[0].start_ms) / width + 1 : 0;
  return Array.from({ length }, (_, place) => {
    const start = rows[0].start_ms + place * width;
    return known.get(start) ?? { start_ms: start, mos: [] };
  });
}

/** Return a chart with its axes. `levels`: the labels of the vertical axis, from the top. */
function chartFrame({ height, label, kind, ticks, axes: [horizontal, vertical], levels }, content) {
  const gridLines = levels.map((_, place) => place * height / (levels.length - 1)).map((y) =>
    s("line", { class: y === height ? "base" : "level", x1: 0, x2: WIDTH, y1: y, y2: y }));
  const labels = (name, texts) => h("div", { class: name, "aria-hidden": "true" }, texts.map((text) => h("span", null, text)));
  return h("div", { class: `chart ${kind}` },
    vertical ? labels("axis-title vertical", [vertical]) : null,
    labels("levels", levels),
    s("svg", { viewBox: `0 0 ${WIDTH} ${height}`, preserveAspectRatio: "none", role: "img", "aria-label": label }, gridLines, content),
    ticks.length ? labels("ticks", ticks) : null,
    horizontal ? labels("axis-title", [horizontal]) : null);
}

/** Return a bar for a share from 0 to 1, next to its figure. */
export function shareBar(part) {
  const bar = h("span");
  // Set as a property, because the page's security policy forbids style attributes.
  bar.style.width = `${(100 * Math.max(0, Math.min(1, part))).toFixed(1)}%`;
  return h("span", { class: "share", "aria-hidden": "true" }, bar);
}
