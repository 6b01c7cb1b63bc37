// Plays the tones of a telephone.

/** Tones by name: frequencies in Hz, seconds of sound and of silence, loudness. */
const TONES = {
  // ETSI TR 101 041-2: most of Europe hears 425 Hz, one second on and four off, while the other telephone rings.
  ringback: { frequencies: [425], onS: 1, offS: 4, gain: 0.08 },
  incoming: { frequencies: [660, 880], onS: 1.2, offS: 2.2, gain: 0.25 },
};

export class Tones {
  constructor() {
    this.audio = null;
    this.stop = () => {};
  }

  /** Return whether the browser lets this page make sounds: not before the first click or key press. */
  get isAllowed() {
    return navigator.userActivation?.hasBeenActive ?? true;
  }

  /** Play a tone again and again until `stop()`. */
  play(name) {
    this.stop();
    if (!this.isAllowed) return;
    const { frequencies, onS, offS, gain } = TONES[name];
    this.audio ??= new AudioContext();
    const volume = new GainNode(this.audio, { gain });
    volume.connect(this.audio.destination);
    const sound = () => {
      const begin = this.audio.currentTime;
      for (const [place, frequency] of frequencies.entries()) {
        const tone = new OscillatorNode(this.audio, { frequency });
        tone.connect(volume);
        tone.start(begin + (place * onS) / frequencies.length);
        tone.stop(begin + ((place + 1) * onS) / frequencies.length);
      }
    };
    sound();
    const timer = setInterval(sound, (onS + offS) * 1000);
    this.stop = () => {
      clearInterval(timer);
      volume.disconnect();
      this.stop = () => {};
    };
  }
}
