// Connects the parts of the page: files, choices, the running check and its outcome.

import { Check, RequestError, UNUSED_MINUTES, hasToken, send, sendForJson, setToken } from "./api.js";
import { h, resumeFocus, setContent } from "./explorer/lib/dom.js";
import { fileBox, formatSize } from "./file_boxes.js";
import { findingPanels, sentenceList } from "./findings.js";
import { fileSection } from "./reading.js";

/** @param {string} id @returns {any} */
const element = (id) => document.getElementById(id);
const letter = element("package").elements;
const DOWNLOAD_MS = 60_000;

/** The server's limits and settings. */
let form;
/** @type {import("./api.js").Files} */
let files = {};
/** @type {import("./api.js").Choices} */
let choices = {};
/** @type {Check | null} */
let check = null;
/** @type {import("./findings.js").Outcome | null} */
let outcome = null;

/** @param {string} message Empty to hide it. @param {string} [heading] */
function showProblem(message, heading) {
  const banner = setContent(element("problem"), heading && h("h2", null, heading), h("p", null, message));
  banner.hidden = !message;
  if (message) banner.focus();
}

/** @type {import("./api.js").Progress} */
function showProgress(step, share) {
  const [panel, bar] = [element("progress"), element("progress").querySelector("progress")];
  if (panel.hidden) {
    panel.hidden = false;
    element("inputs").disabled = element("outcome").disabled = true;
    panel.scrollIntoView({ block: "nearest" });
  }
  if (element("step").textContent !== step) setContent(element("step"), step);
  if (share === undefined) bar.removeAttribute("value");
  else bar.value = share;
}

/**
 * Run an action, and show why it failed. Returns undefined then.
 * @template T @param {() => Promise<T>} action @returns {Promise<T | undefined>}
 */
async function attempt(action) {
  const [started, current] = [Date.now(), check];
  const focused = document.activeElement;
  const timer = setInterval(
    () => setContent(element("elapsed"), `${Math.round((Date.now() - started) / 1000)} s`),
    1000,
  );
  try {
    return await action();
  } catch (error) {
    if (error instanceof RequestError && error.status === 401) showSignIn("The access token is not valid.");
    else if (!current?.isClosed) showProblem(error instanceof Error ? error.message : String(error));
    return undefined;
  } finally {
    clearInterval(timer);
    if (check === current) hideProgress();
    resumeFocus(focused);
  }
}

function hideProgress() {
  setContent(element("elapsed"));
  element("progress").hidden = true;
  element("inputs").disabled = element("outcome").disabled = false;
}

/** @param {Blob} blob @param {string} name */
function download(blob, name) {
  const href = URL.createObjectURL(blob);
  h("a", { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), DOWNLOAD_MS);
}

/** @param {string} text @returns {string} Its first line, as part of a file name. */
function slug(text) {
  return (
    text
      .split("\n")[0]
      .toLowerCase()
      .match(/[\p{L}\p{N}]+/gu)
      ?.join("-")
      .slice(0, 60) ?? ""
  );
}

/** @param {boolean} isStale The findings are not those of the current choices. */
function markStale(isStale) {
  element("changed").hidden = !isStale;
  element("findings").classList.toggle("stale", isStale);
  element("findings").inert = element("download").disabled = isStale;
}

function showReading() {
  element("reading").hidden = !outcome;
  const shown = outcome;
  if (!shown) return;
  const settled = shown.findings?.settled ?? [];
  const sections = Object.entries(form.roles)
    .filter(([role]) => files[role]?.length)
    .map(([role, title]) => ({
      role,
      title,
      files: files[role],
      settings: form.settings.filter((setting) => setting.role === role),
    }));
  setContent(
    element("files"),
    sections.map((section) => fileSection(section, shown, choices, () => markStale(true))),
    settled.length > 0 && h("section", { class: "file" }, h("h3", null, "Assumptions"), sentenceList(settled)),
  );
}

/** @param {import("./findings.js").Outcome | null} next */
function showOutcome(next) {
  outcome = next;
  const findings = outcome?.findings;
  const loadCalls = (line, offset) => attempt(async () => (await currentCheck().ask("calls", { line, offset })).json());
  setContent(element("findings"), findings && findingPanels(findings, runCheck, loadCalls));
  element("package").hidden = !findings;
  element("package-details").hidden = !findings?.has_package;
  setContent(element("package-note"), findings?.package_note);
  letter.reference.placeholder = findings?.invoice_number ?? "";
  showReading();
  markStale(false);
  showProblem(outcome?.refusal ?? "", "The files could not be checked");
  element("verdict")?.focus({ preventScroll: true });
  element("verdict")?.scrollIntoView();
}

/** @param {import("./api.js").Choices} next */
async function runCheck(next) {
  choices = next;
  const running = currentCheck();
  showProblem("");
  if (outcome) markStale(true);
  const result = await attempt(() => running.run(choices));
  if (result) showOutcome(result);
}

const currentCheck = () => (check ??= new Check(files, showProgress));

function closeCheck() {
  check?.close();
  check = null;
  hideProgress();
}

