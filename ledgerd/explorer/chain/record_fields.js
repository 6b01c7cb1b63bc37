// Words a record's field and its value for people, given the field's path in the record's JSON.

import * as f from "../lib/format.js";

const NAMES = {
  caller: "Caller",
  callee: "Callee",
  call_id: "Call-ID",
  from_tag: "From-tag",
  to_tag: "To-tag",
  setup_ms: "Start",
  answer_ms: "Answered",
  end_ms: "Ended",
  sip_code: "SIP response",
  q850_cause: "Q.850 cause",
  member_id: "Carrier",
  mos_milli: "MOS",
  r_milli: "R factor",
  pue_milli: "PUE",
  rtt_us: "Round trip",
  one_way_us: "One-way delay",
  at_ms: "Time after setup",
  co2_ug: "CO₂e",
  device_mj: "Device energy",
  network_mj: "Network energy",
  server_mj: "Server energy",
  rerl_db: "Residual echo return loss",
  fps_milli: "Frames per second",
};

/** By the ending of a name: the divisor, and the unit of the result. No digit is lost, so that any edit shows. */
const UNITS = {
  _milli: [1_000, ""],
  _ppm: [10_000, "%"],
  _us: [1_000, "ms"],
  _ms: [1_000, "s"],
  _mj: [1_000, "J"],
  _ug: [1_000, "mg"],
  _mg_per_kwh: [1_000, "g/kWh"],
  _dbm0: [1, "dBm0"],
  _db: [1, "dB"],
  _px: [1, "px"],
};
const DATE_MS_MAX = 8.64e15;

/** @param {string} path */
const endingOf = (path) => Object.keys(UNITS).find((ending) => path.endsWith(ending)) ?? "";

/** Return "MOS (mean)" for quality.mean.mos_milli. @param {string} path */
export function fieldName(path) {
  const [name, ...parents] = path.split(".").reverse();
  const words = f.words(name.slice(0, name.length - endingOf(name).length));
  const title = Object.hasOwn(NAMES, name) ? NAMES[name] : words.charAt(0).toUpperCase() + words.slice(1);
  const places = parents.reverse().filter((parent) => !["quality", "energy", "private"].includes(parent));
  return places.length ? `${title} (${places.map(f.words).join(" ")})` : title;
}

/** Return a field's value with its unit. An edited file may have a value of any type. @param {string} path */
export function fieldValue(path, value) {
  if (value === null || value === undefined) return "–";
  if (!Number.isInteger(value) || !endingOf(path)) return String(value);
  if (/^(setup|answer|end)_ms$/.test(path) && Math.abs(value) <= DATE_MS_MAX) return value ? f.utc(value) : "never";
  const [divisor, unit] = UNITS[endingOf(path)];
  return `${(value / divisor).toLocaleString("en", { maximumFractionDigits: 4 })}\u00a0${unit}`.trim();
}
