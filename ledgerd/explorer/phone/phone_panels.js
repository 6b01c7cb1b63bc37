// What the page Phone shows in each state. Nothing here changes a state: the buttons call the functions that are given.

import { field } from "../lib/components.js";
import { factList, h, table } from "../lib/dom.js";
import { shownNumber } from "./dialled_number.js";
import * as f from "../lib/format.js";

/** The states of a record, with their names for the user. */
const STATES = { stored: "sent", accepted: "accepted", included: "written", final: "final" };
const KEYS = ["1", "2", "3", "4", "5", "6", "7", "8", "9", "*", "0", "#"];
const KEY_NAMES = { "*": "star", "#": "hash" };

/** By verdict: how it is marked, its name, and what it means for the user. */
const VERDICTS = {
  announced: ["good", "Confirmed number", (carrier) => `${carrier || "The caller's carrier"} has confirmed that the ` +
    "call is from this number."],
  altered: ["bad", "Suspicious caller", () => "The caller's number was changed in transit. The caller may not be who they appear to be."],
  contradicted: ["bad", "Forged number", () => "The carrier that owns this number reports that the caller ID is forged. Do not trust this caller."],
  unknown: ["", "Unconfirmed number", () => "No carrier has confirmed this number. It may or may not be genuine."],
};

/** Return a heading that gets the focus when its panel appears. */
const heading = (...text) => h("h2", { tabindex: "-1", "data-focus": true }, ...text);
const button = (label, onclick, attributes) => h("button", { type: "button", onclick, ...attributes }, label);

/** Return an explanation of who vouches for a caller. */
export function callerVerdictView({ verdict, carrier }) {
  const [kind, name, text] = VERDICTS[verdict] ?? VERDICTS.unknown;
  return h("div", { class: `said ${kind}`, "data-verdict": verdict || "unknown" }, h("strong", null, name), h("p", null, text(carrier)));
}

/** Days before the end of a certificate on which the user is told. */
const CERTIFICATE_WARNING_MS = 5 * 86_400_000;

/** Return the number, whether it can be called, and what to do if not. */
export function statusPanel({ account, state, notice, isElsewhere, canRing, onRetry, onTake }) {
  const { isReady, problem, isOver, isMoved, detail } = state;
  const untilMs = account.certificate.until_ms;
  const word = isElsewhere || isMoved ? "open elsewhere" : isReady ? "ready" : problem ? "not connected" : "connecting";
  return [
    h("p", { class: "own-number" }, h("span", { class: "soft" }, "Your number "), h("strong", null, account.number), " ",
      h("span", { class: `tag ${isReady && !isElsewhere ? "good" : ""}`, "data-line": word }, word)),
    isElsewhere ? h("div", { class: "banner" }, h("p", null, "This number is in use in another tab or window, so calls do not ring here."),
      button("Use it here", onTake)) : null,
    !isElsewhere && problem ? h("div", { class: "banner warn" },
      h("p", null, navigator.onLine ? problem : "This device is offline. You can make calls again once it reconnects."),
      detail ? h("details", null, h("summary", null, "Technical details"), detail) : null, isOver ? button(isMoved ? "Use it here" : "Try again", onRetry) : null) : null,
    notice ? h("p", { class: "banner warn" }, notice) : null,
    isReady && !isElsewhere && !canRing ? h("p", { class: "note" }, "Click anywhere on this page to enable the ringtone.") : null,
    isReady && untilMs - Date.now() < CERTIFICATE_WARNING_MS
      ? h("p", { class: "note warn" }, `You can use this number until ${f.localTime(untilMs)}. Ask your carrier for a new link before then.`) : null,
  ];
}

/** onRefuse(text): throws if the text cannot be read. */
export function settingsPanel({ blockList, onRefuse, onRemove }) {
  const said = h("p", { class: "note", role: "status" });
  const onsubmit = async (event) => {
    event.preventDefault();
    try {
      await onRefuse(new FormData(event.target).get("refuse"));
      event.target.elements.refuse.value = blockList.text;
      said.textContent = `Saved. ${blockList.summary}`;
    } catch (error) {
      said.textContent = error.message;
    }
  };
  return h("details", { class: "settings" }, h("summary", null, "Settings"),
    h("form", { class: "dial", onsubmit, oninput: () => said.replaceChildren() },
      field("Block numbers starting with",
        h("input", { name: "refuse", value: blockList.text, placeholder: "+4470, withheld", autocomplete: "off" })),
      h("button", null, "Save")), said,
    h("p", { class: "note" }, "Calls from these numbers will not ring."),
    h("p", null, button("Remove this number from this browser", onRemove)));
}

