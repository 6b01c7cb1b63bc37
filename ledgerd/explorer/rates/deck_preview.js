// Shows how a rate deck was read and what it would change.

import { emptyCell, muted, tile } from "../lib/components.js";
import { h } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { capitalised, listing, section, tag } from "../settlement/parts.js";
import { isZero, money, signedMoney } from "../settlement/settlement_api.js";

const KINDS = { increase: "dearer", decrease: "cheaper", new: "new", removed: "removed", blocked: "blocked" };
/** A longer list of changes is collapsed at first. */
const OPEN_ROWS_MAX = 10;

export const rateCell = (rate) => (rate ? [rate.rate, h("span", { class: "second" }, rate.terms)] : emptyCell());

const kindsIn = (changes) => Object.keys(KINDS).filter((kind) => changes.counts[kind]);

/** Return what a user needs to see before confirming a deck. */
export function previewSummary(preview) {
  const { changes, cost, currency } = preview;
  const kinds = kindsIn(changes);
  const total = kinds.reduce((sum, kind) => sum + changes.counts[kind], 0);
  const unpriced = cost.unpriced ? `; ${f.count(cost.unpriced)} without a rate` : "";
  return [
    h(
      "section",
      { class: "tiles three", "aria-label": "Summary" },
      startTile(preview),
      tile(
        "Changes",
        f.count(total),
        kinds.map((kind) => `${f.count(changes.counts[kind])} ${KINDS[kind]}`).join(", "),
      ),
      tile(
        "Last 30 days, at the new rates",
        cost.calls ? signedMoney(cost.difference, currency) : "–",
        cost.calls
          ? `${f.plural(cost.calls, "call")}: ${money(cost.after, "")} instead of ${money(cost.before, currency)}${unpriced}`
          : "No calls",
      ),
    ),
    cost.too_early
      ? h(
          "p",
          { class: "banner warn" },
          `${f.plural(cost.too_early, "call")} without a rate took place before ${preview.start}, and would stay unpriced. To price them, choose an earlier effective day.`,
        )
      : null,
    changes.short_notice
      ? h(
          "p",
          { class: "banner warn" },
          `${f.plural(changes.short_notice, "increase")} would take effect within the ${changes.notice_days}-day notice period, counted from ${f.dayName(changes.notice_start.slice(0, 10))}.`,
        )
      : null,
  ];
}

/** Return the sections with a deck's changes, its sample calls, and how its file was read. */
export function previewDetails(preview) {
  const kinds = kindsIn(preview.changes);
  return [
    kinds.length
      ? section(
          "Changes by code",
          muted("A longer increment or a higher fee also counts as dearer"),
          kinds.map((kind) => changeList(kind, preview)),
        )
      : null,
    sampleSection(preview),
    readingSection(preview),
  ];
}

/** A first deck starts on the account's first day, which is not a date of the deck. Its rows may all begin later. */
function startTile({ start, mode, first_rate: firstRate }) {
  if (!firstRate)
    return tile(
      "Effective",
      start,
      mode === "amend" ? "Amendment: other codes keep their rates" : "Full deck: other codes are closed",
    );
  return tile(
    "Prices calls from",
    firstRate,
    firstRate === start
      ? "First deck: it applies from this day, except for rows with a later date"
      : "The earliest date in this first deck. Earlier calls have no rate",
  );
}

function changeList(kind, { changes, currency }) {
  const listed = changes.listed.filter((change) => change.kind === kind);
  const count = changes.counts[kind];
  const columns = [
    ["Code"],
    ["Destination", "long"],
    ["From"],
    [`Old, ${currency}/min`, "n"],
    [`New, ${currency}/min`, "n"],
    ["Effect on 30 days", "n"],
  ];
  const rows = listed.map((change) => [
    `+${change.prefix}`,
    change.destination || emptyCell(),
    [change.start, change.is_short_notice ? [" ", tag("short notice", "bad")] : null],
    rateCell(change.old),
    rateCell(change.new),
    isZero(change.effect) ? emptyCell() : signedMoney(change.effect),
  ]);
  return h(
    "details",
    { open: count <= OPEN_ROWS_MAX },
    h(
      "summary",
      null,
      `${f.count(count)} ${KINDS[kind]}`,
      listed.length < count ? muted(` (showing ${listed.length}, largest effect first)`) : null,
    ),
    listing(`${capitalised(KINDS[kind])} codes`, columns, rows),
  );
}

function sampleSection({ samples, currency }) {
  const columns = [
    ["Code"],
    ["Destination", "long"],
    ["Row", "n"],
    ["Rate per minute", "n"],
    ["Duration", "n"],
    ["Old charge", "n"],
    ["New charge", "n"],
  ];
  const charge = (amount) => (amount === null ? emptyCell() : money(amount, currency));
  const rows = samples.map((call) => [
    `+${call.prefix}`,
    call.destination || emptyCell(),
    String(call.row ?? ""),
    rateCell(call.rate),
    `${call.seconds} s`,
    charge(call.before),
    charge(call.after),
  ]);
  return section("Sample calls", null, listing("Prices of sample calls", columns, rows, "This deck prices no calls."));
}

function readingSection({ columns, notes, remarks }) {
  const rows = (parts, unused) => parts.map(({ text, meaning }) => [text, meaning || muted(unused)]);
  return section(
    "How the file was read",
    null,
    listing(
      "Columns",
      [
        ["Column", "long"],
        ["Read as", "long"],
      ],
      rows(columns, "not used"),
    ),
    notes.length
      ? listing(
          "Notes",
          [
            ["Text in the file", "long"],
            ["Effect", "long"],
          ],
          rows(notes, "none"),
        )
      : null,
    h(
      "ul",
      { class: "note" },
      remarks.map((remark) => h("li", null, remark)),
    ),
  );
}
