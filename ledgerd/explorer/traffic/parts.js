// What the views of the Traffic page share.

import { viewUrl } from "../lib/api.js";
import { emptyCell } from "../lib/components.js";
import { h, link } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { amountText } from "../settlement/parts.js";

export const DAY_MS = 86_400_000;
export const DIMENSIONS = {
  destination: "Destination",
  customer: "Customer",
  supplier: "Supplier",
  customer_trunk: "Customer's trunk",
  supplier_trunk: "Supplier's trunk",
  product: "Product sold",
  supplier_product: "Product bought",
};
export const FILTERS = { ...DIMENSIONS, prefix: "Prefix" };
/** The filter for calls that have no value. */
export const NONE = "-";

/** Return the address of the page with some changes. */
export const changed = (query, changes) => viewUrl("traffic", { ...query, ...changes });

/** The values of an address by which the list of calls is filtered and sorted by MOS, all unset. */
export const ANY_MOS = { mos_below: "", mos_scale: "", mos_side: "", mos_partner: "", order: "" };
/** Below this MOS, a call is bad. */
export const BAD_MOS = "3.6";

/** Return the days and filters of the page as the routes take them. */
export const selectionOf = (query) => ({
  first_day: query.from,
  last_day: query.until,
  ...Object.fromEntries(Object.keys(FILTERS).map((name) => [name, query[name] ?? ""])),
});

export const second = (...text) => h("span", { class: "second" }, ...text);
export const percent = (value) => (value === null ? "–" : `${value.toFixed(1).replace("-", "\u2212")}\u00a0%`);
export const energy = (wh) => f.energy(wh * 3_600_000);
export const mass = (grams) => f.mass(grams * 1_000_000);
export const delay = (ms) => (ms === null ? emptyCell() : `${(ms / 1000).toFixed(1)}\u00a0s`);

export const amount = (text, currency = "") =>
  text === null
    ? emptyCell()
    : h("span", { class: text.startsWith("-") ? "failed" : null }, amountText(text, currency));

export function scaleName(scale) {
  const [method, kind, band] = scale.split(",");
  return `${f.methodName(method)}, ${f.kindName(kind)}, ${f.words(band)}`;
}

export function omissionBanner(omissions) {
  const remedies = {
    exchange_rate: ["exchange-rates", "Add exchange rates"],
    not_recorded: ["reconciliation", "See why"],
  };
  const lines = omissions.map(({ kind, text }) =>
    h("p", null, text, remedies[kind] ? [" ", link(remedies[kind][0], remedies[kind][1])] : null),
  );
  return lines.length ? h("div", { class: "banner warn", role: "note", "aria-label": "Left out" }, lines) : null;
}

/** Return whether any of the calls in a report's total has a price. */
export const hasPrices = (total) =>
  total.lacks_exchange_rate || total.revenue_per_minute !== null || total.cost_per_minute !== null;
