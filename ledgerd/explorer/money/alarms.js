// The tasks for traffic alarms.

import { fetchJson } from "../lib/api.js";
import { h, notify } from "../lib/dom.js";
import { utcMinute } from "../settlement/parts.js";
import { errorText } from "../settlement/settlement_api.js";

export const ALARMS_PATH = "v1/alarms";

/** The alarm is an attribute of the button, because a refresh keeps an equal button with its listener. */
const dismiss = ({ target }, onChanged) =>
  fetchJson(`${ALARMS_PATH}/${target.dataset.alarm}/dismissal`, { body: {} }).then(onChanged, (error) =>
    notify(errorText(error)),
  );

/**
 * Return a task for each alarm that needs action, and for whatever is not being checked.
 * @param {{alarms?: any[], unchecked?: string[], failures?: string[]}} response
 * @param {((response: any) => void) | null} onChanged null if the user may not change anything
 */
export const alarmTasks = ({ alarms = [], unchecked = [], failures = [] }, onChanged) => [
  ...failures.map((detail) => ({ kind: "Error", title: "Alarms may be missing", detail, isUrgent: true })),
  ...unchecked.map((title) => ({
    kind: "Currency",
    title,
    detail: "There is no current exchange rate.",
    href: "#/exchange-rates",
    action: "Add a rate",
  })),
  ...alarms
    .filter((alarm) => alarm.needs_action)
    .map(({ id, event: cause, title, text, amount, url, raised_ms: raisedMs, has_ended: hasEnded }) => ({
      kind: "Alarm",
      cause,
      title,
      stake: Number(amount),
      isUrgent: !hasEnded,
      detail: `${text.replace(`${title}. `, "")} Raised ${utcMinute(raisedMs)}${hasEnded ? "; no longer detected" : ""}.`,
      buttons: h(
        "span",
        { class: "buttons" },
        h("a", { class: "button", href: url.slice(url.indexOf("#")) }, "View calls"),
        onChanged &&
          h("button", { type: "button", "data-alarm": id, onclick: (event) => dismiss(event, onChanged) }, "Dismiss"),
      ),
    })),
];
