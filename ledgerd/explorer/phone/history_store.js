// Stores the calls that this browser keeps for its owner, each with its receipt, and the genesis files that they are
// checked against.

import { transact } from "./browser_storage.js";
import { readGenesis } from "../protocol/genesis.js";
import { toHex } from "../protocol/wire.js";

/** Tells all views of the history, also those in other tabs, that it has changed. */
const CHANNEL = "ledgerd-history";

/** One browser may have both ends of a call, so the direction is part of the key. */
const keyOf = ({ chain, id, direction }) => [chain, id, direction];

/** The key of a call as text. */
export const nameOf = (call) => keyOf(call).join("/");

async function change(stores, work) {
  try {
    await transact(stores, "readwrite", work);
  } catch (error) {
    if (error?.name !== "QuotaExceededError") throw error;
    throw new Error("This browser's storage is full. Save your calls to a file, then delete the older ones.");
  }
  const channel = new BroadcastChannel(CHANNEL);
  channel.postMessage(null);
  channel.close();
}

/** Call `onChange` after each change of the history, until the returned function is called. */
export function followHistory(onChange) {
  const channel = new BroadcastChannel(CHANNEL);
  channel.onmessage = onChange;
  return () => channel.close();
}

/** Store calls as `saveReceipt` has them, each with its `chain`. */
export function saveCalls(calls) {
  return change(["history", "receipts"], (history, receipts) => {
    for (const { receipt, ...call } of calls) {
      history.put(call, keyOf(call));
      if (receipt) receipts.put(receipt, keyOf(call));
    }
  });
}

/**
 * Store a call of a chain, given by its id in hex. A call with the same id and direction is replaced, but never loses its
 * receipt.
 *
 * id: the node's, of the call. receipt: text, null if there is none (yet). other, own: numbers as +442071838750, "" if
 * withheld or not known. direction: "in" or "out". outcome: "answered", or one of `UNANSWERED`.
 * talk_ms: for an answered call without a receipt.
 */
export async function saveReceipt(chain, { id, receipt, at_ms, other, direction, outcome, own = "", talk_ms = 0 }) {
  await saveCalls([{ chain, id, receipt, at_ms, other, direction, outcome, own, talk_ms }]);
  // Otherwise a browser may delete the history when the disk is nearly full.
  navigator.storage?.persist?.().catch(() => {});
}

/**
 * Return the calls of a chain, or of all chains, the newest first. `has_receipt` stands for the receipt, which
 * `loadReceipt` returns.
 */
export async function loadHistory(chain = "") {
  const calls = await transact(["history"], "readonly", (history) => history.getAll());
  const keys = await transact(["receipts"], "readonly", (receipts) => receipts.getAllKeys());
  const names = new Set(keys.map((key) => key.join("/")));
  return calls.filter((call) => !chain || call.chain === chain)
    .map((call) => ({ ...call, has_receipt: names.has(nameOf(call)) })).sort((a, b) => b.at_ms - a.at_ms);
}

/** Return the receipt of a call, undefined if it has none. */
export function loadReceipt(call) {
  return transact(["receipts"], "readonly", (receipts) => receipts.get(keyOf(call)));
}

export function deleteCalls(calls) {
  return change(["history", "receipts"], (...stores) => {
    for (const store of stores) calls.forEach((call) => store.delete(keyOf(call)));
  });
}

/** Return the chains that the owner trusts, by id: {name, genesis, since_ms}; `genesis` is the file's text. */
export async function loadChains() {
  const ids = await transact(["chains"], "readonly", (chains) => chains.getAllKeys());
  const chains = await transact(["chains"], "readonly", (store) => store.getAll());
  return new Map(ids.map((id, i) => [id, chains[i]]));
}

/** Return {id, name, genesis} of a genesis file, given as text. Throws ProofError. */
export async function readChain(text) {
  const { genesis, chainId } = await readGenesis(text);
  return { id: toHex(chainId), name: genesis.name, genesis: text };
}

/** Check calls against the genesis file of this chain from now on; `chain`: of `readChain`. */
export function trustChain({ id, ...chain }) {
  return change(["chains"], (chains) => chains.put({ ...chain, since_ms: Date.now() }, id));
}
