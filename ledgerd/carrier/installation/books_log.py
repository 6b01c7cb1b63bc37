"""The file ``books.log``: everything that was entered in the carrier's books, in order, and who entered it.

Each line is one commit: a hash, a space, and a JSON list of entries. The hash covers the previous line's hash and the
list. ``books.head`` repeats the last hash, which reveals a log that has lost its end. A keyed seal in each list
shows that ledgerd wrote the line.

Source: docs/settle/books.md, "Storage".
"""

import fcntl
import hmac
import os
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property, lru_cache
from hashlib import sha256
from pathlib import Path
from threading import RLock
from typing import Final, Literal

import msgspec

from ledger.errors import ConfigError, StoreDamaged
from ledger.storage.durable_files import (
    disk_errors,
    is_present,
    read_if_present,
    replace_file,
    sync_directory,
    write_all,
)
from ledgerd.backup.installation import BOOKS_HEAD_FILE, BOOKS_LOG_FILE
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.records.vault.key_files import derive_key

EntryKind = Literal["record", "period", "conversion", "step", "loss", "activity", "contact"]
_RESTORE_HINT: Final = f"Restore {BOOKS_LOG_FILE} and {BOOKS_HEAD_FILE} from the same backup"
RESENT_ACTIVITY: Final = "Confirmed that the CDRs which the vault had lost were resent"
_SEALED: Final = b'[{"seal":"'
_SEALED_BYTES: Final = len(_SEALED) + 64 + len('",')


