// The form that passes a trunk to another partner from some time on.

import { fetchJson } from "../lib/api.js";
import { field } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h } from "../lib/dom.js";
import { runForm, signingForm, textInput } from "../settlement/forms.js";
import { ownerSelect } from "./trunk_form.js";

/** @param {{trunk: string, owners: string[][], onTransferred: (trunk: string, isBackdated: boolean) => Promise<void>}} options */
export function transferForm({ trunk, owners, onTransferred }) {
  const submit = (/** @type {Record<string, string>} */ values, /** @type {HTMLFormElement} */ form) =>
    runForm(form, async () => {
      const body = { trunk: values.trunk.trim(), partner: values.partner, since: `${values.since}Z` };
      await fetchJson("v1/trunk-transfers", { method: "POST", body });
      await onTransferred(body.trunk, Date.parse(body.since) < Date.now());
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
      field("Trunk name or IP address", textInput("trunk", { value: trunk, required: true, maxlength: 100 })),
      field("New partner", ownerSelect(owners)),
      field("From (UTC)", dateInput("since", { unit: "minute", required: true })),
    ),
    h("p", { class: "filter-end" }, h("button", { class: "primary" }, "Transfer")),
  );
}
