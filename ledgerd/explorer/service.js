// The pages of a carrier's service that do not belong to one chain.

import { mountImport } from "./intake/import.js";
import { mountRejectedRows } from "./intake/rejected_rows.js";
import { ApiError, parseHash } from "./lib/api.js";
import { errorBanner, pageHeading } from "./lib/components.js";
import { h, setContent } from "./lib/dom.js";
import { rereadChosenFiles } from "./lib/file_inputs.js";
import { chainOf, partnerHeader } from "./lib/partner_header.js";
import { readService, showAccount, showServiceMenu } from "./lib/service_menu.js";
import { isAboutToken, showSignIn, watchSignIn } from "./lib/sign_in.js";
import { mountAccount } from "./money/account.js";
import { mountClosing } from "./money/closing.js";
import { mountCompanyDetails } from "./money/company_details.js";
import { mountPayments } from "./money/payments.js";
import { mountNumberRates } from "./rates/number_rates.js";
import { mountPartnerRates } from "./rates/partner_rates.js";
import { mountSellingDeck } from "./rates/selling_deck.js";
import { mountAddPartner } from "./settlement/add_partner.js";
import { mountErasure } from "./settlement/erasure.js";
import { readOnlyNote } from "./settlement/forms.js";
import { mountInvitations } from "./settlement/invitations.js";
import { mountPartnerSettings } from "./settlement/partner_settings.js";
import { mountPartnerSheet } from "./settlement/partner_sheet.js";
import { mountPartners } from "./settlement/partners.js";
import { listing, section } from "./settlement/parts.js";
import { mountReconciliation } from "./settlement/reconciliation.js";
import { mountTrunks } from "./settlement/trunks.js";
import { mountSettings } from "./team/settings.js";
import { mountTeam } from "./team/team.js";
import { mountEnergy } from "./traffic/energy.js";
import { mountExchangeRates } from "./traffic/exchange_rates.js";
import { mountTraffic } from "./traffic/traffic.js";

const RETRY_MS = 3_000;
const TITLES = new Map([
  ["rates", "Rates"],
  ["payments", "Payments"],
  ["account", "Statement of account"],
  ["closing", "Closing"],
  ["traffic", "Traffic"],
  ["exchange-rates", "Exchange rates"],
  ["energy", "Energy"],
  ["add-partner", "Add partner"],
  ["add-partners", "Add partners from a spreadsheet"],
  ["selling-deck", "One deck for many customers"],
  ["invite", "Invite or join"],
  ["trunks", "Trunks"],
  ["import", "Import"],
  ["rejected", "Rejected rows"],
  ["reconciliation", "Reconciliation"],
  ["erasure", "Erasure"],
  ["team", "Team"],
  ["settings", "Terms"],
  ["details", "Company details"],
  ["ledger", "Ledger"],
]);
/** The pages that are among a partner's if the address names one. */
const PARTNER_PAGES = ["Statement of account", "Payments", "Rates", "Trunks", "Terms", "Company details", "Traffic"];
const KINDS = {
  own: "Your calls with all partners that do not run ledgerd",
  private: "Private chain",
  shared: "Shared chain",
};

/** @type {any} */
const main = document.querySelector("main");
let requests = new AbortController();

/** List the chains, or open the only one. */
function mountLedger(page, { chains }) {
  const running = chains.filter((chain) => chain.state === "running" && !chain.view_of);
  if (running.length === 1) location.replace(`chains/${running[0].name}/`);
  setContent(
    page,
    pageHeading("Ledger"),
    section(
      "Chains",
      null,
      listing(
        "Chains",
        [["Chain"], ["Kind", "long"], ["Partners", "long"]],
        running.map((chain) => [
          h("a", { href: `chains/${chain.name}/` }, chain.name),
          KINDS[chain.kind],
          chain.partners.join(", "),
        ]),
        "The first chain is created when you add a partner.",
      ),
    ),
  );
}

