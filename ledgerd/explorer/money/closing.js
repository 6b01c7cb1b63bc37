// Closes the period for all partners: what stops it, the notices, and the amounts.

import { fetchJson } from "../lib/api.js";
import { field, muted, pageHeading } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h, link, resumeFocus, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { readOnlyNote, runForm, signingForm, statusArea } from "../settlement/forms.js";
import { amountsToPay, creditNotes, listing, section, statementPath, tag } from "../settlement/parts.js";
import { readProposals } from "../settlement/reconciliation.js";
import { headlineMoney, periodName, sumAmounts } from "../settlement/settlement_api.js";
import { itemList } from "../settlement/todo.js";
import { allStatementsForm } from "./all_statements.js";
import { buttons, note } from "./book_forms.js";
import { causeList, mergeCauses } from "./causes.js";
import {
  AFTER_INTERRUPTION,
  followJob,
  interruptionText,
  lastJobNote,
  readInterruptedDay,
  readJob,
  startJob,
} from "./closing_job.js";
import { offerLastClosed, selectClosed } from "./ending_days.js";
import { readStatementNumbers } from "./positions.js";
import { statementMailsForm } from "./statement_mails.js";

const STATES = {
  blocked: ["blocked", "bad"],
  ready: ["ready", ""],
  sent: ["awaiting approval", "warn-tag"],
  closed: ["closed", "good"],
};

/**
 * Show the closing of a period in `page`.
 * @param {HTMLElement} page
 * @param {{own: string, partners: string[], chains: any[], mayEdit: boolean, lastDay?: string, gap?: string}} carrier `gap` says what a restore may have lost
 * @param {AbortSignal} signal
 */
export function mountClosing(page, { own, partners, chains, mayEdit, lastDay, gap }, signal) {
  if (gap && mayEdit) {
    const confirm = (_, form) =>
      runForm(form, async () => {
        await fetchJson("v1/books/confirmation", { body: {}, signal });
        mountClosing(page, { own, partners, chains, mayEdit, lastDay }, signal);
      });
    setContent(page, pageHeading("Closing"), confirmationForm(gap, confirm));
    return;
  }
  const result = h("div");
  const statements = allStatementsForm(chains, signal);
  const day = dateInput("last_day", { value: lastDay ?? f.utcDay(new Date().setUTCDate(0)), required: true });
  let check = new AbortController();
  const onsubmit = (event) => {
    event?.preventDefault();
    check.abort();
    check = new AbortController();
    showReports(
      page,
      result,
      { own, partners, lastDay: day.value, statements },
      AbortSignal.any([signal, check.signal]),
    );
  };
  const dayForm = h(
    "form",
    { class: "own inline", "aria-label": "All partners", onsubmit },
    field("Periods that end on or before", day),
    h("button", null, "Check all partners"),
  );
  setContent(
    page,
    h("div", { class: "panel-head" }, pageHeading("Closing"), mayEdit ? dayForm : null),
    mayEdit ? result : readOnlyNote(),
    statements,
    mayEdit ? statementMailsForm(own, chains, signal) : null,
    h(
      "p",
      null,
      link("reconciliation", "Reconciliation"),
      muted(" shows what became of each day's calls. "),
      link("payments", "The journal for finance"),
      muted(" has the closed periods."),
    ),
  );
  // A closing that is running decides which day is shown first, unless the user has been quicker.
  const first = check;
  const offeredDay = day.value;
  const begin = (job) => {
    if (check !== first || signal.aborted) return;
    if (job?.state === "running" && day.value === offeredDay) day.value = job.last_day;
    onsubmit();
  };
  if (mayEdit)
    readJob(signal)
      .catch(() => null)
      .then(begin);
  // The forms work with the last month too.
  offerLastClosed(page, signal).catch(() => null);
}

/** Check the periods of all partners, show the outcome in `result`, and offer to close those that are ready. */
function showReports(page, result, { own, partners, lastDay, statements }, signal) {
  const reports = new Map();
  const findings = h("div");
  const amounts = h("div");
  const progress = h("p", { class: "note", role: "status" });
  const confirmation = h("div");
  const lastJob = h("div");
  const inState = (state) =>
    [...reports.values()].flatMap((report) => report.periods).filter((row) => row.state === state);
  let proposals = [];
  const draw = (numbers = new Map()) => {
    setContent(findings, findingPanels([...reports.values()], proposals));
    setContent(amounts, amountTable([...reports.values()], own, numbers));
  };
  // One request for each partner shows progress, and stays within a proxy's timeout.
  async function preview(names) {
    for (const [done, partner] of names.entries()) {
      progress.textContent = `Checking account ${done + 1} of ${names.length}. Keep this page open.`;
      reports.set(
        partner,
        await fetchJson("v1/books/closing", { body: { last_day: lastDay, partner, is_preview: true }, signal }),
      );
      draw();
    }
    progress.textContent = "";
  }
  async function showJob(job) {
    setContent(confirmation);
    setContent(lastJob);
    const report = await followJob(job, progress, signal);
    for (const partner of job.partners) reports.delete(partner);
    reports.set(job.id, report);
    draw();
    await selectClosed(page, inState("closed"), signal);
    draw(await readStatementNumbers("", signal));
  }
  const close = async () => {
    await runForm(panel, async () =>
      showJob(await startJob(lastDay, [...new Set(inState("ready").map((row) => row.partner))])),
    );
    // With anything left open, the work continues at the list, and otherwise with the statements.
    const isDone = inState("closed").length && !inState("blocked").length && !inState("ready").length;
    resumeFocus(isDone ? statements.querySelector("button") : null, panel.querySelector("h2"));
  };
  const panel = section(`Periods up to ${periodName(lastDay)}`, null, amounts, confirmation, statusArea());
  setContent(result, progress, lastJob, findings, panel);
  runForm(panel, async () => {
    proposals = await readProposals(signal);
    const job = await readJob(signal);
    if (job?.state === "running" && job.last_day === lastDay) {
      await showJob(job);
      await preview(partners.filter((partner) => !job.partners.includes(partner)).toSorted());
    } else {
      const interruptedDay = job ? null : await readInterruptedDay(signal);
      const interruption =
        interruptedDay &&
        h("p", { class: "banner warn" }, `${interruptionText(interruptedDay)}. ${AFTER_INTERRUPTION}`);
      setContent(lastJob, interruption, lastJobNote(job), lastClosedPanel(job, own));
      await preview(partners.toSorted());
      draw();
    }
    if (!inState("ready").length) return;
    setContent(
      confirmation,
      note(
        "A closed period cannot be reopened: later changes appear on the next statement. Partners that run ledgerd are sent their statements for approval.",
      ),
      buttons(
        h("button", { class: "primary", onclick: close }, `Close ${f.plural(inState("ready").length, "period")}`),
      ),
    );
  });
}

