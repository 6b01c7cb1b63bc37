// The periods of each account, the adjustments that the next statement will contain, and calls without a price.

import { queryString, serviceUrl, viewUrl } from "../lib/api.js";
import { emptyCell, field, muted, pageHeading } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h, link, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { allows } from "../lib/navigation.js";
import { displayName } from "../lib/service_menu.js";
import { readStatementNumbers } from "../money/positions.js";
import { periodName, requestSettlement } from "./settlement_api.js";
import { periodOf } from "./disputes.js";
import { showProblem, statusArea } from "./forms.js";
import { settlementPage } from "./frame.js";
import {
  CYCLES,
  amountText,
  asSentence,
  capitalised,
  doubtBanners,
  invoiceNotes,
  isDoubt,
  listing,
  minutes,
  paymentsText,
  periodTag,
  problemBanners,
  section,
  statementPath,
  amountsToPay,
  creditNotes,
} from "./parts.js";

const DAY_MS = 86_400_000;

export const showStatements = settlementPage("Statements", async (page, { query, session }, signal) => {
  const { accounts, problems } = await requestSettlement(`/accounts${queryString({ partner: query.partner })}`, {
    signal,
  });
  const numbers = serviceUrl() ? await readStatementNumbers(query.partner ?? "", signal) : new Map();
  setContent(
    page,
    pageHeading("Statements", query.partner ? ` with ${displayName(query.partner)}` : ""),
    problemBanners(problems),
    accounts.map((account) => accountPanel(account, session, numbers)),
    accounts.length + problems.length
      ? null
      : h("p", { class: "panel empty-note" }, "You have no agreement with a partner yet."),
  );
  return "Statements";
});

function accountPanel(
  { partner, cycle, time_zone: zone, periods, adjustments, gaps },
  { member_id: own, maySign },
  numbers,
) {
  return section(
    `Account with ${displayName(partner)}`,
    muted(`Billing cycle: ${CYCLES[cycle]}, ${zone}`),
    doubtBanners(gaps),
    listing(
      `Periods with ${partner}`,
      [["Period"], ["Last day"], ["State"], ["Amount", "long"], ["Statement"]],
      periods.map((row) => [
        link(statementPath(partner, row.period), periodName(row.period)),
        row.last_day,
        periodTag(row.state),
        [
          asSentence(paymentsText(amountsToPay(row), own)),
          row.digest ? null : muted(" (draft)"),
          creditNotes(row),
          invoiceNotes(row),
        ],
        (row.state === "agreed" && numbers.get(`${partner} ${row.period}`)) ||
          (row.digest ? h("code", null, row.digest.slice(0, 12)) : emptyCell()),
      ]),
      "No calls yet.",
    ),
    serviceUrl()
      ? h(
          "p",
          { class: "note" },
          h("a", { href: serviceUrl() + viewUrl("payments", { partner }) }, "Due dates and payments"),
        )
      : null,
    maySign
      ? datesForm(
          partner,
          periods.findLast((row) => ["due", "running"].includes(row.state)),
        )
      : null,
    adjustments.length
      ? [
          h("h3", null, "On the next statement"),
          listing(
            `Open adjustments with ${partner}`,
            [["Adjustment", "long"], ["Charged by"], ["Calls", "n"], ["Minutes", "n"], ["Amount", "n"]],
            adjustments.map((line) => [
              line.text,
              displayName(line.charged_by),
              f.count(line.calls),
              minutes(line.seconds),
              amountText(line.amount, line.currency),
            ]),
          ),
        ]
      : null,
    gaps.some((gap) => !isDoubt(gap)) ? [h("h3", null, "Not billed"), gapList(gaps, partner)] : null,
  );
}

