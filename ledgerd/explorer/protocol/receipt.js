// Verifies a receipt step by step, with only the receipt and the genesis. Steps, their order and the names of errors
// are those of ledger-verify.
// Source: docs/spec/protocol.md, "Receipt" and "Following the voting sets".

import { foundingSet, readGenesis } from "./genesis.js";
import { checkRecordOf, checkSide, holdsJointCall, provenKeys, readJointCall } from "./joint_call.js";
import { shownText, sizeOf } from "./json.js";
import { inclusionPath, leafHash, rootFromPath, statePath, verifyInclusion, verifyPresence } from "./merkle.js";
import { isValidSignature, keyIdOf } from "./p256.js";
import { FinalProof, readReceipt, readRevealed, unpack, unpackBytes, unpackPath } from "./receipt_file.js";
import { encodeAs } from "./schema.js";
import {
  AnyRecord, BodyItem, Envelope, Header, KeyEntry, PRIVATE_FIELDS, PrivateField, ROLE, VotingEntry,
} from "./structs.js";
import { encode, fromHex, hashOf, ProofError, same, taggedBytes, toHex } from "./wire.js";

/**
 * Verify a receipt.
 *
 * receipt, genesis: both files, the text or the bytes of each. trustedChainId: the genesis hash (hex) that the user
 * trusts; if it is empty, the genesis file is trusted. onStep: called with each step when it begins (ok null) and when
 * it is done.
 *
 * Returns {ok, steps, where, what, expected, actual, verdict}: each step {name, title, ok, facts: [[label, value]]};
 * `where` names what failed, as ledger-verify does; `verdict` is what a good receipt proves.
 */
export async function verifyReceipt(receipt, genesis, trustedChainId = "", onStep = () => {}) {
  const steps = [];
  async function step(name, title, work) {
    const one = { name, title, ok: null, facts: [] };
    steps.push(one);
    onStep(one);
    try {
      const result = await work((label, value) => one.facts.push([label, value]));
      one.ok = true;
      return result;
    } catch (error) {
      one.ok = false;
      if (error instanceof ProofError) one.facts.push(...factsOf(error));
      throw error;
    } finally {
      onStep(one);
    }
  }
  try {
    const verdict = await verifyAll(receipt, genesis, trustedChainId, step);
    return { ok: true, steps, where: "", what: "", expected: "", actual: "", verdict };
  } catch (error) {
    if (!(error instanceof ProofError)) throw error;
    const { where, what, expected, actual } = error;
    return { ok: false, steps, where, what, expected, actual, verdict: null };
  }
}

function factsOf({ where, what, expected, actual }) {
  return [["Fails at", where], ["Reason", what], ["Expected", expected], ["Found", actual]].filter(([, text]) => text);
}

async function verifyAll(receipt, genesis, trustedChainId, step) {
  const title = trustedChainId ? "The genesis file matches the trusted hash" : "The genesis file is valid";
  const chain = await step("genesis", title, (note) => checkGenesis(genesis, trustedChainId, note));
  const { file, revealed, otherKeys } = await step("file", "The file is a well-formed receipt", (note) => {
    note("Size", `${sizeOf(receipt)} bytes`);
    return readReceipt(receipt);
  });
  await step("chain_id", "The receipt belongs to this chain", (note) => {
    checkEqual("chain_id", chain.chainId, file.chain_id);
    note("Chain ID", toHex(file.chain_id));
  });
  const context = { ...chain, file, otherKeys };
  await step("transaction", "The record is in the transaction signed by the member", (note) =>
    checkTransaction(context, note));
  await step("block", "The transaction is in the block", (note) => {
    context.final = unpack(file.final, FinalProof, "final");
    context.header = file.header === null ? context.final.header : unpack(file.header, Header, "header");
    return checkBlock(context, note);
  });
  const { final, header } = context;
  await step("key", "The member's key is allowed to sign records", (note) => checkKey(context, note));
  await step("signature", "The member's signature is valid", (note) => checkSignature(context, note));
  const blockId = await hashOf("header", Header.toWire(header));
  await step("history", "The block is in the history of the final block", (note) =>
    checkHistory(context, blockId, note));
  const trusted = await step("voting_sets", "The voting set is derived from the genesis", (note) =>
    followSets(context, note));
  await step("final", "A quorum of the voting set finalised the block", async (note) => {
    await checkVoting(final, trusted, chain.chainId, "final", note);
  });
  if (revealed !== undefined) {
    await step("revealed", "The disclosed fields match the record's commitment", (note) =>
      checkRevealed(revealed, file.record.party_commitment, note));
  }
  const raw = revealed?.find(({ name }) => name === "raw")?.value ?? "";
  const joint = !holdsJointCall(raw) ? null : await step("joint_call", "The signed call matches the record",
    (note) => checkJointCall(raw, context, revealed, note));
  return { ...verdictOf(file, trusted, final, blockId, revealed), joint_call: joint };
}

