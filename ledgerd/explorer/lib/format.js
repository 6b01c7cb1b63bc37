// Formats figures for people. Quantities are integers whose names end with the unit. There is no line break between a
// figure and its unit.

const whole = new Intl.NumberFormat("en");
const day = new Intl.DateTimeFormat("en-GB", {
  year: "numeric", month: "short", day: "2-digit", hour: "2-digit", minute: "2-digit", second: "2-digit",
});

/** Return an integer with separators: 1,234,567. */
export const count = (value) => whole.format(value);

/** Return a number with its noun, whose plural ends in s: 1 record, 2 records. */
export const plural = (value, name) => `${count(value)} ${name}${value === 1 ? "" : "s"}`;

/** Return a number with about `digits` significant digits and no exponent. */
export function significant(value, digits = 3) {
  return new Intl.NumberFormat("en", { maximumSignificantDigits: digits }).format(value);
}

/** Return large counts shortened: 12.3 k, 4.56 M. */
export function abbreviated(value) {
  if (value < 10_000) return count(value);
  for (const [unit, size] of [["G", 1e9], ["M", 1e6], ["k", 1e3]]) {
    if (value >= size) return `${significant(value / size)}\u00a0${unit}`;
  }
  return count(value);
}

/** Below this MOS, many users are dissatisfied (ITU-T G.107, Annex B). */
export const POOR_MILLI = 3_600;

/** Return thousandths as a figure with two decimals: MOS, R. A poor MOS that would be rounded up to the limit has three. */
export function milli(value, decimals = 2) {
  const text = (value / 1000).toFixed(decimals);
  return value < POOR_MILLI && Number(text) >= POOR_MILLI / 1000 ? (Math.floor(value) / 1000).toFixed(3) : text;
}

/** Return a share in percent, a dash if the total is 0. */
export function percent(part, all, decimals = 1) {
  return all > 0 ? `${((100 * part) / all).toFixed(decimals)}\u00a0%` : "–";
}

/** Return parts per million in percent. */
export const ppm = (value) => `${significant(value / 10_000)}\u00a0%`;

/** Return a duration: 850 ms, 4.2 s, 3 min 05 s, 2 h 04 min, 3 d 4 h. It is rounded down, so never 60.0 s. */
export function duration(ms) {
  if (ms < 1) return "0\u00a0s";
  if (ms < 1000) return `${Math.floor(ms)}\u00a0ms`;
  if (ms < 60_000) return `${(Math.floor(ms / 100) / 10).toFixed(1)}\u00a0s`;
  const seconds = Math.floor(ms / 1000);
  const [minutes, hours, days] = [Math.floor(seconds / 60), Math.floor(seconds / 3600), Math.floor(seconds / 86_400)];
  const two = (value) => String(value).padStart(2, "0");
  if (hours < 1) return `${minutes} min ${two(seconds % 60)}\u00a0s`;
  return days < 1 ? `${hours} h ${two(minutes % 60)} min` : `${count(days)} d ${hours % 24} h`;
}

/** Return the talk time of a call record in milliseconds, 0 if it was not answered. */
export const talkMs = ({ answer_ms: answer, end_ms: end }) => (answer ? Math.max(0, end - answer) : 0);

/** Return the billed seconds for a talk time, rounded up. */
export const billedSeconds = (ms) => Math.ceil(ms / 1000);

/** Return a duration to the millisecond, in seconds: 184.02 s. */
export const exactSeconds = (ms) => `${new Intl.NumberFormat("en", { maximumFractionDigits: 3 }).format(ms / 1000)}\u00a0s`;

/** Return the difference between two times in seconds, with its sign: +1.3 s. */
export const signedSeconds = (ms) => `${ms > 0 ? "+" : ms < 0 ? "\u2212" : ""}${(Math.abs(ms) / 1000).toFixed(1)}\u00a0s`;

/** Return an age in whole seconds or larger units; below a second it is "now". */
export const age = (ms) => (ms < 1000 ? "now" : ms < 60_000 ? `${Math.floor(ms / 1000)} s ago` : `${duration(ms)} ago`);

/** Return microseconds as milliseconds. */
export const usAsMs = (value) => `${significant(value / 1000)}\u00a0ms`;

/** Return bytes. */
export function octets(value) {
  for (const [unit, size] of [["GB", 1e9], ["MB", 1e6], ["kB", 1e3]]) {
    if (value >= size) return `${significant(value / size)}\u00a0${unit}`;
  }
  return `${count(value)}\u00a0B`;
}

/** Return millijoules as watt-hours. */
export function energy(mj) {
  const wh = mj / 3.6e6;
  if (wh >= 1e6) return `${significant(wh / 1e6)}\u00a0MWh`;
  if (wh >= 1000) return `${significant(wh / 1000)}\u00a0kWh`;
  if (wh >= 0.1 || wh === 0) return `${significant(wh)}\u00a0Wh`;
  return `${significant(wh * 1000)}\u00a0mWh`;
}

