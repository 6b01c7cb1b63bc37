// Starts and follows the closing that runs in the service.

import { fetchJson } from "../lib/api.js";
import { h } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { periodName } from "../settlement/settlement_api.js";

const PATH = "v1/books/closing-job";
const POLL_INTERVAL_MS = 500;
const CHECK_AGAIN = "Check all partners again to see which periods are still open.";

/** Return the running job, or else the last one; null if there is none. @param {AbortSignal} signal */
export const readJob = async (signal) => (await fetchJson(PATH, { signal })).job;

/** Return the last day of a closing during which the service stopped; null if there is none. @param {AbortSignal} signal */
export const readInterruptedDay = (signal) =>
  fetchJson(PATH, { signal }).then(
    (latest) => latest?.interrupted_last_day ?? null,
    () => null,
  );

/** @param {string} lastDay */
export const interruptionText = (lastDay) => `The closing up to ${periodName(lastDay)} was interrupted`;
export const AFTER_INTERRUPTION = "The service stopped meanwhile. Each period is either closed or still open.";

/** The request is completed even if the user leaves the page. @param {string} lastDay @param {string[]} partners */
export const startJob = (lastDay, partners) => fetchJson(PATH, { body: { last_day: lastDay, partners } });

/**
 * Show the progress of a job until it ends, and return its report.
 * @param {any} started
 * @param {HTMLElement} progress
 * @param {AbortSignal} signal
 */
export async function followJob(started, progress, signal) {
  let job = started;
  try {
    while (job.state === "running") {
      const total = job.partners.length;
      const step = job.is_awaiting_rates
        ? "Waiting until a backdated rate deck has been applied"
        : `Closing account ${Math.min(job.partners_done + 1, total)} of ${total}`;
      progress.textContent = `${step}. The closing continues if you leave this page.`;
      await new Promise((resolve) => {
        setTimeout(resolve, POLL_INTERVAL_MS);
      });
      job = await readJob(signal);
      if (job?.id !== started.id)
        throw new Error(`The service has restarted, or another closing has begun. ${CHECK_AGAIN}`);
    }
  } finally {
    progress.textContent = "";
  }
  if (job.state === "failed") throw new Error(`The closing failed: ${job.error}. ${CHECK_AGAIN}`);
  return job.report;
}

/** Return what a user who has left the page needs to know about a job; null if there is nothing. @param {any} job */
export function lastJobNote(job) {
  if (!job) return null;
  const name = `closing up to ${periodName(job.last_day)}`;
  if (job.state === "running")
    return h("p", { class: "banner warn" }, `${job.started_by} has started a ${name}, which is still running.`);
  if (job.state === "failed") return h("p", { class: "banner warn" }, `The last ${name} failed: ${job.error}.`);
  // A check does not show why a signature was refused.
  const blocked = job.report.periods.filter((row) => row.state === "blocked");
  if (!blocked.length) return null;
  return h(
    "details",
    { class: "note" },
    h("summary", null, `The last ${name} left ${f.plural(blocked.length, "period")} open`),
    h(
      "ul",
      null,
      blocked.map((row) =>
        h("li", null, `${displayName(row.partner)}, ${periodName(row.period)}: ${row.obstacles.join("; ")}.`),
      ),
    ),
  );
}
