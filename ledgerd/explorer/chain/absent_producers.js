// Finds the voting producers that are not connected to this node. An idle chain has no votes that would show this.

import { fetchJson } from "../lib/api.js";
import * as f from "../lib/format.js";

const NAMES = new Intl.ListFormat("en-GB");

/**
 * Return a warning as [kind, headline, sentence]; null if all are connected. The rule is that of ledgerctl doctor.
 * @param {string | null} ownMember @param {AbortSignal} signal
 */
export async function describeAbsentProducers(ownMember, signal) {
  const [{ peers }, producers] = await Promise.all(
    ["v1/peers", "v1/producers"].map((path) => fetchJson(path, { signal })),
  );
  const connected = new Set([ownMember, ...peers.map((peer) => peer.member_id)]);
  const absent = producers.voting.producers.map((voter) => voter.member_id).filter((name) => !connected.has(name));
  const spare = producers.voting.producers.length - absent.length - producers.quorum;
  // Without a quorum, the node's status says that it has stalled.
  if (!absent.length || spare < 0) return null;
  const [verb, pronoun] = absent.length === 1 ? ["is", "it"] : ["are", "them"];
  const outlook = spare
    ? `the chain tolerates ${f.plural(spare, "more failure")}`
    : "one more failure would stop the chain";
  return ["warn", `${NAMES.format(absent)} ${verb} not connected to this node.`, `Without ${pronoun}, ${outlook}.`];
}
