// The Service levels page: each level of a month by member and by day. Every count leads to its calls.

import { fetchFile, fetchJson, fetchWhenReady, isServed, queryString, savedToken, viewUrl } from "../lib/api.js";
import { downloadButton, field, pageHeading, panel } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h, link, setContent, table, update } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { keepFresh } from "../lib/refresh.js";

const TITLE = "Service levels";
const COUNT_COLUMNS = [
  ["Covered", "n"],
  ["Bad", "n"],
  ["Share", "n"],
  ["Unmeasured", "n"],
];
const VERDICT_TAGS = { met: "tag good", breached: "tag bad" };
const RETRY_DELAY_MS = 500;

/** Show the page. @param {Element} main @param {{query: any}} route @param {AbortSignal} signal */
export async function showServiceLevels(main, { query }, signal) {
  let { month } = query;
  const [warning, range, panels] = [h("div"), h("p", { class: "note" }), h("div")];
  const fetchMonth = () => fetchJson(`v1/levels${queryString({ month })}`, { signal });
  const fetchWithGrids = async () => {
    const answer = await fetchMonth();
    const needsGrids = !answer.is_counting && answer.carbon_levels.length > 0;
    return { ...answer, grids: needsGrids ? await fetchGrids(answer.results, signal) : null };
  };
  let sides = [];
  const draw = (answer) => {
    const { results } = answer;
    update(
      warning,
      results.is_partial &&
        h("p", { class: "banner" }, "This node does not have all blocks of the month, so the counts are partial."),
    );
    update(range, rangeText(results));
    update(
      panels,
      results.levels.length
        ? results.levels.map((level) => levelPanel(level, answer, sides))
        : panel(null, h("p", { class: "empty-note" }, "No service level was in force for this month.")),
      reportsPanel(results),
    );
  };
  let answer = await fetchWithGrids();
  month = answer.results.month;
  while (answer.is_counting) {
    const note = `The node is counting ${month}. The results will appear here.`;
    setContent(main, pageHeading(TITLE), h("p", { class: "empty-note", role: "status" }, note));
    await new Promise((resolve) => setTimeout(resolve, RETRY_DELAY_MS));
    answer = await fetchWithGrids();
  }
  draw(answer);
  const page = h("div", { class: "governance" }, warning, panel(null, monthForm(month), range), panels);
  setContent(main, pageHeading(TITLE), page);
  // Pairing a month can take minutes, so the verdicts do not wait for it.
  let isPairing = false;
  const drawSides = async () => {
    if (isPairing) return;
    isPairing = true;
    sides = await fetchSides(month, signal);
    isPairing = false;
    draw(answer);
  };
  drawSides();
  keepFresh(signal, async () => {
    const latest = await fetchWithGrids();
    if (latest.is_counting) return false;
    answer = latest;
    draw(answer);
    drawSides();
    return true;
  });
  return TITLE;
}

/** Return where the bad calls with partners lost packets; none if the reader may not see that, or the node cannot say. */
async function fetchSides(month, signal) {
  if (isServed() || !savedToken()) return [];
  const path = `v1/levels/sides${queryString({ month })}`;
  return fetchWhenReady(path, "sides", { signal }).then(
    ({ sides }) => sides,
    () => [],
  );
}

/** @param {string} month */
function monthForm(month) {
  const input = dateInput("month", { unit: "month", value: month });
  const onsubmit = (event) => {
    event.preventDefault();
    location.hash = viewUrl("governance", { view: "levels", month: input.value || null });
  };
  return h("form", { onsubmit }, field("Month (UTC)", input), h("button", { type: "submit" }, "Show"));
}

function rangeText({ to_height: height, to_time_ms: timeMs, is_closed: isClosed }) {
  const outlook = isClosed ? "The month is closed." : "Later blocks can still add calls.";
  return `Counted up to block ${f.count(height)}, dated ${f.utcSecond(timeMs)} UTC. ${outlook}`;
}

/** Return the zones that each member's records claim; null if the node cannot add them up. */
async function fetchGrids({ month, members }, signal) {
  const [year, number] = month.split("-").map(Number);
  const period = { from: `${month}-01`, until: f.utcDay(Date.UTC(year, number, 1)) };
  const zonesOf = async ({ member_id: carrier }) => {
    const { groups } = await fetchJson(`v1/records/figures${queryString({ carrier, by: "zone", ...period })}`, {
      signal,
    });
    const claims = groups.zone.rows.map((row) => `${row.grid_zone ?? "no grid"} (${f.plural(row.records, "record")})`);
    return [carrier, claims.join(", ") || "no records"];
  };
  return Promise.all(members.map(zonesOf)).catch(() => null);
}

