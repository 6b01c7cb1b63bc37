"""The key files of the party vault: a file for each month, with a key for each segment.

A file has one JSON value on each line. A new key is synced to disk before anything is encrypted with it. To erase
keys, the file is rewritten without them and replaced, so that no copy remains. Reading a key also needs
the member's secret, so the file alone is useless.

The database has only the names of keys, each of which identifies a line. A line also has a *subject*: for a segment, a
random value that begins with SEGMENT_PREFIX. For the rows of formats before 10, it is the keyed hash of a caller or
callee. A ``HashIndex`` finds the line of a subject; its entry there is erased before the line. Erasures and holds do
not rely on the index: they search the file itself.

The file ``length-MONTH`` has a length that the key file has reached. If the key file is shorter, keys were lost, and
none are added until it is restored: they would take the lines of the lost ones.

Records that a dispute hold keeps after their keys were erased have new keys, in the file named ``held``.

Source: docs/operate/privacy.md, "The vault".
"""

import errno
import json
import os
import re
import secrets
from binascii import hexlify, unhexlify
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from datetime import UTC, date, datetime, timedelta
from functools import lru_cache
from hashlib import sha256
from itertools import islice
from pathlib import Path
from typing import Final

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from ledger.errors import ConfigError, StoreDamaged, StoreError, StoreFull
from ledger.storage.durable_files import is_present, replace_file, sync_directory
from ledger.util.time_units import DAY_MS
from ledgerd.records.vault.hash_index import HashIndex, Notify
from ledgerd.records.vault.index_runs import MARK_BYTES
from ledgerd.records.vault.key_lines import (
    CHUNK_LINES,
    DATA_KEY_BYTES,
    ERASED_SUBJECT,
    RESTORE_HINT,
    SUBJECT_BYTES,
    KeyChunk,
    LineLayout,
    chunks_in,
    layout_of,
    line_number_in,
    lines_with_keys,
    make_key_name,
)
from ledgerd.records.vault.scattered_reads import read_each

KEY_FILES_OPEN_MAX: Final = 4
"""Maximum number of open key files. New records are of this month or the last; files of other months are only read."""
SEGMENT_PREFIX: Final = b"segment/"
SEARCHED_SUBJECTS_MAX: Final = 4
"""For more subjects, comparing each line of a key file is faster than searching its text for each subject."""
HELD_FILE: Final = "held"
"""Name of the key file for records under a hold, in place of a month."""

_PERIOD: Final = re.compile(r"(19[7-9][0-9]|20[0-9]{2})-(0[1-9]|1[0-2])", re.ASCII)


def derive_key(secret: bytes, purpose: str) -> bytes:
    """Return a 32-byte key that is derived from a member's secret for one ``purpose`` (HKDF-SHA256, RFC 5869)."""
    info = b"ledgerd/vault/1/" + purpose.encode()
    return HKDF(algorithm=SHA256(), length=32, salt=None, info=info).derive(secret)


