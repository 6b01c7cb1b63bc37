// The margin of calls that are billed in several currencies, as the Traffic page converts it.

import { fetchJson, queryString, viewUrl } from "../lib/api.js";
import { muted } from "../lib/components.js";
import { h } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { headlineMoney } from "../settlement/settlement_api.js";

/** A call may be bought in one and sold in another, so no currency has a margin of its own. @param {any[]} days */
export const hasSeveralCurrencies = (days) => new Set(days.map((row) => row.currency)).size > 1;

/**
 * Return Traffic's report for some days; null if it cannot be read.
 * @param {{first: string, last: string}} days
 * @param {AbortSignal} signal
 */
export const readConvertedMargin = ({ first, last }, signal) =>
  fetchJson(`v1/traffic${queryString({ first_day: first, last_day: last, by: "day", limit: 1 })}`, { signal }).catch(
    () => null,
  );

/** Return the margin of a report, or what is needed to have one. @param {any} report undefined while it is loading */
export function convertedMargin(report) {
  if (report === undefined) return muted("Loading…");
  if (!report) return h("a", { href: viewUrl("traffic", {}) }, "See Traffic");
  const { total, currency, first_day: from, last_day: until } = report;
  if (total.lacks_exchange_rate) return h("a", { href: viewUrl("exchange-rates", {}) }, "Set exchange rates");
  const href = viewUrl("traffic", { from, until });
  if (total.margin === null) return h("a", { href }, "No call has both prices");
  const excluded = total.calls_without_margin;
  return [
    h("a", { href }, h("strong", null, headlineMoney(total.margin, currency))),
    excluded ? muted(` excludes ${f.plural(excluded, "call")}`) : null,
  ];
}
