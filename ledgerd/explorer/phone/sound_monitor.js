// Collects the browser's statistics of a call, and says in plain words how it sounds.

/** Silence after which the other end may be gone: telephones send sound, or its pauses, many times a second. */
const GONE_AFTER_MS = 5_000;
/** Seconds over which the quality is judged. */
const WINDOW = 8;
const SHORT_GAPS = 0.01;
const MANY_GAPS = 0.05;
/** ITU-T G.114: a delay of more than 400 ms one way is not acceptable for conversations. */
const LATE_S = 0.4;

const LAST_ONLY = new Set(["inbound-rtp", "outbound-rtp", "remote-inbound-rtp", "candidate-pair", "codec"]);

export class SoundMonitor {
  constructor() {
    /** Reports for callrecord.js. Of all but the last one only the jitter counts, so only that is kept. */
    this.reports = [];
    this.window = [];
    this.received = 0;
    this.receivedAtMs = 0;
    this.silentMs = 0;
  }

  /** Add a report of getStats(), taken at a time. */
  add(report, nowMs) {
    const values = [...report.values()].filter((one) => LAST_ONLY.has(one.type));
    const inbound = values.find((one) => one.type === "inbound-rtp" && one.kind === "audio");
    const earlier = this.reports.at(-1);
    if (earlier) {
      this.reports[this.reports.length - 1] = earlier.filter((one) => one.type === "inbound-rtp")
        .map(({ type, kind, jitter }) => ({ type, kind, jitter }));
    }
    this.reports.push(values);
    const packets = inbound?.packetsReceived ?? 0;
    if (packets > this.received || !this.receivedAtMs) this.receivedAtMs = nowMs;
    this.received = packets;
    this.silentMs = nowMs - this.receivedAtMs;
    this.window = [...this.window, { inbound, pair: values.find((one) => one.type === "candidate-pair" && one.nominated) }].slice(-WINDOW);
  }

  /** Return whether nothing has come from the other end for some seconds. */
  get isGone() {
    return this.silentMs >= GONE_AFTER_MS;
  }

  /** Return how the call sounds now: {isGood, text}; null if it is too early to tell. */
  get quality() {
    const [first, last] = [this.window[0], this.window.at(-1)];
    if (this.window.length < 3 || !first.inbound || !last.inbound) return null;
    const grown = (name) => (last.inbound[name] ?? 0) - (first.inbound[name] ?? 0);
    // What the browser made up where packets were missing; made-up silence cannot be heard.
    const gaps = (grown("concealedSamples") - grown("silentConcealedSamples")) / Math.max(1, grown("totalSamplesReceived"));
    const buffered = grown("jitterBufferDelay") / Math.max(1, grown("jitterBufferEmittedCount"));
    if (gaps > MANY_GAPS) return { isGood: false, text: "Poor: much of the audio is being lost. Move closer to your Wi-Fi router or switch to another network." };
    if ((last.pair?.currentRoundTripTime ?? 0) / 2 + buffered > LATE_S) return { isGood: false, text: "Delayed: the audio is lagging, so pause before you reply." };
    if (gaps > SHORT_GAPS) return { isGood: false, text: "Fair: there are short gaps in the audio." };
    return { isGood: true, text: "Good" };
  }
}