const confirmationForm = (gap, confirm) =>
  signingForm(
    "Confirm the restored books",
    confirm,
    h("p", { class: "banner warn" }, `${gap}.`),
    h(
      "ol",
      null,
      h(
        "li",
        null,
        "Repeat this interval's changes to partners, trunks, rates and access. Then apply the trunks to any calls that have arrived meanwhile.",
      ),
      h("li", null, "Have its CDRs resent, and then repeat its corrections and erasures."),
      h(
        "li",
        null,
        "Remove the journal entries that were made in it from your accounting system: periods and payments get new IDs when you repeat them.",
      ),
    ),
    note("After you confirm, close the missing periods again, and then record their payments."),
    buttons(h("button", { class: "primary" }, "Confirm the books")),
  );

function findingPanels(reports, proposals) {
  const causes = mergeCauses(reports);
  const obstacles = causes.filter((cause) => cause.stops_closing);
  const notices = causes.filter((cause) => !cause.stops_closing);
  const problems = new Set(reports.flatMap((report) => report.problems).map(({ chain, text }) => `${chain}: ${text}.`));
  return [
    problems.size
      ? section(
          "Periods may be missing from the list",
          null,
          itemList([...problems].map((title) => ({ kind: "Warning", title, href: "#/", action: "Review" }))),
        )
      : null,
    obstacles.length
      ? section(
          "What stops the closing",
          obstacles.every(({ kind }) => kind === "waiting")
            ? null
            : muted("To close a period regardless, open it below"),
          causeList(obstacles, proposals),
        )
      : null,
    notices.length ? section("Notices", muted("These do not stop the closing"), causeList(notices, proposals)) : null,
  ];
}

function amountTable(reports, own, numbers) {
  const periods = reports
    .flatMap((report) => report.periods)
    .toSorted((a, b) => Number(a.partner > b.partner) - Number(a.partner < b.partner));
  const cells = (payments) =>
    [payments.filter(({ to }) => to === own), payments.filter(({ to }) => to !== own)].map((side) =>
      [...Map.groupBy(side, (payment) => payment.currency)].map(([currency, parts]) =>
        h("div", null, headlineMoney(sumAmounts(parts.map((part) => part.amount)), currency)),
      ),
    );
  const rows = periods.map((row) => [
    displayName(row.partner),
    h("a", { href: `chains/${row.chain}/#/${statementPath(row.partner, row.period)}` }, periodName(row.period)),
    [tag(STATES[row.state][0], STATES[row.state][1]), creditNotes(row)],
    numbers.get(`${row.partner} ${row.period}`),
    ...cells(amountsToPay(row)),
  ]);
  const totals = [...Map.groupBy(periods.flatMap(amountsToPay), (payment) => payment.currency)].map(
    ([currency, payments]) =>
      [`Total in ${currency}`, "", "", "", ...cells(payments)].map((cell) => h("strong", null, cell)),
  );
  return listing(
    "Periods",
    [
      ["Partner", "long"],
      ["Period", "long"],
      ["State"],
      [numbers.size ? "Statement" : ""],
      ["Owed to you", "n"],
      ["You owe", "n"],
    ],
    [...rows, ...totals],
    reports.some((report) => report.problems.length)
      ? "No period can be closed yet."
      : "There are no open periods to close.",
  );
}

/** Return the periods that the last job closed, for a user who had left the page; null if there are none. */
function lastClosedPanel(job, own) {
  const periods = job?.report?.periods.filter((row) => row.state !== "blocked") ?? [];
  if (!periods.length) return null;
  const summary = `The last closing up to ${periodName(job.last_day)} closed ${f.plural(periods.length, "period")}`;
  const table = h("div");
  const ontoggle = () => setContent(table, amountTable([{ periods, problems: [] }], own, new Map()));
  return h("details", { class: "note", ontoggle }, h("summary", null, summary), table);
}