class KeyFile:
    """Reads, creates and erases the data keys of one month, ``2026-11``, or of the records under a hold."""

    def __init__(self, directory: Path, period: str, secret: bytes, notify: Notify = lambda _: None) -> None:
        """Prepare access to the key file in ``directory``; it is read when a key is needed."""
        self.path = key_file_path(directory, period)
        self._bound = period.encode() + b"/"
        self._wrapping = derive_key(secret, f"wrap/{period}")
        self._lines = _KeyLines(self.path)
        self._index = HashIndex(directory, period, self._lines, notify)

    def close(self) -> None:
        """Save the index, and release its memory."""
        self._index.close()

    def __len__(self) -> int:
        """Count the keys in the file. Raises StoreDamaged for an invalid line, StoreError."""
        return sum(len(chunk.subjects) - chunk.subjects.count(ERASED_SUBJECT) for chunk in _chunks(self.path))

    def has_keys(self) -> bool:
        """Return whether the file has any key that is not erased. Raises as ``len`` does."""
        return next(self.names(), None) is not None

    def key_of(self, name: bytes) -> bytes | None:
        """Return the data key with this name, None if it was erased.

        Raises StoreDamaged if the file is missing or the key cannot be decrypted.
        """
        return self.keys_of([name])[0]

    def keys_of(self, names: Sequence[bytes]) -> list[bytes | None]:
        """Return the result of ``key_of`` for each name."""
        lines = self._lines.with_names(names)
        keys = dict(zip(lines, self._read_keys(list(lines.values())), strict=True))
        return list(map(keys.get, names))

    def key_name_of(self, subject: bytes) -> bytes | None:
        """Return the name of the key of a caller or callee, as records store it; None without a key. Raises StoreError.

        subject: the keyed hash of the caller or callee.
        """
        return self.key_names_of([subject]).get(subject)

    def key_names_of(self, subjects: Collection[bytes]) -> dict[bytes, bytes]:
        """Return the key name of each subject that has a key, by the index. Raises StoreDamaged, StoreError."""
        return {subject: name for subject, name, _ in self._find_lines(subjects)}

    def scan_key_names(self, subjects: Collection[bytes]) -> list[bytes]:
        """Return the names of all keys of these subjects, by reading the whole file. Raises StoreError.

        Damaged lines of other subjects are ignored, because they must not prevent an erasure.
        """
        return self._scan({hexlify(subject) for subject in subjects}, 2 * SUBJECT_BYTES)

    def segment_key_names(self) -> list[bytes]:
        """Return the names of the keys of all segments, by reading the whole file. Raises StoreError."""
        return self._scan({hexlify(SEGMENT_PREFIX)}, 2 * len(SEGMENT_PREFIX))

    def _scan(self, wanted: set[bytes], digits: int) -> list[bytes]:
        """Return the names of the keys whose subjects begin with one of ``wanted``, each of that many hex digits."""
        names = []
        first = 0
        layout = self._lines.layout
        try:
            with self.path.open("rb") as file:
                while wanted and (data := file.read(CHUNK_LINES * layout.size)):
                    if len(wanted) > SEARCHED_SUBJECTS_MAX or any(subject in data for subject in wanted):
                        starts = range(0, len(data) - layout.size + 1, layout.size)
                        lines = enumerate((data[at : at + layout.size] for at in starts), first)
                        names += [
                            self._name_of(at, line) for at, line in lines if line[layout.subject][:digits] in wanted
                        ]
                    first += CHUNK_LINES
        except FileNotFoundError:
            return []
        except OSError as error:
            raise _file_error(self.path, error) from None
        return names

    def ensure_keys(self, subjects: set[bytes]) -> dict[bytes, bytes]:
        """Return the key of each caller or callee, followed by the key's name, and create missing keys.

        subjects: their keyed hashes. Durable on return. Raises StoreDamaged if a key is damaged, StoreError.

        If a crash interrupts this, the file may end with an incomplete line. Nothing was encrypted with the key in that
        line yet, so the next new key overwrites the line.
        """
        lines = self._find_lines(subjects)
        stored = self._read_keys([line for _, _, line in lines])
        keys = {subject: key + name for (subject, name, _), key in zip(lines, stored, strict=True)}
        new = list(subjects.difference(keys))
        return keys | self._create_keys(new) if new else keys

    def create_segment_key(self) -> tuple[bytes, bytes]:
        """Return a new key and its name. Durable on return. Raises StoreDamaged if keys were lost, StoreError."""
        subject = SEGMENT_PREFIX + secrets.token_bytes(SUBJECT_BYTES - len(SEGMENT_PREFIX))
        key = self._create_keys([subject])[subject]
        return key[:DATA_KEY_BYTES], key[DATA_KEY_BYTES:]

    def _create_keys(self, subjects: list[bytes]) -> dict[bytes, bytes]:
        """Create keys for subjects without one, and write them to disk."""
        _check_length(self.path)
        self._index.prepare_to_add()
        layout = self._lines.layout
        first = self._index.last
        new = layout.create_keys(self._wrapping, self._bound, subjects)
        self._append(new.data, first * layout.size)
        self._index.add(subjects, first + len(subjects))
        names = map(make_key_name, range(first, first + len(subjects)), new.prefixes, strict=True)
        return {subject: key + name for subject, key, name in zip(subjects, new.keys, names, strict=True)}

    def _name_of(self, number: int, line: bytes) -> bytes:
        return make_key_name(number, self._lines.layout.prefix_in(line))

    def names(self) -> Iterator[bytes]:
        """Yield the names of all keys that are not erased. Raises StoreDamaged, StoreError."""
        for chunk in _chunks(self.path):
            for at, (subject, line) in enumerate(zip(chunk.subjects, chunk.lines, strict=True)):
                if subject != ERASED_SUBJECT:
                    yield self._name_of(chunk.first + at, line)

    def count_erased_keys_in_copy(self, copy: Path) -> int:
        """Count the keys that were erased from this file, but are still in a copy of it. Raises StoreError.

        A file that was written with another secret is no copy.
        """
        count = 0
        with _file_errors(copy):
            layout = layout_of(copy)
            with closing(lines_with_keys(copy)) as lines:
                while some := set(islice(lines, CHUNK_LINES)):
                    subjects = {unhexlify(line[layout.subject]) for line in some}
                    missing = some.difference(line for _, _, line in self._find_lines(subjects))
                    count += sum(self._is_own(layout, line) for line in missing)
        return count

    def _is_own(self, layout: LineLayout, line: bytes) -> bool:
        try:
            layout.read_keys(self._wrapping, self._bound, [line])
        except ValueError:
            return False
        return True

    def erase(self, names: set[bytes]) -> int:
        """Erase the keys with these names, durably; return how many existed."""
        with _file_errors(self.path):
            if not is_present(self.path):
                return 0
        gone = set(map(line_number_in, self._lines.with_names(names)))
        if gone:
            # A crash after this leaves keys that are not in the index. The erasure finds them by name when it resumes.
            self._index.erase([number + 1 for number in gone])
            self._replace(self._contents_without(gone))
        return len(gone)

    def erase_all(self) -> None:
        """Erase all keys of the file and its index, durably.

        The empty file stays, because a missing key file is reported as damage.
        """
        self._index.delete()
        with _file_errors(self.path):
            _length_path(self.path).unlink(missing_ok=True)
        self._replace([])

    def _append(self, data: bytes, offset: int) -> None:
        with _file_errors(self.path):
            is_new = not is_present(self.path)
            handle = os.open(self.path, os.O_RDWR | os.O_CREAT, 0o600)
            try:
                # Remove an incomplete line after ``offset``, which a crash during a write may have left.
                os.ftruncate(handle, offset)
                if os.pwrite(handle, data, offset) != len(data):
                    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
                os.fsync(handle)
            finally:
                os.close(handle)
            if is_new:
                sync_directory(self.path.parent)
        _save_length(self.path, offset + len(data))

    def _contents_without(self, erased: set[int]) -> Iterator[bytes]:
        """Yield the contents of the file in parts, with zeros instead of the lines with these numbers."""
        layout = self._lines.layout
        for chunk in _chunks(self.path):
            data = bytearray(chunk.data)
            for number in erased:
                if 0 <= (start := (number - chunk.first) * layout.size) < len(data):
                    data[start : start + layout.size] = layout.erased
            yield bytes(data)

    def _replace(self, parts: Iterable[bytes]) -> None:
        try:
            replace_key_file(self.path, parts)
        finally:
            self._lines.forget_layout()

    def _find_lines(self, subjects: Collection[bytes]) -> list[tuple[bytes, bytes, bytes]]:
        """Return subject, key name and line of each key of these subjects. Raises StoreDamaged."""
        matches = sorted(self._index.find(subjects)) if subjects else []
        if not matches:
            return []
        numbers = [position - 1 for position, _ in matches]
        keys = []
        lines = self._lines.read(numbers)
        layout = self._lines.layout
        for (_, subject), number, line in zip(matches, numbers, lines, strict=True):
            if line[layout.subject] == hexlify(subject):
                keys.append((subject, self._name_of(number, line), line))
            elif line[layout.subject].endswith(hexlify(subject[-MARK_BYTES:])):
                # Another subject with the same mark in the index, unless the line is damaged.
                self._read_keys([line])
            elif line != layout.erased:
                raise StoreDamaged("a data subject's key is missing", where=str(self.path), hint=RESTORE_HINT)
        return keys

    def _read_keys(self, lines: Sequence[bytes]) -> list[bytes]:
        """Return the keys in lines. Raises StoreDamaged."""
        try:
            return self._lines.layout.read_keys(self._wrapping, self._bound, lines) if lines else []
        except ValueError:
            what = "a data subject's key cannot be decrypted"
            raise StoreDamaged(what, where=str(self.path), hint=RESTORE_HINT) from None


