"""The key files of the party vault: a file for each month, with a key for each caller or callee (*subject*).

A file has one JSON object on each line. A new key is synced to disk before anything is encrypted with it. To erase
keys, the file is rewritten without them and replaced, so that no copy remains. The keys are encrypted with a key
derived from the member's secret, so the file alone is useless.

A record does not contain its subjects, but the names of their keys. Such a name identifies a line of this file, and
only that line has the subject, as a keyed hash.

Records under a dispute hold have separate keys, one for each record and party, in the file named ``held``.

Source: docs/operate/privacy.md, "The vault".
"""

from __future__ import annotations

import errno
import mmap
import os
import re
import secrets
from binascii import hexlify
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, date, datetime, timedelta
from functools import lru_cache
from hashlib import sha256
from pathlib import Path
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from ledger.errors import ConfigError, StoreDamaged, StoreError, StoreFull
from ledger.storage.durable_files import replace_file, sync_directory
from ledger.time_units import DAY_MS
from ledgerd.vault.key_lines import (
    DATA_KEY_BYTES,
    ERASED_LINE,
    ERASED_SUBJECT,
    HEAD,
    LINE_BYTES,
    NONCE_BYTES,
    NONCE_PREFIX_BYTES,
    RESTORE_HINT,
    SUBJECT_SLICE,
    WRAPPED_SLICE,
    KeyChunk,
    chunks_in,
    lines_with_keys,
    make_key_name,
    offset_from_name,
    wrap_keys,
)
from ledgerd.vault.key_offset_table import KeyOffsetTable
from ledgerd.vault.key_offsets import SUBJECTS_MIN, read_offsets, write_offsets

KEY_FILES_OPEN_MAX: Final = 4
"""Maximum number of open key files. New records are of this month or the last; files of other months are only read."""
KEYS_CACHED_MAX: Final = 16_384
"""Number of decrypted keys after which the older half of a file's cache is dropped. Each takes 170 bytes."""
HELD_FILE: Final = "held"
"""Name of the key file for records under a hold, in place of a month."""

_PERIOD: Final = re.compile(r"(19[7-9][0-9]|20[0-9]{2})-(0[1-9]|1[0-2])", re.ASCII)


def derive_key(secret: bytes, purpose: str) -> bytes:
    """Return a 32-byte key that is derived from a member's secret for one ``purpose`` (HKDF-SHA256, RFC 5869)."""
    info = b"ledgerd/vault/1/" + purpose.encode()
    return HKDF(algorithm=SHA256(), length=32, salt=None, info=info).derive(secret)


