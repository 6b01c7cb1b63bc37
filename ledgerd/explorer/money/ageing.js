// All partners' balances on a chosen day, with their ageing.

import { fetchFile, fetchJson, queryString, viewUrl } from "../lib/api.js";
import { field, save } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { runForm, signingForm } from "../settlement/forms.js";
import { listing } from "../settlement/parts.js";
import { headlineAmount } from "../settlement/settlement_api.js";
import { buttons, grid, note, rowButton } from "./book_forms.js";
import { missingBanners } from "./positions.js";

const PATH = "v1/books/balances";
const COLUMNS = {
  balance: "Balance",
  not_due: "Not due",
  overdue_1_30: "1\u201330 days",
  overdue_31_60: "31\u201360 days",
  overdue_61_90: "61\u201390 days",
  overdue_over_90: "Over 90 days",
  on_account: "On account",
};

function balancesTable({ day, partners, totals }) {
  const figures = (row) =>
    Object.keys(COLUMNS).map((name) => headlineAmount(row[name], row.currency).replace("-", "\u2212"));
  const accountLink = ({ partner }) =>
    h("a", { href: viewUrl("account", { partner, last_day: day }) }, displayName(partner));
  return listing(
    `Balances on ${day}`,
    [["Partner", "long"], ["Currency"], ...Object.values(COLUMNS).map((name) => [name, "n"])],
    [
      ...partners.map((row) => [accountLink(row), row.currency, ...figures(row)]),
      ...totals.map((row) => ["Total", row.currency, ...figures(row)].map((cell) => h("strong", null, cell))),
    ],
    "You have no account with a partner yet.",
  );
}

export function balancesForm() {
  const result = h("div");
  const day = dateInput("day", { value: f.utcDay(new Date().setUTCDate(0)), required: true });
  const chosenDay = () => new FormData(form).get("day");
  const show = async () => {
    const balances = await fetchJson(`${PATH}${queryString({ day: chosenDay() })}`);
    setContent(result, missingBanners(balances.problems), balancesTable(balances));
  };
  const download = (label, format) =>
    rowButton(label, () => {
      if (!form.reportValidity()) return;
      runForm(form, async () => {
        const query = { day: chosenDay(), format };
        save(`balances-${query.day}.${format}`, await fetchFile(`${PATH}/export${queryString(query)}`));
      });
    });
  const form = signingForm(
    "Balances on a day",
    () => runForm(form, show),
    grid(field("At the end of", day)),
    note(
      "The closing balance of each partner's statement of account, split by the days since the due date. A negative amount is owed by you. Calls are included once their period has ended by this day and is closed.",
    ),
    buttons(
      h("button", null, "Show the balances"),
      download("Download the balances as Excel", "xlsx"),
      download("Download the balances as CSV", "csv"),
    ),
    result,
  );
  form.addEventListener("input", () => setContent(result));
  return form;
}
