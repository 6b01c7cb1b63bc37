// Keeps the start page's list of tasks short, however many partners have the same one.

import { h } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { withDisplayNames } from "../lib/service_menu.js";
import { tag } from "../settlement/parts.js";
import { itemList } from "../settlement/todo.js";

/** Up to this many rows are shown at first. */
const ROWS_MAX = 4;
const CAUSES = new Map([
  ["Statement Review", "statements await your approval"],
  ["Overdue Record", "payments are overdue"],
  ["Payment Record", "payments are due"],
  ["No trunk", "partners have no trunk"],
]);

const folded = (label, title, content) =>
  h("details", { class: "task-group" }, h("summary", null, h("span", null, label), h("span", null, title)), content);

/** Return tasks as a list. In a long one, those with the same cause are folded into the place of the first, and so is its end. */
export function taskList(tasks) {
  if (tasks.length <= ROWS_MAX) return itemList(tasks);
  const rows = [...Map.groupBy(tasks, (task) => task.cause ?? `${task.kind} ${task.action}`)].map(([cause, group]) => {
    if (group.length === 1) return itemList(group);
    const [first] = group;
    const count = group.reduce((sum, task) => sum + (task.count ?? 1), 0);
    const title = CAUSES.has(cause)
      ? `${f.count(count)} ${CAUSES.get(cause)}`
      : `${withDisplayNames(first.title)}, and ${f.count(group.length - 1)} more`;
    return folded(tag(first.kind, group.some((task) => task.isUrgent) ? "bad" : ""), title, itemList(group));
  });
  if (rows.length <= ROWS_MAX) return rows;
  const rest = rows.splice(ROWS_MAX - 1);
  return [rows, folded("", `${f.count(rest.length)} more`, rest)];
}
