// The explorer's main module: shows the view that the part of the address after "#" names.

import { ApiError, fetchJson, followEvents, isNotConfigured, parseHash, readStored, savedToken, serviceUrl, store } from "./lib/api.js";
import { errorBanner, pageHeading } from "./lib/components.js";
import { h, setContent } from "./lib/dom.js";
import { rereadChosenFiles } from "./lib/file_inputs.js";
import * as f from "./lib/format.js";
import { loadModule } from "./lib/modules.js";
import { dataTimeMs, followRefreshes, isKeptFresh, keepFresh, refreshSoon, setDataTime } from "./lib/refresh.js";
import { showLedgerPages } from "./lib/navigation.js";
import { adoptServiceHeader, knownService, showServiceMenu } from "./lib/service_menu.js";
import { watchNodeStatus } from "./chain/node_status.js";
import { showOverview } from "./chain/overview.js";
import { showVoteNotice } from "./chain/vote_notice.js";
import { restoreFirstPosition, restorePosition, startVisit } from "./lib/scroll_positions.js";
import { authoriseApiLinks, isAboutToken, showSignIn, signOut, watchSignIn } from "./lib/sign_in.js";
import { isPersonalData, REFUSAL_TEXT, SEARCH_HINT } from "./chain/search_privacy.js";
import { showBlock, showBlocks, showKey, showMember, showSearch, showTransaction } from "./chain/chain_views.js";

const RETRY_MS = 3_000;
const ANNOUNCEMENT_INTERVAL_MS = 15_000;
const THEME_STORAGE_KEY = "ledgerd-theme";

/** Return a view whose module is loaded when the view is first opened, so that the overview appears sooner. */
const lazyView = (file, name) => async (place, found, signal) => {
  const views = await loadModule(file);
  // The user may have opened another view meanwhile.
  signal.throwIfAborted();
  return views[name](place, found, signal);
};

/** Return a view that consists of one component, which is loaded from its own module. */
const componentView = (name, file, mount) => async (place) => {
  const box = h("div", { class: "panel" });
  setContent(place, pageHeading(name), box);
  await (await loadModule(file))[mount](box);
  return name;
};

/** Show what needs action; with a period, a partner or a filter in the address, the calls. */
function showSettlement(place, found, signal) {
  const view = Object.keys(found.query).length ? lazyView("./settlement/settlement.js", "showSettlement") : lazyView("./settlement/todo.js", "showToDo");
  return view(place, found, signal);
}

/** The tabs whose views show data of the chain, with its time. */
const DATED_TABS = ["overview", "calls", "pairs", "quality", "energy", "blocks", "governance"];