class _KeyLines:
    """The lines of a key file as an ``IndexSource``."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._layout: LineLayout | None = None

    @property
    def layout(self) -> LineLayout:
        """The layout of the lines. It is not remembered for a missing or empty file, which may yet be restored."""
        if self._layout is not None:
            return self._layout
        with _file_errors(self._path):
            layout = layout_of(self._path)
            if is_present(self._path) and self._path.stat().st_size >= layout.size:
                self._layout = layout
        return layout

    def forget_layout(self) -> None:
        """Note that the file was replaced."""
        self._layout = None

    def last_position(self) -> int:
        return self._path.stat().st_size // self.layout.size if is_present(self._path) else 0

    def keys_between(self, first: int, last: int) -> Iterator[tuple[int, bytes]]:
        subjects = (subject for chunk in _chunks(self._path, first - 1) for subject in chunk.subjects)
        return (item for item in zip(range(first, last + 1), subjects, strict=False) if item[1] != ERASED_SUBJECT)

    def anchor_at(self, position: int) -> bytes:
        (line,) = self.read([position - 1])
        return b"" if line == self.layout.erased else self.layout.prefix_in(line)

    def with_names(self, names: Iterable[bytes]) -> dict[bytes, bytes]:
        """Return the line of each of these keys that still exists. Raises as ``read`` does."""
        distinct = list(dict.fromkeys(names))
        has_name = self.layout.has_name
        lines = self.read(list(map(line_number_in, distinct)))
        return {name: line for name, line in zip(distinct, lines, strict=True) if line and has_name(name, line)}

    def read(self, numbers: list[int]) -> list[bytes]:
        """Return the lines with these numbers, empty after the end. Raises StoreDamaged if the file is missing."""
        try:
            handle = os.open(self._path, os.O_RDONLY)
            try:
                return read_each(handle, self.layout.size, numbers)
            finally:
                os.close(handle)
        except FileNotFoundError:
            raise StoreDamaged("the key file is missing", where=str(self._path), hint=RESTORE_HINT) from None
        except OSError as error:
            raise _file_error(self._path, error) from None


def _chunks(path: Path, first: int = 0) -> Iterator[KeyChunk]:
    """Yield the chunks of a key file, as by ``chunks_in``. Raises StoreError."""
    with _file_errors(path):
        yield from chunks_in(path, first)


def _length_path(key_file: Path) -> Path:
    return key_file.with_name(f"length-{key_file.stem.removeprefix('keys-')}")


def _save_length(key_file: Path, length: int) -> None:
    """Save a length that is on disk. Without a sync, because an earlier length, or none, is never a false alarm."""
    with suppress(OSError):
        handle = os.open(_length_path(key_file), os.O_WRONLY | os.O_CREAT, 0o600)
        try:
            os.pwrite(handle, b"%020d\n" % length, 0)
        finally:
            os.close(handle)


def check_key_file_lines(key_file: Path) -> None:
    """Raise StoreDamaged unless each line of a key file is a JSON value. This needs no secret."""
    synced_bytes = 0
    with suppress(OSError, ValueError):
        synced_bytes = int(_length_path(key_file).read_bytes())
    with key_file.open("rb") as file:
        for number, line in enumerate(file, start=1):
            # A crash may have left an incomplete line, which the next write removes.
            if not line.endswith(b"\n") and file.tell() - len(line) >= synced_bytes:
                return
            try:
                json.loads(line)
            except ValueError:
                raise StoreDamaged(f"line {number:,} of the key file is damaged", where=str(key_file)) from None


def _check_length(key_file: Path) -> None:
    """Raise StoreDamaged if a key file is shorter than it has been."""
    note = _length_path(key_file)
    expected = 0
    actual = 0
    with suppress(OSError, ValueError):
        expected = int(note.read_bytes())
        actual = key_file.stat().st_size
    # The second test: the month may just have been erased.
    if actual < expected and is_present(note):
        raise StoreDamaged(
            "the key file is missing or truncated",
            where=str(key_file),
            expected=f"{expected:,} bytes",
            actual=f"{actual:,} bytes",
            hint=(
                "Stop the service and restore this file from the latest backup. If it is still too short, the phone "
                f"numbers of some calls are lost; delete {note} to continue without them"
            ),
        )


def check_key_file_lengths(directory: Path) -> None:
    """Raise StoreDamaged if a key file of a vault has lost keys. The vault may be open in another process."""
    for note in sorted(directory.glob("length-*")):
        _check_length(key_file_path(directory, note.name.removeprefix("length-")))


def save_missing_lengths(directory: Path) -> None:
    """Save the length of each key file that has none, as after a restore or an upgrade."""
    for key_file in directory.glob("keys-*.jsonl"):
        with suppress(OSError):
            if not is_present(_length_path(key_file)):
                line_bytes = layout_of(key_file).size
                _save_length(key_file, key_file.stat().st_size // line_bytes * line_bytes)


def replace_key_file(path: Path, parts: Iterable[bytes]) -> None:
    """Replace a key file with new contents, durably. No copy of erased keys remains. Raises StoreError."""
    with _file_errors(path):
        replace_file(path, parts)


def key_file_path(directory: Path, period: str) -> Path:
    """Return the path of a month's key file."""
    return directory / f"keys-{period}.jsonl"


def months_with_keys(directory: Path) -> list[str]:
    """Return the months that have a key file, the oldest first. Raises StoreError."""
    with _file_errors(directory):
        names = [path.name[5:-6] for path in directory.glob("keys-*.jsonl")]
    return sorted(name for name in names if name != HELD_FILE)


def end_of_month_ms(period: str) -> int:
    """Return the first millisecond after a month, UTC. Raises ConfigError if the month is invalid."""
    found = _PERIOD.fullmatch(period)
    if not found:
        raise ConfigError("invalid month", where="period", expected="YYYY-MM, e.g. 2026-11", actual=period)
    year = int(found[1])
    month = int(found[2])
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


@contextmanager
def _file_errors(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise _file_error(path, error) from None


def _file_error(path: Path, error: OSError) -> StoreError:
    if error.errno in {errno.ENOSPC, errno.EDQUOT}:
        return StoreFull(
            "not enough disk space for the vault's keys", where=str(path), hint="Free some disk space; no data was lost"
        )
    return StoreError(f"cannot access the vault's keys: {error.strerror}", where=str(path))
