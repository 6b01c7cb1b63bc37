// The list of trunks: the unknown ones first, each with a choice of its partner, and then the assigned ones.

import { emptyCell } from "../lib/components.js";
import { h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { FIRST_ROWS, listing, showAllButton, tag, utcMinute } from "../settlement/parts.js";
import { formatName } from "./trunk_form.js";

export const ADDRESS = "address";
/** The service proposes trunks from all held calls if there are at most this many, and otherwise from a sample. */
const HELD_SAMPLE_CALLS = 1_000;

/**
 * An address or a CDR field, as it is seen in calls or assigned without a name.
 * @typedef {{field: string, value: string, direction: string}} Source
 *
 * @typedef {object} Entry A row of the list.
 * @property {any} trunk In the form of a declared trunk. Its partner is empty if it is unknown.
 * @property {string} [name] Of a declared trunk.
 * @property {Source} [source] Unless the trunk is declared or proposed.
 * @property {boolean} [isAssigned] False for an address that only falls under an assigned network or pattern.
 * @property {{calls: number, example: string, isSample: boolean}} [waiting] The held calls from which the trunk is proposed.
 * @property {any[]} seen Its addresses and fields in recent calls.
 */

/** @param {Source} source An address applies to both ends of a call. */
export const keyOf = ({ field, value, direction }) =>
  JSON.stringify([field, value, field === ADDRESS ? "" : direction]);
/** Return an assigned address or field as the service names it. @param {Source} source */
export const textOf = ({ field, value, direction }) =>
  field === ADDRESS ? value : `${direction ? `${direction}:` : ""}${field}=${value}`;
/** @param {Source} source */
export const lacksDirection = (source) => source.field !== ADDRESS && !source.direction;

/** Return a trunk's addresses, port and CDR fields. */
export const conditionsOf = (trunk) =>
  [
    ...(trunk.address ?? []),
    trunk.port && `port ${trunk.port}`,
    ...Object.entries(trunk.fields ?? {}).map((pair) => pair.join("=")),
  ]
    .filter(Boolean)
    .join(", ");

/** Return what a row is called in messages and by screen readers. @param {Entry} entry */
export const labelOf = ({ name, source, trunk }) =>
  name ?? source?.value ?? [conditionsOf(trunk), trunk.tech_prefix].filter(Boolean).join(" with the prefix ");

const callsIn = (seen) => seen.reduce((sum, each) => sum + each.calls, 0);

/** @param {Source} source @param {string} partner */
const asTrunk = ({ field, value, direction }, partner) =>
  field === ADDRESS ? { partner, address: [value] } : { partner, direction, fields: { [field]: value } };

/** Return the proposals, with one for an address that is used alike in both directions. @param {any[]} proposals */
function joinDirections(proposals) {
  // A CDR field needs its direction, because it does not show which end of a call is the partner's.
  const groups = Map.groupBy(proposals, ({ trunk }) =>
    JSON.stringify(trunk.address ? { ...trunk, direction: "" } : trunk),
  );
  return [...groups.values()].map(([first, second]) =>
    second ? { ...first, trunk: { ...first.trunk, direction: "" }, calls: first.calls + second.calls } : first,
  );
}

/**
 * Return the rows in their order. `others` are the remaining addresses and fields of recent calls.
 * @param {any} state The response of the trunks route.
 * @param {any[] | undefined} proposals Only a carrier's service holds calls, and proposes trunks for them.
 * @returns {{unknown: Entry[], assigned: Entry[], others: Entry[]}}
 */
export function listEntries(state, proposals) {
  const seenByValue = Map.groupBy(state.seen, ({ field, value }) => `${field}=${value}`);
  const seenOn = (trunk) =>
    [...(trunk.address ?? []).map((value) => [ADDRESS, value]), ...Object.entries(trunk.fields ?? {})]
      .flatMap((pair) => seenByValue.get(pair.join("=")) ?? [])
      .filter(({ direction }) => !trunk.direction || !direction || direction === trunk.direction);
  const withSeen = (entry) => ({ ...entry, seen: seenOn(entry.trunk) });
  const heldCalls = Object.values(state.held?.waiting ?? {}).reduce(
    (sum, calls) => sum + calls,
    state.held?.unassigned ?? 0,
  );
  const isSample = heldCalls > HELD_SAMPLE_CALLS;
  const proposed = joinDirections(proposals ?? []).map(({ trunk, calls, example }) =>
    withSeen({ trunk, waiting: { calls, example, isSample } }),
  );
  const named = Object.entries(state.declared ?? {}).map(([name, trunk]) => ({ name, trunk }));
  const unnamed = Object.entries(state.assigned).flatMap(([partner, sources]) =>
    sources.map((source) => ({ source, trunk: asTrunk(source, partner) })),
  );
  const assigned = [...named, ...unnamed].map((entry) => withSeen({ ...entry, isAssigned: true }));
  const listed = new Set([...proposed, ...assigned].flatMap((entry) => entry.seen));
  const unlisted = state.seen.filter((each) => !listed.has(each));
  const rest = [...Map.groupBy(unlisted, keyOf).values()]
    .map((/** @type {any[]} */ seen) => {
      const { field, value, direction, partner } = seen[0];
      const source = { field, value, direction };
      return { source, trunk: asTrunk(source, partner), seen };
    })
    .sort(
      (a, b) =>
        Number(Boolean(a.trunk.partner)) - Number(Boolean(b.trunk.partner)) || callsIn(b.seen) - callsIn(a.seen),
    );
  if (proposals) return { unknown: proposed, assigned, others: rest };
  return {
    unknown: rest.filter(({ trunk }) => !trunk.partner),
    assigned,
    others: rest.filter(({ trunk }) => trunk.partner),
  };
}

const secondLine = (...parts) =>
  parts.some(Boolean) ? h("span", { class: "second" }, parts.filter(Boolean).join(", ")) : null;

/** @param {Entry} entry */
const trunkCell = ({ name, trunk }) => [
  h("code", null, conditionsOf(trunk) || "any address"),
  secondLine(
    name,
    trunk.since && `since ${utcMinute(Date.parse(trunk.since))}`,
    trunk.until && `until ${utcMinute(Date.parse(trunk.until))}`,
  ),
];

/** @param {Entry} entry @param {string} own */
function directionCell({ trunk, source, seen, isAssigned }, own) {
  if (!isAssigned && source)
    return (
      seen
        .map((each) => each.direction)
        .filter(Boolean)
        .sort()
        .join(" and ") || "unknown"
    );
  return source && lacksDirection(source) && trunk.partner !== own
    ? tag("outgoing assumed", "warn-tag")
    : trunk.direction || "both";
}

/** @param {Entry} entry */
function numbersCell({ trunk, waiting }) {
  const lines = [
    trunk.tech_prefix && `Tech prefix ${trunk.tech_prefix}`,
    trunk.number_format && formatName(trunk.number_format),
    waiting?.example && `e.g. ${waiting.example}`,
  ];
  const [first = emptyCell(), ...rest] = lines.filter(Boolean);
  return [first, rest.map((line) => secondLine(line))];
}

/** @param {Entry} entry */
function callsCell({ trunk, waiting, seen }) {
  if (waiting) return tag(`${waiting.isSample ? "at least " : ""}${f.count(waiting.calls)} waiting`, "warn-tag");
  if (!seen.length) return emptyCell();
  const lastMs = Math.max(...seen.map((each) => each.last_ms ?? 0));
  // Calls are counted by address and field, whatever their tech prefix, port or time.
  const isOfAddress = trunk.tech_prefix || trunk.port || trunk.since || trunk.until;
  const calls = Math.max(...[...Map.groupBy(seen, ({ field }) => field).values()].map(callsIn));
  return [
    f.count(calls),
    isOfAddress ? " at this address" : null,
    secondLine(lastMs && `last ${f.utcHour(lastMs)} UTC`),
  ];
}

/**
 * Return the list, and a function that shows entries in it.
 * @param {{own: string, ownerName: (name: string) => string, choiceCell: (entry: Entry) => unknown, actionsCell: (entry: Entry) => unknown,
 *   onDrawn: () => void}} options
 */
export function trunkList({ own, ownerName, choiceCell, actionsCell, onDrawn }) {
  /** @type {ReturnType<typeof listEntries>} */
  let entries = { unknown: [], assigned: [], others: [] };
  let rowsMax = FIRST_ROWS;
  const rows = h("div", { class: "trunk-rows" });
  const filter = h("input", { type: "search", "aria-label": "Filter trunks", placeholder: "Filter", oninput: draw });
  const withOthers = h("input", { type: "checkbox", onchange: draw });
  const othersLabel = h(
    "label",
    { class: "other-trunks" },
    withOthers,
    "Also show the other addresses and CDR fields of recent calls",
  );

  /** @param {Entry} entry */
  function isMatch({ name, trunk }) {
    const text = [
      name,
      conditionsOf(trunk),
      trunk.tech_prefix,
      trunk.product,
      trunk.partner,
      ownerName(trunk.partner),
    ].join(" ");
    return text.toLowerCase().includes(filter.value.trim().toLowerCase());
  }

  /** @param {Entry} entry */
  function cellsOf(entry) {
    const { partner, product } = entry.trunk;
    const detail = entry.trunk.billed_elsewhere ? "billed elsewhere" : product;
    const owner = partner ? [ownerName(partner), secondLine(detail)] : choiceCell(entry);
    return [
      trunkCell(entry),
      directionCell(entry, own),
      numbersCell(entry),
      callsCell(entry),
      owner,
      actionsCell(entry),
    ];
  }

  function draw() {
    const isSearching = Boolean(filter.value.trim());
    const matches = [
      ...entries.unknown,
      ...entries.assigned,
      ...(withOthers.checked || isSearching ? entries.others : []),
    ].filter(isMatch);
    const columns = [
      ["Address or CDR field", "long"],
      ["Direction"],
      ["Numbers", "long"],
      ["Recent calls"],
      ["Partner", "long"],
      ["Actions", "n"],
    ];
    const empty = isSearching
      ? "No trunks match this filter."
      : "No trunks yet. Unknown addresses appear here once your platform sends CDRs, or you import some.";
    const showAll = () => {
      rowsMax = Infinity;
      draw();
    };
    othersLabel.hidden = !entries.others.length;
    setContent(
      rows,
      listing("Trunks", columns, matches.slice(0, rowsMax).map(cellsOf), empty),
      matches.length > rowsMax ? showAllButton(matches.length, showAll) : null,
    );
    onDrawn();
  }

  /** @param {typeof entries} latest */
  function show(latest) {
    entries = latest;
    draw();
  }

  return { filter, content: [rows, othersLabel], show };
}
