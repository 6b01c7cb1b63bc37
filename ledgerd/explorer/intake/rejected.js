// The tasks for rejected CDRs: one for each cause, with buttons that retry, discard or record them.

import { fetchJson } from "../lib/api.js";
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

/** Apply an action to a group. Both are read from the button, because a refresh reuses it for other groups. */
async function act({ target }, onChanged) {
  const action = target.value;
  const { cause, cdrs, last } = target.parentElement.dataset;
  if (
    action === "discard" &&
    !(await ask(
      `Discard ${f.plural(Number(cdrs), "CDR")}? Discarded calls are not billed unless they are sent again.`,
      "Discard",
    ))
  )
    return;
  if (
    action === "record" &&
    !(await ask(
      `Record ${f.plural(Number(cdrs), "CDR")} as further calls? If they are duplicates, their calls are billed twice.`,
      "Record",
    ))
  )
    return;
  if (
    action === "dismiss" &&
    !(await ask("Dismiss these calls? Those that you have not withdrawn stay billed.", "Dismiss"))
  )
    return;
  await fetchJson(REJECTED_PATH, { body: { action, cause, last_ms: Number(last) } }).then(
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

/**
 * Return a task for each group.
 * @param {any[]} groups
 * @param {((groups: any[]) => void) | null} onChanged null if the user may not change anything
 */
export const rejectedTasks = (groups, onChanged) =>
  groups.map(
    ({
      cause,
      cdrs,
      retrying,
      partners,
      can_retry: canRetry,
      last_ms: lastMs,
      may_be_duplicates: mayBeDuplicates,
      examples,
      recorded = [],
      stops_closing: stopsClosing = true,
    }) => {
      const whose =
        partners.length > NAMED_PARTNERS ? f.plural(partners.length, "partner") : partners.map(displayName).join(", ");
      const advice = recorded.length
        ? adviceForRecorded(recorded) +
          (stopsClosing ? "" : " They may also be separate calls, so they do not stop a closing.")
        : mayBeDuplicates
          ? `${examples.join(" ")} These CDRs are not billed yet. Discard them if they describe the recorded calls. Otherwise, record them.${cause.includes("time zone") ? ZONE_ADVICE : ""}`
          : cause.includes("too old")
            ? "If a retry does not help, settle these calls with a credit or debit note."
            : canRetry
              ? "Retry once the cause is fixed, or import corrected CDRs and discard these."
              : "Correct these rows, import the file again, and discard these.";
      return {
        kind: stopsClosing ? "Rejected" : "In doubt",
        isUrgent: stopsClosing,
        stopsClosing,
        title: `${f.plural(cdrs, "CDR")}${recorded.length ? "" : " rejected"}: ${cause}`,
        detail: `${whose && `Calls with ${whose}. `}Last ${recorded.length ? "found" : "rejected"} ${utcMinute(lastMs)}. ${retrying ? "Retrying…" : advice}`,
        buttons:
          onChanged &&
          h(
            "span",
            { class: "buttons", "data-cause": cause, "data-cdrs": cdrs, "data-last": lastMs },
            mayBeDuplicates
              ? h(
                  "button",
                  {
                    type: "button",
                    disabled: retrying === cdrs,
                    value: "record",
                    onclick: (event) => act(event, onChanged),
                  },
                  "Record as further calls",
                )
              : canRetry
                ? h(
                    "button",
                    {
                      type: "button",
                      disabled: retrying === cdrs,
                      value: "retry",
                      onclick: (event) => act(event, onChanged),
                    },
                    "Retry",
                  )
                : null,
            h(
              "button",
              {
                type: "button",
                disabled: retrying === cdrs,
                value: recorded.length ? "dismiss" : "discard",
                onclick: (event) => act(event, onChanged),
              },
              recorded.length ? "Dismiss" : "Discard",
            ),
          ),
      };
    },
  );
