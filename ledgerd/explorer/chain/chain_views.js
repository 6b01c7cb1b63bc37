// The views of blocks, transactions, members, keys and search results.

import { callsUrl, fetchJson, mayBeSignedIn, viewUrl } from "../lib/api.js";
import {
  downloadButtons, fullId, localAndUtcTime, pageHeading, panel, shortIdLink, stateTag, utcTimeCell, voteStatus,
} from "../lib/components.js";
import { isoTime, parseDate } from "../lib/dates.js";
import { factList, h, link, setContent, table } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { loadModule } from "../lib/modules.js";
import { findAbsent } from "./absent_producers.js";
import { blocksTable } from "./overview.js";
import { isPersonalData, REFUSAL_TEXT, SEARCH_HINT } from "./search_privacy.js";

const PAGE_RECORDS = 100;
/** Minimum length of a text that is also searched for in settlement. */
const SEARCH_LETTERS = 2;

const arrowIcon = (text) => h("span", { "aria-hidden": "true" }, text);

/** Show blocks below `before`, or the latest. */
export async function showBlocks(main, { before }, signal) {
  const found = await fetchJson(`v1/explore/blocks?count=50${before ? `&before=${before}` : ""}`, { signal });
  const lowest = found.blocks.at(-1)?.height ?? 1;
  setContent(main, pageHeading("Blocks"), panel(null, blocksTable(found.blocks, "Blocks, newest first", true),
    downloadButtons("blocks", () => found.blocks),
    h("nav", { class: "pages", "aria-label": "Pages" },
      before ? link("blocks", "Newest") : null,
      before && before <= found.head.height ? link(`blocks/${Number(before) + 50}`, "Newer") : null,
      lowest > 1 ? link(`blocks/${lowest}`, "Older") : null)));
  return "Blocks";
}

/** Show one block. */
export async function showBlock(main, { block, from = "0" }, signal) {
  const [found, { head }] = await Promise.all([
    fetchJson(`v1/explore/blocks/${block}?from=${from}`, { signal }), fetchJson("v1/head", { signal })]);
  const { header } = found;
  const totals = header.totals;
  const first = found.first_transaction;
  setContent(main,
    pageHeading(`Block ${f.count(header.height)} `, found.is_final ? stateTag("final")
      : h("span", { class: "tag", "data-unsettled": true }, found.is_on_best_chain ? "not final yet" : "on a different branch")),
    h("nav", { class: "pages", "aria-label": "Adjacent blocks" },
      header.height > 1 ? link(`block/${header.height - 1}`, arrowIcon("← "), f.count(header.height - 1)) : null,
      header.height < head.height ? link(`block/${header.height + 1}`, f.count(header.height + 1), arrowIcon(" →"))
        : h("span", { class: "soft", "data-unsettled": true }, "latest block")),
    h("div", { class: "grid two" },
      panel("Block", factList(
        ["Sealed by", link(`member/${found.producer}`, found.producer)],
        ["Slot", [f.count(header.slot), " · ", localAndUtcTime(found.time_ms)]],
        ["ID", fullId(found.block_id)],
        ["Parent", header.height > 1 ? link(`block/${header.parent_id}`, fullId(header.parent_id)) : ["genesis ", fullId(header.parent_id)]],
        ["Transactions", f.count(header.tx_count)],
      )),
      panel("Votes", signers(found.certified, "No votes have been received for this block yet."))),
    panel("Record totals", factList(
      ["Records", [f.count(totals.records), totals.void ? ` and ${f.count(totals.void)} void` : ""]],
      ["Duration", f.duration(totals.talk_ms)],
      ["Media", f.octets(totals.octets)],
      ["Energy", [f.energy(totals.device_mj + totals.network_mj + totals.server_mj), h("span", { class: "soft" },
        ` · devices ${f.energy(totals.device_mj)}, network ${f.energy(totals.network_mj)}, servers ${f.energy(totals.server_mj)}`)]],
      ["CO\u2082e", f.mass(totals.co2_ug)],
      ...totals.mos.map((mos) => [`${f.kindName(f.MOS_KINDS[mos.kind])}, ${f.methodName(f.METHODS[mos.method])}`,
        [f.milli(mos.sum_milli / mos.count), h("span", { class: "soft" }, ` · lowest ${f.milli(mos.minimum_milli)} · ${f.count(mos.count)} rated`)]]),
    )),
    found.header.tx_count ? panel("Transactions",
      table("Transactions in this block", [["Transaction"], ["Contents"], ["Signed by", "long"], ["Void", "n"], ["Created, UTC"]],
        found.transactions.map((tx) => [shortIdLink(`tx/${tx.tx_id}`, tx.tx_id),
          tx.kind === "records" ? f.plural(tx.items, "record") : tx.kind,
          link(`member/${tx.member_id}`, tx.member_id), f.count(tx.void), utcTimeCell(tx.created_ms)]), { hidden: true }),
      h("nav", { class: "pages", "aria-label": "Transactions" },
        first > 0 ? link(`block/${block}/${Math.max(0, first - 50)}`, "Earlier") : null,
        first + found.transactions.length < header.tx_count
          ? link(`block/${block}/${first + 50}`, `${f.count(header.tx_count - first - found.transactions.length)} more`) : null)) : null,
    panel("Header", factList(
      ["State root", fullId(header.state_root)], ["Transaction root", fullId(header.tx_root)],
      ["History root", fullId(header.history_root)], ["Rule set", link(`governance?rule_set=${header.rule_set}`, fullId(header.rule_set))],
      ["Producer key", link(`key/${header.producer_key_id}`, fullId(header.producer_key_id))],
      ["Signature", fullId(found.signature)],
      ["Certificate for", found.carries
        ? [link(`block/${found.carries.height}`, `block ${f.count(found.carries.height)}`)] : "none"],
    )));
  return `Block ${header.height}`;
}

