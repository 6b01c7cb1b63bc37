// Shows the contents of a call record, every field with its unit. The record comes from the node's JSON or from a
// receipt.

import { localAndUtcTime, muted, panel } from "../lib/components.js";
import { factList, h, table } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { energyElsewhere } from "./energy_figures.js";

const ALL_LOST_PPM = 1_000_000;
const ONE_WAY_PPM = 950_000;

const given = (value, show) => (value === null ? null : show(value));

/** Return the contents of a record, from the node's JSON or a receipt; `codecs` are the rows of the codec registry. */
export function recordPanels(record, codecs) {
  if (record.stream) return streamingPanels(record, codecs);
  return [
    h("div", { class: "grid two" },
      h("div", null, panel("Call", callFacts(record)), panel("Media", mediaFacts(record, codecs))),
      h("div", null, panel("Voice quality", audioFault(record.quality), qualityFacts(record.quality), estimateNote(record, codecs)),
        panel("Energy", energyFacts(record.energy)))),
    record.levels ? panel("Levels and bursts", muted("Additional values from an RFC 3611 voice metrics report."), levelFacts(record.levels)) : null,
  ];
}

/** Return the voice quality and the energy of a call, side by side. */
export const qualityAndEnergy = (record, codecs) => h("div", { class: "grid two" },
  panel("Voice quality", audioFault(record.quality), qualityFacts(record.quality), estimateNote(record, codecs)), panel("Energy", energyFacts(record.energy)));

function streamingPanels(record, codecs) {
  const { session, quality, shown } = streamPanels(record);
  return [
    h("div", { class: "grid two" }, h("div", null, session), h("div", null, quality, panel("Energy", energyFacts(record.energy)))),
    shown,
    // A session over RTP has the same packet figures as a call.
    record.quality ? h("div", { class: "grid two" }, panel("Packets", mediaFacts(record, codecs)),
      panel("Packet quality", qualityFacts(record.quality))) : null,
  ];
}

function callFacts(record) {
  const { setup_ms: setup, answer_ms: answer, end_ms: end } = record;
  return factList(
    ["Start", localAndUtcTime(setup)],
    ["Answered", answer ? [localAndUtcTime(answer), muted(` · after ${f.duration(Math.max(0, answer - setup))}`)] : "never"],
    ["Ended", localAndUtcTime(end)],
    ["Duration", answer ? [f.duration(Math.max(0, end - answer)), muted(` · ${f.count(f.billedSeconds(Math.max(0, end - answer)))} s billed`)] : "none"],
    ["SIP response", f.sip(record.sip_code)],
    ["Q.850 cause", f.q850(record.q850_cause)],
    ["Released by", record.released_by],
  );
}

function mediaFacts(record, codecs) {
  const codec = codecs.find((row) => row.row === record.codec);
  const named = record.codec === 0 ? "unknown" : !codec ? "defined in the chain's codec table" : [codec.name, codec.packet_us ? `, ${f.usAsMs(codec.packet_us)} packets` : "",
    codec.concealment === "plc" ? ", with loss concealment" : ""];
  return factList(
    ["Codec", [named, muted(` · codec ID ${record.codec}`)]],
    ["Packets sent", f.count(record.packets_sent)],
    ["Packets received", f.count(record.packets_received)],
    ["Payload sent", f.octets(record.octets_sent)],
    ["Payload received", f.octets(record.octets_received)],
  );
}

/** Return the round trip, jitter and loss of a reading, as texts. */
function networkFigures(mos) {
  const roundTrip = mos.rtt_us ? f.usAsMs(mos.rtt_us) : "not measured";
  // A record has zeros for the figures that its CDR lacks.
  if (!(mos.rtt_us || mos.jitter_us || mos.loss_ppm)) return ["no delay, jitter or loss reported"];
  return [`round trip ${roundTrip}`, `jitter ${f.usAsMs(mos.jitter_us)}`, `loss ${f.ppm(mos.loss_ppm)}`];
}

const mosWithLabel = (mos) => [h("strong", null, f.milli(mos.mos_milli)), muted(` · ${networkFigures(mos).join(" · ")}`)];

/** Return what a call's page says about the cause of its MOS, for a cell in a list. */
export function causeOfMos(quality) {
  const [name] = describeFault(quality) ?? [];
  return [name ? h("strong", { class: "warn" }, name) : null,
    networkFigures(quality.mean).toReversed().map((text) => h("span", { class: "second" }, text))];
}

/** Return [name, text] if the record shows one-way audio or dead air. Source: docs/reference/quality.md. */
export function describeFault(quality) {
  if (quality?.worst?.loss_ppm !== ALL_LOST_PPM) return null;
  const side = { caller: "the caller", callee: "the callee" }[quality.observer] ?? "one side";
  return quality.mean.loss_ppm >= ONE_WAY_PPM && quality.observer !== "both"
    ? ["One-way audio.", `No audio was seen to reach ${side}.`]
    : ["Dead air.", `The audio stopped ${f.duration(quality.worst.at_ms)} after setup.`];
}

