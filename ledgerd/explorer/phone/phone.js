// "Phone": a telephone in the browser. Connects the number, the calls and their records, and shows what state they are in.
// Source: docs/start/using-the-phone.md.

import { fetchText } from "../lib/api.js";
import { BlockList } from "./block_list.js";
import { saveReceipt, showHistory } from "./call_history.js";
import { CallRecorder } from "./call_recorder.js";
import { readNumber, shownNumber } from "./dialled_number.js";
import { ask, h, setContent, update } from "../lib/dom.js";
import { FollowedCalls } from "./followed_calls.js";
import { replaceCalls } from "./open_calls.js";
import { readGenesis } from "../protocol/genesis.js";
import { dropAccount, loadAccount, lockName, readPastedLink, saveAccount } from "./phone_account.js";
import { PhoneCall } from "./phone_call.js";
import { PhoneLine } from "./phone_line.js";
import { readPhoneLink } from "./phone_link.js";
import * as panels from "./phone_panels.js";
import { addStyle } from "../chain/proof.js";
import { Tones } from "./tones.js";
import { toHex } from "../protocol/wire.js";

const SAVE_INTERVAL_MS = 5_000;

/** A promise of this page's telephone. Calls go on, and others can call, while another view is shown. */
let opened = null;

/** Show the telephone in `container`. */
export async function mountPhone(container) {
  const fragment = location.hash;
  // The link contains a private key: it must not stay in the address, nor be found by the Back button.
  if (fragment.startsWith("#/phone/")) history.replaceState(history.state, "", "#/phone");
  addStyle();
  addStyle("phone.css");
  if (!isSecureContext || !navigator.mediaDevices || !globalThis.RTCPeerConnection) {
    setContent(container, h("p", { class: "banner warn", role: "alert" }, isSecureContext
      ? "This browser cannot make calls. Use a current version of Chrome, Edge, Firefox or Safari."
      : "This page was loaded over an insecure connection, so your browser blocks the microphone. Open it with https:// instead."));
    return;
  }
  setContent(container, h("p", { class: "empty-note" }, "Loading…"));
  // Only one, even if the user comes back to this view before a slow node has answered.
  opened ??= openPhone().catch((error) => {
    opened = null;
    throw error;
  });
  const phone = await opened;
  setContent(container, phone.root);
  phone.enter();
  if (fragment !== "#/phone") await phone.takeLink(() => readPhoneLink(fragment));
}

async function openPhone() {
  const { chainId } = await readGenesis(await fetchText("v1/genesis"));
  const phone = new Phone(chainId);
  await phone.open();
  return phone;
}

class Phone {
  constructor(chainId) {
    this.chainId = chainId;
    this.chain = toHex(chainId);
    this.tones = new Tones();
    this.account = undefined;
    this.link = null;
    this.problem = "";
    this.isElsewhere = false;
    this.lineState = { isReady: false, problem: "" };
    this.call = null;
    this.last = null;
    this.typed = "";
    this.statusBox = h("div", { role: "status" });
    this.stage = h("div");
    this.lastBox = h("div");
    this.live = h("div");
    this.settings = h("div");
    this.history = h("div", { class: "phone-history" });
    /** For screen readers: what happens where the focus is not. */
    this.spoken = h("p", { class: "unseen", role: "status" });
    this.root = h("div", { class: "phone" }, this.spoken, this.statusBox, this.stage, this.lastBox, this.settings, this.history);
    addEventListener("pagehide", () => this.leave());
    // The browser may show the page again as it was, but its connections are gone.
    addEventListener("pageshow", ({ persisted }) => persisted && location.reload());
    addEventListener("beforeunload", (event) => this.call?.answerMs && event.preventDefault());
    for (const name of ["click", "keydown"]) {
      addEventListener(name, () => this.showStatus(), { once: true });
    }
  }

  async open() {
    await this.useAccount(await loadAccount(this.chain));
    const permission = await navigator.permissions.query({ name: "microphone" }).catch(() => null);
    this.asksForMicrophone = permission?.state !== "granted";
    if (this.account) this.connect();
    this.show();
  }

  /** Show what has to be made anew each time that the user opens this view. */
  enter() {
    // The list is kept up to date only until it leaves the page.
    const history = h("div", { class: "phone-history" });
    this.history.replaceWith(history);
    this.history = history;
    showHistory(history);
    this.showSettings();
    if (!this.call) return;
    // A call that arrived while another view was shown gets the title and the focus now.
    this.title = null;
    this.showStage();
  }

  // -- the number

