// Requests to the server. It keeps a check's files only while this page needs them.

const POLL_MS = 250;
const HEARTBEAT_MS = 30_000;
export const UNUSED_MINUTES = 30;
const TOKEN_KEY = "ledger-settle-token";
const UNREACHABLE = "The server cannot be reached. Check that it is still running, and try again.";

/** @typedef {Record<string, File[]>} Files By role. */
/** @typedef {Record<string, any>} Choices How to read the files; a missing field is left to the server. */
/** @typedef {(step: string, share?: number) => void} Progress */

export class RequestError extends Error {
  /** @param {string} message @param {number} status 0 if there was no response */
  constructor(message, status) {
    super(message);
    this.status = status;
  }
}

/** @param {string} token Kept until the tab is closed. */
export function setToken(token) {
  sessionStorage.setItem(TOKEN_KEY, token);
}

/** @returns {boolean} */
export function hasToken() {
  return Boolean(sessionStorage.getItem(TOKEN_KEY));
}

/** @returns {Record<string, string>} */
function accessHeaders() {
  const token = sessionStorage.getItem(TOKEN_KEY);
  return { "X-Requested-With": "ledger-settle", ...(token && { Authorization: `Bearer ${token}` }) };
}

/** @param {string} body @param {number} status @returns {RequestError} */
function errorFrom(body, status) {
  try {
    return new RequestError(JSON.parse(body).detail.replace(/\.?$/, "."), status);
  } catch {
    return new RequestError(`The server refused the request (HTTP ${status}).`, status);
  }
}

/**
 * Send a request with a profile's file, or with any other body as JSON.
 * @param {string} method @param {string} path @param {object} [body]
 * @returns {Promise<Response>}
 */
export async function send(method, path, body) {
  const isFile = body instanceof File;
  const response = await fetch(path, {
    method,
    headers: { ...accessHeaders(), "Content-Type": isFile ? "application/toml" : "application/json" },
    body: isFile ? body : JSON.stringify(body),
    keepalive: method === "DELETE",
  }).catch(() => {
    throw new RequestError(UNREACHABLE, 0);
  });
  if (!response.ok) throw errorFrom(await response.text(), response.status);
  return response;
}

/** @param {string} method @param {string} path @param {object} [body] @returns {Promise<any>} */
export async function sendForJson(method, path, body) {
  return (await send(method, path, body)).json();
}

/**
 * Upload a file. Unlike fetch, XMLHttpRequest reports how much has been sent.
 * @param {string} path @param {File} file @param {(bytes: number) => void} onSent @param {AbortSignal} signal
 * @returns {Promise<void>}
 */
function upload(path, file, onSent, signal) {
  return new Promise((resolve, reject) => {
    const request = new XMLHttpRequest();
    request.open("POST", `${path}?name=${encodeURIComponent(file.name)}`);
    for (const [name, value] of Object.entries(accessHeaders())) request.setRequestHeader(name, value);
    request.upload.onprogress = (event) => onSent(event.loaded);
    request.onload = () => (request.status < 300 ? resolve() : reject(errorFrom(request.responseText, request.status)));
    request.onerror = () =>
      reject(
        new RequestError(
          `${file.name} could not be uploaded. If it has changed since you added it, remove it and add it again.`,
          0,
        ),
      );
    request.onabort = () => reject(signal.reason);
    signal.addEventListener("abort", () => request.abort());
    request.send(file);
  });
}

/** A set of files on the server. If the server has deleted them, they are uploaded again. */
export class Check {
  #files;
  #onProgress;
  #path = "";
  #choices = {};
  #closed = new AbortController();
  #usedAt = Date.now();
  #heartbeat = setInterval(() => this.#keepOrRelease(), HEARTBEAT_MS);

  /** @param {Files} files @param {Progress} onProgress */
  constructor(files, onProgress) {
    this.#files = Object.entries(files).flatMap(([role, list]) => list.map((file) => ({ role, file })));
    this.#onProgress = (step, share) => {
      this.#usedAt = Date.now();
      if (!this.isClosed) onProgress(step, share);
    };
  }

  /** @param {Choices} choices @returns {Promise<import("./findings.js").Outcome>} */
  async run(choices) {
    this.#choices = structuredClone(choices);
    this.#onProgress("Starting the check");
    const start = () => send("POST", `${this.#path}/run`, this.#choices);
    if (!this.#path) await this.#upload();
    await this.#retryIfExpired(start, () => this.#upload());
    for (;;) {
      await new Promise((resolve) => setTimeout(resolve, POLL_MS));
      this.#closed.signal.throwIfAborted();
      const { step, outcome } = await sendForJson("GET", this.#path);
      this.#closed.signal.throwIfAborted();
      if (!step) return outcome;
      this.#onProgress(step);
    }
  }

  /** @param {"calls" | "package"} what @param {object} body @returns {Promise<Response>} */
  ask(what, body) {
    this.#usedAt = Date.now();
    return this.#retryIfExpired(
      () => send("POST", `${this.#path}/${what}`, body),
      async () => {
        this.release();
        const { refusal } = await this.run(this.#choices);
        if (refusal) throw new RequestError(refusal, 0);
      },
    );
  }

  /** Have the server delete the files. */
  release() {
    // If this request is lost, the check expires.
    if (this.#path) send("DELETE", this.#path).catch(() => {});
    this.#path = "";
  }

  /** Cancel whatever is in progress, and have the server delete the files. */
  close() {
    this.#closed.abort();
    clearInterval(this.#heartbeat);
    this.release();
  }

  /** @returns {boolean} */
  get isClosed() {
    return this.#closed.signal.aborted;
  }

  /** The server deletes a check whose page has gone silent, as after a crash of the browser. */
  #keepOrRelease() {
    if (Date.now() - this.#usedAt > UNUSED_MINUTES * 60_000) this.release();
    else if (this.#path) send("POST", `${this.#path}/keep`).catch(() => {});
  }

  /** @param {() => Promise<Response>} request @param {() => Promise<void>} restore */
  async #retryIfExpired(request, restore) {
    try {
      if (this.#path) return await request();
    } catch (error) {
      if (!(error instanceof RequestError) || error.status !== 404) throw error;
    }
    await restore();
    return request();
  }

  async #upload() {
    const { signal } = this.#closed;
    const total = this.#files.reduce((sum, { file }) => sum + file.size, 1);
    let sent = 0;
    signal.throwIfAborted();
    this.#path = `api/checks/${(await sendForJson("POST", "api/checks")).id}`;
    try {
      for (const { role, file } of this.#files) {
        signal.throwIfAborted();
        const onSent = (bytes) => this.#onProgress(`Uploading ${file.name}`, (sent + bytes) / total);
        await upload(`${this.#path}/files/${role}`, file, onSent, signal);
        sent += file.size;
      }
    } catch (error) {
      this.release();
      throw error;
    }
  }
}
