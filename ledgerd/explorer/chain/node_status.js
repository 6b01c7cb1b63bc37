// Shows in every view whether the node that served this page answers, and whether its chain advances.

import { ApiError, fetchJson } from "../lib/api.js";
import { h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { dataTimeMs } from "../lib/refresh.js";
import { isAboutToken } from "../lib/sign_in.js";
import { describeAbsentProducers, nameAbsentProducers } from "./absent_producers.js";

const CHECK_INTERVAL_MS = 5_000;
/** Time limit for an answer: a frozen node accepts requests, but never answers. */
const ANSWER_TIMEOUT_MS = 5_000;
const STALLED_AFTER_SLOTS = 20;
/** Further time limit of an idle chain: it makes a block final only at its next heartbeat, with an empty block. */
const STALLED_AFTER_HEARTBEATS = 3;

let parameters = null;

/** Return the maximum normal age of the final block; it is longer if no records are waiting. */
async function finalityTimeoutMs(waiting) {
  parameters ??= (await fetchJson("v1/genesis", { signal: AbortSignal.timeout(ANSWER_TIMEOUT_MS) })).parameters;
  const { slot_ms: slot, heartbeat_slots: beat } = parameters;
  return slot * (STALLED_AFTER_SLOTS + (waiting ? 0 : STALLED_AFTER_HEARTBEATS * beat));
}

/** Return whether an idle chain has new blocks after a stop. They become final only with its next heartbeats. */
function hasJustResumed({ slot, head, final, pool_records: waiting }) {
  const beat = parameters.heartbeat_slots;
  const wasStopped = slot - final.slot > STALLED_AFTER_SLOTS + STALLED_AFTER_HEARTBEATS * beat;
  const isSealing = slot - head.slot <= beat + STALLED_AFTER_SLOTS;
  return !waiting && wasStopped && isSealing && head.height - final.height <= STALLED_AFTER_HEARTBEATS + 1;
}

const RECORDS_ARE_SAFE = "Submitted records are stored and will become final once the chain resumes.";

const CALL_STUCK_MS = 300_000;
/** A vote misses the next block if a write takes more than half a slot. */
const SLOW_DISK_DIVISOR = 2;

/** Return the problem of a node whose chain advances without some of its calls; null if it has none. */
function describeLateCalls({ oldest_call_age_ms: ageMs, unrecordable_records: refused }) {
  if (ageMs > CALL_STUCK_MS) return ["bad", "Calls are stuck.", `The oldest call that is not final arrived ${f.duration(ageMs)} ago. The node keeps it, and retries.`];
  if (refused) return ["warn", `${f.plural(refused, "call")} could not be recorded.`, "The node has kept the records, and its log gives the reason for each."];
  return null;
}

/** Return a sentence about the bans by and of this node; empty if there are none. */
function describeBans({ bans = [], banned_by: bannedBy = [] }) {
  const sentences = bans.map((ban) => `${ban.member_id || "A peer"} sent invalid messages, and is banned for another ${f.duration(ban.remaining_ms)}.`);
  if (bannedBy.length) sentences.push(`This node is banned by ${bannedBy.join(", ")} for up to ten minutes.`);
  return sentences.join(" ");
}

/** Return the problem of a node whose chain advances; null if it has none. */
async function describeLesserFault(status) {
  const lateCalls = describeLateCalls(status);
  if (lateCalls) return lateCalls;
  const bans = describeBans(status);
  if (bans) return ["warn", "A connection is banned.", bans];
  const absent = await describeAbsentProducers(status.member_id, AbortSignal.timeout(ANSWER_TIMEOUT_MS));
  if (absent) return absent;
  if (status.slow_votes) {
    const { round_ms: roundMs, slots_per_block: slots, cause } = status.slow_votes;
    const reason = cause === "network" ? "the network between the producers is slow" : "the producers' nodes are slow";
    return ["warn", "Votes are slow.", `They take ${f.count(roundMs)} ms because ${reason}. Only one slot in ${slots} has a block, and records become final later.`];
  }
  if (status.full_links?.length) {
    return ["warn", "A network link is full.", `Data to or from ${status.full_links.join(", ")} is queued, so some records become final later. The full link is this node's own, or theirs.`];
  }
  if (status.disk_sync_ms > parameters?.slot_ms / SLOW_DISK_DIVISOR) {
    return ["warn", "This node's disk is slow.", `A write takes ${status.disk_sync_ms} ms, so the node's blocks and votes come too late.`];
  }
  return null;
}

/** Return [kind, headline, sentence] for a node with a problem, null for a healthy one. */
async function describeFault(status) {
  const since = `No new final block since ${f.utcShort(status.now_ms - status.final_age_ms)} UTC`;
  const waiting = status.pool_records;
  const oldest = status.oldest_call_age_ms > CALL_STUCK_MS ? ` (the oldest call arrived ${f.duration(status.oldest_call_age_ms)} ago)` : "";
  const wait = (waiting ? `, and ${f.plural(waiting, "record")} ${waiting === 1 ? "is waiting" : "are waiting"}` : "") + oldest;
  if (status.is_store_damaged) return ["bad", "This node's data is corrupted.", "Do not rely on the data shown here. The node's log identifies the damaged file."];
  if (status.is_disk_full) return ["bad", "This node's disk is full.", "The node cannot store new data until disk " +
    "space is freed."];
  const { state, behind_blocks: behind } = status.sync;
  if (state === "syncing") {
    return ["warn", "This node is catching up.", `It is ${f.plural(behind, "block")} behind, so the latest calls are ` +
      "not shown yet."];
  }
  if (state === "joining") return ["warn", "This node is waiting to be admitted.", "This node's key does not belong to any known member of the chain."];
  if (status.has_second_node) return ["bad", "A second node is using this node's key.", "Stop the copy now. Two nodes with one key can get their member ejected."];
  if (status.head_ahead_ms) {
    return ["bad", "This node has stalled.", `The latest block is dated ${f.duration(status.head_ahead_ms)} ahead of this node's clock, and no block can follow until then. ${RECORDS_ARE_SAFE}`];
  }
  const absent = () => nameAbsentProducers(status.member_id, AbortSignal.timeout(ANSWER_TIMEOUT_MS)).catch(() => "");
  if (state === "alone") {
    return ["bad", "This node has stalled.", `${since}${wait}: too few producers are connected to finalise blocks. ${await absent()} ${describeBans(status)} ${RECORDS_ARE_SAFE}`];
  }
  // A chain that has not begun has no block to be late.
  if (status.slot < 0 || (state === "in-step" && status.final_age_ms <= await finalityTimeoutMs(waiting))) return describeLesserFault(status);
  if (state === "in-step" && hasJustResumed(status)) return describeLesserFault(status);
  return ["bad", "This node has stalled.", `${since}${wait}. ${await absent()} ${RECORDS_ARE_SAFE}`];
}

/**
 * Show problems of the node in `bar`, while the page is visible. Return a function that checks at once.
 * `onFault(isFault)` is called after each check.
 */
export function watchNodeStatus(bar, onFault) {
  let due = 0;
  let shown = "";
  const showFault = (fault) => {
    // An unchanged text is not set again: a screen reader would read it again.
    const text = fault ? fault.join(" ") : "";
    if (text !== shown) setContent(bar, fault ? h("div", { class: `standing ${fault[0]}` }, h("p", { class: "wrap" }, h("strong", null, fault[1]), ` ${fault[2]}`)) : null);
    shown = text;
    onFault(Boolean(fault));
  };
  const check = async () => {
    clearTimeout(due);
    if (document.hidden) return;
    try {
      const status = await fetchJson("v1/status", { signal: AbortSignal.timeout(ANSWER_TIMEOUT_MS) });
      showFault(await describeFault(status));
    } catch (error) {
      // The view asks the user to sign in.
      showFault(isAboutToken(error) ? null : ["bad", error instanceof ApiError ? "This node returned an error." : "This node cannot be reached.",
        `${dataTimeMs() === null ? "" : `Showing data as of ${f.utcShort(dataTimeMs())} UTC. `}Retrying automatically.`]);
    }
    clearTimeout(due);
    due = setTimeout(check, CHECK_INTERVAL_MS);
  };
  document.addEventListener("visibilitychange", check);
  check();
  return check;
}
