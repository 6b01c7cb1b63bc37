// Sends requests to the node that served this page.

/** A node's answer with an error status; its problem document has the details. */
export class ApiError extends Error {
  constructor(status, document) {
    super(document?.detail || document?.title || `The node answered ${status}`);
    this.status = status;
    this.document = document ?? {};
  }
}

/** Return the node's answer at `path`; `options` are those of fetch. Throws Error if the node does not answer. */
export async function request(path, options = {}) {
  return fetch(path, { cache: "no-store", credentials: "omit", ...options }).catch((error) => {
    throw error.name === "AbortError" ? error : new Error("The node does not answer.");
  });
}

/**
 * Return the node's answer at `path`, as "v1/head". With a `body`, this posts it as JSON; a `token` authorises the request.
 * Throws ApiError for an error status, and Error if the node does not answer.
 */
export async function fetchAnswer(path, { signal, token, body } = {}) {
  const headers = { ...(token && { Authorization: `Bearer ${token}` }), ...(body && { "Content-Type": "application/json" }) };
  const response = await request(path, { signal, headers, ...(body && { method: "POST", body: JSON.stringify(body) }) });
  if (!response.ok) throw new ApiError(response.status, await response.json().catch(() => null));
  return response;
}

/** Return the JSON, the text, or the file (a blob) at `path`. Options and errors are those of fetchAnswer. */
export const fetchJson = async (path, options) => (await fetchAnswer(path, options)).json().catch(() => null);
export const fetchText = async (path, options) => (await fetchAnswer(path, options)).text();
export const fetchFile = async (path, options) => (await fetchAnswer(path, options)).blob();

const RETRY_MS = 5_000;

/**
 * Call `onEvent(name, data)` for each event, and `onState(isLive)` when the stream connects or disconnects. It is only
 * open while the page is visible, to save the node's resources.
 */
export function followEvents(onEvent, onState) {
  let source = null;
  let retry = 0;
  const stop = () => {
    clearTimeout(retry);
    source?.close();
    source = null;
  };
  const start = () => {
    stop();
    if (document.hidden) return;
    source = new EventSource("v1/events");
    source.onopen = () => onState(true);
    source.onerror = () => {
      onState(false);
      // Browsers reconnect by themselves after a lost connection, but not after an error status.
      if (source?.readyState === EventSource.CLOSED) retry = setTimeout(start, RETRY_MS);
    };
    for (const name of ["block", "final", "dropped", "fault"]) {
      source.addEventListener(name, (event) => onEvent(name, JSON.parse(event.data)));
    }
  };
  document.addEventListener("visibilitychange", () => (document.hidden ? stop() : start()));
  start();
}

const TOKEN_STORAGE_KEY = "ledgerd-token";

export const savedToken = () => readStored("sessionStorage", TOKEN_STORAGE_KEY);
export const saveToken = (token) => store("sessionStorage", TOKEN_STORAGE_KEY, token);

/** Return the text that the browser stores under a key, "" if there is none; `storage`: localStorage or sessionStorage. */
export function readStored(storage, key) {
  try {
    return globalThis[storage].getItem(key) ?? "";
  } catch {
    return "";
  }
}

/** Store a text under a key, unless the browser lets pages store nothing: then it is lost with the page. */
export function store(storage, key, text) {
  try {
    globalThis[storage].setItem(key, text);
  } catch {
    // Every page works without.
  }
}

/** Return {path, query} of a hash: "#/calls?carrier=alpha" is {path: "calls", query: {carrier: "alpha"}}. */
export function parseHash(hash) {
  const [path, ...rest] = hash.replace(/^#\/?/, "").split("?");
  return { path: decoded(path), query: Object.fromEntries(new URLSearchParams(rest.join("?"))) };
}

function decoded(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/** Return a URL query for these values, without empty ones; "" if there are none. */
export function queryString(query) {
  const given = Object.entries(query).filter(([, value]) => value !== "" && value !== null && value !== undefined);
  // Colons, slashes and commas are allowed in a query, and easier to read unescaped.
  const text = (value) => encodeURIComponent(value).replace(/%3A|%2F|%2C/g, decodeURIComponent);
  return given.length ? `?${given.map(([name, value]) => `${name}=${text(value)}`).join("&")}` : "";
}

/** Return the address of a view. */
export const viewUrl = (path, query = {}) => `#/${path}${queryString(query)}`;