class LogEntry(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One entry. The module that writes a kind defines its data."""

    kind: EntryKind
    time_ms: int
    actor: str
    partner: str = ""
    data: msgspec.Raw

    def decode[T](self, kind: type[T]) -> T:
        """Return the data."""
        return msgspec.json.decode(self.data, type=kind)


def make_entry(kind: EntryKind, data: object, *, actor: str, time_ms: int, partner: str = "") -> LogEntry:
    """Return an entry with encoded data."""
    return LogEntry(
        kind=kind, time_ms=time_ms, actor=actor, partner=partner, data=msgspec.Raw(msgspec.json.encode(data))
    )


def damaged_books(reason: str, where: str = BOOKS_LOG_FILE, hint: str = _RESTORE_HINT) -> StoreDamaged:
    """Return the error for books that cannot be trusted."""
    return StoreDamaged(f"the books are missing or damaged: {reason}", where=where, hint=hint)


class BooksChanged(StoreDamaged):
    """The log has a line that ledgerd has not written."""


def changed_books(line: int) -> BooksChanged:
    """Return the error for the first line whose seal does not fit."""
    hint = (
        f"Restore {BOOKS_LOG_FILE} and {BOOKS_HEAD_FILE} from a backup that was made before the change. Then restart "
        "the service, repeat the later entries, and confirm the books"
    )
    return BooksChanged(f"the books were changed outside ledgerd, in or before line {line}", BOOKS_LOG_FILE, hint=hint)


@dataclass(frozen=True)
class LogContents:
    """The verified lines of the log at one moment."""

    entries: tuple[LogEntry, ...] = ()
    hashes: tuple[bytes, ...] = ()
    """Of each line, in hexadecimal."""
    text: bytes = b""

    @cached_property
    def steps(self) -> dict[str, list[LogEntry]]:
        """The steps of each account, except those whose loss a person has confirmed."""
        steps = defaultdict[str, list[LogEntry]](list)
        for entry in self.entries:
            if entry.kind == "step":
                steps[entry.partner].append(entry)
            elif entry.kind == "loss":
                kept_count = entry.decode(int)
                del steps[entry.partner][kept_count:]
        return {partner: entries for partner, entries in steps.items() if entries}

    @cached_property
    def resent_ms(self) -> int:
        """When a person last accepted that the vault lacks the numbers of earlier calls; 0 if that never happened."""
        activities = (entry for entry in self.entries if entry.kind == "activity")
        return max(
            (each.time_ms for each in activities if each.decode(tuple[str, str])[1] == RESENT_ACTIVITY), default=0
        )

    def continues(self, earlier: LogContents) -> bool:
        """Return whether lines have only been added since an earlier moment."""
        return self.hashes[: len(earlier.hashes)] == earlier.hashes


def _next_hash(hashes: Sequence[bytes], body: bytes) -> bytes:
    previous = hashes[-1] if hashes else b""
    return sha256(previous + body).hexdigest().encode()


def _with_seal(key: bytes, previous_hash: bytes, body: bytes) -> bytes:
    seal = hmac.new(key, previous_hash + body, "sha256").hexdigest().encode()
    return _SEALED + seal + b'",' + body.removeprefix(b"[{")


def _parse(text: bytes, head: bytes | None, known: LogContents) -> LogContents:
    """Verify the log. known: earlier contents, which are not parsed again if the text still begins with them."""
    if not text.startswith(known.text):
        known = LogContents()
    entries = list(known.entries)
    hashes = list(known.hashes)
    size = len(known.text)
    *lines, _unfinished = text[size:].split(b"\n")
    for line in lines:
        stated_hash, _, body = line.partition(b" ")
        end = size + len(line) + 1
        if stated_hash != _next_hash(hashes, body):
            # After a power failure, a write that was never acknowledged may have its end but not its middle.
            is_torn = end == len(text) and hashes[-1:] == [head] and b"\0" in line
            if is_torn:
                break
            raise damaged_books(f"line {len(hashes) + 1} was changed, moved or removed")
        try:
            entries += msgspec.json.decode(body, type=list[LogEntry])
        except msgspec.DecodeError:
            reason = f"line {len(hashes) + 1} has an unknown format"
            raise damaged_books(reason, hint="Use the release that wrote it") from None
        hashes.append(stated_hash)
        size = end
    if head is not None and head not in reversed(hashes):
        raise damaged_books(f"the log ends before the line that {BOOKS_HEAD_FILE} names")
    return known if size == len(known.text) else LogContents(tuple(entries), tuple(hashes), text[:size])


class BooksLog:
    """Reads and extends the log. Any thread can use it, and so can several processes. Methods raise LedgerError."""

    def __init__(self, home: Path) -> None:
        self.path = home / BOOKS_LOG_FILE
        self._head = home / BOOKS_HEAD_FILE
        self._lock = RLock()
        self._contents = LogContents()
        self._damage: StoreDamaged | None = None
        self._version: object = None

    def read(self) -> LogContents:
        """Return the contents. The files are read only if they have changed."""
        with self._lock:
            if self._version != self._read_version():
                return self.verify()
            if self._damage is not None:
                raise type(self._damage).from_error(self._damage)
            return self._contents

    def verify(self) -> LogContents:
        """Read the files again, and return the contents."""
        with self._lock:
            version = self._read_version()
            # The head is written last and read first, so that it is never ahead of the log.
            head = read_if_present(self._head)
            text = read_if_present(self.path) or b""
            self._version = version
            self._damage = None
            try:
                self._contents = self._refuse_wrong_seals(_parse(text, head, self._contents))
            except StoreDamaged as error:
                self._damage = error
                raise
            return self._contents

    def append(self, make: Callable[[LogContents], Sequence[LogEntry]]) -> None:
        """Durably add the entries that ``make`` derives from the present contents, all or none."""
        flags = os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW
        with disk_errors(self.path), self._lock, os.fdopen(os.open(self.path, flags, 0o600), "r+b", 0) as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            self._keep_owner(self.path)
            contents = self.verify()
            if entries := make(contents):
                self._version = None
                self._write(file.fileno(), contents, msgspec.json.encode(entries))

    def _refuse_wrong_seals(self, contents: LogContents) -> LogContents:
        """Whether a line may lack a seal depends on the checkpoints, and is not checked here."""
        known = len(self._contents.hashes) if contents.continues(self._contents) else 0
        # A secret that cannot be read is reported by itself.
        with suppress(ConfigError):
            seals = self.check_seals(contents, known) if known < len(contents.hashes) else {}
            if wrong := [line for line, is_valid in seals.items() if is_valid is False]:
                raise changed_books(wrong[0])
        return contents

    def check_seals(self, contents: LogContents, after: int) -> dict[int, bool | None]:
        """Return by number whether each line after some has a valid seal; None if it has none. Raises ConfigError."""
        hashes = contents.hashes
        key = self._read_key()
        seals = dict[int, bool | None]()
        count = max(len(hashes) - after, 0)
        for index, line in enumerate(contents.text.rsplit(b"\n", count + 1)[-count - 1 : -1], after):
            body = line.partition(b" ")[2]
            previous_hash = hashes[index - 1] if index else b""
            is_valid = hmac.compare_digest(body, _with_seal(key, previous_hash, b"[{" + body[_SEALED_BYTES:]))
            seals[index + 1] = is_valid if body.startswith(_SEALED) else None
        return seals

    def _read_key(self) -> bytes:
        return derive_key(read_secret(self.path.with_name("secret")), "books")

    def _write(self, handle: int, contents: LogContents, body: bytes) -> None:
        if is_present(self.path.with_name("secret")):
            body = _with_seal(self._read_key(), contents.hashes[-1] if contents.hashes else b"", body)
        line_hash = _next_hash(contents.hashes, body)
        size = len(contents.text)
        try:
            # A crash may have left an unfinished line.
            os.ftruncate(handle, size)
            write_all(handle, line_hash + b" " + body + b"\n", size)
            os.fsync(handle)
            if not size:
                sync_directory(self.path.parent)
        except OSError:
            os.ftruncate(handle, size)
            raise
        # The line is committed. After a crash or a failure here, the head names an earlier line until the next commit.
        with suppress(OSError):
            replace_file(self._head, line_hash)
            self._keep_owner(self._head)

    def _keep_owner(self, file: Path) -> None:
        """Give a file to the service's user, because a command that root runs may be the first to write it."""
        if os.geteuid() == 0 and (home := self.path.parent.stat()).st_uid and file.lstat().st_nlink == 1:
            os.lchown(file, home.st_uid, home.st_gid)

    def _read_version(self) -> object:
        return file_version(self._head), file_version(self.path)


@lru_cache(maxsize=8)
def open_books_log(home: Path) -> BooksLog:
    """Return the log in a carrier's directory. It is shared, so that hundreds of accounts do not each parse it."""
    return BooksLog(home)


def file_version(path: Path) -> tuple[int, ...] | None:
    """Return a value that changes with a file; None if it does not exist. Raises StoreError."""
    with disk_errors(path), suppress(FileNotFoundError):
        status = path.stat()
        return status.st_ino, status.st_size, status.st_ctime_ns
    return None
