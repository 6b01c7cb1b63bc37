// Words the node's problem documents for pages, which have form fields instead of commands and options.

/**
 * @typedef {object} Problem See docs/develop/api.md, "Errors".
 * @property {string} [detail]
 * @property {string} [field]
 * @property {string} [summary]
 * @property {string} [hint]
 * @property {{text?: string, field?: string, value?: string}[]} [hint_parts]
 */

/** @param {string} field */
const spelledOut = (field) => field[0].toUpperCase() + field.slice(1).replaceAll("_", " ");

/**
 * Return the hint of a problem, without commands.
 * @param {Problem} problem @param {(field: string) => string | undefined} labelOf
 */
export function problemHint(problem, labelOf = () => undefined) {
  const words = problem.hint_parts?.map(({ text = "", field, value }) =>
    field ? `“${labelOf(field) ?? spelledOut(field)}${value ? `: ${value}` : ""}”` : text,
  );
  return words?.join("") ?? problem.hint ?? "";
}

/**
 * Return the whole message of a problem.
 * @param {Problem & {reason?: string}} problem @param {(field: string) => string | undefined} labelOf
 */
export function problemText(problem, labelOf = () => undefined) {
  const { detail = "", field = "", reason, summary } = problem;
  if (!summary) return detail;
  const where = reason ? (labelOf(field) ?? spelledOut(field)) : field;
  return [where ? `${where}: ${summary}` : summary, problemHint(problem, labelOf)].filter(Boolean).join(". ");
}
