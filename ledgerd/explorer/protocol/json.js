// Reads JSON strictly: a repeated field is an error, and integers of any size are exact.
// JSON.parse takes the last of two fields with the same name, and rounds integers beyond 2^53, so another program could
// read other values in the same file.
// Source: docs/spec/protocol.md, "For people and other programs".

import { integer, ProofError } from "./wire.js";

const DEPTH_MAX = 64;
const NAME_CHARACTERS_SHOWN = 100;
const NUMBER = /-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?/y;
const SPACE = /[ \t\n\r]*/y;
const LITERALS = { true: true, false: false, null: null };

/** A number with a fraction or exponent, as text. No field of the protocol allows one. */
class Fraction {
  constructor(text) {
    this.text = text;
  }

  toString() {
    return this.text;
  }
}

/** Return a text in ASCII, escaped like Python does it. */
function escaped(text, quote) {
  const short = { "\\": "\\\\", "\n": "\\n", "\r": "\\r", "\t": "\\t", [quote]: `\\${quote}` };
  return Array.from(text, (character) => {
    const code = character.codePointAt(0);
    if (character in short) return short[character];
    if (code >= 0x20 && code < 0x7f) return character;
    const [letter, digits] = code < 0x100 ? ["x", 2] : code < 0x10000 ? ["u", 4] : ["U", 8];
    return `\\${letter}${code.toString(16).padStart(digits, "0")}`;
  }).join("");
}

/** Return a field name from an untrusted file, escaped and shortened like in ledger-verify. */
export function shownName(name) {
  const quote = name.includes("'") && !name.includes('"') ? '"' : "'";
  return escaped(name.slice(0, NAME_CHARACTERS_SHOWN * 2), quote).slice(0, NAME_CHARACTERS_SHOWN) || "''";
}

/** Return an untrusted text with invisible characters escaped: a direction mark would reverse the digits after it. */
export function shownText(text) {
  return /[\p{C}\p{Zl}\p{Zp}]|[^\P{Zs} ]/u.test(text) ? escaped(text, "") : text;
}

/** Return the size in bytes of a JSON file, given as its text or its bytes. */
export function sizeOf(file) {
  return typeof file === "string" ? new TextEncoder().encode(file).length : file.length;
}

/**
 * Return the text of a JSON file, given as text or bytes. Throws ProofError if it is not UTF-8, because browsers would
 * replace invalid bytes.
 */
export function textOf(file) {
  if (typeof file === "string") return file;
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(file);
  } catch {
    throw new ProofError("invalid JSON", { expected: "UTF-8" });
  }
}

/** Return the value of a JSON file, given as text or bytes. Throws ProofError for invalid JSON or a repeated field. */
export function parseJson(file) {
  const text = textOf(file);
  const reader = { text, at: 0 };
  const value = readValue(reader, 0);
  skip(reader);
  if (reader.at !== text.length) throw invalid(reader);
  return value;
}

function invalid(reader) {
  return new ProofError("invalid JSON", { actual: `at character ${reader.at}` });
}

function match(reader, pattern) {
  pattern.lastIndex = reader.at;
  const found = pattern.exec(reader.text);
  if (found === null) throw invalid(reader);
  reader.at = pattern.lastIndex;
  return found[0];
}

function skip(reader) {
  match(reader, SPACE);
}

function has(reader, character) {
  skip(reader);
  if (reader.text[reader.at] !== character) return false;
  reader.at += 1;
  return true;
}

function need(reader, character) {
  if (!has(reader, character)) throw invalid(reader);
}

function readValue(reader, depth) {
  if (depth > DEPTH_MAX) throw invalid(reader);
  if (has(reader, "{")) return readObject(reader, depth);
  if (has(reader, "[")) return readArray(reader, depth);
  const next = reader.text[reader.at];
  if (next === '"') return readString(reader);
  for (const [name, value] of Object.entries(LITERALS)) {
    if (reader.text.startsWith(name, reader.at)) {
      reader.at += name.length;
      return value;
    }
  }
  const number = match(reader, NUMBER);
  return /[.eE]/.test(number) ? new Fraction(number) : integer(BigInt(number));
}

function readString(reader) {
  const start = reader.at;
  if (reader.text[start] !== '"') throw invalid(reader);
  let end = start + 1;
  while (end < reader.text.length && reader.text[end] !== '"') end += reader.text[end] === "\\" ? 2 : 1;
  try {
    const value = JSON.parse(reader.text.slice(start, end + 1));
    reader.at = end + 1;
    return value;
  } catch {
    throw invalid(reader);
  }
}

function readObject(reader, depth) {
  // Without a prototype: a field may be called "__proto__".
  const fields = Object.create(null);
  let twice = null; // reported after the whole object was read, because invalid JSON is reported first
  if (has(reader, "}")) return fields;
  do {
    skip(reader);
    const name = readString(reader);
    need(reader, ":");
    const value = readValue(reader, depth + 1);
    if (name in fields) twice ??= name;
    fields[name] = value;
  } while (has(reader, ","));
  need(reader, "}");
  if (twice !== null) throw new ProofError("duplicate field", { where: shownName(twice) });
  return fields;
}

function readArray(reader, depth) {
  const items = [];
  if (has(reader, "]")) return items;
  do items.push(readValue(reader, depth + 1));
  while (has(reader, ","));
  need(reader, "]");
  return items;
}
