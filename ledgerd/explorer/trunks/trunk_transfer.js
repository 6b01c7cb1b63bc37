// The form that passes a trunk to another partner from some time on.

import { fetchJson } from "../lib/api.js";
import { field } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { money } from "../settlement/settlement_api.js";
import { runForm, signingForm, textInput } from "../settlement/forms.js";
import { ownerSelect } from "./trunk_form.js";

const amountsText = (amounts) =>
  Object.entries(amounts)
    .map(([currency, amount]) => money(amount, currency))
    .join(" and ");

/** Return which recorded calls a transfer concerns, and what they cost with the former and the new partner. */
export function effectText({ moving: { calls, former_amounts: before, amounts, is_complete: isComplete } }, partner) {
  if (!calls) return isComplete ? "No recorded call moves." : "";
  const counted = `${isComplete ? "" : "at least "}${f.plural(calls, "answered call")}`;
  const cost = amountsText(before) && `, now billed at ${amountsText(before)}`;
  const after = amountsText(amounts) && `, and at ${amountsText(amounts)} with ${displayName(partner)}`;
  return `Applying the trunks to earlier calls moves ${counted}${cost}${after}.`;
}

/** Return a warning if the new partner has no rates for a transferred trunk's calls. */
export function unpricedBanner({ calls, unpriced, has_rates: hasRates }, partner) {
  if (hasRates && !unpriced) return null;
  const name = displayName(partner);
  const problem = hasRates
    ? `${name} has no rate for ${f.count(unpriced)} of the trunk's latest ${f.plural(calls, "call")}.`
    : `${name} has no rate deck for this trunk's direction and product.`;
  return h(
    "p",
    { class: "banner warn", role: "alert" },
    `${problem} Such calls have no price until you `,
    h("a", { href: `#/rates?partner=${partner}` }, "upload a deck"),
    ".",
  );
}

/** @param {{trunk: string, owners: string[][], onTransferred: (request: any, effect: any) => Promise<void>}} options */
export function transferForm({ trunk, owners, onTransferred }) {
  const submit = (/** @type {Record<string, string>} */ values, /** @type {HTMLFormElement} */ form) =>
    runForm(form, async () => {
      const body = { trunk: values.trunk.trim(), partner: values.partner, since: `${values.since}Z` };
      const { transfer } = await fetchJson("v1/trunk-transfers", { method: "POST", body });
      await onTransferred(body, transfer);
    });
  return signingForm(
    "Transfer a trunk",
    submit,
    h(
      "p",
      { class: "note" },
      "Use this when a trunk passes from one partner to another. Calls that were set up before that time go to the former partner, " +
        "even if their CDRs arrive late. If the trunk had the wrong partner all along, edit or remove it instead.",
    ),
    h(
      "div",
      { class: "fields-grid wide" },
      field("Trunk name or IP address", textInput("trunk", { value: trunk, required: true, maxlength: 300 })),
      field("New partner", ownerSelect(owners)),
      field("From (UTC)", dateInput("since", { unit: "minute", required: true })),
    ),
    h("p", { class: "filter-end" }, h("button", { class: "primary" }, "Transfer")),
  );
}
