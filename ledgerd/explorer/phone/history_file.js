// Writes the call history to a file, and reads such files and single receipts. A file is read one line at a time, so that
// its size does not matter, and every receipt in it is checked.
// Format: JSON lines. The first one is {"call_history": 1, "chains": [text of a genesis file, ...]}, each other one a call as
// `saveReceipt` has it, with its `chain`.

import { nameOf, loadChains, loadHistory, loadReceipt, readChain, saveCalls, trustChain } from "./history_store.js";
import { readProvenCall, UNANSWERED } from "./proven_call.js";

const VERSION = 1;
const LINE_CHARACTERS_MAX = 17 << 20; // more than the largest receipt
const CALLS_AT_ONCE = 50;
const TIME_MS_MAX = 4_102_444_800_000;
const NUMBER = /^(\+[1-9]\d{2,14})?$/;

/** Return all calls with their receipts as one file. */
export async function exportHistory() {
  const chains = [...(await loadChains()).values()].map((chain) => chain.genesis);
  const parts = [`${JSON.stringify({ call_history: VERSION, chains })}\n`];
  for (const { has_receipt: hasReceipt, ...call } of await loadHistory()) {
    const receipt = hasReceipt ? await loadReceipt(call) : null;
    parts.push(new Blob([`${JSON.stringify({ ...call, receipt })}\n`])); // in a blob, it may leave the memory
  }
  return new Blob(parts, { type: "application/jsonl" });
}

/** Yield the lines of a file, with their numbers from 1. Throws Error for a line that is too long. */
async function* linesOf(file) {
  const reader = file.stream().pipeThrough(new TextDecoderStream()).getReader();
  let parts = [];
  let size = 0;
  let number = 0;
  try {
    for (;;) {
      const { done, value = "" } = await reader.read();
      const lines = value.split("\n");
      while (lines.length > 1) {
        yield [++number, parts.join("") + lines.shift()];
        parts = [];
        size = 0;
      }
      parts.push(lines[0]);
      size += lines[0].length;
      if (size > LINE_CHARACTERS_MAX) throw new Error(`Line ${number + 1} is too long. This file is not a call history.`);
      if (done) break;
    }
  } finally {
    await reader.cancel();
  }
  if (size) yield [++number, parts.join("")];
}

function parse(line) {
  try {
    return JSON.parse(line);
  } catch {
    return null;
  }
}

/**
 * Add the calls in a file: one of `exportHistory`, or a single receipt. A genesis file adds its chain to the trusted ones.
 *
 * ask: called with a question, returns whether the user agrees. onProgress: called with the result so far; false stops.
 * Returns {added, known, faults}, `faults` being sentences. Throws Error for a file that is none of these.
 */
export function importFile(file, { ask, onProgress = () => true }) {
  return new HistoryImport(ask, onProgress).run(file);
}

class HistoryImport {
  constructor(ask, onProgress) {
    this.ask = ask;
    this.onProgress = onProgress;
    this.result = { added: 0, known: 0, faults: [] };
    this.pending = [];
    this.answers = new Map();
  }

  async run(file) {
    if (!file.size) throw new Error("The file is empty.");
    this.chains = await loadChains();
    const calls = await loadHistory();
    this.hasReceipt = new Map(calls.map((call) => [nameOf(call), call.has_receipt]));
    this.ownNumbers = new Set(calls.map((call) => call.own).filter(Boolean));
    const lines = linesOf(file);
    const { value: [, first] } = await lines.next();
    const head = parse(first);
    if (head && "call_history" in Object(head)) await this.readHistory(head, lines);
    else await this.readDocument(file);
    await this.save();
    return this.result;
  }

  async readHistory({ call_history: version, chains }, lines) {
    if (version !== VERSION) throw new Error("This file was created by a newer release. Import it on a node that " +
      "runs that release or a later one.");
    for (const text of Array.isArray(chains) ? chains : []) await this.addChain(String(text));
    for await (const [number, line] of lines) {
      if (!line.trim()) continue;
      try {
        await this.add(parse(line));
      } catch (error) {
        this.result.faults.push(`Line ${number}: ${error.message}`);
      }
      if (this.pending.length >= CALLS_AT_ONCE) await this.save();
      if (!this.onProgress(this.result)) break;
    }
  }

  /** Read a file that is one JSON document: a receipt, or a genesis file. */
  async readDocument(file) {
    const document = file.size > LINE_CHARACTERS_MAX ? null : parse(await file.text());
    if (document?.members) await this.addChain(await file.text());
    else if (document?.record) await this.add({ chain: document.chain_id, receipt: await file.text() });
    else throw new Error("This is neither a saved call history nor a receipt.");
  }

  async addChain(text) {
    const chain = await readChain(text);
    const question = `This file belongs to the chain ${chain.name}, which this browser does not trust yet. Trust it ` +
      `only if your carrier or another trusted source gave you this genesis hash: ${chain.id}`;
    if (this.chains.has(chain.id) || !(await this.ask(question, "Trust this chain"))) return;
    await trustChain(chain);
    this.chains.set(chain.id, chain);
  }

  async add(line) {
    if (typeof line?.chain !== "string") throw new Error("Invalid call: the line is damaged or truncated.");
    const chain = this.chains.get(line.chain);
    if (!chain) throw new Error("This call belongs to an unknown chain. Import that chain's genesis file first.");
    if (this.isKnown(line)) return;
    const { receipt } = line;
    const call = receipt ? (await readProvenCall(String(receipt), { ...chain, id: line.chain }, line.outcome)).call : unprovenCall(line);
    const found = { ...call, chain: line.chain, receipt };
    if (this.isKnown(found) || !(await this.isOwn(call.own))) return;
    this.hasReceipt.set(nameOf(found), Boolean(receipt));
    this.pending.push(found);
    this.result.added++;
  }

  /** Return whether the browser already has all that a call of the file has, and count it. */
  isKnown(call) {
    const hasReceipt = this.hasReceipt.get(nameOf(call));
    const isKnown = hasReceipt !== undefined && (hasReceipt || !call.receipt);
    if (isKnown) this.result.known++;
    return isKnown;
  }

  /** Return whether calls of this number belong into the history, which may be somebody else's. */
  async isOwn(own) {
    if (!own || !this.ownNumbers.size || this.ownNumbers.has(own)) return true;
    if (!this.answers.has(own)) {
      const isOwn = await this.ask(`The file contains calls for ${own}, but this browser stores calls for `
        + `${[...this.ownNumbers].join(" and ")}. Is ${own} also your number?`, "Yes, import these calls");
      this.answers.set(own, isOwn);
      if (!isOwn) this.result.faults.push(`Calls for ${own} were skipped.`);
    }
    return this.answers.get(own);
  }

  async save() {
    if (this.pending.length) await saveCalls(this.pending);
    this.pending = [];
  }
}

/** Return the fields of a call without a receipt, after checking them. Throws Error. */
function unprovenCall({ id, other, own = "", direction, outcome, at_ms: atMs, talk_ms: talkMs = 0 }) {
  const isValid = typeof id === "string" && id.length <= 200 && NUMBER.test(other) && NUMBER.test(own)
    && ["in", "out"].includes(direction) && ["answered", ...UNANSWERED].includes(outcome) && isTime(atMs) && isTime(talkMs);
  if (!isValid) throw new Error("Invalid call: a field is missing or damaged.");
  return { id, other, own, direction, outcome, at_ms: atMs, talk_ms: talkMs };
}

const isTime = (ms) => Number.isSafeInteger(ms) && ms >= 0 && ms <= TIME_MS_MAX;
