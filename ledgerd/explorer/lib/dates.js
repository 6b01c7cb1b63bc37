// Converts dates, in the usual notations, to time ranges in UTC.

const MONTHS = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const DAY_MS = 86_400_000;
const MINUTE_MS = 60_000;

const FORMS = [
  /^(?<year>\d{4})-(?<month>\d{1,2})(?:-(?<day>\d{1,2})(?:[T ,]+(?<hour>\d{1,2}):(?<minute>\d{2})(?::\d{2}(?:\.\d+)?)?(?: ?Z| ?UTC)?)?)?$/i,
  /^(?<year>\d{4})[/.](?<month>\d{1,2})[/.](?<day>\d{1,2})$/,
  /^(?<day>\d{1,2})\. ?(?<month>\d{1,2})\. ?(?<year>\d{4})$/,
  /^(?<day>\d{1,2})(?:st|nd|rd|th|\.)? (?<name>[a-z]{3,9})\.?,? (?<year>\d{4})$/i,
  /^(?<name>[a-z]{3,9})\.? (?<day>\d{1,2})(?:st|nd|rd|th)?,? (?<year>\d{4})$/i,
];
const SLASHES = /^(\d{1,2})\/(\d{1,2})\/(\d{4})$/;

/**
 * Return the possible meanings of a date as [{from, until}] in milliseconds: none if it is invalid, two for 10/12/2026.
 */
export function parseDate(text) {
  const word = text.trim();
  const slashes = word.match(SLASHES);
  if (slashes) {
    const [one, two, year] = slashes.slice(1).map(Number);
    const spans = [span({ year, month: two, day: one }), span({ year, month: one, day: two })].filter(Boolean);
    return spans.length > 1 && spans[0].from === spans[1].from ? spans.slice(1) : spans;
  }
  const found = FORMS.map((form) => word.match(form)?.groups).find(Boolean);
  if (!found) return [];
  const month = found.name ? MONTHS.indexOf(found.name.slice(0, 3).toLowerCase()) + 1 : Number(found.month);
  const one = span({ ...found, month });
  return one ? [one] : [];
}

function span({ year, month, day, hour, minute }) {
  const from = Date.UTC(year, month - 1, day ?? 1, hour ?? 0, minute ?? 0);
  const date = new Date(from);
  // JavaScript accepts the 31st of November as the first of December.
  const isReal = year >= 1990 && year < 2100 && date.getUTCMonth() === month - 1 && (!day || date.getUTCDate() === Number(day))
    && (hour ?? 0) < 24 && (minute ?? 0) < 60;
  if (!isReal) return null;
  return { from, until: hour ? from + MINUTE_MS : day ? from + DAY_MS : Date.UTC(year, month, 1) };
}

/** Return a time in the short ISO form that addresses and the node's filters use. */
export function isoTime(ms) {
  const text = new Date(ms).toISOString();
  if (text.endsWith("T00:00:00.000Z")) return text.slice(0, 10);
  return text.endsWith(":00.000Z") ? `${text.slice(0, 16)}Z` : text.endsWith(".000Z") ? `${text.slice(0, 19)}Z` : text;
}

/** Return the time in an address in milliseconds, NaN if it is invalid. Without a time zone it is UTC. */
export function parseTime(text) {
  if (/^\d{13}$/.test(text)) return Number(text);
  const hasZone = /(Z|[+-]\d\d:?\d\d)$/i.test(text) || !/T|\d \d/.test(text);
  return Date.parse(hasZone ? text : `${text.replace(" ", "T")}Z`);
}