/** Show which check the files allow, or which files are missing. */
function showReadiness() {
  const has = (role) => files[role]?.length > 0;
  const isComparison = has("theirs") && !has("invoice");
  const needed = { ours: "your calls", ...(!isComparison && { invoice: "an invoice", price: "a rate deck" }) };
  const missing = Object.keys(form.roles)
    .filter((role) => needed[role] && !has(role))
    .map((role) => needed[role]);
  const hint = isComparison && !has("price") ? "Without a rate deck, only calls and minutes are compared." : "";
  setContent(element("check"), isComparison ? "Compare calls" : "Check invoice");
  setContent(element("missing"), missing.length ? `Add ${new Intl.ListFormat("en-GB").format(missing)}.` : hint);
  element("check").disabled = missing.length > 0;
}

/** @param {string} role @param {File[]} list @returns {boolean} Whether the files are within the limits. */
function setFiles(role, list) {
  const all = Object.values({ ...files, [role]: list }).flat();
  const bytes = all.reduce((sum, file) => sum + file.size, 0);
  if (bytes > form.bytes_max) {
    showProblem(
      `These files total ${formatSize(bytes)}, but the limit is ${formatSize(form.bytes_max)}. ` +
        "Compress them as ZIP files, or export a shorter period.",
    );
    return false;
  }
  if (all.length > form.files_max) {
    showProblem(`A check can have at most ${form.files_max} files. Combine them in a ZIP file.`);
    return false;
  }
  files[role] = list;
  if (role === "invoice") {
    for (const name of ["period", "replaced_invoice", "added_invoice"]) delete choices[name];
    letter.reference.value = "";
  }
  closeCheck();
  showOutcome(null);
  showReadiness();
  return true;
}

function restart() {
  [files, choices] = [{}, {}];
  closeCheck();
  element("package").reset();
  element("profile-name").hidden = true;
  setContent(
    element("boxes"),
    Object.entries(form.roles).map(([role, title]) => fileBox(role, title, (list) => setFiles(role, list))),
  );
  showOutcome(null);
  showReadiness();
}

/** @param {File} file */
async function loadProfile(file) {
  if (file.size > form.profile_bytes_max) throw new Error(`${file.name} is too large to be a supplier profile.`);
  const profile = await sendForJson("POST", `api/profile/read?name=${encodeURIComponent(file.name)}`, file);
  choices = { ...profile.choices, ...(choices.period && { period: choices.period }) };
  for (const party of ["sender", "supplier"]) letter[party].value = profile.letter[party] ?? "";
  setContent(element("profile-name"), `Profile: ${file.name}`).hidden = false;
  showProblem("");
  showReading();
  markStale(Boolean(outcome));
}

async function saveProfile() {
  const parties = { sender: letter.sender.value, supplier: letter.supplier.value };
  const response = await send("POST", "api/profile/write", { choices, letter: parties });
  download(await response.blob(), `${slug(parties.supplier) || "supplier"}.toml`);
}

async function downloadPackage() {
  const details = Object.fromEntries(new FormData(element("package")));
  showProblem("");
  showProgress("Preparing the dispute package");
  const response = await currentCheck().ask("package", details);
  download(await response.blob(), `${["dispute", slug(String(details.reference))].filter(Boolean).join("-")}.zip`);
}

/** @param {string} [problem] */
function showSignIn(problem = "") {
  setToken("");
  element("sign-in").hidden = false;
  showProblem(problem);
  element("token").focus();
}

async function start() {
  const isFirst = !form;
  form = await sendForJson("GET", "api/form");
  element("sign-in").hidden = true;
  element("start").hidden = element("restart").hidden = false;
  setContent(
    element("limits"),
    `Up to ${form.files_max} files and ${formatSize(form.bytes_max)} per check. Call files and rate decks ` +
      "can be CSV or Excel, and can be compressed. The server deletes your files when you close this page or start again, " +
      `and after ${UNUSED_MINUTES} minutes without activity.`,
  );
  showProblem("");
  if (isFirst) restart();
}

/** @param {string} id @param {() => Promise<void>} action */
function onSubmit(id, action) {
  element(id).addEventListener("submit", (event) => {
    event.preventDefault();
    attempt(action);
  });
}

onSubmit("package", downloadPackage);
onSubmit("sign-in", async () => {
  // A header cannot hold other characters, and no token has them.
  setToken(
    element("token")
      .value.trim()
      .replace(/[^!-~]/g, "?"),
  );
  element("token").value = "";
  await start();
});
for (const id of ["check", "check-again"]) element(id).addEventListener("click", () => runCheck(choices));
element("cancel").addEventListener("click", () => {
  closeCheck();
  if (outcome) markStale(true);
});
element("restart").addEventListener("click", restart);
element("save-profile").addEventListener("click", () => attempt(saveProfile));
element("load-profile").addEventListener("click", () => element("profile-file").click());
element("profile-file").addEventListener("change", async ({ target }) => {
  if (target.files.length) await attempt(() => loadProfile(target.files[0]));
  target.value = "";
});
// A file that misses its box would otherwise replace the page.
for (const type of ["dragover", "drop"]) addEventListener(type, (event) => event.preventDefault());
addEventListener("pagehide", () => check?.release());

attempt(async () => {
  const { needs_token: needsToken } = await sendForJson("GET", "access");
  if (needsToken && !hasToken()) showSignIn();
  else await start();
});
