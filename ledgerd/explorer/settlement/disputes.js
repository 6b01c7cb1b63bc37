// Disputes with partners: the list, and each dispute with its calls, its history and the form to answer it.

import { viewUrl } from "../lib/api.js";
import { downloadButton, emptyCell, field, muted, pageHeading } from "../lib/components.js";
import { ask, h, link, setContent, table, update } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName, withDisplayNames } from "../lib/service_menu.js";
import {
  errorText,
  headlineAmount,
  headlineMoney,
  isZero,
  money,
  periodName,
  refreshRegularly,
  requestFile,
  requestSettlement,
  signedMoney,
  sumAmounts,
} from "./settlement_api.js";
import { commentField, readOnlyNote, signingForm, submitForm, textInput } from "./forms.js";
import { settlementPage } from "./frame.js";
import { capitalised, section, signer, statementPath, tag } from "./parts.js";

const STAGES = {
  waiting: "awaiting response",
  rejected: "rejected",
  referred: "in arbitration",
  accepted: "accepted",
  dropped: "dropped",
  withdrawn: "withdrawn",
  decided: "decided",
};
const STEP_VERBS = {
  open: "claims",
  accept: "accepts",
  reject: "rejects the claim",
  counter: "offers",
  withdraw: "withdraws the claim",
  refer: "refers " + "the dispute to the arbiter",
  decide: "submits the award",
};
const ANSWERS = {
  accept: "Accept",
  reject: "Reject",
  counter: "Make an offer",
  withdraw: "Withdraw",
  refer: "Refer to the arbiter",
};
const ENDED_STAGES = new Set(["accepted", "dropped", "withdrawn", "decided"]);

/** Return the period from one day to another, in a form that the API accepts. */
export function periodOf({ first_day: first, last_day: last }) {
  if (first === last) return first;
  const isMonth =
    first.endsWith("-01") &&
    first.slice(0, 7) === last.slice(0, 7) &&
    f.utcDay(Date.parse(last) + 86_400_000).endsWith("-01");
  return isMonth ? first.slice(0, 7) : `${first}..${last}`;
}

/** Return whether the partner waits for us. After a rejection we may still accept, but have answered. */
export const mustAnswer = (dispute) => dispute.stage === "waiting" && dispute.turn.includes("accept");

/** Return whether the partner rejected our claim or offer. */
export const isRefused = (dispute) => dispute.stage === "rejected" && !dispute.turn.includes("accept");

export function rejectionText(dispute) {
  const what = dispute.opened_by === dispute.partner ? "offer" : "claim";
  return `${displayName(dispute.partner)} rejected your ${what} of ${headlineMoney(dispute.standing ?? dispute.claimed ?? "0", dispute.currency)}`;
}

const stageTag = (dispute) =>
  mustAnswer(dispute)
    ? tag("response required", "warn-tag")
    : tag(STAGES[dispute.stage], isRefused(dispute) ? "warn-tag" : dispute.stage === "accepted" ? "good" : "");

export function disputesTable(disputes) {
  const amount = (value, dispute) => (value === null ? emptyCell() : money(value, dispute.currency));
  return table(
    "Disputes",
    [
      ["Opened, UTC"],
      ["Partner"],
      ["Claimed by"],
      ["Reason"],
      ["Period"],
      ["Claimed", "n"],
      ["Result", "n"],
      ["Deadline, UTC"],
      ["State"],
    ],
    disputes.map((dispute) => [
      link(`settlement/dispute/${dispute.id}`, f.utcHour(dispute.course[0]?.time_ms ?? 0)),
      displayName(dispute.partner),
      dispute.opened_by === dispute.partner ? displayName(dispute.partner) : "you",
      dispute.reason,
      dispute.first_day ? periodName(periodOf(dispute)) : emptyCell(),
      amount(dispute.claimed, dispute),
      amount(dispute.result, dispute),
      dispute.due_ms ? f.utcHour(dispute.due_ms) : emptyCell(),
      stageTag(dispute),
    ]),
    { hidden: true },
  );
}

