// The links to the pages that are rarely needed.

import { pageHeading } from "../lib/components.js";
import { h, link, setContent } from "../lib/dom.js";

const PAGES = [
  ["details", "Company details", "Your name, address and bank details on statements"],
  ["team", "Team", "Your colleagues' access, and who changed what"],
  ["exchange-rates", "Exchange rates", "For margins across currencies"],
  ["energy", "Energy", "Your servers' country, meter readings and the monthly report"],
  ["invite", "Invite or join", "Start a private chain with a partner that runs ledgerd"],
  ["erasure", "Erasure", "Erase a telephone number on request"],
  ["ledger", "Ledger", "The chains, with their records and blocks"],
];

/** @param {HTMLElement} page */
export function mountSettings(page) {
  setContent(
    page,
    pageHeading("Settings"),
    h(
      "section",
      { class: "panel" },
      h(
        "dl",
        { class: "facts" },
        PAGES.map(([path, title, purpose]) => h("div", null, h("dt", null, link(path, title)), h("dd", null, purpose))),
      ),
    ),
  );
}
