// Sends requests to the node that served this page.

import { problemHint, problemText } from "./problems.js";

/** Return in plain words why a token was refused; "" for any other problem. */
function tokenProblem(status, document) {
  if (![401, 403].includes(status) || document?.field !== "Authorization") return "";
  const text = document.detail ?? "";
  const role = /expected:? role ([\w-]+)/.exec(text)?.[1];
  if (role) return `This token does not have the ${role} role. Ask your operator for one that does.`;
  if (text.includes("has expired")) return "This token has expired. Ask your operator for a new one.";
  if (/invalid (token|header format)/.test(text)) return "This token is not valid here. Check that you copied all of it, or ask your operator for a new one.";
  return text.includes("a token is required") ? "A token is required. You can get one from your operator." : "";
}

/** A node's answer with an error status; its problem document has the details. */
export class ApiError extends Error {
  constructor(status, document) {
    super(tokenProblem(status, document) || (document && problemText(document)) || document?.title || `The node returned HTTP status ${status}`);
    this.status = status;
    this.document = { ...document, ...(document?.hint_parts && { hint: problemHint(document) }) };
  }
}

/** Return whether a request failed because the node's operator has not enabled what it needs. */
export const isNotConfigured = (error) => error.document?.type === "urn:ledgerd:problem:not-configured";

/** Return a pasted token without the quotes, spaces and invisible characters that mail and chat programs add. */
const cleanToken = (text) => text.replace(/[\s\p{Cf}\p{Quotation_Mark}`]/gu, "");

/** Return the Authorization header for a token. Throws ApiError, like the node, if no header can contain it. */
export function authorisation(text) {
  const token = cleanToken(text);
  if (!/^[\x21-\x7e]+$/.test(token)) throw new ApiError(401, { field: "Authorization", detail: "invalid token" });
  return `Bearer ${token}`;
}

/** Return the node's answer at `path`; `options` are those of fetch. Throws Error if the node does not answer. */
export async function request(path, options = {}) {
  return fetch(path, { cache: "no-store", credentials: isServed() ? "same-origin" : "omit", ...options }).catch((error) => {
    throw error.name === "AbortError" ? error : new Error("The node is not responding.");
  });
}

/**
 * Return the node's answer at `path`, as "v1/head". With a `body`, this posts it as JSON; the `token` defaults to the user's.
 * Throws ApiError for an error status, and Error if the node does not answer.
 */
export async function fetchAnswer(path, { signal, token = savedToken(), body, method = body ? "POST" : "GET" } = {}) {
  const headers = { "X-Requested-With": "ledgerd", ...(token && { Authorization: authorisation(token) }), ...(body && { "Content-Type": "application/json" }) };
  const response = await request(path, { signal, headers, method, ...(body && { body: JSON.stringify(body) }) });
  if (response.ok) return response;
  const error = new ApiError(response.status, await response.json().catch(() => null));
  // See `watchSignIn`.
  if (error.status === 401 && token === savedToken()) dispatchEvent(new CustomEvent("tokenrefused", { detail: error }));
  throw error;
}

/** Return the JSON, the text, or the file (a blob) at `path`. Options and errors are those of fetchAnswer. */
export const fetchJson = async (path, options) => (await fetchAnswer(path, options)).json().catch(() => null);
export const fetchText = async (path, options) => (await fetchAnswer(path, options)).text();
export const fetchFile = async (path, options) => (await fetchAnswer(path, options)).blob();

/**
 * Return the JSON at `path` once its field `name` is not null. The node holds each request for a while.
 * `onWait` is called whenever a request has ended without a result.
 */
export async function fetchWhenReady(path, name, { onWait = () => {}, ...options }) {
  for (;;) {
    const answer = await fetchJson(path, options);
    if (answer[name] !== null) return answer;
    onWait();
  }
}

/** Return the start page of the carrier's service that runs this chain; "" if the node runs on its own. */
export const serviceUrl = () => (/\/chains\/[^/]+\/$/.test(location.pathname) ? "../../" : "");

/** Return whether a carrier's service has served this page. It keeps the sign-in in a cookie, which scripts cannot read. */
export const isServed = () => Boolean(serviceUrl() || document.querySelector("nav.service"));
export const mayBeSignedIn = () => isServed() || Boolean(savedToken());

const RETRY_MS = 3_000;

/**
 * Call `onEvent(name, data)` for each event, and `onState(isLive, error)` when the stream connects or disconnects. It is
 * only open while the page is visible, to save the node's resources.
 */
export function followEvents(onEvent, onState) {
  let connection = null;
  let retry = 0;
  const stop = () => {
    clearTimeout(retry);
    connection?.abort();
  };
  const start = async () => {
    stop();
    if (document.hidden) return;
    const { signal } = connection = new AbortController();
    // EventSource cannot send a token.
    const error = await fetchAnswer("v1/events", { signal }).then((response) => {
      onState(true);
      return readEvents(response, onEvent);
    }).catch((failure) => failure);
    if (signal.aborted) return;
    onState(false, error);
    retry = setTimeout(start, RETRY_MS);
  };
  document.addEventListener("visibilitychange", start);
  addEventListener("tokenchange", start);
  start();
}

/** Call `onEvent(name, data)` for each server-sent event of a response, until it ends. */
async function readEvents(response, onEvent) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const events = (rest + chunk.value).split("\n\n");
    rest = events.pop();
    for (const event of events) {
      const [name, data] = [/^event: ?(.*)$/m, /^data: ?(.*)$/m].map((line) => event.match(line)?.[1]);
      if (["block", "final", "dropped", "fault"].includes(name)) onEvent(name, JSON.parse(data));
    }
  }
}

const TOKEN_STORAGE_KEY = "ledgerd-token";

export const savedToken = () => readStored("sessionStorage", TOKEN_STORAGE_KEY);
export function saveToken(token) {
  store("sessionStorage", TOKEN_STORAGE_KEY, token);
  dispatchEvent(new Event("tokenchange"));
}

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

/** The value of `from` that selects all calls instead of the default period. */
export const ALL_TIME = "1970-01-01";

/** Return the address of exactly the calls that `filters` select. Without a period, the view would choose one. */
export const callsUrl = (filters) => viewUrl("calls", filters.from || filters.until ? filters : { ...filters, from: ALL_TIME });

/** Return the address of a view. */
export const viewUrl = (path, query = {}) => `#/${path}${queryString(query)}`;
