// Requests settlement data from the node, and formats periods and amounts.

import { fetchFile, fetchJson } from "../lib/api.js";
import * as f from "../lib/format.js";

/** Return the JSON at `path` below v1/settlement; `options` as for fetchJson. */
export const requestSettlement = (path, options = {}) => fetchJson(`v1/settlement${path}`, options);

/** Return the file at `path` below v1/settlement as a blob. */
export const requestFile = (path) => fetchFile(`v1/settlement${path}`);

/** Return whether a day or month is over, in UTC. */
export const isOver = (period) => period < f.utcDay(Date.now()).slice(0, period.length);

/** Return an error as text for users. */
export function errorText(error) {
  const text = error.message.replace(/^Authorization: /, "");
  // A text that begins with the name of a partner or a file keeps its case.
  return text.startsWith(`${error.document?.field}: `) ? text : text[0].toUpperCase() + text.slice(1);
}

const REFRESH_MS = 3_000;

/** Call `look` regularly while the view and the page are visible. */
export async function refreshRegularly(signal, refresh) {
  while (!signal.aborted) {
    await new Promise((resolve) => setTimeout(resolve, REFRESH_MS));
    if (!signal.aborted && !document.hidden) await refresh();
  }
}

/** Return a month, or any period, in words. */
export const monthName = (month) => new Date(`${month}-01`).toLocaleDateString("en-GB", { month: "long", year: "numeric", timeZone: "UTC" });
export function periodName(period) {
  const [, year, week] = period.match(/^(\d{4})-W(\d\d)$/) ?? [];
  const [, month, half] = period.match(/^(.{7})-H([12])$/) ?? [];
  if (week) return `Week ${Number(week)} of ${year}`;
  if (half) return `${half === "1" ? "First" : "Second"} half of ${monthName(month)}`;
  return period.length > 7 ? period.split("..").map(f.dayName).join(" to ") : monthName(period);
}

const [WHOLE, CENTS, EXACT] = [0, 2, 4].map((places) => new Intl.NumberFormat("en", { minimumFractionDigits: places, maximumFractionDigits: places }));
/** The currencies that are paid with more than two decimals. */
const FINE_CURRENCIES = "BHD IQD JOD KWD LYD OMR TND CLF UYW".split(" ");
const withCurrency = (text, currency) => (currency ? `${text}\u00a0${currency}` : text);

const isWholeCurrency = (currency) => /^[A-Z]{3}$/.test(currency) && new Intl.NumberFormat("en", { style: "currency", currency }).resolvedOptions().maximumFractionDigits === 0;

/** Return an exact amount with its currency. It never has three decimals, which read as thousands in many countries. */
export function money(amount, currency) {
  const isWhole = !String(amount).includes(".") && isWholeCurrency(currency);
  return withCurrency((isWhole ? WHOLE : /\.\d\d0?[1-9]/.test(amount) ? EXACT : CENTS).format(amount), currency);
}

/** Return an amount as it is billed, for a headline. Decimals are left out if they are zero and unusual for the currency. */
export function headlineAmount(amount, currency) {
  const text = CENTS.format(amount);
  if (FINE_CURRENCIES.includes(currency) || (isZero(text) && !isZero(amount))) return money(amount, "");
  return isWholeCurrency(currency) && text.endsWith(".00") ? WHOLE.format(amount) : text;
}

export const headlineMoney = (amount, currency) => withCurrency(headlineAmount(amount, currency), currency);

/** Return `text` for an amount, unless the amount is zero only because `unpriced` calls have no price. */
export const knownMoney = (amount, unpriced, text) => (!unpriced ? text : isZero(amount) ? "unknown" : `${text} and ${f.plural(unpriced, "unpriced call")}`);

/** Return an amount with its sign. */
export const signedMoney = (amount, currency) => (isZero(amount) ? "0.00" : `${amount.startsWith("-") ? "\u2212" : "+"}${money(amount.replace("-", ""), currency)}`);

export const isZero = (amount) => !/[1-9]/.test(amount);

const PLACES = 4;

/** Return the exact sum of amounts, which are text with at most four decimals. */
export function sumAmounts(amounts) {
  const units = amounts.reduce((sum, amount) => {
    const [whole, part = ""] = amount.split(".");
    return sum + BigInt(whole + part.padEnd(PLACES, "0"));
  }, 0n);
  const digits = String(units < 0n ? -units : units).padStart(PLACES + 1, "0");
  return `${units < 0n ? "-" : ""}${digits.slice(0, -PLACES)}.${digits.slice(-PLACES)}`;
}

/** Return how much more is owed to us for a call by our record than by the partner's, null if that is unknown. */
export const gainOf = ({ worth, direction }) => (worth === null || direction !== "incoming" ? worth : worth.startsWith("-") ? worth.slice(1) : `-${worth}`);

const REASONS = {
  talk: "duration differs", "time-out": "duration differs: one record was ended by a timeout", answered: "answered in one record only", "called number": "called number differs", price: "price differs",
  origin: "caller's origin differs", "only-ours": "only in your records", "only-theirs": "only in the partner's records", duplicate: "duplicate",
  waiting: "waiting for the partner's record", tolerated: "duration differs within the agreed tolerance",
  clock: "price differs because the clocks differ", matched: "match",
};

/** Return a kind of difference in words. */
export const reasonText = (reason) => REASONS[reason] ?? reason;

/** Return the difference of a call in words. */
export const describeDifference = ({ outcome, why }) => reasonText(why ?? outcome);
