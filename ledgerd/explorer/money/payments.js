// Agreed periods with their due dates, the payments for them, payment terms, balances on a day, and the journal.

import { fetchJson, queryString, viewUrl } from "../lib/api.js";
import { choiceLinks, emptyCell, field, pageHeading } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { readOnlyNote, runForm, select, signingForm, textInput } from "../settlement/forms.js";
import { longListing, section, tag, utcMinute } from "../settlement/parts.js";
import { headlineMoney, periodName, sumAmounts } from "../settlement/settlement_api.js";
import { balancesForm } from "./ageing.js";
import {
  amountField,
  buttons,
  dateField,
  doneBanner,
  grid,
  newRequestId,
  note,
  openForm,
  reversalButton,
  rowButton,
  saveOrCancel,
  textField,
} from "./book_forms.js";
import { CREDIT_PATH, creditForm, creditPanel } from "./credit_limits.js";
import { paymentText, recordPayment } from "./entry_forms.js";
import { accountNamesForm, journalForm } from "./journal.js";
import { termStartField, termStartSelect } from "./payment_terms.js";
import { missingBanners, owingText, periodNames } from "./positions.js";

const STATES = { paid: "good", unpaid: "", overdue: "bad" };

/**
 * Show the payments with one partner or all in `page`.
 * @param {HTMLElement} page
 * @param {{partner: string, mayEdit: boolean}} choice
 * @param {AbortSignal} signal
 */
export async function mountPayments(page, { partner, mayEdit }, signal) {
  const editor = h("div");
  const edit = (form) => openForm(editor, form);
  async function draw(message = "") {
    const books = await fetchJson(`v1/payments${queryString({ partner })}`, { signal });
    const credit = await fetchJson(CREDIT_PATH, { signal });
    setContent(editor);
    setContent(
      page,
      pageHeading("Payments", partner ? ` with ${displayName(partner)}` : ""),
      partner
        ? h(
            "div",
            { class: "tools" },
            choiceLinks("Partner", [
              [displayName(partner), location.hash, true],
              ["All partners", "#/payments", false],
            ]),
            h("a", { href: viewUrl("account", { partner }) }, "Statement of account"),
          )
        : null,
      missingBanners(books.problems),
      doneBanner(message),
      editor,
      periodsPanel(books.periods, mayEdit && ((period) => edit(paymentForm(period, draw)))),
      unstatedPanel(books.unstated),
      onAccountPanel(books.on_account),
      creditPanel(credit.accounts.filter((account) => !partner || account.partner === partner)),
      paymentsPanel(
        books.payments,
        mayEdit &&
          ((payment) =>
            reversalButton(
              { id: payment.id, noun: "payment", text: paymentText(payment), paidOn: payment.date },
              draw,
            )),
      ),
      balancesForm(),
      journalForm(books.problems.length > 0, mayEdit && (async () => edit(await accountNamesForm(partner, draw)))),
      mayEdit ? [termsForm(books, draw, edit), creditForm(Object.keys(books.term_days), draw)] : readOnlyNote(),
    );
    /** @type {HTMLElement | null} */ (page.querySelector(".done"))?.focus();
  }
  await draw();
}

function periodsPanel(periods, onRecord) {
  const unpaidFirst = [
    ...periods.filter((row) => row.state !== "paid").reverse(),
    ...periods.filter((row) => row.state === "paid"),
  ];
  return section(
    "Agreed periods",
    null,
    longListing(
      "Agreed and closed periods",
      [
        ["Partner", "long"],
        ["Period", "long"],
        ["Due"],
        ["Amount", "n"],
        ["Paid", "n long"],
        ["Outstanding", "long"],
        [""],
      ],
      unpaidFirst.map((row) => [
        h("a", { href: viewUrl("payments", { partner: row.partner }) }, displayName(row.partner)),
        [periodName(row.period), h("span", { class: "second" }, row.statement)],
        [row.due_date, " ", tag(row.state, STATES[row.state])],
        headlineMoney(row.amount, row.currency),
        paidCell(row),
        row.state === "paid"
          ? emptyCell()
          : h("strong", null, owingText(row.direction, row.partner, row.outstanding, row.currency)),
        row.state !== "paid" && onRecord ? rowButton("Record a payment", () => onRecord(row)) : emptyCell(),
      ]),
      "No period has been agreed or closed yet.",
    ),
  );
}

/** Return the money that was paid for a period, and the credits that have settled it otherwise. */
const paidCell = ({ paid, credits, currency }) => [
  headlineMoney(sumAmounts([paid, ...credits.map(({ amount }) => `-${amount}`)]), currency),
  credits.map(({ amount, description }) =>
    h("span", { class: "second" }, `plus ${headlineMoney(amount, currency)} settled by ${description}`),
  ),
];

const unstatedPanel = (amounts) =>
  amounts.length
    ? section(
        "On the next statement",
        null,
        longListing(
          "Fees and notes on no statement yet",
          [["Partner"], ["Period", "long"], ["Fees and notes", "long"]],
          amounts.map((row) => [
            h("a", { href: viewUrl("account", { partner: row.partner }) }, displayName(row.partner)),
            periodName(row.period),
            owingText(row.direction, row.partner, row.amount, row.currency),
          ]),
          "",
        ),
      )
    : null;

