// A level's own page: the member's gateways, sources, prefixes, codecs and hours, ranked by their bad calls.

import { ApiError, fetchWhenReady, isServed, queryString, savedToken, saveToken, viewUrl } from "../lib/api.js";
import { errorBanner, field, pageHeading, panel } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h, setContent, table } from "../lib/dom.js";
import * as f from "../lib/format.js";

const KINDS = {
  gateway: ["Gateways", "Gateway"],
  source: ["Sources", "Source"],
  prefix: ["Called prefixes", "Prefix"],
  codec: ["Codecs", "Codec"],
  hour: ["Hours of the day", "Hour, UTC"],
};
const COUNT_COLUMNS = [
  ["Covered", "n"],
  ["Bad", "n"],
  ["Share", "n"],
  ["Above the limit", "n"],
];
const PPM = 1_000_000;

/** Show the page. @param {Element} main @param {{query: any}} route @param {AbortSignal} signal */
export async function showLevelCauses(main, { query }, signal) {
  const title = `Your bad calls in ${query.level}`;
  const results = h("div");
  const first = dateInput("from", { value: query.from ?? "" });
  const last = dateInput("to", { value: query.to ?? "" });
  const load = async (token = savedToken()) => {
    setContent(results, h("p", { class: "empty-note", role: "status" }, "The node is analysing your calls."));
    try {
      const path = `v1/levels/why${queryString({ level: query.level, from: query.from, to: query.to })}`;
      const { causes } = await fetchWhenReady(path, "causes", { signal, token });
      // A refused token must not replace the one with which the user is signed in.
      if (token !== savedToken()) saveToken(token);
      first.value = causes.first_day;
      last.value = causes.last_day;
      setContent(results, causePanels(causes));
    } catch (error) {
      if (signal.aborted) return;
      const needsToken = error instanceof ApiError && [401, 403].includes(error.status) && !isServed();
      setContent(results, errorBanner(error), needsToken && tokenForm(load));
    }
  };
  const onsubmit = (event) => {
    event.preventDefault();
    const url = viewUrl("level", { level: query.level, from: first.value, to: last.value });
    if (url === location.hash) load();
    else location.hash = url;
  };
  const days = [field("From, UTC", first), field("To, UTC", last)];
  const levels = viewUrl("governance", { view: "levels", month: query.to?.slice(0, 7) });
  const form = panel(
    null,
    h("form", { onsubmit }, days, h("button", { type: "submit" }, "Show")),
    h("p", { class: "note" }, "Only your own calls are analysed. ", h("a", { href: levels }, "All members' results")),
  );
  setContent(main, pageHeading(title), h("div", { class: "governance" }, form, results));
  load();
  return title;
}

function tokenForm(load) {
  const input = h("input", { name: "token", type: "password", autocomplete: "off", required: true });
  const onsubmit = (event) => {
    event.preventDefault();
    load(input.value.trim());
  };
  const button = h("button", { type: "submit" }, "Analyse");
  return panel(null, h("form", { onsubmit }, field("Token with the private role", input), button));
}

function causePanels(causes) {
  const { level, member_id: member, covered, bad, analysed, max_ppm: maxPpm } = causes;
  const partial =
    causes.is_partial &&
    h("p", { class: "banner" }, "This node does not have all blocks of these days, so the counts are partial.");
  if (!covered) return [partial, panel(null, h("p", { class: "empty-note" }, "No calls are covered on these days."))];
  const cells = (counts, badCell = f.count(counts.bad)) => {
    const excess = counts.bad - Math.floor((maxPpm * counts.covered) / PPM);
    const share = h("span", { class: excess > 0 ? "poor" : null }, f.percent(counts.bad, counts.covered, 2));
    return [f.count(counts.covered), badCell, share, f.count(Math.max(0, excess))];
  };
  const dayRow = (counts) => {
    const href = viewUrl("matches", { level, member, month: counts.day.slice(0, 7), day: Number(counts.day.slice(8)) });
    const calls = counts.bad ? h("a", { href, title: "List these calls" }, f.count(counts.bad)) : "0";
    return [counts.day, ...cells(counts, calls)];
  };
  const rankingPanel = ({ by, total, groups }) => {
    const [heading, column] = KINDS[by];
    const rows = groups.map((group) => [group.name, ...cells(group)]);
    return panel(
      heading,
      table(heading, [[column], ...COUNT_COLUMNS], rows, { hidden: true }),
      total > groups.length && h("p", { class: "note" }, `The worst ${groups.length} of ${f.count(total)}.`),
    );
  };
  return [
    partial,
    panel(
      member,
      h(
        "p",
        null,
        `${f.plural(bad, "bad call")} among ${f.count(covered)} covered, which is ${f.percent(bad, covered, 2)} `,
        `against a limit of ${maxPpm / 10_000} %. The groups with the most bad calls above the limit come first.`,
      ),
      analysed < covered &&
        h("p", { class: "note" }, `The groups are from a sample of ${f.plural(analysed, "call")}. The days are exact.`),
    ),
    causes.rankings.map(rankingPanel),
    panel("Days", table("Days", [["Day"], ...COUNT_COLUMNS], causes.days.map(dayRow), { hidden: true })),
  ];
}