class KeyFile:
    """Reads, creates and erases the data keys of one month, ``2026-11``, or of the records under a hold."""

    def __init__(self, directory: Path, period: str, secret: bytes) -> None:
        """Prepare access to the key file in ``directory``; it is read when a key is needed."""
        self.path = key_file_path(directory, period)
        self._bound = period.encode() + b"/"
        self._wrapping = derive_key(secret, f"wrap/{period}")
        self._cipher = AESGCM(self._wrapping)
        self._ready: dict[bytes, bytes] = {}
        self._ready_before: dict[bytes, bytes] = {}
        self._read_table: KeyOffsetTable | None = None
        self._size = 0

    @property
    def _table(self) -> KeyOffsetTable:
        if self._read_table is None:
            self._read_subjects()
        assert self._read_table is not None
        return self._read_table

    def __len__(self) -> int:
        """Return the number of keys in the file. Raises StoreDamaged for an invalid line, StoreError."""
        return self._table.keys

    def key_of(self, name: bytes) -> bytes | None:
        """Return the data key with this name, None if it was erased.

        Raises StoreDamaged if the file is missing or the key cannot be decrypted.
        """
        (line,) = self._lines_at([offset_from_name(name)])
        return self._unwrap_key(line)[:DATA_KEY_BYTES] if line is not None and _has_name(name, line) else None

    def key_name_of(self, subject: bytes, *, is_exact: bool = False) -> bytes | None:
        """Return the name of the key of a caller or callee, as records store it; None without a key. Raises StoreError.

        subject: the keyed hash of the caller or callee. is_exact: search the key file itself, and ignore its index.
        """
        offset = self._find(subject, is_exact=is_exact)
        if offset is None:
            return None
        (line,) = self._lines_at([offset])
        if line is None or line[SUBJECT_SLICE] != hexlify(subject):
            return None
        return make_key_name(offset, _nonce_prefix_in(line))

    def ensure_keys(self, subjects: set[bytes]) -> dict[bytes, bytes]:
        """Return the key of each caller or callee, followed by the key's name, and create missing keys.

        subjects: their keyed hashes. Durable on return. Raises StoreDamaged if a key is damaged, StoreError.

        If a crash interrupts this, the file may end with an incomplete line. Nothing was encrypted with the key in that
        line yet, so the next new key overwrites the line.
        """
        # ``_add_to_cache`` may replace both dictionaries in between.
        ready, before = self._ready, self._ready_before
        keys = {subject: ready[subject] for subject in subjects if subject in ready}
        for subject in (subjects - keys.keys()) & before.keys():
            keys[subject] = self._add_to_cache(subject, before[subject])
        new, stored = [], []
        others = list(subjects - keys.keys())
        for subject, offset in zip(others, self._table.find_each(others), strict=True):
            if offset is None:
                new.append(subject)
            else:
                stored.append((offset, subject))
        if stored:
            keys |= self._load_keys(sorted(stored))
        if new:
            keys |= self._create_keys(new)
        return keys

    def _create_keys(self, subjects: list[bytes]) -> dict[bytes, bytes]:
        """Create keys for subjects without one, and write them to disk."""
        # Get all random bytes at once: a system call for each key would take longer than the encryption.
        chance = secrets.token_bytes(len(subjects) * DATA_KEY_BYTES)
        nonces = secrets.token_bytes(len(subjects) * NONCE_BYTES)
        begin = self._size
        self._append(wrap_keys(self._wrapping, self._bound, subjects, chance, nonces))
        self._table.add(subjects, begin, LINE_BYTES)
        self._size += LINE_BYTES * len(subjects)
        made = {
            subject: chance[number * DATA_KEY_BYTES : (number + 1) * DATA_KEY_BYTES]
            + make_key_name(begin + number * LINE_BYTES, nonces[number * NONCE_BYTES :][:NONCE_PREFIX_BYTES])
            for number, subject in enumerate(subjects)
        }
        if len(self._ready) + len(made) > KEYS_CACHED_MAX:
            self._ready_before, self._ready = self._ready, {}
        self._ready |= made
        return made

    def save_offsets(self) -> None:
        """Save the offsets of all keys to disk, so that later lookups need not read the whole file."""
        table = self._read_table
        if table is not None and table.keys >= SUBJECTS_MIN and read_offsets(self.path) is None:
            write_offsets(self.path, table.places())

    def key_name_finder(self) -> Callable[[bytes], bytes | None]:
        """Return a function like ``key_name_of`` that is faster for many subjects. Raises StoreDamaged, StoreError."""
        if not len(self):
            return lambda _subject: None
        table = self._table
        with self.path.open("rb") as file:
            data = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)

        def find(subject: bytes) -> bytes | None:
            offset = table.find(subject)
            return (
                None if offset is None else make_key_name(offset, _nonce_prefix_in(data[offset : offset + LINE_BYTES]))
            )

        return find

    def names(self) -> set[bytes]:
        """Return the names of all keys that are not erased. Raises StoreError."""
        return {
            make_key_name(chunk.offset + at * LINE_BYTES, _nonce_prefix_in(line))
            for chunk in _chunks(self.path)
            for at, (subject, line) in enumerate(zip(chunk.subjects, chunk.lines, strict=True))
            if subject != ERASED_SUBJECT
        }

    def count_erased_keys_in_copy(self, copy: Path) -> int:
        """Count the keys that were erased from this file, but are still in a copy of it. Raises StoreError."""
        try:
            # Hashes need less memory than the lines, of which a month may have a million.
            there = {hash(line) for line in lines_with_keys(copy)}
            return len(there.difference(hash(line) for chunk in _chunks(self.path) for line in chunk.lines))
        except OSError as error:
            raise _file_error(copy, error) from None

    def erase(self, names: set[bytes]) -> int:
        """Erase the keys with these names, durably; return how many existed."""
        if not self.path.exists():
            return 0
        offsets = [offset_from_name(name) for name in names]
        gone = {
            offset
            for name, offset, line in zip(names, offsets, self._lines_at(offsets), strict=True)
            if line is not None and _has_name(name, line)
        }
        if gone:
            self._replace(self._contents_without(gone))
        return len(gone)

    def erase_all(self) -> int:
        """Erase all keys of the file, durably; return how many there were.

        The empty file stays, because a missing key file is reported as damage.
        """
        count = len(self)
        if count or not self.path.exists():
            self._replace([])
        return count

    def _append(self, data: bytes) -> None:
        is_new = not self.path.exists()
        try:
            handle = os.open(self.path, os.O_RDWR | os.O_CREAT, 0o600)
            try:
                # Remove an incomplete line after ``self._size``, which a crash during a write may have left.
                os.ftruncate(handle, self._size)
                if os.pwrite(handle, data, self._size) != len(data):
                    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
                os.fsync(handle)
            finally:
                os.close(handle)
            if is_new:
                sync_directory(self.path.parent)
        except OSError as error:
            raise _file_error(self.path, error) from None

    def _contents_without(self, erased_offsets: set[int]) -> Iterator[bytes]:
        """Yield the contents of the file in parts, with zeros instead of the lines at ``erased_offsets``."""
        for chunk in _chunks(self.path):
            data = bytearray(chunk.data)
            for offset in erased_offsets:
                if chunk.offset <= offset < chunk.offset + len(data):
                    data[offset - chunk.offset : offset - chunk.offset + LINE_BYTES] = ERASED_LINE
            yield bytes(data)

    def _replace(self, parts: Iterable[bytes]) -> None:
        replace_key_file(self.path, parts)
        self._ready.clear()
        self._ready_before.clear()
        self._read_table = None

    def _add_to_cache(self, subject: bytes, key: bytes) -> bytes:
        """Cache a key, and return it."""
        if len(self._ready) >= KEYS_CACHED_MAX:
            # The keys of parties who call again are moved to the new dictionary; others are read again when needed.
            self._ready_before, self._ready = self._ready, {}
        self._ready[subject] = key
        return key

    def _find(self, subject: bytes, *, is_exact: bool) -> int | None:
        """Return the offset of a subject's line, None if it has none.

        is_exact: search the key file itself. Otherwise its index is used if there is one, which may return the line of
        another subject: the caller has to compare.
        """
        if self._read_table is not None:
            return self._read_table.find(subject)
        places = None if is_exact else read_offsets(self.path)
        if places is not None:
            return places.find(subject)
        try:
            with self.path.open("rb") as file:
                if not os.fstat(file.fileno()).st_size:
                    return None
                with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
                    offset = data.find(HEAD + hexlify(subject))
        except FileNotFoundError:
            return None
        except OSError as error:
            raise _file_error(self.path, error) from None
        return None if offset < 0 else offset

    def _lines_at(self, offsets: Iterable[int]) -> list[bytes | None]:
        """Return the lines at these offsets, None for offsets after the end.

        Raises StoreDamaged if the file is missing.
        """
        try:
            handle = os.open(self.path, os.O_RDONLY)
            try:
                lines = [os.pread(handle, LINE_BYTES, offset) for offset in offsets]
            finally:
                os.close(handle)
        except FileNotFoundError:
            raise StoreDamaged("the keys are not there", where=str(self.path), hint=RESTORE_HINT) from None
        except OSError as error:
            raise _file_error(self.path, error) from None
        return [line if len(line) == LINE_BYTES else None for line in lines]

    def _unwrap_key(self, line: bytes) -> bytes:
        """Return the decrypted key in a line. Raises StoreDamaged if that fails."""
        try:
            subject, wrapped = bytes.fromhex(line[SUBJECT_SLICE].decode()), bytes.fromhex(line[WRAPPED_SLICE].decode())
            return self._cipher.decrypt(wrapped[:NONCE_BYTES], wrapped[NONCE_BYTES:], self._bound + subject)
        except (InvalidTag, ValueError):
            raise StoreDamaged("the key of a subject does not open", where=str(self.path), hint=RESTORE_HINT) from None

    def _load_keys(self, offsets: list[tuple[int, bytes]]) -> dict[bytes, bytes]:
        """Return keys and key names from the lines at these offsets, for ``ensure_keys``.

        Raises StoreDamaged if a line has changed.
        """
        keys = {}
        for (offset, subject), line in zip(offsets, self._lines_at([offset for offset, _ in offsets]), strict=True):
            if line is None or line[SUBJECT_SLICE] != hexlify(subject):
                raise StoreDamaged("the key of a subject is not there", where=str(self.path), hint=RESTORE_HINT)
            keys[subject] = self._add_to_cache(
                subject, self._unwrap_key(line) + make_key_name(offset, _nonce_prefix_in(line))
            )
        return keys

    def _read_subjects(self) -> None:
        """Read which subjects have a key in the file. Raises StoreDamaged for an invalid line, StoreError."""
        table, size = KeyOffsetTable(), 0
        for chunk in _chunks(self.path):
            _add_chunk(table, chunk)
            size = chunk.offset + len(chunk.data)
        # Set only when the whole file was read: otherwise the other keys would seem not to exist.
        self._read_table, self._size = table, size


