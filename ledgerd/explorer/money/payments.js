// Agreed periods with their due dates, the payments for them, payment terms, balances on a day, and the journal.

import { fetchJson, queryString, viewUrl } from "../lib/api.js";
import { choiceLinks, emptyCell, field, pageHeading } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { readOnlyNote, runForm, select, signingForm, textInput } from "../settlement/forms.js";
import { longListing, section, tag, utcMinute } from "../settlement/parts.js";
import { headlineMoney, periodName } from "../settlement/settlement_api.js";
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
      mayEdit ? [termsForm(books, draw), creditForm(Object.keys(books.term_days), draw)] : readOnlyNote(),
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
      [["Partner", "long"], ["Period", "long"], ["Due"], ["Amount", "n"], ["Paid", "n"], ["Outstanding", "long"], [""]],
      unpaidFirst.map((row) => [
        h("a", { href: viewUrl("payments", { partner: row.partner }) }, displayName(row.partner)),
        [periodName(row.period), h("span", { class: "second" }, row.statement)],
        [row.due_date, " ", tag(row.state, STATES[row.state])],
        headlineMoney(row.amount, row.currency),
        headlineMoney(row.paid, row.currency),
        row.state === "paid"
          ? emptyCell()
          : h("strong", null, owingText(row.direction, row.partner, row.outstanding, row.currency)),
        row.state !== "paid" && onRecord ? rowButton("Record a payment", () => onRecord(row)) : emptyCell(),
      ]),
      "No period has been agreed or closed yet.",
    ),
  );
}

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

function termsForm({ term_days: termDays, term_starts: termStarts }, done) {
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
      await fetchJson(`v1/payment-terms/${values.partner}`, {
        body: { days: Number(values.days), first_day: values.first_day || null, counts_from: values.counts_from },
      });
      await done(`Payment terms with ${displayName(values.partner)}: ${f.plural(Number(values.days), "day")}.`);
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
    h("p", { class: "note" }, "The terms apply in both directions, and are not sent to the partner."),
    buttons(h("button", null, "Save the terms")),
  );
}
