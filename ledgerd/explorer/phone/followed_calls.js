// Follows the calls of a number by the states that the node sends, and puts each into the history exactly once.
// Source: docs/develop/api.md, "Calls to a user's own number".
//
// The node knows a call's state. This module adds only what the node cannot know, such as why the user declined, and
// stores it at once. After a reload or a lost connection, the node's snapshot therefore finishes every stored call,
// on the Phone page and on My number alike.

import { readStored, store } from "../lib/api.js";
import { toHex } from "../protocol/wire.js";
import { isTemporary, RETRY_MS } from "./call_recorder.js";
import { saveReceipt } from "./history_store.js";
import { callsKey, loadCalls, removeCall, saveCall } from "./open_calls.js";

const TICK_MS = 1_000;
/** A call that has not arrived by then went elsewhere: a route that does not respond is given up after 32 s. */
const ARRIVAL_MS = 40_000;
/** Proxies end a call that rings for longer, and announce a call at most so late. */
const RINGING_MS = 200_000;
/** The node forgets a call after this time. */
const LIFETIME_MS = 13 * 3_600_000;
const OUTCOMES_BY_SIP_CODE = { 486: "busy", 600: "busy", 603: "refused", 607: "refused" };

/** @typedef {import("./open_calls.js").OpenCall} OpenCall */

/** Return whether another phone than this page or its softphone answered a call. @param {OpenCall} call */
function isAnsweredElsewhere(call) {
  return Boolean(call.answer_ms) && call.direction === "in" && (!call.isOnSoftphone || Boolean(call.rerouted));
}

/** Return a call's outcome for the history. @param {OpenCall} call */
function outcomeOf(call) {
  if (call.outcome) return call.outcome;
  if (call.answer_ms) return isAnsweredElsewhere(call) ? "elsewhere" : "answered";
  // The page that placed it was closed.
  if (call.direction === "out") return "cancelled";
  const hasReachedProxy = call.verdict || call.end_ms;
  if (call.declined && hasReachedProxy) return call.refusal ?? (call.refused ? "barred" : "refused");
  if (call.refused) return "barred";
  return call.end_ms ? (OUTCOMES_BY_SIP_CODE[call.sip_code ?? 0] ?? "missed") : "announced";
}

export class FollowedCalls {
  /**
   * `hasSoftphone`: calls ring on a softphone, so their receipts are made here. `onChange` is called after each change,
   * and every second. `onForeignCall` gets a call from the user's number that this browser did not place. `onError`
   * gets a sentence.
   */
  constructor({ chain, own, blockList, signal, hasSoftphone, onChange, onError, onForeignCall }) {
    this.chain = chain;
    this.own = own;
    this.blockList = blockList;
    this.signal = signal;
    this.hasSoftphone = hasSoftphone;
    this.onChange = onChange;
    this.onError = onError;
    this.onForeignCall = onForeignCall;
    this.key = callsKey(chain, own.digits);
    this.calls = new Set(loadCalls(chain, own.digits));
    /** Calls that this page is busy with: it has their SIP session, or is listing them. */
    this.held = new Set();
    this.declining = new Set();
    /** False while the states may be outdated. */
    this.isCurrent = false;
    const timer = setInterval(() => this.review(), TICK_MS);
    signal.addEventListener("abort", () => {
      clearInterval(timer);
      // Calls from now on are another page's.
      store("sessionStorage", this.key, "");
      this.interrupt();
    });
  }

  /** Return the node's time. */
  now() {
    return Date.now() + this.own.clockOffsetMs;
  }

  /** Return the incoming calls that are under way, the newest first. */
  get live() {
    const calls = this.isCurrent ? [...this.calls] : [];
    return calls.filter((call) => call.direction === "in" && !call.isListed && this.isLive(call)).reverse();
  }

  /** @param {OpenCall} call */
  isLive(call) {
    const limitMs = call.answer_ms ? LIFETIME_MS : call.verdict ? RINGING_MS : ARRIVAL_MS;
    return !call.end_ms && !call.isLost && this.now() - call.at_ms < limitMs;
  }

  // -- what the node says

  /** Process an event of `OwnNumber.calls` with `states`. */
  handle(event) {
    if (event.event === "snapshot") this.applySnapshot(event);
    if (event.event === "state") this.apply(event.call);
    this.review();
  }

  /** Note that the connection to the node is lost. */
  interrupt() {
    this.isCurrent = false;
    this.onChange();
  }

  /** The start of the latest call that this tab has heard of, or else of its listening; 0 before that. */
  get heardUntilMs() {
    return Number(readStored("sessionStorage", this.key));
  }

  set heardUntilMs(ms) {
    store("sessionStorage", this.key, String(Math.max(ms, this.heardUntilMs)));
  }

  applySnapshot({ now_ms: nowMs, calls: states }) {
    // Other ended calls are in the history already, were deleted from it, or rang on another device.
    const sinceMs = this.heardUntilMs || Infinity;
    for (const call of this.calls) call.isLost = Boolean(call.id);
    for (const state of states) {
      const isWanted = !state.end_ms || state.at_ms > sinceMs || this.find(state);
      if (isWanted) this.apply(state);
    }
    this.heardUntilMs = nowMs;
    this.isCurrent = true;
  }

