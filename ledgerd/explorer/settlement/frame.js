// What all settlement pages share: signing in and out, and the links between them.

import { ApiError, isNotConfigured, serviceUrl } from "../lib/api.js";
import { pageHeading } from "../lib/components.js";
import { h, setContent } from "../lib/dom.js";
import { findTab, pageLinks, setSteps, settlementTabs } from "../lib/navigation.js";
import { partnerHeader } from "../lib/partner_header.js";
import { knownService } from "../lib/service_menu.js";
import { isAboutToken, showSignIn } from "../lib/sign_in.js";
import { errorText, requestSettlement } from "./settlement_api.js";

/**
 * Return a view that asks the user to sign in, and then calls `show(page, route, signal)`. `route.session` has the token's
 * name and roles, and the name of this member. `route.onlyPartner` is set in a service, on a chain with one partner.
 * `section`: the title of the page that is marked.
 */
export function settlementPage(section, show) {
  return async function view(main, route, signal) {
    try {
      const session = await requestSettlement("/session", { signal });
      signal.throwIfAborted();
      setSteps(session.steps);
      const chain = serviceUrl() ? await readChain(signal) : null;
      const onlyPartner = chain?.partners.length === 1 ? chain.partners[0] : "";
      const named = chain?.partners.find((each) => each === (route.partner ?? route.query.partner));
      const header = chain
        ? partnerHeader(chain, onlyPartner || (named ?? ""), section)
        : sectionBars(section, session);
      const page = h("div", { class: "settlement" });
      const title = await show(
        page,
        { ...route, onlyPartner, session: { ...session, maySign: session.roles.includes("settle") } },
        signal,
      ).catch((error) => {
        if (!(error instanceof ApiError) || isAboutToken(error) || error.status >= 500) throw error;
        setContent(page, pageHeading(section), h("p", { class: "banner warn", role: "alert" }, errorText(error)));
        return section;
      });
      signal.throwIfAborted();
      setContent(main, header, page);
      return title;
    } catch (error) {
      signal.throwIfAborted();
      if (isNotConfigured(error)) return explainAbsence(main);
      if (!isAboutToken(error)) throw error;
      showSignIn(main, "Settlement", error);
      return "Sign in";
    }
  };
}

/** Answer a typed or bookmarked address on a node without settlement. Return the page's title. */
function explainAbsence(main) {
  setContent(
    main,
    pageHeading("Settlement"),
    h("p", null, "Settlement is not enabled on this node, so it has no statements, rates or disputes to show."),
    h("p", null, "Ask the node's operator where your settlement pages are, or to enable them here."),
  );
  return "Settlement";
}

async function readChain(signal) {
  const name = decodeURIComponent(location.pathname.split("/").at(-2) ?? "");
  const { status } = await knownService(signal);
  return status.chains.find((each) => each.name === name) ?? { name, partners: [] };
}

function sectionBars(section, { name, member_id: member, roles }) {
  const [tab, pages] = findTab(section);
  const account = h(
    "p",
    { class: "account" },
    h(
      "span",
      null,
      "Signed in as ",
      h("strong", null, name),
      member ? ` for ${member}` : "",
      roles.includes("settle") ? "" : " (read-only)",
    ),
  );
  return [
    h(
      "div",
      { class: "sections" },
      h("nav", { "aria-label": "Settlement" }, pageLinks(settlementTabs(), tab)),
      account,
    ),
    pages.length > 1 &&
      h("div", { class: "sections pages-row" }, h("nav", { "aria-label": `${tab} pages` }, pageLinks(pages, section))),
  ];
}
