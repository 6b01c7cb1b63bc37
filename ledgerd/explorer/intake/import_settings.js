// The settings of an import. Those that a question is about are shown, and the others are folded.

import { field } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h } from "../lib/dom.js";
import { controlField, controlValue, select, textInput } from "../settlement/forms.js";

const REREAD = [
  ["", "Skip them"],
  ["yes", "Import them as further calls"],
];
const DIRECTIONS = [
  ["outgoing", "Calls to the partner"],
  ["incoming", "Calls from the partner"],
];

/** Return the fields of the settings that a report's questions or refusal name. */
export function askedSettings({ controls, questions, refusal }) {
  const text = [refusal, ...questions.map((question) => question.text)].join(" ");
  return controls.filter(({ label }) => text.includes(`“${label}`)).map((control) => control.field);
}

/**
 * Return the fields to show, and the folded ones.
 * @param {any} report @param {any} request
 * @param {{asked: Set<string>, hasReread: boolean, fileCount: number}} group
 */
export function settingFields(
  { names_no_trunks: namesNoTrunks, controls, choices },
  request,
  { asked, hasReread, fileCount },
) {
  const needsPartner = namesNoTrunks || Boolean(request.partner);
  const fields = (isAsked) =>
    controls
      .filter((control) => asked.has(control.field) === isAsked)
      .map((control) => controlField(control, choices[control.field]));
  const shown = fields(true);
  if (needsPartner) {
    shown.push(
      field(
        fileCount > 1 ? `Partner of all ${fileCount} files` : "Partner",
        textInput("partner", { list: "partners", value: request.partner ?? "" }),
      ),
      field("Direction of the calls", select("side", DIRECTIONS, request.direction)),
    );
  }
  const folded = h(
    "details",
    { "data-fold": "settings" },
    h("summary", null, "Settings"),
    h(
      "div",
      { class: "fields-grid" },
      needsPartner
        ? field("Product", textInput("product", { value: request.product ?? "", placeholder: "Default" }))
        : null,
      fields(false),
      hasReread
        ? field(
            "Calls that were read differently before",
            select("reread", REREAD, request.includes_reread ? "yes" : ""),
          )
        : null,
      field(
        "Only calls before (UTC)",
        dateInput("before_ms", {
          unit: "minute",
          value: request.before_ms ? new Date(request.before_ms).toISOString().slice(0, 16) : "",
        }),
      ),
    ),
  );
  return { shown: shown.length ? h("div", { class: "fields-grid asked" }, shown) : null, folded };
}

/** Return the request for the values of a form that shows `report`. */
export function requestOf(values, { controls, columns }) {
  const given = (pairs) => Object.fromEntries(pairs.filter(([, value]) => value));
  const choices = given(controls.map((control) => [control.field, controlValue(control, values[control.field])]));
  choices.ours_columns = given((columns?.columns ?? []).map(({ field: name }) => [name, values[`column.${name}`]]));
  return given(
    Object.entries({
      includes_reread: Boolean(values.reread),
      saved_profile: "replace",
      choices,
      partner: values.partner?.trim(),
      direction: values.side,
      product: values.product?.trim(),
      before_ms: values.before_ms && Date.parse(`${values.before_ms}Z`),
    }),
  );
}
