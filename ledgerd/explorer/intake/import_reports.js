// Shows what call files contain, and what became of each.

import { emptyCell } from "../lib/components.js";
import { factList, h, update } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { listing, minutes, tag, utcMinute } from "../settlement/parts.js";
import { findParallel, hasQuestions, isImported, isReady, isSettled } from "./call_files.js";
import { sourceNotes } from "./file_columns.js";
import { chargeComparison, differenceText } from "./switch_charges.js";

/** @typedef {import("./call_files.js").CallFile} CallFile */

const FILE_COLUMNS = [
  ["File", "long"],
  ["Period, UTC"],
  ["Calls", "n"],
  ["Minutes", "n"],
  ["State", "long"],
  ["Action"],
];
const NAMED_FILES = 3;
/** Calls are held for a moment while a new trunk takes effect. */
const SETTLING_MS = 10_000;

export const warning = (text) => (text ? h("p", { class: "banner warn" }, text) : null);

const rereadText = ({ reread }, request) =>
  reread
    ? `An earlier import read ${f.plural(reread, "call")} of this file differently, e.g. in another time zone. ` +
      (request.includes_reread
        ? "Such calls are billed twice, unless you have discarded or withdrawn the earlier ones."
        : "Such calls are skipped, and stay as they were first read. If that import was wrong, undo it below, and import the file again.")
    : "";

const overlapText = ({ platform, calls, reread, repeated, already_received: received }) =>
  received && !platform && reread + repeated < calls
    ? "The service already has answered calls from these hours. Any that this file repeats are billed once, provided that its time zone " +
      "is right. Check the times of the first calls."
    : "";

/** Return each distinct text about some files once. In a group of several, it begins with the names of those that it is about. */
function textsAbout(files, describe, isNamed) {
  const namesOf = (some) =>
    some.length > NAMED_FILES
      ? `${some[0].name} and ${some.length - 1} other files`
      : some.map((file) => file.name).join(", ");
  return [...Map.groupBy(files, describe)]
    .filter(([text]) => text)
    .map(([text, some]) => (isNamed ? `${namesOf(some)}: ${text}` : text));
}

/** Warn if one answer is about to be applied to files that may need different ones. */
function parallelText(/** @type {CallFile[]} */ ready) {
  const [earlier, later] = findParallel(ready);
  const shared = later && (later.request.partner ? "partner" : later.request.choices?.timezone && "time zone");
  return shared
    ? `${earlier.name} and ${later.name} cover the same hours, and all these files get the same ${shared}. If a file needs another, select “Separate” beside it.`
    : "";
}

/** Return what the user has to confirm before the files that are ready are imported. */
export function risksOf(/** @type {CallFile[]} */ files) {
  const ready = files.filter(isReady);
  const describe = ({ report, request }) =>
    (request.includes_reread && rereadText(report, request)) || overlapText(report) || differenceText(report);
  return [parallelText(ready), ...textsAbout(ready, describe, files.length > 1)].filter(Boolean);
}

/** Return the errors and refusals of some files. */
export const failures = (/** @type {CallFile[]} */ files) =>
  textsAbout(
    files,
    ({ error, report, isOutdated }) => error || (isOutdated ? "" : report.refusal),
    files.length > 1,
  ).map((text) => h("p", { class: "banner warn", role: "alert" }, text));

/** Return the warnings about files that can be imported, or have been. */
export function warnings(/** @type {CallFile[]} */ files) {
  const ready = files.filter(isReady);
  const isNamed = files.length > 1;
  return [
    parallelText(ready),
    ...textsAbout(files.filter(isSettled), ({ report, request }) => rereadText(report, request), isNamed),
    ...textsAbout(ready, ({ report }) => overlapText(report), isNamed),
    ...textsAbout(ready, ({ report }) => differenceText(report), isNamed),
  ].map(warning);
}

const hasNoNewCalls = ({ report, request }) =>
  report.calls > 0 && report.repeated + (request.includes_reread ? 0 : report.reread) >= report.calls;

/** Return how many of some files were imported, and the next step; null if none was. */
export function importSummary(/** @type {CallFile[]} */ files) {
  const imported = files.filter(isImported);
  if (!imported.length) return null;
  if (files.length === 1 && hasNoNewCalls(files[0]))
    return h("p", { class: "banner", role: "status" }, "The file has no new calls.");
  const isComplete = imported.length === files.length;
  const text =
    files.length === 1
      ? "The file was imported."
      : isComplete
        ? `All ${files.length} files were imported.`
        : `Imported ${imported.length} of ${files.length} files.`;
  return h(
    "p",
    { class: isComplete ? "banner done" : "banner", role: "status" },
    text,
    imported.some(({ report }) => report.by_partner[""])
      ? [" Next, ", h("a", { href: "#/trunks" }, "assign the trunks"), "."]
      : null,
  );
}

/** Return the place in which `showRowOutcomes` reports on an imported file. */
export const rowOutcomes = (/** @type {CallFile} */ file) =>
  isImported(file) ? h("div", { "data-file": file.report.file_id, role: "status" }) : null;

