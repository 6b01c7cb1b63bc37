"""The lines of a vault's key files. Each is JSON, with a subject's keyed hash and what is needed to obtain its key.

All lines of a file have the same length, and that of an erased key is filled with zeros. So a line's position never
changes, and records can name it. Only this line connects a phone number with its records. Once it is erased, nobody can
find out which records belonged to the number.

Source: docs/operate/privacy.md, "The vault".
"""

import contextlib
import os
import secrets
import struct
from abc import ABC, abstractmethod
from binascii import a2b_base64, b2a_base64, hexlify, unhexlify
from collections.abc import Generator, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ledger.batch_crypto import hmac_each, seal_each
from ledger.errors import StoreDamaged

SUBJECT_BYTES: Final = 16
NONCE_BYTES: Final = 12
"""Length of a random nonce. One key may safely be used with 2^32 of them; it serves one subject for a month."""
DATA_KEY_BYTES: Final = 32
WRAPPED_BYTES: Final = NONCE_BYTES + DATA_KEY_BYTES + 16
"""Length of nonce, encrypted key and tag."""
NAME_PREFIX_BYTES: Final = 4
"""Number of a line's random bytes that are in its key's name. They distinguish a reused line from the erased one."""
NAME_BYTES: Final = NAME_PREFIX_BYTES + 4
KEY_SEED_BYTES: Final = 24
CHECK_BYTES: Final = 6
SAMPLE_BYTES: Final = 4_096
"""How much of each end of a file is read to recognise its layout."""
ERASED_SUBJECT: Final = bytes(SUBJECT_BYTES)
"""The subject in the line of an erased key."""
CHUNK_LINES: Final = 4_096
RESTORE_HINT: Final = "Restore the vault from a backup; the chain is not affected"

_HEAD: Final = b'{"subject":"'
_MIDDLE: Final = b'","wrapped":"'
_TAIL: Final = b'"}\n'


class NewKeys(NamedTuple):
    """New keys, the beginnings of their names, and their lines."""

    keys: list[bytes]
    prefixes: list[bytes]
    data: bytes


class LineLayout(ABC):
    """The layout of all lines in a key file. Its methods take the file's key, and bytes that name its month.

    Attributes:
        erased: the line of an erased key.
        size: the length of a line.
        subject: the position of the subject, in hex.
    """

    def __init__(self, erased: bytes, subject_start: int, prefix_start: int) -> None:
        self.erased = erased
        self.size = len(erased)
        self.subject = slice(subject_start, subject_start + 2 * SUBJECT_BYTES)
        self._prefix = slice(prefix_start, prefix_start + 2 * NAME_PREFIX_BYTES)
        self._fixed = [(at, byte) for at, byte in enumerate(erased) if byte != ord("0")]

    @abstractmethod
    def create_keys(self, file_key: bytes, month: bytes, subjects: Sequence[bytes]) -> NewKeys:
        """Return a new random key for each subject."""

    @abstractmethod
    def read_keys(self, file_key: bytes, month: bytes, lines: Sequence[bytes]) -> list[bytes]:
        """Return the key of each line. Raises ValueError if one is damaged, or was made with another secret."""

    def prefix_in(self, line: bytes) -> bytes:
        """Return the beginning of the name of a line's key; zeros for an invalid line."""
        try:
            return unhexlify(line[self._prefix])
        except ValueError:
            return bytes(NAME_PREFIX_BYTES)

    def has_name(self, name: bytes, line: bytes) -> bool:
        """Return whether the key in a line still has this name, so that it was neither erased nor replaced."""
        return line != self.erased and hexlify(name[:NAME_PREFIX_BYTES]) == line[self._prefix]

    def subjects_in(self, data: bytes) -> list[bytes] | None:
        """Return the subjects of whole lines; None if one is invalid. Keys are only checked when they are used."""
        lines = len(data) // self.size
        if any(data[at :: self.size] != bytes([byte]) * lines for at, byte in self._fixed):
            return None
        starts = range(self.subject.start, len(data), self.size)
        try:
            return _split(unhexlify(b"".join([data[at : at + 2 * SUBJECT_BYTES] for at in starts])), SUBJECT_BYTES)
        except ValueError:
            return None