def _add_chunk(table: KeyOffsetTable, chunk: KeyChunk) -> None:
    """Add the lines of a chunk that have a key to the table."""
    begin = 0
    while begin < len(chunk.subjects):
        try:
            end = chunk.subjects.index(ERASED_SUBJECT, begin)
        except ValueError:
            end = len(chunk.subjects)
        table.add(chunk.subjects[begin:end], chunk.offset + begin * LINE_BYTES, LINE_BYTES)
        begin = end + 1


def _nonce_prefix_in(line: bytes) -> bytes:
    """Return the part of a line's nonce that is in the key's name; zeros for an invalid line."""
    try:
        return bytes.fromhex(line[WRAPPED_SLICE][: 2 * NONCE_PREFIX_BYTES].decode("ascii", "replace"))
    except ValueError:
        return bytes(NONCE_PREFIX_BYTES)


def _has_name(name: bytes, line: bytes) -> bool:
    """Return whether the key in a line still has this name, so that it was neither erased nor replaced."""
    return line != ERASED_LINE and name[:NONCE_PREFIX_BYTES] == _nonce_prefix_in(line)


def _chunks(path: Path) -> Iterator[KeyChunk]:
    """Yield the chunks of a key file, as by ``chunks_in``. Raises StoreError."""
    try:
        yield from chunks_in(path)
    except OSError as error:
        raise _file_error(path, error) from None