function signers(certificate, none) {
  if (!certificate) return h("p", { class: "empty-note" }, none);
  return certificate.parts.map((part) => [
    h("p", { class: "lead" }, h("strong", null, f.count(part.signed.length)),
      ` of ${f.count(part.signed.length + part.not_signed.length)} signed`,
      h("span", { class: "soft" }, ` · ${part.quorum} required · voting set ${part.set_id}`)),
    h("ul", { class: "names" },
      part.signed.map((name) => h("li", { class: "yes" }, h("span", { "aria-hidden": "true" }, "✓ "), link(`member/${name}`, name))),
      part.not_signed.map((name) => h("li", { class: "no" }, link(`member/${name}`, name), ": did not vote"))),
  ]);
}

/** Show a transaction with its records, or the change that it makes. */
export async function showTransaction(main, { tx }, signal) {
  const found = await fetchJson(`v1/transactions/${tx}`, { signal });
  const { envelope, promise } = found;
  const isVoid = new Set(found.void);
  const list = h("div");
  let shown = 0;
  const more = () => {
    shown = Math.min(shown + PAGE_RECORDS, found.records.length);
    setContent(list, recordsTable(found, isVoid, shown), shown < found.records.length
      ? h("button", { type: "button", onclick: more }, `Show more (${f.count(found.records.length)} in total)`) : null);
  };
  more();
  setContent(main,
    pageHeading("Transaction ", stateTag(promise.state)),
    panel(null, factList(
      ["ID", fullId(found.tx_id)],
      ["Contents", envelope.kind === "records" ? f.plural(envelope.item_count, "record") : envelope.kind],
      ["Signed by", link(`member/${envelope.member_id}`, envelope.member_id)],
      ["Block", promise.height ? link(`block/${promise.height}`, f.count(promise.height)) : "not in a block yet"],
      ["Created", localAndUtcTime(envelope.created_ms)],
      ["Expires", localAndUtcTime(envelope.expires_ms)],
      ["Key", link(`key/${envelope.key_id}`, fullId(envelope.key_id))],
      ["Merkle root", fullId(envelope.items_root)],
      ["Signature", fullId(found.signature)],
    )),
    found.payload ? panel("Payload", h("pre", { tabindex: "0" }, JSON.stringify(found.payload, shortenMessage, 2))) : panel("Records", list));
  return "Transaction";
}

/** Shorten encrypted messages of up to 64 KiB, which only two members can read. */
function shortenMessage(_name, value) {
  const isLong = typeof value === "string" && value.length > 1_024;
  return isLong ? `${value.slice(0, 64)}... ${f.count(value.length / 2)} bytes` : value;
}

function recordsTable(found, isVoid, shown) {
  return table("Records in this transaction",
    [["Record"], ["Start, UTC", "long"], ["Leg"], ["Outcome"], ["Duration", "n"], ["MOS", "n"], ["Method"], ["Counted"]],
    found.records.slice(0, shown).map((record, place) => [
      link(`record/${found.tx_id}/${place}`, `/${place}`), utcTimeCell(record.setup_ms), record.leg, f.sip(record.sip_code),
      record.answer_ms ? f.duration(f.talkMs(record)) : "–",
      ...ratingOf(record),
      isVoid.has(place) ? stateTag("void") : "yes",
    ]), { hidden: true });
}

