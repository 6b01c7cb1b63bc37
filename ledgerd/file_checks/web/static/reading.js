// Shows how each file was read, with controls that correct it.

import { dateInput, zoneSelect } from "./explorer/lib/controls.js";
import { h } from "./explorer/lib/dom.js";

/** @typedef {import("./api.js").Choices} Choices */
/** @typedef {{field: string, label: string, column: string, format: string, is_used: boolean}} ColumnChoice */
/** @typedef {{names: string[], columns: ColumnChoice[], remarks: string[], allows_none: boolean}} FileColumns */
/** @typedef {{field: string, role: string, label: string, kind: string, values: string[][], example: string}} Setting */
/** @typedef {(value: any) => void} OnChange Called with undefined to leave the choice to the server. */

const NO_COLUMN = "none";

/** @param {string[][]} values With their labels. @param {string} chosen @param {object} attributes */
function select(values, chosen, attributes) {
  // A profile may have a value that the list lacks.
  const all = values.some(([value]) => value === chosen) ? values : [...values, [chosen, chosen]];
  return h(
    "select",
    attributes,
    all.map(([value, label]) => h("option", { value, selected: value === chosen }, label)),
  );
}

/** @param {Setting} setting @param {string | undefined} period A month, a day, or FIRST..LAST. @param {OnChange} onChange */
function periodControl({ label }, period = "", onChange) {
  const [year, month] = period.split("-").map(Number);
  const days = /^\d{4}-\d\d$/.test(period)
    ? [`${period}-01`, `${period}-${new Date(year, month, 0).getDate()}`]
    : period.split("..");
  const onchange = () => {
    const [from, to] = [first.value || last.value, last.value || first.value];
    onChange(from ? `${from}..${to}` : undefined);
  };
  const first = dateInput(null, { value: days[0], "aria-label": "First day", onchange });
  const last = dateInput(null, { value: days.at(-1), "aria-label": "Last day", onchange });
  return h("fieldset", { class: "double" }, h("legend", null, label), h("div", { class: "row" }, first, "to", last));
}

/** @param {Setting} setting @param {string[] | undefined} conditions @param {OnChange} onChange @param {string[]} names */
function conditionsControl({ label }, conditions = [], onChange, names) {
  const read = (row) => [...row.children].map((control) => control.value);
  const onchange = () => {
    const rows = [...group.querySelectorAll(".row")].map(read);
    const complete = rows.filter(([column]) => column).map((parts) => parts.join(""));
    if (rows.every(([column, , value]) => column && value)) group.append(row(""));
    onChange(complete.length ? complete : undefined);
  };
  const row = (condition) => {
    const [, column = "", operator = "=", value = ""] = /^(.*?)(!?=)(.*)$/s.exec(condition) ?? [];
    return h(
      "div",
      { class: "row" },
      select([["", "No filter"], ...names.map((name) => [name, name])], column, {
        "aria-label": "Filter column",
        onchange,
      }),
      select(
        [
          ["=", "is"],
          ["!=", "is not"],
        ],
        operator,
        { "aria-label": "Filter operator", onchange },
      ),
      h("input", { value, "aria-label": "Filter value", placeholder: "e.g. a trunk", onchange }),
    );
  };
  const group = h("fieldset", { class: "double" }, h("legend", null, label), [...conditions, ""].map(row));
  return group;
}

/** @param {Setting} setting @param {any} value @param {OnChange} onChange @param {string[]} names Of all columns. */
function settingControl(setting, value, onChange, names) {
  const { kind, label, values, example: placeholder } = setting;
  if (kind === "period") return periodControl(setting, value, onChange);
  if (kind === "conditions") return conditionsControl(setting, value, onChange, names);
  const parse = {
    select: String,
    text: String,
    seconds: Number,
    list: (text) =>
      text
        .split(/[,;]/)
        .map((item) => item.trim())
        .filter(Boolean),
  }[kind];
  const oninput = ({ target }) => onChange(target.value.trim() ? parse(target.value) : undefined);
  const control = {
    select: () =>
      setting.field.endsWith("timezone")
        ? zoneSelect(null, { value, blank: "Automatic", oninput })
        : select([["", "Automatic"], ...values], value ?? "", { oninput }),
    seconds: () => h("input", { type: "number", min: 0, step: "any", value, placeholder, oninput }),
    text: () => h("input", { value, placeholder, oninput }),
    list: () => h("input", { value: value?.join(", "), placeholder, oninput }),
  }[kind]();
  return h("label", null, label, control);
}

