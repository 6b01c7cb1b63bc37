// Applies the current trunks to earlier calls, one partner and month at a time.

import { fetchJson } from "../lib/api.js";
import { field } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { ask, h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { progressBar } from "../lib/uploads.js";
import { lastMonths, runForm, select, signingForm, submitStep, textInput } from "./forms.js";
import { money, periodName } from "./settlement_api.js";

const AMOUNT_PLACES = 4;
const COUNTS = ["redirected", "reassigned", "repriced", "withdrawn", "restored", "passed_on"];
/** A customer's number format also prices the supplier's side. */
export const OTHER_PARTNERS =
  "These changes may affect other accounts. Afterwards, apply the trunks to all partners on the Trunks page.";

export const strandedText = ({ stranded }) => stranded.map(({ text }) => `${text}.`).join(" ");

const receiversText = ({ new_partners: partners = {} }) =>
  Object.keys(partners).map(displayName).join(" and ") || "another partner";

const worthText = ({ withdrawn_amounts: amounts = {} }) =>
  Object.entries(amounts)
    .map(([currency, amount], index) => ` ${index ? "and" : "worth"} ${money(amount, currency)}`)
    .join("");

/** Return the sums by key of one field of some results. */
function addUp(results, name) {
  const sums = {};
  for (const [key, value] of results.flatMap((result) => Object.entries(result[name] ?? {})))
    sums[key] = (Number(sums[key] ?? 0) + Number(value)).toFixed(AMOUNT_PLACES);
  return sums;
}

/** Return what applying the trunks does, such as "adds 3 calls"; empty if it changes nothing. */
export const changesText = (counts) =>
  [
    counts.redirected && `corrects the direction of ${f.plural(counts.redirected, "call")}`,
    counts.reassigned && `adds ${f.plural(counts.reassigned, "call")}`,
    counts.repriced && `corrects the product or number of ${f.plural(counts.repriced, "call")}`,
    counts.restored && `restores ${f.plural(counts.restored, "withdrawn call")}`,
    counts.withdrawn &&
      `withdraws ${f.plural(counts.withdrawn, "call")}${worthText(counts)}, passing ${f.count(counts.passed_on)} on to ${receiversText(counts)}`,
    !counts.withdrawn &&
      counts.passed_on &&
      `passes the other side of ${f.plural(counts.passed_on, "call")} on to ${receiversText(counts)}`,
  ]
    .filter(Boolean)
    .join(" and ");

const sumOf = (results) => ({
  ...Object.fromEntries(COUNTS.map((name) => [name, results.reduce((sum, result) => sum + result[name], 0)])),
  stranded: results.flatMap((result) => result.stranded),
  new_partners: addUp(results, "new_partners"),
  withdrawn_amounts: addUp(results, "withdrawn_amounts"),
});

/** Return, for each chain of a partner, the parts of months between two days in which its account has calls. */
async function findParts(chains, partner, { first, last }) {
  const parts = [];
  for (const chain of chains.filter(({ state, partners }) => state === "running" && partners.includes(partner))) {
    const request = (path, options) => fetchJson(`chains/${chain.name}/v1/settlement${path}`, options);
    const periods = (await request("/accounts")).accounts.find((account) => account.partner === partner)?.periods ?? [];
    for (const month of lastMonths().reverse()) {
      const [year, number] = month.split("-").map(Number);
      const [from, until] = [
        [`${month}-01`, first].sort()[1],
        [f.utcDay(Date.UTC(year, number, 0)), last || "9999"].sort()[0],
      ];
      if (from <= until && periods.some((row) => row.first_day <= until && from <= row.last_day))
        parts.push({ request, partner, month, period: `${from}..${until}` });
    }
  }
  return parts;
}

async function reroute(parts, body, form) {
  const show = progressBar(form);
  const results = [];
  for (const { request, partner, month, period } of parts) {
    show({
      step: `${body.is_preview ? "Checking" : "Correcting"} ${displayName(partner)}, ${periodName(month)}`,
      percent: (100 * results.length) / parts.length,
    });
    const result = await submitStep("/corrections/reroute", { ...body, partner, period, may_be_empty: true }, request);
    results.push({
      ...result,
      partner,
      stranded: result.stranded.map(({ text }) => ({ text: `${displayName(partner)}, ${periodName(month)}: ${text}` })),
    });
  }
  return results;
}

const changesByPartner = (results) =>
  [...Map.groupBy(results.filter(changesText), ({ partner }) => partner)]
    .map(([partner, own]) => `For ${displayName(partner)}, this ${changesText(sumOf(own))}.`)
    .join(" ");

/** @param {string[]} partners */
export function earlierCallsForm(partners) {
  const outcome = h("div", { role: "status" });
  const apply = (values, form) =>
    runForm(form, async () => {
      const { partner, reason } = values;
      const report = (text) => setContent(outcome, h("p", { class: "banner" }, text));
      setContent(outcome);
      const { chains } = await fetchJson("v1/chains");
      const parts = [];
      for (const name of partner ? [partner] : partners) parts.push(...(await findParts(chains, name, values)));
      const previews = await reroute(parts, { reason, is_preview: true }, form);
      const total = sumOf(previews);
      if (!changesText(total))
        report(
          `The current trunks do not change any call${partner && ` with ${displayName(partner)}`} on these days. ${strandedText(total)}`,
        );
      else if (
        await ask(
          `Apply your current trunks to earlier calls? ${changesByPartner(previews)} ${strandedText(total)}`,
          "Apply the trunks",
        )
      ) {
        const results = await reroute(
          parts.filter((_, index) => changesText(previews[index])),
          { reason },
          form,
        );
        report(`The trunks were applied. ${strandedText(sumOf(results))} ${partner && OTHER_PARTNERS}`);
      }
    });
  const keep = ({ target: { form } }) =>
    runForm(form, async () => {
      const { items } = await fetchJson("v1/reconciliation");
      const undecided = items
        .filter((item) => item.is_undecided)
        .map(({ text }) => text)
        .join("; ");
      if (
        !(await ask(
          `Keep the earlier calls of all partners as they were recorded?${undecided && ` This affects ${undecided}.`}`,
          "Keep the calls",
        ))
      )
        return;
      await fetchJson("v1/trunk-changes/keep", { method: "POST", body: {} });
      setContent(outcome, h("p", { class: "banner" }, "The changes of trunks so far apply only to new calls."));
    });
  const earliest = `${lastMonths().at(-1)}-01`;
  const day = (name, value) => dateInput(name, { min: earliest, value });
  return signingForm(
    "Apply to earlier calls",
    apply,
    h(
      "p",
      { class: "note" },
      "After correcting a trunk's partner, direction, number format or product, use this to change the calls that have already arrived. " +
        "You will first see how many calls change. Changes to closed periods appear on the next statement. " +
        "Calls that a change affects stop their partners' statements until you apply the trunks or keep the calls as recorded.",
    ),
    h(
      "div",
      { class: "fields-grid wide" },
      field(
        "Calls now with",
        select("partner", [["", "All partners"], ...partners.map((name) => [name, displayName(name)])]),
      ),
      field("First day", day("first", earliest)),
      field("Last day (optional)", day("last", "")),
      field("Reason (required to apply the trunks)", textInput("reason", { required: true, maxlength: 500 })),
    ),
    h(
      "p",
      { class: "filter-end" },
      h("button", null, "Review the changes"),
      " ",
      h("button", { type: "button", class: "plain", onclick: keep }, "Keep earlier calls as recorded"),
    ),
    outcome,
  );
}
