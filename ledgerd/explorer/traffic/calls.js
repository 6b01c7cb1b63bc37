// Single attempts with both their sides, and the search by number.

import { causeOfMos, describeFault } from "../calls/record_panels.js";
import { fetchJson, queryString, serviceUrl } from "../lib/api.js";
import { choiceLinks, emptyCell, field } from "../lib/components.js";
import { h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { runForm, signingForm, textInput } from "../settlement/forms.js";
import { listing, section } from "../settlement/parts.js";
import {
  ANY_MOS,
  BAD_MOS,
  changed,
  DAY_MS,
  delay,
  energy,
  FILTERS,
  omissionBanner,
  scaleName,
  second,
  selectionOf,
} from "./parts.js";

const PAGE_CALLS = 100;
const COLUMNS = [
  ["Start, UTC"],
  ["Destination", "long"],
  ["Customer"],
  ["Supplier"],
  ["Outcome"],
  ["PDD", "n"],
  ["MOS", "n"],
  ["Cause"],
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
  const byMos = Object.fromEntries(Object.keys(ANY_MOS).map((name) => [name, query[name] ?? ""]));
  const isWorstFirst = byMos.order === "worst";
  const isRatedOnly = Boolean(byMos.mos_below || byMos.mos_scale || byMos.mos_partner || isWorstFirst);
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
      : fetchJson(`v1/traffic/calls${queryString({ ...request, ...byMos, answered })}`, { signal }));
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
    const [back, onward] = isWorstFirst && !number ? ["Worse", "Better"] : ["Newer", "Older"];
    setContent(
      results,
      omissionBanner(omissions),
      section(
        number ? `Attempts to or from ${number}` : isRatedOnly ? "Calls with a MOS" : "Attempts",
        number ? !isAllDays && widen : !isRatedOnly && toggle,
        !number && mosChoices(query),
        number && calls.length ? h("p", { class: "note" }, `These are the attempts ${scope}.`) : null,
        attemptList(calls, number ? `This number has no attempts ${scope}.` : "No calls match these days and filters."),
        h(
          "p",
          { class: "downloads" },
          offset ? button(back, () => load(offset - PAGE_CALLS)) : null,
          " ",
          hasMore ? button(onward, () => load(offset + PAGE_CALLS)) : null,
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

/** Return the links that filter and sort the list by MOS, and a note on what is in force. */
function mosChoices(query) {
  const { mos_below: below, mos_scale: scale, mos_side: side, mos_partner: partner, order } = query;
  const notes = [
    below && `Only calls with a MOS below ${below} are listed.`,
    scale && `The scale is ${scaleName(scale)}.`,
    partner && `These are the calls from and to ${displayName(partner)}, by its own side where the records show it.`,
    side && !partner && `The MOS is that of the ${side}'s side, where the records show it.`,
    order === "worst" && !scale && "MOS values on different scales are not comparable.",
  ].filter(Boolean);
  return [
    h(
      "div",
      { class: "tools" },
      choiceLinks("Quality", [
        ["Any MOS", changed(query, { ...ANY_MOS, order }), !below && !scale && !partner],
        ["Bad calls", changed(query, { mos_below: BAD_MOS }), below === BAD_MOS],
      ]),
      choiceLinks("Sort order", [
        ["Newest", changed(query, { order: "" }), order !== "worst"],
        ["Worst MOS", changed(query, { order: "worst" }), order === "worst"],
      ]),
    ),
    notes.length > 0 && h("p", { class: "note" }, notes.join(" ")),
  ];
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
  // A few seconds of dead air need not make a long call bad.
  const hasCause = call.quality && (call.mos < Number(BAD_MOS) || describeFault(call.quality));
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
    hasCause ? causeOfMos(call.quality) : emptyCell(),
    price(call.customer),
    price(call.supplier),
    call.energy_wh ? energy(call.energy_wh) : emptyCell(),
  ];
}
