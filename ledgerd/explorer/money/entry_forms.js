// The forms that add to the account with one partner.
// `account` has the partner, its currencies, its periods, its open periods and its disputed invoices.
// `done` takes a sentence about the result.

import { fetchJson, queryString, viewUrl } from "../lib/api.js";
import { field } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { ask, h, notify, setContent } from "../lib/dom.js";
import { utcDay } from "../lib/format.js";
import { displayName, withDisplayNames } from "../lib/service_menu.js";
import { options, runForm, select, signingForm, textInput } from "../settlement/forms.js";
import { headlineMoney, isZero, periodName, sumAmounts } from "../settlement/settlement_api.js";
import { amountField, dateField, grid, localToday, newRequestId, note, saveOrCancel, textField } from "./book_forms.js";
import { owingText } from "./positions.js";

const DAY_MS = 86_400_000;
const ADDITIONAL = "additional";

const requiredSelect = (name, pairs, value = "") =>
  Object.assign(select(name, [["", "Choose…"], ...pairs], value), { required: true });
const currencyField = ({ currencies }, value = "") =>
  field(
    "Currency",
    requiredSelect(
      "currency",
      currencies.map((code) => [code, code]),
      currencies.length > 1 ? value : currencies[0],
    ),
  );
const creditorField = (label, { partner }, value = "") =>
  field(
    label,
    requiredSelect(
      "creditor",
      [
        ["us", "You"],
        ["partner", displayName(partner)],
      ],
      value,
    ),
  );
const monthField = (label, name) =>
  field(label, dateInput(name, { unit: "month", value: localToday().slice(0, 7), required: true }));

const countDays = (first, last) => (Date.parse(last) - Date.parse(first)) / DAY_MS + 1;
const closedPeriods = (periods) => periods.filter((row) => row.statement);

/** Return whether some days consist of agreed or closed periods. */
function isClosed(periods, first, last) {
  const within = closedPeriods(periods).filter((row) => first <= row.first_day && row.last_day <= last);
  const lengths = new Map(within.map((row) => [row.period, countDays(row.first_day, row.last_day)]));
  return [...lengths.values()].reduce((sum, days) => sum + days, 0) >= countDays(first, last);
}

/** An invoice for a month may cover several closed periods. */
function closedMonths(periods) {
  const lastDayOf = (month) => utcDay(Date.UTC(Number(month.slice(0, 4)), Number(month.slice(5)), 0));
  return periods
    .map((row) => row.first_day.slice(0, 7))
    .filter((month) => isClosed(periods, `${month}-01`, lastDayOf(month)));
}

/** `open` has the periods without a statement that can be chosen too. */
function periodField({ periods }, none, value = "", open = []) {
  const known = (none ? periods : closedPeriods(periods)).map((row) => row.period);
  const names = [value, ...open, ...known, ...(none ? [] : closedMonths(periods))];
  const pairs = [...new Set(names.filter(Boolean))].map((name) => [
    name,
    periodName(name) + (open.includes(name) ? " (open)" : ""),
  ]);
  return field(
    "Period",
    none ? select("period", [["", none], ...pairs], value) : requiredSelect("period", pairs, value),
  );
}

/**
 * Book the disputed invoice that a credit note is for, and return the note's period and currency. The balance has our
 * own figure, so without the invoice the note would deduct an excess that was never added.
 */
async function bookCreditedInvoice({ period, currency, total, number }, values, partner, requestId) {
  const { date } = values;
  const reference = number || values.reference;
  const invoice = { kind: "invoice", period, currency, amount: total, hold_back: "difference", date, reference };
  await fetchJson("v1/books/entries", { body: { ...invoice, partner, request_id: `${requestId}-invoice` } });
  return { period, currency };
}

function entryForm(
  { title, fixed, fields, remark, reference = "", summary = /** @type {Node | null} */ (null) },
  { partner, disputed = [] },
  done,
) {
  const requestId = newRequestId();
  const submit = ({ dispute, credited, place, ...values }, form) =>
    runForm(form, async () => {
      const heldBack = dispute === "difference" ? { hold_back: dispute } : {};
      const besideOthers = place === ADDITIONAL ? { additional: true } : { replaces: place };
      const invoice = disputed[credited];
      const ofInvoice = invoice ? await bookCreditedInvoice(invoice, values, partner, requestId) : {};
      const entry = await fetchJson("v1/books/entries", {
        body: { ...values, ...heldBack, ...besideOthers, ...ofInvoice, ...fixed, partner, request_id: requestId },
      });
      const change = `changes by ${headlineMoney(entry.amount.replace("-", ""), entry.currency)} in ${entry.amount.startsWith("-") ? `${displayName(partner)}'s` : "your"} favour`;
      await done(
        `${entry.is_new ? "Recorded" : "Already recorded"}: ${withDisplayNames(`${entry.description}.`)} The balance ${isZero(entry.amount) ? "is unchanged" : change}.`,
      );
      for (const warning of [entry.warning, ...(entry.warnings ?? [])].filter(Boolean)) await notify(warning);
    });
  return signingForm(
    title,
    submit,
    grid(...fields, dateField(), textField("Reference", "reference", reference)),
    summary,
    note(remark),
    saveOrCancel("Save the entry"),
  );
}