  /** Offer to use the number of a link. */
  async takeLink(read) {
    this.problem = "";
    try {
      this.link = await read();
    } catch (error) {
      this.problem = error.message;
    }
    this.show();
  }

  async useLink() {
    this.problem = "";
    try {
      // A list of release 1.8 is stored with the account, which is about to be replaced.
      await this.blockList?.save(this.blockList.text);
      await saveAccount(this.chain, this.link);
      await this.useAccount(this.link);
      await this.reconnect();
      this.link = null;
    } catch {
      this.problem = "This browser cannot store your number. If you are using a private window, open the link in a " +
        "normal window.";
    }
    this.show();
  }

  async useAccount(account) {
    this.following?.abort();
    this.following = new AbortController();
    this.blockList = account && await new BlockList(this.chain, account.number).load();
    this.blockList?.follow(this.following.signal);
    this.account = account;
  }

  async reconnect() {
    this.waiting?.abort();
    this.line?.stop();
    await this.connection;
    this.connect();
  }

  /** Block callers by a list, as typed. Throws Error if it cannot be read. */
  async setRefusals(text) {
    await this.blockList.save(text);
    await this.reconnect();
  }

  async removeAccount() {
    const question = `Remove ${this.account.number} from this browser? To use it here again, you will need the link from your carrier. `
      + "Your call history will be kept.";
    if (!(await ask(question, "Remove"))) return;
    this.waiting?.abort();
    this.line?.stop();
    this.records?.store([]);
    if (this.calls) replaceCalls(this.calls.key, []);
    await this.blockList.save("");
    await dropAccount(this.chain);
    await this.useAccount(undefined);
    this.show();
  }

  // -- the connection

  /** Connect as soon as no other page of this browser uses the number; `steal` takes it from that one. */
  connect(steal = false) {
    const name = lockName(this.chain, this.account.number);
    this.waiting?.abort();
    const { signal } = this.waiting = new AbortController();
    this.lineState = { isReady: false, problem: "" };
    const run = async (lock) => {
      this.isElsewhere = !lock;
      this.showStatus();
      if (lock) await this.runLine();
      return Boolean(lock);
    };
    const resume = async (lock) => {
      // The other page may have changed or removed the number.
      const { number } = this.account;
      await this.useAccount(await loadAccount(this.chain));
      // The lock may have been taken again meanwhile.
      if (signal.aborted) return;
      this.show();
      if (this.account?.number === number) await run(lock);
      else if (this.account) this.connect();
    };
    this.connection = navigator.locks.request(name, steal ? { steal } : { ifAvailable: true }, run)
      .then((hasRun) => hasRun || navigator.locks.request(name, { signal }, resume))
      .catch(() => {
        if (signal.aborted) return;
        // Another page took the telephone over. A call goes on here until it ends.
        this.isElsewhere = true;
        // That page must not take the call for one that was cut off, and record it.
        if (this.call) this.records.remove(this.call);
        else this.reconnect();
        this.showStatus();
      });
  }

  async runLine() {
    const { chain, chainId, account } = this;
    const line = this.line = new PhoneLine({
      chainId, account, screens: this.blockList.entries.length > 0,
      onState: (state) => this.setLineState(state),
      onEvent: (event) => calls.handle(event),
      onInterrupted: () => calls.interrupt(),
      onSession: (session, request) => this.receiveCall(session, request),
    });
    const calls = this.calls = new FollowedCalls({
      chain, own: line.own, blockList: this.blockList, signal: line.stopping.signal, hasSoftphone: false,
      onChange: () => this.applyNodeState(),
      onError: (text) => this.showNotice(text),
      onForeignCall: ({ other }) => this.showNotice(
        `Someone called ${other} from your number, but not from this page. If that was not you, contact your carrier.`),
    });
    this.records = new CallRecorder({
      chainId, chain, own: line.own, signal: line.stopping.signal, keep: (entry, receipt) => this.keep(entry, receipt),
      onProgress: (id, changes) => {
        if (this.last?.call.id !== id) return;
        Object.assign(this.last, changes);
        this.showLast();
      },
    });
    await line.run();
  }

  setLineState(state) {
    const wasReady = this.lineState.isReady;
    this.lineState = state;
    this.showStatus();
    // Nothing arrives here any more. A call that goes on may end first.
    if (state.isOver && !this.call) this.line.stop();
    if (state.isReady && !wasReady && !this.call) this.records.submitWaiting();
  }

  // -- what the node says of calls

