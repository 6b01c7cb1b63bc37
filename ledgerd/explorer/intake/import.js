// Imports files of the carrier's own calls: a preview of each file with its questions, then the import.

import { field, pageHeading } from "../lib/components.js";
import { ask, factList, h, setContent, update } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { acceptFiles, progressBar, uploadedFile } from "../lib/uploads.js";
import { controlField, controlValue, readOnlyNote, runForm, select, signingForm, textInput } from "../settlement/forms.js";
import { listing, minutes, utcMinute } from "../settlement/parts.js";
import { clearColumnsOnNewSwitch, columnFields, sourceNotes } from "./file_columns.js";
import { chargeComparison, differenceText } from "./switch_charges.js";
import { sourceList } from "./sources.js";

const REREAD = [["", "Skip them"], ["yes", "Import them as further calls"]];
const DIRECTIONS = [["outgoing", "Calls to the partner"], ["incoming", "Calls from the partner"]];

/**
 * Show the import in `page`.
 * @param {HTMLElement} page
 * @param {{own: string, partners: string[], mayEdit: boolean}} carrier
 */
export function mountImport(page, carrier) {
  const [previews, sources] = [h("div"), sourceList(carrier.mayEdit, (files) => showOutcomes(previews, files))];
  const allPanels = [];
  previews.addEventListener("imported", async (/** @type {any} */ { detail: imported }) => {
    sources.refresh();
    for (const panel of allPanels) await panel.adoptAnswers(imported);
  });
  const form = signingForm("Add call files", () => {},
    h("p", { class: "soft" }, "Drop your switch's CDR files or call exports here, with calls of up to a year ago. You will see a preview of each file. " +
      "Importing a file twice changes nothing."),
    h("div", { class: "fields-grid wide" }, field("Call files", h("input", { type: "file", name: "file", multiple: true }))));
  acceptFiles(form, async (files) => {
    const panels = files.map((file) => filePanel(file, carrier));
    allPanels.push(...panels);
    previews.prepend(...panels.map((panel) => panel.form));
    for (const panel of panels) await panel.preview();
  });
  setContent(page, pageHeading("Import calls"), carrier.mayEdit ? form : readOnlyNote(), previews, sources.element,
    h("datalist", { id: "partners" }, carrier.partners.map((value) => h("option", { value }, displayName(value)))));
}

function filePanel(file, carrier) {
  const [upload, content] = [uploadedFile(file), h("div")];
  /** @type {any[]} */
  let [request, report] = [{ saved_profile: "use" }, null];
  const run = (changed, isPreview) => runForm(form, async () => {
    report = await upload.run("import", { ...changed, is_preview: isPreview }, progressBar(form));
    request = changed;
    if (report.is_imported) await upload.remove();
    setContent(content, report.is_imported ? importedView(report, request, carrier) : previewView());
    if (report.is_imported) form.dispatchEvent(new CustomEvent("imported", { bubbles: true, detail: report }));
  });
  const entered = () => requestOf(Object.fromEntries(new FormData(form)), report);
  const answer = (choices) => {
    const changes = Object.entries(choices).filter(([name, value]) => JSON.stringify(value) !== JSON.stringify(report.choices[name]));
    run({ ...entered(), choices: { ...entered().choices, ...Object.fromEntries(changes) } }, true);
  };
  const start = async () => {
    const risk = request.includes_reread && rereadText(report, request) || overlapText(report) || differenceText(report);
    if (!risk || await ask(risk, "Import anyway")) run(request, false);
  };
  function previewView() {
    const isSettled = !report.refusal && !report.questions.length;
    return [
      report.refusal ? h("p", { class: "banner warn", role: "alert" }, report.refusal) : null,
      report.questions.map(({ text, answers }) => h("p", { class: "banner" }, text,
        answers.map(({ label, choices }) => [" ", h("button", { type: "button", onclick: () => answer(choices) }, label)]))),
      isSettled ? [figures(report, carrier), warning(rereadText(report, request)), warning(overlapText(report)), sourceNotes(report), chargeComparison(report)] : null,
      report.sample.length ? listing("First calls", [["Start, UTC"], ["Caller"], ["Called number"], ["Seconds", "n"]],
        report.sample.map((call) => [f.utcSecond(call.setup_ms), call.caller, call.called, f.count(call.seconds)]), "") : null,
      h("details", { open: !isSettled || report.names_no_trunks && !request.partner }, h("summary", null, "Settings"), settingFields(report, request)),
      columnFields(report),
      h("p", { class: "filter-end" },
        isSettled && report.calls + report.parts ? h("button", { type: "button", class: "primary", onclick: start }, "Import") : null, h("button", null, "Update the preview")),
    ];
  }
  const form = signingForm(file.name, () => run(entered(), true), content);
  clearColumnsOnNewSwitch(form);
  // Only what has been previewed can be imported.
  form.addEventListener("input", () => form.querySelector("button.primary")?.remove());
  // An import saves its answers, which may settle the questions about another file with the same columns.
  async function adoptAnswers({ source, choices }) {
    if (!report?.questions.length || report.source.layout !== source.layout) return;
    await run({ ...entered(), saved_profile: "use" }, true);
    // The service does not apply the zone to a file that may be another switch's.
    if (report.questions.length && form.elements.timezone) form.elements.timezone.value ||= choices.timezone ?? "";
  }
  return { form, adoptAnswers, preview: () => run(request, true) };
}