export const showDisputes = settlementPage("Disputes", async (page, { session }, signal) => {
  const list = h("div");
  const load = async () => {
    const { disputes } = await requestSettlement("/disputes", { signal });
    update(list, disputes.length ? disputesTable(disputes) : h("p", { class: "empty-note" }, "No disputes."));
  };
  setContent(
    page,
    pageHeading("Disputes"),
    section("All disputes", session.maySign ? link("settlement/open", "Open a dispute") : null, list),
  );
  await load();
  refreshRegularly(signal, () => load().catch(() => {}));
  return "Disputes";
});

/** Show one dispute, and update it when the other side acts. */
export const showDispute = settlementPage("Disputes", async (page, { id, session }, signal) => {
  const request = async () => {
    const { disputes, reasons } = await requestSettlement("/disputes", { signal });
    return { dispute: disputes.find((candidate) => candidate.id === id), reasons };
  };
  const { dispute: first, reasons } = await request();
  if (!first) {
    setContent(page, pageHeading("Dispute"), h("p", { class: "panel empty-note" }, "Dispute not found."));
    return "Dispute";
  }
  const [summary, answers] = [h("div"), h("div")];
  let steps = 0;
  let neverBilled = null;
  // The period may have been agreed since the page was opened.
  const readNeverBilled = async () => {
    const found = await requestSettlement(`/disputes/${id}/calls`, { signal }).catch(() => null);
    neverBilled = found?.never_billed ?? neverBilled;
    return neverBilled;
  };
  const draw = (dispute) => {
    // A response that was on its way while the user answered is out of date.
    if (dispute.course.length < steps) return;
    steps = dispute.course.length;
    update(summary, summaryView(dispute, reasons, neverBilled));
    // The user may be typing: the form is replaced only if other answers or amounts apply.
    const turn = [...dispute.turn, dispute.standing, dispute.stage].join();
    if (answers.dataset.turn === turn) return;
    answers.dataset.turn = turn;
    setContent(answers, answerForm(dispute, session, draw, readNeverBilled));
  };
  const calls = await requestSettlement(`/disputes/${id}/calls`, { signal }).then(
    (found) => {
      neverBilled = found.never_billed;
      return callsPanel(found, first);
    },
    (error) =>
      h(
        "p",
        { class: "banner warn", role: "alert" },
        `The calls in this dispute could not be loaded. ${errorText(error)}`,
      ),
  );
  setContent(
    page,
    pageHeading(`Dispute with ${displayName(first.partner)}`),
    summary,
    answers,
    calls,
    session.maySign
      ? h(
          "p",
          { class: "downloads" },
          downloadButton("Download the evidence", `evidence-${id.slice(0, 8)}.json`, () =>
            requestFile(`/disputes/${id}/evidence`),
          ),
          muted(
            " Contains everything an arbiter needs, including receipts for both carriers' records. The file includes " +
              "encryption keys, so share it only with the arbiter.",
          ),
        )
      : null,
  );
  draw(first);
  refreshRegularly(signal, async () => {
    const found = await request().catch(() => null);
    if (found?.dispute && !signal.aborted) draw(found.dispute);
  });
  return `Dispute with ${displayName(first.partner)}`;
});

/** Return what a result changes on a later statement, if the agreed one has not billed all of the difference. */
function billingText({ opened_by: opener, partner, currency }, result, neverBilled) {
  if (!neverBilled || isZero(neverBilled) || neverBilled.startsWith("-")) return "";
  const change = sumAmounts([result, `-${neverBilled}`]);
  const claimant = opener === partner ? displayName(partner) : "you";
  const effect = isZero(change)
    ? "has nothing to credit"
    : `${change.startsWith("-") ? "bills" : "credits"} ${claimant} ${money(change.replace("-", ""), currency)}`;
  return `The agreed statement never billed ${money(neverBilled, currency)} of the difference, so a later statement ${effect}.`;
}

const recordsText = ({ opened_by: opener, partner, calls }) =>
  calls
    ? `Unless they are claimed again, the calls are billed according to ${opener === partner ? "your" : `${displayName(partner)}'s`} records.`
    : "";
