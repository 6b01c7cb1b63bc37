"""The E-model's values for each codec: the equipment impairment Ie and the packet-loss robustness Bpl.

The codec registry cannot hold them, because chains pin its hash. All values assume that the receiver conceals losses.

Source: ITU-T G.113 (09/2024), Appendices I, IV and V; docs/spec/quality-models.md, "Codec values".
"""

from typing import Final, NamedTuple

from ledger.cdr import AudioBand
from ledgerd.cdr.platforms.audio_bands import band_of
from ledgerd.cdr.platforms.codec_names import find_codecs

UNCONCEALED_BPL_MILLI: Final = 4_300
"""Bpl without loss concealment (G.113, Table I.4), which is also the default of G.107."""


class CodecValues(NamedTuple):
    """The values of a codec, in thousandths, on the R scale of its band."""

    band: AudioBand
    ie_milli: int
    bpl_milli: int
    source: str
    is_estimate: bool = False
    """G.113 lacks one of the values, so that of a similar codec is used."""
    bit_rate: int = 0
    """The lowest bit rate, in bit/s, to which the values apply."""

    def describe(self) -> str:
        """Return how a MOS with these values comes about."""
        return f"{'estimated' if self.is_estimate else 'calculated'} by {_MODELS[self.band]} ({self.source})"


_NARROW = AudioBand.NARROWBAND
_WIDE = AudioBand.WIDEBAND
_FULL = AudioBand.FULLBAND
_MODELS: Final = {_NARROW: "G.107", _WIDE: "G.107.1", _FULL: "G.107.2"}


def _published(band: AudioBand, ie: float, bpl: float, source: str, bit_rate: int = 0) -> CodecValues:
    return CodecValues(band, round(1000 * ie), round(1000 * bpl), source, bit_rate=bit_rate)


def _estimated(band: AudioBand, ie: float, bpl: float, source: str, bit_rate: int = 0) -> CodecValues:
    return _published(band, ie, bpl, source, bit_rate)._replace(is_estimate=True)


def _opus(bit_rate: int, ie: float, similar_codec: str) -> CodecValues:
    return _estimated(_FULL, ie, 11.4, f"Ie of {similar_codec}, Bpl of EVS at 24.4 kbit/s", bit_rate)


_NARROW_TO_FULL: Final = 148 - 93.2
_WIDE_TO_FULL: Final = 148 - 129
"""The impairment of a narrower band on the fullband scale: the difference between their best R."""
_G711: Final = _published(_NARROW, 0, 25.1, "G.113 Table I.4")
_G729: Final = _published(_NARROW, 11, 19, "G.113 Table I.4")
_G722: Final = _published(_WIDE, 13, 7.1, "G.113 Tables IV.1 and IV.4")
_DEFAULT_BPL: Final = "Ie from G.113 Table I.1, default Bpl"
_AMR_WB: Final = "G.113 Tables IV.1 and IV.4"
_AMR_WB_BPL: Final = "Ie from G.113 Table IV.1, Bpl of the 12.65 kbit/s mode"
_EVS: Final = "G.113 Table V.3"