const ROUTES = [
  [/^$/, (place, _, signal) => showOverview(place, { announce, voteNotice }, signal), "overview"],
  [/^calls$/, lazyView("./calls/call_list.js", "showCalls"), "calls"],
  [/^own$/, lazyView("./calls/own_calls.js", "showOwn"), "calls"],
  [/^pairs$/, lazyView("./calls/pairs.js", "showPairs"), "pairs"],
  [/^pairs\/(?<member>[a-z0-9-]+)$/, lazyView("./calls/pairs.js", "showPairedCalls"), "pairs"],
  [/^quality$/, lazyView("./calls/quality.js", "showQuality"), "quality"],
  [/^energy$/, lazyView("./calls/energy.js", "showEnergy"), "energy"],
  [/^compare\/(?<tx>[0-9a-f]{64})\/(?<index>\d+)(?:\/(?<otherTx>[0-9a-f]{64})\/(?<otherIndex>\d+))?$/, lazyView("./calls/compare.js", "showComparison"), "calls"],
  [/^settlement$/, showSettlement, "settlement"],
  [/^settlement\/statements$/, lazyView("./settlement/statements.js", "showStatements"), "settlement"],
  [/^settlement\/statement\/(?<partner>[a-z0-9-]+)\/(?<period>\d[\dHW.-]+)$/, lazyView("./settlement/review.js", "showReview"), "settlement"],
  [/^settlement\/invoices$/, lazyView("./settlement/invoices.js", "showInvoices"), "settlement"],
  [/^settlement\/unpriced$/, lazyView("./settlement/statements.js", "showUnpriced"), "settlement"],
  [/^settlement\/disputes$/, lazyView("./settlement/disputes.js", "showDisputes"), "settlement"],
  [/^settlement\/corrections$/, lazyView("./settlement/corrections.js", "showCorrections"), "settlement"],
  [/^settlement\/correction\/(?<id>[0-9a-f]{64})$/, lazyView("./settlement/corrections.js", "showCorrection"), "settlement"],
  [/^settlement\/note\/(?<id>[0-9a-f]{64})$/, lazyView("./settlement/corrections.js", "showNote"), "settlement"],
  [/^settlement\/agreements$/, lazyView("./settlement/agreements.js", "showAgreements"), "settlement"],
  [/^settlement\/offer\/(?<partner>[a-z0-9-]+)\/(?<id>[0-9a-f]{64})$/, lazyView("./settlement/offer.js", "showOffer"), "settlement"],
  [/^settlement\/trunks$/, lazyView("./settlement/trunks.js", "showTrunks"), "settlement"],
  [/^settlement\/rates$/, lazyView("./settlement/rates.js", "showRates"), "settlement"],
  [/^settlement\/rates\/(?<id>[0-9a-f]{64})$/, lazyView("./settlement/rates.js", "showRateNotice"), "settlement"],
  [/^settlement\/transit$/, lazyView("./settlement/transit.js", "showTransit"), "settlement"],
  [/^settlement\/open$/, lazyView("./settlement/dispute_form.js", "showDisputeForm"), "settlement"],
  [/^settlement\/dispute\/(?<id>[0-9a-f]{64})$/, lazyView("./settlement/disputes.js", "showDispute"), "settlement"],
  [/^settlement\/call\/(?<tx>[0-9a-f]{64})\/(?<index>\d+)$/, lazyView("./settlement/settlement_call.js", "showSettledCall"), "settlement"],
  [/^blocks(?:\/(?<before>\d+))?$/, showBlocks, "blocks"],
  [/^block\/(?<block>\w+)(?:\/(?<from>\d+))?$/, showBlock, "blocks"],
  [/^tx\/(?<tx>[0-9a-f]{64})$/, showTransaction, "blocks"],
  [/^record\/(?<tx>[0-9a-f]{64})\/(?<index>\d+)$/, lazyView("./calls/record.js", "showRecord"), "calls"],
  [/^(?:governance|members)$/, lazyView("./chain/governance.js", "showGovernance"), "governance"],
  [/^level$/, lazyView("./chain/level_causes.js", "showLevelCauses"), "governance"],
  [/^matches$/, lazyView("./chain/rule_matches.js", "showMatches"), "governance"],
  [/^member\/(?<member>.+)$/, showMember, "governance"],
  [/^key\/(?<key>[0-9a-f]{40})$/, showKey, "governance"],
  [/^search\/(?<text>.+)$/, showSearch, ""],
  [/^verify$/, componentView("Verify a receipt", "./chain/proof.js", "mountProof"), "verify"],
  [/^call$/, componentView("My call", "./phone/my_call.js", "mountCall"), "call"],
  [/^phone(?:\/.*)?$/, componentView("Phone", "./phone/phone.js", "mountPhone"), ""],
  [/^number$/, componentView("My number", "./phone/my_number.js", "mountNumber"), ""],
];

const main = document.getElementById("main");
const live = document.getElementById("live");
const voteNotice = document.getElementById("votes");
const spoken = document.getElementById("spoken");
const asOf = document.getElementById("as-of");
/** Aborts the requests of the shown view when another one is opened. */
let viewRequests = null;
let retryTimer = 0;
let announcedMs = 0;

/** Have screen readers say a text, at intervals: a message for each block would leave no time for anything else. */
function announce(text) {
  if (Date.now() - announcedMs < ANNOUNCEMENT_INTERVAL_MS) return;
  announcedMs = Date.now();
  spoken.textContent = text;
}

/** The text last submitted in the search field. */
let searched = "";