const sentences = (...texts) => texts.filter(Boolean).join(" ");

/** Return the links between a lower offer and the claim that it replaces, and what an ended dispute bills. */
function outcomeNotes(dispute, neverBilled) {
  const other = (id) => link(`settlement/dispute/${id}`, `dispute ${id.slice(0, 8)}`);
  const hasLapsed = ["withdrawn", "dropped"].includes(dispute.stage);
  const billing =
    dispute.result === null || dispute.replaced_by
      ? ""
      : sentences(hasLapsed && recordsText(dispute), billingText(dispute, dispute.result, neverBilled));
  return [
    dispute.replaces && ["This lower offer replaces ", other(dispute.replaces), "."],
    dispute.replaced_by && ["This claim was replaced by a lower offer: ", other(dispute.replaced_by), "."],
    billing,
  ]
    .filter(Boolean)
    .map((content) => h("p", { class: "banner" }, content));
}

function summaryView(dispute, reasons, neverBilled) {
  const { currency, partner, due_ms: due, course } = dispute;
  const isOurs = dispute.opened_by !== partner;
  const figure = (title, value, note) =>
    h(
      "div",
      null,
      h("h2", null, title),
      h(
        "p",
        { class: "value" },
        value === null ? "–" : [headlineAmount(value, currency), h("span", { class: "unit" }, ` ${currency}`)],
      ),
      h("p", { class: "note" }, note),
    );
  const isPartlyBilled = Boolean(billingText(dispute, "0", neverBilled));
  const amountOf = (step) => step.amount ?? (step.step === "accept" ? dispute.result : null);
  return [
    h(
      "p",
      { class: "lead" },
      stageTag(dispute),
      ` ${isOurs ? "You claim" : `${displayName(partner)} claims`}: ${reasons[dispute.reason] ?? dispute.reason}`,
      dispute.first_day
        ? [". Period: ", link(statementPath(partner, periodOf(dispute)), periodName(periodOf(dispute)))]
        : null,
    ),
    h(
      "section",
      { class: "panel bill", "aria-label": "Amounts" },
      figure("Claimed", dispute.claimed, dispute.calls ? f.plural(dispute.calls, "call") : "no individual calls"),
      figure(
        "Last offer",
        dispute.standing,
        `by ${displayName(course.findLast((step) => ["open", "counter"].includes(step.step))?.by ?? "nobody")}`,
      ),
      figure(
        "Result",
        dispute.result,
        dispute.result === null
          ? "still open"
          : `${isPartlyBilled ? "awarded" : "credited"} to ${isOurs ? "you" : displayName(partner)}`,
      ),
    ),
    outcomeNotes(dispute, neverBilled),
    section(
      "History",
      muted(`Dispute ${dispute.id.slice(0, 8)}`),
      h(
        "ol",
        { class: "course" },
        course.map((step) =>
          h(
            "li",
            null,
            h(
              "p",
              null,
              signer(step.by, step.actor),
              ` ${STEP_VERBS[step.step] ?? step.step}`,
              amountOf(step) === null ? null : [" ", h("strong", null, money(amountOf(step), currency))],
              muted(` · ${f.utcSecond(step.time_ms)} UTC`),
            ),
            step.words ? h("blockquote", null, step.words) : null,
          ),
        ),
      ),
      due
        ? h(
            "p",
            { class: "note" },
            `If ${dispute.stage === "rejected" ? "neither carrier acts" : "there is no response"} by ${f.utcSecond(due)} UTC, the claim will be ${dispute.unanswered}.`,
          )
        : null,
    ),
  ];
}

