// Starts a private chain with a partner: one side invites, the other joins, and both compare a fingerprint.

import { fetchJson } from "../lib/api.js";
import { field, pageHeading } from "../lib/components.js";
import { h, setContent } from "../lib/dom.js";
import { readOnlyNote, runForm, showProblem, signingForm, textInput } from "./forms.js";
import { section, utcMinute } from "./parts.js";
import { errorText } from "./settlement_api.js";

const POLL_MS = 1_000;
const START_ATTEMPTS = 30;

const pause = () => new Promise((resolve) => setTimeout(resolve, POLL_MS));
const buttons = (...content) => h("p", { class: "filter-end" }, content);

/**
 * Show the forms to invite and to join in `page`.
 * @param {HTMLElement} page
 * @param {boolean} mayEdit
 * @param {AbortSignal} signal
 */
export function mountInvitations(page, mayEdit, signal) {
  const content = h("div");
  const invite = (body, form) =>
    runForm(form, async () => {
      const pairing = await fetchJson("v1/invitations", { body });
      follow(content, pairing, (answer) => fetchJson(`v1/invitations/${pairing.id}`, { body: answer }), signal);
    });
  const join = ({ code }, form) =>
    runForm(form, async () => {
      const send = (answer) => fetchJson("v1/join", { body: { code, ...answer } });
      follow(content, await send({}), send, signal);
    });
  setContent(page, pageHeading("Invite or join"), content);
  setContent(
    content,
    !mayEdit
      ? readOnlyNote()
      : [
          signingForm(
            "Invite a partner",
            invite,
            h(
              "div",
              { class: "fields-grid wide" },
              field("Partner's name", textInput("partner", { required: true, maxlength: 32, autocapitalize: "off" })),
            ),
            h(
              "p",
              { class: "note" },
              "Use the name that the partner chose in its own ledgerd. To continue an open invitation, enter the name again.",
            ),
            buttons(h("button", { class: "primary" }, "Create an invitation")),
          ),
          signingForm(
            "Join a partner",
            join,
            field("Invitation code", h("textarea", { name: "code", rows: 3, required: true, spellcheck: "false" })),
            buttons(h("button", { class: "primary" }, "Join")),
          ),
        ],
  );
}

/** Show the state of an invitation until it has ended. `send` posts an answer, and returns the new state. */
async function follow(content, first, send, signal) {
  let shown = first;
  let answers = 0;
  const answer = (form, choice) =>
    runForm(form, async () => {
      answers += 1;
      show(await send({ answer: choice, fingerprint: shown.fingerprint }));
    });
  const show = (pairing) => {
    shown = pairing;
    setContent(content, stepView(pairing, answer));
  };
  const isOpen = () => ["waiting", "compare", "confirmed"].includes(shown.state) && !signal.aborted;
  show(first);
  for (await pause(); isOpen(); await pause()) {
    // Asking about a code that is being declined would present new keys with it.
    if (!shown.id && shown.state === "compare") continue;
    const before = answers;
    try {
      const fresh = await send({});
      if (before === answers && JSON.stringify(fresh) !== JSON.stringify(shown)) show(fresh);
    } catch (error) {
      if (isOpen()) showProblem(content, errorText(error));
    }
  }
  if (shown.state === "complete") await finish(content, shown, signal);
}

function stepView(
  { state, partner, code, expires_ms: expires, fingerprint, record_window_days: days, is_contested: isContested },
  answer,
) {
  const decline = (label) =>
    h("button", { type: "button", onclick: ({ target }) => answer(target.closest("form"), "decline") }, label);
  const digits = h("p", { class: "fingerprint" }, fingerprint);
  if (state === "waiting") {
    return signingForm(
      `Send this code to ${partner}`,
      () => {},
      h("p", { class: "quote" }, h("code", { class: "id" }, code)),
      h("p", null, `It can be used once, until ${utcMinute(expires)}. Waiting for ${partner} to join…`),
      buttons(decline("Cancel the invitation")),
    );
  }
  if (state === "compare") {
    return signingForm(
      `Compare the fingerprint with ${partner}`,
      (_, form) => answer(form, "confirm"),
      isContested
        ? h(
            "p",
            { class: "banner warn", role: "alert" },
            "Two parties have used the code, so it may have been intercepted.",
          )
        : null,
      digits,
      h("p", null, `Call ${partner} on a number that you already know, and read the fingerprint to each other.`),
      h(
        "p",
        { class: "note" },
        `Only you and ${partner} can read this chain. It accepts calls that are up to ${days} days old.`,
      ),
      h(
        "label",
        { class: "accept" },
        h("input", { type: "checkbox", required: true }),
        h("span", null, `${partner} read out the same 24 digits`),
      ),
      buttons(h("button", { class: "primary" }, "Confirm"), decline("The digits differ")),
    );
  }
  if (state === "confirmed")
    return signingForm(`Waiting for ${partner} to confirm`, () => {}, digits, h("p", null, "Keep this page open."));
  if (state === "complete")
    return section(`Starting the chain with ${partner}`, null, h("p", null, "This takes a few seconds."));
  return section(
    state === "expired" ? "The invitation has expired" : "The invitation is cancelled",
    null,
    h("p", null, "Start again with a new code. If the digits differed, send it over a different channel."),
  );
}

/** Let the partner send offers. If that fails, e.g. because the governance key is offline, the Agreements page asks for it. */
async function finish(content, { chain, partner }, signal) {
  const path = `chains/${chain}/v1/settlement`;
  let agreements;
  for (let attempt = 0; !agreements && attempt < START_ATTEMPTS; attempt += 1) {
    agreements = await fetchJson(`${path}/agreements`).catch(pause);
  }
  if (agreements?.has_key && !agreements.has_mailbox)
    await fetchJson(`${path}/mailbox?wait=${START_ATTEMPTS}`, { body: {} }).catch(() => {});
  if (signal.aborted) return;
  setContent(
    content,
    section(
      `You have a private chain with ${partner}`,
      null,
      h(
        "p",
        null,
        "Next, ",
        h("a", { href: `chains/${chain}/#/settlement/agreements` }, "agree on rates"),
        " and ",
        h("a", { href: "#/trunks" }, "assign its trunks"),
        ".",
      ),
    ),
  );
}
