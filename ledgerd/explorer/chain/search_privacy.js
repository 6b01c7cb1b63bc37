// Keeps personal data out of search requests: proxies would log a phone number or address, and a search for one finds
// nothing, because the chain contains none.

import { fetchJson } from "../lib/api.js";
import { parseDate } from "../lib/dates.js";

const SCHEME = /^(?:sips?|tel|callto|h323|xmpp|im|pres|mailto):/i;
const EXTENSION = /\s*(?:;|ext|x)[^\d]*\d*$/i;
const SEPARATORS = /[\s().\-‐-―/,_#*]/gu;
const NUMBER_DIGITS_MIN = 5;
/** Maximum length of a number: E.164 allows 15 digits, and dialled prefixes add a few. Complete ids are longer. */
const NUMBER_DIGITS_MAX = 20;
const HEIGHT = /^#?[1-9][0-9,_]*$/;

export const REFUSAL_TEXT = "The search was not sent because it looks like a phone number or an address. The chain " +
  "contains neither, and searches may be logged on their way to the node.";
export const SEARCH_HINT = "To search for an ID that consists only of digits, prefix it with 0x. Enter dates as YYYY-MM-DD.";

/** Return the visible characters of a text: numbers copied from an address book may contain direction marks. */
function visibleText(text) {
  return text.normalize("NFKC").replace(/\p{Cf}/gu, "").trim();
}

/**
 * Return the kind of a text: "person" for a number or address, "height" if it may also be a block's height, else "".
 */
export function classifySearch(text) {
  const word = visibleText(text);
  if (SCHEME.test(word) || word.includes("@")) return "person";
  if (/^0x/i.test(word) || parseDate(word).length) return "";
  const digits = word.replace(EXTENSION, "").replace(SEPARATORS, "");
  if (/^\+\p{Nd}/u.test(digits)) return "person";
  if (!/^\p{Nd}+$/u.test(digits)) return "";
  const length = [...digits].length;
  if (length < NUMBER_DIGITS_MIN || length > NUMBER_DIGITS_MAX) return "";
  return HEIGHT.test(word) ? "height" : "person";
}

/**
 * Return whether a text is personal and must not be sent. If it may be a block's height, this asks the node for the
 * chain's height.
 */
export async function isPersonalData(text, signal) {
  const kind = classifySearch(text);
  if (kind !== "height") return kind === "person";
  const { head } = await fetchJson("v1/head", { signal });
  return Number(visibleText(text).replace(SEPARATORS, "")) > head.height;
}
