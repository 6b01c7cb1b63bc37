// The form of one or more call files that share their settings: the open question, the preview, and one button that imports them all.

import { setZone } from "../lib/controls.js";
import { ask, h, resumeFocus, setContent } from "../lib/dom.js";
import { runForm, signingForm } from "../settlement/forms.js";
import {
  hasQuestions,
  importFile,
  isCurrent,
  isImported,
  isReady,
  isSettled,
  readFile,
  showProgress,
} from "./call_files.js";
import { clearColumnsOnNewSwitch, columnFields } from "./file_columns.js";
import {
  failures,
  figures,
  fileDetails,
  fileTable,
  firstCalls,
  importSummary,
  risksOf,
  rowOutcomes,
  warnings,
} from "./import_reports.js";
import { askedSettings, requestOf, settingFields } from "./import_settings.js";

/** @typedef {import("./call_files.js").CallFile} CallFile */

/** A list reports a change at each key, so the preview waits for a pause. */
const TYPING_PAUSE_MS = 500;

const titleOf = (files) => (files.length > 1 ? `${files.length} files with the same columns` : files[0].name);
const warnOfLeaving = (event) => event.preventDefault();

/**
 * Return the form of some files that have been previewed with `request`.
 * @param {CallFile[]} files
 * @param {any} request
 * @param {{carrier: any, onImported: (report: any) => void, addGroup: (files: CallFile[], request: any) => {form: HTMLElement}}} page
 */
