// Finds own calls by number or Call-ID. The chain has neither; the vault of the node that accepted the calls has both,
// and shows them to users with a token of the role private. The search is sent in the request's body, because addresses
// are written into logs.

import { fetchJson, savedToken, saveToken } from "../lib/api.js";
import { sipResponseText } from "./call_list.js";
import { downloadButtons, errorBanner, pageHeading, stateTag } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h, link, setContent, table } from "../lib/dom.js";
import * as f from "../lib/format.js";

/** Show the search form, and the results below it. */
export async function showOwn(main) {
  const found = h("div", { role: "status" });
  const field = (name, label, attributes) => h("label", null, h("span", null, label),
    h("input", { name, autocomplete: "off", autocapitalize: "off", spellcheck: "false", maxlength: 512, ...attributes }));
  const dayField = (name, label) => h("label", null, h("span", null, label), dateInput(name));
  let search = null;
  const oninput = () => {
    search = null;
    setContent(found);
  };
  const form = h("form", { class: "panel own", "aria-label": "Own calls", oninput, onsubmit: async (event) => {
    event.preventDefault();
    search = event;
    setContent(found, h("p", { class: "soft" }, "Searching…"));
    const result = await searchCalls(form.elements, () => found.isConnected && search === event).catch(errorBanner);
    if (search === event) setContent(found, result);
  } },
  h("div", { class: "fields-grid" },
    field("number", "Calling or called number", { type: "text", placeholder: "+44 20 7183 8750" }),
    field("call_id", "Call-ID", { type: "text" }),
    dayField("from", "From, UTC"),
    dayField("until", "To, UTC"),
    field("token", "Token with the private role", { type: "password", value: savedToken(), placeholder: "lt_…" })),
  h("p", { class: "filter-end" }, h("button", { class: "primary" }, "Find"),
    h("span", { class: "note" }, "Searches all calls that this node has received. The number and the token are never sent in a URL. The token is stored until you close this tab.")));
  setContent(main, pageHeading("Find your own calls"), form, found);
  return "Find your own calls";
}

/** Search for calls by the values of the form, and further into the past while `isAwaited()` and none is found. */
async function searchCalls({ number, call_id: callId, from, until, token }, isAwaited) {
  const day = (text, more) => (text ? new Date(Date.parse(text) + more).toISOString().slice(0, 10) : "");
  const wanted = { number: number.value.trim(), call_id: callId.value.trim(), from: day(from.value, 0), until: day(until.value, 86_400_000) };
  let answer = await requestCalls(wanted, token.value.trim());
  // A refused token must not replace the one with which the user is signed in.
  saveToken(token.value.trim());
  // For a Call-ID the node looks through some thousand calls at a time.
  while (!answer.records.length && answer.looked_back_to_ms !== null && isAwaited()) {
    answer = await requestCalls({ ...wanted, until: String(answer.looked_back_to_ms) }, token.value.trim());
  }
  return answer.records.length ? resultsView(answer) : h("p", { class: "panel empty-note" }, "No calls were found on this node. If your calls go through a separate agent, ask your operator to search that agent.");
}

function requestCalls(wanted, token) {
  return fetchJson("v1/records/find", { token, body: Object.fromEntries(Object.entries(wanted).filter(([, value]) => value)) });
}

/**
 * Return a private field as text, or that it was erased, so that an empty cell does not look like an unknown caller.
 */
const privateText = (field) => (field === undefined ? "–" : field.value ?? `erased${field.reason ? `: ${field.reason}` : ""}`);

function resultsView({ records, has_more: hasMore }) {
  return h("section", { class: "panel", "aria-label": "Matching calls" },
    h("p", { class: "lead" }, h("strong", null, f.count(records.length)), records.length === 1 ? " call" : " calls",
      hasMore ? ". Only the most recent calls are shown. Narrow the date range to see older ones." : ""),
    table("Own calls", [["Start, UTC"], ["Caller", "long"], ["Callee", "long"], ["Outcome"], ["Billed seconds", "n"], ["State"], ["Other carrier"]],
      records.map((found) => [link(`record/${found.tx_id}/${found.index}`, f.utcSecond(found.record.setup_ms)),
        privateText(found.private?.caller), privateText(found.private?.callee), sipResponseText(found.record.sip_code), f.count(f.billedSeconds(f.talkMs(found.record))),
        stateTag(found.promise.state), link(`compare/${found.tx_id}/${found.index}`, "Compare")]), { hidden: true }),
    downloadButtons("own-calls", () => records.map((found) => ({
      setup_utc: f.utcSecond(found.record.setup_ms), caller: privateText(found.private?.caller), callee: privateText(found.private?.callee),
      call_id: privateText(found.private?.call_id), sip_code: found.record.sip_code, talk_s: f.talkMs(found.record) / 1000, billed_s: f.billedSeconds(f.talkMs(found.record)),
      state: found.promise.state, record: `${found.tx_id}/${found.index}`,
    }))));
}
