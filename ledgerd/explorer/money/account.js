// The statement of account with one partner, with the amounts that are held back and the monthly fees.

import { fetchFile, fetchJson, queryString, viewUrl } from "../lib/api.js";
import { emptyCell, field, pageHeading, save } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h, setContent } from "../lib/dom.js";
import { displayName, withDisplayNames } from "../lib/service_menu.js";
import { readOnlyNote, runForm, showProblem, signingForm } from "../settlement/forms.js";
import { amountText, listing, section, tag } from "../settlement/parts.js";
import { headlineAmount, headlineMoney, isZero, periodName } from "../settlement/settlement_api.js";
import { buttons, doneBanner, grid, note, openForm, reversalButton, rowButton } from "./book_forms.js";
import * as forms from "./entry_forms.js";
import { missingBanners, owingText, periodNames } from "./positions.js";

const ACTIONS = {
  Payment: forms.transferForm,
  "Note or fee": forms.noteForm,
  "Supplier's invoice": forms.invoiceForm,
  "Write-off": forms.writeOffForm,
  "Monthly fee": forms.monthlyFeeForm,
  "Opening balance": forms.openingForm,
};

const REVERSED_RANGE = "The last day is before the first day.";
const isReversed = ({ first_day: first = "", last_day: last = "" }) => Boolean(first && last && last < first);

/**
 * Show a partner's statement of account in `page`.
 * @param {HTMLElement} page
 * @param {{query: Record<string, string>, mayEdit: boolean}} choice
 * @param {AbortSignal} signal
 */
export async function mountAccount(page, { query, mayEdit }, signal) {
  const { partner } = query;
  const range = { first_day: query.first_day, last_day: query.last_day };
  const path = `v1/books/accounts/${encodeURIComponent(partner)}`;
  const editor = h("div");
  const action = (label, makeForm) => (mayEdit ? rowButton(label, () => openForm(editor, makeForm())) : null);
  async function draw(message = "") {
    const statement = await fetchJson(`${path}${queryString(isReversed(range) ? {} : range)}`, { signal });
    const { periods, on_account: onAccount } = await fetchJson(`v1/payments${queryString({ partner })}`, { signal });
    const currencies = statement.currencies.map((each) => each.currency);
    const account = {
      partner,
      periods,
      currencies,
      disputed: statement.disputed_invoices,
      open: statement.open_periods,
    };
    const reverse = (line, currency) => {
      const amount = headlineMoney(isZero(line.debit) ? line.credit : line.debit, currency);
      const text = `${withDisplayNames(line.description)}, ${line.reference}, ${amount}`;
      const paidOn = line.type.startsWith("payment") ? line.date : "";
      return mayEdit && reversalButton({ id: line.id, noun: "entry", text, paidOn }, draw);
    };
    setContent(
      editor,
      query.invoice && mayEdit && !message
        ? forms.invoiceForm(account, draw, {
            period: query.invoice,
            currency: query.currency,
            amount: query.amount,
            days: query.invoice_days,
            number: query.invoice_number,
          })
        : null,
    );
    setContent(
      page,
      pageHeading("Statement of account", ` with ${displayName(partner)}`),
      missingBanners(statement.problems),
      isReversed(range)
        ? h("p", { class: "banner warn", role: "alert" }, `${REVERSED_RANGE} All days are shown.`)
        : null,
      doneBanner(message),
      mayEdit
        ? section(
            "New entry",
            h("a", { href: viewUrl("payments", { partner }) }, "Due dates and credit limit"),
            buttons(Object.entries(ACTIONS).map(([label, makeForm]) => action(label, () => makeForm(account, draw)))),
          )
        : readOnlyNote(),
      editor,
      statement.currencies.map((sums) =>
        currencyPanels(
          partner,
          sums,
          onAccount.find((each) => each.currency === sums.currency),
          reverse,
        ),
      ),
      heldPanel(statement.held, (held) => [
        action("Enter the credit note", () => forms.heldCreditForm(account, held, draw)),
        " ",
        action("Release", () => forms.releaseForm(account, held, draw)),
      ]),
      feesPanel(partner, statement.monthly_fees, (fee) => action("End", () => forms.feeEndForm(fee, draw))),
      rangeForm(partner, path, range),
    );
    /** @type {HTMLElement | null} */ (page.querySelector(".done"))?.focus();
  }
  await draw();
}

