// Forms that make the settlement service sign something.

import { fetchJson, isServed, serviceUrl } from "../lib/api.js";
import { field } from "../lib/components.js";
import { zoneSelect } from "../lib/controls.js";
import { h, resumeFocus, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { problemText } from "../lib/problems.js";
import { displayName } from "../lib/service_menu.js";
import { tokenWith } from "../lib/sign_in.js";
import { errorText, periodName, requestSettlement } from "./settlement_api.js";

/** Duration of a request that waits for a result: proxies may close longer ones after a minute. */
const WAIT_S = 30;
/** After this time, a form no longer promises a few seconds. */
const USUAL_MS = 12_000;
const DELAYED = "This is taking longer than usual.";
const STALLED =
  "The chain is not confirming steps, probably because the partner is offline. This step completes if the chain " +
  "resumes before the step expires. You can leave this page, and check later.";
let pendingSteps = 0;
export const UPLOAD_BYTES_MAX = 16 * 1024 * 1024;

export const textInput = (name, attributes) => h("input", { name, autocomplete: "off", ...attributes });
export const commentField = (label = "Comment for the partner", attributes = {}) =>
  field(label, h("textarea", { name: "words", rows: 2, maxlength: 500, ...attributes }));
export const options = (pairs, value) =>
  pairs.map(([key, words]) => h("option", { value: key, selected: key === value }, words));
export const select = (name, pairs, value) => h("select", { name }, options(pairs, value));
export const statusArea = () => h("div", { "data-status": true, role: "status" });
export const showProblem = (form, text) =>
  setContent(form.querySelector("[data-status]"), h("p", { class: "banner warn", role: "alert" }, text));
export const readOnlyNote = () =>
  h("p", { class: "panel empty-note" }, `Your token is read-only. Making changes requires ${tokenWith("settle")}.`);

/** Return a form that calls `onSubmit(values, form)`. */
export function signingForm(label, onSubmit, ...content) {
  const onsubmit = (event) => {
    event.preventDefault();
    onSubmit(Object.fromEntries(new FormData(form)), form);
  };
  const form = h(
    "form",
    { class: "panel own", "aria-label": label, onsubmit },
    h("h2", null, label),
    ...content,
    statusArea(),
  );
  return form;
}

/** Return the names of the latest months; by default, of those whose calls can be imported. */
export function lastMonths(length = 13) {
  const now = new Date();
  return Array.from({ length }, (_, back) =>
    f.utcDay(Date.UTC(now.getUTCFullYear(), now.getUTCMonth() - back)).slice(0, 7),
  );
}

/** Return fields for a partner and one of the periods of its account. */
export function partnerAndPeriodFields(accounts, chosen) {
  const partner = select(
    "partner",
    accounts.map((account) => [account.partner, displayName(account.partner)]),
    chosen.partner,
  );
  const period = h("select", { name: "period", required: true });
  const fill = () => {
    const known = accounts.find((account) => account.partner === partner.value).periods.map((row) => row.period);
    const periods = new Set([...known, ...(chosen.periods ?? []), ...(chosen.period ? [chosen.period] : [])]);
    setContent(
      period,
      options(
        [...periods].map((name) => [name, periodName(name)]),
        chosen.period,
      ),
    );
  };
  partner.addEventListener("change", fill);
  fill();
  return [field("Partner", partner), field("Period", period)];
}

/** Return the field for a setting of the file reader. */
export function controlField({ field: name, label, kind, values, example }, value) {
  if (name.endsWith("timezone")) return field(label, zoneSelect(name, { value, blank: "Automatic" }));
  return field(
    label,
    kind === "select"
      ? select(name, [["", "Automatic"], ...values], value)
      : h("input", {
          name,
          placeholder: example,
          value: [value ?? []].flat().join(", "),
          ...(kind === "seconds" ? { type: "number", min: 0, step: "any" } : {}),
        }),
  );
}

/** An empty control clears the saved choice, and leaves it to the server. */
export function controlValue({ kind }, text) {
  if (!text) return null;
  if (kind === "select") return text;
  return kind === "seconds"
    ? Number(text)
    : text
        .split(",")
        .map((each) => each.trim())
        .filter(Boolean);
}

/** Return a chosen file as the API takes it. */
export async function readUpload(file) {
  if (file.size > UPLOAD_BYTES_MAX)
    throw new Error(
      `The file is larger than ${UPLOAD_BYTES_MAX >> 20} MiB. Compress ` + "it or split it into smaller files.",
    );
  const address = await new Promise((resolve, reject) => {
    const reader = Object.assign(new FileReader(), {
      onload: () => resolve(reader.result),
      onerror: () => reject(reader.error),
    });
    reader.readAsDataURL(file);
  });
  return { name: file.name, data: address.slice(address.indexOf(",") + 1) };
}

/** Have the service sign a step, and return its result once it is final. */
export async function submitStep(path, body, request = requestSettlement) {
  pendingSteps++;
  try {
    let answer = await request(`${path}?wait=${WAIT_S}`, { body });
    while (answer.task_id) answer = await request(`/tasks/${answer.task_id}?wait=${WAIT_S}`);
    return answer;
  } finally {
    pendingSteps--;
  }
}

/** Submit `body` (or a promise of it) for a form, and call `done` with the result. Errors appear in the form. */
export const submitForm = (form, path, body, done) =>
  runForm(form, async () => done(await submitStep(path, await body)));

/** Show an error in a form. If it is about one of the form's fields, name that by its label and highlight it. */
function showError(form, error) {
  const controlOf = (name) => form.querySelector(`[name="${CSS.escape(name)}"]`);
  // A remark in brackets is not part of the field's name.
  const labelOf = (name) => controlOf(name)?.closest("label")?.querySelector("span")?.textContent.split(" (")[0];
  const problem = error.document ?? {};
  showProblem(form, errorText(problem.summary ? { message: problemText(problem, labelOf), document: problem } : error));
  const control = problem.field && controlOf(problem.field);
  if (!control) return;
  control.setAttribute("aria-invalid", "true");
  control.closest("details")?.setAttribute("open", "");
  control.focus({ preventScroll: true });
}

/** Run `action` with the buttons of a form disabled. Errors appear in the form. */
export async function runForm(form, action) {
  const status = form.querySelector("[data-status]");
  const focused = document.activeElement;
  const buttons = [...form.querySelectorAll("button:enabled")];
  for (const button of buttons) button.disabled = true;
  for (const control of form.querySelectorAll("[aria-invalid]")) control.removeAttribute("aria-invalid");
  setContent(status, h("p", { class: "soft" }, "Working… This takes a few seconds."));
  const promise = status.firstChild;
  const timer = setInterval(async () => {
    // The service's own pages belong to no chain, and have no status.
    const isChainPage = Boolean(serviceUrl()) || !isServed();
    const { sync } = pendingSteps && isChainPage ? await fetchJson("v1/status").catch(() => ({})) : {};
    promise.textContent = `Still working… ${["alone", "stalled"].includes(sync?.state) ? STALLED : DELAYED}`;
  }, USUAL_MS);
  try {
    await action();
    setContent(status);
  } catch (error) {
    showError(form, error);
  } finally {
    clearInterval(timer);
    for (const button of buttons) button.disabled = false;
    resumeFocus(focused);
  }
}