/** Return a record's MOS and its method. */
function ratingOf({ quality, stream }) {
  const rated = quality ?? stream?.quality;
  return rated ? [f.milli(quality ? quality.mean.mos_milli : rated.mos_milli), h("code", null, f.methodName(rated.method))] : ["–", "–"];
}

/** Return the panels of all members, and of the producers among them. */
export async function memberPanels(signal) {
  const [members, producers, { candidates }] = await Promise.all(
    ["members", "producers", "candidates"].map((name) => fetchJson(`v1/${name}`, { signal })));
  const votes = await votesBy(producers, signal);
  const delegations = (name) => candidates.filter((candidate) => Object.hasOwn(candidate.delegated_by, name))
    .map((candidate) => `${candidate.member_id} ${f.count(candidate.delegated_by[name])}`).join(", ") || "–";
  return [
    panel("Producers and votes", factList(
      ["Quorum", `${producers.quorum} of ${producers.voting.producers.length} producers (up to ` +
        `${producers.faults_tolerated} can fail)`],
      ["Voting set", `${producers.voting.set_id}${producers.pending ? ", changing" : ""}`],
      ["Next election", localAndUtcTime(producers.next_epoch_ms)],
      ["Ejected", producers.struck.length ? producers.struck.map((entry) => entry.member_id).join(", ") : "nobody"],
    ), table("Producers in this epoch", [["Rank"], ["Member", "long"], ["Sealed", "n"], ["Missed", "n"], ["Zone"], ["Address", "long"]],
      producers.producers.map((p) => [p.rank + 1, link(`member/${p.member_id}`, p.member_id), f.count(p.sealed),
        f.count(p.missed), p.grid_zone || "–", p.endpoint || "–"]))),
    panel("All members", table("All members", [["Member", "long"], ["Weight", "n"], ["Share", "n"], ["Delegates to", "long"], ["Seat"], ["Votes"], ["Status"]],
      members.members.map((m) => [link(`member/${m.member_id}`, m.member_id), f.count(m.weight),
        f.percent(m.weight, members.weight), delegations(m.member_id), m.seat === null ? "–" : m.seat + 1, votes(m.member_id) ?? "–",
        m.struck ? h("span", { class: "tag bad" }, "ejected") : m.candidate ? "candidate" : "member"]), { hidden: true }),
    downloadButtons("members", async () => (await fetchJson("v1/members")).members.map(({ member_id: name, weight, delegated, candidate_weight: behind, seat, votes: isVoter, struck }) => (
      { member: name, weight, delegated, candidate_weight: behind, seat: seat === null ? null : seat + 1, in_voting_set: isVoter, struck: Boolean(struck) })))),
  ];
}

/** Return a function that says whether a member has voted recently, as text; null if it is not in the voting set. */
async function votesBy({ voting, at }, signal) {
  const { absent } = await findAbsent((await fetchJson("v1/status", { signal })).member_id, signal);
  const voters = new Map(voting.producers.map((voter) => [voter.member_id, voter]));
  return (name) => (voters.has(name) ? voteStatus({ ...voters.get(name), votes: true, is_connected: !absent.includes(name) }, at.height - 1) : null);
}

/** Show one member with its keys. */
export async function showMember(main, { member, query }, signal) {
  const [m, producers, { activityPanel, missedSlots }] = await Promise.all([fetchJson(`v1/members/${encodeURIComponent(member)}`, { signal }),
    fetchJson("v1/producers", { signal }), loadModule("chain/member_activity.js")]);
  const [activity, missed, votes] = await Promise.all([activityPanel(member, query, signal), missedSlots(m.member_id, signal), votesBy(producers, signal)]);
  const weights = (of) => Object.entries(of).map(([name, weight], place) =>
    [place ? ", " : "", link(`member/${name}`, name), ` ${f.count(weight)}`]);
  setContent(main, pageHeading(m.member_id, " ", m.struck ? h("span", { class: "tag bad" }, "ejected") : null),
    panel(null, factList(
      ["Weight", f.count(m.weight)],
      ["Seat", m.seat === null ? "none in this epoch" : `rank ${m.seat + 1}`],
      ["Votes", votes(m.member_id) ?? "no"],
      ["Missed slots", missed],
      ["Calls", h("a", { href: callsUrl({ carrier: m.member_id }) }, "recorded calls")],
      ["Delegates to", Object.keys(m.delegates).length ? weights(m.delegates) : "nobody"],
      ["Delegated by", Object.keys(m.delegated_by).length ? weights(m.delegated_by) : "nobody"],
      ["Location", m.candidate ? `${m.candidate.endpoint || "no address"} · ${m.candidate.grid_zone || "no zone"}` : null],
    )),
    activity,
    panel("Keys", table("Member keys", [["Key"], ["Roles"], ["Status"]],
      m.keys.map((key) => [link(`key/${key.key_id}`, fullId(key.key_id)), key.roles.join(", "), key.standing]), { hidden: true })));
  return m.member_id;
}