function currencyPanels(partner, sums, onAccount, reverse) {
  const { currency, closing_balance: balance } = sums;
  const figure = (amount) => headlineAmount(amount, currency).replace("-", "\u2212");
  const side = (amount) => (isZero(amount) ? emptyCell() : figure(amount));
  const referenceOf = ({ statement, reference }) => (statement ? `Statement ${statement}` : reference);
  const rows = sums.lines.map((line) => [
    line.date,
    [
      h(line.is_reversed ? "s" : "span", null, withDisplayNames(line.description)),
      h("span", { class: "second" }, referenceOf(line)),
    ],
    periodNames(line.period) || emptyCell(),
    side(line.debit),
    side(line.credit),
    figure(line.balance),
    line.recorded_by,
    line.is_reversed ? tag("undone") : (line.is_reversible && reverse(line, currency)) || emptyCell(),
  ]);
  if (!isZero(sums.brought_forward))
    rows.unshift([
      emptyCell(),
      "Brought forward",
      emptyCell(),
      emptyCell(),
      emptyCell(),
      figure(sums.brought_forward),
      emptyCell(),
      emptyCell(),
    ]);
  const owing = isZero(balance)
    ? "Nothing is owed"
    : owingText(balance.startsWith("-") ? "payable" : "receivable", partner, balance.replace("-", ""), currency);
  return [
    section(
      `Balance in ${currency}`,
      h("strong", null, owing),
      listing(
        `Totals in ${currency}`,
        ["Opening balance", "+ Charges", "+ Notes and write-offs", "\u2212 Payments", "= Closing balance"].map(
          (name) => [name, "n"],
        ),
        [[sums.opening_balance, sums.charges, sums.notes, sums.payments, balance].map(figure)],
        "",
      ),
    ),
    section(
      `Entries in ${currency}`,
      null,
      listing(
        `Entries in ${currency}`,
        [
          ["Date"],
          ["Entry", "long"],
          ["Period", "long"],
          ["Debit", "n"],
          ["Credit", "n"],
          ["Balance", "n"],
          ["Entered by", "long"],
          [""],
        ],
        rows,
        "There are no entries.",
      ),
      note([
        "A negative balance is owed by you. Calls appear once their period is closed.",
        onAccount ? ` ${headlineMoney(onAccount.amount, currency)} is on account.` : "",
      ]),
    ),
  ];
}

const heldPanel = (held, actions) =>
  held.length
    ? section(
        "Held back",
        null,
        listing(
          "Amounts held back from invoices",
          [
            ["Period", "long"],
            ["Invoice", "long"],
            ["In doubt", "n"],
            ["", "long"],
          ],
          held.map((row) => [
            periodName(row.period),
            row.invoices.join(", "),
            amountText(row.amount, row.currency),
            actions(row),
          ]),
          "",
        ),
      )
    : null;

const feesPanel = (partner, fees, end) =>
  fees.length
    ? section(
        "Monthly fees",
        null,
        listing(
          "Monthly fees",
          [
            ["Fee", "long"],
            ["Charged by"],
            ["Amount", "n"],
            ["First month"],
            ["Last month"],
            ["Entered by", "long"],
            [""],
          ],
          fees.map((fee) => [
            fee.reference,
            fee.creditor === "us" ? "You" : displayName(partner),
            amountText(fee.amount, fee.currency),
            periodName(fee.first_month),
            periodNames(fee.last_month) || emptyCell(),
            fee.recorded_by,
            end(fee) ?? emptyCell(),
          ]),
          "",
        ),
      )
    : null;

function rangeForm(partner, path, range) {
  const download = (label, format, internal = false) =>
    rowButton(label, () =>
      runForm(form, async () =>
        save(
          `account-${partner}${internal ? "-internal" : ""}.${format}`,
          await fetchFile(
            `${path}/export${queryString({ ...Object.fromEntries(new FormData(form)), format, internal })}`,
          ),
        ),
      ),
    );
  const form = signingForm(
    "Range and download",
    (values) => {
      if (isReversed(values)) showProblem(form, REVERSED_RANGE);
      else location.hash = viewUrl("account", { partner, ...values });
    },
    grid(
      field("First day (optional)", dateInput("first_day", { value: range.first_day })),
      field("Last day (optional)", dateInput("last_day", { value: range.last_day })),
    ),
    note(
      "The Excel and CSV files can be sent to the partner. Only the internal copy has your mistakes, and your reasons for write-offs and reversals.",
    ),
    buttons(
      h("button", null, "Show"),
      download("Download as Excel", "xlsx"),
      download("Download as CSV", "csv"),
      download("Download an internal copy", "xlsx", true),
    ),
  );
  return form;
}