/** Return {call, signatures: [{side, number, carrier}]} of a call that its ends signed; carrier is null if unknown. */
async function checkJointCall(raw, { file, genesis, chainId, otherKeys }, revealed, note) {
  const { call, signatures } = readJointCall(raw);
  const shown = Object.fromEntries(revealed.filter(({ name }) => name === "caller" || name === "callee")
    .map(({ name, value }) => [name, value ?? ""]));
  checkRecordOf(call, file.record, shown);
  const others = otherKeys.filter(({ roles }) => roles & ROLE.submit);
  const keys = await provenKeys(genesis, [{ member_id: file.envelope.member_id, public_key: file.key.public_key }, ...others]);
  const checked = [];
  for (const entry of signatures) {
    const carrier = await checkSide(call, entry, { chainId, keys });
    checked.push({ side: entry.side, number: `+${call[entry.side]}`, carrier });
  }
  for (const side of ["caller", "callee"]) note(side, signatureText(checked, side));
  return { call, signatures: checked };
}

/** Say who signed at one end of a call; `signatures`: of `checkJointCall`. */
export function signatureText(signatures, side) {
  const signed = signatures.find((one) => one.side === side);
  if (!signed) return "did not sign";
  return `${signed.number} signed; ${signed.carrier ? `a key of ${signed.carrier} certified the number`
    : "the number certificate was not checked, because its key is not in the genesis file"}`;
}

function verdictOf(file, trusted, final, blockId, revealed) {
  return {
    record: file.record,
    member_id: file.envelope.member_id,
    tx_id: toHex(file.tx_id),
    index: file.index,
    void: file.void === 1,
    height: file.height,
    block_id: toHex(blockId),
    block_ms: file.block_ms,
    final_height: final.header.height,
    set_id: trusted.setId,
    revealed: revealed ?? [],
  };
}

function checkEqual(where, expected, actual) {
  if (!same(expected, actual)) throw new ProofError("inconsistent with the rest of the receipt", { where, expected, actual });
}

async function checkGenesis(genesis, trustedChainId, note) {
  const chain = await readGenesis(genesis);
  note("Name", chain.genesis.name);
  note("Computed hash", toHex(chain.chainId));
  if (trustedChainId && trustedChainId !== toHex(chain.chainId)) {
    throw new ProofError("the genesis file does not match the trusted hash", {
      where: "genesis", expected: trustedChainId, actual: chain.chainId,
    });
  }
  return chain;
}

async function checkPath(where, leaf, index, size, path, root, note) {
  const hashes = unpackPath(path, where);
  note("Leaf", toHex(leaf));
  note("Position", `${index} of ${size}, ${hashes.length} hashes in the path`);
  note("Computed root", toHex(root));
  try {
    await verifyInclusion(leaf, index, size, hashes, root);
  } catch (error) {
    if (!(error instanceof ProofError)) throw error;
    const place = error.where === "" || error.where === "path" ? where : `${where}.${error.where}`;
    throw new ProofError(error.what, { ...error, where: place });
  }
}

async function checkTransaction({ file, chainId }, note) {
  const part = file.envelope;
  const leaf = await leafHash(encodeAs(AnyRecord, file.record));
  await checkPath("item_path", leaf, file.index, part.item_count, file.item_path, part.items_root, note);
  const envelope = {
    version: 1, chain_id: chainId, kind: "records", ...part, key_id: await keyIdOf(file.key.public_key),
  };
  const txId = await hashOf("tx", Envelope.toWire(envelope));
  note("Computed ID", toHex(txId));
  checkEqual("tx_id", txId, file.tx_id);
}

/** Return whether record `index` is void; records beyond the end of the bitmap are not. */
export function isVoid(bitmap, index) {
  const byte = Number(BigInt(index) >> 3n);
  return byte < bitmap.length && ((bitmap[byte] >> Number(BigInt(index) & 7n)) & 1) === 1;
}