/** Show one key. */
export async function showKey(main, { key }, signal) {
  const { keys } = await fetchJson("v1/keys", { signal });
  const found = keys.find((one) => one.key_id === key);
  setContent(main, pageHeading("Key"), found ? panel(null, factList(
    ["ID", fullId(found.key_id)], ["Member", link(`member/${found.member_id}`, found.member_id)],
    ["Roles", found.roles.join(", ")], ["Status", found.standing], ["Public key", fullId(found.public_key)],
  )) : h("p", { class: "empty-note" }, "This key is not on the chain."));
  return "Key";
}

const VIEW_PATHS = {
  block: (r) => `block/${r.id}`, transaction: (r) => `tx/${r.id}`, record: (r) => `record/${r.id}`,
  member: (r) => `member/${r.id}`, key: (r) => `key/${r.id}`, statement: () => "settlement/statements",
};
const about = {
  block: (r) => `height ${f.count(r.height)}`, transaction: (r) => `${r.holds} from ${r.member_id}`,
  record: (r) => `from ${r.member_id}`, member: () => "", key: (r) => `from ${r.member_id}`,
  statement: (r) => `${r.is_agreed ? "agreed" : "not agreed"} between ${r.members.join(" and ")}, for a period ending ${r.last_day}`,
};

/** Search the settlement pages as well, if the user is signed in there. */
async function searchSettlement(text, signal) {
  if (!mayBeSignedIn() || text.length < SEARCH_LETTERS) return [];
  return (await import("../settlement/search.js")).searchSettlement(text, signal);
}

const pathOf = (result) => result.path ?? VIEW_PATHS[result.kind](result);

/** Show the objects with an id; a single result is opened at once. */
export async function showSearch(main, { text }, signal) {
  // The search field has checked its text, but this address may have been typed or received from somebody.
  if (await isPersonalData(text, signal)) {
    setContent(main, pageHeading("Search not sent"), h("div", { class: "banner warn", role: "alert" },
      h("p", null, REFUSAL_TEXT), h("p", { class: "note" }, SEARCH_HINT)), h("p", null, link("own", "Find your own calls by number")));
    return "Search";
  }
  const spans = parseDate(text).map(({ from, until }) => ({ from: isoTime(from), until: isoTime(until) }));
  if (spans.length === 1) {
    location.replace(viewUrl("calls", spans[0]));
    return "Search";
  }
  if (spans.length) {
    setContent(main, pageHeading("Choose a day"), panel(null, h("ul", { class: "names" }, spans.map((span) =>
      h("li", null, h("a", { href: viewUrl("calls", span) }, `Calls on ${f.dayName(span.from)}`))))));
    return "Search";
  }
  const [{ q, results: onChain }, settled] = await Promise.all([
    fetchJson(`v1/search?q=${encodeURIComponent(text)}`, { signal }), searchSettlement(text.trim().toLowerCase(), signal)]);
  const results = [...settled, ...onChain.filter((r) => r.kind !== "statement" || !settled.some(({ id }) => id === r.id))];
  // Only the two carriers have a page for a statement: others see what the chain says of it.
  if (results.length === 1 && (results[0].path || results[0].kind !== "statement")) {
    location.replace(`#/${pathOf(results[0])}`);
    return "Search";
  }
  setContent(main, pageHeading("Search"), h("p", { class: "lead" }, results.length ? `${results.length} results for ` : "No results for ",
    h("code", { class: "id" }, q)),
    results.length ? panel(null, table("Results", [["Type"], ["ID"], ["Details"]], results.map((r) => [
      r.kind, h("a", { href: `#/${pathOf(r)}` }, fullId(r.id)), r.about ?? about[r.kind](r)]), { hidden: true }))
      : h("p", { class: "note" }, "You can search by block height, by member name, or by the first four or more " +
        "digits of a block, transaction or key ID. To find a record, enter its transaction ID and index separated by " +
        "a slash, or the record key if it is recent. Phone numbers and Call-IDs are not stored on the chain. To find " +
        "older statements by their digest, first sign in on the Settlement page."));
  return "Search";
}
