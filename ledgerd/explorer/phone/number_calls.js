// The rows of the calls that are under way, on the My number page.

import { h } from "../lib/dom.js";

/** A declined call that was still ringing has ended by then. */
const DECLINE_MS = 5_000;

/** @typedef {import("./open_calls.js").OpenCall} OpenCall */

/** @param {OpenCall} call @param {number} nowMs */
function stateText(call, nowMs) {
  if (call.answer_ms) return call.rerouted ? "answered elsewhere" : "answered";
  if (call.problem && !call.declined) return call.problem;
  if (call.refusal || call.declined || call.refused) {
    const isOverdue = call.declined && nowMs > (call.declinedAtMs ?? call.at_ms) + DECLINE_MS;
    return isOverdue ? "not stopped yet: it may have been answered already" : "declining";
  }
  // The node does not hear of an answer at another carrier's proxy.
  return call.verdict ? "ringing or answered" : "incoming";
}

/** Return a row for each live call. @param {import("./followed_calls.js").FollowedCalls} calls */
export function liveCallRows(calls) {
  const nowMs = calls.now();
  return calls.live.map((call) => {
    const isDeclining = call.refused || (call.refusal && !call.problem);
    const mayDecline = nowMs < (call.decline_until_ms ?? 0) && !isDeclining;
    // Its value keeps `update` from reusing the button of another call.
    const button = { type: "button", value: call.id, onclick: () => calls.decline(call, "refused") };
    const verdict = call.verdict ? [" · ", h("span", { class: "tag" }, call.verdict)] : null;
    return h(
      "li",
      { "data-call": call.id },
      h("strong", null, call.other || "withheld"),
      ` · announced by ${call.carrier} · `,
      h("span", { "data-state": true }, stateText(call, nowMs), verdict),
      " ",
      mayDecline ? h("button", button, "Decline") : null,
    );
  });
}
