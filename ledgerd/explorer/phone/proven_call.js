// Reads from a receipt what it proves of a call to its owner: with whom, when, how long, and which of the two signed it.
// Source: docs/spec/protocol.md, "Receipt" and "Joint calls".

import { talkMs } from "../lib/format.js";
import { explainFailure } from "../chain/proof.js";
import { verifyReceipt } from "../protocol/receipt.js";

/** Outcomes of a call that was not answered here; the record does not tell them apart. */
export const UNANSWERED = ["missed", "refused", "busy", "failed", "cancelled", "blocked", "barred", "elsewhere", "announced"];

/**
 * Return {call, carrier, joint} of a receipt, given as text or bytes.
 *
 * chain: of `readChain`. outcome: the stored one, which counts if the call was not answered. call: with the fields of
 * `saveReceipt`. joint: `joint_call` of the verdict of `verifyReceipt`. Throws Error saying why the receipt proves no call.
 */
export async function readProvenCall(receipt, { id: chainId, genesis }, outcome = "missed") {
  const { ok, verdict, steps, where, what } = await verifyReceipt(receipt, genesis, chainId);
  if (!ok) throw new Error([explainFailure(steps)[0], `${where}: ${what}.`].filter(Boolean).join(" "));
  if (verdict.void) throw new Error("This record is a duplicate: the call was already recorded.");
  const { record, member_id: carrier, joint_call: joint } = verdict;
  const { caller = "", callee, call_id: id } = Object.fromEntries(verdict.revealed.map(({ name, value }) => [name, value]));
  if (!callee || record.leg === "transit") {
    throw new Error("This receipt does not include the calling and called numbers.");
  }
  const isOutgoing = record.leg === "originating";
  const call = {
    id: id ?? `${verdict.tx_id}/${verdict.index}`,
    other: isOutgoing ? callee : caller,
    own: isOutgoing ? caller : callee,
    direction: isOutgoing ? "out" : "in",
    outcome: record.answer_ms ? "answered" : UNANSWERED.includes(outcome) ? outcome : "missed",
    at_ms: record.setup_ms,
    talk_ms: talkMs(record),
  };
  return { call, carrier, joint };
}
