// What all settlement pages share: signing in and out, and the links between them.

import { ApiError, serviceUrl } from "../lib/api.js";
import { pageHeading } from "../lib/components.js";
import { h, setContent } from "../lib/dom.js";
import { findTab, pageLinks, setSteps, settlementTabs, showPartnerTabs } from "../lib/navigation.js";
import { isAboutToken, showSignIn, signOut } from "../lib/sign_in.js";
import { errorText, requestSettlement } from "./settlement_api.js";

/**
 * Return a view that asks the user to sign in, and then calls `show(page, route, signal)`. `route.session` has the token's
 * name and roles, and the name of this member. `section`: the title of the page that is marked.
 */
export function settlementPage(section, show) {
  return async function view(main, route, signal) {
    showPartnerTabs(findTab(section)[0]);
    try {
      const session = await requestSettlement("/session", { signal });
      signal.throwIfAborted();
      setSteps(session.steps);
      const [tab, pages] = findTab(section);
      showPartnerTabs(tab);
      const page = h("div", { class: "settlement" });
      const title = await show(page, { ...route, session: { ...session, maySign: session.roles.includes("settle") } }, signal).catch((error) => {
        if (!(error instanceof ApiError) || isAboutToken(error) || error.status >= 500) throw error;
        setContent(page, pageHeading(section), h("p", { class: "banner warn", role: "alert" }, errorText(error)));
        return section;
      });
      signal.throwIfAborted();
      setContent(main, sectionBars(tab, pages.length > 1 ? h("nav", { "aria-label": `${tab} pages` }, pageLinks(pages, section)) : null, session), ownRecordsNote(session), page);
      return title;
    } catch (error) {
      if (!isAboutToken(error)) throw error;
      signal.throwIfAborted();
      showSignIn(main, "Settlement", error);
      return "Sign in";
    }
  };
}

const ownRecordsNote = ({ own_records: partner }) => (partner ? h("p", { class: "note" }, h("strong", null, "Based on our records alone. "),
  `${partner} has not confirmed these calls or amounts. `, h("a", { href: `../../#/rates?partner=${partner}` }, "Change the rates"),
  " · ", h("a", { href: "#/settlement/invoices" }, "Check an invoice"), " · ", h("a", { href: `../../#/account?partner=${partner}` }, "Balance and entries"),
  " · ", h("a", { href: `../../#/settings?partner=${partner}` }, "Partner settings")) : null);

/** In a carrier's service the tabs are in the header, so that one row is enough. */
function sectionBars(tab, pages, { name, member_id: member, roles }) {
  const account = h("p", { class: "account" }, h("span", null, "Signed in as ", h("strong", null, name), member ? ` for ${member}` : "", roles.includes("settle") ? "" : " (read-only)"),
    h("button", { type: "button", class: "plain", onclick: signOut }, "Sign out"));
  if (serviceUrl()) return h("div", { class: "sections" }, pages ?? h("span"), account);
  return [h("div", { class: "sections" }, h("nav", { "aria-label": "Settlement" }, pageLinks(settlementTabs(), tab)), account),
    pages && h("div", { class: "sections pages-row" }, pages)];
}
