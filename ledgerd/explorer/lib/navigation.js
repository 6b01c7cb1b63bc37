// The tabs of a partner's pages. Each tab has several pages, which a second row lists.

import { serviceUrl } from "./api.js";
import { h } from "./dom.js";

/** The settlement pages by tab, as [title, path, the step that the page is for]. A tab has its first page's title, and opens it. */
const SETTLEMENT_TABS = [
  [["To do", "settlement"]],
  [["Statements", "settlement/statements"], ["Supplier invoices", "settlement/invoices"]],
  [["Calls", "settlement?period=latest"], ...(serviceUrl() ? [] : [["Transit", "settlement/transit"]])],
  [["Disputes", "settlement/disputes", "dispute"], ["Corrections", "settlement/corrections"]],
  [["Agreements", "settlement/agreements"], ["Rates", "settlement/rates", "propose"], ["Trunks", "settlement/trunks"]],
];

/** Until a settlement page has asked the service, the chain's name tells. */
let steps = /\/chains\/[^/]+-own(-\d+)?\/$/.test(location.pathname) ? [] : ["approve", "dispute", "offer", "propose"];

/** Return whether this chain's accounts allow a step that needs the partner's response. */
export const allows = (step) => steps.includes(step);

export function setSteps(allowed) {
  steps = allowed;
}

const pagesByTab = () => SETTLEMENT_TABS.map((pages) => pages.filter(([, , step]) => !step || allows(step)))
  .map((pages) => /** @type {const} */ ([pages[0][0], pages]));

/** Return the title and the pages of the tab that has the page titled `section`. */
export const findTab = (section) => pagesByTab().find(([, pages]) => pages.some(([title]) => title === section)) ?? ["", []];

/** In a carrier's service, the pages of the Ledger tab, as [title, path, the view's group]. */
const LEDGER_PAGES = [
  ["Overview", "", "overview"], ["Records", "calls", "calls"], ["Quality", "quality", "quality"], ["Blocks", "blocks", "blocks"],
  ["Members", "members", "members"], ["Verify", "verify", "verify"],
];

/** Return links to pages, of which the one titled `current` is marked. */
export const pageLinks = (pages, current) => pages.map(([title, path]) => h("a", { href: `#/${path}`, "aria-current": title === current && "page" }, title));

export const settlementTabs = () => pagesByTab().map(([title, [[, path]]]) => [title, path]);

/** In a carrier's service, show the tabs of an analyst in the header, with `current` marked. */
export function showPartnerTabs(current) {
  const tabs = document.querySelector("nav.tabs");
  if (!serviceUrl() || !tabs) return;
  const links = pageLinks([...settlementTabs(), ["Ledger", ""]], "");
  // Replacing them would take the focus from the tab that was just chosen.
  if (tabs.textContent !== links.map((tab) => tab.textContent).join("")) tabs.replaceChildren(...links);
  tabs.classList.add("partner");
  for (const tab of tabs.children) tab.ariaCurrent = tab.textContent === current ? "page" : null;
}

/** In a carrier's service, show the pages of the Ledger tab, unless the view's `group` is settlement. */
export function showLedgerPages(group) {
  document.querySelector("#ledger-pages")?.remove();
  if (!serviceUrl()) return;
  showPartnerTabs(group === "settlement" ? "" : "Ledger");
  if (group === "settlement") return;
  const links = pageLinks(LEDGER_PAGES, LEDGER_PAGES.find((page) => page[2] === group)?.[0]);
  document.querySelector("main")?.before(h("div", { id: "ledger-pages", class: "wrap" }, h("div", { class: "sections" }, h("nav", { "aria-label": "Ledger" }, links))));
}