async function checkBlock({ file, header, genesis, chainId }, note) {
  const bitmap = unpackBytes(file.void_bitmap, "void_bitmap");
  const leaf = await leafHash(encode(BodyItem.toWire({ tx_id: file.tx_id, void_bitmap: bitmap })));
  await checkPath("tx_path", leaf, file.tx_index, header.tx_count, file.tx_path, header.tx_root, note);
  const bitmapBytes = (file.envelope.item_count + 7) >> 3;
  if (bitmap.length !== 0 && bitmap.length !== bitmapBytes) {
    throw new ProofError("the bitmap does not match the transaction", { where: "void_bitmap", expected: bitmapBytes });
  }
  checkEqual("void", isVoid(bitmap, file.index) ? 1 : 0, file.void);
  note("Counted", file.void ? "no: the same call leg was already recorded" : "yes");
  checkEqual("header.chain_id", chainId, header.chain_id);
  checkEqual("height", header.height, file.height);
  const blockMs = BigInt(genesis.genesis_time_ms) + BigInt(header.slot) * BigInt(genesis.parameters.slot_ms);
  if (blockMs !== BigInt(file.block_ms)) {
    throw new ProofError("inconsistent with the rest of the receipt", {
      where: "block_ms", expected: blockMs, actual: file.block_ms,
    });
  }
  note("Block", `height ${file.height}, slot ${header.slot}`);
}

async function checkKey({ file, final, otherKeys }, note) {
  const { public_key, roles, standing, path } = file.key;
  if (!(roles & ROLE.submit)) {
    throw new ProofError("the key is not allowed to submit records", { where: "key.roles", expected: "a submit key", actual: roles });
  }
  const entry = { member_id: file.envelope.member_id, public_key, roles, standing };
  await checkEntry(entry, path, final, "key.path", note);
  for (const [number, { path: way, ...other }] of otherKeys.entries()) {
    await checkEntry(other, way, final, `other_keys[${number}].path`, note);
  }
}

async function checkEntry(entry, path, final, where, note) {
  const siblings = unpackPath(path, where, 256);
  const keyId = await keyIdOf(entry.public_key);
  note("Key", `${toHex(keyId)} of ${entry.member_id}, ${entry.standing}`);
  note("Path length", String(siblings.length));
  try {
    const root = final.header.state_root;
    await verifyPresence(root, await statePath("key", keyId), encodeAs(KeyEntry, entry), siblings);
  } catch (error) {
    if (!(error instanceof ProofError)) throw error;
    throw new ProofError(error.what, { ...error, where });
  }
}

async function checkSignature({ file, chainId }, note) {
  const envelope = {
    version: 1, chain_id: chainId, kind: "records", ...file.envelope, key_id: await keyIdOf(file.key.public_key),
  };
  const message = taggedBytes("tx", encodeAs(Envelope, envelope));
  note("Signature", toHex(file.signature));
  note("Signed by", toHex(file.key.public_key));
  if (!(await isValidSignature(file.key.public_key, message, file.signature))) {
    throw new ProofError("the submitter's signature does not verify", { where: "signature", actual: file.signature });
  }
}

async function checkHistory({ file, final }, blockId, note) {
  note("Computed ID", toHex(blockId));
  if (file.header === null) {
    checkEqual("history_path", "", file.history_path);
    note("Same as the final block", `height ${file.height}`);
    return;
  }
  const { height, history_root: root } = final.header;
  await checkPath("history_path", await leafHash(blockId), file.height, height, file.history_path, root, note);
}

async function followSets({ file, genesis, chainId }, note) {
  let trusted = await foundingSet(genesis);
  note("Set 0, from the genesis", names(trusted));
  for (const [number, value] of file.set_changes.entries()) {
    const where = `set_changes[${number}]`;
    const change = unpack(value, FinalProof, where);
    const pending = await checkVoting(change, trusted, chainId, where, () => {});
    if (pending === null) {
      throw new ProofError("the voting set does not change here", {
        where: `${where}.pending`, expected: "the next voting set",
      });
    }
    trusted = pending;
    note(`Set ${trusted.setId}, agreed on at height ${change.header.height}`, names(trusted));
  }
  return trusted;
}

function names({ producers }) {
  return producers.map((producer) => producer.member_id).join(", ");
}

/** Check that the trusted voting set made a block final; return the next voting set, null if none is pending. */
async function checkVoting(proof, trusted, chainId, where, note) {
  const { header, siblings, parts } = proof;
  checkEqual(`${where}.header.chain_id`, chainId, header.chain_id);
  const pending = await pendingOf(proof);
  const voting = { set_id: trusted.setId, producers: trusted.producers, pending };
  try {
    await verifyPresence(header.state_root, await statePath("voting"), encodeAs(VotingEntry, voting), siblings);
  } catch (error) {
    if (!(error instanceof ProofError)) throw error;
    throw new ProofError(error.what, { ...error, where: `${where}.siblings` });
  }
  const next = pending && { setId: trusted.setId + 1, producers: pending.producers };
  const sets = next ? [trusted, next] : [trusted];
  if (parts.length !== sets.length) {
    throw new ProofError("signed by other sets", {
      where: `${where}.certificate.parts`, expected: sets.length, actual: parts.length,
    });
  }
  const id = await hashOf("header", Header.toWire(header));
  const link = [chainId, header.height, id, BigInt(header.height) + 1n, proof.t_id];
  const message = taggedBytes("vote", encode(link));
  note("Final block", `height ${header.height}, ${toHex(id)}`);
  for (const [i, part] of parts.entries()) await checkPart(part, sets[i], message, `${where}.certificate`, note);
  return next;
}

