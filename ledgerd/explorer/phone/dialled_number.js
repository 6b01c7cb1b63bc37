// Reads a telephone number as people type or paste it.

const WRITE_IT_SO = "Enter the number with its country code, e.g. +44 20 7946 0000.";

/**
 * Country codes of the countries in which a national number begins with a 0 that is left out after the country code.
 * Source: the national prefixes in Google's libphonenumber; tests compare both.
 */
export const ZERO_IS_LEFT_OUT = new Set((
  "20 27 31 32 33 40 41 43 44 46 49 51 53 58 60 61 62 63 64 66 81 82 84 86 90 91 92 93 94 95 98 211 212 213 218 231 232 "
  + "233 234 243 249 250 251 252 254 255 256 260 262 263 264 265 291 353 355 358 359 373 374 377 380 381 382 383 385 386 387 "
  + "389 421 593 594 595 596 598 850 855 856 880 886 961 962 963 964 966 967 970 971 972 976 977 994 995 996").split(" "));

/** What one dials before a country code, where that is not 00. */
const ABROAD = { 1: "011", 61: "0011", 81: "010" };

/**
 * Country codes of further countries in which it is not 00 alone, but often 00 and the digits of a telephone company. There,
 * only numbers with a plus are read as international ones. Source: the international prefixes in libphonenumber.
 */
const ONLY_PLUS = new Set((
  "7 53 55 57 62 65 66 82 234 238 254 255 256 375 591 592 680 685 692 852 855 886 976 992 993").split(" "));

/** Ten digits after the 1 of North America, of which neither part begins with 0 or 1. */
const NORTH_AMERICA = /^1[2-9]\d\d[2-9]\d{6}$/;

/** Return the country code at the beginning of a number in international form. */
function countryCodeOf(digits) {
  if (/^[17]/.test(digits)) return digits[0];
  // ITU-T E.164: the codes of two digits; all others have three.
  return /^(?:2[07]|3[0-469]|4[013-9]|5[1-8]|6[0-6]|8[1246]|9[0-58])/.test(digits) ? digits.slice(0, 2) : digits.slice(0, 3);
}

/**
 * Return the digits of a number in international form, without the plus. Throws Error, saying what to write.
 *
 * own: the digits of one's own number, whose country is that of national numbers.
 */
export function readNumber(text, own) {
  // Numbers that are copied from an address book often contain invisible characters.
  const typed = text.normalize("NFKC").replace(/\p{Cf}/gu, "").replace(/^\s*tel:/i, "").trim();
  if (!typed) throw new Error("Enter a number.");
  if (/[^\d\s+()./\p{Pd}]/u.test(typed)) {
    throw new Error("A number can contain only digits. Enter any extension after the call is answered.");
  }
  const country = countryCodeOf(own);
  const plain = typed.replace(/\(0\)/, /^\s*(?:\+|00)/.test(typed) ? "" : "0").replace(/[^\d+]/g, "");
  if (/^\d{2,6}$/.test(plain)) {
    throw new Error("Emergency numbers and short codes cannot be called from here. Use another phone.");
  }
  const digits = international(plain, country);
  if (!/^[1-9]\d{6,14}$/.test(digits ?? "") || (digits[0] === "1" && !NORTH_AMERICA.test(digits))) throw new Error(WRITE_IT_SO);
  return digits;
}

function international(plain, country) {
  if (plain.startsWith("+")) return plain.slice(1);
  const abroad = ABROAD[country] ?? "00";
  if (plain.startsWith(abroad) && !ONLY_PLUS.has(country)) return plain.slice(abroad.length);
  if (country === "1") return `1${plain.replace(/^1(?=\d{10}$)/, "")}`;
  return /^0[1-9]/.test(plain) && ZERO_IS_LEFT_OUT.has(country) ? country + plain.slice(1) : null;
}

/** Return a number for display. */
export const shownNumber = (digits) => (digits ? `+${digits}` : "withheld number");
