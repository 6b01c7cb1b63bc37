// The Governance page: open votes, the rules in force, and the members.

import { fetchJson } from "../lib/api.js";
import { fullId, localAndUtcTime, muted, pageHeading, panel } from "../lib/components.js";
import { factList, h, link, setContent, update } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { keepFresh } from "../lib/refresh.js";
import { memberPanels } from "./chain_views.js";
import { shareCounter } from "./rule_shares.js";
import { showServiceLevels } from "./service_levels.js";

/** @param {string} id */
const shortId = (id) => id.slice(0, 16);
/** @param {string[]} lines */
const paragraphs = (lines) => lines.map((line) => h("p", null, line));

/** Show the page. A `rule_set` in the query is that of a block which the user came from. */
export async function showGovernance(main, { query }, signal) {
  if (query.view === "levels") return showServiceLevels(main, { query }, signal);
  const counter = shareCounter(signal);
  const [above, below] = [h("div"), h("div")];
  const load = async () => {
    const [governance, members] = await Promise.all([fetchJson("v1/governance", { signal }), memberPanels(signal)]);
    update(above, votesAndRules(governance, query.rule_set, counter.count));
    update(below, builtInRules(governance), members);
  };
  await Promise.all([load(), counter.restore(query)]);
  signal.throwIfAborted();
  setContent(main, pageHeading("Governance"), h("div", { class: "governance" }, above, counter.view, below));
  keepFresh(signal, load);
  return "Governance";
}

function votesAndRules(governance, blockRuleSet, count) {
  const { votes, lapsed, levels, written } = governance;
  const isOtherRuleSet = blockRuleSet && blockRuleSet !== governance.rule_set;
  return [
    isOtherRuleSet &&
      h(
        "p",
        { class: "banner" },
        "That block was validated under other rules than those in force, which are shown here.",
      ),
    panel(
      "Open votes",
      votes.length
        ? votes.map((vote) => voteView(vote, governance.member_id))
        : h("p", { class: "empty-note" }, "There are no open votes."),
      votes.length > 0 &&
        h(
          "p",
          { class: "note" },
          "To approve a vote, a member signs its ID with the governance key, on the command line.",
        ),
    ),
    lapsed.length > 0 && panel("Lapsed votes", lapsed.map(lapsedView)),
    panel(
      "Service levels",
      levels.length
        ? levels.map(({ name, words }) => h("article", null, h("h3", null, name), paragraphs(words)))
        : h("p", { class: "empty-note" }, "The members have not adopted any service levels."),
      h("p", null, link("governance?view=levels", "Show results and monthly reports")),
    ),
    panel(
      "Written rules",
      written.length
        ? written.map((rule) => ruleView(rule, count))
        : h("p", { class: "empty-note" }, "The members have not adopted any rules of their own."),
    ),
  ];
}

function builtInRules(governance) {
  const { protocol } = governance;
  return panel(
    "Built-in rules",
    factList(
      ["Protocol version", protocol.version],
      [
        "Last decision",
        protocol.height ? link(`block/${protocol.height}`, `block ${f.count(protocol.height)}`) : "none since genesis",
      ],
      ["Rule set", fullId(governance.rule_set)],
    ),
    governance.built_in.map(moduleView),
  );
}

function voteView(vote, ownMember) {
  return h(
    "article",
    null,
    h(
      "h3",
      null,
      `${vote.kind === "decision" ? "Decision" : "Proposal"} `,
      h("code", null, shortId(vote.vote_id)),
      " ",
      vote.awaits.includes(ownMember) && h("span", { class: "tag bad" }, "awaits your approval"),
    ),
    factList(
      ["Changes", paragraphs(vote.changes)],
      ["In words", vote.explanation.length ? paragraphs(vote.explanation) : null],
      ["Proposed by", vote.proposer],
      [
        "Approved by",
        [
          vote.approved_by.join(", "),
          muted(` · weight ${f.count(vote.weight)}, ${f.count(vote.weight_needed)} needed`),
        ],
      ],
      ["Waiting for", vote.waiting_for],
      ["Not before", vote.earliest_ms === null ? null : localAndUtcTime(vote.earliest_ms)],
      ["Lapses", localAndUtcTime(vote.lapses_ms)],
      ["Would cancel", vote.cancels.length ? h("code", null, vote.cancels.map(shortId).join(", ")) : "no other vote"],
    ),
  );
}

function lapsedView({ kind, vote_id: id, changes, lapsed_ms: lapsedMs, cause }) {
  return h(
    "article",
    null,
    h("h3", null, `${kind === "decision" ? "Decision" : "Proposal"} `, h("code", null, shortId(id))),
    factList(["Changes", paragraphs(changes)], ["Lapsed", localAndUtcTime(lapsedMs)], ["Cause", cause]),
  );
}

function ruleView(rule, count) {
  return h(
    "article",
    null,
    h("h3", null, rule.name),
    h("p", null, `${rule.words}.`),
    h("p", null, h("code", null, rule.text)),
    rule.consequences.map((sentence) => h("p", { class: "soft" }, sentence)),
    h(
      "button",
      {
        type: "button",
        value: rule.text,
        "aria-label": `Show shares for ${rule.name}`,
        onclick: () => count(rule.text),
      },
      "Show shares",
    ),
  );
}

function moduleView({ module, version, rules, parameters }) {
  const settings = Object.entries(parameters).map(([name, value]) => `${name} = ${f.count(value)}`);
  return h(
    "details",
    null,
    h("summary", null, `${module}, version ${version}: ${f.plural(Object.keys(rules).length, "rule")}`),
    factList(...Object.entries(rules)),
    settings.length > 0 && h("p", { class: "note" }, `Parameters: ${settings.join("; ")}`),
  );
}
