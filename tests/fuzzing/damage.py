"""Damages good inputs in the ways that parsers are known to fail at."""

from collections.abc import Sequence
from random import Random
from typing import Final

BYTES_MAX: Final = 64 * 1024
"""Of an input, unless a good one is longer."""
TOKENS: Final = (
    *(bytes([byte]) for byte in b"\x00\x7f\x80\xff\r\n\t \"'\\,;:=%&?/<>[]{}()-+.@#"),
    *(b"\r\n", b"\r\n\r\n", b"\n\n", b'""', b"\\u0000", b"\\ud800", b"%00", b"%zz", b"&#0;", b"&amp;", b"\xef\xbb\xbf"),
    *(b"0", b"-1", b"1e999", b"nan", b"Infinity", b"null", b"true", b"0.0000000001"),
    *(b"9" * 19, b"9" * 400, b"9" * 5_000),
    # Numbers that are none in other scripts, a letter that gets longer in capitals, and half a character.
    *("\u0663".encode(), "\u00b2".encode(), "\u00df".encode(), b"\xc3", b"\xed\xa0\x80"),
    # MessagePack: the largest lengths, other spellings of small numbers, extension types.
    *(b"\xdd\xff\xff\xff\xff", b"\xc6\xff\xff\xff\xff", b"\xdf\xff\xff\xff\xff", b"\xdc\x00\x01", b"\xcc\x01", b"\xc0"),
    *(b"\xcf" + b"\xff" * 8, b"\xd3\x80" + bytes(7), b"\xc7\x00\x00", b"\xd6\xff" + bytes(4), b"\xcb" + bytes(8)),
)
WIDTHS: Final = (0, 0, 1, 1, 2, 4, 8, 16, 64)
"""How many bytes are replaced at once."""
CHANGES: Final = (1, 1, 1, 2, 3, 6)


def damaged(random: Random, samples: Sequence[bytes]) -> bytes:
    """Return one of ``samples`` with some bytes left out, put in, replaced or repeated."""
    sample = random.choice(samples)
    data = bytearray(sample)
    for _ in range(random.choice(CHANGES)):
        begin = random.randint(0, len(data))
        end = begin + random.choice(WIDTHS)
        data[begin:end] = _piece(random, samples, bytes(data[begin:end]))
    return bytes(data[: max(BYTES_MAX, len(sample))])


def _piece(random: Random, samples: Sequence[bytes], old: bytes) -> bytes:
    """Return what takes the place of ``old``."""
    kind = random.randrange(8)
    if kind == 0:
        return b""
    if kind == 1:
        return random.randbytes(random.choice(WIDTHS))
    if kind == 2:
        other = random.choice(samples)
        begin = random.randint(0, len(other))
        return other[begin : begin + random.randint(0, 200)]
    if kind == 3:
        # Nested as deep as no document is, or longer than any field.
        return (old or random.choice(TOKENS)) * random.choice((2, 3, 100, 5_000))
    if kind == 4 and old:
        changed = (int.from_bytes(old) + random.choice((-1, 1, 1 << random.randrange(8 * len(old))))) % 256 ** len(old)
        return changed.to_bytes(len(old))
    return random.choice(TOKENS)
