// The download of the journal, the calls that it lacks, and the names of its accounts.

import { fetchFile, fetchJson, queryString } from "../lib/api.js";
import { field, save } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { runForm, select, signingForm, textInput } from "../settlement/forms.js";
import { listing } from "../settlement/parts.js";
import { headlineMoney } from "../settlement/settlement_api.js";
import { buttons, grid, note, rowButton, saveOrCancel } from "./book_forms.js";
import { missingBanners } from "./positions.js";

const FORMATS = [
  ["xlsx balanced", "By month of the calls: Excel"],
  ["csv balanced", "By month of the calls: CSV"],
  ["journal", "By month of the calls: plain text, for the program hledger"],
  ["xlsx", "By day of booking: Excel"],
  ["csv", "By day of booking: CSV"],
];
const ROLES = {
  partner: "Partner's balance",
  bank: "Bank",
  revenue: "Call revenue",
  cost: "Call costs",
  fee_revenue: "Fee revenue",
  fee_cost: "Fee costs",
  write_offs: "Write-offs",
  bank_charges: "Bank charges",
  opening: "Opening balances",
  accruals: "Accrued calls",
};

function unbilledCalls({ amounts, problems }, { first_day: first, last_day: last }) {
  if (!amounts.length)
    return problems.length
      ? missingBanners(problems)
      : note(`All priced calls from ${first} to ${last} are on statements.`);
  return [
    missingBanners(problems),
    h(
      "p",
      { class: "banner warn" },
      `The journal from ${first} to ${last} lacks these priced calls, which are on no statement yet. Accrue them separately.`,
    ),
    listing(
      "Calls on no statement",
      [["Partner", "long"], ["Type"], ["Open periods", "n"], ["Late calls and adjustments", "n"], ["Total", "n"]],
      amounts.map((row) => [
        displayName(row.partner),
        ROLES[row.type],
        ...[row.open_periods, row.closed_periods, row.total].map((amount) => headlineMoney(amount, row.currency)),
      ]),
      "",
    ),
  ];
}

/** `onAccounts` opens the names of the accounts, if the user may change them. */
export function journalForm(isIncomplete, onAccounts) {
  const unbilled = h("div", { "aria-live": "polite" });
  const submit = (values) =>
    runForm(form, async () => {
      const [format, layout] = values.format.split(" ");
      const days = { first_day: values.first_day, last_day: values.last_day };
      setContent(unbilled);
      setContent(unbilled, unbilledCalls(await fetchJson(`v1/journal/unbilled${queryString(days)}`), days));
      save(
        `journal-${values.first_day}-${values.last_day}.${format}`,
        await fetchFile(`v1/journal${queryString({ ...values, format, balanced: Boolean(layout) })}`),
      );
    });
  const last = f.utcDay(new Date().setUTCDate(0));
  const form = signingForm(
    "Journal for finance",
    submit,
    grid(
      field("First day", dateInput("first_day", { value: `${last.slice(0, 8)}01`, required: true })),
      field("Last day", dateInput("last_day", { value: last, required: true })),
      field("Format", select("format", FORMATS)),
    ),
    isIncomplete
      ? h(
          "label",
          { class: "accept" },
          h("input", { type: "checkbox", name: "allow_incomplete", value: "true" }),
          h("span", null, "Export without the missing amounts"),
        )
      : null,
    note(
      "All entries with all partners, for your accounting system, which issues the tax invoices. The first three formats have balanced entries, with accruals that move late calls and parts of weeks to their month. Calls are included once they are on a statement; the download lists the others here.",
    ),
    buttons(
      h("button", null, "Download the journal"),
      onAccounts ? rowButton("Account names", () => runForm(form, onAccounts)) : null,
    ),
    unbilled,
  );
  return form;
}

/** Return the form for the accounts of one partner's entries, or of all. */
export async function accountNamesForm(partner, done) {
  const { names } = await fetchJson(`v1/journal/accounts${queryString({ partner })}`);
  const submit = (values, form) =>
    runForm(form, async () => {
      const changed = Object.entries(values).filter(([role, name]) => name !== names[role]);
      await fetchJson("v1/journal/accounts", { body: { partner, names: Object.fromEntries(changed) } });
      await done("The account names were saved.");
    });
  return signingForm(
    `Account names for ${partner || "all partners"}`,
    submit,
    grid(...Object.entries(ROLES).map(([role, label]) => field(label, textInput(role, { value: names[role] })))),
    note("A name may be a number, and may contain {partner} and {currency}. An empty field restores the default."),
    saveOrCancel("Save the names"),
  );
}