class _DerivedKeys(LineLayout):
    """A string: subject and name prefix in hex, then a random seed and a check value in Base64.

    The key and the check value are HMAC-SHA256 of all that precedes the check value, with different labels.
    """

    def __init__(self) -> None:
        characters = 2 * (SUBJECT_BYTES + NAME_PREFIX_BYTES) + (KEY_SEED_BYTES + CHECK_BYTES) * 4 // 3
        super().__init__(b'"%b"\n' % (b"0" * characters), 1, 1 + 2 * SUBJECT_BYTES)
        self._text = slice(1, self._prefix.stop + KEY_SEED_BYTES * 4 // 3)
        self._check = slice(self._text.stop, 1 + characters)

    def create_keys(self, file_key: bytes, month: bytes, subjects: Sequence[bytes]) -> NewKeys:
        prefixes = _split(secrets.token_bytes(NAME_PREFIX_BYTES * len(subjects)), NAME_PREFIX_BYTES)
        seeds = _split_base64(secrets.token_bytes(KEY_SEED_BYTES * len(subjects)), KEY_SEED_BYTES)
        texts = [hexlify(own + prefix) + seed for own, prefix, seed in zip(subjects, prefixes, seeds, strict=True)]
        keys, checks = self._derive(file_key, month, texts)
        lines = [b'"%b%b"\n' % parts for parts in zip(texts, _split_base64(checks, CHECK_BYTES), strict=True)]
        return NewKeys(keys, prefixes, b"".join(lines))

    def read_keys(self, file_key: bytes, month: bytes, lines: Sequence[bytes]) -> list[bytes]:
        keys, checks = self._derive(file_key, month, [line[self._text] for line in lines])
        if not secrets.compare_digest(checks, a2b_base64(b"".join([line[self._check] for line in lines]))):
            raise ValueError("invalid check value")
        return keys

    @staticmethod
    def _derive(file_key: bytes, month: bytes, texts: list[bytes]) -> tuple[list[bytes], bytes]:
        checks = hmac_each(file_key, b"check/" + month, texts, CHECK_BYTES)
        return hmac_each(file_key, b"key/" + month, texts, DATA_KEY_BYTES), b"".join(checks)


class _WrappedKeys(LineLayout):
    """An object with the subject and its key, encrypted with AES-256-GCM. The name begins like the nonce."""

    def __init__(self) -> None:
        start = len(_HEAD) + 2 * SUBJECT_BYTES + len(_MIDDLE)
        super().__init__(encode_wrapped_line(ERASED_SUBJECT, bytes(WRAPPED_BYTES)), len(_HEAD), start)
        self._wrapped = slice(start, start + 2 * WRAPPED_BYTES)

    def create_keys(self, file_key: bytes, month: bytes, subjects: Sequence[bytes]) -> NewKeys:
        keys = _split(secrets.token_bytes(DATA_KEY_BYTES * len(subjects)), DATA_KEY_BYTES)
        nonces = secrets.token_bytes(NONCE_BYTES * len(subjects))
        wrapped = seal_each(file_key, nonces, keys, [month + subject for subject in subjects])
        prefixes = [key[:NAME_PREFIX_BYTES] for key in wrapped]
        return NewKeys(keys, prefixes, b"".join(map(encode_wrapped_line, subjects, wrapped, strict=True)))

    def read_keys(self, file_key: bytes, month: bytes, lines: Sequence[bytes]) -> list[bytes]:
        cipher = AESGCM(file_key)
        parts = [(unhexlify(line[self.subject]), unhexlify(line[self._wrapped])) for line in lines]
        try:
            return [cipher.decrypt(key[:NONCE_BYTES], key[NONCE_BYTES:], month + subject) for subject, key in parts]
        except InvalidTag:
            raise ValueError("invalid authentication tag") from None


def encode_wrapped_line(subject: bytes, wrapped: bytes) -> bytes:
    """Return a line in the layout WRAPPED."""
    return _HEAD + hexlify(subject) + _MIDDLE + hexlify(wrapped) + _TAIL


DERIVED: Final[LineLayout] = _DerivedKeys()
"""The layout of new files."""
WRAPPED: Final[LineLayout] = _WrappedKeys()
"""The layout of files that were begun before format 9. It takes twice the space."""


def layout_of(path: Path) -> LineLayout:
    """Return the layout of a key file's first line; if that is damaged, of most lines at its ends. Raises OSError."""
    with contextlib.suppress(FileNotFoundError), path.open("rb", buffering=0) as file:
        head = file.read(SAMPLE_BYTES)
        for layout in (DERIVED, WRAPPED):
            if len(head) >= layout.size and layout.subjects_in(head[: layout.size]):
                return layout
        file.seek(-len(head), os.SEEK_END)
        sample = head + file.read(SAMPLE_BYTES)
        if sample.count(_HEAD) > sample.count(DERIVED.erased[-2:]):
            return WRAPPED
    return DERIVED


def _split(data: bytes, size: int) -> list[bytes]:
    return [part for (part,) in struct.iter_unpack(f"{size}s", data)]


def _split_base64(data: bytes, size: int) -> list[bytes]:
    """Return each ``size`` bytes, a multiple of three, in Base64."""
    return _split(b2a_base64(data, newline=False), size * 4 // 3)


def make_key_name(number: int, prefix: bytes) -> bytes:
    """Return the name by which records refer to the key in a line. Lines are counted from 0."""
    return prefix + number.to_bytes(NAME_BYTES - NAME_PREFIX_BYTES)


def line_number_in(name: bytes) -> int:
    """Return the line in which the key with this name was written."""
    return int.from_bytes(name[NAME_PREFIX_BYTES:])


class KeyChunk(NamedTuple):
    """Consecutive lines of a key file."""

    first: int
    """The number of its first line."""
    subjects: list[bytes]
    data: bytes

    @property
    def lines(self) -> list[bytes]:
        """Return the lines one by one."""
        return _split(self.data, len(self.data) // len(self.subjects)) if self.subjects else []


def chunks_in(path: Path, first: int = 0) -> Iterator[KeyChunk]:
    """Yield the lines of a key file in chunks of some thousand, because the file may be larger than the memory.

    first: the first line to read. An incomplete last line is skipped; a missing file has no lines. Raises StoreDamaged
    for an invalid line, OSError.
    """
    layout = layout_of(path)
    with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
        file.seek(first * layout.size)
        while data := file.read(CHUNK_LINES * layout.size):
            whole = data[: len(data) // layout.size * layout.size]
            subjects = layout.subjects_in(whole)
            if subjects is None:
                invalid = list(map(layout.subjects_in, _split(whole, layout.size))).index(None)
                raise _invalid_line_error(path, first + invalid)
            yield KeyChunk(first, subjects, whole)
            first += len(subjects)


def lines_with_keys(path: Path) -> Generator[bytes]:
    """Yield the lines that have a key, without those of erased keys.

    Files older than format 7, whose erased lines are shorter, can be read too. Raises StoreDamaged for an invalid line,
    OSError.
    """
    layout = layout_of(path)
    with path.open("rb") as file:
        for number, line in enumerate(file):
            if len(line) == layout.size and layout.subjects_in(line):
                if line != layout.erased:
                    yield line
            elif line.endswith(b"\n") and not (line.startswith(_HEAD) and line.endswith(_MIDDLE + _TAIL)):
                raise _invalid_line_error(path, number)


def _invalid_line_error(path: Path, number: int) -> StoreDamaged:
    return StoreDamaged("invalid line in key file", where=f"{path}:{number + 1}", hint=RESTORE_HINT)
