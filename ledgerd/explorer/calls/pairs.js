// The Pairs page: how this member's records compare with its partners', by member and day. Counts lead to calls.

import { fetchWhenReady, queryString, viewUrl } from "../lib/api.js";
import { choiceLinks, emptyCell, field, pageHeading, panel } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h, setContent, table } from "../lib/dom.js";
import * as f from "../lib/format.js";

const TITLE = "Pairs";
const OUTCOMES = {
  paired: "Paired",
  differing: "Differing",
  only_ours: "Only ours",
  only_theirs: "Only theirs",
  waiting: "Waiting",
  not_compared: "Not compared",
};
const SIDES = { our_side: "Our side", between: "Between", their_side: "Their side", unknown_side: "Unknown" };
const METHODS = { call_id: "Call-ID", number: "times and one byte of the number", times: "times alone" };

/** Show the counts. @param {Element} main @param {{query: any}} route @param {AbortSignal} signal */
export async function showPairs(main, { query }, signal) {
  const path = `v1/pairs${queryString({ from: query.from, to: query.to })}`;
  const { summary } = await fetchWhenReady(path, "summary", { signal, onWait: () => showWaiting(main, TITLE) });
  const first = dateInput("from", { value: summary.first_day });
  const last = dateInput("to", { value: summary.last_day });
  const onsubmit = (event) => {
    event.preventDefault();
    location.hash = viewUrl("pairs", { from: first.value, to: last.value });
  };
  const days = [field("From, UTC", first), field("To, UTC", last)];
  const introduction = `The calls between ${summary.member_id} and other members, as both have recorded them.`;
  const content = [
    summary.is_partial && h("p", { class: "banner" }, "This node lacks some blocks, so the counts are partial."),
    panel(
      null,
      h("form", { onsubmit }, days, h("button", { type: "submit" }, "Show")),
      h("p", { class: "note" }, introduction, " A record proves what a member claims, and not that a call took place."),
    ),
    summary.partners.length
      ? summary.partners.map(partnerPanel)
      : panel(null, h("p", { class: "empty-note" }, "No member has a trunk with you. Your operator can add one.")),
  ];
  setContent(main, pageHeading(TITLE), h("div", { class: "governance" }, content));
  return TITLE;
}

function showWaiting(main, title) {
  setContent(main, pageHeading(title), h("p", { class: "empty-note", role: "status" }, "The node is pairing calls."));
}

function partnerPanel({ member_id: member, counts, days, advice }) {
  const countsTable = (caption, kinds, shown, options) => {
    const cell = (day, kind, count) =>
      count
        ? h("a", { href: viewUrl(`pairs/${member}`, { day, kind }), title: "List these calls" }, f.count(count))
        : "0";
    const rows = shown.map((each) => [
      each.day,
      ...Object.keys(kinds).map((kind) => cell(each.day, kind, each.counts[kind])),
    ]);
    return table(caption, [["Day"], ...Object.values(kinds).map((title) => [title, "n"])], rows, options);
  };
  const withBadCalls = days.filter((each) => Object.keys(SIDES).some((side) => each.counts[side]));
  const methods = Object.entries(counts.methods).map(([name, count]) => `${f.count(count)} by ${METHODS[name]}`);
  return panel(
    member,
    advice.map(({ text, fix }) => h("p", { class: "banner" }, `${text}. ${fix}.`)),
    days.length
      ? countsTable(`Calls with ${member}`, OUTCOMES, days, { hidden: true })
      : h("p", { class: "empty-note" }, "No calls are marked on these days."),
    methods.length > 0 && h("p", { class: "note" }, `Records were paired: ${methods.join(", ")}.`),
    withBadCalls.length > 0 && countsTable("Where bad calls likely lost their packets", SIDES, withBadCalls),
  );
}

/** Show a day's calls. @param {Element} main @param {{member: string, query: any}} route @param {AbortSignal} signal */
export async function showPairedCalls(main, { member, query }, signal) {
  const { kind, page } = query;
  const day = query.day ?? f.utcDay(Date.now());
  const title = `Calls with ${member} on ${day}`;
  const path = `v1/pairs/${member}${queryString({ day, kind, page })}`;
  const answer = await fetchWhenReady(path, "calls", { signal, onWait: () => showWaiting(main, title) });
  const listUrl = (more) => viewUrl(`pairs/${member}`, { day, ...more });
  const kinds = { "": "All", ...OUTCOMES, ...(kind in SIDES && { [kind]: `Bad calls: ${SIDES[kind].toLowerCase()}` }) };
  const columns = [["Start, UTC"], ["Direction"], ["Outcome"], ["Ours"], ["Theirs"], ["Packet loss"]];
  setContent(
    main,
    pageHeading(title),
    h("p", { class: "pages" }, h("a", { href: viewUrl("pairs", { to: day }) }, "All members and days")),
    choiceLinks(
      "Outcome",
      Object.entries(kinds).map(([name, text]) => [text, listUrl({ kind: name }), name === (kind ?? "")]),
    ),
    panel(
      null,
      answer.calls.length
        ? table(title, columns, answer.calls.map(callRow), { hidden: true })
        : h("p", { class: "empty-note" }, "There are no such calls."),
      answer.next_page &&
        h("p", { class: "pages" }, h("a", { href: listUrl({ kind, page: answer.next_page }) }, "Later calls")),
    ),
  );
  return title;
}

function callRow(call) {
  const { tx_id: tx, index, setup_ms: setupMs } = call.ours ?? call.theirs;
  return [
    h("a", { href: `#/record/${tx}/${index}`, title: "Show this call" }, f.utcTime(setupMs)),
    call.direction ?? emptyCell(),
    call.outcome_text,
    recordCell(call.ours),
    recordCell(call.theirs),
    call.side_text || emptyCell(),
  ];
}

function recordCell(record) {
  if (!record) return emptyCell();
  if (!record.answer_ms) return `not answered (${f.sip(record.sip_code)})`;
  const talk = f.exactSeconds(Math.round(f.talkMs(record) / 100) * 100);
  return record.mos_milli === null ? talk : `MOS ${f.milli(record.mos_milli, 1)}, ${talk}`;
}
