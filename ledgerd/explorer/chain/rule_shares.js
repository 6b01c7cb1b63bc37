// Counts a rule over the chain on request, and shows each member's share by month.

import { fetchJson, queryString, viewUrl } from "../lib/api.js";
import { shareBar } from "../lib/charts.js";
import { errorBanner, field, panel, userRecordsNote } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h, link, setContent, table } from "../lib/dom.js";
import * as f from "../lib/format.js";

const EXAMPLES_MAX = 3;
/** How long a page that is opened with a rule waits for its count, so that Back can return to the same place. */
const RESTORE_WAIT_MS = 1_000;
const ALL_MONTHS = "all";

/** Return the panel, a function that counts a rule in it, and one that counts the rule of an address. @param {AbortSignal} pageSignal */
export function shareCounter(pageSignal) {
  const input = h("input", {
    name: "rule",
    required: true,
    placeholder: "not has(mos) or mos < 3.6",
    autocomplete: "off",
    spellcheck: "false",
  });
  const month = dateInput("month", { unit: "month", value: new Date().toISOString().slice(0, 7) });
  const progress = h("p", { class: "note", role: "status" });
  const result = h("div");
  let requests = new AbortController();

  /** Keep the question in the address, for Back and for sharing. */
  const remember = (question) => history.replaceState(history.state, "", viewUrl("governance", question));

  function clear() {
    requests.abort();
    requests = new AbortController();
    setContent(result);
    setContent(progress);
  }

  /** @param {string} rule */
  function count(rule) {
    input.value = rule;
    input.focus();
    remember({ rule, month: month.value || ALL_MONTHS });
    showCount(rule);
  }

  async function restore(query) {
    if (!query.rule) return;
    input.value = query.rule;
    if (query.month) month.value = query.month === ALL_MONTHS ? "" : query.month;
    await Promise.race([showCount(query.rule), new Promise((resolve) => setTimeout(resolve, RESTORE_WAIT_MS))]);
  }

  /** @param {string} rule */
  async function showCount(rule) {
    clear();
    const signal = AbortSignal.any([pageSignal, requests.signal]);
    setContent(progress, "Counting…");
    try {
      const counted = await countChain({ rule, month: month.value || null }, signal, (totals) => {
        const place = `block ${f.count(totals.to_height)} of ${f.count(totals.last_height)}`;
        setContent(progress, `Counting: ${place}. The figures are not complete yet.`);
        setContent(result, totals.shares.length > 0 && sharesView(totals));
      });
      setContent(progress, `Counted up to block ${f.count(counted.to_height)}, without duplicates. Months are in UTC.`);
      setContent(result, sharesView(counted));
    } catch (error) {
      if (signal.aborted) return;
      setContent(progress);
      setContent(result, errorBanner(error));
    }
  }

  const onsubmit = (event) => {
    event.preventDefault();
    count(input.value);
  };
  const oninput = () => {
    clear();
    remember({});
  };
  const view = panel(
    "Shares of answered calls",
    h(
      "form",
      { onsubmit, oninput },
      field("Condition", input),
      field("Month (UTC; empty for all)", month),
      h("button", { type: "submit" }, "Count"),
    ),
    progress,
    result,
  );
  return { view, count, restore };
}

/** Return the sums for a rule and a month. The node counts some blocks for each request; `onProgress` gets the sums so far. */
async function countChain(question, signal, onProgress) {
  const sums = new Map();
  const fetchPart = (from) => fetchJson(`v1/governance/shares${queryString({ ...question, from })}`, { signal });
  const first = await fetchPart(null);
  let part = first;
  for (;;) {
    for (const share of part.shares) addShare(sums, share);
    const shares = [...sums.keys()].sort().map((key) => sums.get(key));
    const totals = { ...first, month: question.month, to_height: part.to_height, shares };
    if (part.to_height >= first.last_height) return totals;
    onProgress(totals);
    part = await fetchPart(part.to_height + 1);
  }
}

function addShare(sums, share) {
  const key = `${share.member_id} ${share.month}`;
  const sum = sums.get(key);
  if (!sum) {
    sums.set(key, share);
    return;
  }
  sum.answered += share.answered;
  sum.matched += share.matched;
  sum.matched_unanswered += share.matched_unanswered;
  sum.user_records += share.user_records;
  sum.examples = [...sum.examples, ...share.examples].slice(0, EXAMPLES_MAX);
}

function sharesView({
  words,
  rule,
  month: selectedMonth,
  from_height: fromHeight,
  lacks_earlier_blocks: lacksEarlierBlocks,
  shares,
}) {
  const unanswered = shares.reduce((sum, share) => sum + share.matched_unanswered, 0);
  const columns = [["Member"], ["Month"], ["Answered", "n"], ["Matched", "n"], ["Share", "share-cell"], ["Examples"]];
  const rows = shares.map(({ member_id: member, month, answered, matched, examples }) => [
    link(`member/${member}`, member),
    month,
    f.count(answered),
    matched
      ? h("a", { href: viewUrl("matches", { rule, member, month }), title: "List these calls" }, f.count(matched))
      : "0",
    [f.percent(matched, answered, 2), shareBar(answered ? matched / answered : 0)],
    examples.map((record, place) => [place ? ", " : "", link(`record/${record}`, `call ${place + 1}`)]),
  ]);
  return [
    lacksEarlierBlocks &&
      h(
        "p",
        { class: "banner" },
        `This node does not have the blocks before ${f.count(fromHeight)}, so their calls are not counted.`,
      ),
    h("p", null, `A call is counted if ${words}.`),
    h("p", null, h("code", null, rule)),
    rows.length
      ? table("Shares by member and month", columns, rows, { hidden: true })
      : h(
          "p",
          { class: "empty-note" },
          selectedMonth ? `There are no final records for ${selectedMonth}.` : "There are no final records yet.",
        ),
    userRecordsNote(shares.reduce((sum, share) => sum + share.user_records, 0)),
    unanswered > 0 &&
      h("p", { class: "note" }, `Unanswered calls that match, which are not part of any share: ${f.count(unanswered)}`),
    h(
      "p",
      { class: "note" },
      "These figures show what members reported, not what callers heard. An audit of the chain gives the same figures without trusting this node.",
    ),
  ];
}
