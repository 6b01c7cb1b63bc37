"""Decompresses the private parts of rows, with Zstandard dictionaries of the texts that platforms repeat.

A compressed part consists of the number of its dictionary (a byte) and a Zstandard frame. An uncompressed one begins
like a MessagePack array, so the two can be distinguished. A dictionary never changes, because it is part of the vault's
format. Parts that begin with 2 or 3 are in the format of ``old_kamailio_compression``. From dictionary 4 on, the frame
is stored without its magic number.

Source: docs/operate/privacy.md, "The vault".
"""

from compression import zstd
from functools import cache
from importlib.resources import files
from typing import Final

from ledgerd.records.vault.old_rows import old_kamailio_compression

FIELDS_DICTIONARY: Final = 1
"""The dictionary for fields with their names and salts."""
_DICTIONARY_NUMBERS: Final = range(1, 0x80)
"""Possible first bytes of compressed parts. Uncompressed parts begin with a higher byte."""

_MAGIC: Final = b"\x28\xb5\x2f\xfd"


@cache
def _dictionary(number: int) -> zstd.ZstdDict:
    """Return a compression dictionary by its number. Raises ValueError if this release does not have it."""
    try:
        return zstd.ZstdDict((files(__package__) / f"packing_{number}.dict").read_bytes())
    except FileNotFoundError:
        raise ValueError(number) from None


def decompress(data: bytes) -> bytes:
    """Return the decompressed data; uncompressed data stays as it is. Raises ValueError if invalid."""
    if not data or data[0] not in _DICTIONARY_NUMBERS:
        return data
    if data[0] in old_kamailio_compression.MARKS:
        return old_kamailio_compression.decompress(data)
    frame = data[1:] if data[0] == FIELDS_DICTIONARY else _MAGIC + data[1:]
    try:
        return zstd.decompress(frame, zstd_dict=_dictionary(data[0]))
    except zstd.ZstdError as error:
        raise ValueError(str(error)) from None
