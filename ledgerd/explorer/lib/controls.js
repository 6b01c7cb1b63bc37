// The controls for a time zone, a date and an undo. Pages use these, and build none of their own.

import { h, notify, setContent } from "./dom.js";

/** Browsers list some zones by former names, which a server's time zone database may lack. */
const CURRENT_NAMES = {
  "Africa/Asmera": "Africa/Asmara",
  "America/Buenos_Aires": "America/Argentina/Buenos_Aires",
  "America/Catamarca": "America/Argentina/Catamarca",
  "America/Coral_Harbour": "America/Atikokan",
  "America/Cordoba": "America/Argentina/Cordoba",
  "America/Godthab": "America/Nuuk",
  "America/Indianapolis": "America/Indiana/Indianapolis",
  "America/Jujuy": "America/Argentina/Jujuy",
  "America/Louisville": "America/Kentucky/Louisville",
  "America/Mendoza": "America/Argentina/Mendoza",
  "Asia/Calcutta": "Asia/Kolkata",
  "Asia/Katmandu": "Asia/Kathmandu",
  "Asia/Rangoon": "Asia/Yangon",
  "Asia/Saigon": "Asia/Ho_Chi_Minh",
  "Atlantic/Faeroe": "Atlantic/Faroe",
  "Europe/Kiev": "Europe/Kyiv",
  "Pacific/Enderbury": "Pacific/Kanton",
  "Pacific/Ponape": "Pacific/Pohnpei",
  "Pacific/Truk": "Pacific/Chuuk",
};
/** From UTC-12 to UTC+14. */
const OFFSET_HOURS = Array.from({ length: 27 }, (_, index) => index - 12).filter(Boolean);

/** Without a maximum, browsers take six digits for the year, and a typed date runs into it. */
const DATE_UNITS = {
  day: { type: "date", max: "9999-12-31" },
  minute: { type: "datetime-local", max: "9999-12-31T23:59" },
  // Firefox and Safari show a text field for a month.
  month: { type: "month", max: "9999-12", placeholder: "YYYY-MM", pattern: "\\d{4}-\\d{2}" },
};

/** Return the zones by region. Each is labelled with its city, so that typing the city selects it. */
function cityGroups() {
  const zones = Intl.supportedValuesOf("timeZone")
    .map((zone) => CURRENT_NAMES[zone] ?? zone)
    .filter((zone) => zone.includes("/") && !zone.startsWith("Etc/"));
  const cityOf = (zone) => zone.split("/").slice(1).reverse().join(", ").replaceAll("_", " ");
  return [...Map.groupBy(zones, (zone) => zone.split("/")[0])].map(([region, members]) =>
    h(
      "optgroup",
      { label: region },
      members
        .sort((a, b) => cityOf(a).localeCompare(cityOf(b)))
        .map((zone) => h("option", { value: zone }, cityOf(zone))),
    ),
  );
}

/** The time zone database inverts the sign: Etc/GMT-1 is an hour ahead of UTC. */
const offsetGroup = () =>
  h(
    "optgroup",
    { label: "Without summer time" },
    OFFSET_HOURS.map((hours) =>
      h("option", { value: `Etc/GMT${hours > 0 ? "-" : "+"}${Math.abs(hours)}` }, `UTC${hours > 0 ? "+" : ""}${hours}`),
    ),
  );

/**
 * Select a zone in a `zoneSelect`. Setting `value` would lose a zone that the list lacks, such as US/Eastern.
 * @param {HTMLSelectElement} control
 * @param {string} zone
 */
export function setZone(control, zone) {
  if (![...control.options].some((option) => option.value === zone))
    control.prepend(h("option", { value: zone }, zone));
  for (const option of control.options) option.defaultSelected = option.value === zone;
  control.value = zone;
}

/**
 * Return a list of time zones, whose value is an IANA name.
 * @param {string | null} name
 * @param {{value?: string, blank?: string, [attribute: string]: unknown}} options `blank` labels the choice of no zone.
 *   Without it, the default is UTC.
 * @returns {HTMLSelectElement}
 */
export function zoneSelect(name, { value, blank, ...attributes } = {}) {
  const control = h(
    "select",
    { name, ...attributes },
    blank ? h("option", { value: "" }, blank) : null,
    h("option", { value: "UTC" }, "UTC"),
    cityGroups(),
    offsetGroup(),
  );
  setZone(control, value || (blank ? "" : "UTC"));
  return control;
}

/**
 * Return an input for a day (2027-01-15), a month (2027-01) or a minute (2027-01-15T08:30). Its label names the time zone.
 * @param {string | null} name
 * @param {{unit?: keyof typeof DATE_UNITS, [attribute: string]: unknown}} options
 * @returns {HTMLInputElement}
 */
export const dateInput = (name, { unit = "day", ...attributes } = {}) =>
  h("input", { name, autocomplete: "off", ...DATE_UNITS[unit], ...attributes });

/**
 * @typedef {object} Undo
 * @property {string} subject What is undone, e.g. "upload 2".
 * @property {string} effect What will happen, in a sentence or two.
 * @property {() => unknown} [fields] Returns the dialog's fields, e.g. `reasonField`.
 * @property {(values: Record<string, any>) => Promise<unknown>} undo Sends the request. An error appears in the dialog.
 * @property {() => unknown} onDone Called once the dialog has closed.
 */

/** Return the field for the reason of an undo. */
export const reasonField = () =>
  h(
    "label",
    null,
    h("span", null, "Reason"),
    h("input", { name: "reason", autocomplete: "off", required: true, maxlength: 200, pattern: ".*\\S.*" }),
  );

/** Return a button that undoes something, after a dialog that states the effect. @param {Undo} options */
export const undoButton = (options) =>
  h(
    "button",
    { type: "button", "aria-label": `Undo ${options.subject}`, onclick: () => showUndoDialog(options) },
    "Undo",
  );

/** @param {Undo} options */
function showUndoDialog({ subject, effect, fields, undo, onDone }) {
  const problem = h("div");
  const confirm = h("button", { class: "primary" }, "Undo");
  const close = () => dialog.close();
  const cancel = h("button", { type: "button", autofocus: !fields, onclick: close }, "Cancel");
  const onsubmit = async (event) => {
    event.preventDefault();
    confirm.disabled = true;
    cancel.disabled = true;
    try {
      await undo(Object.fromEntries(new FormData(event.target)));
      close();
      await onDone();
    } catch (error) {
      const { message } = /** @type {Error} */ (error);
      if (dialog.open) setContent(problem, h("p", { class: "banner warn", role: "alert" }, message));
      else await notify(message);
    } finally {
      confirm.disabled = false;
      cancel.disabled = false;
    }
  };
  const onclose = () => {
    removeEventListener("hashchange", close);
    dialog.remove();
  };
  const dialog = h(
    "dialog",
    { class: "undo", "aria-label": `Undo ${subject}`, onclose },
    h(
      "form",
      { onsubmit },
      h("h2", null, `Undo ${subject}?`),
      h("p", null, effect),
      fields?.(),
      problem,
      h("p", { class: "answers" }, cancel, confirm),
    ),
  );
  addEventListener("hashchange", close);
  document.body.append(dialog);
  dialog.showModal();
}
