"""Compresses private parts to a third of their size, with Zstandard dictionaries of the texts that platforms repeat.

A compressed part consists of the number of its dictionary (a byte) and a Zstandard frame. An uncompressed one begins
like a MessagePack array, so the two can be distinguished. A dictionary never changes, because it is part of the vault's
format; a better one gets the next number (``scripts/make-packing``). Parts that begin with 2 or 3 are in the format of
``kamailio_compression``.

Source: docs/operate/privacy.md, "The vault".
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterable
from functools import cache
from importlib.resources import files
from typing import Final

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

from ledgerd.vault import old_kamailio_compression

DICTIONARY_LATEST: Final = 1
"""Number of the dictionary that new private parts are compressed with."""
COMPRESSION_LEVEL: Final = 1
"""Zstandard's compression level. Higher ones save a twentieth at most, and take longer."""
_DICTIONARY_NUMBERS: Final = range(1, 0x80)
"""Possible first bytes of compressed parts. Uncompressed parts begin with a higher byte."""

_LATEST_BYTE: Final = bytes([DICTIONARY_LATEST])

_thread_state: Final = threading.local()


@cache
def _dictionary(number: int) -> zstd.ZstdDict:
    """Return a compression dictionary by its number. Raises ValueError if this release does not have it."""
    try:
        return zstd.ZstdDict((files(__package__) / f"packing_{number}.dict").read_bytes())
    except FileNotFoundError:
        raise ValueError(number) from None


def compress(data: bytes) -> bytes:
    """Compress the fields of a private part, encoded as a MessagePack array."""
    return compress_each([data])[0]


def compress_each(parts: Iterable[bytes]) -> list[bytes]:
    """Return the result of ``compress`` for each private part."""
    compressor = getattr(_thread_state, "compressor", None)
    if compressor is None:
        compressor = _thread_state.compressor = zstd.ZstdCompressor(
            level=COMPRESSION_LEVEL, zstd_dict=_dictionary(DICTIONARY_LATEST)
        )
    return [_LATEST_BYTE + compressor.compress(part, zstd.ZstdCompressor.FLUSH_FRAME) for part in parts]


def decompress(data: bytes) -> bytes:
    """Return the data that ``compress`` compressed; uncompressed data stays as it is. Raises ValueError if invalid."""
    if not data or data[0] not in _DICTIONARY_NUMBERS:
        return data
    if data[0] in old_kamailio_compression.MARKS:
        return old_kamailio_compression.decompress(data)
    try:
        return zstd.decompress(data[1:], zstd_dict=_dictionary(data[0]))
    except zstd.ZstdError as error:
        raise ValueError(str(error)) from None
