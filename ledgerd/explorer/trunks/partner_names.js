// Guesses a trunk's partner from the trunk's name. The guess only preselects a choice.

/** Words in a trunk's name that do not say whose it is. */
const TRUNK_WORD =
  /^(?:\d+|in|out|inbound|outbound|incoming|outgoing|ingress|egress|orig|term|to|from|tg|trk|trunk|gw|sip|pjsip)$/;
const LEGAL_FORM = /^(?:ab|ag|as|bv|co|corp|gmbh|inc|kg|limited|llc|ltd|nv|oy|plc|pte|pty|sa|sarl|sas|sl|spa|srl)$/;
/** A shorter name may be in a trunk's name by chance. */
const LETTERS_MIN = 3;

/** @param {string} text */
const wordsOf = (text) =>
  text
    .normalize("NFKD")
    .replace(/\p{M}/gu, "")
    .toLowerCase()
    .match(/\p{L}+|\d+/gu) ?? [];

/** Return the first word, the first two joined, and so on. @param {string[]} words */
const beginningsOf = (words) => words.map((_, last) => words.slice(0, last + 1).join(""));

/**
 * Return whether a trunk's name contains a company's whole name, or is only the beginning of that name.
 * @param {string} trunkName @param {string} company
 */
function isNamedAfter(trunkName, company) {
  const trunkWords = wordsOf(trunkName);
  const companyWords = wordsOf(company.replaceAll(".", "")).filter((word, index) => !index || !LEGAL_FORM.test(word));
  const wholeName = companyWords.join("");
  const runs = trunkWords.flatMap((_, first) => beginningsOf(trunkWords.slice(first)));
  const core = trunkWords.filter((word) => !TRUNK_WORD.test(word)).join("");
  const hasWholeName = wholeName.length >= LETTERS_MIN && runs.includes(wholeName);
  return hasWholeName || (core.length >= LETTERS_MIN && beginningsOf(companyWords).includes(core));
}

/**
 * Return the only partner that a trunk is named after; empty if there is none, or there are several.
 * @param {string[]} trunkNames The values of its CDR fields.
 * @param {string[][]} partners The short name and the display name of each.
 */
export function guessPartner(trunkNames, partners) {
  const matches = partners.filter((names) =>
    names.some((company) => trunkNames.some((trunkName) => isNamedAfter(trunkName, company))),
  );
  return matches.length === 1 ? matches[0][0] : "";
}
