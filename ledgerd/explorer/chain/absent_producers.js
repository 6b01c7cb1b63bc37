// Finds the voting producers that are not connected to this node. An idle chain has no votes that would show this.

import { fetchJson } from "../lib/api.js";
import * as f from "../lib/format.js";

const NAMES = new Intl.ListFormat("en-GB");

/** Return the absent voters, and how many more may fail. @param {string | null} ownMember @param {AbortSignal} signal */
export async function findAbsent(ownMember, signal) {
  const [{ peers }, producers] = await Promise.all(
    ["v1/peers", "v1/producers"].map((path) => fetchJson(path, { signal })),
  );
  const connected = new Set([ownMember, ...peers.map((peer) => peer.member_id)]);
  const absent = producers.voting.producers.map((voter) => voter.member_id).filter((name) => !connected.has(name));
  return { absent, spare: producers.voting.producers.length - absent.length - producers.quorum };
}

/** @param {string[]} absent */
const sentence = (absent) =>
  `${NAMES.format(absent)} ${absent.length === 1 ? "is" : "are"} not connected to this node.`;

/** Return a sentence that names them; "" if all are connected. @param {string | null} ownMember @param {AbortSignal} signal */
export async function nameAbsentProducers(ownMember, signal) {
  const { absent } = await findAbsent(ownMember, signal);
  return absent.length ? sentence(absent) : "";
}

/**
 * Return a warning as [kind, headline, sentence]; null if all are connected. The rule is that of ledgerctl doctor.
 * @param {string | null} ownMember @param {AbortSignal} signal
 */
export async function describeAbsentProducers(ownMember, signal) {
  const { absent, spare } = await findAbsent(ownMember, signal);
  // Without a quorum, the node's status says that it has stalled.
  if (!absent.length || spare < 0) return null;
  const pronoun = absent.length === 1 ? "it" : "them";
  const outlook = spare
    ? `the chain tolerates ${f.plural(spare, "more failure")}`
    : "one more failure would stop the chain";
  return ["warn", sentence(absent), `Without ${pronoun}, ${outlook}.`];
}
