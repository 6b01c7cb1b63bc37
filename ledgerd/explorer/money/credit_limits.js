// Credit limits and prepaid balances.

import { fetchJson } from "../lib/api.js";
import { field } from "../lib/components.js";
import { h } from "../lib/dom.js";
import { displayName } from "../lib/service_menu.js";
import { runForm, select, signingForm, textInput } from "../settlement/forms.js";
import { listing, section } from "../settlement/parts.js";
import { headlineMoney } from "../settlement/settlement_api.js";
import { buttons, grid, note } from "./book_forms.js";

export const CREDIT_PATH = "v1/credit-limits";

export const creditPanel = (accounts) =>
  accounts.length
    ? section(
        "Available credit",
        null,
        listing(
          "Available credit",
          [["Partner"], ["Limit", "n"], ["Available", "n"]],
          accounts.map(({ partner, currency, limit, available }) => [
            displayName(partner),
            Number(limit) ? headlineMoney(limit, currency) : "Prepaid",
            headlineMoney(available, currency),
          ]),
          "",
        ),
      )
    : null;

/** Return the form that sets or removes a limit. */
export function creditForm(partners, done) {
  if (!partners.length) return null;
  const submit = ({ customer, limit, currency }, form) =>
    runForm(form, async () => {
      const amount = limit.trim() || null;
      await fetchJson(`${CREDIT_PATH}/${customer}`, { body: { amount, currency } });
      await done(`The credit limit for ${displayName(customer)} was ${amount ? "saved" : "removed"}.`);
    });
  return signingForm(
    "Credit limit",
    submit,
    grid(
      field(
        "Customer",
        select(
          "customer",
          partners.map((name) => [name, displayName(name)]),
          partners[0],
        ),
      ),
      field("Limit", textInput("limit", { inputmode: "decimal" })),
      field("Currency (if there are several)", textInput("currency", { maxlength: 3 })),
    ),
    note(
      "An alarm is raised at 80 % and at 100 %; calls are not blocked. Enter 0 for a prepaid account, or leave the limit empty to remove it.",
    ),
    buttons(h("button", null, "Save the limit")),
  );
}
