// The menu of a carrier's service. It is the same on the service's own pages and on those of its chains.

import { fetchJson, serviceUrl } from "./api.js";
import { h, setContent } from "./dom.js";
import { signOut } from "./sign_in.js";

const MENU = [
  ["Partners", ""],
  ["Closing", "closing"],
  ["Traffic", "traffic"],
  ["Rates", "rates"],
  ["Payments", "payments"],
  ["Trunks", "trunks"],
  ["Import", "import"],
  ["Settings", "settings"],
];
/** The entry of each page that has none of its own, unless it is Partners. */
const ENTRIES = new Map([
  ["Reconciliation", "Closing"],
  ["One deck for many customers", "Rates"],
  ["Company details", "Settings"],
  ["Team", "Settings"],
  ["Exchange rates", "Settings"],
  ["Energy", "Settings"],
  ["Invite or join", "Settings"],
  ["Erasure", "Settings"],
  ["Ledger", "Settings"],
]);

/** @param {string} selector @returns {any} */
const element = (selector) => document.querySelector(selector);

/** Show the menu, with the entry for a page marked. @param {string} page its title */
export function showServiceMenu(page) {
  const current = MENU.some(([title]) => title === page) ? page : (ENTRIES.get(page) ?? "Partners");
  const menu = element("nav.tabs");
  // Replacing the links would take the focus from the one that was just chosen.
  if (menu.firstElementChild?.textContent !== MENU[0][0])
    setContent(
      menu,
      MENU.map(([title, path]) => h("a", { href: `${serviceUrl()}#/${path}` }, title)),
    );
  menu.classList.add("service");
  for (const link of menu.children) link.ariaCurrent = link.textContent === current ? "page" : null;
}

/** @type {Map<string, string>} */
let titles = new Map();

/** Return a partner's display name, as the service last reported it; without one, its short name. @param {string} partner */
export const displayName = (partner) => titles.get(partner) ?? partner;

/** Return the short name of the only partner that has a name, or a part of it; otherwise the text itself. @param {string} text */
export function partnerNamed(text) {
  if (!text || titles.has(text)) return text;
  const wanted = text.toLowerCase();
  const matching = (test) => [...titles].filter(([, title]) => test(title.toLowerCase())).map(([partner]) => partner);
  const exact = matching((title) => title === wanted);
  // A text that could be a short name may be that of a partner without a display name.
  const found = exact.length || /^[a-z0-9-]+$/.test(text) ? exact : matching((title) => title.includes(wanted));
  return found.length === 1 ? found[0] : text;
}

/** A word that may be a short name, and a full stop after it. It is not a number, a trunk's name, or part of a file name or address. */
const SHORT_NAME = /(?<![\p{L}\d_./@“'=-]|trunk )([\d-]*[a-z][a-z\d-]*)(?![\p{L}\d_/@-]|\.\w)(\.?)/gu;

/** Return a sentence with display names instead of partners' short names. Content that is not text is returned as it is. */
export function withDisplayNames(text, names = titles) {
  return typeof text !== "string"
    ? text
    : text.replace(SHORT_NAME, (whole, word, stop) => {
        const title = names.get(word);
        // The word may be part of a display name that the text already has.
        if (!title || (title.includes(word) && text.includes(title))) return whole;
        return title.endsWith(".") ? title : title + stop;
      });
}

/** Return the state of the service and its chains, and the user's name and roles, which are null unless signed in. */
export async function readService(signal) {
  const status = await fetchJson(`${serviceUrl()}v1/chains`, { signal });
  const user = await fetchJson(`${serviceUrl()}v1/session`, { signal });
  titles = new Map(status.chains.filter((chain) => chain.title).map((chain) => [chain.partners[0], chain.title]));
  return { status, session: user.name ? user : null };
}

/** Show who is signed in. @param {{status: any, session: any}} service */
export function showAccount({ status: { member }, session }) {
  setContent(
    element("#account"),
    h("span", null, session ? ["Signed in as ", h("strong", null, session.name), ` for ${member}`] : member),
    session && !session.is_single_sign_on
      ? h("button", { type: "button", class: "plain", onclick: signOut }, "Sign out")
      : null,
  );
}

/** @type {{status: any, session: any} | null} */
let known = null;

/** On a chain's page, return the service as it was when the page was loaded, and show who is signed in. */
export async function knownService(signal) {
  known ??= await readService(signal);
  showAccount(known);
  return known;
}

/** Give a chain's page the header of the service. Its search and state move to the pages of the ledger. */
export function adoptServiceHeader() {
  const tools = h("div", { class: "ledger-tools" }, element("#search"), element("#live"), element("#theme"));
  element("main").before(
    h(
      "div",
      { id: "ledger-pages", class: "wrap" },
      h("div", { class: "sections" }, h("nav", { "aria-label": "Ledger" }), tools),
    ),
  );
  element(".top .wrap").append(h("p", { id: "account" }));
  Object.assign(element(".brand"), { href: `${serviceUrl()}#/`, ariaLabel: null });
}
