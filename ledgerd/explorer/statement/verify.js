// Verifies one statement as ledger-verify does, except for its time stamps.
// Source: docs/spec/statement-file.md.

import { readGenesis } from "../protocol/genesis.js";
import { leafHash, rootOfLeaves } from "../protocol/merkle.js";
import { isValidSignature } from "../protocol/p256.js";
import { isVoid, verifyReceipt } from "../protocol/receipt.js";
import { readReceipt } from "../protocol/receipt_file.js";
import { decodeAs } from "../protocol/schema.js";
import { AnyRecord, ROLE } from "../protocol/structs.js";
import { fromHex, ProofError, sameBytes, sha256, taggedBytes, toHex } from "../protocol/wire.js";
import { Charges, checkDestinations, checkPayments, checkPrice, parseUnits, priceOf } from "./amounts.js";
import { readArchive, readTable, requireFile, textOf, Unreadable } from "./archive.js";

/** An archive with none of these is another kind of file, and not a damaged statement. */
const STATEMENT_PARTS = ["statement.json", "genesis.json", "proof.jsonl", "destinations.csv"];
const UNSIGNED_FILES = ["calls.csv", "destinations.csv", "proof.jsonl", "genesis.json", "statement.pdf", "README.txt"];

const fromBase64 = (text) => Uint8Array.from(atob(text), (character) => character.charCodeAt(0));
const formatUtc = (timeMs) => new Date(timeMs).toISOString().slice(0, 19).replace("T", " ");
const utf8 = (text) => new TextEncoder().encode(text);
const proofLines = (archive) => textOf(requireFile(archive, "proof.jsonl")).split("\n").filter(Boolean);
const makeCall = (startMs, answerMs, talkMs) => ({
  start: formatUtc(startMs),
  answer: formatUtc(Math.max(startMs, answerMs)),
  seconds: BigInt(Math.ceil(talkMs / 1000)),
});
const hashFile = async (archive, name) => toHex(await sha256(requireFile(archive, name)));

/** Return what a statement's file proves; `statement` is null if it is unsigned. `trustedGenesis` may be undefined. */
export async function verifyStatement(file, trustedGenesis) {
  const archive = await readArchive(file);
  if (!STATEMENT_PARTS.some((name) => archive.has(name)))
    throw new Unreadable(
      "this file is not a statement. Select the ZIP file with the proof, not a workbook or another archive",
    );
  const genesis = trustedGenesis ?? requireFile(archive, "genesis.json");
  const chainId = toHex((await readGenesis(genesis)).chainId);
  const names = [...archive.keys()];
  const isUnsigned =
    names.every((name) => UNSIGNED_FILES.includes(name)) &&
    !/^.*rate_ids/.test(textOf(requireFile(archive, "calls.csv")));
  const { statement, titles } = isUnsigned
    ? { statement: null, titles: {} }
    : await readSignedStatement(archive, genesis, chainId);
  const hasTree = statement?.format === 3;
  const { proven, recordedMs } = await (hasTree
    ? proveByTree(archive, statement)
    : proveByReceipts(archive, genesis, statement?.issuer));
  const calls = checkCalls(archive, proven, statement ? readRates(archive) : new Map());
  if (!hasTree) calls.billed = await byRecordId(calls.billed);
  checkDestinations(readTable(archive, "calls.csv"), readTable(archive, "destinations.csv"));
  if (statement) checkPayments(statement, readTable(archive, "calls.csv"));
  const digest = statement ? await hashFile(archive, "statement.json") : "";
  return {
    chainId,
    statement,
    titles,
    digest,
    recordedMs,
    ...calls,
    hasTimestamps: names.some((name) => name.endsWith(".tsr")),
  };
}

