"""Finds codecs by the names that platforms and people use: ``PCMA/8000``, ``G.711 A-law``, ``alaw``, ``8``.

Source: the registry of codecs, ``ledger/models/tables/codecs.csv``.
"""

import re
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Final

from ledger.models.tables import CODECS, Codec
from ledgerd.cdr.platforms.audio_bands import PAYLOAD_TYPES

PACKET_US_DEFAULT: Final = 20_000
"""The default packet time of audio codecs (RFC 3551, 4.2), used if the counters do not show another."""

_FAMILIES: Final[Mapping[str, Sequence[str]]] = {
    "g723": ("g723-6.3", "g723-5.3"),
    "g726": ("g726-32", "g726-40", "g726-24", "g726-16"),
    "g.711": ("pcmu",),
    "g711": ("pcmu",),
}
"""Names that belong to several rows of the registry with different packet sizes; the most usual row is first."""

_RATE: Final = re.compile(r"(?<=[a-z0-9])[ _-]?(?:48|56|64) ?k(?:bps|bit/?s)?\Z", re.ASCII | re.IGNORECASE)
"""Matches the bit rate that vendors append to G.711 and G.722, although these have only one."""
_MU: Final = str.maketrans({"\u00b5": "u", "\u03bc": "u"})

NAMES_REMEMBERED: Final = 256


def _codecs_by_name() -> dict[str, Sequence[Codec]]:
    """Return the rows of the codec registry by the codec's name in lower case, the most likely row first.

    If rows differ only in loss concealment, the row with it is first. Practically all receivers conceal losses, and
    captures are rated so too.
    """
    found: dict[str, list[Codec]] = {}
    for codec in sorted(
        CODECS.values(), key=lambda codec: (codec.concealment != "plc", codec.packet_us != PACKET_US_DEFAULT, codec.row)
    ):
        found.setdefault(codec.name.lower(), []).append(codec)
    return {**found, **{family: [row for name in names for row in found[name]] for family, names in _FAMILIES.items()}}


_ROWS: Final = _codecs_by_name()


@lru_cache(NAMES_REMEMBERED)
def find_codecs(name: str) -> Sequence[Codec]:
    """Return a codec's rows in the codec registry, the most likely first; none for an unknown name."""
    text = name.strip()
    plain = _RATE.sub("", text.partition("/")[0].translate(_MU))
    return _ROWS.get(text.lower()) or _ROWS.get(rtp_encoding_name(plain).lower(), ())


_OTHER_NAMES: Final = {
    "ulaw": "PCMU", "mulaw": "PCMU", "g711u": "PCMU", "g711ulaw": "PCMU", "g711mulaw": "PCMU", "alaw": "PCMA",
    "g711a": "PCMA", "g711alaw": "PCMA", "g7231": "G723", "g729ab": "G729A", "g729b": "G729", "g726": "G726-32",
    "speex16": "speex", "speex32": "speex", "amrwb": "AMR-WB", "g7221": "G7221", "g7222": "AMR-WB",
}  # fmt: skip
"""Other names of codecs, reduced to letters and digits."""
_BY_PAYLOAD_TYPE: Final = {str(number): name for number, (name, _) in PAYLOAD_TYPES.items()}
_BY_LETTERS: Final = {re.sub("[^a-z0-9]", "", codec.name.lower()): codec.name for codec in CODECS.values()}
_NONE: Final = frozenset({"", "none", "na", "null", "unknown"})
"""Words that platforms write if no media was negotiated, reduced to letters."""


@lru_cache(maxsize=1024)
def rtp_encoding_name(text: str) -> str:
    """Return the RTP encoding name of a codec: ``G722`` for ``G.722`` and for 9; unknown names unchanged."""
    name = text.strip().partition("/")[0]
    if name in _BY_PAYLOAD_TYPE:
        return _BY_PAYLOAD_TYPE[name]
    letters = re.sub("[^a-z0-9]", "", name.lower())
    if letters in _NONE:
        return ""
    return _OTHER_NAMES.get(letters) or _BY_LETTERS.get(letters) or text
