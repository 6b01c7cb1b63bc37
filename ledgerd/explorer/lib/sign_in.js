// The sign-in form, and downloads from a node that requires a token.

import { ApiError, fetchAnswer, isServed, mayBeSignedIn, savedToken, saveToken, serviceUrl } from "./api.js";
import { pageHeading, save } from "./components.js";
import { h, notify, setContent } from "./dom.js";

export const ADMIN_ROLES = ["settle", "private", "submit"];
export const LEVELS = [
  ["settle-read", "View accounts"],
  ["settle", "View and change accounts"],
  ["settle private", "Change accounts, and see telephone numbers"],
  [ADMIN_ROLES.join(" "), "Administrator"],
  ["cdr", "Submit CDRs (for a platform)"],
  ["read", "Read records and metrics (for monitoring or an audit)"],
];

/** Return the token that some roles need, as the Team page names it. A node on its own has no such page. @param {string} roles */
export const tokenWith = (roles) =>
  isServed()
    ? `a token with the permissions “${Object.fromEntries(LEVELS)[roles]}”`
    : `a token with the ${roles.replace(" ", " and ")} role${roles.includes(" ") ? "s" : ""}`;

const sessionPath = () => `${serviceUrl()}v1/session`;

/** Show the current view again. The router handles its errors and its title. */
export const reloadPage = () => dispatchEvent(new HashChangeEvent("hashchange"));

/** @param {unknown} error */
export const isAboutToken = (error) => error instanceof ApiError && [401, 403].includes(error.status);

/** The name of the user who is signed in at a carrier's service. */
const shownUser = () => document.querySelector("#account strong");

/**
 * Call `onSignedOut` with the error when any request finds the user's token revoked or expired, so that no view has to.
 * @param {(error: ApiError) => void} onSignedOut
 */
export function watchSignIn(onSignedOut) {
  addEventListener("tokenrefused", (event) => {
    const wasSignedIn = (savedToken() || shownUser()) && !document.querySelector("form.sign-in");
    if (wasSignedIn) onSignedOut(/** @type {CustomEvent} */ (event).detail);
  });
}

/**
 * Replace the contents of `main` with the sign-in form.
 * @param {HTMLElement} main
 * @param {string} title
 * @param {any} error why the node refused the request
 */
export function showSignIn(main, title, error) {
  setContent(main, pageHeading(title), signInForm(error));
  if (error.status === 401) document.querySelector("#account")?.replaceChildren();
}

/** Return the sign-in form. @param {any} error why the node refused the request */
export function signInForm(error) {
  const problem =
    (savedToken() || shownUser() || error.status === 403) &&
    error.message.replace(/^Authorization: /, "").replace(/^./, (first) => first.toUpperCase());
  const input = h("input", {
    name: "token",
    type: "password",
    placeholder: "lt_…",
    autocomplete: "off",
    required: true,
    "aria-invalid": problem ? "true" : null,
    "aria-describedby": "token-note",
  });
  const onsubmit = async (event) => {
    event.preventDefault();
    const token = input.value.trim();
    // If the token is refused, the view's own request shows why.
    const hasSession = isServed() && (await fetchAnswer(sessionPath(), { method: "POST", token }).catch(() => null));
    saveToken(hasSession ? "" : token);
    reloadPage();
  };
  return h(
    "form",
    { class: "panel own token sign-in", "aria-label": "Sign in", onsubmit },
    problem
      ? h("p", { class: "warn", role: "alert" }, problem)
      : h("p", null, "This data is confidential. Sign in with your access token."),
    h(
      "div",
      { class: "other" },
      h("label", null, h("span", null, "Token"), input),
      h("button", { class: "primary" }, "Sign in"),
    ),
    h(
      "p",
      { class: "note", id: "token-note" },
      "You can get a token from your operator. The Settlement pages " +
        `require at least ${tokenWith("settle-read")}. You stay signed in ${isServed() ? "for 12 hours, or until you sign out" : "until you sign out or close this tab"}.`,
    ),
  );
}

export async function signOut() {
  saveToken("");
  if (isServed())
    await fetchAnswer(sessionPath(), { method: "DELETE" }).catch(
      (error) => isAboutToken(error) || notify(`You are still signed in. ${error.message}`),
    );
  // Loading the page again also discards the figures in its memory.
  location.reload();
}

/** Make links to the node's API download with the token, because a plain link cannot send one. */
export function authoriseApiLinks() {
  document.addEventListener("click", async (event) => {
    const anchor = event.target instanceof Element ? event.target.closest("a") : null;
    const path = anchor?.getAttribute("href") ?? "";
    if (!anchor || !mayBeSignedIn() || !/^(v1\/|metrics|openapi\.json)/.test(path)) return;
    event.preventDefault();
    anchor.setAttribute("aria-busy", "true");
    try {
      const response = await fetchAnswer(path);
      const [, named] = response.headers.get("Content-Disposition")?.match(/filename="([^"]+)"/) ?? [];
      save(anchor.download || named || path.replace(/\?.*/, "").replace(/.*\//, ""), await response.blob());
    } catch (error) {
      await notify(`The download failed. ${error instanceof Error ? error.message : error}`);
    } finally {
      anchor.removeAttribute("aria-busy");
    }
  });
}
