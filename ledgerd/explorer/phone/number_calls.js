// The calls of the My number page: declines them, and puts each into the history, with a receipt once it has ended.
// A call is stored here until then, so that a reload or an outage of the node does not lose its receipt.

import { readStored, store } from "../lib/api.js";
import { h, setContent } from "../lib/dom.js";
import { isTemporary, RETRY_MS } from "./call_recorder.js";
import { saveReceipt } from "./history_store.js";

const CALLS_MAX = 50;
/** The node forgets a call after this time. */
const LIFETIME_MS = 13 * 3_600_000;
/** The node reports a call's arrival and its end, but not when it is answered. */
const ARRIVED = "ringing or answered";
/** A declined call that was still ringing has ended by then. */
const DECLINE_MS = 5_000;

export class NumberCalls {
  /** `list` shows the calls that are under way. `onError` gets a sentence if a call gets no receipt. */
  constructor({ chain, own, blockList, list, signal, onError }) {
    this.chain = chain;
    this.own = own;
    this.blockList = blockList;
    this.list = list;
    this.signal = signal;
    this.onError = onError;
    this.key = `ledgerd-number/${chain}/${own.digits}`;
    const stored = JSON.parse(readStored("localStorage", this.key) || "[]");
    /** By id: the node's events `announced` and `ended`, the `refusal` that was made in time, and the record `made`. */
    this.calls = new Map(stored.map((call) => [call.announced.id, call]));
    this.rows = new Map();
    for (const call of this.calls.values()) {
      if (Date.now() - call.announced.at_ms > LIFETIME_MS) this.forget(call);
      else if (call.ended) this.prove(call);
    }
  }

  save() {
    if (this.calls.size) store("localStorage", this.key, JSON.stringify([...this.calls.values()].slice(-CALLS_MAX)));
    // The key has the user's number, so it goes with the last call.
    else if (readStored("localStorage", this.key)) localStorage.removeItem(this.key);
  }

  forget(call) {
    this.calls.delete(call.announced.id);
    this.save();
  }

  /** Process an event of `OwnNumber.calls`. */
  async handle(event) {
    if (event.event === "call") await this.add(event);
    const call = this.calls.get(event.id);
    if (!call) return;
    if (event.event === "arrived") {
      call.refusal ??= event.refused ? "barred" : null;
      this.showState(call, call.refusal ? "declining" : ARRIVED, event.verdict);
    }
    if (event.event === "ended") {
      call.ended = event;
      this.save();
      this.rows.get(event.id)?.item.remove();
      this.rows.delete(event.id);
      await this.prove(call);
    }
  }

  /** Remove the calls that are shown as under way, because their ends cannot be heard any more. */
  clearRows() {
    this.rows.clear();
    setContent(this.list);
  }

  async add(announced) {
    const call = { announced, ended: null, refusal: null };
    const state = h("span", { "data-state": true });
    const button = h("button", { type: "button", onclick: () => this.refuse(call, "refused") }, "Decline");
    const caller = h("strong", null, announced.caller || "withheld");
    const facts = [caller, ` · announced by ${announced.carrier} · `, state, " ", button];
    const item = h("li", { "data-call": announced.id }, facts);
    this.calls.set(announced.id, call);
    this.rows.set(announced.id, { item, state, button });
    // First, because the proxy waits only some milliseconds.
    const isBlocked = this.blockList.blocks(announced.caller);
    if (isBlocked) this.refuse(call, "blocked");
    else this.showState(call, "incoming");
    this.list.prepend(item);
    this.save();
    await this.keep(call, null);
  }

  showState(call, text, verdict = "") {
    const row = this.rows.get(call.announced.id);
    if (!row) return;
    row.verdict = verdict || row.verdict;
    setContent(row.state, text, row.verdict && [" · ", h("span", { class: "tag" }, row.verdict)]);
    row.button.hidden = !["incoming", ARRIVED].includes(text);
  }

  /** Ask the carrier to stop a call. Only the call's end shows that it did. */
  async refuse(call, outcome) {
    call.refusal = outcome;
    this.showState(call, "declining");
    const isInTime = await this.own.answer(call.announced.id, true).catch(() => null);
    if (!isInTime) {
      call.refusal = null;
      this.showState(call, isInTime === null ? "not declined: the node did not respond" : "too late to decline");
    } else setTimeout(() => this.showState(call, "not stopped: it may have been answered already"), DECLINE_MS);
    this.save();
  }

  keep({ announced, ended, refusal }, receipt) {
    const outcome = ended?.answer_ms ? "answered" : (refusal ?? "missed");
    return saveReceipt(this.chain, {
      id: announced.id,
      receipt,
      at_ms: announced.at_ms,
      other: announced.caller,
      own: `+${this.own.digits}`,
      direction: "in",
      outcome: ended ? outcome : "announced",
      talk_ms: ended?.answer_ms ? ended.end_ms - ended.answer_ms : 0,
    });
  }

  async prove(call) {
    const onMade = (made) => {
      call.made = made;
      this.save();
    };
    try {
      await this.keep(call, null);
      await this.keep(call, await this.own.prove(call.announced, call.ended, { made: call.made, onMade }));
    } catch (error) {
      if (isTemporary(error, call.ended.end_ms)) {
        setTimeout(() => this.signal.aborted || this.prove(call), RETRY_MS);
        return;
      }
      const { message } = /** @type {Error} */ (error);
      this.onError(`The call from ${call.announced.caller || "a withheld number"} has no receipt: ${message}`);
    }
    this.forget(call);
  }
}