  /** Have the node's states follow a call that has a SIP session here. */
  takeCall(call, id) {
    call.calls = this.calls;
    call.open = this.calls.take({ id, direction: call.direction, other: call.other && `+${call.other}` });
  }

  /** Use what the node says of the present call, which may come before or after its SIP messages. */
  applyNodeState() {
    const { call } = this;
    if (!call?.open) return;
    const { id, ticket, carrier, verdict } = call.open;
    Object.assign(call, { id, ticket });
    const isNews = (carrier && carrier !== call.carrier) || (verdict && verdict !== call.verdict);
    if (call.direction === "out" || !isNews) return;
    Object.assign(call, carrier && { carrier }, verdict && { verdict });
    this.showStage();
  }

  // -- calls

  receiveCall(session, request) {
    const id = request.getHeader("X-Call-Announcement") ?? "";
    const digits = /^\+?([1-9]\d{6,14})$/.exec(request.from.uri.user ?? "")?.[1] ?? "";
    const facts = { id, direction: "in", other: digits && `+${digits}` };
    const isRefused = this.calls.find(facts)?.refusal === "blocked" || this.blockList.blocks(facts.other);
    if (isRefused || this.call) {
      session.terminate({ status_code: isRefused ? 603 : 486 });
      this.calls.finish(this.calls.take(facts), { outcome: isRefused ? "blocked" : "busy" });
      return;
    }
    this.call = this.makeCall("in", digits);
    this.takeCall(this.call, id);
    const { carrier = "", verdict, ticket } = this.call.open;
    Object.assign(this.call, { id, carrier, verdict: verdict || (request.getHeader("X-Call-Verdict") ?? ""), ticket });
    this.call.readAbilities(request);
    this.call.follow(session);
    this.tones.play("incoming");
    if (!this.root.isConnected) location.hash = "#/phone";
    this.show();
  }

  makeCall(direction, other) {
    this.last = null;
    this.problem = "";
    const call = new PhoneCall({
      line: this.line, chainId: this.chainId, direction, other,
      onDial: () => this.takeCall(call, ""),
      onChange: () => this.followCall(call), onOver: (result) => this.finishCall(call, result),
    });
    return call;
  }

  /** Call a number. Throws Error if that is not possible now. */
  dial(digits) {
    if (this.isElsewhere || !this.lineState.isReady) throw new Error("This phone is not connected. See the message above.");
    if (digits === this.line.own.digits) throw new Error("You cannot call your own number.");
    this.typed = shownNumber(digits);
    this.call = this.makeCall("out", digits);
    this.startCall();
  }

  /** Call or answer, once there is a microphone. */
  async startCall() {
    const { call } = this;
    this.problem = "";
    this.tones.stop();
    try {
      await call.start();
      this.asksForMicrophone = false;
    } catch (error) {
      // The call may have ended before the user answered the browser's question.
      if (call !== this.call) return;
      this.problem = panels.microphoneProblem(error);
      if (call.direction === "out") this.call = null;
      this.show();
    }
  }

  /** Show how a call goes on. */
  followCall(call) {
    if (call !== this.call) return;
    if (call.phase !== this.shownPhase) {
      if (call.phase === "ringing" && call.direction === "out" && !call.hasEarlySound) this.tones.play("ringback");
      else if (call.phase !== "ringing") this.tones.stop();
      this.show();
    }
    if (call.phase !== "talking") return;
    update(this.live, panels.liveFacts(call, this.line.now()));
    if (call.id && !this.isElsewhere && Date.now() - (this.savedMs ?? 0) > SAVE_INTERVAL_MS) this.saveCall(call);
  }

  saveCall(call) {
    this.savedMs = Date.now();
    this.records.save(call.entry());
    call.calls.handOver(call.open);
  }

  async finishCall(call, result) {
    this.tones.stop();
    this.last = { call, state: "", problem: "", ...result };
    this.call = null;
    this.show();
    if (this.isElsewhere || this.lineState.isOver || call.line !== this.line) call.line.stop();
    if (this.isElsewhere) this.reconnect();
    this.spoken.textContent = result.text || "The call has ended.";
    const { signed, outcome } = result;
    if (!call.session) return;
    if (!signed || !call.id) {
      // If the recorder has a call that cannot be signed, it lists that again under the same id.
      call.open.isListed = false;
      call.calls.finish(call.open, { outcome, talk_ms: call.answerMs ? call.endMs - call.answerMs : 0 });
      if (signed) this.last.problem = "Your carrier was not notified of this call, so it was not recorded.";
      this.showLast();
      return;
    }
    const entry = { ...call.entry(), call: signed.call, signatures: signed.signatures };
    this.records.save(entry);
    call.calls.handOver(call.open);
    call.calls.finish(call.open, { outcome });
    await this.records.submit(entry);
  }

