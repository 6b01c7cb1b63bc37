// Reads the link that a carrier gives a customer: a number, its certificate and its private key.
// Source: docs/connect/own-number.md, "A telephone in the browser".

import { readableRecord } from "../protocol/callrecord.js";
import { NumberCertificate } from "../protocol/joint_call.js";
import { importPair } from "../protocol/p256.js";
import { decode } from "../protocol/wire.js";

const PATH = "#/phone/take/";

/**
 * Return {number, pair, certificate} of a link's fragment (`location.hash`), null if it is another address.
 *
 * No script can read the private key in `pair`. Throws Error if the link is damaged.
 */
export async function readPhoneLink(fragment) {
  if (!fragment.startsWith(PATH)) return null;
  try {
    const text = atob(fragment.slice(PATH.length).replaceAll("-", "+").replaceAll("_", "/"));
    const [digits, privateKey, values] = decode(Uint8Array.from(text, (character) => character.charCodeAt(0)));
    const certificate = NumberCertificate.fromWire(values, "certificate");
    NumberCertificate.check(certificate, "certificate");
    const pair = await importPair(privateKey, certificate.public_key);
    return { number: `+${digits}`, pair, certificate: readableRecord(certificate) };
  } catch {
    throw new Error("This link is incomplete. Copy the entire link, or ask your carrier for a new one.");
  }
}
