// Keeps the shown view up to date, and knows the time of its data.
//
// A view registers a function that loads and draws its data. It runs soon after each block, and at intervals, because
// approvals reach a node without a block, and periods such as "the last hour" move. A hidden page requests nothing.

const AFTER_BLOCK_MS = 1_000;
const INTERVAL_MS = 5_000;
/** A view pauses for this many times as long as it took to load, so that an open page cannot keep the node busy. */
const PAUSE_FACTOR = 10;
const PAUSE_MS_MAX = 10_000;

/** @typedef {{load: () => Promise<unknown>, signal: AbortSignal, pauseUntilMs: number, isLoading: boolean}} LiveView */

/** @type {LiveView | null} */
let view = null;
/** @type {number | null} */
let shownMs = null;
let timer = 0;
let dueMs = Infinity;
let hasMissedBlock = false;
/** @type {(error: any) => void} */
let onRefresh = () => {};

/** Return when the shown data was requested; null if the view has none. */
export const dataTimeMs = () => shownMs;

/** @param {number | null} ms */
export function setDataTime(ms) {
  shownMs = ms;
}

/** Return whether the shown view updates itself. */
export const isKeptFresh = () => Boolean(view && !view.signal.aborted);

/** Call `listener` after each refresh, with its error or null. @param {(error: any) => void} listener */
export function followRefreshes(listener) {
  onRefresh = listener;
  document.addEventListener("visibilitychange", refresh);
}

/**
 * Call `load` whenever the view's data may have changed, until `signal` is aborted. It returns false if it has left the
 * view as it was.
 * @param {AbortSignal} signal @param {() => Promise<unknown>} load
 */
export function keepFresh(signal, load) {
  if (signal.aborted) return;
  view = { load, signal, pauseUntilMs: 0, isLoading: false };
  cancelTimer();
  schedule(hasMissedBlock ? AFTER_BLOCK_MS : INTERVAL_MS);
}

/** Refresh the view soon, because the chain has changed. */
export function refreshSoon() {
  // A request that is under way may have been answered before this change.
  hasMissedBlock = true;
  if (isKeptFresh()) schedule(AFTER_BLOCK_MS);
}

function cancelTimer() {
  clearTimeout(timer);
  dueMs = Infinity;
}

/** @param {number} delayMs */
function schedule(delayMs) {
  const atMs = Math.max(performance.now() + delayMs, view?.pauseUntilMs ?? 0);
  if (atMs >= dueMs) return;
  clearTimeout(timer);
  dueMs = atMs;
  timer = setTimeout(refresh, atMs - performance.now());
}

async function refresh() {
  const current = view;
  cancelTimer();
  if (!current || current.signal.aborted || current.isLoading || document.hidden) return;
  const requestedMs = Date.now();
  const startMs = performance.now();
  current.isLoading = true;
  hasMissedBlock = false;
  /** @type {unknown} */
  let failure = null;
  const outcome = await current.load().catch((error) => {
    failure = error;
    return false;
  });
  current.isLoading = false;
  if (current.signal.aborted) return;
  if (outcome !== false) shownMs = requestedMs;
  current.pauseUntilMs = performance.now() + Math.min(PAUSE_MS_MAX, PAUSE_FACTOR * (performance.now() - startMs));
  cancelTimer();
  schedule(hasMissedBlock ? AFTER_BLOCK_MS : INTERVAL_MS);
  onRefresh(failure);
}
