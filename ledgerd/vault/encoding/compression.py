"""Compresses private parts to a third of their size, with Zstandard dictionaries of the texts that platforms repeat.

A compressed part consists of the number of its dictionary (a byte) and a Zstandard frame. An uncompressed one begins
like a MessagePack array, so the two can be distinguished. A dictionary never changes, because it is part of the vault's
format; a better one gets the next number (``scripts/make-packing``). Parts that begin with 2 or 3 are in the format of
``kamailio_compression``. From dictionary 4 on, the frame is stored without its magic number.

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

from ledgerd.vault.encoding import old_kamailio_compression

FIELDS_DICTIONARY: Final = 1
"""The dictionary for fields with their names and salts."""
VALUES_DICTIONARY: Final = 5
"""The dictionary for their values alone."""
COMPRESSION_LEVEL: Final = 3
"""Zstandard's compression level. Higher ones save an eighth at most, and take up to eight times as long."""
_DICTIONARY_NUMBERS: Final = range(1, 0x80)
"""Possible first bytes of compressed parts. Uncompressed parts begin with a higher byte."""

_MAGIC: Final = b"\x28\xb5\x2f\xfd"
_OPTIONS: Final[dict[int, int]] = {
    zstd.CompressionParameter.compression_level: COMPRESSION_LEVEL,
    zstd.CompressionParameter.dict_id_flag: 0,
}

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
    return bytes([FIELDS_DICTIONARY]) + _compressor(FIELDS_DICTIONARY).compress(data, zstd.ZstdCompressor.FLUSH_FRAME)


def compress_values(arrays: Iterable[bytes]) -> list[bytes]:
    """Compress the values of each private part, encoded as a MessagePack array."""
    number, compressor = bytes([VALUES_DICTIONARY]), _compressor(VALUES_DICTIONARY)
    return [number + compressor.compress(data, zstd.ZstdCompressor.FLUSH_FRAME)[len(_MAGIC) :] for data in arrays]


def _compressor(dictionary: int) -> zstd.ZstdCompressor:
    """Return this thread's compressor for a dictionary."""
    compressors: dict[int, zstd.ZstdCompressor] = vars(_thread_state).setdefault("compressors", {})
    if dictionary not in compressors:
        compressors[dictionary] = zstd.ZstdCompressor(options=_OPTIONS, zstd_dict=_dictionary(dictionary))
    return compressors[dictionary]


def decompress(data: bytes) -> bytes:
    """Return the data that ``compress`` compressed; uncompressed data stays as it is. Raises ValueError if invalid."""
    if not data or data[0] not in _DICTIONARY_NUMBERS:
        return data
    if data[0] in old_kamailio_compression.MARKS:
        return old_kamailio_compression.decompress(data)
    frame = data[1:] if data[0] == FIELDS_DICTIONARY else _MAGIC + data[1:]
    try:
        return zstd.decompress(frame, zstd_dict=_dictionary(data[0]))
    except zstd.ZstdError as error:
        raise ValueError(str(error)) from None
