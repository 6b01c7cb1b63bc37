// Signs agreements. If the governance key is offline, the user selects its file, and the key never leaves the browser.

import { field } from "../lib/components.js";
import { h } from "../lib/dom.js";
import { compress, sign } from "../protocol/p256.js";
import { concat, toHex } from "../protocol/wire.js";
import { submitStep } from "./forms.js";
import { requestSettlement } from "./settlement_api.js";

const POLL_INTERVAL_MS = 300;
const KEY_FILE_BYTES_MAX = 16 * 1024;

/** @param {string} text in either alphabet of base64 */
const fromBase64 = (text) =>
  Uint8Array.from(atob(text.replaceAll("-", "+").replaceAll("_", "/")), (character) => character.charCodeAt(0));
/** @param {Uint8Array} bytes */
const toBase64 = (bytes) => btoa(String.fromCharCode(...bytes));

/**
 * Return the field for the key file; null if the service has the key.
 * @param {boolean} serviceHasKey
 */
export function keyField(serviceHasKey) {
  if (serviceHasKey) return null;
  return h(
    "div",
    { class: "key-file" },
    field("Governance key file", h("input", { type: "file", name: "key", required: true })),
    h(
      "p",
      { class: "note" },
      "This step must be signed with your company's governance key, which is kept offline. The key is used only in this browser and is not uploaded or stored. A key with a passphrase works only on the command line.",
    ),
  );
}

/** @param {File} file */
async function readKey(file) {
  if (!isSecureContext)
    throw new Error(
      "Signing requires a page served over HTTPS or from localhost. Ask your operator for the HTTPS address.",
    );
  const text = await file.slice(0, KEY_FILE_BYTES_MAX).text();
  if (text.includes("BEGIN ENCRYPTED PRIVATE KEY"))
    throw new Error(
      `The key in ${file.name} is protected by a passphrase. Ask your operator to sign this step on the command line.`,
    );
  const [, body = ""] = text.match(/-----BEGIN PRIVATE KEY-----([^-]+)-----END/) ?? [];
  try {
    const privateKey = await crypto.subtle.importKey(
      "pkcs8",
      fromBase64(body),
      { name: "ECDSA", namedCurve: "P-256" },
      true,
      ["sign"],
    );
    const { x = "", y = "" } = await crypto.subtle.exportKey("jwk", privateKey);
    return { privateKey, publicKey: compress(concat([4], fromBase64(x), fromBase64(y))) };
  } catch (cause) {
    throw new Error(
      `The file ${file.name} is not a private key (expected an unencrypted PKCS #8 file, usually named govern.pem).`,
      { cause },
    );
  }
}

/**
 * Submit a step that needs the governance key, and return its result once it is final.
 * @param {string} path below v1/settlement
 * @param {object} body
 * @param {File | undefined} keyFile the value of `keyField`
 */
export async function submitGoverned(path, body, keyFile) {
  if (!keyFile) return submitStep(path, body);
  const key = await readKey(keyFile);
  const session = toHex(crypto.getRandomValues(new Uint8Array(16)));
  const finished = new AbortController();
  const signMessages = async () => {
    let signature = "";
    while (!finished.signal.aborted) {
      // The step itself reports a service that is down, or a signature that never arrives.
      const reply = await requestSettlement("/signatures", { body: { session, signature } }).catch(() => null);
      signature = reply?.message ? toBase64(await sign(key, fromBase64(reply.message))) : "";
      if (!signature) await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL_MS));
    }
  };
  const step = submitStep(path, { ...body, browser_key: { session, public_key: toBase64(key.publicKey) } }).finally(
    () => finished.abort(),
  );
  const [result] = await Promise.all([step, signMessages()]);
  return result;
}
