// Creates a call record from the statistics of a browser's getStats(), and the transaction that contains it.
// Source: docs/develop/browser-records.md, "A record of my own call"; docs/spec/protocol.md, "Call record", "Private part", "Transaction".

import { ONE_WAY_US_MAX, rate, rateFullband } from "./e_model.js";
import { rootOf } from "./merkle.js";
import { keyIdOf, publicKeyOf, sign } from "./p256.js";
import { encodeAs } from "./schema.js";
import { CallRecord, Envelope, PRIVATE_FIELDS, PrivateField, Transaction } from "./structs.js";
import { encode, hashOf, taggedBytes, toHex } from "./wire.js";

/**
 * Rows of the codec registry (codecs-1) for the codecs of browsers: by name, the row for each packet time in ms.
 * Browsers conceal losses, so G.711 is the row with concealment.
 */
export const CODEC_ROWS = {
  pcmu: { 10: 6, 20: 2, 30: 10 },
  pcma: { 10: 8, 20: 4, 30: 12 },
  g722: { 20: 71 },
  opus: { 10: 81, 20: 80 },
};
const G711 = { ieMilli: 0, bplMilli: 25_100, octetsPerMs: 8, codecUs: 125 };
/** The defaults of `ledgerctl mos --codec opus`. Bytes do not show the bit rate, because silence needs very few. */
const OPUS = { ieMilli: 7_200, bplMilli: 11_400 };
/** The first eight bytes of the call commitment of a user's record. */
const USER_RECORD_PREFIX = new TextEncoder().encode("user-rec");
const SHORTEST_TALK_MS = 5_000; // shorter calls, or calls with fewer packets, have no MOS, like in ledger-agent
const FEWEST_PACKETS = 250;
const U32_MAX = 0xffffffff;
const LIFETIME_MS = 3_600_000;

const ofType = (report, type) => report.filter((one) => one.type === type);
const ofAudio = (report, type) => ofType(report, type).filter((one) => (one.kind ?? one.mediaType) === "audio");
const sum = (many, name) => many.reduce((total, one) => total + (one[name] ?? 0), 0);
const whole = (value, most = Number.MAX_SAFE_INTEGER) => Math.min(Math.max(0, Math.round(value)), most);
const isGiven = (value) => typeof value === "number" && Number.isFinite(value);

/**
 * Return the CallRecord of a call.
 *
 * stats: reports of RTCPeerConnection.getStats() in the order they were taken, the last one before the connection was
 * closed. Each report iterates over its entries or values. Only audio is counted.
 * call: {leg, setup_ms, answer_ms, end_ms, released_by, party_commitment, call_commitment}.
 */
export function recordFromStats(stats, call) {
  const reports = stats.map(statsOf);
  const last = reports.at(-1) ?? [];
  const sent = ofAudio(last, "outbound-rtp");
  const received = ofAudio(last, "inbound-rtp");
  const codec = codecOf(last, received[0] ?? sent[0], call);
  const media = {
    packets_sent: soundPackets(sum(sent, "packetsSent"), sum(sent, "bytesSent"), codec),
    packets_received: soundPackets(sum(received, "packetsReceived"), sum(received, "bytesReceived"), codec),
    octets_sent: whole(sum(sent, "bytesSent")),
    octets_received: whole(sum(received, "bytesReceived")),
  };
  return {
    version: 1,
    service: "webrtc",
    leg: call.leg,
    party_commitment: call.party_commitment,
    call_commitment: call.call_commitment,
    setup_ms: call.setup_ms,
    answer_ms: call.answer_ms,
    end_ms: call.end_ms,
    sip_code: 0, // the call was set up without SIP
    q850_cause: 0,
    released_by: call.released_by,
    codec: codec.row,
    ...media,
    quality: qualityOf(reports, received, codec, media, call),
    levels: null,
    energy: null, // browsers cannot measure energy
  };
}

/**
 * Return what one end of a call measured, in the readable form of a joint call.
 *
 * stats, call: as for `recordFromStats`.
 */
export function measuredFromStats(stats, call) {
  const { packets_sent, packets_received, quality } = recordFromStats(stats, call);
  const reports = stats.map(statsOf);
  const last = reports.at(-1) ?? [];
  const received = ofAudio(last, "inbound-rtp");
  return {
    codec: codecOf(last, received[0] ?? ofAudio(last, "outbound-rtp")[0], call).name,
    answer_ms: call.answer_ms,
    end_ms: call.end_ms,
    packets_sent,
    packets_received,
    packets_lost: whole(sum(received, "packetsLost")),
    jitter_us: received.length ? meanJitterUs(reports) : null,
    rtt_us: roundTripUs(reports),
    mos_milli: quality?.mean.mos_milli ?? null,
  };
}

