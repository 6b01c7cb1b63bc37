// The files on the Import page, each with the service's latest report on it.

import { progressBar, uploadedFile } from "../lib/uploads.js";
import { errorText } from "../settlement/settlement_api.js";

/**
 * @typedef {object} CallFile
 * @property {string} name
 * @property {ReturnType<typeof uploadedFile>} upload
 * @property {any} report Null until the file has been read.
 * @property {any} request The one that the report answers.
 * @property {string} error Why the last request failed.
 * @property {boolean} isOutdated The settings have changed since the report.
 */

/** The exports of one switch may overlap by this much at their edges. */
const EDGE_MS = 3_600_000;

/** @param {File} file @returns {CallFile} */
export const callFile = (file) => ({
  name: file.name,
  upload: uploadedFile(file),
  report: null,
  request: null,
  error: "",
  isOutdated: false,
});

/** @param {CallFile} file */
export const isImported = ({ report }) => Boolean(report?.is_imported);
/** @param {CallFile} file */
export const isCurrent = ({ report, error, isOutdated }) => Boolean(report) && !error && !isOutdated;
/** @param {CallFile} file */
export const hasQuestions = (file) => isCurrent(file) && !file.report.refusal && file.report.questions.length > 0;
/** @param {CallFile} file */
export const isSettled = (file) => isCurrent(file) && !file.report.refusal && !file.report.questions.length;
/** @param {CallFile} file */
export const isReady = (file) => isSettled(file) && !isImported(file) && file.report.calls + file.report.parts > 0;

/** Preview or import a file. A failure is kept with the file, so that it does not stop the others. */
export async function readFile(/** @type {CallFile} */ file, request, show) {
  try {
    file.report = await file.upload.run("import", request, show);
    Object.assign(file, { request, error: "", isOutdated: false });
    if (isImported(file)) await file.upload.remove();
  } catch (error) {
    file.error = errorText(error);
  }
}

/** Import a file as it was previewed. If it had no profile then, it must not get the one that another file has saved since. */
export const importFile = (/** @type {CallFile} */ file, show) =>
  readFile(
    file,
    { ...file.request, is_preview: false, ...(file.report.source.is_known ? {} : { saved_profile: "replace" }) },
    show,
  );

/** Return the function that shows in a form how far one of some files has been read. */
export function showProgress(form, file, files) {
  const show = progressBar(form);
  const place =
    files.length > 1 ? `Keep this page open. File ${files.indexOf(file) + 1} of ${files.length}, ${file.name}: ` : "";
  return ({ step, percent }) => show({ step: place + step, percent });
}

/** Return the groups of files that can share their settings: they have the same columns, and got the same saved settings. */
export function groupAlike(/** @type {CallFile[]} */ files) {
  const keyOf = ({ report }, index) =>
    report?.source.layout ? JSON.stringify([report.source.layout, report.choices]) : index;
  return [...Map.groupBy(files, keyOf).values()];
}

/** Return two files that cover the same hours, as those of two switches or partners do; empty if there are none. */
export function findParallel(/** @type {CallFile[]} */ files) {
  const sorted = files.toSorted((a, b) => a.report.first_ms - b.report.first_ms);
  const overlapMs = (earlier, later) => Math.min(earlier.report.last_ms, later.report.last_ms) - later.report.first_ms;
  for (const [index, later] of sorted.entries()) {
    const earlier = sorted
      .slice(0, index)
      .find((file) => overlapMs(file, later) > Math.min(EDGE_MS, (later.report.last_ms - later.report.first_ms) / 2));
    if (earlier) return [earlier, later];
  }
  return [];
}
