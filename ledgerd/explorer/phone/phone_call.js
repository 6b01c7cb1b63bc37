// One call of the telephone in the browser: from its first ring to the record that both ends sign.

import { measuredFromStats } from "../protocol/callrecord.js";
import { checkSignature, signJointCall } from "../protocol/joint_call.js";
import { SIGNING_TIMEOUT_MS, SigningExchange } from "./signing_exchange.js";
import { SoundMonitor } from "./sound_monitor.js";

const EXCHANGE_TYPE = "application/vnd.ledgerd.call+json";
/** Both ends say at the start that they can sign a record (RFC 6086), so a call with another telephone ends at once. */
const EXCHANGE_PACKAGE = "ledgerd-call";
const SAMPLE_MS = 1_000;
/** How long to look for further addresses at which this browser can be reached. Most are found at once, but in some networks
 * the search for the last ones takes seconds. */
const GATHERING_MS = 300;
/** The end that asks for a signature hangs up when both have signed. If it has not done so after this time, this end does. */
const HANG_UP_AFTER_SIGNING_MS = SIGNING_TIMEOUT_MS + 1_000;

/** JsSIP's causes of an end that nobody wanted. */
const LOST = ["RTP Timeout", "Connection Error", "Request Timeout", "Dialog Error"];

/** What a call that was not answered ended with, by its SIP response: outcome, and words for the user. */
const ENDINGS = [
  [[486, 600], "busy", "is on another call."],
  [[603, 607], "refused", "declined the call."],
  [[403, 608], "barred", "cannot be called: a carrier does not allow this call."],
  [[404, 484, 604], "failed", "cannot be reached: the number does not exist or is not served by a connected carrier."],
  [[408, 480, 487], "missed", "did not answer."],
  [[488, 415, 606], "failed", "is using an incompatible phone."],
];

/** Reason phrases of the carriers' proxies that say more than their status codes. See docs/kamailio. */
const PHRASES = new Map([
  ["Barred", ["barred", "cannot be called: your carrier does not allow calls to this number."]],
  ["Call refused", ["refused", "declined the call."]],
  ["Network Blocked", ["barred", "cannot be called: a carrier does not allow this call."]],
]);

export class PhoneCall {
  /**
   * line: a connected PhoneLine. direction: "in" or "out". other: digits of the other end, "" if they are withheld.
   * onChange(): something that `phase`, `sound` or another field says has changed. onOver(result): it ended.
   * onDial(): an outgoing call is about to be sent.
   */
  constructor({ line, chainId, direction, other, onChange, onDial, onOver }) {
    Object.assign(this, { line, chainId, direction, other, onChange, onDial, onOver });
    /** The node's id of the call, its carrier and its verdict, once they are known. */
    this.id = "";
    this.carrier = "";
    this.verdict = "";
    /** microphone, calling, ringing, talking, ending, over */
    this.phase = direction === "in" ? "ringing" : "microphone";
    this.side = direction === "in" ? "callee" : "caller";
    this.leg = direction === "in" ? "terminating" : "originating";
    this.setupMs = line.now();
    this.answerMs = 0;
    this.endMs = 0;
    this.releasedBy = "unknown";
    this.sound = new SoundMonitor();
    this.isMuted = false;
    this.hasEarlySound = false;
    this.canOtherSign = false;
    this.speaker = new Audio();
    this.exchange = new SigningExchange({
      side: this.side,
      observe: () => this.observe(),
      sign: (call) => signJointCall(call, { side: this.side, pair: line.account.pair, certificate: line.account.certificate, chainId }),
      check: (call, signature) => checkSignature(call, signature, { chainId }),
      send: (text) => this.sendInfo(text),
    });
  }

