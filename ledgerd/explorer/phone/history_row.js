// A call in the call history: a line with what everybody wants to know, which opens to what its receipt proves.

import { downloadButton, localAndUtcTime } from "../lib/components.js";
import { factList, h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { loadReceipt } from "./history_store.js";
import { measurements } from "./phone_panels.js";
import { readProvenCall } from "./proven_call.js";
import { signatureText } from "../protocol/receipt.js";

const KINDS = {
  in: { answered: "Incoming", missed: "Missed", refused: "Declined by you", busy: "Missed, line busy", failed: "Failed",
    blocked: "Blocked", barred: "Rejected before ringing", elsewhere: "Answered elsewhere", announced: "Outcome unknown" },
  out: { answered: "Outgoing", missed: "No answer", refused: "Declined", busy: "Busy", failed: "Failed", cancelled: "Cancelled", barred: "Not allowed" },
};

export class HistoryRow {
  /** onDelete: called when the user wants to delete the call. */
  constructor(onDelete) {
    this.onDelete = onDelete;
    this.line = h("summary");
    this.details = h("div");
    this.item = h("li", null, h("details", null, this.line, this.details));
  }

  /** Show a call of `loadHistory`, as it is stored now; return this row. */
  update(call) {
    if (JSON.stringify(call) !== JSON.stringify(this.call)) {
      this.call = call;
      this.proven = null;
      this.isChecked = false;
      this.show(call.has_receipt ? "checking…" : "no receipt");
    }
    return this;
  }

  /** Check the receipt, if there is one, with the genesis file of its chain; undefined if the user does not trust that. */
  async check(chain) {
    if (this.isChecked || !this.call.has_receipt) return;
    if (!chain) {
      this.show("chain not trusted", "bad", "This call is on a chain that this browser does not trust.");
      return;
    }
    this.isChecked = true;
    try {
      this.proven = await readProvenCall(await loadReceipt(this.call), { ...chain, id: this.call.chain }, this.call.outcome);
    } catch (error) {
      this.show("not proven", "bad", error.message);
      return;
    }
    // A signature counts if a carrier certified the number.
    const signed = this.proven.joint?.signatures.filter((one) => one.carrier).length ?? 0;
    this.show(`proven, ${["signed by the carrier", "one end signed", "both ends signed"][signed]}`, signed === 2 ? "good" : "");
  }

  show(state, kind = "", fault = "") {
    // What the receipt proves goes before what was stored beside it.
    const call = { ...this.call, ...this.proven?.call };
    const parts = [KINDS[call.direction][call.outcome], h("time", { datetime: new Date(call.at_ms).toISOString() }, f.localTime(call.at_ms)),
      call.talk_ms ? f.duration(call.talk_ms) : null];
    setContent(this.line, h("strong", null, call.other || "Withheld"), parts.filter(Boolean).map((part) => [" · ", part]),
      " ", h("span", { class: `tag ${kind}` }, state));
    setContent(this.details, fault ? h("p", { class: "warn" }, fault) : null, this.facts(call), this.measured(call),
      h("p", { class: "actions" }, this.call.has_receipt ? [downloadButton("Save the receipt", `receipt-${call.id}.json`, async () => new Blob([await loadReceipt(this.call)])), " "] : null,
        h("button", { type: "button", class: "delete", onclick: this.onDelete }, "Delete")));
  }

  facts(call) {
    const { carrier, joint } = this.proven ?? {};
    const signed = (side) => (joint ? signatureText(joint.signatures, side) : null);
    return factList(["Time", localAndUtcTime(call.at_ms)], ["My number", call.own || null], ["Recorded by", carrier],
      ["Caller", signed("caller")], ["Callee", signed("callee")]);
  }

  /** Return what the two ends measured, side by side; null if this one did not. */
  measured({ direction }) {
    const side = direction === "out" ? "caller" : "callee";
    const joint = this.proven?.joint?.call;
    return joint?.[`${side}_measured`] ? measurements(joint, side) : null;
  }
}
