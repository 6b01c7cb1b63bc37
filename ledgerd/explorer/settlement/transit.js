// The margin on transit calls: what the partner that sent a call pays, less what the partner that took it charges.

import { fetchJson, queryString, serviceUrl, viewUrl } from "../lib/api.js";
import { choiceLinks, downloadButtons, Amount, emptyCell, muted, pageHeading, tile } from "../lib/components.js";
import { h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { isZero, money, periodName, signedMoney, sumAmounts } from "./settlement_api.js";
import { settlementPage } from "./frame.js";
import { amountText, listing, minutes, section } from "./parts.js";

export const showTransit = settlementPage("Transit", async (page, { query }, signal) => {
  if (serviceUrl()) location.replace(`${serviceUrl()}#/traffic`);
  else await mountTransit(page, query, signal);
  return "Transit";
});

/** Show the margin of a separate settlement service. A carrier's service has the Traffic page instead. */
async function mountTransit(page, query, signal) {
  const { period, months, routes } = await fetchJson(`v1/settlement/transit${queryString({ period: query.period })}`, {
    signal,
  });
  const periods = [...new Set([...months, period])];
  const total = (name) => routes.reduce((sum, route) => sum + route[name], 0);
  const margin = (route) =>
    route.margin === null
      ? muted("two currencies")
      : h(
          "span",
          { class: route.margin.startsWith("-") ? "failed" : null },
          signedMoney(route.margin, route.revenue_currency),
        );
  setContent(
    page,
    pageHeading("Transit"),
    h(
      "div",
      { class: "tools" },
      choiceLinks(
        "Period, UTC",
        periods.map((name) => [periodName(name), viewUrl("settlement/transit", { period: name }), name === period]),
      ),
      routes.length ? downloadButtons(`transit-${period}`, () => routes.map(downloadRow)) : null,
    ),
    total("unpriced")
      ? h(
          "p",
          { class: "banner warn" },
          `The margin excludes ${f.plural(total("unpriced"), "call")} ` +
            `(${minutes(total("unpriced_seconds"))} minutes) with no price on the incoming or outgoing side. ` +
            `Excluded revenue: ${excluded(routes, "revenue")}. Excluded cost: ${excluded(routes, "cost")}.`,
          total("unknown_number")
            ? ` The called number of ${f.plural(total("unknown_number"), "call")} is erased, sensitive or not in international form.`
            : null,
        )
      : null,
    routes.length
      ? h(
          "section",
          { class: "tiles three", "aria-label": "Totals" },
          tile(
            "Revenue",
            sums(routes, "revenue", "revenue_currency", money),
            `${f.plural(total("calls"), "call")}, ${minutes(total("seconds"))} minutes`,
          ),
          tile("Cost", sums(routes, "cost", "cost_currency", money), "charged by the partners you routed the calls to"),
          tile(
            "Margin",
            sums(routes, "margin", "revenue_currency", signedMoney),
            `${f.plural(total("loss_calls"), "call")} at a loss${
              routes.some((route) => route.margin === null) ? "; excludes routes with two currencies" : ""
            }`,
          ),
        )
      : null,
    section(
      "Margin by route",
      muted(periodName(period)),
      listing(
        "Margin by route",
        [
          ["From"],
          ["To"],
          ["Destination", "long"],
          ["Calls", "n"],
          ["Minutes", "n"],
          ["Revenue", "n"],
          ["Cost", "n"],
          ["Margin", "n"],
        ],
        routes.map((route) => [
          route.source,
          route.target,
          route.destination || emptyCell(),
          [
            f.count(route.calls),
            route.unpriced ? h("span", { class: "second warn" }, `${f.count(route.unpriced)} unpriced`) : null,
          ],
          minutes(route.seconds),
          ...(route.unpriced === route.calls
            ? [emptyCell(), emptyCell(), emptyCell()]
            : [money(route.revenue, route.revenue_currency), money(route.cost, route.cost_currency), margin(route)]),
        ]),
        "No " + "calls were routed from one partner to another in this period.",
      ),
      h(
        "p",
        { class: "note" },
        "Covers answered calls, based on your own records and the agreed rates, before " +
          "disputes and notes. Routes with the lowest margin are listed first.",
      ),
    ),
  );
}

/** Return the sum of a field in each currency. */
function sums(routes, name, currencyName, show) {
  const groups = [
    ...Map.groupBy(
      routes.filter((route) => route[name] !== null && route[currencyName]),
      (route) => route[currencyName],
    ),
  ];
  return groups.length
    ? groups.map(([currency, rows]) =>
        h("span", { class: "sum" }, show(sumAmounts(rows.map((row) => row[name])), currency)),
      )
    : "–";
}

/** Return as text the revenue or cost of the calls that have no price on their other side. */
function excluded(routes, name) {
  const groups = [
    ...Map.groupBy(
      routes.filter((route) => !isZero(route[`excluded_${name}`])),
      (route) => route[`${name}_currency`],
    ),
  ];
  return (
    groups
      .map(([currency, rows]) => amountText(sumAmounts(rows.map((row) => row[`excluded_${name}`])), currency))
      .join(" and ") || "none priced"
  );
}

const AMOUNTS = ["revenue", "cost", "margin", "excluded_revenue", "excluded_cost"];
const downloadRow = (route) => ({
  ...route,
  ...Object.fromEntries(AMOUNTS.map((name) => [name, route[name] === null ? null : new Amount(route[name])])),
});
