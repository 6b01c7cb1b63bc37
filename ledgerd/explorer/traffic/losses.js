// The destinations that lost money, and the rate changes behind that.

import { fetchJson, queryString } from "../lib/api.js";
import { muted } from "../lib/components.js";
import { h } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { listing, section, utcMinute } from "../settlement/parts.js";
import { amount, changed, NONE, omissionBanner, second, selectionOf } from "./parts.js";

export async function lossesView(query, signal) {
  const parameters = queryString({ ...selectionOf(query), currency: query.currency });
  const [{ destinations, destination_count: count, currency, left_out: own }, { left_out: others }] = await Promise.all(
    ["v1/traffic/losses", "v1/traffic"].map((path) => fetchJson(path + parameters, { signal })),
  );
  const omissions = [...own, ...others.filter(({ text }) => !own.some((each) => each.text === text))];
  const columns = [
    ["Destination"],
    ["Margin of all calls", "n"],
    ["Calls at a loss", "n"],
    ["They lost", "n"],
    ["Worst call's route"],
    ["At a loss since", "long"],
  ];
  const rows = destinations.map((each) => [
    h(
      "a",
      { href: changed(query, { view: "", by: "supplier", destination: each.destination || NONE }) },
      each.destination || "none",
    ),
    amount(each.margin, currency),
    [f.count(each.loss_calls), second(`from ${each.first_day}`)],
    amount(each.loss, currency),
    `${displayName(each.customer)} → ${displayName(each.supplier)}`,
    causeCell(each.cause),
  ]);
  return [
    omissionBanner(omissions.filter(({ kind }) => kind !== "energy")),
    section(
      "Destinations with losses",
      count > rows.length ? muted(`the worst ${rows.length} of ${f.count(count)}`) : null,
      listing("Losses by destination", columns, rows, "No call with a known margin cost more than it earned."),
    ),
  ];
}

function causeCell(cause) {
  if (!cause)
    return muted(
      "No rate change explains the loss. Compare the selling and buying rates, and check the billing increments and the exchange rate.",
    );
  const whose =
    cause.direction === "outgoing"
      ? `${displayName(cause.partner)}'s rate`
      : `Your rate to ${displayName(cause.partner)}`;
  const change =
    cause.old_rate === cause.new_rate
      ? "changed its fees or increments"
      : `went from ${cause.old_rate} to ${cause.new_rate} ${cause.currency}`;
  return [
    `${whose} for +${cause.prefix} ${change}`,
    second(utcMinute(cause.from_ms), cause.file ? `, ${cause.file}` : ""),
  ];
}
