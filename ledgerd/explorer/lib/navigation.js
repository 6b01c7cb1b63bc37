// The tabs of the settlement pages on a node that runs on its own, and the pages of the ledger in a carrier's service.

import { serviceUrl } from "./api.js";
import { h, update } from "./dom.js";

/** The settlement pages by tab, as [title, path, the step that the page is for]. A tab has its first page's title, and opens it. */
const SETTLEMENT_TABS = [
  [["To do", "settlement"]],
  [
    ["Statements", "settlement/statements"],
    ["Supplier invoices", "settlement/invoices"],
  ],
  [
    ["Calls", "settlement?period=latest"],
    ["Transit", "settlement/transit"],
  ],
  [
    ["Disputes", "settlement/disputes", "dispute"],
    ["Corrections", "settlement/corrections"],
  ],
  [
    ["Agreements", "settlement/agreements"],
    ["Rates", "settlement/rates", "propose"],
    ["Trunks", "settlement/trunks"],
  ],
];

/** @type {string[]} */
let steps = ["approve", "dispute", "offer", "propose"];

/** Return whether this chain's accounts allow a step that needs the partner's response. */
export const allows = (step) => steps.includes(step);

export function setSteps(allowed) {
  steps = allowed;
}

const pagesByTab = () =>
  SETTLEMENT_TABS.map((pages) => pages.filter(([, , step]) => !step || allows(step))).map(
    (pages) => /** @type {const} */ ([pages[0][0], pages]),
  );

/** Return the title and the pages of the tab that has the page titled `section`. */
export const findTab = (section) =>
  pagesByTab().find(([, pages]) => pages.some(([title]) => title === section)) ?? ["", []];

/** In a carrier's service, the pages of the Ledger entry, as [title, path, the view's group]. */
const LEDGER_PAGES = [
  ["Overview", "", "overview"],
  ["Records", "calls", "calls"],
  ["Quality", "quality", "quality"],
  ["Energy", "energy", "energy"],
  ["Blocks", "blocks", "blocks"],
  ["Governance", "governance", "governance"],
  ["Verify", "verify", "verify"],
];

/** Return links to pages, of which the one titled `current` is marked. */
export const pageLinks = (pages, current) =>
  pages.map(([title, path]) => h("a", { href: `#/${path}`, "aria-current": title === current && "page" }, title));

export const settlementTabs = () => pagesByTab().map(([title, [[, path]]]) => [title, path]);

/** In a carrier's service, show the pages, search and footer of the ledger, unless the view's `group` is settlement. */
export function showLedgerPages(group) {
  if (!serviceUrl()) return;
  for (const part of document.querySelectorAll("#ledger-pages, footer"))
    part.toggleAttribute("hidden", group === "settlement");
  update(
    document.querySelector("#ledger-pages nav"),
    pageLinks(LEDGER_PAGES, LEDGER_PAGES.find((page) => page[2] === group)?.[0]),
  );
}
