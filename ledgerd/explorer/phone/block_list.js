// The callers that the user of a number blocks. The Phone and My number pages share the list, also across tabs.

import { loadKeys, replaceKeys } from "./browser_storage.js";
import { loadAccount } from "./phone_account.js";

const WITHHELD = "withheld";
const CHANNEL = "ledgerd-block-list";
const EXPECTED = "Enter number prefixes with their country code, such as +4470, or the word withheld.";

/** Return the entries of a list as typed. A plus sign begins a new one. @param {string} text */
const splitEntries = (text) =>
  text
    .normalize("NFKC")
    .replace(/\p{Cf}/gu, "")
    .toLowerCase()
    .split(/[,;\n]|(?=\(\+)|(?<!\()(?=\+)|(withheld)/)
    .map((entry) => entry?.trim())
    .filter(Boolean);

/** Return the prefixes in a text, as +4470, and the word withheld. Throws Error. @param {string} text */
export function readBlockList(text) {
  const entries = splitEntries(text).map((entry) => {
    if (entry === WITHHELD) return entry;
    // Without plus signs, "4470 4420" and "0044 20 0049" could be one prefix or two.
    const isSinglePrefix = entry.includes("+") || (/^\(?00/.test(entry) && !/\s\(?00[1-9]/.test(entry));
    const isAmbiguous = !isSinglePrefix && /\s/.test(entry);
    const digits = entry
      .replace("(0)", "")
      .replace(/[\s()./\p{Pd}]/gu, "")
      .replace(/^(\+|00)/, "");
    if (isAmbiguous || !/^[1-9]\d{0,14}$/.test(digits))
      throw new Error(`“${entry}” is not a valid prefix. ${EXPECTED}`);
    return `+${digits}`;
  });
  return [...new Set(entries)];
}

/** Return the list that releases up to 1.8 stored with the Phone's account. They ignored all but digits. */
async function loadEarlierList(chain, number) {
  const account = await loadAccount(chain);
  return splitEntries(account?.number === number ? (account.refuse ?? "") : "")
    .map((entry) => (entry === WITHHELD ? entry : `+${entry.replace(/\D/g, "")}`))
    .filter((entry) => entry === WITHHELD || /^\+[1-9]\d{0,14}$/.test(entry));
}

export class BlockList {
  /** @param {string} chain in hex @param {string} number as +442071838750 */
  constructor(chain, number) {
    this.chain = chain;
    this.number = number;
    this.key = `blocked/${chain}/${number}`;
    /** @type {string[]} */
    this.entries = [];
  }

  async load() {
    this.entries = (await loadKeys(this.key)) ?? (await loadEarlierList(this.chain, this.number));
    return this;
  }

  /** Call `onChange` when the list was saved anywhere in this browser, until `signal` is aborted. */
  follow(signal, onChange = () => {}) {
    const channel = new BroadcastChannel(CHANNEL);
    channel.onmessage = () => this.load().then(onChange);
    signal.addEventListener("abort", () => channel.close());
  }

  /** Replace the list. Throws Error if the text cannot be read. @param {string} text */
  async save(text) {
    const entries = readBlockList(text);
    await replaceKeys(this.key, entries);
    this.entries = entries;
    const channel = new BroadcastChannel(CHANNEL);
    channel.postMessage(null);
    channel.close();
  }

  get text() {
    return this.entries.join(", ");
  }

  /** What the list does, as a sentence. */
  get summary() {
    return this.entries.length ? `Blocked: ${this.text}.` : "No callers are blocked.";
  }

  /** @param {string} caller as +442071838750; "" if withheld */
  blocks(caller) {
    return this.entries.some((entry) => (caller ? caller.startsWith(entry) : entry === WITHHELD));
  }
}