const warning = (text) => (text ? h("p", { class: "banner warn" }, text) : null);

const rereadText = ({ reread }, request) => (reread
  ? `An earlier import read ${f.plural(reread, "call")} of this file differently, e.g. in another time zone. ` +
    (request.includes_reread ? "Such calls are billed twice, unless you have discarded or withdrawn the earlier ones." : "Such calls are skipped, and stay as they were first read. If that import was wrong, undo it below, and import the file again.") : "");

const overlapText = ({ platform, calls, reread, repeated, already_received: received }) => (received && !platform && reread + repeated < calls
  ? "The service already has answered calls from these days. Any that this file repeats are billed once, provided that its time zone " +
    "is right. Check the times below." : "");

function figures(report, { own, partners }) {
  const owner = (name) => (!name ? "on unassigned trunks (held until you assign them)" : name === own ? "without a partner"
    : `with ${displayName(name)}${partners.includes(name) ? "" : " (held until you add this partner)"}`);
  const lines = (counts, describe) => (Object.keys(counts).length ? Object.entries(counts).map(([key, count]) => h("div", null, describe(key, count))) : null);
  return factList(
    ["Format", report.platform || report.source.switch || "Call export"],
    ["Calls", `${f.count(report.calls)}, of which ${f.count(report.answered)} answered, ${minutes(report.seconds)} minutes`],
    ["Period", report.calls ? `${utcMinute(report.first_ms)} to ${utcMinute(report.last_ms)}` : null],
    ["Partners", lines(report.by_partner, (name, count) => `${f.plural(count, "call")} ${owner(name)}`)],
    ["Imported before", report.repeated ? `${f.plural(report.repeated, "call")}, which will not be billed twice` : null],
    ["Partial records", report.parts ? `${f.count(report.parts)}, each a part of a longer call or one of its legs` : null],
    ["Too old", report.too_old ? `${f.plural(report.too_old, "call")} from more than a year ago, skipped` : null],
    ["Too recent", report.too_new ? `${f.plural(report.too_new, "call")}, skipped` : null],
    ["Rejected", lines(report.unreadable, (cause, count) => `${f.plural(count, "row")}: ${cause}`)]);
}

/** Say for each imported file which of its rows have not reached an account. */
function showOutcomes(previews, files) {
  for (const place of previews.querySelectorAll("[data-file]")) {
    const { held, rejected } = files.find((file) => file.id === place.dataset.file)?.rows ?? {};
    update(place, held ? warning([`Held until their trunk, partner or rates are set up: ${f.plural(held, "row")}. `, h("a", { href: "#/" }, "See what is missing")]) : null,
      rejected ? warning([`Rejected, or held as possible duplicates: ${f.plural(rejected, "row")}. `, h("a", { href: "#/" }, "Review them")]) : null);
  }
}

const importedView = (report, request, carrier) => [
  report.reread && report.reread >= report.calls && !request.includes_reread ? h("p", { class: "banner", role: "status" }, "The file has no new calls.")
    : h("p", { class: "banner done", role: "status" }, "The file was imported.", report.by_partner[""] ? [" Next, ", h("a", { href: "#/trunks" }, "assign its trunks"), "."] : null),
  h("div", { "data-file": report.file_id, role: "status" }),
  warning(rereadText(report, request)), figures(report, carrier)];

function settingFields({ names_no_trunks: needsPartner, controls, choices, reread }, request) {
  return [h("div", { class: "fields-grid" },
    needsPartner ? [field("Partner", textInput("partner", { list: "partners", value: request.partner ?? "" })), field("The file contains", select("side", DIRECTIONS, request.direction)),
      field("Product", textInput("product", { value: request.product ?? "", placeholder: "Default" }))] : null,
    controls.map((control) => controlField(control, choices[control.field])),
    reread ? field("Calls that were read differently before", select("reread", REREAD, request.includes_reread ? "yes" : "")) : null,
    field("Only calls before (UTC)", h("input", { type: "datetime-local", name: "before_ms", value: request.before_ms ? new Date(request.before_ms).toISOString().slice(0, 16) : "" })))];
}

function requestOf(values, { controls, columns }) {
  const given = (pairs) => Object.fromEntries(pairs.filter(([, value]) => value));
  const choices = given(controls.map((control) => [control.field, controlValue(control, values[control.field])]));
  choices.ours_columns = given((columns?.columns ?? []).map(({ field: name }) => [name, values[`column.${name}`]]));
  return given(Object.entries({
    includes_reread: Boolean(values.reread),
    saved_profile: "replace",
    choices, partner: values.partner?.trim(), direction: values.side, product: values.product?.trim(), before_ms: values.before_ms && Date.parse(`${values.before_ms}Z`),
  }));
}