/** Return the form that opens the statement for any range of days. `open`: the earliest period without a statement. */
function datesForm(partner, open) {
  const yesterday = f.utcDay(Date.now() - DAY_MS);
  const first = dateInput("first_day", { required: true, value: open?.first_day });
  const last = dateInput("last_day", {
    required: true,
    value: open && [open.first_day, open.last_day, yesterday].sort()[1],
  });
  const onsubmit = (event) => {
    event.preventDefault();
    if (last.value < first.value) showProblem(event.target, "The last day is before the first day.");
    else location.hash = `#/${statementPath(partner, periodOf({ first_day: first.value, last_day: last.value }))}`;
  };
  return h(
    "form",
    { class: "own", "aria-label": `Statement with ${partner} for other dates`, onsubmit },
    h("h3", null, "Statement for other dates"),
    h("div", { class: "fields-grid" }, field("First day", first), field("Last day", last)),
    h("p", { class: "filter-end" }, h("button", null, "Show the statement")),
    statusArea(),
  );
}

/** Return the calls that an amount does not include. */
export const gapList = (gaps, partner) =>
  h(
    "ul",
    { class: "gaps" },
    gaps
      .filter((gap) => !isDoubt(gap))
      .map((gap) =>
        h(
          "li",
          null,
          capitalised(gap.text),
          gap.kind === "unpriced"
            ? [" ", h("a", { href: viewUrl("settlement/unpriced", { partner }) }, "Show these calls")]
            : null,
        ),
      ),
  );

const PREFIXES_SHOWN = 8;
const sum = (groups, name) => groups.reduce((total, group) => total + group[name], 0);

/** Return the prefixes of some groups of calls, the most frequent first. A long list is folded. */
function prefixList(groups) {
  const byPrefix = [
    ...Map.groupBy(
      groups.filter((group) => group.prefix),
      (group) => group.prefix,
    ),
  ].toSorted(([, one], [, other]) => sum(other, "calls") - sum(one, "calls"));
  const links = byPrefix.map(([prefix, alike], place) => [
    place ? ", " : "",
    link(`settlement/call/${alike[0].record}`, `+${prefix}`),
    ` (${f.count(sum(alike, "calls"))})`,
  ]);
  return links.length > PREFIXES_SHOWN
    ? h("details", null, h("summary", null, `${f.count(links.length)} prefixes`), links)
    : h("span", { class: "second" }, links);
}

export const showUnpriced = settlementPage("Statements", async (page, { query, session }, signal) => {
  const { groups } = await requestSettlement(`/unpriced${queryString({ partner: query.partner })}`, { signal });
  const cause = (group) =>
    group.direction === ""
      ? "recorded only by the partner"
      : group.prefix
        ? `no rate${group.product ? ` in the product ${group.product}` : ""}`
        : "called number unknown";
  const advice = session.own_records
    ? [
        "To bill calls that have no rate, ",
        h("a", { href: `../../#/rates?partner=${session.own_records}` }, "upload a rate deck"),
        " that applies from their day. If the product is wrong, correct it on the trunk.",
      ]
    : [
        "A rate notice applies only to future calls. To bill these calls, agree on a ",
        link("settlement/corrections", "credit or debit note"),
        ", or on a new agreement with an earlier start date.",
      ];
  setContent(
    page,
    pageHeading("Calls without a price", query.partner ? ` with ${displayName(query.partner)}` : ""),
    section(
      "By cause",
      allows("propose") ? link("settlement/rates", "Rates") : null,
      listing(
        "Calls without a price",
        [
          ["Partner"],
          ["Direction"],
          ["Cause", "long"],
          ["Months", "long"],
          ["Calls", "n"],
          ["Minutes", "n"],
          ["Example"],
        ],
        [...Map.groupBy(groups, (group) => `${group.partner} ${group.direction} ${cause(group)}`).values()].map(
          (alike) => [
            displayName(alike[0].partner),
            alike[0].direction || emptyCell(),
            [capitalised(cause(alike[0])), prefixList(alike)],
            [...new Set(alike.map((group) => periodName(group.month)))].join(", "),
            f.count(sum(alike, "calls")),
            minutes(sum(alike, "seconds")),
            link(`settlement/call/${alike[0].record}`, "Call"),
          ],
        ),
        "All calls have a price.",
      ),
      h("p", { class: "note" }, advice),
    ),
  );
  return "Calls without a price";
});
