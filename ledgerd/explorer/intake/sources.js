// Lists where the calls came from: the open questions, and each source with its files and the hours that it covers.

import { fetchJson } from "../lib/api.js";
import { field } from "../lib/components.js";
import { reasonField, undoButton } from "../lib/controls.js";
import { ask, h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { lastMonths, runForm, select, signingForm } from "../settlement/forms.js";
import { capitalised, longListing, utcMinute } from "../settlement/parts.js";
import { errorText, money } from "../settlement/settlement_api.js";

const PATH = "v1/sources";
const [HOUR_MS, DAY_MS, BUSY_POLL_MS, IDLE_POLL_MS] = [3_600_000, 86_400_000, 2_000, 15_000];
const [DEFAULT_DAYS, LEVELS] = [35, 3];
const HOURS = [...Array(24).keys()];
const COUNTS = ["Read", "Recorded", "Repeated", "Rejected", "Held", "Skipped", "Other"];
/** @type {Record<string, string>} */
const STATES = {
  importing: "Importing",
  interrupted: "Interrupted",
  finished: "Finished",
  read: "Read",
  undoing: "Undoing",
  undone: "Undone",
};
/** @type {Record<string, string>} */
const WATCH_STATES = { current: "Current", behind: "Behind", failing: "Failing", gap: "Has a gap" };
/** @type {Record<string, string>} */
const WATCH_KINDS = {
  directory: "Directory",
  file: "Followed file",
  database: "Database",
  topic: "Kafka topic",
  hep: "Mirrored SIP",
  radius: "RADIUS",
};

/** Return the list, which keeps itself up to date while it is shown, and a function that refreshes it at once. */
export function sourceList(/** @type {boolean} */ mayEdit, /** @type {(files: any[]) => void} */ onListed) {
  const [content, month] = [
    h("div"),
    select("month", [["", `Last ${DEFAULT_DAYS} days`], ...lastMonths().map((name) => [name, name])], ""),
  ];
  const element = h(
    "section",
    { class: "sources" },
    h("h2", null, "Sources"),
    h("div", { class: "filter-row" }, field("Calendar", month)),
    content,
  );
  let [shown, timer] = ["", 0];
  async function refresh() {
    const [from, until] = spanOf(month.value);
    let isBusy = false;
    try {
      const listed = await fetchJson(`${PATH}?from_ms=${from}&until_ms=${until}`);
      isBusy = listed.files.some(
        (file) => ["importing", "undoing"].includes(file.state) || Date.now() - file.changed_ms < IDLE_POLL_MS,
      );
      onListed(listed.files);
      // A lag changes at every request, and is not shown.
      const text = JSON.stringify([from, listed], (key, value) => (key === "lag_ms" ? 0 : value));
      if (text !== shown) {
        setContent(content, listView(listed, { from, until, mayEdit, refresh }));
        shown = text;
      }
    } catch (error) {
      setContent(content, h("p", { class: "banner warn", role: "alert" }, errorText(error)));
      shown = "";
    }
    clearTimeout(timer);
    timer = setTimeout(() => element.isConnected && refresh(), isBusy ? BUSY_POLL_MS : IDLE_POLL_MS);
  }
  month.addEventListener("change", refresh);
  refresh();
  return { element, refresh };
}

function spanOf(/** @type {string} */ month) {
  const tomorrow = (Math.floor(Date.now() / DAY_MS) + 1) * DAY_MS;
  if (!month) return [tomorrow - DEFAULT_DAYS * DAY_MS, tomorrow];
  const [year, number] = month.split("-").map(Number);
  return [Date.UTC(year, number - 1), Date.UTC(year, number)];
}

function listView({ sources, files, questions, watches }, view) {
  const names = [...new Set([...sources.map((source) => source.name), ...files.map((file) => file.source)])];
  return [
    questions.map((question) => questionView(question, view)),
    watches.length ? watchList(watches) : null,
    names.length ? null : h("p", { class: "panel empty-note" }, "No calls have arrived yet."),
    names.map((name) => {
      const [source, own] = [sources.find((each) => each.name === name), files.filter((file) => file.source === name)];
      const gaps = questions.filter(
        (question) => question.source === name && question.kind === "silent_days" && question.stops_closing,
      );
      return h(
        "section",
        { class: "panel", "aria-label": name || "New files" },
        h("h3", null, name || "New files"),
        source
          ? [
              h("p", { class: "soft" }, totalsText(source)),
              source.notes.map((note) => h("p", { class: "soft" }, note)),
              calendar(source, gaps, view),
            ]
          : null,
        own.length ? fileList(own, view) : null,
      );
    }),
    files.length
      ? h(
          "p",
          { class: "soft" },
          "Held rows are waiting for a trunk, a partner or rates. Other rows have no partner, or are parts of a call that is counted in another row.",
        )
      : null,
  ];
}

/** @param {any[]} watches the state of each configured source */
function watchList(watches) {
  const rows = watches.map(({ name, kind, state, cause, gaps, warning }) => {
    const losses = gaps.map((/** @type {any} */ gap) =>
      gap.until_ms ? `${gap.cause}; noticed at ${utcMinute(gap.until_ms)}` : gap.cause,
    );
    const details = [state === "gap" ? "" : cause, ...losses, warning];
    return [name, WATCH_KINDS[kind], WATCH_STATES[state], details.filter(Boolean).map((text) => h("div", null, text))];
  });
  return h(
    "section",
    { class: "panel", "aria-label": "Connected sources" },
    h("h3", null, "Connected sources"),
    longListing("Connected sources", [["Name"], ["Kind"], ["State"], ["Cause"]], rows, ""),
    watches.some(({ gaps }) => gaps.length)
      ? h("p", { class: "soft" }, "To close a gap, import the missing calls, and ask your operator to confirm that.")
      : null,
  );
}

function totalsText({ rows, read_ms: readMs }) {
  const parts = COUNTS.slice(1, -1)
    .map((name) => name.toLowerCase())
    .filter((name) => rows[name])
    .map((name) => `${f.count(rows[name])} ${name}`);
  if (rows.other) parts.push(`${f.count(rows.other)} without a partner, or part of another row's call`);
  return `${f.plural(rows.read, "row")} read${parts.length ? `: ${parts.join(", ")}` : ""}.${readMs ? ` The last was read at ${utcMinute(readMs)}.` : ""}`;
}

/** @type {Record<string, string[]>} by the kind of a question, its title and the effect of a confirmation */
const DECISIONS = {
  misread: ["Calls may be billed wrongly", "Periods can then be closed with them."],
  parallel_sources: ["Calls may be billed twice", "Periods can then be closed with them."],
};

function questionView(question, { mayEdit, refresh }) {
  const size = `About ${f.plural(question.size.calls, "call")}${question.worth ? `, worth about ${money(question.worth.amount, question.worth.currency)}` : ""}`;
  const [subject, ifStopped] = DECISIONS[question.kind] ?? [
    "Calls may be missing",
    "Periods can then be closed without them.",
  ];
  const title = question.stops_closing ? subject : `Notice: ${subject.toLowerCase()}`;
  const effect = question.stops_closing ? ifStopped : "This notice is then removed.";
  const decide = async (/** @type {object} */ body, /** @type {string} */ prompt) => {
    if (!(await ask(prompt, "Confirm"))) return;
    await runForm(form, async () => {
      await fetchJson(`${PATH}/questions/${question.id}/confirmation`, { body });
      await refresh();
    });
  };
  const retire = () =>
    decide(
      { is_retired: true },
      "Stop expecting calls from this source until it sends another? Periods can then be closed without them.",
    );
  const [alwaysLabel, alwaysQuestion] =
    question.kind === "source_gap"
      ? ["This recurs daily", "Accept all downtime of this source at that time of day? This cannot be undone."]
      : [
          "Stop comparing this source",
          "Stop comparing this switch's charges, for all partners and all later files? This cannot be undone.",
        ];
  const confirmAlways = () => decide({ is_permanent: true }, alwaysQuestion);
  const form = signingForm(
    title,
    () => decide({}, `Confirm that ${question.finding}? ${effect}`),
    h(
      "p",
      { class: question.stops_closing ? "banner warn" : "banner" },
      question.is_size_known ? `${question.text} ${size}.` : question.text,
    ),
    mayEdit && question.can_confirm
      ? h(
          "p",
          { class: "filter-end" },
          h("button", null, capitalised(question.finding)),
          question.can_retire ? h("button", { type: "button", onclick: retire }, "The source is no longer used") : null,
          question.can_confirm_permanently
            ? h("button", { type: "button", onclick: confirmAlways }, alwaysLabel)
            : null,
        )
      : null,
  );
  return form;
}

/** Return a column for each day and a cell for each hour. */
function calendar({ name, hours }, gaps, { from, until }) {
  const busiest = Math.max(0, ...Object.values(hours).flat());
  if (!busiest && !gaps.length) return h("p", { class: "empty-note" }, "It has no calls on these days.");
  const days = Array.from({ length: (until - from) / DAY_MS }, (_, index) => from + index * DAY_MS);
  const cell = (dayMs, hour) => {
    const [ms, calls] = [dayMs + hour * HOUR_MS, hours[f.utcDay(dayMs)]?.[hour] ?? 0];
    const isMissing = gaps.some((gap) => gap.from_ms < ms + HOUR_MS && ms < gap.until_ms);
    return h("i", {
      class: isMissing ? "missing" : `level-${Math.ceil((LEVELS * calls) / (busiest || 1))}`,
      title: `${f.utcHour(ms)} UTC: ${f.plural(calls, "call")}`,
    });
  };
  const covered = Object.values(hours).flat().filter(Boolean).length;
  return [
    h(
      "div",
      {
        class: "hour-calendar",
        role: "img",
        "aria-label": `${name} has calls in ${f.plural(covered, "hour")} of these days`,
      },
      HOURS.map((hour) => h("span", null, hour % 6 ? "" : String(hour).padStart(2, "0"))),
      h("span"),
      days.map((dayMs) => [HOURS.map((hour) => cell(dayMs, hour)), h("span", null, f.utcDay(dayMs).slice(8))]),
    ),
    h(
      "p",
      { class: "soft" },
      `Calls by hour in UTC, from ${f.dayName(from)} to ${f.dayName(until - DAY_MS)}.${gaps.length ? " Red hours may lack calls." : ""}`,
    ),
  ];
}

function fileList(files, { mayEdit, refresh }) {
  const undoOf = (file) =>
    undoButton({
      subject: `the import of ${file.name || file.id}`,
      effect:
        "Its calls are withdrawn, except those that another file has in the same form, and its held and rejected rows are dropped. " +
        "If a platform has sent some of them too, you are asked to send those again. Closed periods get an adjustment, and partners that " +
        "run ledgerd get a correction. You can then import the file again with other settings.",
      fields: reasonField,
      undo: ({ reason }) => fetchJson(`${PATH}/files/${file.id}/undo`, { body: { reason } }),
      onDone: refresh,
    });
  const rows = files.map((file) => [
    [
      file.name || file.id,
      file.until_ms ? h("div", { class: "soft" }, `${f.utcHour(file.from_ms)} to ${f.utcHour(file.until_ms)}`) : null,
    ],
    [STATES[file.state], detailOf(file) ? h("div", { class: "soft" }, detailOf(file)) : null],
    ...COUNTS.map((name) => f.count(file.rows[name.toLowerCase()])),
    mayEdit && file.id && !file.state.startsWith("undo") ? undoOf(file) : "",
  ]);
  return longListing("Files", [["File"], ["State"], ...COUNTS.map((name) => [name, "n"]), ["Action"]], rows, "");
}

const detailOf = ({ state, problem, withdrawn, unfound }) =>
  problem ||
  (state !== "undone"
    ? ""
    : `${f.plural(withdrawn, "record")} withdrawn${unfound ? `; ${f.count(unfound)} not found in any account` : ""}`);
