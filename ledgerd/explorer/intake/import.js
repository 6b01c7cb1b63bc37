// Imports files of the carrier's own calls. Those that are dropped together and read alike share one form.

import { field, pageHeading } from "../lib/components.js";
import { h, setContent } from "../lib/dom.js";
import { displayName } from "../lib/service_menu.js";
import { acceptFiles } from "../lib/uploads.js";
import { readOnlyNote, runForm, signingForm } from "../settlement/forms.js";
import { callFile, groupAlike, readFile, showProgress } from "./call_files.js";
import { importForm } from "./import_form.js";
import { showRowOutcomes } from "./import_reports.js";
import { sourceList } from "./sources.js";

const FIRST_REQUEST = { saved_profile: "use" };

/**
 * Show the import in `page`.
 * @param {HTMLElement} page
 * @param {{own: string, partners: string[], mayEdit: boolean}} carrier
 */
export function mountImport(page, carrier) {
  const previews = h("div");
  const sources = sourceList(carrier.mayEdit, (files) => showRowOutcomes(previews, files));
  const groups = [];
  const onImported = (report) => {
    sources.refresh();
    for (const group of groups) group.adoptAnswers(report);
  };
  const addGroup = (files, request) => {
    const group = importForm(files, request, { carrier, onImported, addGroup });
    groups.push(group);
    return group;
  };
  const form = signingForm(
    "Add call files",
    () => {},
    h(
      "p",
      { class: "soft" },
      "Drop all your switch's CDR files or call exports here at once, with calls of up to a year ago. You will see a preview first. " +
        "Importing a file twice changes nothing.",
    ),
    h(
      "div",
      { class: "fields-grid wide" },
      field("Call files", h("input", { type: "file", name: "file", multiple: true })),
    ),
  );
  acceptFiles(form, (dropped) =>
    runForm(form, async () => {
      const files = dropped.map(callFile).toSorted((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
      for (const file of files)
        await readFile(file, { ...FIRST_REQUEST, is_preview: true }, showProgress(form, file, files));
      const forms = groupAlike(files).map((alike) => addGroup(alike, FIRST_REQUEST).form);
      previews.prepend(...forms);
      forms[0]?.scrollIntoView();
    }),
  );
  setContent(
    page,
    pageHeading("Import calls"),
    carrier.mayEdit ? form : readOnlyNote(),
    previews,
    sources.element,
    h(
      "datalist",
      { id: "partners" },
      carrier.partners.map((value) => h("option", { value }, displayName(value))),
    ),
  );
}
