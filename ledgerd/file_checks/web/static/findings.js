// Shows the findings of a check. messages.py describes the fields.

import { dayChart, destinationChart } from "./bar_charts.js";
import { h, setContent, table } from "./explorer/lib/dom.js";

/** @typedef {import("./api.js").Choices} Choices */
/** @typedef {{title: string, names: string[], rows: string[][], text_columns: number}} PageTable */
/** @typedef {{name: string, numbers: string, cells: string[], reasons: string[], has_calls: boolean}} Line */
/** @typedef {{text: string, answers: {label: string, choices: Choices}[]}} Question */
/** @typedef {{table: PageTable, offset: number, total: number, page_size: number}} CallPage */
/** @typedef {(line: number, offset: number) => Promise<CallPage | undefined>} LoadCalls */
/**
 * @typedef {object} Findings
 * @property {string} title
 * @property {string} verdict
 * @property {"good" | "bad" | "provisional"} tone
 * @property {{label: string, value: string, note: string}[]} figures
 * @property {Question[]} questions
 * @property {string[]} notes
 * @property {string[]} settled
 * @property {PageTable[]} reconciliations
 * @property {PageTable[]} details
 * @property {import("./bar_charts.js").Chart} days
 * @property {import("./bar_charts.js").Chart} destinations
 * @property {string} lines_title
 * @property {string[]} line_names
 * @property {Line[]} lines
 * @property {boolean} has_package
 * @property {string} package_note
 * @property {string} invoice_number
 */
/**
 * @typedef {object} Outcome
 * @property {Findings | null} findings
 * @property {string} refusal
 * @property {string[]} settings
 * @property {Record<string, import("./reading.js").FileColumns>} files
 */

const FIRST_LINES = 25;
const MORE_LINES = 500;

/** @param {PageTable} source @param {boolean} [hidden] Hide the title. */
function textTable({ title, names, rows, text_columns: textColumns }, hidden = true) {
  const isLong = (column) => rows.some((row) => row[column].length > 30);
  const kind = (column) => (column >= textColumns ? "n" : isLong(column) ? "text" : null);
  return table(
    title,
    names.map((name, column) => [name, kind(column)]),
    rows,
    { hidden },
  );
}

/** @param {string[]} sentences */
export function sentenceList(sentences) {
  return h(
    "ul",
    { class: "sentences" },
    sentences.map((sentence) => h("li", null, sentence)),
  );
}

/** @param {Question[]} questions @param {(choices: Choices) => void} onAnswer */
function questionPanel(questions, onAnswer) {
  return h(
    "section",
    { class: "banner questions", "aria-labelledby": "questions-title" },
    h("h2", { id: "questions-title" }, "Confirm before you rely on this result"),
    h("p", { class: "note" }, "These points could not be determined from the files, and each can change the amount."),
    questions.map(({ text, answers }) =>
      h(
        "div",
        { class: "question" },
        h("p", null, text),
        h(
          "div",
          { class: "actions screen-only" },
          answers.map(({ label, choices }) => h("button", { type: "button", onclick: () => onAnswer(choices) }, label)),
          h("a", { href: "#reading" }, "Review the settings"),
        ),
      ),
    ),
  );
}

/** @param {Line} line @param {(offset: number) => Promise<CallPage | undefined>} load */
async function showCalls(line, load) {
  const first = await load(0);
  if (!first) return;
  const [range, calls] = [h("span", { class: "soft", role: "status" }), h("div")];
  let page = first;
  const turn = async (pages) => {
    const next = await load(page.offset + pages * page.page_size);
    if (next) show(next);
    else dialog.close();
  };
  const previous = h("button", { type: "button", class: "end", onclick: () => turn(-1) }, "Previous");
  const next = h("button", { type: "button", onclick: () => turn(1) }, "Next");
  const show = (shown) => {
    page = shown;
    const last = page.offset + page.table.rows.length;
    const count = (number) => number.toLocaleString("en-GB");
    setContent(range, `${count(Math.min(page.offset + 1, last))} to ${count(last)} of ${count(page.total)}`);
    setContent(calls, textTable(page.table, false));
    previous.disabled = page.offset === 0;
    next.disabled = last >= page.total;
  };
  const dialog = h(
    "dialog",
    { "aria-labelledby": "calls-title", onclose: () => dialog.remove() },
    h(
      "div",
      { class: "actions" },
      h("h2", { id: "calls-title" }, `Calls: ${line.name}`),
      range,
      previous,
      next,
      h("button", { type: "button", autofocus: true, onclick: () => dialog.close() }, "Close"),
    ),
    calls,
  );
  show(first);
  document.querySelector("dialog")?.close();
  document.body.append(dialog);
  dialog.showModal();
}