/** link: {number} that was opened, or null. account: of this browser until now. trouble: what went wrong, or null. */
export function setUpPanel({ link, account, trouble, onUse, onPaste, onCancel }) {
  if (link) {
    return h("section", null, heading("Use ", link.number, " in this browser?"), trouble,
      h("p", null, "This browser will be able to make and receive calls with this number. Do not share the link: anyone who has it can use your number."),
      account && account.number !== link.number
        ? h("p", { class: "banner warn" }, `This will replace ${account.number}, the number currently used in this ` +
          "browser.") : null,
      h("p", { class: "phone-buttons" },
        button("Use this number", onUse, { class: "primary" }), account ? button("Cancel", onCancel) : null));
  }
  const onsubmit = (event) => {
    event.preventDefault();
    onPaste(new FormData(event.target).get("link"));
  };
  return h("section", null, heading("Set up your number in this browser"), trouble,
    h("p", null, "Open the link that your carrier gave you in this browser, or paste it below."),
    h("form", { class: "dial", onsubmit },
      field("Link from your carrier", h("textarea", { name: "link", rows: 3, required: true, autocomplete: "off", spellcheck: "false" })),
      h("button", { class: "primary" }, "Continue")));
}

/** read(text): the digits that a text stands for; throws Error. typed: the text to begin with. */
export function dialPanel({ typed, trouble, asksForMicrophone, read, onCall }) {
  const hint = h("p", { class: "note", id: "number-hint", "aria-live": "polite" });
  const input = h("input", {
    name: "number", type: "tel", required: true, autocomplete: "off", maxlength: 60, value: typed, "aria-describedby": "number-hint",
    oninput: () => {
      input.removeAttribute("aria-invalid");
      hint.className = "note";
      try {
        hint.textContent = `Will call ${shownNumber(read(input.value))}`;
      } catch {
        // The number is not complete yet.
        hint.textContent = "";
      }
    },
  });
  const onsubmit = (event) => {
    event.preventDefault();
    try {
      onCall(read(input.value));
    } catch (error) {
      input.setAttribute("aria-invalid", "true");
      hint.className = "note warn";
      hint.textContent = error.message;
      input.focus();
    }
  };
  return h("section", null, h("h2", { class: "unseen", tabindex: "-1", "data-focus": true }, "Make a call"), trouble,
    h("form", { class: "dial", onsubmit, novalidate: true }, field("Number to call", input),
      h("button", { class: "primary" }, "Call")), hint,
    asksForMicrophone ? h("p", { class: "note" },
      "On your first call, your browser will ask for permission to use the microphone.") : null);
}

const CALL_TEXTS = {
  microphone: "Allow microphone access when your browser asks, so that the other party can hear you.",
  calling: "Connecting…",
  ringing: "Ringing…",
  ending: "The call has ended. Both sides are signing its record…",
};

export function incomingPanel({ call, trouble, onAccept, onHangUp }) {
  const isDoubtful = ["altered", "contradicted"].includes(call.verdict);
  return h("section", null, heading("Call from ", shownNumber(call.other)), callerVerdictView(call), trouble,
    h("p", { class: "phone-buttons" },
      isDoubtful ? button("Accept anyway", onAccept) : button("Accept", onAccept, { class: "primary" }),
      button("Decline", onHangUp, { class: "hang-up" })));
}

/** Return how far a call is that is being set up or ends. */
export const callText = (call) => CALL_TEXTS[call.phase];

/** A call that is being set up or ends. */
export function waitingPanel({ call, onHangUp }) {
  const [name, action] = call.direction === "in" ? ["Call from ", "Hang up"] : ["Call to ", "Cancel the call"];
  const isEnding = call.phase === "ending";
  return h("section", { class: isEnding ? null : "waiting" }, heading(name, shownNumber(call.other)),
    h("p", { class: "lead" }, callText(call)),
    isEnding ? null : h("p", { class: "phone-buttons" }, button(action, onHangUp, { class: "hang-up" })));
}

/** live: an element that shows time and quality, and is updated while the call goes on. */
export function talkPanel({ call, live, onMute, onDigit, onHangUp }) {
  const sent = h("output", { class: "digits", "aria-label": "Digits sent" });
  const digit = (key) => button(key, () => {
    onDigit(key);
    sent.textContent = (sent.textContent + key).slice(-20);
  }, { "aria-label": KEY_NAMES[key] ?? null });
  return h("section", null, heading("Call with ", shownNumber(call.other)), call.direction === "in" ? callerVerdictView(call) : null, live,
    h("p", { class: "phone-buttons" },
      button("Mute", ({ currentTarget: pressed }) => {
        const isMuted = pressed.getAttribute("aria-pressed") !== "true";
        pressed.setAttribute("aria-pressed", String(isMuted));
        onMute(isMuted);
      }, { "aria-pressed": String(call.isMuted) }),
      button("Hang up", onHangUp, { class: "hang-up" })),
    h("details", null, h("summary", null, "Keypad for menus and extensions"), sent, h("div", { class: "keys" }, KEYS.map(digit))));
}

