// Lists the calls behind a member's count for a rule or a service level.

import { causeOfMos } from "../calls/record_panels.js";
import { fetchJson, queryString, viewUrl } from "../lib/api.js";
import { emptyCell, pageHeading, panel } from "../lib/components.js";
import { h, link, setContent, table } from "../lib/dom.js";
import * as f from "../lib/format.js";

const TITLE = "Matching calls";
const COLUMNS = [["Start, UTC"], ["Leg"], ["Duration", "n"], ["MOS", "n"], ["Cause"], ["CO₂e", "n"]];

/** Show a page of the calls. @param {Element} main @param {{query: any}} route @param {AbortSignal} signal */
export async function showMatches(main, { query }, signal) {
  const { rule, level, count, member, month, day } = query;
  const question = { rule, level, count, member, month, day };
  const period = day ? `${month}-${day.padStart(2, "0")}` : month;
  const path = level ? "v1/levels/calls" : "v1/governance/matches";
  const fetchPart = (from, skip) => fetchJson(`${path}${queryString({ ...question, from, skip })}`, { signal });
  let part = await fetchPart(query.from, query.skip);
  // Each request reads only some blocks.
  while (!part.calls.length && part.next_from !== null) part = await fetchPart(part.next_from, part.next_skip);
  const next = viewUrl("matches", { ...question, from: part.next_from, skip: part.next_skip });
  setContent(
    main,
    pageHeading(TITLE),
    part.lacks_earlier_blocks &&
      h("p", { class: "banner" }, "This node does not have the first blocks, so their calls are not listed."),
    panel(
      `${member}, ${period || "all months"}`,
      h("p", null, `${level ? "A call" : "An answered call"} is listed if ${part.words}.`),
      part.calls.length
        ? table(TITLE, COLUMNS, part.calls.map(callRow), { hidden: true })
        : h("p", { class: "empty-note" }, query.from ? "No further calls match." : "No calls match."),
      h(
        "nav",
        { class: "pages", "aria-label": "Pages" },
        query.from && h("a", { href: viewUrl("matches", question) }, "First page"),
        part.next_from !== null && h("a", { href: next, rel: "next" }, "Next page"),
      ),
    ),
  );
  return TITLE;
}

function callRow({ tx_id: tx, index, record }) {
  const { quality, energy } = record;
  const mosMilli = quality?.mean.mos_milli;
  return [
    link(`record/${tx}/${index}`, f.utcSecond(record.setup_ms)),
    record.leg,
    f.duration(f.talkMs(record)),
    quality ? h("span", { class: mosMilli < f.POOR_MILLI ? "poor" : null }, f.milli(mosMilli, 3)) : emptyCell(),
    quality ? causeOfMos(quality) : "no MOS",
    energy ? f.mass(energy.co2_ug) : emptyCell(),
  ];
}
