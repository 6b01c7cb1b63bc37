// Lists the closed statements with their recipients, and sends those that have not been sent yet.

import { fetchJson, viewUrl } from "../lib/api.js";
import { emptyCell } from "../lib/components.js";
import { h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { runForm, signingForm } from "../settlement/forms.js";
import { capitalised, listing, paymentsText, statementPath, tag } from "../settlement/parts.js";
import { periodName } from "../settlement/settlement_api.js";
import { buttons, grid, note, rowButton } from "./book_forms.js";
import { endingFields } from "./ending_days.js";

const STATES = {
  open: ["not closed", ""],
  no_address: ["no e-mail address", "warn-tag"],
  ready: ["ready", ""],
  waiting: ["being sent", "warn-tag"],
  refused: ["refused", "bad"],
  sent: ["sent", "good"],
};

const send = (body, signal) => fetchJson("v1/statement-mails", { body, signal });
const nameOf = (row) => row.title || row.partner;
const isUnsent = (row) => ["ready", "refused"].includes(row.state);

/** @param {string} own @param {any[]} chains As in the response to v1/chains. @param {AbortSignal} signal */
export function statementMailsForm(own, chains, signal) {
  const result = h("div");
  const chainOf = (partner) => chains.find((chain) => chain.kind === "own" && chain.partners.includes(partner))?.name;

  // A supplier sends its own invoice, so its statement is only sent on request.
  const isPayable = ({ payments }) => payments.length > 0 && payments.every((payment) => payment.pays === own);

  /** @param {{first_day: string, last_day: string}} days */
  async function review(days, failures = []) {
    const { statements, problems } = await send({ ...days, is_preview: true }, signal);
    const choices = new Map(
      statements.filter(isUnsent).map((row) => [
        row,
        h("input", {
          type: "checkbox",
          checked: !isPayable(row),
          "aria-label": `Send ${periodName(row.period)} to ${nameOf(row)}`,
        }),
      ]),
    );
    const sendChosen = () =>
      runForm(form, async () => {
        const failed = [];
        const chosen = [...choices.keys()].filter((row) => choices.get(row).checked);
        // One request for each statement stays within a proxy's timeout. They go on if the user opens another page.
        for (const [place, { partner, last_day: day }] of chosen.entries()) {
          setContent(
            form.querySelector("[data-status]"),
            h("p", { class: "soft" }, `Sending ${place + 1} of ${chosen.length}. Keep this tab open.`),
          );
          const sent = await send({ partner, first_day: day, last_day: day });
          failed.push(
            ...sent.statements.filter((row) => row.state === "ready").map((row) => `${nameOf(row)}: ${row.problem}`),
          );
        }
        await review(days, failed);
      });
    const rows = statements.map((row) => [
      choices.get(row) ?? emptyCell(),
      nameOf(row),
      [
        h(
          "a",
          { href: `chains/${chainOf(row.partner)}/#/${statementPath(row.partner, row.period)}` },
          periodName(row.period),
        ),
        h("span", { class: "second" }, row.number),
      ],
      paymentsText(row.payments, own),
      row.state === "sent"
        ? row.recipients.join(", ")
        : h("a", { href: viewUrl("details", { partner: row.partner }) }, row.recipients.join(", ") || "Add an address"),
      [
        tag(...STATES[row.state]),
        h(
          "span",
          { class: "second" },
          row.problem ? capitalised(row.problem) : row.time_ms && `${f.utcHour(row.time_ms)} UTC`,
        ),
      ],
    ]);
    setContent(
      result,
      [...problems, ...failures].map((text) => h("p", { class: "banner warn", role: "alert" }, text)),
      listing(
        "Statements to send",
        [["Send"], ["Partner"], ["Period", "long"], ["Amount", "long"], ["To", "long"], ["State", "long"]],
        rows,
        "No periods end on these days.",
      ),
      choices.size
        ? buttons(Object.assign(rowButton("Send the selected statements", sendChosen), { className: "primary" }))
        : null,
    );
  }

  const form = signingForm(
    "Send statements by e-mail",
    ({ first, last }) => runForm(form, () => review({ first_day: first, last_day: last })),
    grid(...endingFields()),
    note("Each partner that does not run ledgerd gets its PDF once. Nothing is sent until you confirm."),
    buttons(h("button", null, "Review the statements")),
    result,
  );
  return form;
}
