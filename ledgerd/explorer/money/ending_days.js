// The days on which the periods end whose statements are downloaded or sent. They default to those of the last closing.

import { fetchJson } from "../lib/api.js";
import { field } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import * as f from "../lib/format.js";

/** An account whose last period ended this long before the latest one was not part of the last closing. */
const CYCLE_MAX_MS = 27 * 86_400_000;

const startOfMonth = (day) => `${day.slice(0, 8)}01`;

/** Return the fields, with the days of the last month. */
export function endingFields() {
  const last = f.utcDay(new Date().setUTCDate(0));
  const day = (name, value) => dateInput(name, { value, required: true });
  return [field("Ending from", day("first", startOfMonth(last))), field("Ending until", day("last", last))];
}

/** Return each account's partner and the periods that it has closed. */
async function readClosedPeriods(signal) {
  const { chains } = await fetchJson("v1/overview", { signal });
  return Object.values(chains)
    .flatMap((chain) => chain.accounts)
    .map(({ partner, periods }) => ({ partner, periods: periods.filter((row) => row.state === "agreed") }));
}

/** @param {HTMLElement} page @param {"value" | "defaultValue"} property @param {Record<string, string>} days */
function setDays(page, property, days) {
  for (const input of page.querySelectorAll("input")) if (input.name in days) input[property] = days[input.name];
}

/** Offer the month of the accounts' latest closed periods, unless the user has already chosen other days. */
export async function offerLastClosed(page, signal) {
  const ends = (await readClosedPeriods(signal))
    .flatMap(({ periods }) =>
      periods
        .map((row) => row.last_day)
        .toSorted()
        .slice(-1),
    )
    .toSorted();
  const last = ends.at(-1);
  if (last)
    setDays(page, "defaultValue", {
      first: startOfMonth(ends.find((day) => Date.parse(last) - Date.parse(day) <= CYCLE_MAX_MS)),
      last,
    });
}

/** Select the periods that a closing has just closed. @param {{partner: string, period: string}[]} closed */
export async function selectClosed(page, closed, signal) {
  const rows = (await readClosedPeriods(signal)).flatMap(({ partner, periods }) =>
    periods.filter((row) => closed.some((each) => each.partner === partner && each.period === row.period)),
  );
  const ends = rows.map((row) => row.last_day).toSorted();
  if (ends.length) setDays(page, "value", { first: ends[0], last: ends.at(-1) });
}