export function noteForm(account, done) {
  const credited = requiredSelect("credited", [
    ...(account.disputed ?? []).map(({ period, total, currency, number }, index) => [
      String(index),
      `The disputed invoice ${number ? `${number} ` : ""}for ${periodName(period)}, ${headlineMoney(total, currency)}`,
    ]),
    ["none", "Something else"],
  ]);
  const creditedField = field("The note is for", credited);
  const period = periodField(account, "None", "", account.open);
  const form = entryForm(
    {
      title: "Note or one-off fee",
      fixed: {},
      fields: [
        field(
          "Kind",
          select(
            "kind",
            [
              ["credit_note", "Credit note"],
              ["debit_note", "Debit note"],
              ["fee", "One-off fee"],
            ],
            "credit_note",
          ),
        ),
        creditorField("Issued by", account),
        creditedField,
        amountField("Amount"),
        currencyField(account),
        period,
      ],
      remark:
        "Enter the amount without tax. It is not sent to the partner. Do not enter a note that is already a line on a statement. With a period, the account and the journal show it in that period, whatever its date.",
    },
    account,
    done,
  );
  const showFields = () => {
    const values = new FormData(form);
    const isSuppliersCredit = values.get("kind") === "credit_note" && values.get("creditor") === "partner";
    credited.disabled = !(isSuppliersCredit && account.disputed?.length);
    creditedField.hidden = credited.disabled;
    period.hidden = !credited.disabled && credited.value !== "none";
  };
  form.addEventListener("change", showFields);
  showFields();
  return form;
}

export const openingForm = (account, done) =>
  entryForm(
    {
      title: "Opening balance",
      fixed: { kind: "opening_balance" },
      fields: [creditorField("Owed to", account), amountField("Amount"), currencyField(account)],
      remark: "What was owed before this account began. The payment terms run from its date.",
    },
    account,
    done,
  );

export const writeOffForm = (account, done) =>
  entryForm(
    {
      title: "Write off a difference",
      fixed: {},
      fields: [
        field(
          "Kind",
          select(
            "kind",
            [
              ["write_off", "Small difference"],
              ["bank_charge", "Bank charge"],
            ],
            "write_off",
          ),
        ),
        periodField({ periods: account.periods.filter((row) => row.state !== "paid") }, "Money on account"),
        amountField("Amount"),
        currencyField(account),
      ],
      remark: "Select the period of an underpayment, or money on account for an overpayment.",
    },
    account,
    done,
  );

/** Return what takes the place of the form for an invoice while its period is open. */
const closeFirst = (text, until) =>
  h(
    "p",
    { class: "banner warn", role: "alert" },
    `${text} An invoice replaces your own figure for closed periods. `,
    h("a", { href: viewUrl("closing", { until }) }, "Close the period first"),
  );

/** Return our own figure, and how the total that was typed differs from it. */
function ownFigureText({ calls, fees, total, currency }, typed) {
  const money = (amount) => headlineMoney(amount, currency);
  const own = [
    "Your own figure is ",
    h("strong", null, money(total)),
    `: ${money(calls)} for calls and ${money(fees)} for fees.`,
  ];
  // The service reads other spellings too, but "1,250" could be either of two amounts.
  if (!/^\d+([.,]\d{1,2})?$/.test(typed)) return own;
  const difference = sumAmounts([typed.replace(",", "."), total.startsWith("-") ? total.slice(1) : `-${total}`]);
  if (isZero(difference)) return [own, " The invoice is for the same amount."];
  const size = `${money(difference.replace("-", ""))} ${difference.startsWith("-") ? "less" : "more"}`;
  return [own, " The invoice is for ", h("strong", null, size), ". What you accept of that is posted as call costs."];
}