/** Show the view for the current address. `visit`: the user navigated there, so focus and scroll position are set. */
async function show(visit) {
  viewRequests?.abort();
  const mine = viewRequests = new AbortController();
  clearTimeout(retryTimer);
  const requestedMs = Date.now();
  const { path, query } = parseHash(location.hash);
  const route = ROUTES.map(([pattern, view, tab]) => [path.match(pattern), view, tab]).find(([match]) => match);
  markTab(route ? route[2] : "");
  main.setAttribute("aria-busy", "true");
  setContent(voteNotice);
  let name = "Not found";
  let hasData = false;
  try {
    if (route) name = await route[1](main, { ...route[0].groups, query }, mine.signal);
    else setContent(main, pageHeading("Not found"), h("p", null, "This page does not exist."));
    hasData = DATED_TABS.includes(route?.[2]) && path !== "own";
    if (!isKeptFresh() && main.querySelector("[data-unsettled]")) keepFresh(mine.signal, reloadView);
    // The ledger may be public while the service's own routes need a token.
    if (serviceUrl() && name !== "Sign in") knownService(mine.signal).catch(() => {});
    else if (path === "settlement" && name !== "Sign in") followVotes(mine.signal);
  } catch (error) {
    if (mine.signal.aborted) return;
    name = "Error";
    if (!(error instanceof ApiError) || error.status >= 500) retryTimer = setTimeout(() => show(null), RETRY_MS);
    if (isAboutToken(error)) showSignIn(main, name = "Sign in", error);
    else if (isNotConfigured(error)) setContent(main, pageHeading(name = "Not available"), errorBanner(error));
    else setContent(main, pageHeading(error instanceof ApiError && error.status === 404 ? "Not found" : "Error"), errorBanner(error, error instanceof ApiError ? error.document.hint : "Retrying automatically."));
  }
  if (mine.signal.aborted) return;
  main.removeAttribute("aria-busy");
  setDataTime(hasData ? requestedMs : null);
  showFreshness(null);
  showTitle(name);
  if (visit) {
    // Somebody who is typing the next search keeps the focus in the search field.
    const field = document.getElementById("q");
    const isTyping = document.activeElement === field && field.value.trim() !== searched;
    restorePosition(main, visit.before, !isTyping);
  }
}

function showTitle(name) {
  document.title = serviceUrl() ? `${name} · ledgerd` : name === "Overview" ? "ledgerd explorer" : `${name} · ledgerd explorer`;
}

/** Mark the tab of the shown view in the navigation. */
function markTab(tab) {
  if (serviceUrl()) {
    showServiceMenu(tab === "settlement" ? "Partners" : "Ledger");
    showLedgerPages(tab);
    return;
  }
  for (const anchor of document.querySelectorAll("nav.tabs a")) {
    if (anchor.dataset.tab === tab) anchor.setAttribute("aria-current", "page");
    else anchor.removeAttribute("aria-current");
  }
}

/** Keep the notice of votes up to date above a view that stays as it is. */
function followVotes(signal) {
  const load = async () => {
    const governance = await fetchJson("v1/governance", { signal }).catch(() => null);
    if (governance) showVoteNotice(voteNotice, governance);
    return false;
  };
  load();
  keepFresh(signal, load);
}

/** Load a view again that shows something which is not final yet, unless the focus is on something in it. */
async function reloadView() {
  const at = document.activeElement;
  if (!isStreamOpen || (at !== main && main.contains(at) && at.tagName !== "H1")) return false;
  await show(null);
  if (at.tagName === "H1") main.querySelector("h1")?.focus({ preventScroll: true });
  return true;
}

/** null until the stream of events has connected or failed. */
let isStreamOpen = null;
let hasRefreshFailed = false;
let isFaulty = false;
let isStreamRefused = false;

/** Show whether the page receives events and data, and whether the node has a fault. */
function showLive() {
  if (isStreamOpen === null) return;
  // The connection is not at fault if the token is.
  live.hidden = isStreamRefused;
  const isLive = isStreamOpen && !hasRefreshFailed;
  live.className = isLive && !isFaulty ? "live on" : "live off";
  live.textContent = !isLive ? "not connected" : isFaulty ? "fault" : "live";
}

