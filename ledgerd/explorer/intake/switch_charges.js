// The part of an import's preview that compares the switch's own charges and billed durations with ours.

import { h } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { listing } from "../settlement/parts.js";

const FIGURES = [
  ["Calls", "n"],
  ["Calls that differ", "n"],
  ["Switch's charge", "n"],
  ["Our charge", "n"],
  ["Switch's billed seconds", "n"],
  ["Our billed seconds", "n"],
];

const title = ({ partner, direction }) => `${direction === "incoming" ? "From" : "To"} ${displayName(partner)}`;

function figures(row, currency) {
  const money = (amount) => (amount === null ? "–" : `${amount} ${currency}`);
  const seconds = (count) => (count === null ? "–" : f.count(count));
  return [
    f.count(row.calls),
    f.count(row.differing),
    money(row.switch_amount),
    money(row.amount),
    seconds(row.switch_seconds),
    seconds(row.seconds),
  ];
}

/** Return a warning if the switch's figures differ from ours; else an empty text. */
export function differenceText({ comparison }) {
  const differing = comparison?.accounts.filter((account) => account.differs) ?? [];
  if (!differing.length) return "";
  const calls = differing.reduce((sum, account) => sum + account.total.differing, 0);
  const partners = [...new Set(differing.map((account) => account.partner))].join(", ");
  return `The switch's own figures differ from ours for ${f.plural(calls, "call")} with ${partners}. Check the columns, trunks and rates.`;
}

/** Return the comparison of a preview, by account and by day. */
export function chargeComparison(report) {
  if (!report.comparison) return null;
  const { accounts, unpriced, step } = report.comparison;
  const remarks = [
    accounts.length
      ? `The switch's figures are from ${[...new Set(accounts.flatMap((account) => account.columns))].join(", ")}.`
      : "",
    step > 1 ? `One call in ${f.count(step)} was compared.` : "",
    unpriced
      ? `${f.plural(unpriced, "call")} could not be compared for lack of a trunk or a rate. After the import, such calls are compared when they are priced.`
      : "",
  ];
  const days = accounts.flatMap((account) =>
    account.days.map((day) => [title(account), day.day, ...figures(day, account.currency)]),
  );
  return [
    h("h3", null, "The switch's own charges"),
    accounts.length
      ? [
          listing(
            "Charges by account",
            [["Account"], ...FIGURES],
            accounts.map((account) => [title(account), ...figures(account.total, account.currency)]),
            "",
          ),
          h(
            "details",
            { open: Boolean(differenceText(report)) },
            h("summary", null, "By day"),
            listing("Charges by day", [["Account"], ["Day, UTC"], ...FIGURES], days, ""),
          ),
        ]
      : null,
    h("p", { class: "soft" }, remarks.filter(Boolean).join(" ")),
  ];
}
