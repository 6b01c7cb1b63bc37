// What all settlement pages share: signing in and out, and the links between them.

import { ApiError, savedToken, saveToken } from "../lib/api.js";
import { pageHeading } from "../lib/components.js";
import { h, setContent } from "../lib/dom.js";
import { errorText, requestSettlement } from "./settlement_api.js";

const SECTIONS = [
  ["To do", "settlement"], ["Statements", "settlement/statements"], ["Calls", "settlement?period=latest"], ["Disputes", "settlement/disputes"],
  ["Corrections", "settlement/corrections"], ["Rates", "settlement/rates"], ["Transit", "settlement/transit"],
];

const isAboutToken = (error) => error instanceof ApiError && [401, 403].includes(error.status);

/**
 * Return a view that asks the user to sign in, and then calls `show(page, route, signal)`. `route.session` has the token's
 * name and roles, and the name of this member. `section`: the link in SECTIONS that is marked.
 */
export function settlementPage(section, show) {
  return async function view(main, route, signal) {
    try {
      const session = await requestSettlement("/session", { signal });
      const page = h("div", { class: "settlement" });
      const title = await show(page, { ...route, session: { ...session, maySign: session.roles.includes("settle") } }, signal).catch((error) => {
        if (!(error instanceof ApiError) || isAboutToken(error) || error.status >= 500) throw error;
        setContent(page, pageHeading(section), h("p", { class: "banner warn", role: "alert" }, errorText(error)));
        return section;
      });
      signal.throwIfAborted();
      setContent(main, sectionBar(section, session), page);
      return title;
    } catch (error) {
      if (!isAboutToken(error)) throw error;
      signal.throwIfAborted();
      const problem = savedToken() ? errorText(error) : "";
      // The router shows the view again, and handles its errors and its title.
      setContent(main, pageHeading("Settlement"), signInForm(problem, () => dispatchEvent(new HashChangeEvent("hashchange"))));
      return "Sign in";
    }
  };
}

function sectionBar(section, { name, member_id: member, roles }) {
  const signOut = () => {
    saveToken("");
    // Loading the page again also discards the figures in its memory.
    location.reload();
  };
  return h("div", { class: "sections" },
    h("nav", { "aria-label": "Settlement" }, SECTIONS.map(([text, path]) => h("a", { href: `#/${path}`, "aria-current": text === section && "page" }, text))),
    h("p", { class: "account" }, h("span", null, "Signed in as ", h("strong", null, name), member ? ` for ${member}` : "", roles.includes("settle") ? "" : " (read-only)"),
      h("button", { type: "button", class: "plain", onclick: signOut }, "Sign out")));
}

function signInForm(problem, onSignIn) {
  const input = h("input", {
    name: "token", type: "password", placeholder: "lt_…", autocomplete: "off", required: true, "aria-invalid": problem ? "true" : null, "aria-describedby": "token-note",
  });
  const onsubmit = (event) => {
    event.preventDefault();
    saveToken(input.value.trim());
    onSignIn();
  };
  return h("form", { class: "panel own token", "aria-label": "Sign in", onsubmit },
    problem ? h("p", { class: "warn", role: "alert" }, problem) : h("p", null, "Settlement data is confidential. Sign in with your access token."),
    h("div", { class: "other" }, h("label", null, h("span", null, "Token with the role settle-read or settle"), input), h("button", { class: "primary" }, "Sign in")),
    h("p", { class: "note", id: "token-note" }, "The operator of this node issues tokens. You stay signed in until you sign out or close this tab."));
}
