// Closed periods on the Calls page: the amounts that were billed, and the adjustments since then.

import { h, table } from "../lib/dom.js";
import { displayName } from "../lib/service_menu.js";
import { amountText, longListing, section, statementPath } from "./parts.js";
import { periodName, signedMoney, sumAmounts } from "./settlement_api.js";

/** @param {string} partner @param {string} period */
const statementLink = (partner, period) => h("a", { href: `#/${statementPath(partner, period)}` }, periodName(period));

/**
 * Return the sum of a period's adjustments in each currency, or an empty text.
 * @param {any[]} adjustments
 */
const adjustmentsText = (adjustments) =>
  [...new Set(adjustments.map((each) => each.currency))]
    .map((currency) =>
      signedMoney(
        sumAmounts(adjustments.filter((each) => each.currency === currency).map((each) => each.owed_to_us)),
        currency,
      ),
    )
    .join(" and ");

/**
 * Return a row of "Charges by month" with a `note`. A month that is one closed period gets the amounts that were billed.
 * @param {any} row @param {any[]} closed
 */
export function withClosedAmounts(row, closed) {
  const periods = closed.filter(
    (each) =>
      each.partner === row.partner && each.first_day.slice(0, 7) <= row.month && row.month <= each.last_day.slice(0, 7),
  );
  const whole = periods.find((each) => each.period === row.month);
  if (!whole || !row.currency)
    return { ...row, note: periods.length ? "current records; select the month for its closed periods" : "" };
  const billed = whole.balances.find((each) => each.currency === row.currency) ?? {
    currency: row.currency,
    we_charge: "0",
    they_charge: "0",
    owed_to_us: "0",
    calls: 0,
  };
  const adjustments = adjustmentsText(whole.adjustments.filter((each) => each.currency === row.currency));
  return {
    ...row,
    ours: billed,
    calls: billed.calls,
    isClosed: true,
    note: adjustments ? `closed; adjustments: ${adjustments}` : "closed",
  };
}

/**
 * Return the closed periods that overlap the selected one, with their amounts.
 * @param {any[]} periods
 */
export function closedPeriodsPanel(periods) {
  const rows = periods.map(({ partner, period, balances, adjustments }) => [
    statementLink(partner, period),
    displayName(partner),
    balances.map((each) => amountText(each.owed_to_us, each.currency)).join(" and ") || "–",
    adjustmentsText(adjustments) || "–",
  ]);
  return rows.length
    ? section(
        "Closed periods",
        null,
        longListing(
          "Closed periods",
          [["Statement", "long"], ["Partner"], ["Owed to you for calls", "n"], ["Adjustments", "n"]],
          rows,
          "",
        ),
        h(
          "p",
          { class: "note" },
          "Each amount covers the whole period of its statement, as it was billed. A negative amount is in the partner's favour.",
        ),
      )
    : null;
}

/**
 * Return the adjustments to one closed period, each with the statement that bills it.
 * @param {any} closed
 */
export function adjustmentsPanel({ partner, adjustments }) {
  const rows = adjustments.map((each) => [
    each.text,
    each.billed_in ? statementLink(partner, each.billed_in) : "the next statement",
    signedMoney(each.owed_to_us, each.currency),
  ]);
  return rows.length
    ? section(
        "Adjustments",
        null,
        table("Adjustments to this period", [["Adjustment", "long"], ["Billed on"], ["Owed to you", "n"]], rows, {
          hidden: true,
        }),
        h(
          "p",
          { class: "note" },
          "These are billed in addition to the charges above. A negative amount is in the partner's favour.",
        ),
      )
    : null;
}