  /** The page is being closed: end the call, and save what is known of it. */
  leave() {
    const { call } = this;
    if (call?.answerMs && call.id) {
      this.records.save({ ...call.entry(), seen: { ...call.seen(), released_by: call.side } });
      call.calls.handOver(call.open);
    }
    call?.leave();
  }

  // -- the list of calls

  keep({ id, leg, seen }, receipt) {
    const isIn = leg === "terminating";
    const other = isIn ? seen.caller : seen.callee;
    return saveReceipt(this.chain, {
      id, receipt, at_ms: seen.setup_ms, other: other && `+${other}`, own: this.line.account.number,
      direction: isIn ? "in" : "out", outcome: "answered", talk_ms: seen.end_ms - seen.answer_ms,
    });
  }

  // -- what is shown

  show() {
    this.showStatus();
    this.showStage();
    this.showLast();
    this.showSettings();
  }

  showSettings() {
    // Saving them connects again, which would end a call.
    setContent(this.settings, this.account && !this.link && !this.call ? panels.settingsPanel({
      blockList: this.blockList, onRefuse: (refuse) => this.setRefusals(refuse), onRemove: () => this.removeAccount(),
    }) : null);
  }

  showNotice(text) {
    this.notice = text;
    this.showStatus();
  }

  showStatus() {
    const shown = h("div", null, this.account ? panels.statusPanel({
      account: this.account, state: this.lineState, notice: this.notice, isElsewhere: this.isElsewhere, canRing: this.tones.isAllowed,
      onRetry: () => this.connect(), onTake: () => this.connect(true),
    }) : null);
    // The page that has the telephone would not hear of a change here.
    this.settings.hidden = this.isElsewhere;
    // Screen readers read again what is replaced.
    if (!this.statusBox.firstChild?.isEqualNode(shown)) setContent(this.statusBox, shown);
  }

  showStage() {
    const hadFocus = document.activeElement === document.body || this.stage.contains(document.activeElement);
    const { call } = this;
    this.shownPhase = call?.phase;
    const isRinging = call?.phase === "ringing" && call.direction === "in";
    const panel = this.stagePanel();
    // The same panel with another text: whoever is about to press its button keeps the focus.
    const isSame = panel.className && panel.className === this.stage.firstChild?.className;
    (isSame ? update : setContent)(this.stage, panel);
    if (isRinging) this.title ??= document.title;
    document.title = isRinging ? `Call from ${shownNumber(call.other)}` : this.title ?? document.title;
    if (!isRinging) this.title = null;
    if (!isSame && (hadFocus || isRinging)) this.stage.querySelector("[data-focus]")?.focus({ preventScroll: true });
  }

  stagePanel() {
    const { account, call, link, problem } = this;
    const onHangUp = () => call.hangUp();
    const trouble = problem ? h("p", { class: "banner warn", role: "alert" }, problem) : null;
    if (call?.phase === "talking") {
      this.spoken.textContent = "";
      setContent(this.live, panels.liveFacts(call, this.line.now()));
      return panels.talkPanel({
        call, live: this.live, onMute: (isMuted) => call.setMuted(isMuted), onDigit: (digit) => call.sendDigit(digit), onHangUp,
      });
    }
    if (call?.direction === "in" && call.phase === "ringing") {
      return panels.incomingPanel({ call, trouble, onAccept: () => this.startCall(), onHangUp });
    }
    if (call) {
      this.spoken.textContent = panels.callText(call);
      return panels.waitingPanel({ call, onHangUp });
    }
    if (!account || link) {
      return panels.setUpPanel({
        link, account, trouble, onUse: () => this.useLink(), onPaste: (text) => this.takeLink(() => readPastedLink(text)),
        onCancel: () => {
          this.link = null;
          this.show();
        },
      });
    }
    return panels.dialPanel({
      typed: this.typed, trouble, asksForMicrophone: this.asksForMicrophone,
      read: (text) => readNumber(text, this.account.number.slice(1)), onCall: (digits) => this.dial(digits),
    });
  }

  showLast() {
    // Details that the user opened stay open while the record makes its way.
    update(this.lastBox, this.last && !this.call ? panels.lastCallPanel({
      last: this.last,
      onClose: () => {
        this.last = null;
        this.showLast();
        this.stage.querySelector("[data-focus]")?.focus();
      },
    }) : null);
  }
}
