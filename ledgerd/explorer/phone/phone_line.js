// Connects this browser to the carrier: registers the number at the node, hears of calls there, and keeps the connection to
// the carrier's telephone server, over which calls are made and taken.
// Source: docs/connect/phone.md; docs/connect/own-number.md.

import { fetchJson } from "../lib/api.js";
import { isLasting, LastingError, MovedError, OwnNumber, wait } from "./own_number.js";

const RETRY_PAUSE_MS = 3_000;
const REGISTRATION_S = 600;
const RECONNECT_S = { connection_recovery_min_interval: 1, connection_recovery_max_interval: 10 };

export class PhoneLine {
  /**
   * account: of `loadAccount`. screens: the user refuses some calls, so each has to be answered at once.
   * onState(state): {isReady, problem, isOver, isMoved, detail} whenever it changes; isOver: there are no further attempts;
   * isMoved: that is because another phone has the number.
   * onEvent(event), onInterrupted(): of `OwnNumber.calls` with `states`. onSession(session, request): a call that arrives.
   */
  constructor({ chainId, account, screens, onState, onEvent, onInterrupted, onSession }) {
    Object.assign(this, { account, screens, onState, onEvent, onInterrupted, onSession });
    // The true address comes from the node, before it is used.
    this.own = new OwnNumber({ chainId, ...account, address: "sip:unknown@invalid" });
    this.host = "";
    this.ua = null;
    this.stopping = new AbortController();
  }

  /** Return the time of the carrier's node: the clock of this device may be wrong. */
  now() {
    return Date.now() + this.own.clockOffsetMs;
  }

  /** Stay connected until `stop()`, or until there is a problem that lasts. */
  async run() {
    const { signal } = this.stopping;
    while (!signal.aborted) {
      try {
        await this.askNode();
        for await (const event of this.own.calls({ screens: this.screens, rings: true, states: true, signal, onInterrupted: this.onInterrupted })) {
          if (event.event === "listening") await this.connect();
          else this.onEvent(event);
        }
      } catch (error) {
        const isOver = isLasting(error);
        this.tell({ problem: error.message, isOver, isMoved: error instanceof MovedError });
        if (isOver) return;
      }
      if (!signal.aborted) await wait(RETRY_PAUSE_MS);
    }
  }

  async askNode() {
    const { phone } = await fetchJson("v1/registrations/own/challenge");
    if (!phone) {
      throw new LastingError("Your carrier does not offer browser calling at this address. Ask your carrier for the correct address.");
    }
    this.server = phone.url;
    this.host = phone.address.replace(/:\d+$/, "");
    this.own.address = `sip:${this.account.number}@${phone.address}`;
  }

  /** Connect to the telephone server; if this is connected to it, only register again with the latest password. */
  async connect() {
    if (!this.own.phone) throw new LastingError("Your number belongs to a different carrier. Open the link that your carrier gave you.");
    if (this.ua) {
      this.register();
      return;
    }
    const { default: JsSIP } = await import("../vendor/jssip.js");
    if (this.stopping.signal.aborted) return;
    this.ua = new JsSIP.UA({
      sockets: [new JsSIP.WebSocketInterface(this.server)],
      uri: `sip:${this.account.number}@${this.host}`,
      authorization_user: this.own.phone.username,
      password: this.own.phone.password,
      register_expires: REGISTRATION_S,
      user_agent: "ledgerd phone",
      ...RECONNECT_S,
    });
    this.ua.on("registrationExpiring", () => this.register());
    this.ua.on("registered", () => this.tell({ isReady: true }));
    this.ua.on("disconnected", () => this.tell({ problem: "Your carrier's phone server is not responding. Retrying automatically." }));
    this.ua.on("registrationFailed", ({ cause, response }) => {
      this.tell({
        problem: "Your carrier's phone server rejected this phone. Retrying automatically. If the problem persists, contact your carrier.",
        detail: `REGISTER: ${response?.status_code ?? ""} ${cause}`,
      });
      // The proxy may refuse a password before it expires, after a link of this number was revoked.
      setTimeout(() => this.own.register().catch(() => {}).then(() => this.register()), RETRY_PAUSE_MS);
    });
    this.ua.on("newRTCSession", ({ originator, session, request }) => {
      if (originator === "remote") this.onSession(session, request);
    });
    this.ua.start();
  }

  /** Use the latest password: the node gives a new one with each registration there, before the earlier one ends. */
  renewPassword() {
    this.ua.set("authorization_user", this.own.phone.username);
    this.ua.set("password", this.own.phone.password);
  }

  register() {
    if (this.stopping.signal.aborted || !this.ua.isConnected()) return;
    this.renewPassword();
    this.ua.register();
  }

  tell({ isReady = false, problem = "", isOver = false, isMoved = false, detail = "" }) {
    // The proxy may still accept this phone, but that does not make it ready again.
    if (this.isOver) return;
    this.isOver = isOver;
    if (!this.stopping.signal.aborted) this.onState({ isReady, problem, isOver, isMoved, detail });
  }

  /** Begin a call with the microphone's sound; return its session. */
  call(digits, options) {
    this.renewPassword();
    return this.ua.call(`sip:+${digits}@${this.host}`, options);
  }

  stop() {
    this.stopping.abort();
    this.ua?.stop();
  }
}
