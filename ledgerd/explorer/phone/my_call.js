// A record of one's own WebRTC call: a key that never leaves the browser, admitted by a carrier; a call; its record,
// signed here, handed in, and followed until it is final.
// Source: docs/develop/browser-records.md, "A record of my own call".

import { ApiError, authorisation, fetchJson, fetchText, readStored, request, savedToken, store } from "../lib/api.js";
import { dropCall, dropKeys, loadCalls, loadKeys, saveCall, saveKeys } from "./browser_storage.js";
import * as records from "../protocol/callrecord.js";
import { field } from "../lib/components.js";
import { ask, factList, h, link, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { readGenesis } from "../protocol/genesis.js";
import { asStruct } from "../protocol/joint_call.js";
import { LoopbackCall } from "./loopback_call.js";
import { generateKey, keyIdOf, publicKeyOf } from "../protocol/p256.js";
import { addStyle, mountProof, whyNotSecure } from "../chain/proof.js";
import { revealFields } from "../protocol/receipt.js";
import { CallRecord, PRIVATE_FIELDS } from "../protocol/structs.js";
import { toHex } from "../protocol/wire.js";

const POLL_MS = 1_500;
const STATES = ["stored", "accepted", "included", "final"];
const END_STATES = ["final", "void", "expired"];
/** Apart from the token with which the user is signed in, because this one may be unable to read. */
const TOKEN_KEY = "ledgerd-transactions-token";
const PROMISES_AT_ONCE = 50;

/** Show the steps from creating a key to a final record in `container`. */
export async function mountCall(container) {
  addStyle();
  const insecure = whyNotSecure();
  if (insecure) {
    setContent(container, insecure);
    return;
  }
  const { chainId } = await readGenesis(await fetchText("v1/genesis"));
  const page = new CallPage(container, chainId);
  await page.show();
}

function wait(ms) {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

class CallPage {
  constructor(container, chainId) {
    this.container = container;
    this.chainId = chainId;
    this.chain = toHex(chainId);
    // These boxes can have the focus: they get it when the pressed button is removed, so that it is not lost.
    this.keyBox = h("div", { tabindex: "-1" });
    this.callBox = h("div");
    this.recordBox = h("div", { tabindex: "-1" });
    this.savedCallsBox = h("div");
    this.memberId = "";
  }

  async show() {
    const part = (heading, box) => h("li", null, h("h2", null, heading), box);
    setContent(this.container,
      h("p", null, "Make a test call within this page, then record and sign it. Your own application can "
        + "follow the same steps."),
      h("ol", { class: "call-steps" },
        part("1. My key", this.keyBox), part("2. My call", this.callBox), part("3. My record", this.recordBox),
        part("My previous records", this.savedCallsBox)));
    setContent(this.recordBox, h("p", { class: "note" }, "Available once the call has ended."));
    await this.showKey(await loadKeys(this.chain));
    await this.showSavedCalls();
  }

  // -- key

  async showKey(keys) {
    this.keys = keys;
    if (!keys) {
      setContent(this.keyBox,
        h("p", null, "This key signs your records. It is created in this browser and cannot be exported."),
        h("button", { type: "button", class: "primary", onclick: () => this.makeKey() }, "Create a key"));
      setContent(this.callBox, h("p", { class: "note" }, "Create a key first."));
      return;
    }
    this.publicKey = await publicKeyOf(keys.pair);
    this.keyId = toHex(await keyIdOf(this.publicKey));
    this.showCallForm();
    await this.showKeyStatus(await this.fetchKeyEntry());
  }

  async makeKey() {
    const keys = { pair: await generateKey(), recordKey: await records.generateRecordKey() };
    await this.showKey(await saveKeys(this.chain, keys));
    this.keyBox.focus();
  }

  async forgetKey() {
    if (!await ask("Delete this key permanently? Records that it signed remain valid. Ask your carrier to revoke it.", "Delete the key")) return;
    await this.call?.end();
    await dropKeys(this.chain);
    this.memberId = "";
    this.signed = null;
    setContent(this.recordBox, h("p", { class: "note" }, "Available once the call has ended."));
    await this.showKey(undefined);
    this.keyBox.focus();
  }

  /** Return the chain's entry for this key, null if there is none or the node does not answer. */
  async fetchKeyEntry() {
    try {
      const { keys } = await fetchJson("v1/keys");
      return keys.find((key) => key.key_id === this.keyId) ?? null;
    } catch {
      return null;
    }
  }

  async showKeyStatus(entry) {
    this.shownEntry = JSON.stringify(entry);
    const isGood = entry !== null && entry.standing === "active" && entry.roles.includes("submit");
    this.memberId = isGood ? entry.member_id : "";
    const standing = entry === null ? "not added yet" : `${entry.standing}, belongs to ${entry.member_id}`;
    setContent(this.keyBox,
      factList(
        ["Public key", h("code", { "data-public-key": true }, toHex(this.publicKey))],
        ["Key ID", h("code", null, this.keyId)],
        ["Status", h("span", { class: `tag ${isGood ? "good" : ""}`, "data-standing": true }, standing)]),
      isGood ? null : [
        h("p", null, "Send the public key to your carrier and ask them to add it as a submit key. ",
          h("button", { type: "button", onclick: (event) => copy(toHex(this.publicKey), event.target) }, "Copy the public key")),
        h("p", { class: "note", role: "status" }, "This page will continue automatically once the key has been added.")],
      h("button", { type: "button", onclick: () => this.forgetKey() }, "Delete this key"));
    if (this.submitButton) this.submitButton.disabled = !isGood;
    if (!isGood) this.pollKeyStatus(this.keyId);
  }

  async pollKeyStatus(keyId) {
    do await wait(POLL_MS);
    while (document.hidden && this.container.isConnected);
    if (!this.container.isConnected || keyId !== this.keyId || !this.keys) return;
    const entry = await this.fetchKeyEntry();
    if (keyId !== this.keyId || !this.keys) return;
    // Drawing it again would clear the selection of the key.
    if (JSON.stringify(entry) === this.shownEntry) this.pollKeyStatus(keyId);
    else await this.showKeyStatus(entry);
  }

  // -- call

  showCallForm() {
    this.form = h("form", { class: "call-form", onsubmit: (event) => event.preventDefault() },
      field("Caller", h("input", { name: "caller", value: "sip:me@browser.invalid", maxlength: 200 })),
      field("Callee", h("input", { name: "callee", value: "sip:echo@browser.invalid", maxlength: 200 })),
      field("Codec", h("select", { name: "codec" },
        h("option", { value: "PCMU" }, "G.711 \u00b5-law"),
        h("option", { value: "PCMA" }, "G.711 A-law"),
        h("option", { value: "opus" }, "Opus"))),
      field("Audio", h("select", { name: "source" },
        h("option", { value: "tone" }, "Test tone"), h("option", { value: "microphone" }, "Microphone"))));
    this.button = h("button", { type: "button", class: "primary", onclick: () => this.startCall() }, "Start the call");
    this.meter = h("div", { "data-meter": true });
    setContent(this.callBox, this.form, this.button, this.meter);
  }

  async startCall() {
    this.formValues = Object.fromEntries(new FormData(this.form));
    const { codec, source } = this.formValues;
    const call = this.call = new LoopbackCall({ codec, source, onStats: (report, ms) => this.showStats(report, ms) });
    this.button.disabled = true;
    // Other views have no button to hang up.
    addEventListener("hashchange", () => call.end(), { once: true });
    try {
      await call.start();
    } catch (error) {
      await call.end();
      setContent(this.meter, h("p", { class: "warn" }, error.message));
      this.button.disabled = false;
      return;
    }
    const end = h("button", { type: "button", class: "primary", onclick: () => this.endCall() }, "Hang up");
    this.button.replaceWith(end);
    this.button = end;
    end.focus();
  }

  showStats(report, ms) {
    const of = (type) => report.find((one) => one.type === type && (one.kind ?? "audio") === "audio") ?? {};
    const received = of("inbound-rtp");
    setContent(this.meter, factList(
      ["Duration", `${Math.round(ms / 1000)} s`],
      ["Packets", h("span", { "data-packets": received.packetsReceived ?? 0 },
        `${of("outbound-rtp").packetsSent ?? 0} sent, ${received.packetsReceived ?? 0} received, `
          + `${received.packetsLost ?? 0} lost`)],
      ["Jitter", `${((received.jitter ?? 0) * 1000).toFixed(1)} ms`]),
    ms < 6000 ? h("p", { class: "note" }, "A MOS requires a call of at least five seconds and 250 packets.") : null);
  }

  async endCall() {
    this.button.disabled = true;
    const { call, formValues } = this;
    const stats = await call.end();
    const fields = records.makePrivatePart({
      caller: formValues.caller,
      callee: formValues.callee,
      call_id: crypto.randomUUID(),
      from_tag: toHex(crypto.getRandomValues(new Uint8Array(8))),
      to_tag: toHex(crypto.getRandomValues(new Uint8Array(8))),
    });
    this.private = records.privateToJson(fields);
    this.signed = null;
    const { call_id: { value: callId }, from_tag: { value: fromTag } } = this.private;
    this.record = records.recordFromStats(stats, {
      leg: "originating",
      setup_ms: call.setupMs,
      answer_ms: call.answerMs,
      end_ms: call.endMs,
      released_by: "caller",
      party_commitment: await records.partyCommitment(fields),
      call_commitment: await records.callCommitment(this.keys.recordKey, callId, fromTag),
    });
    this.showCallForm();
    this.showRecord();
    this.recordBox.focus();
  }

  // -- record

  showRecord() {
    const readable = records.readableRecord(this.record);
    const { quality } = readable;
    this.token = h("input", {
      type: "password", name: "token", autocomplete: "off", value: readStored("sessionStorage", TOKEN_KEY) || savedToken(), placeholder: "lt_…", maxlength: 512,
    });
    this.submitButton = h("button", { type: "submit", class: "primary", disabled: !this.memberId }, "Sign and submit");
    const onsubmit = (event) => {
      event.preventDefault();
      this.submit();
    };
    this.said = h("div", { role: "status", "data-said": true });
    setContent(this.recordBox,
      factList(
        ["Duration", `${((readable.end_ms - readable.answer_ms) / 1000).toFixed(1)} s`],
        ["Packets", `${readable.packets_sent} sent, ${readable.packets_received} received`],
        ["Quality", quality
          ? `MOS ${f.milli(quality.mean.mos_milli)}, R ${f.milli(quality.r_milli)} (${f.methodName(quality.method)}, ${f.words(quality.band)})`
          : "not rated: the call is too short or its codec cannot be rated"],
        ["Energy", "not available in a browser"]),
      h("details", null, h("summary", null, "Record to be signed"),
        h("pre", { "data-record": true }, JSON.stringify(readable, null, 2))),
      h("form", { onsubmit },
        h("div", { class: "call-form" }, h("label", null, h("span", null, "Token from your carrier (requires the transactions role)"),
          this.token, h("span", { class: "note" }, "The token is stored until you close this tab."))),
        this.submitButton),
      this.said);
  }

  async submit() {
    this.submitButton.disabled = true;
    const token = this.token.value.trim();
    const { said } = this;
    const { txId, raw } = await this.sign();
    try {
      await postTransaction(raw, token);
    } catch (error) {
      setContent(said, h("p", { class: "warn", role: "alert" }, error.message));
      this.submitButton.disabled = false;
      await this.showSavedCalls();
      return;
    }
    store("sessionStorage", TOKEN_KEY, token);
    await this.showSavedCalls();
    await this.followTransaction(txId, said);
    await this.showSavedCalls();
  }

  /** Return the signed transaction: the same one each time, so that submitting it twice creates no second record. */
  async sign() {
    const { record, memberId, signed } = this;
    const nowMs = Date.now();
    if (signed && nowMs < signed.expiresMs) return signed;
    const made = await records.signRecord(record, { pair: this.keys.pair, memberId, chainId: this.chainId, nowMs });
    // Saved before it is submitted: without the salts nobody can ever show whose call it was.
    await saveCall(made.txId, {
      chainId: this.chain, memberId, record: records.readableRecord(record), private: this.private, raw: made.raw, expiresMs: made.expiresMs,
    });
    // The earlier transaction has expired. It may have reached the chain if the node's answer was lost.
    if (signed && isOffChain((await fetchStates([signed.txId])).get(signed.txId))) await dropCall(signed.txId);
    this.signed = made;
    return this.signed;
  }

  async followTransaction(txId, said) {
    for (;;) {
      const { promises } = await fetchJson(`v1/promises?tx_ids=${txId}`).catch(() => ({ promises: [{ state: "unknown" }] }));
      // `void` lists the numbers of the void records of a final transaction; this transaction has only record 0.
      const state = promises[0].void?.includes(0) ? "void" : promises[0].state;
      const reached = STATES.indexOf(state);
      setContent(said,
        h("ul", { class: "names" }, STATES.map((name, i) =>
          h("li", null, h("span", { class: `tag ${i <= reached ? "good" : ""}`, "data-state": name }, name)))),
        h("p", null, link(`record/${txId}/0`, `First record in transaction ${txId}`)));
      if (END_STATES.includes(state)) {
        await this.showOutcome(txId, state, said);
        return;
      }
      await wait(POLL_MS);
      if (!this.container.isConnected) return;
    }
  }

  async showOutcome(txId, state, said) {
    if (state !== "final") {
      said.append(h("p", { class: "warn" }, state === "void" ? "This record is a duplicate and does not count."
        : "The record expired before it was included in a block. Sign it again."));
      return;
    }
    const place = h("div", { "data-proof-of": txId });
    said.append(h("h3", null, "Proof, verified in your browser"), place);
    await mountProof(place, { tx_id: txId, index: 0 });
  }

  async showSavedCalls() {
    const calls = await loadCalls(this.chain);
    const states = await fetchStates(calls.map(([txId]) => txId));
    const view = ([txId, call]) => (isOffChain(states.get(txId)) ? this.unrecordedCallView(txId, call) : savedCallView(txId, call, states.get(txId)));
    setContent(this.savedCallsBox, calls.length
      ? h("ul", { class: "kept" }, calls.map(view))
      : h("p", { class: "note" }, "No records yet. Phone numbers and salts are stored only in this browser. Download " +
        "each record's private part: without it, you cannot prove whose call it was."));
  }

  /** Show a signed record that the node does not have. */
  unrecordedCallView(txId, call) {
    const retry = () => {
      this.record = asStruct(CallRecord, call.record);
      this.private = call.private;
      this.signed = { txId, raw: call.raw, expiresMs: call.expiresMs ?? 0 };
      this.showRecord();
      this.token.focus();
    };
    const remove = async () => {
      if (!await ask("Remove this record and its private part from this browser?", "Remove")) return;
      await dropCall(txId);
      // Submitting it after all must save its private part again.
      if (this.signed?.txId === txId) this.signed = null;
      await this.showSavedCalls();
    };
    return h("li", null, `${f.localTime(call.record.setup_ms)} \u00b7 `, h("span", { class: "tag bad" }, "not on the chain"), " ",
      h("button", { type: "button", onclick: retry }, "Submit again"), " ", h("button", { type: "button", onclick: remove }, "Remove"));
  }
}

const isOffChain = (state) => ["unknown", "expired"].includes(state);

/** Return the states of transactions by their ids, without those that the node did not tell. */
async function fetchStates(txIds) {
  const states = new Map();
  for (let first = 0; first < txIds.length; first += PROMISES_AT_ONCE) {
    const some = txIds.slice(first, first + PROMISES_AT_ONCE);
    const { promises } = await fetchJson(`v1/promises?tx_ids=${some}`).catch(() => ({ promises: [] }));
    promises.forEach((promise, place) => states.set(some[place], promise.void?.includes(0) ? "void" : promise.state));
  }
  return states;
}

/** Show a record of the user's own call: its place on the chain, its private part, and a receipt. */
function savedCallView(txId, { record, private: kept }, state = "status not available") {
  const boxes = PRIVATE_FIELDS.filter((name) => kept[name].value).map((name) =>
    h("label", null, h("input", { type: "checkbox", name: "field", value: name }), " ", name.replace("_", " ")));
  const said = h("div", { role: "status" });
  const onsubmit = async (event) => {
    event.preventDefault();
    const names = new FormData(event.target).getAll("field");
    setContent(said, names.length ? await partialReceiptView(txId, kept, names) : h("p", { class: "warn" }, "Select the fields to disclose."));
  };
  return h("li", null,
    link(`record/${txId}/0`, h("code", null, txId)), ` \u00b7 ${f.localTime(record.setup_ms)} \u00b7 `,
    h("span", { class: `tag ${state === "final" ? "good" : ""}` }, state), " \u00b7 ",
    h("a", { href: jsonFileUrl(JSON.stringify(kept, null, 2)), download: `private-${txId.slice(0, 16)}.json` }, "private part"),
    h("details", null, h("summary", null, "Disclose selected fields"),
      h("form", { class: "fields", onsubmit }, boxes, h("button", { type: "submit" }, "Create the receipt")), said));
}

/** Return a link to a receipt that reveals the private fields `names`. */
async function partialReceiptView(txId, kept, names) {
  try {
    const [receipt, genesis] = [await fetchText(`v1/records/${txId}/0/receipt`), await fetchText("v1/genesis")];
    const made = await revealFields(receipt, kept, names, genesis);
    return h("p", null, "Contains personal data: ",
      h("a", { href: jsonFileUrl(made), download: `receipt-${txId.slice(0, 16)}.json` }, "receipt with ", names.join(", ")));
  } catch (error) {
    return h("p", { class: "warn", role: "alert" }, error.message);
  }
}

/** Return a local URL for a JSON file, which only this browser can open. */
function jsonFileUrl(text) {
  return URL.createObjectURL(new Blob([text], { type: "application/json" }));
}

/** Copy a text to the clipboard, and confirm it on the button. */
async function copy(text, button) {
  await navigator.clipboard.writeText(text);
  setContent(button, "Copied");
}

async function postTransaction(raw, token) {
  const response = await request("v1/transactions", {
    method: "POST",
    credentials: "omit",
    headers: { Authorization: authorisation(token), "Content-Type": "application/msgpack" },
    body: raw,
  });
  if (!response.ok) throw new ApiError(response.status, await response.json().catch(() => null));
}