async function readSignedStatement(archive, genesis, chainId) {
  const [signed, signature] = ["manifest.json", "manifest.sig"].map((name) => requireFile(archive, name));
  const manifest = JSON.parse(textOf(signed));
  const publicKey = fromHex(manifest.public_key);
  if (!(await isValidSignature(publicKey, taggedBytes("statement-manifest", signed), signature))) {
    throw new ProofError("the signature is invalid", { where: "manifest.sig" });
  }
  await checkFiles(archive, manifest.files);
  const statement = JSON.parse(textOf(requireFile(archive, "statement.json")));
  if (![2, 3].includes(statement.format)) throw new Unreadable("the statement requires a newer version of this page");
  if (statement.chain_id !== chainId)
    throw new ProofError("the statement is from another chain", { expected: chainId, actual: statement.chain_id });
  if (!(await isIssuersKey(manifest, genesis, statement))) {
    throw new ProofError("the signing key does not belong to the issuer", { where: "manifest.json" });
  }
  for (const [name, closedHash] of [
    ["calls.csv", statement.calls_sha256],
    ["rates.csv", statement.rates_sha256],
  ]) {
    if (manifest.files[name] !== closedHash)
      throw new ProofError("the file was changed after the period was closed", { where: name });
  }
  return { statement, titles: manifest.titles ?? {} };
}

async function checkFiles(archive, hashes) {
  const expected = new Set([...Object.keys(hashes), "manifest.json", "manifest.sig"]);
  for (const name of archive.keys()) {
    if (!expected.has(name)) throw new ProofError("a file was added after signing", { actual: name });
  }
  for (const [name, signedHash] of Object.entries(hashes)) {
    if (!archive.has(name)) throw new ProofError("a file was removed after signing", { expected: name });
    if ((await hashFile(archive, name)) !== signedHash)
      throw new ProofError("a file was changed after signing", { actual: name });
  }
}

async function isIssuersKey({ public_key, key_receipt, endorsements = [] }, genesis, { issuer, chain_id }) {
  let publicKey = public_key;
  for (const endorsement of endorsements.toReversed()) {
    const endorsed = taggedBytes("statement-key", fromHex(chain_id + publicKey));
    if (!(await isValidSignature(fromHex(endorsement.public_key), endorsed, fromHex(endorsement.signature))))
      return false;
    publicKey = endorsement.public_key;
  }
  const keys = endorsements.length
    ? await activeKeys(genesis, "")
    : (await activeKeys(genesis, key_receipt)).filter((key) => key.roles & ROLE.submit);
  return keys.some((key) => key.member_id === issuer && sameBytes(key.public_key, fromHex(publicKey)));
}

/** Return the keys that a receipt proves to be active; without one, those in the genesis. */
async function activeKeys(genesis, receipt) {
  if (!receipt)
    return (await readGenesis(genesis)).genesis.members.flatMap(({ member_id, keys }) =>
      keys.map((key) => ({ ...key, member_id })),
    );
  const { file, otherKeys } = await readValidReceipt(receipt, genesis);
  return [{ ...file.key, member_id: file.envelope.member_id }, ...otherKeys].filter((key) => key.standing === "active");
}

async function readValidReceipt(receipt, genesis) {
  const verdict = await verifyReceipt(receipt, genesis);
  if (!verdict.ok) throw new ProofError(verdict.what, verdict);
  return readReceipt(receipt);
}

/** Return the calls in the proof by record. */
async function proveByTree(archive, statement) {
  const proven = new Map();
  const leaves = [];
  for (const line of proofLines(archive)) {
    for (const [id, ...times] of JSON.parse(line).records) {
      const hasTimes = times.length === 3 && times.every((time) => Number.isSafeInteger(time) && time >= 0);
      if (!hasTimes || !/^[0-9a-f]{32}$/.test(id))
        throw new ProofError("a record is unreadable", { where: "proof.jsonl" });
      if (proven.has(id))
        throw new ProofError("a record is repeated, or is not the issuer's", { where: "proof.jsonl" });
      proven.set(id, makeCall(times[0], times[1], times[2]));
      leaves.push(toHex(await leafHash(utf8([id, ...times].join(",")))));
    }
  }
  if (toHex(await rootOfLeaves(leaves.sort().map((leaf) => fromHex(leaf)))) !== statement.records_root) {
    throw new ProofError("the records were changed after the period was closed", { where: "proof.jsonl" });
  }
  return { proven, recordedMs: 0 };
}

