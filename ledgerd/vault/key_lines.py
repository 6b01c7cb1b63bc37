"""The line format of a vault's key files: a JSON object with a subject's keyed hash and its encrypted key.

All lines have the same length, and the line of an erased key is filled with zeros. So the position of a line never
changes, and records can name it. Only this line connects a phone number with its records. Once it is erased, nobody can
find out which records belonged to the number.

Source: docs/operate/privacy.md, "The vault".
"""

from __future__ import annotations

import contextlib
import struct
from binascii import hexlify, unhexlify
from collections.abc import Generator, Iterator
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple

from ledger.batch_crypto import seal_each
from ledger.errors import StoreDamaged

try:
    from ledgerd.vault import _sealing
except ImportError:
    _IS_NATIVE = False
else:
    _IS_NATIVE = True

SUBJECT_BYTES: Final = 16
NONCE_BYTES: Final = 12
"""Length of a random nonce. One key may safely be used with 2^32 of them; it serves one subject for a month."""
DATA_KEY_BYTES: Final = 32
WRAPPED_BYTES: Final = NONCE_BYTES + DATA_KEY_BYTES + 16
"""Length of nonce, encrypted key and tag."""
NONCE_PREFIX_BYTES: Final = 4
"""Number of the nonce's bytes that are in a key's name. They distinguish a reused line from the erased one."""
NAME_BYTES: Final = NONCE_PREFIX_BYTES + 4
ERASED_SUBJECT: Final = bytes(SUBJECT_BYTES)
"""The subject in the line of an erased key."""
CHUNK_LINES: Final = 4_096
RESTORE_HINT: Final = "Restore the vault from a backup; the chain is not affected"

HEAD: Final = b'{"subject":"'
_MIDDLE: Final = b'","wrapped":"'
_TAIL: Final = b'"}\n'


def encode_line(subject: bytes, wrapped: bytes) -> bytes:
    """Return the line with the keyed hash of a caller or callee (``subject``) and its encrypted key."""
    return b'{"subject":"%b","wrapped":"%b"}\n' % (hexlify(subject), hexlify(wrapped))


ERASED_LINE: Final = encode_line(ERASED_SUBJECT, bytes(WRAPPED_BYTES))
LINE_BYTES: Final = len(ERASED_LINE)
SUBJECT_SLICE: Final = slice(len(HEAD), len(HEAD) + 2 * SUBJECT_BYTES)
WRAPPED_SLICE: Final = slice(SUBJECT_SLICE.stop + len(_MIDDLE), LINE_BYTES - len(_TAIL))
"""The positions of subject and encrypted key in a line."""
_FIXED_BYTES: Final = [(at, byte) for at, byte in enumerate(ERASED_LINE) if byte != ord("0")]
"""The bytes that are the same in every line, with their positions."""