function audioFault(quality) {
  const [name, text] = describeFault(quality) ?? [];
  return name ? h("p", { class: "banner warn" }, h("strong", null, name), ` ${text}`) : null;
}

/** Return a note if an R factor was calculated for a codec that has no published values. */
function estimateNote({ quality, codec: row }, codecs) {
  const codec = codecs.find((each) => each.row === row);
  if (quality?.method !== "measured" || quality.r_milli === null || !codec || codec.has_published_values) return null;
  return h("p", { class: "note" }, "This MOS is an estimate, because ITU-T G.113 does not have all the values for this codec.");
}

function qualityFacts(quality) {
  if (!quality) return h("p", { class: "empty-note" }, "Not measured.");
  const worst = (moment) => given(moment, (mos) => [mosWithLabel(mos), muted(` · ${f.duration(mos.at_ms)} after setup`)]);
  return [
    h("p", { class: "score" }, h("strong", null, f.milli(quality.mean.mos_milli)),
      ` ${f.kindName(quality.kind)} by `, h("code", null, f.methodName(quality.method)), muted(`, ${f.words(quality.band)}`)),
    factList(
      ["Mean", mosWithLabel(quality.mean)], ["Worst", worst(quality.worst)], ["Best", worst(quality.best)],
      ["R factor", given(quality.r_milli, f.milli)],
      ["One-way delay", given(quality.one_way_us, (value) => `${f.usAsMs(value)} mouth to ear`)],
      ["Measured by", quality.observer],
      ["Reports", f.count(quality.samples)],
      ...packetFacts(quality),
    ),
  ];
}

/** Return the packet counts. If the platform reported none, 0 lost packets would be misleading. */
function packetFacts(quality) {
  if (!quality.packets_expected) return [["Packets", "not measured"]];
  return [
    ["Packets expected", f.count(quality.packets_expected)],
    ["Lost", [f.count(quality.packets_lost), muted(` in ${f.plural(quality.loss_events, "burst")}`)]],
    ["Discarded", [f.count(quality.packets_discarded), muted(" arrived too late or too early")]],
  ];
}

const NETWORK_METHODS = {
  average_kwh_gb: "average kWh/GB",
  power_marginal: "marginal power",
  power_attributed: "attributed power",
  metered: "metered",
};

function energyFacts(energy) {
  if (!energy) return h("p", { class: "empty-note" }, "Not in this record. ", energyElsewhere());
  const server = Math.floor((energy.server_mj * energy.pue_milli + 500) / 1000);
  return [
    h("p", { class: "score" }, h("strong", null, f.mass(energy.co2_ug)), " CO\u2082e",
      muted(` · ${f.energy(energy.device_mj + energy.network_mj + server)}`)),
    factList(
      ["Device", [f.energy(energy.device_mj), muted(` · ${f.words(energy.device_class)}`)]],
      ["Network", [f.energy(energy.network_mj), muted(` · ${NETWORK_METHODS[energy.method]}, ${f.words(energy.boundary)}`)]],
      ["Servers", [f.energy(energy.server_mj), muted(` · PUE ${f.milli(energy.pue_milli)}, ${f.energy(server)} in total`)]],
      ["Grid", [h("code", null, energy.grid_zone),
        muted(` · ${f.significant(energy.intensity_mg_per_kwh / 1000)} g CO\u2082e/kWh according to ` +
          `${energy.intensity_table}`)]],
    ),
  ];
}

function levelFacts(levels) {
  return factList(
    ["Signal", given(levels.signal_dbm0, (value) => `${value} dBm0`)],
    ["Noise", given(levels.noise_dbm0, (value) => `${value} dBm0`)],
    ["Residual echo return loss", given(levels.rerl_db, (value) => `${value} dB`)],
    ["Lost or discarded in bursts", given(levels.burst_density, (value) => f.percent(value, 256))],
    ["Lost or discarded in gaps", given(levels.gap_density, (value) => f.percent(value, 256))],
    ["Mean burst", given(levels.burst_ms, (value) => `${value} ms`)],
    ["Mean gap", given(levels.gap_ms, (value) => `${value} ms`)],
    ["Jitter buffer", given(levels.jitter_buffer_ms, (value) => `${value} ms`)],
    ["Maximum jitter buffer", given(levels.jitter_buffer_max_ms, (value) => `${value} ms`)],
    ["End system delay", given(levels.end_system_delay_ms, (value) => `${value} ms`)],
  );
}

