// Corrections of records, and credit and debit notes: the lists, the forms that make them, and a page for each.

import { viewUrl } from "../lib/api.js";
import { emptyCell, field, muted, pageHeading } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { ask, factList, h, link, notify, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { allows } from "../lib/navigation.js";
import { displayName } from "../lib/service_menu.js";
import { reloadPage } from "../lib/sign_in.js";
import { money, periodName, refreshRegularly, requestSettlement } from "./settlement_api.js";
import { periodOf } from "./disputes.js";
import { OTHER_PARTNERS, changesText, strandedText } from "./earlier_calls.js";
import {
  commentField,
  lastMonths,
  partnerAndPeriodFields,
  readOnlyNote,
  readUpload,
  select,
  signingForm,
  submitForm,
  textInput,
} from "./forms.js";
import { settlementPage } from "./frame.js";
import {
  asSentence,
  listing,
  paymentText,
  problemBanners,
  section,
  signatureList,
  signer,
  statementPath,
  tag,
  utcMinute,
} from "./parts.js";

const KINDS = {
  correct: "Duration corrected",
  withdraw: "Withdrawn",
  reassign: "Assigned to this account",
  redirect: "Trunk corrected",
};
const SHIFT_STATES = {
  waiting: "This shift applies once the other carrier's settlement service confirms it, usually within seconds.",
  expired:
    "This shift does not apply, because the other carrier's settlement service did not confirm it within 7 days.",
};
const DISPUTE_REASONS = { correct: "duration", shift: "time-zone" };
const NOTE_TAGS = { proposed: "warn-tag", accepted: "good" };
/** Number of past months that a note can be made for, even if the ledger has no calls in them. */
const NOTE_MONTHS = 24;

const shiftTag = ({ shift }) => (shift && shift.state !== "applied" ? [" ", tag(shift.state, "warn-tag")] : null);
const noteTag = (note) => tag(note.turn.includes("accept") ? "response required" : note.state, NOTE_TAGS[note.state]);

export const showCorrections = settlementPage("Corrections", async (page, { query, session }, signal) => {
  const { accounts, problems } = await requestSettlement("/accounts", { signal });
  const notes = accounts.flatMap((account) => account.notes);
  const corrections = accounts.flatMap((account) => account.corrections).toSorted((a, b) => b.height - a.height);
  const title = allows("propose") ? "Corrections and notes" : "Corrections";
  const forms = [correctionsForm, ...(allows("propose") ? [noteForm] : []), shiftForm, rerouteForm];
  setContent(
    page,
    pageHeading(title),
    problemBanners(problems),
    section(
      "Corrections",
      null,
      listing(
        "Corrections",
        [["Change"], ["Partner"], ["Made by"], ["Call dates"], ["Records", "n"], ["Reason", "long"]],
        corrections.map((row) => [
          [link(`settlement/correction/${row.id}`, row.shift?.text ?? KINDS[row.kind]), shiftTag(row)],
          row.partner,
          signer(row.made_by, row.actor),
          periodName(periodOf(row)),
          row.shift ? "all" : f.count(row.records.length),
          row.reason,
        ]),
        "No records have been corrected.",
      ),
    ),
    allows("propose")
      ? section(
          "Credit and debit notes",
          null,
          listing(
            "Credit and debit notes",
            [["Amount"], ["Period"], ["Proposed by"], ["Reason", "long"], ["State"]],
            notes.map((note) => [
              link(`settlement/note/${note.id}`, asSentence(paymentText(note.payment, session.member_id))),
              periodName(note.period),
              note.proposed_by,
              note.words || emptyCell(),
              noteTag(note),
            ]),
            "No credit or debit notes.",
          ),
        )
      : null,
    !session.maySign
      ? readOnlyNote()
      : accounts.length
        ? h(
            "div",
            { class: "grid two" },
            forms.map((form) => form(accounts, query)),
          )
        : null,
  );
  return title;
});

const openCorrection = ([correction]) => {
  location.hash = `#/settlement/correction/${correction.id}`;
};
const submitVerb = () => (allows("dispute") ? "Send" : "Save");
const kindField = () =>
  field(
    "Change",
    select("kind", [
      ["correct", "Correct the duration"],
      ["withdraw", "Withdraw"],
    ]),
  );

function correctionsForm(accounts, query) {
  const send = ({ file, ...values }, form) =>
    submitForm(
      form,
      "/corrections",
      readUpload(file).then((upload) => ({ ...values, file: upload })),
      openCorrection,
    );
  return signingForm(
    "Correct your records",
    send,
    h("div", { class: "fields-grid" }, partnerAndPeriodFields(accounts, query), kindField()),
    h(
      "div",
      { class: "answer-fields" },
      field("File of calls (CSV or Excel)", h("input", { type: "file", name: "file", required: true })),
    ),
    h(
      "p",
      { class: "note" },
      `The file must have one row per call and a "record" or "call_id" column. To correct ` +
        `durations, add a "seconds" column. You can also correct a single call on that call's page.`,
    ),
    h("div", { class: "answer-fields" }, commentField("Reason for the correction", { name: "reason", required: true })),
    h("p", { class: "filter-end" }, h("button", { class: "primary" }, `${submitVerb()} the corrections`)),
  );
}

function shiftForm(accounts, query) {
  const send = (values, form) => submitForm(form, "/corrections", { ...values, kind: "shift" }, openCorrection);
  const limit = (label, name) => field(label, dateInput(name, { unit: "minute" }));
  return signingForm(
    "Shift your times",
    send,
    h(
      "p",
      { class: "note" },
      "Use this if your CDRs had the wrong time zone. If your times are an hour ahead, enter -1h. " +
        "The shift applies to the calls recorded so far, and replaces any earlier shift of them; 0 undoes it.",
    ),
    h(
      "div",
      { class: "fields-grid" },
      partnerAndPeriodFields(accounts, query),
      field("Time to add", textInput("shift", { required: true, placeholder: "e.g. -1h or +5h30m" })),
    ),
    h(
      "details",
      null,
      h("summary", null, "Shift only part of the period"),
      h(
        "div",
        { class: "fields-grid" },
        limit("From (as recorded, UTC)", "since"),
        limit("Until (as recorded, UTC)", "until"),
      ),
    ),
    h("div", { class: "answer-fields" }, commentField("Reason for the shift", { name: "reason", required: true })),
    h("p", { class: "filter-end" }, h("button", { class: "primary" }, "Shift the times")),
  );
}

const rerouteQuestion = ({ partner, period }, preview) =>
  `Apply your current trunks to the calls with ${partner} in ${periodName(period)}? This ${changesText(preview)}. ${strandedText(preview)} ${allows("dispute") ? "" : OTHER_PARTNERS}`;

function rerouteForm(accounts, query) {
  const send = async (values, form) => {
    /** @type {any[]} */
    let [preview, result] = [];
    await submitForm(form, "/corrections/reroute", { ...values, is_preview: true }, (answer) => {
      preview = answer;
    });
    if (!preview || !(await ask(rerouteQuestion(values, preview), "Apply the trunks"))) return;
    await submitForm(form, "/corrections/reroute", values, (answer) => {
      result = answer;
    });
    if (result?.stranded.length) await notify(`The trunks were applied. ${strandedText(result)}`);
    if (result) openCorrection(result.corrections);
  };
  return signingForm(
    "Apply your current trunks",
    send,
    h(
      "p",
      { class: "note" },
      "A call keeps the partner and direction that it had when it arrived. After correcting a trunk, use this to change " +
        "earlier calls. Calls that now belong to another partner are withdrawn and passed on. You will see how many calls change before you sign.",
    ),
    h("div", { class: "fields-grid" }, partnerAndPeriodFields(accounts, { ...query, periods: lastMonths() })),
    h("div", { class: "answer-fields" }, commentField("Reason for the change", { name: "reason", required: true })),
    h("p", { class: "filter-end" }, h("button", { class: "primary" }, "Apply the trunks")),
  );
}

/** Return the form that corrects or withdraws our record of one call. */
export function callCorrectionForm(call) {
  const seconds = textInput("seconds", { type: "number", min: 0, step: 1, required: true, value: call.seconds_ours });
  const kind = kindField();
  kind.addEventListener("change", ({ target }) => {
    seconds.disabled = target.value === "withdraw";
  });
  // The account's time zone or the partner's clock may put the call on a neighbouring day.
  const [first, last] = [-1, 1].map((days) => f.utcDay(Date.parse(call.start) + days * 86_400_000));
  const send = (values, form) =>
    submitForm(
      form,
      "/corrections",
      {
        partner: call.partner,
        period: `${first}..${last}`,
        kind: values.kind,
        reason: values.reason,
        changes: [{ record: call.record_ours, seconds: seconds.disabled ? null : Number(values.seconds) }],
      },
      openCorrection,
    );
  return signingForm(
    "Correct your record",
    send,
    h("div", { class: "fields-grid" }, kind, field("Duration, seconds", seconds)),
    h("div", { class: "answer-fields" }, commentField("Reason for the correction", { name: "reason", required: true })),
    h(
      "p",
      { class: "filter-end" },
      h("button", null, `${submitVerb()} the correction`),
      muted(
        "The original record stays on the ledger.",
        allows("dispute") ? ` ${call.partner} will see the correction and can dispute it.` : null,
      ),
    ),
  );
}

function noteForm(accounts, query) {
  const periods = lastMonths(NOTE_MONTHS);
  const send = (values, form) =>
    submitForm(form, "/notes", { ...values, currency: values.currency.trim().toUpperCase() }, async (note) => {
      for (const warning of note.warnings ?? []) await notify(warning);
      location.hash = `#/settlement/note/${note.id}`;
    });
  return signingForm(
    "Propose a note",
    send,
    h(
      "div",
      { class: "fields-grid" },
      partnerAndPeriodFields(accounts, { ...query, periods }),
      field(
        "Type",
        select("kind", [
          ["credit", "Credit note (you owe the partner)"],
          ["debit", "Debit note (the partner owes you)"],
        ]),
      ),
      field("Amount", textInput("amount", { inputmode: "decimal", required: true })),
      field("Currency", textInput("currency", { maxlength: 3, placeholder: "as agreed" })),
    ),
    h("div", { class: "answer-fields" }, commentField("Reason for the note", { required: true })),
    h(
      "p",
      { class: "filter-end" },
      h("button", { class: "primary" }, "Propose the note"),
      muted("Once the partner " + "accepts the note, it will appear on the next statement."),
    ),
  );
}

async function findInAccounts(list, id, signal) {
  const { accounts } = await requestSettlement("/accounts", { signal });
  return accounts.flatMap((account) => account[list]).find((item) => item.id === id);
}

function notFound(page, title) {
  setContent(page, pageHeading(title), h("p", { class: "panel empty-note" }, `${title} not found.`));
  return title;
}

export const showCorrection = settlementPage("Corrections", async (page, { id, session }, signal) => {
  const correction = await findInAccounts("corrections", id, signal);
  if (!correction) return notFound(page, "Correction");
  const { partner, records, shift, made_by: maker } = correction;
  const { calls } = await requestSettlement(`/corrections/${partner}/${id}/calls`, { signal });
  const seconds = (value) => (value === null ? muted("no record") : `${f.count(value)}\u00a0s`);
  const price = (value, call) => (value === null ? emptyCell() : money(value, call.currency));
  const dispute =
    maker === partner && session.maySign
      ? h(
          "a",
          {
            href: viewUrl("settlement/open", {
              partner,
              period: periodOf(correction),
              reason: DISPUTE_REASONS[correction.kind] ?? "volume",
            }),
          },
          "Open a dispute",
        )
      : null;
  setContent(
    page,
    pageHeading(`Correction by ${displayName(maker)}`),
    shift && shift.state !== "applied"
      ? h("p", { class: "banner warn", role: "status" }, SHIFT_STATES[shift.state])
      : null,
    section(
      "Details",
      dispute,
      factList(
        ["Change", shift?.text ?? `${KINDS[correction.kind]}: ${f.plural(records.length, "record")}`],
        [
          "Calls",
          shift
            ? h(
                "a",
                {
                  href: viewUrl("settlement", {
                    partner,
                    period:
                      correction.first_day === correction.last_day
                        ? correction.first_day
                        : correction.last_day.slice(0, 7),
                  }),
                },
                `Recorded from ${utcMinute(shift.from_ms)} until ${utcMinute(shift.until_ms)}`,
              )
            : null,
        ],
        ["Account", partner],
        ["Reason", correction.reason],
        [
          "Signed by",
          [signer(maker, correction.actor), correction.time_ms ? muted(` · ${utcMinute(correction.time_ms)}`) : null],
        ],
        ["Block", link(`block/${correction.height}`, f.count(correction.height))],
      ),
    ),
    shift
      ? null
      : section(
          "Calls after the correction",
          null,
          listing(
            "Corrected calls",
            [
              ["Start, UTC"],
              ["Destination", "long"],
              ["Yours", "n"],
              ["Theirs", "n"],
              ["Your price", "n"],
              ["Their price", "n"],
            ],
            calls.map((call) => [
              link(`settlement/call/${call.record_ours ?? call.record_theirs}`, f.utcSecond(Date.parse(call.start))),
              call.destination || emptyCell(),
              seconds(call.seconds_ours),
              seconds(call.seconds_theirs),
              price(call.price_ours, call),
              price(call.price_theirs, call),
            ]),
            "These calls are no longer in the account.",
          ),
          h(
            "details",
            null,
            h("summary", null, "Original records"),
            h(
              "ul",
              { class: "names" },
              records.map((record) =>
                h("li", null, link(`record/${record}`, h("code", null, `${record.slice(0, 8)}…${record.slice(64)}`))),
              ),
            ),
          ),
        ),
  );
  if (shift?.state === "waiting") {
    refreshRegularly(signal, async () => {
      const current = await findInAccounts("corrections", id, signal).catch(() => correction);
      if (!signal.aborted && current.shift.state !== "waiting") reloadPage();
    });
  }
  return `Correction by ${displayName(maker)}`;
});

export const showNote = settlementPage("Corrections", async (page, { id, session }, signal) => {
  const draw = (note) => {
    const { payment, partner, period } = note;
    const amount = money(payment.amount, payment.currency);
    const labels = { accept: `Accept ${amount}`, reject: "Reject", withdraw: "Withdraw" };
    const take = async (step) => {
      if (
        step !== "accept" ||
        (await ask(
          `On the next statement, ${paymentText(payment, session.member_id)}. This cannot be undone.`,
          labels.accept,
        ))
      ) {
        submitForm(form, `/notes/${partner}/${id}`, { step, amount: payment.amount }, draw);
      }
    };
    const form = signingForm(
      note.turn.includes("accept") ? "Your response" : `Waiting for ${partner}`,
      () => {},
      h(
        "p",
        { class: "filter-end" },
        note.turn.map((step) =>
          h(
            "button",
            { type: "button", class: step === "accept" ? "primary" : null, onclick: () => take(step) },
            labels[step],
          ),
        ),
      ),
    );
    setContent(
      page,
      pageHeading(
        `${payment.pays === note.proposed_by ? "Credit" : "Debit"} note from ${displayName(note.proposed_by)}`,
      ),
      h(
        "p",
        { class: "lead" },
        noteTag(note),
        ` ${asSentence(paymentText(payment, session.member_id))}. Period: `,
        link(statementPath(partner, period), periodName(period)),
      ),
      section("History", null, h("p", { class: "quote" }, note.words), signatureList(note.signatures, amount)),
      !note.turn.length ? null : session.maySign ? form : readOnlyNote(),
    );
  };
  const note = await findInAccounts("notes", id, signal);
  if (!note) return notFound(page, "Note");
  draw(note);
  return "Note";
});
