// Receives the calls to a user's own number: registers it with the user's key, reports each call, and gets a receipt of
// it. Other pages can use this module too, if they have the same origin as the node.
// Source: docs/connect/own-number.md; docs/spec/protocol.md, "Registrations" and "What users say of calls".

import { ApiError, fetchAnswer, fetchJson, fetchText } from "../lib/api.js";
import { makePrivatePart, partyCommitment, privateToJson, readableRecord, recordFromStats, userCallCommitment } from "../protocol/callrecord.js";
import { readGenesis } from "../protocol/genesis.js";
import { asStruct, checkSide, jointCallText, provenKeys } from "../protocol/joint_call.js";
import { publicKeyOf, sign } from "../protocol/p256.js";
import { revealedEntries, revealFields } from "../protocol/receipt.js";
import { readReceipt } from "../protocol/receipt_file.js";
import { encodeAs } from "../protocol/schema.js";
import { AnyRecord, CallRecord } from "../protocol/structs.js";
import { concat, encode, fromHex, hashOf, sameBytes, taggedBytes, toHex } from "../protocol/wire.js";

const REGISTRATION_PATH = "v1/registrations/own";
const REGISTRATION_LIFETIME_MS = 3_600_000;
const RENEW_MS = 1_200_000; // two may fail before a registration ends
const RETRY_PAUSE_MS = 1_000;
const FINALITY_POLL_MS = 200;
const FINALITY_TIMEOUT_MS = 120_000;
const CERTIFICATE_SIZES = { number: 16, public_key: 33, key_id: 20, signature: 64 };

/** Return the digits of a phone number in any common format, without the plus. Throws Error. */
export function digitsOf(number) {
  const digits = number.replace(/[\s()./-]/g, "").replace(/^\+/, "");
  if (!/^[1-9]\d{6,14}$/.test(digits)) throw new Error("Enter the number with its country code, e.g. +442071838750.");
  return digits;
}

/** Parse the output of `ledgerctl numbers certificate`. Throws Error. */
export function readCertificate(text) {
  let certificate = null;
  try {
    certificate = JSON.parse(text);
  } catch {
    // Invalid JSON is reported below, like an invalid certificate.
  }
  const isHex = ([name, size]) => fromHex(certificate[name])?.length === size;
  if (!certificate || !Number.isSafeInteger(certificate.until_ms) || !Object.entries(CERTIFICATE_SIZES).every(isHex)) {
    throw new Error("Invalid number certificate. Paste the complete text that your carrier gave you.");
  }
  return certificate;
}

/** An error that repeating the request does not solve. */
export class LastingError extends Error {}

/** Another phone gets the calls of the number now. */
export class MovedError extends LastingError {}

export const isLasting = (error) => error instanceof LastingError || (error instanceof ApiError && error.status < 500);

export class OwnNumber {
  /**
   * chainId: bytes. pair: of `generateKey`. number, address: as people write them. certificate: of `readCertificate`.
   */
  constructor({ chainId, pair, number, address, certificate }) {
    Object.assign(this, { chainId, pair, digits: digitsOf(number), address, certificate });
    /** How far the clock of the carrier's node is ahead of this device's, as measured at each registration. */
    this.clockOffsetMs = 0;
    if (!/^[\x21-\x7e]{1,200}$/.test(address)) throw new Error("Enter a SIP address, e.g. sip:anna@192.0.2.7.");
  }

  /**
   * Register the user's address with the carrier; return when the registration expires.
   *
   * `phone` is then the account at the carrier's SIP proxy for browsers, {username, password, until_ms}, or null.
   */
  async register() {
    const { certificate, chainId, digits } = this;
    const number = (await hashOf("number", [chainId, digits])).slice(0, 16);
    if (certificate.number !== toHex(number)) throw new LastingError("This certificate is for a different number or chain.");
    if (certificate.public_key !== toHex(await publicKeyOf(this.pair))) throw new LastingError("This certificate is for a different key.");
    // The node's clock is used, because the user's may be wrong.
    const askedMs = Date.now();
    const { now_ms: fromMs, member_id: memberId } = await fetchJson(`${REGISTRATION_PATH}/challenge`);
    this.clockOffsetMs = Math.round(fromMs - (askedMs + Date.now()) / 2);
    if (certificate.until_ms <= fromMs) throw new LastingError("This certificate has expired. Ask your carrier for a new one.");
    const untilMs = Math.min(fromMs + REGISTRATION_LIFETIME_MS, certificate.until_ms);
    const place = await this.sealAddress();
    const wire = [number, fromHex(certificate.public_key), certificate.until_ms, fromHex(certificate.key_id), fromHex(certificate.signature)];
    // The signature names the carrier, so that no other one can use it.
    const signed = [chainId, number, place, fromMs, untilMs, wire, memberId];
    const signature = await this.sign("registration", signed);
    const registration = {
      number: certificate.number, place: toHex(place), from_ms: fromMs, until_ms: untilMs, card: certificate, signature,
    };
    // With the number, the node can decrypt the address and check it.
    const { until_ms: until, phone = null } = await post(REGISTRATION_PATH, { registration, number: `+${digits}` });
    this.phone = phone;
    this.renewMs = Date.now() + RENEW_MS;
    return until;
  }

