// The periods of each account, the adjustments that the next statement will contain, and calls without a price.

import { queryString, viewUrl } from "../lib/api.js";
import { emptyCell, muted, pageHeading } from "../lib/components.js";
import { h, link, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { periodName, requestSettlement } from "./settlement_api.js";
import { settlementPage } from "./frame.js";
import { CYCLES, amountText, asSentence, capitalised, doubtBanners, isDoubt, listing, minutes, paymentsText, periodTag, problemBanners, section, statementPath } from "./parts.js";

export const showStatements = settlementPage("Statements", async (page, { query, session }, signal) => {
  const { accounts, problems } = await requestSettlement(`/accounts${queryString({ partner: query.partner })}`, { signal });
  setContent(page, pageHeading("Statements", query.partner ? ` with ${query.partner}` : ""), problemBanners(problems),
    accounts.map((account) => accountPanel(account, session.member_id)),
    accounts.length + problems.length ? null : h("p", { class: "panel empty-note" }, "You have no agreement with a partner yet."));
  return "Statements";
});

function accountPanel({ partner, cycle, time_zone: zone, periods, adjustments, gaps }, own) {
  return section(`Account with ${partner}`, muted(`Billing cycle: ${CYCLES[cycle]}, ${zone}`),
    doubtBanners(gaps),
    listing(`Periods with ${partner}`, [["Period"], ["Last day"], ["State"], ["Amount", "long"], ["Digest"]], periods.map((row) => [
      link(statementPath(partner, row.period), periodName(row.period)), row.last_day, periodTag(row.state),
      [asSentence(paymentsText(row.payments, own)), row.digest ? null : muted(" based on your records, before adjustments")],
      row.digest ? h("code", null, row.digest.slice(0, 12)) : emptyCell()]), "No calls yet."),
    adjustments.length ? [h("h3", null, "On the next statement"),
      listing(`Open adjustments with ${partner}`, [["Adjustment", "long"], ["Charged by"], ["Calls", "n"], ["Minutes", "n"], ["Amount", "n"]],
        adjustments.map((line) => [line.text, line.charged_by, f.count(line.calls), minutes(line.seconds), amountText(line.amount, line.currency)]))] : null,
    gaps.some((gap) => !isDoubt(gap)) ? [h("h3", null, "Not billed"), gapList(gaps, partner)] : null);
}

/** Return the calls that an amount does not include. */
export const gapList = (gaps, partner) => h("ul", { class: "gaps" }, gaps.filter((gap) => !isDoubt(gap)).map((gap) => h("li", null, capitalised(gap.text),
  gap.kind === "unpriced" ? [" ", h("a", { href: viewUrl("settlement/unpriced", { partner }) }, "Show these calls")] : null)));

export const showUnpriced = settlementPage("Statements", async (page, { query }, signal) => {
  const { groups } = await requestSettlement(`/unpriced${queryString({ partner: query.partner })}`, { signal });
  const cause = (group) => (group.direction === "" ? "recorded only by the partner" : group.prefix ? "no rate for this prefix" : "called number unknown");
  setContent(page, pageHeading("Calls without a price", query.partner ? ` with ${query.partner}` : ""),
    section("By month and prefix", link("settlement/rates", "Rates"),
      listing("Calls without a price", [["Month"], ["Partner"], ["Direction"], ["Prefix"], ["Cause", "long"], ["Calls", "n"], ["Minutes", "n"], ["Example"]],
        groups.map((group) => [periodName(group.month), group.partner, group.direction || emptyCell(), group.prefix ? `+${group.prefix}` : emptyCell(), cause(group),
          f.count(group.calls), minutes(group.seconds), link(`settlement/call/${group.record}`, "Call")]), "All calls have a price."),
      h("p", { class: "note" }, "A rate notice applies only to future calls. To bill these calls, agree on a ", link("settlement/corrections", "credit or debit note"),
        ", or on a new agreement with an earlier start date.")));
  return "Calls without a price";
});
