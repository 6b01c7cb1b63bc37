// The tasks for rejected CDRs: one for each cause and file, with buttons that decide about them.

import { fetchJson, viewUrl } from "../lib/api.js";
import { ask, h, notify } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { utcMinute } from "../settlement/parts.js";
import { errorText } from "../settlement/settlement_api.js";

export const REJECTED_PATH = "v1/rejected-calls";
const NAMED_PARTNERS = 3;
const NAMED_CALLS = 10;
const ZONE_ADVICE =
  " The other calls of the source with the wrong clock were recorded with wrong times, and may have wrong prices. Undo its import on the Import page, and import the file again with the right time zone. Do not shift them if another source has calls at those times, because a shift moves these too.";

/** By action, the question before it and the label of its answer. Each takes the number of CDRs in words. */
const CONFIRMATIONS = {
  discard: (cdrs) => [`Discard ${cdrs}? Discarded calls are not billed unless they are sent again.`, "Discard"],
  record: (cdrs) => [
    `Record ${cdrs} as further calls? If they are duplicates, their calls are billed twice.`,
    "Record",
  ],
  always: (cdrs) => [
    `Record ${cdrs} as further calls, and all identical rows in later files of this source? Any that are duplicates are billed twice.`,
    "Record",
  ],
  replace: (cdrs) => [`Withdraw the recorded calls, and bill ${cdrs} instead?`, "Replace"],
  dismiss: () => ["Dismiss these calls? Those that you have not withdrawn stay billed.", "Dismiss"],
};

/** Apply an action to a group. Both are read from the button, because a refresh reuses it for other groups. */
async function act({ target }, onChanged) {
  const choice = target.value;
  const { cause, cdrs, last, file } = target.parentElement.dataset;
  const [question, answer] = CONFIRMATIONS[choice]?.(f.plural(Number(cdrs), "CDR")) ?? [];
  if (question && !(await ask(question, answer))) return;
  const action = choice === "always" ? { action: "record", always: true } : { action: choice };
  await fetchJson(REJECTED_PATH, { body: { ...action, cause, file, last_ms: Number(last) } }).then(
    ({ groups }) => onChanged(groups),
    (error) => notify(errorText(error)),
  );
}

/** @param {any[]} calls possible duplicates that are already recorded */
function adviceForRecorded(calls) {
  const named = calls
    .slice(0, NAMED_CALLS)
    .map((call) => `${call.partner}, ${utcMinute(call.setup_ms)}, ${call.seconds} s`);
  const more = calls.length > NAMED_CALLS ? `; /${REJECTED_PATH} lists all` : "";
  return `These calls may be billed twice: ${named.join("; ")}${more}. Withdraw the duplicates with a correction, then dismiss this task.`;
}

const hasIdenticalRows = (group) => group.may_be_duplicates && !group.can_replace;

function adviceFor(group) {
  const { cause, recorded = [], examples } = group;
  if (recorded.length)
    return (
      adviceForRecorded(recorded) +
      (group.stops_closing === false ? " They may also be separate calls, so they do not stop a closing." : "")
    );
  if (hasIdenticalRows(group))
    return `${examples.join(" ")} Each repeats an earlier row in every cell, and is not billed yet. Discard them if they are copies. Otherwise, record them.`;
  if (group.may_be_duplicates)
    return `${examples.join(" ")} These CDRs are not billed yet. Discard them if they describe the recorded calls, or replace those calls if these CDRs correct them. Otherwise, record them.${cause.includes("time zone") ? ZONE_ADVICE : ""}`;
  if (cause.includes("too old")) return "If a retry does not help, settle these calls with a credit or debit note.";
  return group.can_retry
    ? "Retry once the cause is fixed, or import corrected CDRs and discard these."
    : "Correct these rows, and import the file again. Discard any that should not be billed.";
}

/** Return the value and the label of each button of a group. */
function actionsFor(group) {
  if (group.recorded?.length) return [["dismiss", "Dismiss"]];
  return [
    ...(group.can_replace ? [["replace", "Replace recorded calls"]] : []),
    ...(group.may_be_duplicates ? [["record", "Record as further calls"]] : []),
    ...(hasIdenticalRows(group) ? [["always", "Always record for this source"]] : []),
    ...(group.can_retry && !group.may_be_duplicates ? [["retry", "Retry"]] : []),
    ["discard", "Discard"],
  ];
}

/** Return the task for the CDRs of a group that are from one file, or for all of them without a file. */
function taskFor(group, file, onChanged) {
  const { cause, partners, retrying, last_ms: lastMs, stops_closing: stopsClosing = true } = group;
  const isRecorded = Boolean(group.recorded?.length);
  const cdrs = file?.cdrs ?? group.cdrs;
  const isRetrying = retrying === group.cdrs;
  const whose =
    partners.length > NAMED_PARTNERS ? f.plural(partners.length, "partner") : partners.map(displayName).join(", ");
  const button = (/** @type {string[]} */ [value, label]) =>
    h("button", { type: "button", disabled: isRetrying, value, onclick: (event) => act(event, onChanged) }, label);
  return {
    kind: stopsClosing ? "Rejected" : "In doubt",
    isUrgent: stopsClosing,
    stopsClosing,
    title: `${f.plural(cdrs, "CDR")}${isRecorded ? "" : " rejected"}${file?.name ? ` in ${file.name}` : ""}: ${cause}`,
    detail: `${whose && `Calls with ${whose}. `}Last ${isRecorded ? "found" : "rejected"} ${utcMinute(lastMs)}. ${retrying ? "Retrying…" : adviceFor(group)}`,
    buttons: h(
      "span",
      { class: "buttons", "data-cause": cause, "data-cdrs": cdrs, "data-last": lastMs, "data-file": file?.id },
      file?.id && !group.may_be_duplicates
        ? h("a", { class: "button", href: viewUrl("rejected", { file: file.id }) }, "Show rows")
        : null,
      onChanged ? actionsFor(group).map(button) : null,
    ),
  };
}

/**
 * Return a task for each file of each group.
 * @param {any[]} groups
 * @param {((groups: any[]) => void) | null} onChanged null if the user may not change anything
 */
export const rejectedTasks = (groups, onChanged) =>
  groups.flatMap((group) =>
    (group.files?.length ? group.files : [null]).map((file) => taskFor(group, file, onChanged)),
  );
