// Uploads a large file to a carrier's service, and follows the jobs on it with a progress bar.

import { ApiError, authorisation, fetchJson, queryString, savedToken, serviceUrl } from "./api.js";
import { h, setContent } from "./dom.js";

const RETRY_MS = 2_000;
const POLL_TIMEOUT_MS = 60_000;
const GATEWAY_ERRORS = [502, 504];

/** @typedef {(progress: {step: string, percent: number | null}) => void} ShowProgress */

/**
 * Put a progress bar into the status area of a form, and return the function that updates it.
 * @param {HTMLElement} form
 * @returns {ShowProgress}
 */
export function progressBar(form) {
  const [label, bar] = [h("span"), h("progress", { max: 100 })];
  setContent(form.querySelector("[data-status]"), h("label", { class: "job-progress" }, label, bar));
  return ({ step, percent }) => {
    if (label.textContent !== `${step}…`) label.textContent = `${step}…`;
    if (percent === null) bar.removeAttribute("value");
    else bar.setAttribute("value", String(percent));
  };
}

/**
 * Upload a file, and return its URL. Unlike fetch, XMLHttpRequest reports how much it has sent.
 * @param {File} file
 * @param {ShowProgress} show
 * @returns {Promise<string>}
 */
const send = (file, show) =>
  new Promise((resolve, reject) => {
    const [request, path] = [new XMLHttpRequest(), `${serviceUrl()}v1/uploads`];
    request.open("POST", path + queryString({ name: file.name }));
    request.responseType = "json";
    request.setRequestHeader("X-Requested-With", "ledgerd");
    request.setRequestHeader("Content-Type", "application/octet-stream");
    if (savedToken()) request.setRequestHeader("Authorization", authorisation(savedToken()));
    request.upload.onprogress = ({ loaded, total }) => show({ step: "Uploading", percent: (100 * loaded) / total });
    request.onload = () =>
      request.status === 200
        ? resolve(`${path}/${request.response.id}`)
        : reject(new ApiError(request.status, request.response));
    request.onerror = () => reject(new Error("The upload was interrupted."));
    request.send(file);
  });

/**
 * Return the state of a job. The job runs on in the service while the network is down, so this waits for its return.
 * @param {string} url @param {ShowProgress} show
 */
async function readJob(url, show) {
  for (;;) {
    // A response that is cut off is null.
    const state = await fetchJson(url, { signal: AbortSignal.timeout(POLL_TIMEOUT_MS) }).catch((error) =>
      error instanceof ApiError && !GATEWAY_ERRORS.includes(error.status) ? Promise.reject(error) : null,
    );
    if (state) return state;
    show({ step: "Waiting for the connection", percent: null });
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}

/**
 * Return a file on which jobs can run. It is uploaded for the first job, and again if the service has deleted it.
 * @param {File} file
 */
export function uploadedFile(file) {
  let url = "";
  /** @type {(job: string, body: object, show: ShowProgress) => Promise<any>} */
  const run = async (job, body, show) => {
    let state =
      url &&
      (await fetchJson(`${url}/${job}`, { body }).catch((error) =>
        error.status === 404 ? null : Promise.reject(error),
      ));
    if (!state) {
      url = await send(file, show);
      state = await fetchJson(`${url}/${job}`, { body });
    }
    while (state.progress) {
      show(state.progress);
      state = await readJob(url, show);
    }
    if (state.error) throw new Error(state.error);
    return state.result;
  };
  // If this fails, the file expires by itself.
  const remove = () => url && fetchJson(url, { method: "DELETE" }).catch(() => null);
  return { run, remove };
}

/**
 * Call `onFiles` with the files that are dropped on a form, or chosen in its file field.
 * @param {HTMLElement} form
 * @param {(files: File[]) => void} onFiles
 */
export function acceptFiles(form, onFiles) {
  const input = /** @type {HTMLInputElement} */ (form.querySelector("input[type=file]"));
  input.addEventListener("change", () => {
    const files = [...(input.files ?? [])];
    input.value = "";
    if (files.length) onFiles(files);
  });
  form.addEventListener("dragover", (event) => event.preventDefault());
  form.addEventListener("drop", (event) => {
    event.preventDefault();
    onFiles([...(event.dataTransfer?.files ?? [])]);
  });
}
