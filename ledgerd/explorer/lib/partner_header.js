// The name and the tabs above every page of one partner in a carrier's service. A tab may have several pages.

import { queryString, serviceUrl } from "./api.js";
import { h } from "./dom.js";
import { displayName } from "./service_menu.js";

/**
 * Return the tabs as [title, pages], and each page as [title, URL].
 * @param {any} chain as in the response to v1/chains
 * @param {string} partner empty on a shared chain, until one of its partners is chosen
 */
function tabsOf(chain, partner) {
  const isOwn = chain.kind === "own";
  const onChain = (path) => `${serviceUrl() ? "" : `chains/${chain.name}/`}#/${path}`;
  const inService = (path) => `${serviceUrl()}#/${path}${queryString({ partner })}`;
  const inTraffic = (role) => `${serviceUrl()}#/traffic${queryString({ view: "calls", [role]: partner, partner })}`;
  const attempts = partner
    ? [
        ["Incoming attempts", inTraffic("customer")],
        ["Outgoing attempts", inTraffic("supplier")],
      ]
    : [];
  /** @type {[string, string[][]][]} */
  const tabs = [
    ["Overview", [["To do", onChain("settlement")]]],
    [
      "Balance",
      partner
        ? [
            ["Statement of account", inService("account")],
            ["Payments", inService("payments")],
          ]
        : [],
    ],
    [
      "Statements",
      [
        ["Statements", onChain("settlement/statements")],
        ["Supplier invoices", onChain("settlement/invoices")],
      ],
    ],
    [
      "Calls",
      [["Calls", onChain("settlement?period=latest")], ...attempts, ["Corrections", onChain("settlement/corrections")]],
    ],
    ["Disputes", isOwn ? [] : [["Disputes", onChain("settlement/disputes")]]],
    ["Rates", [["Rates", isOwn ? inService("rates") : onChain("settlement/rates")]]],
    ["Trunks", [["Trunks", inService("trunks")]]],
    [
      "Terms",
      [
        ...(isOwn ? [["Terms", inService("settings")]] : []),
        ["Agreements", onChain("settlement/agreements")],
        ...(partner ? [["Company details", inService("details")]] : []),
      ],
    ],
  ];
  return tabs.filter(([, pages]) => pages.length);
}

/**
 * Return the header, with the page titled `current` marked.
 * @param {any} chain @param {string} partner @param {string} current
 */
export function partnerHeader(chain, partner, current) {
  const tabs = tabsOf(chain, partner);
  const [tab, pages] = tabs.find(([, own]) => own.some(([title]) => title === current)) ?? ["", []];
  const links = (entries, marked) =>
    entries.map(([title, href]) => h("a", { href, "aria-current": title === marked && "page" }, title));
  return h(
    "header",
    { class: "partner-header" },
    h(
      "p",
      { class: "partner-name" },
      h("strong", null, chain.title || displayName(partner) || chain.name),
      chain.kind === "own"
        ? [
            " ",
            h(
              "span",
              { class: "tag", title: "The partner has not confirmed these calls or amounts." },
              "without ledgerd",
            ),
          ]
        : null,
    ),
    h(
      "div",
      { class: "sections" },
      h(
        "nav",
        { "aria-label": "Partner" },
        links(
          tabs.map(([title, [[, href]]]) => [title, href]),
          tab,
        ),
      ),
    ),
    pages.length > 1
      ? h("div", { class: "sections pages-row" }, h("nav", { "aria-label": `${tab} pages` }, links(pages, current)))
      : null,
  );
}

/**
 * Return the chain whose pages belong to a partner's, if one is running.
 * @param {any[]} chains @param {string} partner @param {boolean} prefersOwn for a partner that has begun to run ledgerd
 */
export function chainOf(chains, partner, prefersOwn) {
  const running = chains.filter((chain) => chain.state === "running" && chain.partners.includes(partner));
  return running.find((chain) => (chain.kind === "own") === prefersOwn) ?? running[0];
}