/** Return what happens to an invoice for days that have accepted ones, by the user's choice of its place. */
function secondInvoiceText(figure, place, typed) {
  const names = figure.invoices.map(({ number, total }) => `${number} of ${headlineMoney(total, figure.currency)}`);
  const booked = `You have already accepted invoice ${names.join(" and invoice ")} for these days. `;
  if (!place) return `${booked}Say whether this one replaces it, or is owed too.`;
  const replaced = figure.invoices.find(({ id }) => id === place);
  if (!replaced || replaced.is_additional)
    return `${booked}This one is owed in full${replaced ? `, instead of ${replaced.number}` : ""}. Your own figure has been replaced already, so “Hold back the difference” holds back all of it.`;
  return [`${booked}Invoice ${replaced.number} will be reversed. `, ownFigureText(figure, typed)];
}

/** Keep our own figure and the accepted invoices in a form, for the period and currency that are chosen in it. */
function showOwnFigure(form, summary, partner) {
  const { period, currency, amount, place } = form.elements;
  const chosen = () => queryString({ period: period.value, currency: currency.value });
  let figure = /** @type {any} */ (null);
  const draw = () => {
    const typed = amount.value.trim();
    if (!figure) return;
    setContent(
      summary,
      figure.invoices.length ? secondInvoiceText(figure, place.value, typed) : ownFigureText(figure, typed),
    );
  };
  const offerPlaces = (invoices) => {
    const replacements = invoices.map(({ id, number }) => [id, `Replaces invoice ${number}`]);
    setContent(place, options([["", "Choose…"], ...replacements, [ADDITIONAL, "Is owed in addition"]], ""));
    place.disabled = !invoices.length;
    place.closest("label").hidden = place.disabled;
  };
  const load = async () => {
    figure = null;
    setContent(summary);
    offerPlaces([]);
    if (!period.value || !currency.value) return;
    const query = chosen();
    const answer = await fetchJson(`v1/books/accounts/${encodeURIComponent(partner)}/own-figure${query}`).catch(
      (error) => error,
    );
    if (query !== chosen()) return;
    if (answer instanceof Error) setContent(summary, `Your own figure is not available: ${answer.message}`);
    else figure = answer;
    offerPlaces(figure?.invoices ?? []);
    draw();
  };
  for (const control of [period, currency]) control.addEventListener("change", load);
  for (const control of [amount, place]) control.addEventListener("input", draw);
  load();
}

/** `given` may have the period, days, currency, total and number of an invoice that was checked. */
export function invoiceForm(account, done, given = {}) {
  const [first, last] = given.days?.split("..") ?? [];
  if (last && !isClosed(account.periods, first, last))
    return closeFirst(`${periodName(given.period)} is not closed yet.`, last);
  if (!closedPeriods(account.periods).length) return closeFirst("No period is closed yet.", "");
  const heldBack = textInput("hold_back", { inputmode: "decimal", required: true, disabled: true });
  const dispute = requiredSelect("dispute", [
    ["none", "Accept in full"],
    ["difference", "Hold back the difference"],
    ["part", "Hold back an amount"],
  ]);
  dispute.addEventListener("change", () => {
    heldBack.disabled = dispute.value !== "part";
  });
  const summary = h("p", { "aria-live": "polite" });
  const form = entryForm(
    {
      title: "Supplier's invoice",
      summary,
      reference: given.number,
      fixed: { kind: "invoice" },
      fields: [
        periodField(account, "", given.period),
        amountField("Invoice total (without tax)", { value: given.amount }),
        currencyField(account, given.currency),
        field("This invoice", requiredSelect("place", [])),
        field("Decision", dispute),
        field("Amount to hold back", heldBack),
      ],
      remark:
        "The accepted amount replaces your own figure for the period's calls and fees, so enter the supplier's fees first. What you hold back is in doubt until it is credited or you release it. The account and the journal show the invoice in its period.",
    },
    account,
    done,
  );
  showOwnFigure(form, summary, account.partner);
  return form;
}

export const heldCreditForm = (account, { period, currency, amount }, done) =>
  entryForm(
    {
      title: `Credit note from ${displayName(account.partner)} for ${periodName(period)}`,
      fixed: { kind: "credit_note", creditor: "partner", period, currency },
      fields: [amountField(`Amount (${currency})`, { value: amount })],
      remark: "It reduces the amount in doubt. Only what exceeds that amount changes the balance.",
    },
    account,
    done,
  );

export const releaseForm = (account, { period, currency, amount }, done) =>
  entryForm(
    {
      title: `Release the amount held back for ${periodName(period)}`,
      fixed: { kind: "release", period, currency },
      fields: [amountField(`Amount (${currency})`, { value: amount })],
      remark: "The amount becomes payable.",
    },
    account,
    done,
  );