/** Return micrograms. */
export function mass(ug) {
  if (ug >= 1e12) return `${significant(ug / 1e12)}\u00a0t`;
  if (ug >= 1e9) return `${significant(ug / 1e9)}\u00a0kg`;
  if (ug >= 1e6 || ug === 0) return `${significant(ug / 1e6)}\u00a0g`;
  return `${significant(ug / 1000)}\u00a0mg`;
}

/** Return a time in the reader's time zone. */
export const localTime = (ms) => day.format(ms);

/** Return a time in UTC, to the second, for tables. The date is left out if it is today. */
export function utcShort(ms, nowMs = Date.now()) {
  const [date, time] = new Date(ms).toISOString().slice(0, 19).split("T");
  return date === new Date(nowMs).toISOString().slice(0, 10) ? time : `${date} ${time}`;
}

/** Return a time in UTC, to the millisecond. */
export const utc = (ms) => `${new Date(ms).toISOString().replace("T", " ").replace("Z", "")} UTC`;

/** Return a time in UTC to be shown after the local time. The date is left out if it is the same. */
export function utcBeside(ms) {
  const date = new Date(ms);
  return date.getDate() === date.getUTCDate() ? utc(ms).slice(11) : utc(ms);
}

/** Return a day in words, given as 2026-11-21. */
export const dayName = (day) => new Date(day).toLocaleDateString("en-GB", { dateStyle: "long", timeZone: "UTC" });

export const shortDay = (day) => new Date(day).toLocaleDateString("en-GB", { day: "numeric", month: "short", timeZone: "UTC" });

/** Return the day, the time, or both to the second, in UTC. */
export const utcDay = (ms) => new Date(ms).toISOString().slice(0, 10);
export const utcTime = (ms) => new Date(ms).toISOString().slice(11, 19);
export const utcSecond = (ms) => `${utcDay(ms)} ${utcTime(ms)}`;

/** Return an hour in UTC, with its date. */
export const utcHour = (ms) => new Date(ms).toISOString().slice(0, 16).replace("T", " ");

/** Return hours and minutes in UTC. */
export const utcMinute = (ms) => new Date(ms).toISOString().slice(11, 16);

/** Return the name of a method as documents spell it: g107.1, rtpengine-10. */
export function methodName(name) {
  return name.startsWith("g107_") ? name.replace("_", ".") : name.replaceAll("_", "-");
}

const KINDS = { lq: "MOS-LQ", cq: "MOS-CQ", tq: "MOS-TQ", vq: "MOS-VQ", avq: "MOS-AVQ" };
/** Return a kind of MOS as P.800.1 writes it. */
export const kindName = (name) => KINDS[name] ?? name;

/** Return a name from JSON in words: core_access is "core access". */
export const words = (name) => name.replaceAll("_", " ");

/** Return the order of `QualityMethod` in headers, which have numbers. */
export const METHODS = [
  "", "g107", "g107_1", "g107_2", "rtpengine_10", "rtpengine_13", "freeswitch", "rfc3611", "measured", "simplified",
];
/** Methods that rate streams; `measured` is among the others as well. */
export const STREAM_METHODS = ["summary_1", "p1203_0", "p1203_1", "p1203_2", "p1203_3", "p1204_3", "p1204_4", "p1204_5"];
export const MOS_KINDS = ["", "lq", "cq", "tq", "vq", "avq"];

const SIP = {
  200: "OK", 302: "Moved Temporarily", 400: "Bad Request", 401: "Unauthorized", 403: "Forbidden", 404: "Not Found",
  408: "Request Timeout", 410: "Gone", 415: "Unsupported Media Type", 480: "Temporarily Unavailable",
  481: "Call Does Not Exist", 484: "Address Incomplete", 486: "Busy Here", 487: "Request Terminated",
  488: "Not Acceptable Here", 500: "Server Internal Error", 502: "Bad Gateway", 503: "Service Unavailable",
  504: "Server Time-out", 600: "Busy Everywhere", 603: "Decline", 604: "Does Not Exist Anywhere",
};
/** Return a SIP response with its usual phrase (RFC 3261). */
export const sip = (code) => (code === 0 ? "none" : SIP[code] ? `${code} ${SIP[code]}` : String(code));

const Q850 = {
  0: "unknown", 1: "unallocated number", 16: "normal clearing", 17: "user busy", 18: "no user responding",
  19: "no answer", 20: "subscriber absent", 21: "call rejected", 22: "number changed", 27: "destination out of order",
  28: "invalid number format", 31: "normal, unspecified", 34: "no circuit available", 38: "network out of order",
  41: "temporary failure", 42: "congestion", 58: "bearer not available", 65: "bearer not implemented",
  88: "incompatible destination", 102: "timer expired", 127: "interworking",
};
/** Return a Q.850 cause with its meaning. */
export const q850 = (cause) => (Q850[cause] ? `${cause} ${Q850[cause]}` : String(cause));