const onAccountPanel = (credits) =>
  credits.length
    ? section(
        "On account",
        null,
        longListing(
          "Money on account",
          [["Partner"], ["Not yet set against a period", "long"]],
          credits.map((row) => [
            h("a", { href: viewUrl("account", { partner: row.partner }) }, displayName(row.partner)),
            owingText(row.direction, row.partner, row.amount, row.currency),
          ]),
          "",
        ),
      )
    : null;

const paymentsPanel = (payments, undoButtonOf) =>
  section(
    "Recorded payments",
    null,
    longListing(
      "Recorded payments",
      [["Date"], ["Payment", "long"], ["Period", "long"], ["Reference", "long"], ["Recorded by", "long"], ["", "long"]],
      payments.map((row) => [
        row.date,
        h(row.reversed_by ? "s" : "span", null, paymentText(row)),
        periodNames(row.period) || "On account",
        row.reference,
        [row.recorded_by, h("span", { class: "second" }, utcMinute(row.recorded_ms))],
        row.reversed_by
          ? [
              tag(row.reversal_kind === "mistake" ? "entered by mistake" : "returned"),
              h("span", { class: "second" }, `by ${row.reversed_by} on ${row.reversed_on}: ${row.reversal_reason}`),
            ]
          : undoButtonOf
            ? undoButtonOf(row)
            : emptyCell(),
      ]),
      "No payments have been recorded yet.",
    ),
  );

function paymentForm({ partner, period, currency, direction, outstanding }, done) {
  const requestId = newRequestId();
  const submit = (values, form) =>
    runForm(form, async () =>
      done(await recordPayment({ ...values, partner, period, currency, request_id: requestId })),
    );
  return signingForm(
    `Payment ${direction === "payable" ? "sent to" : "received from"} ${displayName(partner)} for ${periodName(period)}`,
    submit,
    grid(amountField(`Amount (${currency})`, { value: outstanding }), dateField(), textField("Reference", "reference")),
    note([
      "Record a payment for several periods, or a prepayment, on the ",
      h("a", { href: viewUrl("account", { partner }) }, "statement of account"),
      ".",
    ]),
    saveOrCancel("Save the payment"),
  );
}

const saveTerms = (partner, body) => fetchJson(`v1/payment-terms/${partner}`, { body });
const statementName = ({ statement, period }) => `Statement ${statement} for ${periodName(period)}`;

/** Return the form that applies saved terms to some of the unpaid statements that have kept their due dates. */
function dueDatesForm(partner, terms, kept, done) {
  const submit = (_values, form) =>
    runForm(form, async () => {
      const periods = new FormData(form).getAll("closed_periods");
      if (!periods.length) throw new Error("Select at least one statement.");
      const { due_dates: dates } = await saveTerms(partner, { ...terms, closed_periods: periods });
      const changed = dates.filter((row) => row.is_changed);
      await done(changed.map((row) => `${statementName(row)} is now due on ${row.new_due_date}.`).join(" "));
    });
  return signingForm(
    "Change the due dates of closed periods too?",
    submit,
    kept.map((row) =>
      h(
        "label",
        { class: "accept" },
        h("input", { type: "checkbox", name: "closed_periods", value: row.period }),
        h("span", null, `${statementName(row)}: due on ${row.new_due_date} instead of ${row.due_date}`),
      ),
    ),
    note("A statement's PDF keeps the date that it was issued with, so tell the partner of any change."),
    saveOrCancel("Change the selected due dates"),
  );
}

function termsForm({ term_days: termDays, term_starts: termStarts }, done, edit) {
  const partners = Object.keys(termDays);
  if (!partners.length) return null;
  const days = textInput("days", { type: "number", min: 0, max: 366, required: true, value: termDays[partners[0]] });
  const choice = select(
    "partner",
    partners.map((name) => [name, displayName(name)]),
    partners[0],
  );
  const start = termStartSelect(termStarts[partners[0]]);
  choice.addEventListener("change", () => {
    days.value = termDays[choice.value];
    start.value = termStarts[choice.value];
  });
  const submit = (values, form) =>
    runForm(form, async () => {
      const { partner } = values;
      const terms = { days: Number(values.days), first_day: values.first_day || null, counts_from: values.counts_from };
      const { due_dates: kept } = await saveTerms(partner, terms);
      await done(
        `Payment terms with ${displayName(partner)}: ${f.plural(terms.days, "day")}. Closed periods keep their due dates.`,
      );
      if (kept.length) edit(dueDatesForm(partner, terms, kept, done));
    });
  return signingForm(
    "Payment terms",
    submit,
    grid(
      field("Partner", choice),
      field("Payment days", days),
      termStartField(start),
      field("For periods ending from (optional)", dateInput("first_day")),
    ),
    h(
      "p",
      { class: "note" },
      "The terms apply to open and future periods in both directions, and are not sent to the partner. After saving them, you can choose closed periods too.",
    ),
    buttons(h("button", null, "Save the terms")),
  );
}