/** @param {ColumnChoice} choice @param {FileColumns} file @param {string | undefined} chosen @param {OnChange} onChange */
function columnControl({ label, column, format }, { names, allows_none: allowsNone }, chosen, onChange) {
  const automatic = !chosen && column ? `${column} (auto)` : "Automatic";
  const values = [
    ["", automatic],
    ...names.map((name) => [name, name]),
    ...(allowsNone ? [[NO_COLUMN, "No such column"]] : []),
  ];
  const oninput = ({ target }) => onChange(target.value || undefined);
  return h(
    "label",
    null,
    label,
    select(values, chosen ?? "", { oninput, "aria-label": label }),
    format && h("span", { class: "note" }, format),
  );
}

/**
 * Return a control that stores its value in `values`, and is highlighted while it has one.
 * @param {Record<string, any>} values @param {string} key @param {() => void} onChange
 * @param {(value: any, onChange: OnChange) => HTMLElement} create
 */
function bind(values, key, onChange, create) {
  const control = create(values[key], (value) => {
    if (value === undefined) delete values[key];
    else values[key] = value;
    control.classList.toggle("set", key in values);
    onChange();
  });
  control.classList.toggle("set", key in values);
  return control;
}

/** Return a control, marked if the refusal points to it. @param {HTMLElement} element @param {boolean} isWanted */
function highlight(element, isWanted) {
  element.classList.toggle("wanted", isWanted);
  if (isWanted) element.querySelector("select, input")?.setAttribute("aria-invalid", "true");
  return element;
}

/**
 * Return the section for the files of one role. Its controls change `choices`.
 * @param {{role: string, title: string, files: File[], settings: Setting[]}} section
 * @param {import("./findings.js").Outcome} outcome @param {Choices} choices @param {() => void} onChange
 * @returns {HTMLElement}
 */
export function fileSection({ role, title, files, settings }, outcome, choices, onChange) {
  const file = outcome.files[role] ?? { names: [], columns: [], remarks: [] };
  const { names, columns, remarks } = file;
  const chosen = (choices[`${role}_columns`] ??= {});
  const unlisted = Object.keys(chosen).filter((field) => !columns.some((choice) => choice.field === field));
  const all = [...columns, ...unlisted.map((field) => ({ field, label: field }))];
  const isWanted = (choice) => outcome.settings.includes(`${role}_columns.${choice.field}`);
  const control = (choice) => {
    const element = bind(chosen, choice.field, onChange, (value, set) => columnControl(choice, file, value, set));
    return highlight(element, isWanted(choice));
  };
  const isShown = (choice) => choice.is_used || choice.field in chosen || isWanted(choice);
  const others = all.filter((choice) => !isShown(choice));
  const callNames = [...new Set([...names, ...(outcome.files.theirs?.names ?? [])])];
  const settingControls = settings.map((setting) => {
    const element = bind(choices, setting.field, onChange, (value, set) =>
      settingControl(setting, value, set, callNames),
    );
    return highlight(element, outcome.settings.includes(setting.field));
  });
  const read = columns
    .filter(({ column, format }) => column || format)
    .map(({ label, column, format }) => `${label}: ${[column, format].filter(Boolean).join(", ")}`);
  const set = settings.filter(({ field }) => field in choices).map(({ field, label }) => `${label}: ${choices[field]}`);
  return h(
    "section",
    { class: "file", "aria-label": `Settings: ${title}` },
    h("h3", null, title, h("span", { class: "soft" }, ` · ${files.map(({ name }) => name).join(", ")}`)),
    remarks.map((remark) => h("p", { class: "note" }, remark)),
    h("p", { class: "note print-only" }, [...read, ...set].join("; ")),
    h("div", { class: "controls" }, all.filter(isShown).map(control)),
    others.length > 0 &&
      h("details", null, h("summary", null, "Other columns"), h("div", { class: "controls" }, others.map(control))),
    settingControls.length > 0 && h("div", { class: "controls" }, settingControls),
  );
}
