// The part of an import's preview in which the user confirms or changes the columns, beside their sample values.

import { downloadButton } from "../lib/components.js";
import { h, setContent } from "../lib/dom.js";
import { select } from "../settlement/forms.js";
import { listing } from "../settlement/parts.js";

const HEADINGS = [["Field"], ["Column", "column-choice"], ["Sample values", "long"]];

/** Return what was decided about a file without a question. */
export const sourceNotes = ({ source }) =>
  source.notes.length
    ? h(
        "ul",
        { class: "soft" },
        source.notes.map((note) => h("li", null, note)),
      )
    : null;

/** Return the lists of columns. They are folded unless the file was refused. */
export function columnFields({ columns, choices, source, refusal }) {
  if (!columns?.names.length) return null;
  const chosen = { ...choices.columns, ...choices.ours_columns };
  const isShown = (choice) => choice.is_used || chosen[choice.field];
  const rows = (list) => list.map((choice) => columnRow(choice, chosen[choice.field], columns.names, source.samples));
  const isNew = !source.is_known && !source.switch;
  return h(
    "details",
    { open: Boolean(refusal), "data-fold": "columns" },
    h("summary", null, "Columns"),
    isNew
      ? h(
          "p",
          { class: "soft" },
          "Check each column against its values. Importing saves these choices for later files with the same columns.",
        )
      : null,
    // Directly within the details, the table would scroll and hide some of its rows.
    h("div", null, listing("Columns", HEADINGS, rows(columns.columns.filter(isShown)), "")),
    h(
      "details",
      null,
      h("summary", null, "Further fields"),
      listing("Further fields", HEADINGS, rows(columns.columns.filter((choice) => !isShown(choice))), ""),
    ),
    source.profile
      ? h(
          "p",
          null,
          downloadButton(
            "Download the profile",
            "source.profile.toml",
            async () => new Blob([source.profile], { type: "application/toml" }),
          ),
          h("span", { class: "soft" }, " for a watched directory or the file checks"),
        )
      : null,
  );
}

function columnRow({ field, label, column, format }, chosen, names, samples) {
  const values = h("span", { class: "soft" });
  const valuesOf = (name) => (samples[name] ?? samples[name.split(" and ")[0]] ?? []).join(", ");
  // A name such as "column 14" says nothing without a value.
  const option = (name) => [
    name,
    /^column \d+$/.test(name) && samples[name]?.length ? `${name}: ${samples[name][0]}` : name,
  ];
  const list = select(
    `column.${field}`,
    [["", column && !chosen ? `${column} (auto)` : "Automatic"], ...names.map(option)],
    chosen,
  );
  const show = () =>
    setContent(
      values,
      [valuesOf(list.value || column), list.value === (chosen ?? "") ? format : ""].filter(Boolean).join("; "),
    );
  list.setAttribute("aria-label", label);
  list.addEventListener("change", show);
  show();
  return [label, list, values];
}

/** Clear the chosen columns and units of a form when its switch changes, because each switch has its own. */
export function clearColumnsOnNewSwitch(form) {
  form.addEventListener("change", ({ target }) => {
    if (target.name !== "switch") return;
    for (const list of form.querySelectorAll("select[name^='column.'], select[name$='_unit']")) list.value = "";
  });
}
