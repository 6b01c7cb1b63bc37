// The start page of a carrier's service: all partners, and the trunks by which their calls are recognised.

import { mountImport } from "./intake/import.js";
import { ApiError, fetchJson, parseHash } from "./lib/api.js";
import { errorBanner, pageHeading } from "./lib/components.js";
import { h, setContent } from "./lib/dom.js";
import { isAboutToken, showSignIn, signOut } from "./lib/sign_in.js";
import { mountAccount } from "./money/account.js";
import { mountClosing } from "./money/closing.js";
import { mountPayments } from "./money/payments.js";
import { mountNumberRates } from "./rates/number_rates.js";
import { mountPartnerRates } from "./rates/partner_rates.js";
import { mountSellingDeck } from "./rates/selling_deck.js";
import { mountAddPartner } from "./settlement/add_partner.js";
import { mountErasure } from "./settlement/erasure.js";
import { mountInvitations } from "./settlement/invitations.js";
import { mountPartnerSettings } from "./settlement/partner_settings.js";
import { mountPartnerSheet } from "./settlement/partner_sheet.js";
import { mountPartners } from "./settlement/partners.js";
import { mountReconciliation } from "./settlement/reconciliation.js";
import { mountTrunks } from "./settlement/trunks.js";
import { mountTeam } from "./team/team.js";
import { mountEnergy } from "./traffic/energy.js";
import { mountExchangeRates } from "./traffic/exchange_rates.js";
import { mountTraffic } from "./traffic/traffic.js";

const RETRY_MS = 3_000;
const TITLES = new Map([["rates", "Rates"], ["payments", "Payments"], ["account", "Statement of account"], ["closing", "Close the period"], ["traffic", "Traffic"], ["transit", "Traffic"], ["exchange-rates", "Exchange rates"], ["energy", "Energy"], ["add-partner", "Add partner"], ["add-partners", "Add partners from a spreadsheet"], ["selling-deck", "One deck for many customers"], ["invite", "Invite or join"], ["trunks", "Trunks"], ["import", "Import"], ["reconciliation", "Reconciliation"], ["erasure", "Erasure"], ["team", "Team"], ["settings", "Partner settings"]]);

/** @param {string} selector @returns {any} */
const element = (selector) => document.querySelector(selector);
const main = element("main");
let requests = new AbortController();

/** Return the user's name and roles; null if nobody is signed in. */
const readSession = (signal) => fetchJson("v1/session", { signal }).then((user) => (user.name ? user : null));

function showAccount({ member, chains }, session) {
  setContent(element("#account"), h("span", null, session ? ["Signed in as ", h("strong", null, session.name), ` for ${member}`] : member),
    session && !session.is_single_sign_on ? h("button", { type: "button", class: "plain", onclick: signOut }, "Sign out") : null);
  const links = chains.filter((chain) => chain.state === "running" && !chain.view_of).map((chain) => h("a", { href: `chains/${chain.name}/` }, chain.name));
  setContent(element("#chains"), links.length ? ["Calls and blocks by chain: ", links.map((link, place) => [place ? " · " : "", link])] : null);
}

async function show() {
  requests.abort();
  const { signal } = requests = new AbortController();
  const title = TITLES.get(parseHash(location.hash).path) ?? "Partners";
  document.title = `${title} · ledgerd`;
  for (const tab of element("nav").children) tab.ariaCurrent = tab.textContent === title ? "page" : null;
  const page = h("div", { class: "settlement" });
  try {
    const status = await fetchJson("v1/chains", { signal });
    const session = await readSession(signal);
    const partners = [...new Set(status.chains.flatMap((chain) => chain.partners))];
    const shared = status.chains.flatMap((chain) => (chain.kind === "own" ? [] : chain.partners));
    const unshared = partners.filter((name) => !shared.includes(name));
    const mayEdit = session?.roles.includes("settle") ?? true;
    const { partner } = parseHash(location.hash).query;
    if (title === "Trunks") await mountTrunks(page, { path: "v1/trunks", own: status.member, partners, mayEdit, unshared });
    else if (title === "Payments") await mountPayments(page, { partner: partner ?? "", mayEdit }, signal);
    else if (title === "Statement of account") await mountAccount(page, { query: parseHash(location.hash).query, mayEdit }, signal);
    else if (title === "Close the period") mountClosing(page, { own: status.member, partners, chains: status.chains, mayEdit, gap: status.tasks.find((task) => task.kind === "restore")?.text }, signal);
    else if (title === "Invite or join") mountInvitations(page, mayEdit, signal);
    else if (title === "Reconciliation") await mountReconciliation(page, status, signal);
    else if (title === "Traffic") await mountTraffic(page, parseHash(location.hash).query, signal);
    else if (title === "Energy") await mountEnergy(page, { month: parseHash(location.hash).query.month, mayEdit });
    else if (title === "Exchange rates") await mountExchangeRates(page, { currency: parseHash(location.hash).query.currency, mayEdit });
    else if (partner && ["Rates", "Add partner"].includes(title)) await mountPartnerRates(page, { partner, mayEdit });
    else if (partner && title === "Partner settings") await mountPartnerSettings(page, { partner, mayEdit });
    else if (title === "Rates") mountNumberRates(page, status);
    else if (title === "Add partner") mountAddPartner(page);
    else if (title === "Add partners from a spreadsheet") mountPartnerSheet(page, mayEdit);
    else if (title === "One deck for many customers") await mountSellingDeck(page, status, mayEdit);
    else if (title === "Import") mountImport(page, { own: status.member, partners, mayEdit });
    else if (title === "Team") await mountTeam(page, session);
    else if (title === "Erasure") mountErasure(page, signal);
    else mountPartners(page, status, signal, mayEdit);
    signal.throwIfAborted();
    showAccount(status, session);
    setContent(main, page);
  } catch (error) {
    if (signal.aborted) return;
    if (isAboutToken(error)) showSignIn(main, "Sign in", error);
    else setContent(main, pageHeading(title), errorBanner(error));
    if (!(error instanceof ApiError) || error.status >= 500) setTimeout(() => signal.aborted || show(), RETRY_MS);
  }
}

// Sorting, grouping or filtering the traffic keeps its table in view.
addEventListener("hashchange", ({ oldURL, newURL }) => show().then(() =>
  main.querySelector("h1")?.focus({ preventScroll: [oldURL, newURL].every((address) => address.includes("#/traffic")) })));
show();