/** Return the objects of one report, whether it is an RTCStatsReport, its entries or its values. */
function statsOf(report) {
  return Array.from(report, (one) => (Array.isArray(one) ? one[1] : one));
}

/** Return {row, packetMs, name}; row 0 if the registry has none for this codec and packet time. */
function codecOf(report, stream, call) {
  const found = ofType(report, "codec").find((one) => one.id === stream?.codecId);
  const name = (found?.mimeType ?? "").replace(/^audio\//i, "").toLowerCase();
  const rows = CODEC_ROWS[name] ?? {};
  const packetMs = name.startsWith("pcm") ? g711PacketMs(report) : usualPacketMs(name, report, call);
  return { row: rows[packetMs] ?? 0, packetMs, name };
}

/** Return the possible packet time that fits the size of a packet best. */
function g711PacketMs(report) {
  const streams = ofAudio(report, "outbound-rtp");
  const packets = sum(streams, "packetsSent");
  const ms = packets ? sum(streams, "bytesSent") / packets / G711.octetsPerMs : 20;
  return [10, 20, 30].find((one) => Math.abs(ms - one) < 5) ?? 0;
}

/** Return 20 ms, unless more packets were sent than fit: longer packets cannot be distinguished from silence. */
function usualPacketMs(name, report, call) {
  const most = Math.ceil((call.end_ms - call.setup_ms) / 20);
  return name === "opus" && sum(ofAudio(report, "outbound-rtp"), "packetsSent") > most + 2 ? 10 : 20;
}

/**
 * Return the number of packets with sound. Browsers also send packets with only padding, to measure the bandwidth. If
 * all packets with sound have the same size, the octets (without padding) show their number.
 */
function soundPackets(packets, octets, { row, packetMs, name }) {
  if (row === 0 || !name.startsWith("pcm")) return whole(packets);
  return whole(Math.min(packets, octets / (packetMs * G711.octetsPerMs)));
}

function rateG711(packets, { pathUs, bufferedUs }) {
  const oneWayUs = whole(pathUs + bufferedUs + G711.codecUs, U32_MAX);
  const rated = rate(G711.ieMilli, G711.bplMilli, { ...packets, oneWayUs });
  return rated && { ...rated, method: "g107", band: "narrowband", oneWayUs };
}

/** Nodes cannot recompute this MOS, so its method is `measured`. They assume that a buffer is as long as the jitter. */
function rateOpus(packets, { pathUs, bufferedUs, jitterUs }) {
  const oneWayUs = whole(pathUs + Math.max(bufferedUs || 2 * jitterUs, jitterUs), ONE_WAY_US_MAX);
  const rated = rateFullband(OPUS.ieMilli, OPUS.bplMilli, { ...packets, oneWayUs });
  return { ...rated, method: "measured", band: "fullband", oneWayUs };
}

const RATINGS = { pcmu: rateG711, pcma: rateG711, opus: rateOpus };

/** Only gaps in the sequence numbers are loss, so silence, mute and hold are not. */
function qualityOf(reports, received, codec, media, call) {
  const rateCodec = codec.row !== 0 && RATINGS[codec.name];
  const talkMs = call.answer_ms ? call.end_ms - call.answer_ms : 0;
  const late = sum(received, "packetsLost"); // negative if packets arrived twice
  const lost = whole(late);
  const expected = media.packets_received + Math.round(late);
  if (!rateCodec || talkMs < SHORTEST_TALK_MS || expected < FEWEST_PACKETS || !media.packets_received) return null;
  const rttUs = roundTripUs(reports);
  if (rttUs === null) return null;
  const lossEvents = lost ? Math.min(Math.max(1, sum(received, "concealmentEvents")), lost, media.packets_received + 1) : 0;
  const jitterUs = meanJitterUs(reports);
  const delays = { pathUs: rttUs / 2 + 1000 * codec.packetMs, bufferedUs: bufferUs(received), jitterUs };
  const rated = rateCodec({ lost, expected, lossEvents }, delays);
  if (rated === null) return null;
  return {
    method: rated.method,
    band: rated.band,
    kind: "cq",
    observer: call.leg === "terminating" ? "callee" : "caller",
    samples: Math.min(reports.length, Math.floor((call.end_ms - call.setup_ms) / 1000) + 1),
    r_milli: rated.r_milli,
    one_way_us: rated.oneWayUs,
    packets_expected: expected,
    packets_lost: lost,
    packets_discarded: whole(sum(received, "packetsDiscarded"), expected - lost),
    loss_events: lossEvents,
    mean: {
      mos_milli: rated.mos_milli,
      rtt_us: rttUs,
      jitter_us: jitterUs,
      loss_ppm: Math.floor((2_000_000 * lost + expected) / (2 * expected)),
      at_ms: 0,
    },
    worst: null,
    best: null,
  };
}

/** Return the mean round trip from RTCP, else from the connectivity checks; null if neither has one. */
function roundTripUs(reports) {
  const last = reports.at(-1) ?? [];
  const pairs = ofType(last, "candidate-pair").filter((one) => one.nominated || one.state === "succeeded");
  for (const [found, total, measured] of [
    [ofAudio(last, "remote-inbound-rtp"), "totalRoundTripTime", "roundTripTimeMeasurements"],
    [pairs, "totalRoundTripTime", "responsesReceived"],
  ]) {
    const one = found.find((entry) => entry[measured] > 0 && isGiven(entry[total]));
    if (one) return whole((1_000_000 * one[total]) / one[measured], U32_MAX);
  }
  return null;
}

function bufferUs(received) {
  const emitted = sum(received, "jitterBufferEmittedCount");
  return emitted ? (1_000_000 * sum(received, "jitterBufferDelay")) / emitted : 0;
}

function meanJitterUs(reports) {
  const found = reports.flatMap((report) => ofAudio(report, "inbound-rtp").map((one) => one.jitter)).filter(isGiven);
  return found.length ? whole((1_000_000 * found.reduce((a, b) => a + b)) / found.length, U32_MAX) : 0;
}

// -- private part and identity ------------------------------------------------------------------------------------------

/** Return the private fields of `values` (by name), each with a fresh salt, in their order. */
export function makePrivatePart(values) {
  return PRIVATE_FIELDS.map((name) => ({
    name,
    salt: crypto.getRandomValues(new Uint8Array(32)),
    value: new TextEncoder().encode(values[name] ?? ""),
  }));
}

/** Return the commitment to private fields. */
export async function partyCommitment(fields) {
  const leaves = [];
  for (const field of fields) leaves.push(await hashOf("private", PrivateField.toWire(field)));
  return rootOf(leaves);
}

/** Return private fields in the JSON form of the API and of vault files: {name: {salt, value}}. */
export function privateToJson(fields) {
  return Object.fromEntries(
    fields.map(({ name, salt, value }) => [name, { salt: toHex(salt), value: new TextDecoder().decode(value) }]),
  );
}

/** Return a fresh key for call commitments, which never leaves the browser. */
export function generateRecordKey() {
  return crypto.subtle.generateKey({ name: "HMAC", hash: "SHA-256" }, false, ["sign"]);
}

/** Return the 16 bytes by which the owner of the key can identify a call. */
export async function callCommitment(recordKey, callId, fromTag, inviteCseq = 0) {
  const mac = await crypto.subtle.sign("HMAC", recordKey, encode([callId, fromTag, inviteCseq]));
  return new Uint8Array(mac).slice(0, 16);
}

/** Return a random call commitment that marks a user's own record of a call which the carrier records too. */
export function userCallCommitment() {
  const commitment = crypto.getRandomValues(new Uint8Array(16));
  commitment.set(USER_RECORD_PREFIX);
  return commitment;
}

// -- transaction ----------------------------------------------------------------------------------------------------------

/** Return {txId, raw, expiresMs}: a transaction of one record, signed with `pair` for a member. */
export async function signRecord(record, { pair, memberId, chainId, nowMs }) {
  const item = encodeAs(CallRecord, record);
  CallRecord.check(record, "record");
  const envelope = {
    version: 1,
    chain_id: chainId,
    kind: "records",
    member_id: memberId,
    key_id: await keyIdOf(await publicKeyOf(pair)),
    created_ms: nowMs,
    expires_ms: nowMs + LIFETIME_MS,
    item_count: 1,
    items_root: await rootOf([item]),
  };
  const signature = await sign(pair, taggedBytes("tx", encodeAs(Envelope, envelope)));
  const raw = encodeAs(Transaction, { envelope, signature, items: [item] });
  return { txId: toHex(await hashOf("tx", Envelope.toWire(envelope))), raw, expiresMs: envelope.expires_ms };
}

/** Return the readable form of a record: bytes as hex. */
export function readableRecord(record) {
  return JSON.parse(JSON.stringify(record, (_, value) => (value instanceof Uint8Array ? toHex(value) : value)));
}
