// The filter of calls, with the parameters of /v1/records, as a form and in words.
// Source: docs/settle/records.md, "Filters".

import { ALL_TIME, fetchJson, queryString, viewUrl } from "../lib/api.js";
import { dateInput } from "../lib/controls.js";
import { isoTime, parseTime } from "../lib/dates.js";
import { h } from "../lib/dom.js";
import * as f from "../lib/format.js";

const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;
const SERVICES = ["voice", "video", "conference", "webrtc", "emergency", "streaming"];
const LEGS = ["originating", "terminating", "transit"];
const MOS_KINDS = ["cq", "lq", "tq", "vq", "avq"];
const MOS_BANDS = ["narrowband", "wideband", "super_wideband", "fullband"];
const COUNTS = [["", "counted"], ["no", "void"], ["any", "all"]];
const RESPONSES = ["200", "4xx", "404", "408", "480", "486", "487", "5xx", "503", "6xx", "603"];
const RECENT_PERIODS = [["Last hour", HOUR_MS], ["Last 24 hours", DAY_MS], ["Last 7 days", 7 * DAY_MS], ["Last 30 days", 30 * DAY_MS]];
const DEFAULT_DAYS = 7;

/** Names of the filters in addresses and in the node's API. */
export const NAMES = [
  "from", "until", "carrier", "leg", "sip", "service", "codec", "zone", "mos_method", "mos_kind", "mos_band", "mos_above", "mos_below",
  "talk_above", "talk_below", "energy_above", "energy_below", "counts",
];
/** Number of filters that are always visible; the others are behind "More". */
const VISIBLE_FILTERS = 5;

/** Return the filters that select the calls with a MOS on the scale of some figures. */
export const scaleFilters = ({ method, kind, band }) => ({ mos_method: method, mos_kind: kind, mos_band: band });

/** Return the part of a day or an hour that is within the period of `filters`: a group counts only those calls. */
export function periodWithin(filters, startMs, widthMs) {
  const [from, until] = [filters.from, filters.until].map((text) => parseTime(text ?? ""));
  return { from: isoTime(from > startMs ? from : startMs), until: isoTime(until < startMs + widthMs ? until : startMs + widthMs) };
}

/** Return the filters among the values of an address. */
export function selectFilters(query) {
  return Object.fromEntries(NAMES.filter((name) => query[name]).map((name) => [name, query[name]]));
}

/** Return the filters of an address. If it names no period and there are older calls, add the last DEFAULT_DAYS days with calls. */
export async function filtersWithPeriod(query, signal) {
  const filters = selectFilters(query);
  if (filters.from || filters.until || query.page) return filters;
  const newest = async (more) => (await fetchJson(`v1/records${queryString({ ...more, limit: 1 })}`, { signal })).records[0];
  const last = await newest({});
  if (!last) return filters;
  const from = isoTime(last.setup_ms - (last.setup_ms % DAY_MS) - (DEFAULT_DAYS - 1) * DAY_MS);
  return await newest({ until: from }) ? { from, ...filters } : filters;
}

let kept = null;

/** Return the choices for carriers and codecs. */
export async function loadChoices(signal) {
  if (!kept) {
    const [{ members }, { codecs }] = await Promise.all([fetchJson("v1/members", { signal }), fetchJson("v1/explore/codecs", { signal })]);
    kept = { carriers: members.map((member) => member.member_id), rows: codecs, codecs: [...new Set(codecs.map((codec) => codec.name))] };
  }
  return kept;
}

const DESCRIPTIONS = {
  carrier: (text) => text,
  leg: (text) => text,
  sip: (text) => `SIP ${text}`,
  service: (text) => f.words(text),
  codec: (text) => text,
  zone: (text) => `grid zone ${text}`,
  mos_method: (text) => (text === "none" ? "without a MOS" : `MOS method ${f.methodName(text)}`),
  mos_kind: (text) => f.kindName(text),
  mos_band: (text) => f.words(text),
  mos_above: (text) => `MOS above ${text}`,
  mos_below: (text) => `MOS below ${text}`,
  talk_above: (text) => (text === "0" ? "answered" : `longer than ${text} s`),
  talk_below: (text) => `shorter than ${text} s`,
  energy_above: (text) => `more than ${text} Wh`,
  energy_below: (text) => `less than ${text} Wh`,
  counts: (text) => (text === "no" ? "void" : "including void records"),
};

/** Return a filter in words: "alpha, SIP 4xx, since 2026-11-21". */
function describeFilters(query) {
  const words = NAMES.slice(2).filter((name) => query[name]).map((name) => DESCRIPTIONS[name](query[name]));
  return [...words, describePeriod(query)].filter(Boolean).join(" · ") || "all calls";
}

