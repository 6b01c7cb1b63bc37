// The form with the answers about a partner's rate decks.

import { field } from "../lib/components.js";
import { zoneSelect } from "../lib/controls.js";
import { h } from "../lib/dom.js";
import { select, textInput } from "../settlement/forms.js";

const UNITS = ["minute", "second", "increment"];
export const ROUNDINGS = [..."234"].flatMap((places) => [
  [places, `${places} decimals`],
  [`${places}-up`, `${places} decimals, rounded up`],
]);
/** The settings that are chosen from a list: name, label and values. @type {[string, string, string[][]][]} */
const CHOICES = [
  [
    "rate_unit",
    "Rate unit",
    [
      ...UNITS.map((unit) => [unit, `Per ${unit}`]),
      ...UNITS.map((unit) => [`cents/${unit}`, `Cents or pence per ${unit}`]),
    ],
  ],
  [
    "dates",
    "Date order",
    [
      ["day-first", "Day first"],
      ["month-first", "Month first"],
      ["year-first", "Year first"],
    ],
  ],
  [
    "rate_by",
    "Ported numbers",
    [
      ["lrn", "Rate by LRN"],
      ["number", "Rate by dialled number"],
    ],
  ],
  ["call_rounding", "Rounding per call", ROUNDINGS],
  [
    "encoding",
    "Text encoding",
    [
      ["cp1252", "Western European"],
      ["cp1250", "Central European"],
      ["cp1251", "Cyrillic"],
      ["cp932", "Japanese"],
      ["gb18030", "Chinese"],
    ],
  ],
];
/** The settings that are typed: name, label and example. */
const TEXTS = [
  ["increment", "Default increment", "30/6"],
  ["prefix_increment", "Increments by prefix", "52=60/60, 220=60/1"],
  ["peak_hours", "Peak hours", "Mon-Fri 07:00-19:00"],
  ["holiday", "Public holidays", "2027-12-25"],
  ["deck_prefix", "Tech prefix in the deck", "9901"],
  ["country", "Country of national codes", "GB"],
  ["currency", "Currency", "EUR"],
];
const LISTS = new Set(["prefix_increment", "holiday"]);
const COLUMNS = {
  prefix: "Code",
  country: "Country code",
  destination: "Destination",
  rate: "Rate",
  fee: "Connection fee",
  minimum_charge: "Minimum charge",
  minimum: "Minimum duration",
  increment: "Increment",
  included: "Included seconds",
  grace: "Grace period",
  valid_from: "Effective date",
  from_time: "Effective time",
  valid_to: "End date",
  status: "Status",
};

/** Return `settings` with those of an answer. Lists and columns are added to the earlier ones. */
export function withAnswer(settings, answer) {
  const merge = (old, value) => {
    if (Array.isArray(value)) return [...(old ?? []), ...value];
    return typeof value === "object" ? { ...old, ...value } : value;
  };
  return {
    ...settings,
    ...Object.fromEntries(Object.entries(answer).map(([name, value]) => [name, merge(settings[name], value)])),
  };
}

function choice(name, values, chosen = "") {
  const all = [["", "Automatic"], ...values];
  return select(name, all.some(([value]) => value === chosen) ? all : [...all, [chosen, chosen]], chosen);
}

function readSettings(form, earlier) {
  const settings = { ...earlier, price_columns: { ...earlier.price_columns } };
  for (const [name, value] of new FormData(form)) {
    const text = String(value).trim();
    const [, column] = name.split(".");
    if (!column) settings[name] = LISTS.has(name) ? text.split(/\s*[,;]\s*/).filter(Boolean) : text;
    else if (text) settings.price_columns[column] = text;
    else delete settings.price_columns[column];
  }
  return settings;
}

/** Return the form, which calls `apply(settings)`. `names`: the deck's columns, if it could be read. */
export function settingsForm(settings, names, apply) {
  const columnControl = (key) => {
    const value = settings.price_columns?.[key];
    return names
      ? choice(`column.${key}`, [...names.map((name) => [name, name]), ["none", "No such column"]], value)
      : textInput(`column.${key}`, { value, placeholder: "Automatic" });
  };
  const onsubmit = (event) => {
    event.preventDefault();
    apply(readSettings(event.target, settings));
  };
  return h(
    "details",
    null,
    h("summary", null, "Change how the file is read"),
    h(
      "form",
      { class: "own", "aria-label": "Reading settings", onsubmit },
      h(
        "div",
        { class: "fields-grid" },
        CHOICES.map(([name, label, values]) => field(label, choice(name, values, settings[name]))),
        field("Deck time zone", zoneSelect("deck_timezone", { value: settings.deck_timezone, blank: "Automatic" })),
        TEXTS.map(([name, label, example]) =>
          field(
            label,
            textInput(name, { value: [settings[name] ?? []].flat().join(", "), placeholder: `e.g. ${example}` }),
          ),
        ),
        Object.entries(COLUMNS).map(([key, label]) => field(`${label} column`, columnControl(key))),
      ),
      h(
        "p",
        { class: "filter-end" },
        h("button", null, "Update the preview"),
        h("button", { type: "button", onclick: () => apply({}) }, "Clear all answers"),
      ),
    ),
  );
}
