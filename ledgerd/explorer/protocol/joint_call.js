// A call as both of its ends state it: one record with what each has measured, signed with the keys of both numbers.
// Source: docs/spec/protocol.md, "Joint calls".

import { parseJson } from "./json.js";
import { isValidSignature, keyIdOf, sign } from "./p256.js";
import {
  bytes, count, exactly, fromReadable, int, isObject, list, enumeration, optional, struct, text, timeMs, u32,
} from "./schema.js";
import { CallRecord, ROLE } from "./structs.js";
import { encode, hashOf, ProofError, sameBytes, taggedBytes, toHex } from "./wire.js";

const FIELD = "joint_call"; // the only field of the document in the private field `raw`

const digits = text(/^(?:[1-9][0-9]{2,14})?$/);

const Measured = struct("Measured", {
  codec: text(/^[ -~]{0,32}$/),
  answer_ms: timeMs,
  end_ms: timeMs,
  packets_sent: count,
  packets_received: count,
  packets_lost: count,
  jitter_us: optional(u32),
  rtt_us: optional(u32),
  mos_milli: optional(int(1_000, 5_000)),
});

export const JointCall = struct("JointCall", {
  id: bytes(16),
  caller: digits,
  callee: digits,
  setup_ms: timeMs,
  answer_ms: timeMs,
  end_ms: timeMs,
  sip_code: CallRecord.fields.sip_code,
  released_by: CallRecord.fields.released_by,
  caller_measured: optional(Measured),
  callee_measured: optional(Measured),
});

export const NumberCertificate = struct("NumberCertificate", {
  number: bytes(16),
  public_key: bytes(33),
  until_ms: timeMs,
  key_id: bytes(20),
  signature: bytes(64),
});

const CallSignature = struct("CallSignature", {
  side: enumeration({ caller: 1, callee: 2 }),
  certificate: NumberCertificate,
  signature: bytes(64),
});

const SignedCall = struct("SignedCall", {
  version: exactly(1),
  call: JointCall,
  signatures: list(CallSignature, 1, 2),
});

/** Return a value in the readable form, as programs make it, as one of `kind`. Throws ProofError. */
export const asStruct = (kind, value) => fromReadable(kind, parseJson(JSON.stringify(value)));

const signedBytes = (call, chainId) => taggedBytes("jointcall", encode([chainId, JointCall.toWire(call)]));

/**
 * Return the signature of one end of a call, as an entry for `jointCallText`.
 *
 * call: a JointCall in the readable form. side: "caller" or "callee". certificate: of `readCertificate`.
 */
export async function signJointCall(call, { side, pair, certificate, chainId }) {
  return { side, certificate, signature: toHex(await sign(pair, signedBytes(asStruct(JointCall, call), chainId))) };
}

/**
 * Throw ProofError unless one end of a call signed it, with a certificate of its number.
 *
 * Whether a carrier signed that certificate is for `checkCertificate`.
 */
export async function checkSignature(call, entry, { chainId }) {
  const joint = asStruct(JointCall, call);
  const { side, certificate, signature } = asStruct(CallSignature, entry);
  const number = (await hashOf("number", [chainId, joint[side]])).slice(0, 16);
  if (!sameBytes(certificate.number, number)) {
    throw new ProofError(`the certificate is not for the ${side}'s number`, { where: "certificate" });
  }
  if (certificate.until_ms < joint.end_ms) {
    throw new ProofError("the certificate expired before the call", { where: "certificate" });
  }
  if (!(await isValidSignature(certificate.public_key, signedBytes(joint, chainId), signature))) {
    throw new ProofError(`the ${side}'s signature is invalid`, { where: "signature" });
  }
}

/** Throw ProofError unless a carrier's key signed a certificate. */
export async function checkCertificate(certificate, publicKey, { chainId }) {
  const { signature, ...signed } = asStruct(NumberCertificate, certificate);
  const message = taggedBytes("usercard", encode([chainId, ...Object.values(signed)]));
  if (!(await isValidSignature(publicKey, message, signature))) {
    throw new ProofError("the certificate was not signed with the carrier's key", { where: "certificate.signature" });
  }
}

const RECORDED = ["setup_ms", "answer_ms", "end_ms", "sip_code", "released_by"];

/**
 * Throw ProofError unless a record and the private fields shown with it are those of a joint call.
 *
 * Otherwise the signatures of an earlier call could be put beside another one. shown: {caller, callee} as text, or
 * without those that are not shown.
 */
export function checkRecordOf(call, record, shown) {
  // Carriers check the numbers of such records only.
  if (record.service !== "webrtc") {
    throw new ProofError("the record is not from a browser phone", { where: "record.service", expected: "webrtc" });
  }
  for (const name of RECORDED) {
    if (String(call[name]) !== String(record[name])) {
      throw new ProofError("the signed call does not match the record", {
        where: `${FIELD}.call.${name}`, expected: record[name], actual: call[name],
      });
    }
  }
  for (const [name, text] of Object.entries(shown)) {
    if (text.replace(/^\+/, "") !== call[name]) {
      throw new ProofError("the ends of the call signed a different number", {
        where: `${FIELD}.call.${name}`, expected: text, actual: call[name],
      });
    }
  }
}

/** Return the keys that a genesis file proves, and `more`, by their ids: Map of {member_id, public_key}. */
export async function provenKeys(genesis, more = []) {
  const listed = genesis.members.flatMap(({ member_id, keys }) => keys.filter(({ roles }) => roles & ROLE.submit)
    .map(({ public_key }) => ({ member_id, public_key })));
  return new Map(await Promise.all([...listed, ...more].map(async (key) => [toHex(await keyIdOf(key.public_key)), key])));
}

/**
 * Return the member whose key signed a number certificate, null if `keys` does not have that key.
 *
 * Throws ProofError if one end did not sign the call, or `keys` has the key and it did not sign the certificate.
 */
export async function checkSide(call, entry, { chainId, keys }) {
  await checkSignature(call, entry, { chainId });
  const key = keys.get(entry.certificate.key_id);
  if (!key) return null;
  await checkCertificate(entry.certificate, key.public_key, { chainId });
  return key.member_id;
}

/** Return the value of the private field `raw`; signatures: of `signJointCall`, the other end's after `checkSignature`. */
export function jointCallText(call, signatures) {
  return JSON.stringify({ [FIELD]: { version: 1, call, signatures } });
}

function parsed(raw) {
  try {
    return parseJson(raw);
  } catch (error) {
    if (error instanceof ProofError) return null;
    throw error;
  }
}

/** Return whether the private field `raw` holds a joint call, valid or not. */
export function holdsJointCall(raw) {
  const document = parsed(raw);
  return isObject(document) && Object.keys(document).join() === FIELD;
}

/**
 * Return {call, signatures} of the private field `raw` in the readable form, null if that holds something else.
 *
 * Throws ProofError, naming the invalid field.
 */
export function readJointCall(raw) {
  if (!holdsJointCall(raw)) return null;
  const { signatures } = fromReadable(SignedCall, parsed(raw)[FIELD], FIELD);
  if (new Set(signatures.map((one) => one.side)).size < signatures.length) {
    throw new ProofError("the same party signed twice", { where: `${FIELD}.signatures` });
  }
  const { call, signatures: entries } = JSON.parse(raw)[FIELD];
  return { call, signatures: entries };
}