  async sealAddress() {
    const secret = await hashOf("whereabouts", [this.chainId, this.digits]);
    const key = await crypto.subtle.importKey("raw", secret, "AES-GCM", false, ["encrypt"]);
    const iv = crypto.getRandomValues(new Uint8Array(12));
    const sealed = await crypto.subtle.encrypt({ name: "AES-GCM", iv }, key, new TextEncoder().encode(this.address));
    return concat(iv, new Uint8Array(sealed));
  }

  async sign(tag, value) {
    return toHex(await sign(this.pair, taggedBytes(tag, encode(value))));
  }

  /**
   * Yield events of calls until `signal` is aborted: {event: "listening" | "call" | "placed" | "arrived" | "ended", ...}.
   *
   * screens: each call is answered at once; the carrier waits for that, for a moment. rings: this is a phone, and a
   * later one takes its calls. onInterrupted: called whenever the connection is lost, or cannot be made again.
   * states: the events "snapshot" and "state" replace those for each step of a call.
   */
  async *calls({ screens = false, rings = false, states = false, signal, onInterrupted = () => {} } = {}) {
    let hasBegun = false;
    while (!signal?.aborted) {
      try {
        await this.register();
        const response = await this.listen(screens, signal, rings, states);
        hasBegun = true;
        yield { event: "listening" };
        for await (const event of eventsIn(response.body)) {
          if (event?.event === "replaced") {
            throw new LastingError("This number is now in use elsewhere with a newer link or certificate. If you did " +
              "not set this up, contact your carrier.");
          }
          if (event?.event === "moved") throw new MovedError("This number was opened on another device or in another browser. Calls ring there now.");
          if (event) yield event;
          if (Date.now() > this.renewMs) await this.register();
        }
      } catch (error) {
        if (signal?.aborted) return;
        if (!hasBegun || isLasting(error)) throw error;
      }
      onInterrupted();
      await wait(RETRY_PAUSE_MS);
    }
  }

  async listen(screens, signal, rings = false, states = false) {
    const { challenge } = await fetchJson(`${REGISTRATION_PATH}/challenge`);
    const number = fromHex(this.certificate.number);
    const signature = await this.sign("userstream", [this.chainId, number, fromHex(challenge)]);
    return fetchAnswer(`${REGISTRATION_PATH}/calls`, { body: { number: `+${this.digits}`, challenge, signature, screens, rings, states }, signal });
  }

  /** Accept or refuse a call; return false if it is too late. */
  async answer(id, isRefused) {
    const signature = await this.sign("useranswer", [this.chainId, fromHex(id), isRefused ? 1 : 0]);
    return (await post(`${REGISTRATION_PATH}/answer`, { id, refused: isRefused, signature })).in_time;
  }

  /**
   * Record the user's half of a call; return its receipt (text) once it is final, with both numbers shown.
   *
   * call: its event "call"; ended: its event "ended", or {answer_ms, end_ms, sip_code} as you measured them.
   * made, onMade: see `proveCall`.
   */
  async prove(call, ended, { made = null, onMade } = {}) {
    const fields = makePrivatePart({ caller: call.caller, callee: `+${this.digits}`, call_id: call.id });
    const record = {
      version: 1, service: "voice", leg: "terminating",
      party_commitment: await partyCommitment(fields),
      call_commitment: userCallCommitment(),
      setup_ms: Math.min(call.at_ms, ended.answer_ms || ended.end_ms),
      answer_ms: ended.answer_ms, end_ms: ended.end_ms, sip_code: ended.sip_code,
      q850_cause: 0, released_by: "unknown", codec: 0,
      packets_sent: 0, packets_received: 0, octets_sent: 0, octets_received: 0,
      quality: null, levels: null, energy: null,
    };
    return this.record(call.id, made ?? { record: readableRecord(record), kept: privateToJson(fields) }, { onMade, ticket: call.ticket });
  }

