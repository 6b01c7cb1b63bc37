// Exchanges with the other end of a call what both ends measured, and their signatures of one record of the call. It
// begins when somebody hangs up. This module sends and receives only texts; phone_call.js carries them in the call.
//
//   the end that hangs up                      the other end
//   offer: the call, what this end measured -> checks it against what it saw, adds what it measured itself, signs
//   checks the signature, signs             <- answer: what it measured, its signature
//   signature                               -> checks it
//
// Either end may stop at any time, or send anything. So an end signs only once in a call, and nothing that differs from
// what it saw itself. What it has when the time is up is the result: one signature at least, its own.

import { toHex } from "../protocol/wire.js";

const VERSION = 1;
/** Both ends usually sign within a tenth of a second. The call ends only afterwards, so nobody may delay it for long. */
export const SIGNING_TIMEOUT_MS = 5_000;
const TEXT_MAX = 4_096;

/** By how much the two ends' times may differ: the other end hears only from the offer that the call is over. */
const CLOCK_TOLERANCE_MS = SIGNING_TIMEOUT_MS;
/** By how much the two ends' beginnings of the call may differ: the caller's is earlier, before the call reaches the callee. */
const SETUP_TOLERANCE_MS = 60_000;
/** Browsers send 50 or 100 packets a second, and in the beginning a few that are empty. */
const PACKETS_PER_S_MAX = 200;
const PACKETS_MORE = 500;
const DELAY_US_MAX = 60_000_000;

const other = (side) => (side === "caller" ? "callee" : "caller");

const isNear = (one, another, toleranceMs) => Number.isSafeInteger(one) && Math.abs(one - another) <= toleranceMs;

/** Return why what the other end says to have measured cannot be true, "" if it can. */
function whyNotMeasured(measured, seen) {
  if (measured === null || typeof measured !== "object") return "the measurements are missing";
  for (const name of ["answer_ms", "end_ms"]) {
    if (!isNear(measured[name], seen[name], CLOCK_TOLERANCE_MS)) return `its ${name} does not match`;
  }
  const most = Math.ceil((seen.end_ms - seen.answer_ms + CLOCK_TOLERANCE_MS) / 1000) * PACKETS_PER_S_MAX + PACKETS_MORE;
  const isWithin = (value, greatest) => Number.isSafeInteger(value) && value >= 0 && value <= greatest;
  for (const name of ["packets_sent", "packets_received", "packets_lost"]) {
    if (!isWithin(measured[name], most)) return `its ${name} is invalid`;
  }
  for (const name of ["jitter_us", "rtt_us"]) {
    if (measured[name] !== null && !isWithin(measured[name], DELAY_US_MAX)) return `its ${name} is invalid`;
  }
  return "";
}

/**
 * Return why an offered call is not the one that this end saw, "" if it is.
 *
 * offered: from the other end. seen: of `observe`. side: of this end. isHangingUp: this end has hung up, too.
 */
export function whyNotSigned(offered, seen, side, isHangingUp = false) {
  if (offered === null || typeof offered !== "object") return "the call details are missing";
  if (!seen.caller || !seen.callee) return "a number is withheld";
  for (const name of ["caller", "callee", "sip_code"]) {
    if (offered[name] !== seen[name]) return `its ${name} does not match`;
  }
  if (!isNear(offered.setup_ms, seen.setup_ms, SETUP_TOLERANCE_MS)) return "its setup_ms does not match";
  for (const name of ["answer_ms", "end_ms"]) {
    if (!isNear(offered[name], seen[name], CLOCK_TOLERANCE_MS)) return `its ${name} does not match`;
  }
  if (!isHangingUp && offered.released_by !== other(side)) return "its released_by does not match";
  return whyNotMeasured(offered[`${other(side)}_measured`], seen);
}

export class SigningExchange {
  /**
   * side: "caller" or "callee", of this end.
   * observe(): what this end saw of the call until now: {caller, callee, setup_ms, answer_ms, end_ms, sip_code,
   * released_by, measured}, or a promise of it.
   * sign(call), check(call, signature): of joint_call.js; `check` throws if the signature is invalid.
   * send(text): returns a promise of whether the other end received it.
   */
  constructor({ side, observe, sign, check, send }) {
    Object.assign(this, { side, observe, sign, check, deliver: send });
    this.offered = null;
    this.call = null;
    this.signatures = [];
    /** Why there is no signature of the other end, in words for an engineer. */
    this.problem = "the other end did not answer";
    this.handled = Promise.resolve();
    this.isOver = new Promise((resolve) => { this.end = resolve; });
  }

