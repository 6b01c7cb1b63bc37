// A WebRTC call between two ends in this page. Sound goes through the browser's whole media stack, from one connection
// to the other. Applications have their own RTCPeerConnection instead of this.

const STATS_INTERVAL_MS = 1_000;
const CONNECT_TIMEOUT_MS = 15_000;

/** A call in this page. */
export class LoopbackCall {
  /** codec: "PCMU", "PCMA", "opus"; source: "tone" or "microphone"; onStats: called with each report. */
  constructor({ codec, source, onStats }) {
    this.codec = codec;
    this.source = source;
    this.onStats = onStats;
    this.reports = [];
    this.setupMs = 0;
    this.answerMs = 0;
    this.endMs = 0;
  }

  /** Set up the call; return when it is connected. Throws if the browser does not support it. */
  async start() {
    this.setupMs = Date.now();
    const stream = await this.listen();
    // The browser may have asked for the microphone for longer than the call was wanted.
    if (this.isEnded) throw new Error("The call was cancelled.");
    this.caller = new RTCPeerConnection();
    this.callee = new RTCPeerConnection();
    this.caller.onicecandidate = ({ candidate }) => this.callee.addIceCandidate(candidate ?? undefined).catch(() => {});
    this.callee.onicecandidate = ({ candidate }) => this.caller.addIceCandidate(candidate ?? undefined).catch(() => {});
    // Both ends send the same sound.
    stream.getAudioTracks().forEach((track) => this.callee.addTrack(track, stream));
    this.speakers = new Audio();
    this.speakers.muted = true; // users should not hear their own voice, or the tone
    this.caller.ontrack = ({ streams: [heard] }) => this.hear(heard);
    const [track] = stream.getAudioTracks();
    const transceiver = this.caller.addTransceiver(track, { direction: "sendrecv", streams: [stream] });
    transceiver.setCodecPreferences(this.preferred());
    await this.negotiate();
    await this.connected();
    if (this.isEnded) throw new Error("The call was cancelled.");
    this.answerMs = Date.now();
    this.timer = setInterval(() => this.measure(), STATS_INTERVAL_MS);
  }

  hear(stream) {
    this.speakers.srcObject = stream;
    this.speakers.play().catch(() => {});
  }

  preferred() {
    const { codecs } = RTCRtpReceiver.getCapabilities("audio");
    const wanted = codecs.filter((one) => one.mimeType.toLowerCase() === `audio/${this.codec}`.toLowerCase());
    if (!wanted.length) throw new Error(`This browser does not support ${this.codec}.`);
    return wanted;
  }

  async listen() {
    if (this.source === "microphone") {
      this.stream = await navigator.mediaDevices.getUserMedia({ audio: true });
      return this.stream;
    }
    this.audio = new AudioContext();
    const tone = new OscillatorNode(this.audio, { frequency: 440 });
    const quiet = new GainNode(this.audio, { gain: 0.2 });
    const out = this.audio.createMediaStreamDestination();
    tone.connect(quiet).connect(out);
    tone.start();
    this.stream = out.stream;
    return this.stream;
  }

  async negotiate() {
    await this.caller.setLocalDescription();
    await this.callee.setRemoteDescription(this.caller.localDescription);
    await this.callee.setLocalDescription();
    await this.caller.setRemoteDescription(this.callee.localDescription);
  }

  connected() {
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => reject(new Error("The call did not connect.")), CONNECT_TIMEOUT_MS);
      const look = () => {
        if (this.caller.connectionState === "connected") {
          clearTimeout(timer);
          resolve();
        } else if (this.caller.connectionState === "failed") {
          clearTimeout(timer);
          reject(new Error("The call did not connect."));
        }
      };
      this.caller.onconnectionstatechange = look;
      look();
    });
  }

  async measure() {
    const report = [...(await this.caller.getStats()).values()];
    this.reports.push(report);
    this.onStats(report, Date.now() - this.answerMs);
  }

  /** Hang up; return all statistics reports, with a last one from just before. */
  async end() {
    clearInterval(this.timer);
    const wasRunning = this.answerMs && !this.isEnded;
    this.isEnded = true;
    if (wasRunning) {
      await this.measure();
      this.endMs = Date.now();
    }
    this.caller?.close();
    this.callee?.close();
    this.stream?.getTracks().forEach((track) => track.stop());
    if (this.audio && this.audio.state !== "closed") await this.audio.close();
    return this.reports;
  }
}