function describePeriod({ from, until }) {
  const [first, end] = [parseTime(from ?? ""), parseTime(until ?? "")];
  const at = (ms) => isoTime(ms).replace("T", " ").replace("Z", "");
  // A period up to the beginning of a day is shown as one until the end of the day before.
  const last = end % DAY_MS === 0 ? end - DAY_MS : end;
  if (first % DAY_MS === 0 && first === last) return at(first);
  return [from && from !== ALL_TIME && `since ${Number.isNaN(first) ? from : at(first)}`,
    until && `until ${Number.isNaN(end) ? until : at(last)}`].filter(Boolean).join(" ");
}

const select = (name, value, options) => h("select", { name }, options.map((option) => {
  const [key, text] = Array.isArray(option) ? option : [option, option];
  return h("option", { value: key, selected: key === value }, text);
}));
const NUMBERS = { mos: "MOS", talk: "Duration in seconds", energy: "Energy in watt-hours" };
const any = (options) => [["", "any"], ...options];

/** Return the options of a list, with the value from the address added even if it is unknown: the node reports that. */
const optionsWith = (value, options) => (value && !options.includes(value) ? [value, ...options] : options);

function input(name, value, attributes) {
  return h("input", { name, value: value ?? "", autocomplete: "off", autocapitalize: "off", spellcheck: "false", ...attributes });
}

const number = (name, value, side) => input(name, value, {
  type: "text", inputmode: "decimal", placeholder: side, "aria-label": `${NUMBERS[name.split("_")[0]]}, ${side}`,
});
const label = (text, ...fields) => h("label", null, h("span", null, text), ...fields);
const pair = (text, ...fields) => h("fieldset", { class: fields[0].type === "date" && "moment" }, h("legend", null, text), h("div", { class: "pair" }, ...fields));

/** Return the fields for a date and an optional hour. `isEnd`: the whole day is included. */
function dateTimeFields(name, title, value, isEnd) {
  const ms = parseTime(value ?? "");
  const isWhole = Number.isNaN(ms) || ms % DAY_MS === 0;
  const text = Number.isNaN(ms) ? "" : new Date(isEnd && isWhole ? ms - DAY_MS : ms).toISOString();
  return pair(`${title}, UTC`,
    dateInput(`${name}_day`, { "aria-label": `${title}: day`, value: text.slice(0, 10) }),
    h("input", { type: "time", name: `${name}_hour`, "aria-label": `${title}: time (optional)`, step: "any",
      value: isWhole ? "" : text.slice(11, 23).replace(/(:00)?\.000$/, "") }));
}

function readDateTime(form, name, isEnd) {
  const hour = form.elements[`${name}_hour`].value;
  // A time without a day is on the day of the period's other end, or today.
  const impliedDay = hour && (form.elements[isEnd ? "from_day" : "until_day"].value || f.utcDay(Date.now()));
  const day = form.elements[`${name}_day`].value || impliedDay;
  if (!day) return "";
  return hour ? isoTime(parseTime(`${day}T${hour}`)) : isoTime(parseTime(day) + (isEnd ? DAY_MS : 0));
}

/**
 * Return the form of a filter. It opens the view `path` with the chosen filters, and with `more`: values of the address
 * that are no filters. `wrong`: name of the filter that the node refused.
 */