/** Show the time of the view's data. `error`: why its last refresh failed, or null. */
function showFreshness(error) {
  hasRefreshFailed = Boolean(error);
  showLive();
  asOf.hidden = dataTimeMs() === null;
  asOf.querySelector("span").textContent = asOf.hidden ? "" : `Data as of ${f.utcShort(dataTimeMs())} UTC`;
  asOf.querySelector("button").hidden = isKeptFresh();
}

/** A service's pages have this button beside the user's name. */
function setUpSignOutButton() {
  const button = document.getElementById("sign-out");
  const showButton = () => {
    button.hidden = Boolean(serviceUrl()) || !savedToken();
  };
  button.addEventListener("click", signOut);
  addEventListener("tokenchange", showButton);
  showButton();
}

function setUpThemeButton() {
  const dark = matchMedia("(prefers-color-scheme: dark)");
  const button = document.getElementById("theme");
  const set = (name) => {
    document.documentElement.dataset.theme = name;
    button.setAttribute("aria-pressed", String(name === "dark"));
  };
  let kept = readStored("localStorage", THEME_STORAGE_KEY);
  set(kept || (dark.matches ? "dark" : "light"));
  dark.addEventListener("change", () => kept || set(dark.matches ? "dark" : "light"));
  button.addEventListener("click", () => {
    kept = document.documentElement.dataset.theme === "dark" ? "light" : "dark";
    set(kept);
    store("localStorage", THEME_STORAGE_KEY, kept);
  });
}

function setUpSearchField() {
  const form = document.getElementById("search");
  const field = form.elements.q;
  const refused = document.getElementById("q-refused");
  const refuse = (isRefused) => {
    setContent(refused, isRefused ? [`${REFUSAL_TEXT} ${SEARCH_HINT} `, h("a", { href: "#/own" }, "Find your own calls by number")] : null);
    if (isRefused) field.setAttribute("aria-invalid", "true");
    else field.removeAttribute("aria-invalid");
  };
  field.addEventListener("input", () => refuse(false));
  addEventListener("hashchange", () => refuse(false));
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    const text = field.value.trim();
    if (!text) return;
    searched = text;
    // If the node does not answer, the search view shows that error.
    const isRefused = await isPersonalData(text).catch(() => false);
    if (field.value.trim() !== text) return;
    refuse(isRefused);
    // A refused text is not put into the address, so that the browser's history does not keep it either.
    if (isRefused) field.focus();
    else location.hash = `#/search/${encodeURIComponent(text)}`;
  });
  addEventListener("keydown", (event) => {
    if (event.key !== "/" || event.ctrlKey || event.metaKey || event.altKey) return;
    if (event.target.closest("input, textarea, select, [contenteditable]")) return;
    event.preventDefault();
    field.focus();
  });
}

if (serviceUrl()) adoptServiceHeader();
setUpThemeButton();
setUpSearchField();
setUpSignOutButton();
authoriseApiLinks();
rereadChosenFiles();
asOf.querySelector("button").addEventListener("click", () => show(null));
document.getElementById("skip").addEventListener("click", (event) => {
  // The part behind "#" says which view is shown: it must not change.
  event.preventDefault();
  main.focus();
});
addEventListener("hashchange", () => show({ before: startVisit() }));
followRefreshes((error) => (isAboutToken(error) ? show(null) : showFreshness(error)));
const firstPosition = startVisit();
show(null).then(() => restoreFirstPosition(firstPosition));
const checkNodeStatus = watchNodeStatus(document.getElementById("standing"), (isFault) => {
  isFaulty = isFault;
  showLive();
});
watchSignIn((error) => {
  // These views work without a token, and may have a call.
  if (/^(verify|call|phone|number)(\/|$)/.test(parseHash(location.hash).path)) return;
  viewRequests.abort();
  main.removeAttribute("aria-busy");
  setDataTime(null);
  showFreshness(null);
  showSignIn(main, "Sign in", error);
  showTitle("Sign in");
});
followEvents(refreshSoon, (isOpen, error) => {
  isStreamRefused = isAboutToken(error);
  // When the stream first connects, the view and the status have just been requested.
  const isFirst = isStreamOpen === null;
  if (!isFirst && isOpen !== isStreamOpen) checkNodeStatus();
  if (!isFirst && isOpen) refreshSoon();
  isStreamOpen = isOpen;
  showLive();
});