/** Return a time as a clock: 0:07, 12:30, 1:02:03. */
function clock(ms) {
  const [seconds, minutes, hours] = [1_000, 60_000, 3_600_000].map((unit) => Math.floor(Math.max(0, ms) / unit));
  const two = (value) => String(value % 60).padStart(2, "0");
  return hours ? `${hours}:${two(minutes)}:${two(seconds)}` : `${minutes}:${two(seconds)}`;
}

/** Return time and quality of a call that goes on. */
export function liveFacts(call, nowMs) {
  const { quality, isGone } = call.sound;
  return [
    h("p", { class: "clock" }, clock(nowMs - call.answerMs)),
    isGone ? h("p", { class: "banner warn", role: "alert" },
      "No audio has been received for several seconds. The other party may have disconnected. Wait a moment or hang up.")
      : h("p", null, "Sound: ", quality ? h("span", { class: quality.isGood ? null : "warn", "data-quality": true }, quality.text) : "measuring…"),
  ];
}

/** last: {call, text, detail, signed, state, problem}: the call that ended last. */
export function lastCallPanel({ last, onClose }) {
  const { call, text, detail, signed } = last;
  return h("section", { class: "last-call", "aria-label": "Last call" },
    h("div", { class: "panel-head" }, h("h2", null, call.direction === "in" ? "Call from " : "Call to ", shownNumber(call.other)),
      button("Close", onClose, { class: "plain" })),
    text ? h("p", null, text) : null,
    signed ? recordFacts(last) : null,
    detail || signed ? h("details", null, h("summary", null, "Technical details"), factList(
      ["Response", detail || null], ["Call ID", call.id ? h("code", { class: "id" }, call.id) : null],
      ["Signatures", signed ? signed.problem || "both ends" : null])) : null);
}

function recordFacts({ call, signed, state, problem }) {
  const [kind, signers, meaning] = signed.signatures.length === 2
    ? ["good", "Signed by both sides", "Neither side can later deny that this call took place."]
    : ["", "Signed by you only", "The other party's phone did not sign the record, so it shows only your side of the call."];
  const reached = Object.keys(STATES).indexOf(state);
  return [
    h("p", { "data-signers": signed.signatures.length }, h("span", { class: `tag ${kind}` }, signers), " ", meaning),
    h("ol", { class: "names", "aria-label": "Your record" }, Object.entries(STATES).map(([name, shown], place) =>
      h("li", null, h("span", { class: `tag ${place <= reached ? "good" : ""}`, "data-state": name, "aria-current": name === state && "step" }, shown)))),
    problem ? h("p", { class: "warn", role: "alert" }, problem)
      : h("p", { class: "note" }, state === "final" ? "The record can no longer be changed. Its receipt is in the list below."
        : "The record has been submitted and will be final shortly."),
    measurements(signed.call, call.side),
  ];
}

/** Return what both ends measured, side by side. */
export function measurements(call, side) {
  const [own, other] = side === "caller" ? [call.caller_measured, call.callee_measured] : [call.callee_measured, call.caller_measured];
  const talkMs = (one) => one.end_ms - one.answer_ms;
  const ms = (us) => (us === null ? "–" : f.usAsMs(us));
  const differs = (isSo) => (isSo ? h("span", { class: "tag bad" }, "differs") : "");
  const row = (name, show, isOther = () => false) => [name, show(own), other ? show(other) : "–", other ? differs(isOther()) : ""];
  const isFar = (one, another) => Math.abs(one - another) > Math.max(50, 0.05 * Math.max(one, another));
  return table("Measurements from each side", [["", "long"], ["You", "n"], ["Other side", "n"], [""]], [
    row("Talk time", (one) => f.duration(talkMs(one)), () => Math.abs(talkMs(own) - talkMs(other)) > 2_000),
    row("Audio packets sent", (one) => f.count(one.packets_sent), () => isFar(own.packets_sent, other.packets_received)),
    row("Audio packets received", (one) => f.count(one.packets_received), () => isFar(own.packets_received, other.packets_sent)),
    row("Lost", (one) => f.count(one.packets_lost)),
    row("Round-trip delay", (one) => ms(one.rtt_us)),
    row("Jitter", (one) => ms(one.jitter_us)),
    row("Codec", (one) => one.codec || "–", () => own.codec !== other.codec),
    row("Voice quality, 1 to 5", (one) => (one.mos_milli === null ? "–" : f.milli(one.mos_milli))),
  ]);
}

/** Return what the user can do if the browser gives no microphone. */
export function microphoneProblem({ name }) {
  if (name === "NotAllowedError") {
    return "The microphone is blocked for this page. Allow it in the site settings next to the address bar, and call again.";
  }
  if (name === "NotFoundError") return "No microphone was found. Connect a microphone or headset, and call again.";
  return "The microphone is unavailable. Close any other program that is using it, and call again.";
}
