// The page of one call record: its contents, its place on the chain, and its proof.

import { fetchJson } from "../lib/api.js";
import { fullId, muted, pageHeading, panel, stateTag } from "../lib/components.js";
import { factList, h, link, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { loadModule } from "../lib/modules.js";
import { showRecordPairs } from "./record_pairs.js";
import { recordPanels, streamSummary } from "./record_panels.js";

/** Show the record at `tx` and `index`. */
export async function showRecord(main, { tx, index }, signal) {
  const [found, { codecs }] = await Promise.all([
    fetchJson(`v1/records/${tx}/${index}`, { signal }), fetchJson("v1/explore/codecs", { signal })]);
  const { record, promise } = found;
  const pairs = h("div");
  setContent(main,
    pageHeading("Call record ", stateTag(promise.state)),
    h("p", { class: "lead" }, summary(record), muted(" · reported by "), link(`member/${found.member_id}`, found.member_id)),
    h("p", { class: "pages" }, link(`compare/${tx}/${index}`, "Compare with the other carrier's record"), link(`tx/${tx}`, "All records in this transaction")),
    flagsView(found.flags),
    found.written_flags.length ? h("p", { class: "banner" }, "Flagged by the members' rules: ", link("governance", found.written_flags.join(", "))) : null,
    pairs,
    recordPanels(record, codecs),
    panel("On the chain", factList(
      ["State", [stateTag(promise.state), " ", muted(PROMISES[promise.state] ?? "")]],
      ...found.replaced_by ? [["Replaced by", link(found.replaced_by.replace("/v1/records/", "record/"), "the same record, signed again")]] : [],
      ...found.refusal ? [["Cannot be recorded", found.refusal]] : [],
      ["Block", promise.height ? link(`block/${promise.height}`, f.count(promise.height)) : "not in a block yet"],
      ["Transaction", link(`tx/${found.tx_id}`, fullId(found.tx_id))],
      ["Index", found.index],
      ["Record key", fullId(found.record_key)],
      ["Call commitment", fullId(record.call_commitment)],
      ["Link", /[^0]/.test(record.link ?? "") ? [fullId(record.link), muted(" Only the partner can use this value to " +
        "identify the call.")] : null],
      ["Party commitment", [fullId(record.party_commitment), muted(" The chain stores this commitment instead of numbers, names and addresses.")]],
    )),
    proofPanel(found, tx, index));
  if (record.link) showRecordPairs(pairs, `${tx}/${index}`, codecs, signal);
  return "Call record";
}

const PROMISES = {
  stored: "stored on this node",
  accepted: "stored by a quorum of nodes",
  included: "in a block",
  final: "can no longer be changed",
  void: "duplicate: on the chain, but not counted",
  expired: "expired before it was included in a block",
};

function summary(record) {
  if (record.stream) return streamSummary(record);
  const service = record.service === "webrtc" ? "WebRTC" : f.words(record.service);
  const talk = record.answer_ms ? `${f.duration(f.talkMs(record))} of talk time` : "never answered";
  const { topology, participants } = record.conference ?? {};
  const room = topology ? `, ${{ mesh: "mesh", mcu: "MCU", sfu: "SFU" }[topology]} with ${f.count(participants)} participants` : "";
  return `${service[0].toUpperCase()}${service.slice(1)} call, ${record.leg} leg, ${talk}${room}`;
}

function flagsView(flags) {
  if (!flags.length) return null;
  return h("section", { class: "banner", "aria-label": "Flags" },
    h("h2", null, "Unusual values"),
    h("ul", null, flags.map((flag) => h("li", null, h("strong", null, flag.name), " · ", flag.field, ": ", flag.message ?? ""))));
}

function proofPanel({ record, member_id: memberId, promise }, tx, index) {
  const place = h("div", { class: "proof", tabindex: "-1" });
  const button = h("button", { type: "button", class: "primary", onclick: open }, "Verify in this browser");
  async function open() {
    button.disabled = true;
    try {
      const { mountProof } = await loadModule("chain/proof.js");
      await mountProof(place, { tx_id: tx, index: Number(index), shown: { record, member_id: memberId } });
      // The pressed button was removed, so the proof gets the focus.
      const isHere = document.activeElement === button || document.activeElement === document.body;
      button.remove();
      if (isHere) place.focus({ preventScroll: true });
    } catch (error) {
      button.disabled = false;
      setContent(place, h("p", { class: "banner warn", role: "alert" }, `Verification failed: ${error.message}`));
    }
  }
  const isProvable = promise.state === "final" || (promise.state === "void" && promise.height);
  return h("section", { class: "panel" }, h("h2", null, "Proof"),
    h("p", null, "This record can be verified with just its receipt and the genesis file, without trusting any node."),
    isProvable ? [button, place] : h("p", { class: "note" }, "A receipt will be available once the record is final."));
}
