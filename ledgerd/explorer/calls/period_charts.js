// Charts of the groups of /v1/records/figures by day or by hour.

import { barChart, fillGaps, lineChart } from "../lib/charts.js";
import * as f from "../lib/format.js";
import { energyMj, hasEnergy, MJ_PER_WH, UG_PER_G } from "./energy_figures.js";

const HOUR_MS = 3_600_000;
const HEIGHT = 90;
/** An axis has whole numbers, so its unit is the largest in which the highest bar is at least this. */
const AXIS_MIN = 2;

export const PERIODS = {
  day: { widthMs: 24 * HOUR_MS, name: f.utcDay },
  hour: { widthMs: HOUR_MS, name: f.utcHour },
};

/** @typedef {{title: string, value: (row: any) => number | null, format: (value: number) => string}} Measure */

/**
 * Return what bars and lines share, and a value for each period, which is null if the period has none.
 * @returns {{values: (number | null)[], options: any}}
 */
function series(rows, period, /** @type {Measure} */ { title, value, format }) {
  const { widthMs, name } = PERIODS[period];
  const periods = fillGaps(rows, widthMs);
  const values = periods.map((row) => (row.records ? value(row) : null));
  const names = periods.map((row) => name(row.start_ms));
  const titles = values.map((amount, place) => `${names[place]}: ${amount === null ? "no data" : format(amount)}`);
  const ticks = [...new Set([names[0], names.at(-1)])];
  return { values, options: { titles, ticks, height: HEIGHT, label: `${title} by ${period}` } };
}

/** Return a bar for each period. `units`: [name, size] for the axis, the largest first. */
export function periodBars(rows, period, /** @type {Measure} */ measure, units = [["", 1]]) {
  const { values, options } = series(rows, period, measure);
  const highest = Math.max(...values.map(Number));
  const [unit, size] = units.find(([, each]) => highest >= AXIS_MIN * Number(each)) ?? units[units.length - 1];
  const axes = ["", unit ? `${options.label}, ${unit}` : options.label];
  return barChart({ ...options, axes, values: values.map((value) => Number(value) / Number(size)) });
}

/** Return a line through the periods, on an axis from `least` to `most`. */
export function periodLine(rows, period, /** @type {Measure} */ measure, [least, most]) {
  const { values, options } = series(rows, period, measure);
  return lineChart({ ...options, axes: ["", options.label], points: values, least, most });
}

export const energyChart = (rows, period) =>
  periodBars(
    rows,
    period,
    { title: "Energy", value: (row) => (hasEnergy(row) ? energyMj(row) : null), format: f.energy },
    [
      ["kWh", 1000 * MJ_PER_WH],
      ["Wh", MJ_PER_WH],
      ["mWh", MJ_PER_WH / 1000],
    ],
  );

export const carbonChart = (rows, period) =>
  periodBars(rows, period, { title: "CO₂e", value: (row) => (hasEnergy(row) ? row.co2_ug : null), format: f.mass }, [
    ["kg", 1000 * UG_PER_G],
    ["g", UG_PER_G],
    ["mg", UG_PER_G / 1000],
  ]);