function filterForm({ path, query, more = {}, choices, wrong = "" }) {
  const link = (text, values) => h("a", { href: viewUrl(path, { ...selectFilters(query), ...more, ...values }) }, text);
  const form = h("form", { class: "filters", "aria-label": "Filter", onsubmit: (event) => {
    event.preventDefault();
    const values = Object.fromEntries(NAMES.slice(2).map((name) => [name, form.elements[name].value.trim()]));
    const until = readDateTime(form, "until", true);
    // Without any period in the address, the view would choose one again.
    const isEmptied = !until && (query.from || query.until);
    const from = readDateTime(form, "from", false) || (isEmptied ? ALL_TIME : "");
    const address = viewUrl(path, { from, until, ...values, ...more });
    // Submitting an unchanged filter loads the view again, to show new calls.
    if (address === location.hash) dispatchEvent(new HashChangeEvent("hashchange"));
    else location.hash = address;
  } },
  h("div", { class: "fields-grid" },
    dateTimeFields("from", "From", query.from === ALL_TIME ? "" : query.from, false),
    dateTimeFields("until", "To", query.until, true),
    label("Carrier", select("carrier", query.carrier, any(optionsWith(query.carrier, choices.carriers)))),
    label("Leg", select("leg", query.leg, any(optionsWith(query.leg, LEGS)))),
    label("SIP response", input("sip", query.sip, { type: "text", list: "responses", placeholder: "486, 4xx" }),
      h("datalist", { id: "responses" }, RESPONSES.map((code) => h("option", { value: code }))))),
  h("details", { class: "more", open: NAMES.slice(VISIBLE_FILTERS).some((name) => query[name]) },
    h("summary", null, "More filters: quality, codec, duration, energy"),
    h("div", { class: "fields-grid eight" },
      pair("MOS", number("mos_above", query.mos_above, "above"), number("mos_below", query.mos_below, "below")),
      label("MOS method", select("mos_method", query.mos_method,
        any([...[...f.METHODS.slice(1), ...f.STREAM_METHODS].map((name) => [name, f.methodName(name)]), ["none", "none (no MOS)"]]))),
      label("MOS kind", select("mos_kind", query.mos_kind, any(MOS_KINDS.map((name) => [name, f.kindName(name)])))),
      label("MOS band", select("mos_band", query.mos_band, any(MOS_BANDS.map((name) => [name, f.words(name)])))),
      label("Codec", select("codec", query.codec, any(optionsWith(query.codec, choices.codecs)))),
      pair("Duration in seconds", number("talk_above", query.talk_above, "above"), number("talk_below", query.talk_below, "below")),
      pair("Energy in Wh", number("energy_above", query.energy_above, "above"), number("energy_below", query.energy_below, "below")),
      label("Grid zone", input("zone", query.zone, { type: "text", placeholder: "GB, US-CA" })),
      label("Service", select("service", query.service, any(optionsWith(query.service, SERVICES)))),
      label("Records", select("counts", query.counts, COUNTS)))),
  h("p", { class: "filter-end" }, h("button", { class: "primary" }, "Show"),
    RECENT_PERIODS.map(([text, ms]) => link(text, { from: periodStart(ms), until: "" })),
    link("All time", { from: ALL_TIME, until: "" }),
    Object.keys(selectFilters(query)).length ? h("a", { href: viewUrl(path, more) }, "Clear") : null));
  for (const field of form.querySelectorAll(`[name="${CSS.escape(wrong)}"], [name="${CSS.escape(wrong)}_day"]`)) {
    field.setAttribute("aria-invalid", "true");
    field.setAttribute("aria-describedby", "refused");
  }
  return form;
}

/** Return the text for a filter that finds nothing. If it has a period, a link opens the view `path` without that. */
export function noRecordsText(path, filters, more = {}) {
  if (!filters.until && (filters.from ?? ALL_TIME) === ALL_TIME) return "No final records match this filter. ";
  return [`No final records match this filter. It covers only one period (${describePeriod(filters)}). `,
    h("a", { href: viewUrl(path, { ...filters, ...more, from: ALL_TIME, until: "" }) }, "Search all dates"), ". "];
}

const LABELS = {
  from: "From", until: "To", carrier: "Carrier", leg: "Leg", sip: "SIP response", service: "Service", codec: "Codec", zone: "Grid zone",
  mos_method: "MOS method", mos_kind: "MOS kind", mos_band: "MOS band", mos_above: "MOS above", mos_below: "MOS below",
  talk_above: "Duration above", talk_below: "Duration below", energy_above: "Energy above", energy_below: "Energy below", counts: "Records",
};

/** Return the node's message about a filter with the form's labels instead of the API's names. */
export function withFilterLabels(message) {
  return message.replace(/^\w+(?=:)/, (name) => LABELS[name] ?? name)
    .replace(/(?<=greater than )(\w+)=/, (whole, name) => (LABELS[name] ? `“${LABELS[name]}”, which is ` : whole))
    .replace(/\bmos_(kind|band)\b/, "MOS $1");
}

/** Return the start of a period that ends now. Long ones start on the hour, so that the node can use its hourly sums. */
function periodStart(ms) {
  const start = Date.now() - ms;
  return isoTime(start - (start % (ms > DAY_MS ? HOUR_MS : 60_000)));
}

/** Return the form in an element that can be collapsed: on a phone it would fill the screen. */
export function filterPanel(options) {
  const isSmall = matchMedia("(max-width: 720px)").matches && !options.wrong;
  return h("details", { class: "panel filter-panel", open: !isSmall },
    h("summary", null, h("span", { class: "eyebrow" }, "Filter"), " ", h("span", { class: "filter-words" }, describeFilters(options.query))),
    filterForm(options));
}
