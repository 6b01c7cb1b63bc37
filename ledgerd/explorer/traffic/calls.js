// Single attempts with both their sides, and the search by number.

import { fetchJson, queryString, serviceUrl } from "../lib/api.js";
import { emptyCell, field } from "../lib/components.js";
import { h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { runForm, signingForm, textInput } from "../settlement/forms.js";
import { listing, section } from "../settlement/parts.js";
import { DAY_MS, delay, energy, FILTERS, omissionBanner, scaleName, second, selectionOf } from "./parts.js";

const PAGE_CALLS = 100;
const COLUMNS = [
  ["Start, UTC"],
  ["Destination", "long"],
  ["Customer"],
  ["Supplier"],
  ["Outcome"],
  ["PDD", "n"],
  ["MOS", "n"],
  ["Revenue", "n"],
  ["Cost", "n"],
  ["Energy", "n"],
];
/** A search of all days begins before any call that can have been recorded. */
const FIRST_DAY = "2000-01-01";
/** The last search. It is not part of the address, so that no number gets into the browser's history. */
let number = "";

export async function callsView(query, signal) {
  const results = h("div");
  let [answered, isAllDays] = [false, false];
  const load = async (offset) => {
    const request = {
      ...selectionOf(isAllDays ? { ...query, from: FIRST_DAY, until: f.utcDay(Date.now() + DAY_MS) } : query),
      offset,
    };
    const {
      calls,
      has_more: hasMore,
      left_out: omissions,
    } = await (number
      ? fetchJson("v1/traffic/search", { signal, body: { ...request, number } })
      : fetchJson(`v1/traffic/calls${queryString({ ...request, answered })}`, { signal }));
    const button = (label, action) =>
      h("button", { type: "button", class: "plain", onclick: () => runForm(form, action) }, label);
    const toggle = button(answered ? "Show all attempts" : "Show only answered calls", () => {
      answered = !answered;
      return load(0);
    });
    const widen = button("Search all days", () => {
      isAllDays = true;
      return load(0);
    });
    const days = isAllDays
      ? "on any day"
      : query.from === query.until
        ? `on ${f.dayName(query.from)} (UTC)`
        : `from ${f.dayName(query.from)} to ${f.dayName(query.until)} (UTC)`;
    const scope = `${days}${Object.keys(FILTERS).some((name) => query[name]) ? " that match the filters" : ""}`;
    setContent(
      results,
      omissionBanner(omissions),
      section(
        number ? `Attempts to or from ${number}` : "Attempts",
        !number ? toggle : isAllDays ? null : widen,
        number && calls.length ? h("p", { class: "note" }, `These are the attempts ${scope}.`) : null,
        attemptList(calls, number ? `This number has no attempts ${scope}.` : "No calls match these days and filters."),
        h(
          "p",
          { class: "downloads" },
          offset ? button("Newer", () => load(offset - PAGE_CALLS)) : null,
          " ",
          hasMore ? button("Older", () => load(offset + PAGE_CALLS)) : null,
        ),
      ),
    );
  };
  const search = (values) =>
    runForm(form, () => {
      [number, isAllDays] = [values.number.trim(), false];
      setContent(results);
      return load(0);
    });
  const form = signingForm(
    "Find a call",
    search,
    h(
      "div",
      { class: "filter-row wide" },
      field(
        "Called or calling number",
        textInput("number", { type: "search", value: number, placeholder: "+44 20 7946 0123" }),
      ),
      h("button", { class: "primary" }, "Search"),
    ),
  );
  await (number ? runForm(form, () => load(0)) : load(0));
  return [form, results];
}

addEventListener("hashchange", () => {
  if (!location.hash.includes("view=calls")) number = "";
});

export const attemptList = (calls, empty) => listing("Calls", COLUMNS, calls.map(callRow), empty);

/** Return the MOS of each side, unless both are that of the call. */
function sideScores(call) {
  const known = ["customer", "supplier"].filter((role) => call[role]?.mos);
  if (!known.length) return second("whole call");
  return known.some((role) => call[role].mos !== call.mos)
    ? known.map((role) => second(`${role} ${call[role].mos.toFixed(2)}`))
    : null;
}

function callRow(call) {
  const partner = (side) =>
    side
      ? [
          displayName(side.partner),
          second([side.trunk !== side.partner && side.trunk, side.product].filter(Boolean).join(", ")),
          side.record
            ? second(
                h("a", { href: `${serviceUrl()}chains/${side.chain}/#/settlement/call/${side.record}` }, "Details"),
              )
            : null,
        ]
      : emptyCell();
  const price = (side) =>
    !side?.record || !call.seconds
      ? emptyCell()
      : side.price === null
        ? h("span", { class: "warn" }, "no price")
        : `${side.price}\u00a0${side.currency}`;
  const failure = call.sip_code ? f.sip(call.sip_code) : "Not answered";
  return [
    [f.utcTime(call.start_ms), second(f.utcDay(call.start_ms))],
    [
      call.destination,
      second(call.callee ?? (call.prefix && `+${call.prefix}…`)),
      call.caller ? second(`from ${call.caller}`) : null,
    ],
    partner(call.customer),
    partner(call.supplier),
    [
      call.seconds ? `Answered, ${f.count(call.seconds)}\u00a0s` : failure,
      call.is_failover ? second("another route was tried") : null,
    ],
    delay(call.post_dial_ms),
    call.mos ? h("span", { title: scaleName(call.mos_scale) }, call.mos.toFixed(2), sideScores(call)) : emptyCell(),
    price(call.customer),
    price(call.supplier),
    call.energy_wh ? energy(call.energy_wh) : emptyCell(),
  ];
}