async function show() {
  requests.abort();
  const { signal } = (requests = new AbortController());
  const { path, query } = parseHash(location.hash);
  const { partner } = query;
  const title = path === "settings" && !partner ? "Settings" : (TITLES.get(path) ?? "Partners");
  const isOfPartner = Boolean(partner) && PARTNER_PAGES.includes(title);
  document.title = `${title} · ledgerd`;
  showServiceMenu(isOfPartner ? "Partners" : title);
  const page = h("div", { class: "settlement" });
  try {
    const { status, session } = await readService(signal);
    const partners = [...new Set(status.chains.flatMap((chain) => chain.partners))];
    const shared = status.chains.flatMap((chain) => (chain.kind === "own" ? [] : chain.partners));
    const unshared = partners.filter((name) => !shared.includes(name));
    const mayEdit = session?.roles.includes("settle") ?? true;
    if (title === "Trunks")
      await mountTrunks(page, { path: "v1/trunks", own: status.member, partners, mayEdit, unshared, query });
    else if (title === "Payments") await mountPayments(page, { partner: partner ?? "", mayEdit }, signal);
    else if (title === "Statement of account") await mountAccount(page, { query, mayEdit }, signal);
    else if (title === "Closing")
      mountClosing(
        page,
        {
          own: status.member,
          partners,
          chains: status.chains,
          mayEdit,
          lastDay: query.until,
          gap: status.tasks.find((task) => task.kind === "restore")?.text,
        },
        signal,
      );
    else if (title === "Invite or join") mountInvitations(page, mayEdit, signal);
    else if (title === "Reconciliation") await mountReconciliation(page, status, signal);
    else if (title === "Traffic") await mountTraffic(page, query, signal);
    else if (title === "Energy") await mountEnergy(page, { month: query.month, mayEdit });
    else if (title === "Exchange rates") await mountExchangeRates(page, { currency: query.currency, mayEdit });
    else if (partner && ["Rates", "Add partner"].includes(title)) await mountPartnerRates(page, { partner, mayEdit });
    else if (partner && title === "Terms") await mountPartnerSettings(page, { partner, mayEdit });
    else if (title === "Company details") await mountCompanyDetails(page, { own: status.member, partner, mayEdit });
    else if (title === "Rates") mountNumberRates(page, status);
    else if (title === "Add partner" && !mayEdit) setContent(page, pageHeading(title), readOnlyNote());
    else if (title === "Add partner") mountAddPartner(page);
    else if (title === "Add partners from a spreadsheet") mountPartnerSheet(page, mayEdit);
    else if (title === "One deck for many customers") await mountSellingDeck(page, status, mayEdit);
    else if (title === "Import") mountImport(page, { own: status.member, partners, mayEdit });
    else if (title === "Rejected rows")
      await mountRejectedRows(page, { query, mayRead: session?.roles.includes("private") ?? true });
    else if (title === "Settings") mountSettings(page);
    else if (title === "Team") await mountTeam(page, session);
    else if (title === "Erasure") mountErasure(page, signal);
    else if (title === "Ledger") mountLedger(page, status);
    else mountPartners(page, status, signal, mayEdit);
    signal.throwIfAborted();
    showAccount({ status, session });
    const chain = isOfPartner && chainOf(status.chains, partner, ["Rates", "Terms"].includes(title));
    setContent(
      main,
      chain
        ? partnerHeader(
            chain,
            partner,
            title === "Traffic" ? `${query.customer ? "Incoming" : "Outgoing"} attempts` : title,
          )
        : null,
      page,
    );
  } catch (error) {
    if (signal.aborted) return;
    if (isAboutToken(error)) showSignIn(main, "Sign in", error);
    else setContent(main, pageHeading(title), errorBanner(error));
    if (!(error instanceof ApiError) || error.status >= 500) setTimeout(() => signal.aborted || show(), RETRY_MS);
  }
}

rereadChosenFiles();
watchSignIn((error) => {
  requests.abort();
  showSignIn(main, "Sign in", error);
});
// Sorting, grouping or filtering the traffic keeps its table in view.
addEventListener("hashchange", ({ oldURL, newURL }) =>
  show().then(() =>
    main
      .querySelector("h1")
      ?.focus({ preventScroll: [oldURL, newURL].every((address) => address.includes("#/traffic")) }),
  ),
);
show();