export function importForm(files, request, { carrier, onImported, addGroup }) {
  const content = h("fieldset", { class: "import-files" });
  const form = signingForm(titleOf(files), () => preview(entered()), content);
  /** The settings that were asked for. They stay visible, so that an answer can be checked and changed. */
  const asked = new Set();
  /** @type {CallFile | undefined} The file whose question, calls and columns are shown. */
  let shown;
  /** Counts the edits and previews. A preview that is no longer the latest is abandoned. */
  let revision = 0;
  let queue = Promise.resolve();
  let timer = 0;

  const pending = () => files.filter((file) => !isImported(file));
  const entered = () => (shown ? requestOf(Object.fromEntries(new FormData(form)), shown.report) : request);
  // The service runs one job at a time on a file.
  const enqueue = (action) => (queue = queue.then(() => runForm(form, action)));

  function preview(changed) {
    clearTimeout(timer);
    const started = ++revision;
    content.querySelector("button.primary")?.remove();
    return enqueue(async () => {
      const ordered = pending().toSorted((a, b) => Number(b === shown) - Number(a === shown));
      request = changed;
      for (const file of ordered) file.isOutdated = true;
      for (const file of ordered) {
        if (started !== revision) return;
        await readFile(file, { ...changed, is_preview: true }, showProgress(form, file, ordered));
        // The next answer would outdate the previews of the other files.
        if (file === ordered[0] && hasQuestions(file)) break;
      }
      if (started === revision) draw();
    });
  }

  async function answer(choices, report) {
    const changes = Object.entries(choices).filter(
      ([name, value]) => JSON.stringify(value) !== JSON.stringify(report.choices[name]),
    );
    await preview({ ...entered(), choices: { ...entered().choices, ...Object.fromEntries(changes) } });
    resumeFocus(form.querySelector("h2"));
  }

  async function importReady() {
    if (content.disabled) return;
    const risks = risksOf(files);
    if (risks.length && !(await ask(risks.join(" "), "Import anyway"))) return;
    clearTimeout(timer);
    content.disabled = true;
    addEventListener("beforeunload", warnOfLeaving);
    await enqueue(async () => {
      const ready = files.filter(isReady).toSorted((a, b) => a.report.first_ms - b.report.first_ms);
      for (const file of ready) {
        await importFile(file, showProgress(form, file, ready));
        draw();
        if (isImported(file)) onImported(file.report);
      }
    });
    removeEventListener("beforeunload", warnOfLeaving);
    content.disabled = false;
    const summary = content.querySelector(".banner[role=status]");
    resumeFocus(summary?.querySelector("a"), summary, form.querySelector("h2"));
  }

  function separate(file) {
    files = files.filter((other) => other !== file);
    form.after(addGroup([file], request).form);
    draw();
  }

  /** An import saves its answers, which may settle the questions about other files with the same columns. */
  async function adoptAnswers({ source, choices }) {
    if (content.disabled || !shown || !hasQuestions(shown) || shown.report.source.layout !== source.layout) return;
    await preview({ ...entered(), saved_profile: "use" });
    // The service does not apply the zone to a file that may be another switch's.
    if (shown && hasQuestions(shown) && form.elements.timezone?.value === "" && choices.timezone)
      setZone(form.elements.timezone, choices.timezone);
  }

  function draw() {
    const readable = pending().filter((file) => file.report);
    shown = readable.find(hasQuestions) ?? readable.find(isReady) ?? readable.find(isCurrent) ?? readable[0];
    const focusedName = content.contains(document.activeElement) && document.activeElement?.getAttribute("name");
    const openFolds = [...content.querySelectorAll("[data-fold][open]")].map((fold) => fold.getAttribute("data-fold"));
    form.setAttribute("aria-label", titleOf(files));
    setContent(form.querySelector("h2"), titleOf(files));
    setContent(content, view());
    // Removing a field that has the focus reports a change, although its value has just been previewed.
    clearTimeout(timer);
    for (const fold of content.querySelectorAll("[data-fold]"))
      if (openFolds.includes(fold.getAttribute("data-fold"))) fold.setAttribute("open", "");
    if (focusedName) form.elements[focusedName]?.focus({ preventScroll: true });
  }

  function view() {
    const isSingle = files.length === 1;
    const readyCount = files.filter(isReady).length;
    for (const name of shown ? askedSettings(shown.report) : []) asked.add(name);
    const settings =
      shown &&
      settingFields(shown.report, request, {
        asked,
        hasReread: pending().some((file) => file.report?.reread),
        fileCount: pending().length,
      });
    const importLabel = isSingle
      ? "Import"
      : readyCount === pending().length && readyCount > 1
        ? `Import ${readyCount} files`
        : `Import ${readyCount} of ${files.length} files`;
    return [
      importSummary(files),
      failures(files),
      shown && hasQuestions(shown) ? questionsView(shown) : null,
      settings?.shown,
      isSingle
        ? [rowOutcomes(files[0]), isSettled(files[0]) ? figures(files[0].report, carrier) : null]
        : fileTable(files, carrier, separate),
      warnings(files),
      readyCount
        ? h(
            "p",
            { class: "filter-end" },
            h("button", { type: "button", class: "primary", onclick: importReady }, importLabel),
          )
        : null,
      shown?.report.sample.length
        ? [h("h3", null, isSingle ? "First calls" : `First calls of ${shown.name}`), firstCalls(shown.report)]
        : null,
      isSingle ? pending().map(fileDetails) : filesFold(),
      shown ? [settings?.folded, columnFields(shown.report)] : null,
      pending().length ? h("p", { class: "filter-end" }, h("button", null, "Update the preview")) : null,
    ];
  }

  const questionsView = ({ name, report }) => [
    pending().length > 1
      ? h("p", { class: "soft" }, `This is asked about ${name}. Your answer applies to all ${pending().length} files.`)
      : null,
    report.questions.map(({ text, answers }) =>
      h(
        "p",
        { class: "banner" },
        text,
        answers.map(({ label, choices }) => [
          " ",
          h("button", { type: "button", onclick: () => answer(choices, report) }, label),
        ]),
      ),
    ),
  ];

  const filesFold = () =>
    files.some(isReady)
      ? h(
          "details",
          { "data-fold": "files" },
          h("summary", null, "How each file was read"),
          files
            .filter(isReady)
            .map((file) => [h("h3", null, file.name), figures(file.report, carrier), fileDetails(file)]),
        )
      : null;

  // Below the preview, the progress would be out of sight.
  content.before(form.querySelector("[data-status]"));
  clearColumnsOnNewSwitch(form);
  form.addEventListener("input", () => {
    revision++;
    clearTimeout(timer);
    // Only what has been previewed can be imported.
    content.querySelector("button.primary")?.remove();
  });
  form.addEventListener("change", ({ target }) => {
    const isAnswered = [...content.querySelectorAll(".asked [name]")].every(
      (control) => /** @type {HTMLInputElement} */ (control).value,
    );
    // A question with buttons is answered last, and a preview would disable them under the pointer.
    const awaitsButton = content.querySelector(".banner button") !== null;
    if (target.closest(".asked") && isAnswered && !awaitsButton)
      timer = setTimeout(() => preview(entered()), TYPING_PAUSE_MS);
  });
  draw();
  return { form, adoptAnswers };
}