def make_key_name(offset: int, nonce: bytes) -> bytes:
    """Return the name of the key at ``offset``, which records store.

    nonce: the beginning of the nonce with which the key is encrypted.
    """
    return nonce[:NONCE_PREFIX_BYTES] + (offset // LINE_BYTES).to_bytes(NAME_BYTES - NONCE_PREFIX_BYTES)


def make_keys(raws: bytes, nonces: bytes, offset: int) -> list[bytes]:
    """Return each new key followed by its name. raws, nonces: as for ``wrap_keys``. offset: of the first line."""
    keys = struct.iter_unpack(f"{DATA_KEY_BYTES}s", raws)
    prefixes = struct.iter_unpack(f"{NONCE_PREFIX_BYTES}s{NONCE_BYTES - NONCE_PREFIX_BYTES}x", nonces)
    pack = struct.Struct(f"!{DATA_KEY_BYTES}s{NONCE_PREFIX_BYTES}sI").pack
    return [pack(key, prefix, line) for (key,), (prefix,), line in zip(keys, prefixes, count(offset // LINE_BYTES))]


def offset_from_name(name: bytes) -> int:
    """Return the offset in the file at which the key with this name was written."""
    return int.from_bytes(name[NONCE_PREFIX_BYTES:]) * LINE_BYTES


def wrap_keys_in_python(wrapping: bytes, begin: bytes, subjects: list[bytes], raws: bytes, nonces: bytes, /) -> bytes:
    """Return lines of a key file that contain new keys, encrypted with the key ``wrapping``.

    subjects: the keyed hash of the caller or callee to whom each key belongs. raws, nonces: the new keys and their
    nonces, one after the other. begin: bytes that are authenticated with each key, before its subject.
    """
    each = [raws[start : start + DATA_KEY_BYTES] for start in range(0, len(raws), DATA_KEY_BYTES)]
    wrapped = seal_each([wrapping] * len(subjects), nonces, each, [begin + subject for subject in subjects])
    return b"".join(map(encode_line, subjects, wrapped))


wrap_keys = _sealing.wrap_keys if _IS_NATIVE else wrap_keys_in_python


class KeyChunk(NamedTuple):
    """Consecutive lines of a key file."""

    offset: int
    subjects: list[bytes]
    data: bytes

    @property
    def lines(self) -> list[bytes]:
        """Return the lines one by one."""
        return [self.data[at : at + LINE_BYTES] for at in range(0, len(self.data), LINE_BYTES)]


def chunks_in(path: Path, offset: int = 0) -> Iterator[KeyChunk]:
    """Yield the lines of a key file in chunks of some thousand, because the file may be larger than the memory.

    offset: that of the first line to read. An incomplete last line is skipped; a missing file has no lines. Raises
    StoreDamaged for an invalid line, OSError.
    """
    with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
        file.seek(offset)
        while data := file.read(CHUNK_LINES * LINE_BYTES):
            whole = data[: len(data) // LINE_BYTES * LINE_BYTES]
            yield KeyChunk(offset, _subjects_in(whole, path, offset), whole)
            offset += len(whole)


def lines_with_keys(path: Path) -> Generator[bytes, None, None]:
    """Yield the lines that have a key, without those of erased keys.

    Files older than format 7, whose erased lines are shorter, can be read too. Raises StoreDamaged for an invalid line,
    OSError.
    """
    with path.open("rb") as file:
        for number, line in enumerate(file, 1):
            if len(line) == LINE_BYTES and _is_line(line):
                if line != ERASED_LINE:
                    yield line
            elif line.endswith(b"\n") and not (line.startswith(HEAD) and line.endswith(_MIDDLE + _TAIL)):
                raise StoreDamaged("invalid line in key file", where=f"{path}:{number}", hint=RESTORE_HINT)


def _subjects_in(data: bytes, path: Path, offset: int) -> list[bytes]:
    """Return the subjects in lines, and check the format of all lines at once, which is ten times as fast.

    Raises StoreDamaged for an invalid line. Whether a key can be decrypted is only checked when it is used.
    """
    lines = len(data) // LINE_BYTES
    if all(data[at::LINE_BYTES] == bytes([byte]) * lines for at, byte in _FIXED_BYTES):
        digits = b"".join(
            [data[at : at + 2 * SUBJECT_BYTES] for at in range(SUBJECT_SLICE.start, len(data), LINE_BYTES)]
        )
        with contextlib.suppress(ValueError):
            joined = unhexlify(digits)
            return [joined[at : at + SUBJECT_BYTES] for at in range(0, len(joined), SUBJECT_BYTES)]
    number = next(at for at in range(lines) if not _is_line(data[at * LINE_BYTES : (at + 1) * LINE_BYTES]))
    raise StoreDamaged(
        "invalid line in key file", where=f"{path}:{offset // LINE_BYTES + number + 1}", hint=RESTORE_HINT
    )


def _is_line(line: bytes) -> bool:
    try:
        unhexlify(line[SUBJECT_SLICE])
    except ValueError:
        return False
    return all(line[at] == byte for at, byte in _FIXED_BYTES)