export function monthlyFeeForm(account, done) {
  const submit = (values, form) =>
    runForm(form, async () => {
      await fetchJson("v1/books/monthly-fees", { body: { ...values, partner: account.partner } });
      await done(`Added the monthly fee: ${values.reference}.`);
    });
  return signingForm(
    "Monthly fee",
    submit,
    grid(
      creditorField("Charged by", account),
      amountField("Amount"),
      currencyField(account),
      monthField("First month", "first_month"),
      textField("Description", "reference"),
    ),
    note("The full amount is booked whenever a month has ended."),
    saveOrCancel("Save the fee"),
  );
}

export function feeEndForm(fee, done) {
  const submit = (body, form) =>
    runForm(form, async () => {
      await fetchJson(`v1/books/monthly-fees/${fee.id}/end`, { body });
      await done(`The fee ends with ${periodName(body.last_month)}.`);
    });
  return signingForm(
    `End the monthly fee: ${fee.reference}`,
    submit,
    grid(monthField("Last month", "last_month")),
    note("Any later months that were booked are reversed."),
    saveOrCancel("End the fee"),
  );
}

export const paymentText = ({ direction, partner, amount, currency }) =>
  `${headlineMoney(amount, currency)} ${direction === "sent" ? "sent to" : "received from"} ${displayName(partner)}`;

/** Record a payment, and return a sentence about it. */
export async function recordPayment(body) {
  const { payment, is_new: isNew, is_lookalike: isLookalike } = await fetchJson("v1/payments", { body });
  if (isLookalike) {
    const earlier = `${paymentText(payment)} on ${payment.date}, with the reference ${payment.reference}`;
    const question = `${payment.recorded_by} has already recorded ${earlier}. Is this a second payment with the same details?`;
    if (await ask(question, "Record a second payment")) return recordPayment({ ...body, another: true });
    throw new Error(`Nothing was recorded. The books already have ${earlier}.`);
  }
  const rest = isZero(payment.on_account)
    ? ""
    : ` ${headlineMoney(payment.on_account, payment.currency)} of it is on account.`;
  return `${isNew ? "Recorded" : "Already recorded"}: ${paymentText(payment)}.${rest}`;
}

export function transferForm(account, done) {
  const { partner } = account;
  const requestId = newRequestId();
  const submit = (values, form) =>
    runForm(form, async () =>
      done(
        await recordPayment({
          ...values,
          period: new FormData(form).getAll("period").join(","),
          partner,
          request_id: requestId,
        }),
      ),
    );
  const unpaid = account.periods.filter((row) => row.state !== "paid").reverse();
  /** @type {any} */
  const paymentForm = signingForm(
    "Payment",
    submit,
    grid(
      field(
        "Direction",
        requiredSelect("direction", [
          ["received", `Received from ${displayName(partner)}`],
          ["sent", `Sent to ${displayName(partner)}`],
        ]),
      ),
      amountField("Amount"),
      currencyField(account),
      dateField(),
      textField("Reference", "reference"),
    ),
    unpaid.map((row) =>
      h(
        "label",
        { class: "accept" },
        h("input", { type: "checkbox", name: "period", value: row.period }),
        h(
          "span",
          null,
          `${periodName(row.period)}${row.statement && `, statement ${row.statement}`}: ${owingText(row.direction, partner, row.outstanding, row.currency)}`,
        ),
      ),
    ),
    note(
      "Select any periods that the payment is for. The rest stays on account, and settles the periods that were closed first.",
    ),
    saveOrCancel("Save the payment"),
  );
  const { amount, direction, currency } = paymentForm.elements;
  let isAmountTyped = false;
  paymentForm.addEventListener("input", ({ target }) => {
    if (target === amount) isAmountTyped = Boolean(amount.value);
    if (target.name !== "period" || isAmountTyped) return;
    const boxes = paymentForm.querySelectorAll("[name=period]");
    const selected = unpaid.filter((_, place) => boxes[place].checked);
    amount.value = "";
    if (new Set(selected.map((row) => row.currency)).size !== 1) return;
    const net = sumAmounts(
      selected.map((row) => (row.direction === "payable" ? `-${row.outstanding}` : row.outstanding)),
    );
    amount.value = Math.abs(Number(net)).toFixed(selected[0].outstanding.split(".")[1]?.length ?? 0);
    direction.value = net.startsWith("-") ? "sent" : "received";
    currency.value = selected[0].currency;
  });
  return paymentForm;
}