  /** Ask for the microphone, then call or answer. Throws the browser's error if there is no microphone. */
  async start() {
    const before = this.phase;
    this.setPhase("microphone");
    try {
      this.microphone = await navigator.mediaDevices.getUserMedia({ audio: true });
    } catch (error) {
      // A call that arrives goes on ringing: the user may allow the microphone now.
      if (this.phase === "microphone") this.setPhase(before);
      throw error;
    }
    if (this.phase !== "microphone") {
      this.releaseMicrophone();
      return;
    }
    const options = {
      mediaStream: this.microphone,
      mediaConstraints: { audio: true, video: false },
      extraHeaders: [`Recv-Info: ${EXCHANGE_PACKAGE}`],
    };
    this.setPhase("calling");
    if (this.direction === "in") this.session.answer(options);
    else {
      this.onDial();
      this.follow(this.line.call(this.other, options));
    }
  }

  /** Read from the other end's INVITE or response whether it can sign. */
  readAbilities(message) {
    this.canOtherSign = (message.getHeader("Recv-Info") ?? "").split(/[\s,;]+/).includes(EXCHANGE_PACKAGE);
  }

  /** Follow the events of a session. */
  follow(session) {
    this.session = session;
    const isOut = this.direction === "out";
    if (session.connection) this.listen(session.connection);
    else session.on("peerconnection", ({ peerconnection }) => this.listen(peerconnection));
    session.on("icecandidate", ({ ready }) => setTimeout(ready, GATHERING_MS));
    session.on("sending", () => { this.setupMs = this.line.now(); });
    session.on("progress", ({ response }) => {
      if (!isOut) return;
      this.hasEarlySound = Boolean(response?.body);
      this.setPhase("ringing");
    });
    session.on("accepted", ({ response }) => {
      if (isOut) this.readAbilities(response);
      this.answerMs = this.line.now();
      this.timer = setInterval(() => this.sample().catch(() => {}), SAMPLE_MS);
      this.setPhase("talking");
    });
    session.on("newInfo", ({ originator, info }) => originator === "remote" && this.receiveInfo(info));
    session.on("ended", ({ originator, cause }) => this.end(originator === "remote" ? "remote" : "", cause));
    session.on("failed", (failure) => this.fail(failure));
  }

  listen(connection) {
    connection.addEventListener("track", ({ streams: [stream] }) => {
      this.speaker.srcObject = stream;
      this.speaker.play().catch(() => {});
    });
  }

  async sample() {
    if (this.session.isEnded()) return;
    this.sound.add(await this.session.connection.getStats(), Date.now());
    this.onChange();
  }

  /** Return what this end saw of the call, which is about to end. */
  async observe() {
    this.endMs ||= this.line.now();
    if (!this.session.isEnded()) await this.sample().catch(() => {});
    return this.seen();
  }

  seen() {
    const own = this.line.own.digits;
    const times = {
      setup_ms: Math.min(this.setupMs, this.answerMs),
      answer_ms: this.answerMs,
      end_ms: Math.max(this.endMs || this.line.now(), this.answerMs),
    };
    return {
      caller: this.direction === "in" ? this.other : own,
      callee: this.direction === "in" ? own : this.other,
      ...times,
      sip_code: 200,
      released_by: this.releasedBy,
      measured: measuredFromStats(this.sound.reports, { ...times, leg: this.leg }),
    };
  }

  /** Return what is needed to record this call, for `CallRecorder`. */
  entry() {
    return { id: this.id, ticket: this.ticket, leg: this.leg, seen: this.seen(), stats: this.sound.reports };
  }

  sendInfo(text) {
    if (this.session.isEnded()) return Promise.resolve(false);
    return new Promise((resolve) => {
      const no = () => resolve(false);
      this.session.sendRequest("INFO", {
        extraHeaders: [`Info-Package: ${EXCHANGE_PACKAGE}`, `Content-Type: ${EXCHANGE_TYPE}`],
        body: text,
        eventHandlers: {
          onSuccessResponse: () => resolve(true), onErrorResponse: no, onTransportError: no, onRequestTimeout: no, onDialogError: no,
        },
      });
    });
  }