function gridsView(level, grids) {
  if (!grids) return h("p", { class: "note" }, "This node cannot list the grids that the records claim.");
  return table(`Grids of ${level.name}`, [["Member"], ["Grids that its records claim"]], grids, { hidden: true });
}

function doubtNote({ text, command }) {
  const remedy = command && [" An operator can propose its replacement with ", h("code", { class: "id" }, command)];
  return h("p", { class: "banner" }, `${text}.`, remedy);
}

/** The sections that the reader has opened, which stay open after a visit to their calls. */
const openSections = new Set();

function ontoggle({ target }) {
  if (target.open) openSections.add(target.dataset.section);
  else openSections.delete(target.dataset.section);
}

function levelPanel(level, answer, sides) {
  const { words, not_established: allDoubts, carbon_levels: carbon, grids } = answer;
  const { month } = answer.results;
  const doubts = allDoubts.filter((doubt) => doubt.level === level.name);
  const verdictOf = (result) =>
    doubts.some((doubt) => doubt.member_id === result.member_id) ? "not established" : result.verdict;
  const cells = (member, counts, day) => {
    const calls = (count) => {
      if (!counts[count]) return "0";
      const href = viewUrl("matches", { level: level.name, member, month, day, count });
      return h("a", { href, title: "List these calls" }, f.count(counts[count]));
    };
    return [calls("covered"), calls("bad"), share(level, counts), calls("unmeasured")];
  };
  const memberRow = (result) => [
    link(`member/${result.member_id}`, result.member_id),
    ...cells(result.member_id, result, null),
    h("span", { class: VERDICT_TAGS[verdictOf(result)] ?? "tag" }, verdictOf(result)),
  ];
  const daysOf = ({ member_id: member, days }) =>
    days.length > 0 &&
    h(
      "details",
      { "data-section": `${level.name} ${member}`, open: openSections.has(`${level.name} ${member}`), ontoggle },
      h("summary", null, `${member} by day`),
      table(
        `${level.name} of ${member} by day`,
        [["Day"], ...COUNT_COLUMNS],
        days.map((counts) => [counts.day, ...cells(member, counts, Number(counts.day.slice(-2)))]),
        { hidden: true },
      ),
    );
  return panel(
    level.name,
    h("p", null, words[level.name].join(" ")),
    level.adopted_height !== null &&
      h(
        "p",
        { class: "note" },
        `Adopted on ${f.utcDay(level.adopted_ms)}, in `,
        link(`block/${level.adopted_height}`, `block ${f.count(level.adopted_height)}`),
        ". It applies to that whole month.",
      ),
    table(`${level.name} by member`, [["Member"], ...COUNT_COLUMNS, ["Verdict"]], level.members.map(memberRow), {
      hidden: true,
    }),
    doubts.map(doubtNote),
    sides.filter((each) => each.level === level.name).map(({ text }) => h("p", { class: "note" }, `${text}.`)),
    carbon.includes(level.name) && gridsView(level, grids),
    h("p", null, h("a", { href: causesUrl(level.name, month) }, "Find the cause of your own bad calls")),
    level.members.filter((result) => result.user_covered).map(userRecordsNote),
    level.members.map(daysOf),
  );
}

function causesUrl(level, month) {
  const [year, number] = month.split("-").map(Number);
  // Day 0 is the last one of the month before.
  return viewUrl("level", { level, from: `${month}-01`, to: f.utcDay(Date.UTC(year, number, 0)) });
}

function share(level, { covered, bad }) {
  const isAbove = bad * 1_000_000 > level.max_ppm * covered;
  return h("span", { class: isAbove ? "poor" : null }, f.percent(bad, covered, 2));
}

function userRecordsNote({ member_id: member, covered, bad, user_covered: userCovered, user_bad: userBad }) {
  const withThem = f.percent(bad + userBad, covered + userCovered, 2);
  const records = f.plural(userCovered, "record");
  return h("p", { class: "note" }, `Left out for ${member}: ${records} marked as users' own. With them: ${withThem}.`);
}

function reportsPanel({ month, members }) {
  const rows = members.map(({ member_id: member, calls, answered, talk_ms: talkMs }) => [
    member,
    f.count(calls),
    f.count(answered),
    f.count(Math.round(talkMs / 60_000)),
    downloadButton(`PDF of ${member}`, `${member}-${month}.pdf`, () => fetchFile(`v1/levels/${month}/${member}/pdf`)),
  ]);
  const columns = [["Member"], ["Attempts", "n"], ["Answered", "n"], ["Minutes", "n"], ["Report"]];
  return panel(
    "Monthly reports",
    table("Monthly reports", columns, rows, { hidden: true }),
    h(
      "p",
      { class: "note" },
      "These reports are not signed, and show what members recorded, not what callers heard. Each member can sign its own.",
    ),
  );
}