/** @param {Findings} findings @param {LoadCalls} loadCalls */
function linePanel({ lines, lines_title: title, line_names: names }, loadCalls) {
  const row = (line, index) => {
    const difference = line.cells.at(-1);
    const onclick = () => showCalls(line, (offset) => loadCalls(index, offset));
    return [
      [
        line.has_calls ? h("button", { type: "button", class: "plain", onclick }, line.name) : line.name,
        line.numbers && h("span", { class: "soft" }, ` · ${line.numbers}`),
        line.reasons.map((reason) => h("p", { class: "why" }, reason)),
      ],
      ...line.cells.slice(0, -1),
      h("span", { class: { "+": "more", "-": "less" }[difference[0]] }, difference),
    ];
  };
  const panel = h("section", { class: "panel lines" });
  const show = (count) =>
    setContent(
      panel,
      h(
        "div",
        { class: "panel-head" },
        h("h2", null, title),
        h("span", { class: "soft screen-only" }, "Largest difference first. Select a name to see its calls."),
      ),
      table(
        title,
        names.map((name, column) => [name, column ? "n" : "text"]),
        lines.slice(0, count).map(row),
        { hidden: true },
      ),
      count < lines.length &&
        h(
          "div",
          { class: "actions" },
          h("button", { type: "button", onclick: () => show(count + MORE_LINES) }, "Show more"),
          h("span", { class: "soft" }, `Showing ${count} of ${lines.length}`),
        ),
    );
  return show(FIRST_LINES);
}

/**
 * @param {Findings} findings @param {(choices: Choices) => void} onAnswer @param {LoadCalls} loadCalls
 * @returns {(HTMLElement | false)[]}
 */
export function findingPanels(findings, onAnswer, loadCalls) {
  const { tone, figures, questions, notes, details, days, destinations } = findings;
  return [
    h(
      "section",
      { class: `panel verdict ${tone}` },
      h(
        "div",
        { class: "panel-head" },
        h(
          "span",
          { class: "soft" },
          tone === "provisional" && h("span", { class: "tag provisional" }, "Provisional"),
          findings.title,
        ),
        h("button", { type: "button", onclick: () => print() }, "Print"),
      ),
      h("h2", { id: "verdict", tabindex: "-1" }, findings.verdict),
      h(
        "p",
        { class: "pages screen-only" },
        h("a", { href: "#reading" }, "How the files were read"),
        h("a", { href: "#package" }, "Dispute package"),
      ),
    ),
    questions.length > 0 && questionPanel(questions, onAnswer),
    h(
      "div",
      { class: "tiles figures" },
      figures.map(({ label, value, note }) =>
        h(
          "div",
          { class: "tile" },
          h("h2", null, label),
          h("p", { class: "value" }, value),
          h("p", { class: "note" }, note),
        ),
      ),
    ),
    h(
      "section",
      { class: "panel reconciliation" },
      h("h2", null, "Reconciliation"),
      h(
        "div",
        { class: findings.reconciliations.length > 1 && "grid two" },
        findings.reconciliations.map((source, _, all) => textTable(source, all.length === 1)),
      ),
    ),
    notes.length > 0 && h("section", { class: "panel" }, h("h2", null, "Notes"), sentenceList(notes)),
    h(
      "div",
      { class: "grid two" },
      days.labels.length > 0 && dayChart(days),
      destinations.labels.length > 0 && destinationChart(destinations),
    ),
    findings.lines.length > 0 && linePanel(findings, loadCalls),
    details.length > 0 &&
      h(
        "details",
        { class: "panel further" },
        h("summary", null, "Further tables"),
        details.map((source) => textTable(source, false)),
      ),
  ];
}