async function pendingOf({ pending }) {
  if (pending === null) return null;
  const producers = await Promise.all(pending.producers.map(async ({ member_id, public_key }) => ({
    member_id, key_id: await keyIdOf(public_key), public_key,
  })));
  return { height: pending.height, producers };
}

async function checkPart(part, { setId, producers }, message, where, note) {
  const size = producers.length;
  const signers = bits(part.signers);
  if (part.signers.length !== (size + 7) >> 3 || (signers.length && signers.at(-1) >= size)) {
    throw new ProofError("the bitmap does not match the set", {
      where: `${where}.parts.signers`, expected: `${size} producers`,
    });
  }
  const quorum = Math.floor((2 * size) / 3) + 1;
  if (signers.length !== quorum || part.signatures.length !== signers.length) {
    throw new ProofError("too few signatures for a quorum", {
      where: `${where}.parts.signers`, expected: quorum, actual: signers.length,
    });
  }
  for (const [i, signer] of signers.entries()) {
    if (!(await isValidSignature(producers[signer].public_key, message, part.signatures[i]))) {
      throw new ProofError("the signature does not verify", {
        where: `${where}.parts.signatures`, actual: part.signatures[i],
      });
    }
  }
  note(`Signers in set ${setId}`, signers.map((signer) => producers[signer].member_id).join(", "));
  note("Quorum", `${quorum} of ${size}`);
}

/** Return the set bits of a bitmap, ascending, lowest bit of the first byte first. */
function bits(bitmap) {
  return Array.from(bitmap).flatMap((byte, i) => [0, 1, 2, 3, 4, 5, 6, 7].filter((b) => (byte >> b) & 1)
    .map((b) => 8 * i + b));
}

async function checkRevealed(document, commitment, note) {
  let before = -1;
  for (const { field, path, where } of readRevealed(document)) {
    const index = PRIVATE_FIELDS.indexOf(field.name);
    const data = await hashOf("private", PrivateField.toWire(field));
    let root = null;
    try {
      root = await rootFromPath(await leafHash(data), index, PRIVATE_FIELDS.length, path);
    } catch (error) {
      if (!(error instanceof ProofError)) throw error;
    }
    if (root === null || !same(root, commitment)) {
      throw new ProofError("name, value, salt and path do not match the record's party_commitment", { where });
    }
    if (index <= before) throw new ProofError("must be in order and unique", { where: `${where}.name` });
    before = index;
    note(field.name, shownText(new TextDecoder("utf-8", { ignoreBOM: true }).decode(field.value)));
  }
}

/**
 * Return the text of `receipt` with the private fields `names` revealed, after verifying it.
 *
 * kept: the private part as {name: {salt, value}}. Throws ProofError if the receipt is of another record.
 */
export async function revealFields(receipt, kept, names, genesis) {
  const document = { ...JSON.parse(receipt), personal_data: 1, revealed: await revealedEntries(kept, names) };
  const lines = Object.entries(document).map(([name, value]) => `${JSON.stringify(name)}:${JSON.stringify(value)}`);
  const made = `{${lines.join(",\n")}}\n`;
  const { ok, where, what } = await verifyReceipt(made, genesis);
  if (!ok) throw new ProofError(what, { where });
  return made;
}

/** Return the private fields `names` as receipts show them; kept: as for `revealFields`. */
export async function revealedEntries(kept, names) {
  const leaves = [];
  for (const name of PRIVATE_FIELDS) {
    const field = { name, salt: fromHex(kept[name].salt), value: new TextEncoder().encode(kept[name].value) };
    leaves.push(await hashOf("private", PrivateField.toWire(field)));
  }
  const revealed = [];
  for (const [index, name] of PRIVATE_FIELDS.entries()) {
    if (!names.includes(name)) continue;
    const path = await inclusionPath(leaves, index);
    const packed = btoa(path.map((hash) => String.fromCharCode(...hash)).join(""));
    revealed.push({ name, value: kept[name].value, salt: kept[name].salt, path: packed });
  }
  return revealed;
}