VALUES: Final[dict[str, tuple[CodecValues, ...]]] = {
    "PCMU": (_G711,),
    "PCMA": (_G711,),
    # RTP has one payload type for G.729 and its Annex A.
    "G729": (_G729,),
    "G729A": (_G729,),
    "G723-6.3": (
        _published(_NARROW, 15, 16.1, "G.113 Table I.4", 6_300),
        _estimated(_NARROW, 19, 16.1, "Ie from G.113 Table I.1, Bpl of the 6.3 kbit/s mode", 5_300),
    ),
    "G723-5.3": (_estimated(_NARROW, 19, 16.1, "Ie from G.113 Table I.1, Bpl of the 6.3 kbit/s mode"),),
    "GSM-EFR": (_published(_NARROW, 5, 10, "G.113 Table I.4"),),
    "GSM": (_estimated(_NARROW, 20, 10, "Ie from G.113 Table I.1, Bpl of GSM-EFR"),),
    "GSM-HR": (_estimated(_NARROW, 23, 10, "Ie from G.113 Table I.1, Bpl of GSM-EFR"),),
    "AMR-12.2": (_estimated(_NARROW, 5, 10, "the values of GSM-EFR"),),
    "AMR": (
        _estimated(_NARROW, 5, 10, "the values of GSM-EFR", 12_200),
        _estimated(_NARROW, 10, 10, "Ie of IS-641, Bpl of GSM-EFR", 7_400),
        _estimated(_NARROW, 20, 10, "Ie of GSM, Bpl of GSM-EFR", 4_750),
    ),
    "G726-40": (_estimated(_NARROW, 2, 4.3, _DEFAULT_BPL),),
    "G726-32": (_estimated(_NARROW, 7, 4.3, _DEFAULT_BPL),),
    "G726-24": (_estimated(_NARROW, 25, 4.3, _DEFAULT_BPL),),
    "G726-16": (_estimated(_NARROW, 50, 4.3, _DEFAULT_BPL),),
    "G728": (_estimated(_NARROW, 7, 4.3, _DEFAULT_BPL),),
    "iLBC": (_estimated(_NARROW, 11, 19, "the values of G.729A"),),
    "speex": (_estimated(_NARROW, 11, 19, "the values of G.729A"),),
    "G722": (_G722,),
    "AMR-WB": (
        _published(_WIDE, 13, 4.3, _AMR_WB, 12_650),
        _estimated(_WIDE, 41, 4.3, _AMR_WB_BPL, 6_600),
        _estimated(_WIDE, 26, 4.3, _AMR_WB_BPL, 8_850),
        _estimated(_WIDE, 10, 4.3, _AMR_WB_BPL, 14_250),
        _estimated(_WIDE, 7, 4.3, _AMR_WB_BPL, 15_850),
        _estimated(_WIDE, 5, 4.3, _AMR_WB_BPL, 18_250),
        _estimated(_WIDE, 3, 4.3, _AMR_WB_BPL, 19_850),
        _published(_WIDE, 1, 4.6, _AMR_WB, 23_050),
        _published(_WIDE, 8, 4.9, _AMR_WB, 23_850),
    ),
    "EVS": (
        _published(_FULL, 17.1, 11.7, _EVS, 13_200),
        _estimated(_FULL, 22.7, 13, "the values of the 9.6 kbit/s mode", 5_900),
        _published(_FULL, 22.7, 13, _EVS, 9_600),
        _published(_FULL, 10.8, 10.3, _EVS, 16_400),
        _published(_FULL, 7.2, 11.4, _EVS, 24_400),
        _published(_FULL, 8.7, 9.3, _EVS, 32_000),
        _published(_FULL, 10.2, 9.6, _EVS, 48_000),
    ),
    # G.113 has no values for Opus, whose audio band narrows with its bit rate. All rates share the fullband scale, so
    # that a lower rate never scores higher.
    "opus": (
        _estimated(_FULL, 7.2, 11.4, "the values of EVS at 24.4 kbit/s", 28_000),
        _opus(6_000, 20 + _NARROW_TO_FULL, "GSM"),
        _opus(8_000, 11 + _NARROW_TO_FULL, "G.729A"),
        _opus(10_000, 26 + _WIDE_TO_FULL, "AMR-WB at 8.85 kbit/s"),
        _opus(14_000, 13 + _WIDE_TO_FULL, "AMR-WB at 12.65 kbit/s"),
        _opus(16_000, 22.7, "EVS at 9.6 kbit/s"),
        _opus(20_000, 17.1, "EVS at 13.2 kbit/s"),
        _opus(24_000, 10.8, "EVS at 16.4 kbit/s"),
    ),
}
"""The values by the codec's name in the registry. Of several bit rates, the most usual one is first."""


def find_values(codec: str, bit_rate: int = 0) -> CodecValues:
    """Return the values of a codec, such as ``AMR-WB/16000``.

    bit_rate: that of the RTP payload, which includes a little overhead; 0 if unknown.
    """
    rows = find_codecs(codec)
    modes = VALUES.get(rows[0].name) if rows else None
    if modes is None:
        rate = codec.partition("/")[2]
        if band_of(codec, rate_hz=int(rate) if rate.isdecimal() and len(rate) < 7 else None) is _NARROW:
            return _G711._replace(source="the values of G.711", is_estimate=True)
        return _G722._replace(source="the values of G.722", is_estimate=True)
    if len(modes) > 1 and not bit_rate:
        source = f"{modes[0].source}, assuming {modes[0].bit_rate / 1000:g} kbit/s"
        return modes[0]._replace(source=source, is_estimate=True)
    fitting = [mode for mode in modes if mode.bit_rate <= bit_rate] or [min(modes, key=lambda mode: mode.bit_rate)]
    return max(fitting, key=lambda mode: mode.bit_rate)


def has_published_values(codec: str) -> bool:
    """Return whether G.113 has both values for the usual mode of a codec, given by its name in the registry."""
    return codec in VALUES and not VALUES[codec][0].is_estimate
