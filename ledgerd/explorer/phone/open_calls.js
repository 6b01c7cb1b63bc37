// Stores the calls whose entry in the history is not final yet. It uses localStorage, which can be written while a page
// is being closed, and changes one call at a time, because two tabs may each have one.

import { readStored, store } from "../lib/api.js";

const CALLS_MAX = 100;

/**
 * @typedef {object} OpenCall The node's state of a call, and what this browser adds.
 * @property {string} id the node's; "" until it is known
 * @property {string} direction "in" or "out"
 * @property {string} other
 * @property {number} at_ms
 * @property {string} [carrier]
 * @property {string} [ticket]
 * @property {string} [verdict]
 * @property {boolean} [refused]
 * @property {boolean} [declined]
 * @property {boolean} [rerouted]
 * @property {number} [decline_until_ms]
 * @property {number} [answer_ms]
 * @property {number} [end_ms]
 * @property {number} [sip_code]
 * @property {string} historyId
 * @property {string} [outcome] as the Phone's SIP session ended, as is `talk_ms`
 * @property {number} [talk_ms]
 * @property {string} [refusal] why this browser declined the call: "refused" or "blocked"
 * @property {number} [declinedAtMs]
 * @property {string} [problem] why declining failed
 * @property {boolean} [isOnSoftphone]
 * @property {boolean} [isLost] the node does not know the call any more
 * @property {boolean} [isUnfinished] it is in the history without an end
 * @property {boolean} [isListed] it needs no further entry in the history
 * @property {object} [made] see `OwnNumber.record`
 */

/** @param {string} chain @param {string} digits */
export const callsKey = (chain, digits) => `ledgerd-open-calls/${chain}/${digits}`;

const read = (key) => JSON.parse(readStored("localStorage", key) || "[]");

/** @param {string} key @param {OpenCall[]} calls */
export function replaceCalls(key, calls) {
  if (calls.length) store("localStorage", key, JSON.stringify(calls.slice(-CALLS_MAX)));
  // The key has the user's number, so it goes with the last call.
  else if (readStored("localStorage", key)) localStorage.removeItem(key);
}

const without = (key, { historyId, direction }) =>
  read(key).filter((call) => call.historyId !== historyId || call.direction !== direction);

/** @param {string} key @param {OpenCall} call */
export const saveCall = (key, call) => replaceCalls(key, [...without(key, call), call]);

/** @param {string} key @param {OpenCall} call */
export const removeCall = (key, call) => replaceCalls(key, without(key, call));

/** Return a call that My number stored in release 1.9. */
function fromEvents({ announced, ended, refusal, made }) {
  const isDeclined = ["blocked", "refused"].includes(refusal);
  return {
    ...announced,
    ...ended,
    historyId: announced.id,
    direction: "in",
    other: announced.caller,
    refused: refusal === "barred",
    declined: isDeclined,
    refusal: isDeclined ? refusal : undefined,
    isOnSoftphone: true,
    made,
  };
}

/** @param {string} chain @param {string} digits @returns {OpenCall[]} */
export function loadCalls(chain, digits) {
  const key = callsKey(chain, digits);
  const earlierKey = `ledgerd-number/${chain}/${digits}`;
  for (const call of read(earlierKey)) saveCall(key, fromEvents(call));
  replaceCalls(earlierKey, []);
  return read(key).sort((one, other) => one.at_ms - other.at_ms);
}
