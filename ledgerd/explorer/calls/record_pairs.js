// The part of a call's page that shows the other member's record beside it.

import { fetchJson, viewUrl } from "../lib/api.js";
import { panel } from "../lib/components.js";
import { h, link, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { fetchPairs, valuesBeside } from "./compare.js";

const positionOf = (record) => `${record.tx_id}/${record.index}`;

/** Fill an element with a record's pairs. @param {Element} node @param {string} place @param {any[]} codecs @param {AbortSignal} signal */
export async function showRecordPairs(node, place, codecs, signal) {
  const pairPanel = async (call) => {
    const records = [call.ours, call.theirs].filter(Boolean);
    const sides = await Promise.all(records.map((record) => fetchJson(`v1/records/${positionOf(record)}`, { signal })));
    const way = { outgoing: "Call to", incoming: "Call from" }[call.direction] ?? "Call with";
    const day = f.utcDay(records[0].setup_ms);
    return panel(
      `${way} ${call.member_id}`,
      h("p", { class: call.outcome === "paired" ? null : "warn" }, sentence(call.outcome_text)),
      call.side_text &&
        h("p", null, h("strong", null, call.side === "unknown_side" ? "Side " : "Packet loss: "), `${call.side_text}.`),
      sides.length === 2 && valuesBeside(sides, codecs),
      h(
        "p",
        { class: "pages" },
        sides.length === 2 && link(`compare/${records.map(positionOf).join("/")}`, "Times and billed seconds"),
        h("a", { href: viewUrl(`pairs/${call.member_id}`, { day }) }, `All calls with ${call.member_id} on that day`),
      ),
    );
  };
  try {
    setContent(node, await Promise.all((await fetchPairs(place, signal)).map(pairPanel)));
  } catch (error) {
    const text = `The other member's record could not be looked up: ${/** @type {Error} */ (error).message}`;
    if (!signal.aborted) setContent(node, h("p", { class: "banner warn", role: "alert" }, text));
  }
}

const sentence = (text) => `${text[0].toUpperCase()}${text.slice(1)}.`;