  /** Ask the other end to sign; return the result, after five seconds if it does not answer. */
  async hangUp() {
    const seen = await this.observe();
    // The other end may have hung up meanwhile, and of a withheld number nobody can sign anything.
    if (!this.call && seen.caller && seen.callee) {
      this.offered = this.makeCall(seen);
      setTimeout(this.end, SIGNING_TIMEOUT_MS);
      this.send({ step: "offer", call: this.offered })
        .then((isReceived) => isReceived || this.stop("the other end does not support signing"));
      await this.isOver;
    }
    return this.result();
  }

  /** Take in a text of the other end; return whether it says that it is hanging up. */
  receive(text) {
    const message = parse(text);
    if (message === null || this.made) return false;
    // One after the other, so that nothing else is signed while this is checked.
    this.handled = this.handled.then(() => this.handle(message)).catch((error) => {
      this.stop(error.message);
      if (message.step === "offer") this.send({ step: "refusal", reason: error.message });
    });
    return message.step === "offer";
  }

  /** Return {call, signatures, problem} with what there is; nothing is signed afterwards. */
  result() {
    this.made ??= this.handled.then(() => this.makeResult());
    return this.made;
  }

  async makeResult() {
    if (!this.call) {
      const call = this.offered ?? this.makeCall(await this.observe());
      this.signatures = [await this.sign(call)];
      this.call = call;
    }
    return { call: this.call, signatures: this.signatures, problem: this.signatures.length === 2 ? "" : this.problem };
  }

  handle({ step, call, measured, signature, reason }) {
    if (step === "offer") return this.answer(call);
    if (step === "answer") return this.complete(measured, signature);
    if (step === "signature") return this.addSignature(signature);
    if (step === "refusal") this.stop(`the other end declined to sign: ${String(reason).slice(0, 200)}`);
    return undefined;
  }

  async answer(offered) {
    // If both hang up at once, the callee answers the caller's offer.
    if (this.call || (this.offered && this.side === "caller")) return;
    const seen = await this.observe();
    const problem = whyNotSigned(offered, seen, this.side, Boolean(this.offered));
    if (problem) throw new Error(`this end recorded a different call: ${problem}`);
    const { id, setup_ms, answer_ms, end_ms, released_by } = offered;
    const call = this.makeCall({ ...seen, setup_ms, answer_ms, end_ms, released_by }, id, offered[`${other(this.side)}_measured`]);
    this.signatures = [await this.sign(call)];
    this.call = call;
    this.send({ step: "answer", measured: seen.measured, signature: this.signatures[0] });
  }

  async complete(measured, signature) {
    if (this.call || !this.offered) return;
    const problem = whyNotMeasured(measured, this.offered);
    if (problem) throw new Error(`the other end signed invalid data: ${problem}`);
    const call = { ...this.offered, [`${other(this.side)}_measured`]: measured };
    await this.checkOther(call, signature);
    this.signatures = inOrder(signature, await this.sign(call));
    this.call = call;
    // The other end has to have it before the call ends, which may take another way.
    this.send({ step: "signature", signature: this.signatures.find((one) => one.side === this.side) }).then(this.end);
  }

  async addSignature(signature) {
    if (!this.call || this.signatures.length !== 1) return;
    await this.checkOther(this.call, signature);
    this.signatures = inOrder(signature, ...this.signatures);
    this.end();
  }

  async checkOther(call, signature) {
    if (signature?.side !== other(this.side)) throw new Error("the signature is from the wrong side");
    await this.check(call, signature);
  }

  makeCall({ measured, ...seen }, id = randomId(), othersMeasured = null) {
    const { caller, callee, setup_ms, answer_ms, end_ms, sip_code, released_by } = seen;
    return {
      id, caller, callee, setup_ms, answer_ms, end_ms, sip_code, released_by,
      caller_measured: this.side === "caller" ? measured : othersMeasured,
      callee_measured: this.side === "callee" ? measured : othersMeasured,
    };
  }

  stop(problem) {
    this.problem = problem;
    this.end();
  }

  send(message) {
    return this.deliver(JSON.stringify({ version: VERSION, ...message })).catch(() => false);
  }
}

const inOrder = (...signatures) => signatures.sort((one) => (one.side === "caller" ? -1 : 1));

const randomId = () => toHex(crypto.getRandomValues(new Uint8Array(16)));

/** Return the message in a text of the other end, null if it is none. */
function parse(text) {
  if (typeof text !== "string" || text.length > TEXT_MAX) return null;
  try {
    const message = JSON.parse(text);
    return message?.version === VERSION ? message : null;
  } catch {
    return null;
  }
}
