// The download of the journal, and the names of its accounts.

import { fetchFile, fetchJson, queryString } from "../lib/api.js";
import { field, save } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { runForm, select, signingForm, textInput } from "../settlement/forms.js";
import { buttons, grid, note, rowButton, saveOrCancel } from "./book_forms.js";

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
};

/** `onAccounts` opens the names of the accounts, if the user may change them. */
export function journalForm(isIncomplete, onAccounts) {
  const submit = (values) =>
    runForm(form, async () => {
      const [format, layout] = values.format.split(" ");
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
      "All entries with all partners, for your accounting system, which issues the tax invoices. The first three formats have balanced entries, with accruals that move late calls and parts of weeks to their month. Calls are included once their period is closed.",
    ),
    buttons(
      h("button", null, "Download the journal"),
      onAccounts ? rowButton("Account names", () => runForm(form, onAccounts)) : null,
    ),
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