function callsPanel({ calls, total, doubtful }, { partner, opened_by: opener, currency, calls: claimed }) {
  if (!claimed) return null;
  const side = (seconds, price) =>
    seconds === null ? muted("no record") : `${f.count(seconds)}\u00a0s, ${money(price, "")}`;
  return section(
    "Calls in this dispute",
    calls.length < claimed ? muted(`${f.count(calls.length)} of ${f.count(claimed)} shown`) : null,
    doubtful
      ? h(
          "p",
          { class: "banner warn" },
          `For ${f.count(doubtful)} of ${f.plural(total, "call")}, the claim ` +
            "does not match your own data. These calls are listed first.",
        )
      : null,
    table(
      "Calls in this dispute",
      [
        ["Start, UTC"],
        ["Direction"],
        ["Destination", "long"],
        ["Yours", "n"],
        ["Theirs", "n"],
        [`Claimed by ${opener === partner ? displayName(partner) : "you"}`, "n"],
      ],
      calls.map((call) => [
        call.start
          ? link(`settlement/call/${call.record_ours ?? call.record_theirs}`, f.utcSecond(Date.parse(call.start)))
          : emptyCell(),
        call.direction,
        [
          call.destination || emptyCell(),
          call.doubt ? h("span", { class: "second warn" }, capitalised(call.doubt)) : null,
        ],
        side(call.seconds_ours, call.price_ours),
        side(call.seconds_theirs, call.price_theirs),
        signedMoney(call.gain, currency),
      ]),
      { hidden: true },
    ),
    calls.length < claimed
      ? h(
          "p",
          { class: "note" },
          h("a", { href: viewUrl("settlement", { period: "latest", partner }) }, "All calls that differ"),
        )
      : null,
  );
}

function answerForm(dispute, session, done, readNeverBilled) {
  if (ENDED_STAGES.has(dispute.stage)) return null;
  const steps = dispute.turn.filter((step) => ANSWERS[step]);
  const situation = isRefused(dispute)
    ? `${rejectionText(dispute)}.`
    : dispute.stage === "rejected"
      ? "You have rejected this amount. No further response is required."
      : withDisplayNames(`Waiting for ${dispute.stage === "referred" ? "the arbiter" : dispute.partner}.`);
  if (!steps.length) return h("p", { class: "panel empty-note" }, situation);
  if (!session.maySign) return readOnlyNote();
  // The request names the amount on the button, so the service refuses it if there is a newer offer.
  const shown = dispute.standing ?? "0";
  const label = (step) =>
    step === "accept"
      ? `Accept ${money(shown, dispute.currency)}`
      : step === "counter" && isRefused(dispute)
        ? "Make a lower offer"
        : ANSWERS[step];
  const claimant = dispute.opened_by === dispute.partner ? displayName(dispute.partner) : "you";
  const questionFor = async (step) => {
    if (step === "counter")
      return isRefused(dispute)
        ? "Your claim will be withdrawn, and replaced by this lower one for the same calls."
        : "";
    if (step !== "accept" && step !== "withdraw") return "";
    const billing = billingText(dispute, step === "accept" ? shown : "0", await readNeverBilled());
    return step === "accept"
      ? sentences(
          `${money(shown, dispute.currency)} will be ${billing ? "awarded" : "credited"} to ${claimant}.`,
          billing,
          "This closes the dispute.",
        )
      : sentences("Withdrawing your claim closes the dispute.", recordsText(dispute), billing);
  };
  const take = async (step) => {
    const body = {
      step,
      words: form.elements.words.value,
      amount: step === "counter" ? form.elements.amount.value : step === "accept" ? shown : "",
    };
    const question = await questionFor(step);
    if (!question || (await ask(question, label(step))))
      submitForm(form, `/disputes/${dispute.id}`, body, (answered) => {
        if (answered.id === dispute.id) done(answered);
        else location.hash = `#/settlement/dispute/${answered.id}`;
      });
  };
  // The Enter key in the offer field makes the offer; it never accepts the other side's.
  const form = signingForm(
    mustAnswer(dispute) ? "Your response" : situation,
    () => steps.includes("counter") && take("counter"),
    h(
      "div",
      { class: "answer-fields" },
      commentField(),
      steps.includes("counter")
        ? field(`Your offer, ${dispute.currency}`, textInput("amount", { inputmode: "decimal" }))
        : null,
    ),
    h(
      "p",
      { class: "filter-end" },
      steps.map((step) =>
        h(
          "button",
          { type: "button", onclick: () => take(step), class: step === "accept" ? "primary" : null },
          label(step),
        ),
      ),
    ),
  );
  return form;
}