def replace_key_file(path: Path, parts: Iterable[bytes]) -> None:
    """Replace a key file with new contents, durably. No copy of erased keys remains. Raises StoreError."""
    try:
        path.with_suffix(".places").unlink(missing_ok=True)
        replace_file(path, parts)
    except OSError as error:
        raise _file_error(path, error) from None


def key_file_path(directory: Path, period: str) -> Path:
    """Return the path of a month's key file."""
    return directory / f"keys-{period}.jsonl"


def months_with_keys(directory: Path) -> list[str]:
    """Return the months that have a key file, the oldest first. Raises StoreError."""
    try:
        names = [path.name[5:-6] for path in directory.glob("keys-*.jsonl")]
    except OSError as error:
        raise _file_error(directory, error) from None
    return sorted(name for name in names if name != HELD_FILE)


def end_of_month_ms(period: str) -> int:
    """Return the first millisecond after a month, UTC. Raises ConfigError if the month is invalid."""
    found = _PERIOD.fullmatch(period)
    if not found:
        raise ConfigError("not a period", where="period", expected="a month as 2026-11", actual=period)
    year, month = int(found[1]), int(found[2])
    first_after = datetime(year + month // 12, month % 12 + 1, 1, tzinfo=UTC)
    return int(first_after.timestamp()) * 1000


def month_of(time_ms: int) -> str:
    """Return the month of a time in UTC, as ``2026-11``."""
    return _period_of_day(time_ms // DAY_MS)


@lru_cache(maxsize=1024)
def _period_of_day(day: int) -> str:
    return (date(1970, 1, 1) + timedelta(day)).strftime("%Y-%m")


def fingerprint(secret: bytes) -> bytes:
    """Return a hash that identifies a secret without revealing it."""
    return sha256(derive_key(secret, "fingerprint")).digest()


def _file_error(path: Path, error: OSError) -> StoreError:
    if error.errno in {errno.ENOSPC, errno.EDQUOT}:
        return StoreFull("no room for the vault's keys", where=str(path), hint="Free some space; nothing was lost")
    return StoreError(f"the vault's keys cannot be used: {error.strerror}", where=str(path))
