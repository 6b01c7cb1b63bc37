// Closes the period for all partners, and lists those that have obstacles.

import { fetchJson } from "../lib/api.js";
import { emptyCell, field, pageHeading } from "../lib/components.js";
import { h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { readOnlyNote, runForm, signingForm, textInput } from "../settlement/forms.js";
import { capitalised, listing, paymentsText, statementPath, tag, totalOf } from "../settlement/parts.js";
import { periodName } from "../settlement/settlement_api.js";
import { allStatementsForm } from "./all_statements.js";
import { buttons, grid, note } from "./book_forms.js";
import { offerLastClosed, selectClosed } from "./ending_days.js";
import { missingBanners } from "./positions.js";
import { statementMailsForm } from "./statement_mails.js";

const STATES = { blocked: ["blocked", "bad"], ready: ["ready", ""], sent: ["awaiting approval", "warn-tag"], closed: ["closed", "good"] };

/**
 * Show the closing of a period in `page`.
 * @param {HTMLElement} page
 * @param {{own: string, partners: string[], chains: any[], mayEdit: boolean, gap?: string}} carrier `gap` says what a restore may have lost
 * @param {AbortSignal} signal
 */
export function mountClosing(page, { own, partners, chains, mayEdit, gap }, signal) {
  if (gap && mayEdit) {
    const confirm = (_, form) => runForm(form, async () => {
      await fetchJson("v1/books/confirmation", { body: {}, signal });
      mountClosing(page, { own, partners, chains, mayEdit }, signal);
    });
    setContent(page, pageHeading("Close the period"), confirmationForm(gap, confirm));
    return;
  }
  const result = h("div");
  const check = ({ last_day: lastDay }, form) => runForm(form, async () => {
    const reports = new Map();
    const [progress, list] = [h("p", { class: "note" }), h("div")];
    // One request for each partner shows progress, and stays within a proxy's timeout. A closing goes on if the user opens another page.
    const request = async (names, isPreview) => {
      for (const [done, partner] of [...names].entries()) {
        progress.textContent = `${isPreview ? "Checking" : "Closing"} account ${done + 1} of ${[...names].length}. Keep this ${isPreview ? "page" : "tab"} open.`;
        reports.set(partner, await fetchJson("v1/books/closing", { body: { last_day: lastDay, partner, is_preview: isPreview }, signal: isPreview ? signal : undefined }));
        setContent(list, reportList([...reports.values()], own));
      }
      progress.textContent = "";
    };
    const inState = (state) => [...reports.values()].flatMap((report) => report.periods).filter((row) => row.state === state);
    const ready = () => inState("ready");
    const confirmation = h("div");
    const close = (_, listForm) => runForm(listForm, async () => {
      await request(new Set(ready().map((row) => row.partner)), false);
      setContent(confirmation);
      if (!signal.aborted) await selectClosed(page, inState("closed"), signal);
    });
    setContent(result, signingForm(`Periods up to ${periodName(lastDay)}`, close, list, progress, confirmation));
    await request(partners.toSorted(), true);
    if (ready().length) {
      setContent(confirmation, note("A closed period cannot be reopened: later changes appear on the next statement. Partners that run ledgerd are sent their statements for approval."),
        buttons(h("button", { class: "primary" }, `Close ${f.plural(ready().length, "period")}`)));
    }
  });
  const endOfLastMonth = f.utcDay(new Date().setUTCDate(0));
  setContent(page, pageHeading("Close the period"), !mayEdit ? readOnlyNote() : signingForm("All partners", check,
    grid(field("Periods that end on or before", textInput("last_day", { type: "date", value: endOfLastMonth, required: true }))),
    buttons(h("button", null, "Check all partners"))), result, allStatementsForm(chains, signal), mayEdit ? statementMailsForm(own, chains, signal) : null);
  // The forms work with the last month too.
  offerLastClosed(page, signal).catch(() => null);
}

const confirmationForm = (gap, confirm) => signingForm("Confirm the restored books", confirm,
  h("p", { class: "banner warn" }, `${gap}.`),
  h("ol", null,
    h("li", null, "Repeat this interval's changes to partners, trunks, rates and access. Then apply the trunks to any calls that have arrived meanwhile."),
    h("li", null, "Have its CDRs resent, and then repeat its corrections and erasures."),
    h("li", null, "Remove the journal entries that were made in it from your accounting system: periods and payments get new IDs when you repeat them.")),
  note("After you confirm, close the missing periods again, and then record their payments."),
  buttons(h("button", { class: "primary" }, "Confirm the books")));

/** Return a banner for each different notice, with the partners that it concerns. */
function noticeBanners(rows) {
  const notices = rows.flatMap((row) => row.notices.map((text) => ({ text, partner: row.partner })));
  return [...Map.groupBy(notices, (notice) => notice.text)].map(([text, group]) => {
    const partners = [...new Set(group.map((notice) => notice.partner))].toSorted();
    return h("p", { class: "banner" }, h("strong", null, `Notice for ${partners.join(", ")}:`), " ", text);
  });
}

function reportList(reports, own) {
  const rows = reports.flatMap((report) => report.periods).toSorted((one, other) => Number(other.state === "blocked") - Number(one.state === "blocked"));
  const problems = reports.flatMap((report) => report.problems);
  return [missingBanners(problems), noticeBanners(rows),
    listing("Periods", [["Partner"], ["Period", "long"], ["Amount", "long"], ["State"], ["Obstacles", "long"]], rows.map((row) => [row.partner,
      h("a", { href: `chains/${row.chain}/#/${statementPath(row.partner, row.period)}` }, periodName(row.period)), paymentsText(totalOf(row), own),
      tag(STATES[row.state][0], STATES[row.state][1]), row.obstacles.map((text) => `${capitalised(text)}.`).join(" ") || emptyCell()]), problems.length ? "No period can be closed yet." : "There are no open periods to close.")];
}
