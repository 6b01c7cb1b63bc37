// Remembers scroll positions, so that Back returns to the same place on a page.

import { readStored, store } from "./api.js";

const STORAGE_KEY = "ledgerd-visits";
const POSITIONS_MAX = 50;

history.scrollRestoration = "manual";
let visits = new Map(JSON.parse(readStored("sessionStorage", STORAGE_KEY) || "[]"));
let currentVisit = null;
let isMoving = true;

function savePosition(place) {
  if (currentVisit === null) return;
  visits.delete(currentVisit);
  visits.set(currentVisit, place);
  visits = new Map([...visits].slice(-POSITIONS_MAX));
  store("sessionStorage", STORAGE_KEY, JSON.stringify([...visits]));
}

let y = scrollY;
addEventListener("scroll", () => {
  // While one view takes the place of another the browser scrolls by itself.
  if (!isMoving) y = scrollY;
}, { passive: true });
addEventListener("pagehide", () => savePosition({ y, href: null }));

/** Begin a visit to the current address; return the reader's earlier position there, null for a first visit. */
export function startVisit() {
  savePosition({ y, href: document.activeElement?.closest?.("main a")?.getAttribute("href") ?? null });
  isMoving = true;
  const known = history.state?.visit;
  currentVisit = known ?? `${Date.now()}-${Math.random()}`;
  if (known === undefined) history.replaceState({ visit: currentVisit }, "");
  return visits.get(currentVisit) ?? null;
}

/**
 * Restore the reader's position once the view is loaded; on a first visit, go to its heading. `mayFocus`: the user is
 * not typing.
 */
export function restorePosition(main, before, mayFocus) {
  scrollTo(0, before?.y ?? 0);
  y = scrollY;
  isMoving = false;
  if (!mayFocus) return;
  const links = before?.href ? [...main.querySelectorAll("a")] : [];
  const left = links.find((link) => link.getAttribute("href") === before.href) ?? main.querySelector("h1");
  left?.focus({ preventScroll: true });
}

/** Restore the position on the first view of a page, without moving the focus. */
export function restoreFirstPosition(before) {
  if (before) scrollTo(0, before.y);
  y = scrollY;
  isMoving = false;
}