  receiveInfo({ contentType, body }) {
    if (contentType !== EXCHANGE_TYPE || !this.answerMs) return;
    if (!this.exchange.receive(body) || this.phase === "ending") return;
    this.silence();
    this.setPhase("ending");
    setTimeout(() => this.session.isEnded() || this.session.terminate(), HANG_UP_AFTER_SIGNING_MS);
  }

  /** Hang up, refuse or give up the call. */
  async hangUp() {
    if (["ending", "over"].includes(this.phase)) return;
    this.releasedBy = this.side;
    if (!this.session) {
      this.finish({ outcome: "cancelled", text: "You cancelled the call." });
      return;
    }
    if (!this.answerMs) {
      this.isGivenUp = true;
      this.session.terminate(this.direction === "in" ? { status_code: 603 } : {});
      return;
    }
    // Nothing is heard any more, while both ends sign.
    this.silence();
    this.setPhase("ending");
    // Whatever goes wrong with the record, the call ends. `end` says so if there is none.
    if (this.canOtherSign) await this.exchange.hangUp().catch(() => {});
    if (!this.session.isEnded()) this.session.terminate();
  }

  /** End the call at once, because the page is being closed. */
  leave() {
    this.releasedBy = this.side;
    this.isGivenUp ||= this.direction === "out";
    if (this.session && !this.session.isEnded()) this.session.terminate();
  }

  setMuted(isMuted) {
    this.isMuted = isMuted;
    if (isMuted) this.session.mute();
    else this.session.unmute();
    this.onChange();
  }

  /** Send a digit, as other telephones do: within the sound. */
  sendDigit(digit) {
    this.session.sendDTMF(digit, { transportType: "RFC2833" });
  }

  async end(by, cause) {
    const isLost = LOST.includes(cause);
    // A connection that was lost ended with the last sound; browsers notice it half a minute later.
    if (isLost && this.sound.receivedAtMs) this.endMs = this.sound.receivedAtMs + this.line.own.clockOffsetMs;
    this.endMs ||= this.line.now();
    if (this.releasedBy === "unknown") {
      if (isLost) this.releasedBy = "network";
      else if (by === "remote") this.releasedBy = this.side === "caller" ? "callee" : "caller";
    }
    this.silence();
    const text = isLost ? "The connection was lost." : "";
    try {
      this.finish({ outcome: "answered", text, signed: await this.exchange.result() });
    } catch (error) {
      this.finish({ outcome: "answered", text: `${text} The call was not recorded.`.trim(), detail: error.message });
    }
  }

  fail({ message, cause }) {
    const code = message?.status_code ?? 0;
    const who = this.other ? `+${this.other}` : "The other party";
    if (this.direction === "in") {
      if (this.isGivenUp) this.finish({ outcome: "refused", text: "You declined the call." });
      else if (this.phase === "ringing") this.finish({ outcome: "missed", text: "You did not answer this call." });
      else if (cause === "Canceled") this.finish({ outcome: "missed", text: "The caller hung up before you were connected." });
      else this.finish({ outcome: "failed", text: "The call could not be connected.", detail: cause });
      return;
    }
    const [outcome, text] = PHRASES.get(message?.reason_phrase) ?? ENDINGS.find(([codes]) => codes.includes(code))?.slice(1) ?? [];
    if (this.isGivenUp) this.finish({ outcome: "cancelled", text: "You cancelled the call." });
    else if (outcome) this.finish({ outcome, text: `${who} ${text}`, detail: `${code} ${cause}` });
    else {
      const text = "Your carrier could not connect the call. Try again in a moment.";
      this.finish({ outcome: "failed", text, detail: `${code || ""} ${cause}` });
    }
  }

  silence() {
    clearInterval(this.timer);
    this.releaseMicrophone();
    this.speaker.srcObject = null;
  }

  releaseMicrophone() {
    for (const track of this.microphone?.getTracks() ?? []) track.stop();
  }

  finish(result) {
    if (this.phase === "over") return;
    this.silence();
    this.setPhase("over");
    this.onOver(result);
  }

  setPhase(phase) {
    this.phase = phase;
    this.onChange();
  }
}