  /**
   * Record the user's half of a call that both ends have stated; return its receipt (text) once it is final.
   *
   * id: of the node's event `call` or `placed`, as is `ticket`. leg: "terminating" or "originating". call, signatures: of
   * `joint_call.js`; a signature that does not hold, or whose certificate no member signed, is left out. stats: as for
   * `recordFromStats`. onState: called with each state of the record: stored, accepted, included, final.
   *
   * A call can have only one record of a user. So that a page which is closed too early can get the receipt later, it stores
   * what `onMade` is called with, as JSON, and passes the latest of these as `made` when it calls this method again.
   */
  async proveCall({ id, ticket, leg, call, signatures, stats = [], made = null, onMade, onState }) {
    return this.record(id, made ?? await this.makeRecord({ id, leg, call, signatures, stats }), { onMade, onState, ticket });
  }

  /** Return the record of a joint call for `record`. */
  async makeRecord({ id, leg, call, signatures, stats }) {
    const { keys: listed } = await fetchJson("v1/keys");
    const keys = new Map(listed.filter((key) => key.roles.includes("submit"))
      .map(({ key_id: keyId, member_id, public_key: hex }) => [keyId, { member_id, public_key: fromHex(hex) }]));
    const carriers = await Promise.all(
      signatures.map((one) => checkSide(call, one, { chainId: this.chainId, keys }).catch(() => null)));
    const holding = signatures.filter((_, place) => carriers[place]);
    const number = (digits) => (digits ? `+${digits}` : "");
    const fields = makePrivatePart({
      caller: number(call.caller), callee: number(call.callee), call_id: id,
      raw: holding.length ? jointCallText(call, holding) : "",
    });
    const record = recordFromStats(stats, {
      ...call, leg, party_commitment: await partyCommitment(fields),
      call_commitment: userCallCommitment(),
    });
    return {
      record: readableRecord({ ...record, sip_code: call.sip_code }), kept: privateToJson(fields),
      keyIds: holding.map((one) => one.certificate.key_id),
    };
  }

  /**
   * Have the carrier put a record on the chain; return its receipt with the private fields shown.
   *
   * made: {record, kept, keyIds, place}: the readable record; its private fields as {name: {salt, value}}; the ids of keys
   * that the receipt is to prove, unless the genesis file does; {tx_id, index} if the carrier has the record already.
   */
  async record(id, made, { onMade = () => {}, onState = () => {}, ticket } = {}) {
    let { place } = made;
    if (!place) {
      onMade(made);
      place = await this.submitRecord(id, made, ticket);
      onMade({ ...made, place });
    }
    await untilFinal(place.tx_id, onState);
    const { record, kept, keyIds = [] } = made;
    const genesis = await fetchText("v1/genesis");
    const known = await provenKeys((await readGenesis(genesis)).genesis);
    const later = keyIds.filter((one) => !known.has(one));
    const query = later.length ? `?keys=${later}` : "";
    const given = await fetchText(`v1/records/${place.tx_id}/${place.index}/receipt${query}`);
    const receipt = await revealFields(given, kept, Object.keys(kept).filter((name) => kept[name].value), genesis);
    if (!sameBytes(encodeAs(AnyRecord, readReceipt(receipt).file.record), encodeAs(CallRecord, asStruct(CallRecord, record)))) {
      throw new LastingError("The carrier's record does not match the call.");
    }
    return receipt;
  }

  /** Give the carrier a record; return its place {tx_id, index}. */
  async submitRecord(id, { record, kept }, ticket) {
    const signed = [this.chainId, fromHex(id), CallRecord.toWire(asStruct(CallRecord, record))];
    const signature = await this.sign("userrecord", signed);
    // The carrier knows both numbers, and checks that a telephone's record commits to no others.
    const numbers = record.service === "webrtc" ? { revealed: await revealedEntries(kept, ["caller", "callee"]) } : {};
    const { tx_id, index } = await post(`${REGISTRATION_PATH}/record`, { id, record, signature, ticket, ...numbers });
    return { tx_id, index };
  }
}

export const wait = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

const post = (path, body) => fetchJson(path, { body });

/** Yield the JSON of each Server-Sent Event in a stream, and null for each comment. */
async function* eventsIn(body) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let text = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    const parts = (text + value).split("\n\n");
    text = parts.pop();
    for (const part of parts) {
      const data = part.split("\n").find((line) => line.startsWith("data: "));
      yield data ? JSON.parse(data.slice(6)) : null;
    }
  }
}

async function untilFinal(txId, onState) {
  let known = null;
  for (const endMs = Date.now() + FINALITY_TIMEOUT_MS; Date.now() < endMs; await wait(FINALITY_POLL_MS)) {
    const { promises } = await fetchJson(`v1/promises?tx_ids=${txId}`);
    if (promises[0].state !== known) onState(known = promises[0].state);
    if (known === "final") return;
  }
  throw new Error("The record is not final yet.");
}