/** Rename records from TXID/INDEX to the IDs that they have from format 3 on. */
async function byRecordId(byPlace) {
  const renamed = new Map();
  for (const [place, value] of byPlace) renamed.set(toHex(await sha256(utf8(place))).slice(0, 32), value);
  return renamed;
}

/** Return the calls in a proof before format 3 by record, and the time of the last block with one. */
async function proveByReceipts(archive, genesis, issuer) {
  const proven = new Map();
  let recordedMs = 0;
  for (const line of proofLines(archive)) {
    const proof = JSON.parse(line);
    const { file: receipt } = await readValidReceipt(proof.receipt, genesis);
    recordedMs = Math.max(recordedMs, receipt.block_ms);
    for await (const { place, call } of readRecords(proof, receipt)) {
      if (proven.has(place) || (issuer && receipt.envelope.member_id !== issuer)) {
        throw new ProofError("a record is repeated, or is not the issuer's", { where: "proof.jsonl" });
      }
      proven.set(place, call);
    }
  }
  return { proven, recordedMs };
}

async function* readRecords(proof, { tx_id, envelope, void_bitmap }) {
  const txId = toHex(tx_id);
  const leaves = proof.leaves.map(fromBase64);
  if (leaves.length !== envelope.item_count || !sameBytes(await rootOfLeaves(leaves), envelope.items_root)) {
    throw new ProofError("the records are not those of the receipt", { where: `transaction ${txId}` });
  }
  const voidBitmap = fromBase64(void_bitmap);
  for (const [key, packed] of Object.entries(proof.records)) {
    const index = Number(parseUnits(key));
    const item = fromBase64(packed);
    const place = `${txId}/${index}`;
    if (!sameBytes(await leafHash(item), leaves[index]) || isVoid(voidBitmap, index)) {
      throw new ProofError("the record was changed, or is a duplicate", { where: `record ${place}` });
    }
    const { setup_ms, answer_ms, end_ms } = decodeAs(AnyRecord, item);
    const talkMs = answer_ms ? Math.max(0, end_ms - answer_ms) : 0;
    yield { place, call: makeCall(setup_ms, answer_ms, talkMs) };
  }
}

function readRates(archive) {
  const rows = [...readTable(archive, "rates.csv")];
  const rates = new Map(rows.map((row) => [row.id, row]));
  if (rates.size < rows.length) throw new ProofError("two rates have the same ID", { where: "rates.csv" });
  return rates;
}

/** Check each call against its record and its rate. `billed` says for each record whether it is a correction. */
function checkCalls(archive, proven, rates) {
  const billed = new Map();
  const notRecomputed = new Charges();
  let [line, corrected] = [1, 0];
  for (const row of readTable(archive, "calls.csv")) {
    const where = `calls.csv, line ${++line}`;
    let rateIds = [];
    if (row.kind !== "adjustment") {
      const call = takeRecord(row, proven, where);
      billed.set(row.record, row.kind === "corrected call");
      corrected += Number(parseUnits(row.seconds) !== call.seconds);
      rateIds = (row.rate_ids ?? "").split(" ").filter(Boolean);
      for (const id of rateIds) checkPrice(row, call, rates.get(id), where);
    }
    if (priceOf(row) && !rateIds.length) notRecomputed.add(row);
  }
  if (proven.size) throw new ProofError("a proven call is missing from the list", { where: "calls.csv" });
  return { billed, corrected, notRecomputed: notRecomputed.describe() };
}

function takeRecord(row, proven, where) {
  const call = proven.get(row.record);
  if (!proven.delete(row.record)) throw new ProofError("the call has no proven record, or is listed twice", { where });
  if (row.start_utc !== call.start)
    throw new ProofError("the start differs from the record", { where, expected: call.start, actual: row.start_utc });
  if (parseUnits(row.seconds) !== call.seconds && row.kind !== "corrected call") {
    throw new ProofError("the duration differs from the record", {
      where,
      expected: call.seconds,
      actual: row.seconds,
    });
  }
  return call;
}
