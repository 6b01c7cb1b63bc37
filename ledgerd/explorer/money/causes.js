// The causes that stop or concern a closing, each with the link to its fix.

import { h } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName, withDisplayNames } from "../lib/service_menu.js";
import { statementPath } from "../settlement/parts.js";
import { operatorCommand, remedyLink, unknownTrunks } from "../settlement/reconciliation.js";
import { headlineMoney, sumAmounts } from "../settlement/settlement_api.js";

const NAMED_PARTNERS = 4;
const SENTENCE_BREAK = /(?<=\.)(?<!\be\.g\.|\bi\.e\.) (?=\S)/;

/** Return each cause in the reports of several partners once, those with the most periods first. */
export function mergeCauses(reports) {
  const merged = [
    ...Map.groupBy(
      reports.flatMap((report) => report.causes),
      (cause) => cause.id,
    ).values(),
  ].map((parts) => {
    const [largest] = parts.toSorted((a, b) => b.calls - a.calls || (a.percent_done ?? 0) - (b.percent_done ?? 0));
    const counted = largest.is_shared ? [largest] : parts;
    return {
      ...largest,
      calls: counted.reduce((sum, part) => sum + part.calls, 0),
      worth: counted.flatMap((part) => part.worth),
      periods: parts.flatMap((part) => part.periods),
    };
  });
  return merged.toSorted((a, b) => b.periods.length - a.periods.length);
}

/** Return the link to the fix as [href, label]; empty if there is none but the statement. */
function fixOf({ kind, fix, periods: [{ partner, chain }] }) {
  if (kind === "unpriced") return [`chains/${chain}/#/settlement/unpriced?partner=${partner}`, "Show the calls"];
  return remedyLink(fix, `chains/${chain}/`, "");
}

function figuresOf({ calls, worth, periods }) {
  const amounts = [...Map.groupBy(worth, (part) => part.currency)].map(([currency, parts]) =>
    headlineMoney(sumAmounts(parts.map((part) => part.amount)), currency),
  );
  const partners = [...new Set(periods.map((period) => displayName(period.partner)))];
  const whose = partners.length > NAMED_PARTNERS ? f.plural(partners.length, "partner") : partners.join(", ");
  return [
    calls && f.plural(calls, "call"),
    amounts.length && `about ${amounts.join(" and ")}`,
    `${f.plural(periods.length, "period")} (${whose})`,
  ]
    .filter(Boolean)
    .join(", ");
}

/** Return the sentences of some texts. They are split before names are inserted, which may contain a full stop. */
const sentencesOf = (...texts) =>
  texts
    .filter(Boolean)
    .flatMap((text) => `${text.replace(/\.$/, "")}.`.split(SENTENCE_BREAK))
    .map((sentence) => withDisplayNames(sentence));

/** Return the causes, each as two sentences with its details below. @param {any[]} causes @param {any[]} proposals as in the response to v1/trunk-proposals */
export const causeList = (causes, proposals) =>
  h(
    "ul",
    { class: "tasks causes" },
    causes.map((cause) => {
      const [{ partner, chain, period }] = cause.periods;
      const trunks = cause.stops_closing ? unknownTrunks(cause, proposals) : null;
      const [href, label] = trunks ? [trunks.href, "Assign"] : fixOf(cause);
      const [problem, remedy, ...details] = trunks
        ? [withDisplayNames(`${trunks.text}.`), "Assign the calls to a partner."]
        : sentencesOf(cause.text, cause.remedy);
      return h(
        "li",
        null,
        h(
          "div",
          null,
          h("p", null, h("strong", null, problem), remedy ? ` ${remedy}` : null),
          h(
            "p",
            { class: "note" },
            [`${figuresOf(cause)}.`, ...details].join(" "),
            href ? null : operatorCommand(cause.command),
          ),
        ),
        h(
          "a",
          {
            class: href && cause.stops_closing ? "button primary" : "button",
            href: href ?? `chains/${chain}/#/${statementPath(partner, period)}`,
          },
          label ?? "Open",
        ),
      );
    }),
  );