const CONTENTS = { live: "live", on_demand: "on demand", unknown: "not reported" };
const DELIVERIES = { adaptive_http: "in segments over HTTP", progressive: "as one file over HTTP", real_time: "in real time" };
const ENDED_BY = { caller: "the viewer", callee: "the service, or by reaching the end of the content", network: "the network", unknown: "unknown" };
const CODECS = {
  h264: "H.264", h265: "H.265", h266: "H.266", vp8: "VP8", vp9: "VP9", av1: "AV1", mpeg2: "MPEG-2",
  mp2: "MP2", mp3: "MP3", ac3: "AC-3", eac3: "E-AC-3", aac_lc: "AAC-LC", he_aac: "HE-AAC", opus: "Opus", unknown: "unknown codec",
};

const size = (width, height) => (width && height ? `${width} × ${height}` : "unknown size");
const rate = (kbps) => (kbps ? `${f.count(kbps)}\u00a0kbit/s` : "unknown bitrate");

/** Return the title of a streaming session's record. */
export function streamSummary({ stream }) {
  const stalls = stream.stalls ? `, ${f.plural(stream.stalls.count, "stall")}` : "";
  return `Streaming session, ${f.duration(stream.played_ms)} played${stalls}`;
}

/** Return the panels of a streaming session, without its energy. */
function streamPanels(record) {
  const { stream } = record;
  return {
    session: [panel("Session", sessionFacts(record)), panel("Media", streamMediaFacts(record))],
    quality: panel("Viewing quality", streamQualityFacts(stream.quality)),
    shown: stream.video.length ? panel("Renditions played", shownTable(stream.video)) : null,
  };
}

function sessionFacts(record) {
  const { setup_ms: setup, answer_ms: answer, end_ms: end, stream } = record;
  const rest = Math.max(0, end - answer) - stream.played_ms - (stream.stalls?.total_ms ?? 0);
  return factList(
    ["Requested", localAndUtcTime(setup)],
    ["Started", answer ? [localAndUtcTime(answer), muted(` · after ${f.duration(Math.max(0, answer - setup))}`)] : "never"],
    ["Ended", [localAndUtcTime(end), muted(` · by ${ENDED_BY[record.released_by]}`)]],
    ["Played", f.duration(stream.played_ms)],
    ["Stalls", stream.stalls ? stallsOf(stream.stalls) : muted("not monitored")],
    ["Paused or idle", answer && stream.stalls && rest > 0 ? f.duration(rest) : null],
  );
}

function stallsOf({ count, total_ms: total, longest_ms: longest }) {
  if (!count) return "none";
  return [h("span", { class: "warn" }, f.count(count)), muted(` · ${f.duration(total)} in total`,
    longest === null ? "" : `, longest ${f.duration(longest)}`)];
}

function streamMediaFacts({ stream, octets_sent: sent, octets_received: received }) {
  return factList(
    ["Content", CONTENTS[stream.content]],
    ["Delivery", DELIVERIES[stream.delivery]],
    ["Screen", [f.words(stream.screen), muted(` · ${size(stream.screen_width_px, stream.screen_height_px)}`)]],
    ["Audio", [CODECS[stream.audio_codec], muted(` · ${rate(stream.audio_kbps)}`)]],
    ["Rendition switches", given(stream.switches, f.count)],
    ["Frames dropped", given(stream.frames_dropped, (dropped) => [f.count(dropped),
      given(stream.frames, (all) => muted(` of ${f.count(all)}`))])],
    ["Sent", f.octets(sent)],
    ["Received", f.octets(received)],
  );
}

function streamQualityFacts(quality) {
  if (!quality) return h("p", { class: "empty-note" }, "No MOS was estimated. This does not indicate poor quality.");
  return [
    h("p", { class: "score" }, h("strong", null, f.milli(quality.mos_milli)), " MOS by ", h("code", null, f.methodName(quality.method))),
    factList(
      ["Video", given(quality.video_milli, f.milli)],
      ["Audio", given(quality.audio_milli, f.milli)],
      ["Audio and video, excluding stalls", given(quality.coding_milli, f.milli)],
      ["Stalling score, out of 5", given(quality.stalling_milli, f.milli)],
    ),
  ];
}

function shownTable(video) {
  const whole = video.reduce((sum, shown) => sum + shown.played_ms, 0);
  const longestFirst = [...video].sort((one, other) => other.played_ms - one.played_ms);
  return table("Video renditions", [["Size"], ["Video"], ["Bitrate", "n"], ["Played for", "n"]],
    longestFirst.map((shown) => [
      size(shown.width_px, shown.height_px),
      [CODECS[shown.codec], shown.fps_milli ? muted(` · ${f.significant(shown.fps_milli / 1000)} frames/s`) : null],
      rate(shown.kbps),
      [f.duration(shown.played_ms), muted(` · ${f.percent(shown.played_ms, whole)}`)],
    ]), { hidden: true });
}