/** Say for each imported file which of its rows have not reached an account. */
export function showRowOutcomes(previews, files) {
  for (const place of previews.querySelectorAll("[data-file]")) {
    const listed = files.find((file) => file.id === place.dataset.file);
    const { held, rejected } = listed?.rows ?? {};
    const remark = (text, action) =>
      h("p", { class: place.closest("td") ? "note" : "banner warn" }, text, h("a", { href: "#/" }, action));
    update(
      place,
      held && Date.now() - listed.changed_ms > SETTLING_MS
        ? remark(
            `Held until their trunk, partner or rates are set up: ${f.plural(held, "row")}. `,
            "See what is missing",
          )
        : null,
      rejected
        ? remark(`Rejected, or held as possible duplicates: ${f.plural(rejected, "row")}. `, "Review them")
        : null,
    );
  }
}

const lines = (counts, describe) =>
  Object.keys(counts).length
    ? Object.entries(counts).map(([key, count]) => h("div", null, describe(key, count)))
    : null;

function partnerLines(counts, { own, partners }) {
  const owner = (name) =>
    !name
      ? "on unassigned trunks (held until you assign them)"
      : name === own
        ? "without a partner"
        : `with ${displayName(name)}${partners.includes(name) ? "" : " (held until you add this partner)"}`;
  return lines(counts, (name, count) => `${f.plural(count, "call")} ${owner(name)}`);
}

/** Return the facts about the rows of a file that do not become new calls. */
const exceptions = (report) => [
  ["Imported before", report.repeated ? `${f.plural(report.repeated, "call")}, which will not be billed twice` : null],
  [
    "Partial records",
    report.parts ? `${f.count(report.parts)}, each a part of a longer call or one of its legs` : null,
  ],
  ["Too old", report.too_old ? `${f.plural(report.too_old, "call")} from more than a year ago, skipped` : null],
  ["Too recent", report.too_new ? `${f.plural(report.too_new, "call")}, skipped` : null],
  [
    "Left out",
    report.excluded ? `${f.plural(report.excluded, "row")}, such as totals, internal calls or filtered rows` : null,
  ],
  ["Rejected", lines(report.unreadable, (cause, count) => `${f.plural(count, "row")}: ${cause}`)],
];

export const figures = (report, carrier) =>
  factList(
    ["Format", report.platform || report.source.switch || "Call export"],
    [
      "Calls",
      `${f.count(report.calls)}, of which ${f.count(report.answered)} answered, ${minutes(report.seconds)} minutes`,
    ],
    ["Period", report.calls ? `${utcMinute(report.first_ms)} to ${utcMinute(report.last_ms)}` : null],
    ["Partners", partnerLines(report.by_partner, carrier)],
    ...exceptions(report),
  );

function stateTag(/** @type {CallFile} */ file) {
  if (isImported(file)) return hasNoNewCalls(file) ? tag("no new calls") : tag("imported", "good");
  if (file.error) return tag("failed", "bad");
  if (file.isOutdated || hasQuestions(file)) return tag("needs an answer", "warn-tag");
  if (file.report.refusal) return tag("refused", "bad");
  return isReady(file) ? tag("ready") : tag("no calls to import", "warn-tag");
}

/** Return a row for each of several files, and their calls by partner. `onSeparate` takes a file out of the group. */
export function fileTable(/** @type {CallFile[]} */ files, carrier, onSeparate) {
  const rows = files.map((file) => {
    const { name, report } = file;
    // While a question is open, only the beginning of a file has been read.
    const counts =
      isSettled(file) && report.calls
        ? [
            `${f.utcDay(report.first_ms)} to ${f.utcDay(report.last_ms)}`,
            f.count(report.calls),
            minutes(report.seconds),
          ]
        : [emptyCell(), emptyCell(), emptyCell()];
    const remarks = isSettled(file)
      ? exceptions(report)
          .filter(([, text]) => text)
          .map(([term, text]) => h("div", { class: "note" }, `${term}: `, text))
      : null;
    return [
      name,
      ...counts,
      [stateTag(file), remarks, rowOutcomes(file)],
      isImported(file)
        ? ""
        : h(
            "button",
            {
              type: "button",
              class: "plain",
              "aria-label": `Separate ${name}`,
              title: "Give this file its own settings, or leave it out",
              onclick: () => onSeparate(file),
            },
            "Separate",
          ),
    ];
  });
  const byPartner = {};
  for (const [name, count] of files.filter(isSettled).flatMap(({ report }) => Object.entries(report.by_partner)))
    byPartner[name] = (byPartner[name] ?? 0) + count;
  return [
    h("div", null, listing("Dropped files", FILE_COLUMNS, rows, "")),
    factList(["Partners", partnerLines(byPartner, carrier)]),
  ];
}

export const firstCalls = ({ sample }) =>
  sample.length
    ? listing(
        "First calls",
        [["Start, UTC"], ["Caller"], ["Called number"], ["Seconds", "n"]],
        sample.map((call) => [f.utcSecond(call.setup_ms), call.caller, call.called, f.count(call.seconds)]),
        "",
      )
    : null;

/** Return what was decided about a file without a question, and the comparison with the switch's charges. */
export const fileDetails = (/** @type {CallFile} */ file) =>
  isSettled(file) ? [sourceNotes(file.report), chargeComparison(file.report)] : null;