  apply(state) {
    const known = this.find(state) ?? this.findUnannounced(state);
    if (known && !known.id && !known.outcome) {
      // The recorder would list it under the node's id.
      removeCall(this.key, known);
      known.historyId = state.id;
    }
    /** @type {OpenCall} */
    const call = Object.assign(known ?? { historyId: state.id }, state, { isLost: false, isUnfinished: false });
    if (!known && call.direction === "out") {
      call.isListed = true;
      this.onForeignCall?.(call);
    }
    call.isOnSoftphone ||= this.hasSoftphone && call.direction === "in";
    // Other calls are left undecided, so that the user can still decline them in another program.
    const refusal = call.refusal ?? (this.blockList.blocks(call.other) ? "blocked" : null);
    if (refusal && call.decline_until_ms) this.decline(call, refusal);
    this.calls.add(call);
    this.heardUntilMs = call.at_ms;
    saveCall(this.key, call);
  }

  find({ id, direction }) {
    return [...this.calls].find((call) => id && call.id === id && call.direction === direction);
  }

  /** Return a call of this page's SIP session that the node had not announced yet, preferably one that goes on. */
  findUnannounced({ direction, other }) {
    const matches = [...this.calls].filter((call) => !call.id && call.direction === direction && call.other === other);
    return matches.find((call) => !call.outcome) ?? matches[0];
  }

  // -- what the user does

  /** Ask the carrier to stop a call. @param {OpenCall} call @param {string} refusal "refused" or "blocked" */
  async decline(call, refusal) {
    if (this.declining.has(call)) return;
    this.declining.add(call);
    // First, because the proxy waits only some milliseconds.
    const answered = this.own.answer(call.id, true).catch(() => null);
    Object.assign(call, { refusal, declinedAtMs: this.now(), problem: "" });
    saveCall(this.key, call);
    this.onChange();
    const isInTime = await answered;
    this.declining.delete(call);
    if (isInTime === null) call.problem = "not declined: the node did not respond";
    if (isInTime === false) call.problem = "too late to decline";
    this.onChange();
  }

  /** Return the call of a SIP session of this page. The page must `finish` it. `id` is "" if it is not known yet. */
  take({ id, direction, other }) {
    /** @type {OpenCall} */
    const call = this.find({ id, direction }) ?? { id, direction, other, at_ms: this.now(), historyId: "" };
    removeCall(this.key, call);
    const historyId = id || toHex(crypto.getRandomValues(new Uint8Array(16)));
    Object.assign(call, { historyId, other, outcome: undefined, isListed: false, isOnSoftphone: false });
    this.calls.add(call);
    this.held.add(call);
    saveCall(this.key, call);
    return call;
  }

  /** Leave the listing of a call to the recorder, which has stored it. @param {OpenCall} call */
  handOver(call) {
    call.isListed = true;
    saveCall(this.key, call);
  }

  /** End a call of `take`. @param {OpenCall} call @param {{outcome: string, talk_ms?: number}} result */
  finish(call, result) {
    // Stored at once, because a page that is being closed has no time for the history.
    saveCall(this.key, Object.assign(call, result));
    this.held.delete(call);
    this.settle(call);
  }

  // -- the history

  review() {
    if (this.isCurrent) for (const call of this.calls) this.settle(call);
    this.onChange();
  }

  /** List a call that is over, and forget it once the node has no more to say about it. @param {OpenCall} call */
  async settle(call) {
    if (this.held.has(call)) return;
    const isOver = call.outcome || !this.isLive(call);
    if (isOver && !call.isListed && !call.isUnfinished) {
      this.held.add(call);
      if (!(await this.list(call))) {
        setTimeout(() => this.held.delete(call), RETRY_MS);
        return;
      }
      this.held.delete(call);
    }
    const isSilent = call.end_ms || call.isLost || this.now() - call.at_ms > (call.id ? LIFETIME_MS : RINGING_MS);
    if (isSilent && (call.isListed || call.isUnfinished)) {
      this.calls.delete(call);
      removeCall(this.key, call);
    }
  }

  /** Put a call into the history, with its receipt if one is due; return false to retry. @param {OpenCall} call */
  async list(call) {
    const { end_ms: endMs = 0, answer_ms: answerMs, at_ms: atMs, direction, other } = call;
    const isFinished = Boolean(endMs || call.outcome);
    const talkMs = call.talk_ms ?? (answerMs && endMs ? endMs - answerMs : 0);
    const needsReceipt = call.isOnSoftphone && endMs && !isAnsweredElsewhere(call);
    const entry = { id: call.historyId, at_ms: atMs, other, own: `+${this.own.digits}`, direction, talk_ms: talkMs };
    const keep = (receipt) => saveReceipt(this.chain, { ...entry, outcome: outcomeOf(call), receipt });
    const onMade = (made) => saveCall(this.key, Object.assign(call, { made }));
    try {
      await keep(null);
      if (needsReceipt) {
        await keep(await this.own.prove({ ...call, caller: other }, call, { made: call.made, onMade }));
      }
    } catch (error) {
      if (needsReceipt && isTemporary(error, endMs)) return false;
      const { message } = /** @type {Error} */ (error);
      this.onError(`The call with ${other || "a withheld number"} could not be saved in full: ${message}`);
    }
    // A call without an end is listed again if the node reports one, which it may have done just now.
    if (isFinished) call.isListed = true;
    else call.isUnfinished = !call.end_ms;
    saveCall(this.key, call);
    return true;
  }
}
