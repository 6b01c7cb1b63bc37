// The notice of a node that is still fetching the blocks from before it joined.

import { h } from "../lib/dom.js";
import * as f from "../lib/format.js";

/** Return the notice; null if no backfill is under way. */
export function backfillNotice(backfill) {
  if (!backfill) return null;
  const { missing_from_height: from, missing_to_height: to, done_percent: percent, problem } = backfill;
  const heights = from === to ? `block ${f.count(to)}` : `blocks ${f.count(from)} to ${f.count(to)}`;
  const blocks = `earlier ${heights} (${percent}\u00a0% done)`;
  const text = problem
    ? `Cannot fetch ${blocks} at present: ${problem.replace(/\.$/, "")}. Older calls may be missing from searches.`
    : `Fetching ${blocks}. Older calls may be missing from searches until then.`;
  return h("p", { class: problem ? "banner warn" : "banner" }, text);
}
