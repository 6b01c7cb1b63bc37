"""The dead-letter queue: documents that could not become records, kept for the operator to correct and retry.

One file, ``dead/letters.jsonl`` in the spool's directory; each line is a JSON object with an ``event``:

    dead      a new dead letter, with its document and the reason; ``id`` is the beginning of the document's SHA-256
    retry     the operator requests a retry, with a corrected ``document`` if there is one
    retried   the document was submitted again or moved to another queue, and the dead letter is closed
    dropped   the dead letter was discarded or erased, and is closed
    due       the dead letter has to be erased, but a dispute hold still protects it
    sum       stands for closed dead letters of a chain: their calls with one partner on one day

Lines are only appended, and synced under the lock ``dead/LOCK``, because the agent and the operator's commands use the
file at the same time. Closed dead letters have numbers in plain text, so the agent removes them from the file within
seconds, and leaves only their sums.

Source: docs/connect/agent.md, "Dead letters".
"""

import base64
import contextlib
import fcntl
import os
from collections.abc import Callable, Iterator, Sequence
from hashlib import sha256
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple

import msgspec

from ledger.errors import ConfigError
from ledger.storage.durable_files import disk_errors, replacing_file, sync_directory, write_all
from ledgerd.agent.call_counts import CORRECTED, DROPPED, ERASED_LETTER, RETRIED, CallCount, CountChanges
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.records.partners.call_routes import account_of_slip, only_counted, slip_for_corrected

ID_BYTES: Final = 8
"""The length of an id, enough for a million dead letters: the chance that any two have the same id is 1 in 36
million."""
ERASED: Final = "erased"


class DeadLetter(NamedTuple):
    """A document that could not become a record, and the reason."""

    document: bytes
    kind: int
    stage: str
    reason: str
    slip: bytes = b""
    """As in ``Frame``."""


AddDeadLetters = Callable[[Sequence[DeadLetter]], None]
"""Stores dead letters, which are on disk on return. Raises StoreError."""


class QueueEvent(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A line of the dead-letter file."""

    event: Literal["dead", "retry", "retried", "dropped", "due", "sum"]
    id: str
    time_ms: int
    """The time of the event."""
    stage: str = ""
    """In the event ``dead``, where the document was rejected: ``intake`` or ``building`` (by this agent, on arrival or
    when its record was built), ``delivery`` (by a node), or ``spool`` (damaged on disk)."""
    reason: str = ""
    """In the event ``dead``, why the document was rejected: the field, the expected value and the actual one. In
    ``dropped``, ``ERASED`` if it was erased."""
    document: str | None = None
    """The document as text: as it arrived, or in a ``retry`` as corrected."""
    document_base64: str | None = None
    """The document in base64, if it is not UTF-8."""
    kind: int = 1
    """In the event ``dead``, the document's ``cdr.platforms.base.DocumentKind``, which determines its adapter;
    0 if it was lost."""
    slip: str = ""
    """In the event ``dead``, the call's ``ledgerd.records.partners.call_routes.RoutingSlip``, which a retry keeps. In
    ``retried``, that of a corrected document."""
    count: CallCount | None = None
    """In the event ``sum``, the calls."""

    @property
    def has_document(self) -> bool:
        """Return whether the event contains a document. A retry without a correction has none."""
        return self.document is not None or self.document_base64 is not None

    @property
    def data(self) -> bytes:
        """Return the document's bytes."""
        if self.document_base64 is not None:
            return base64.b64decode(self.document_base64)
        return (self.document or "").encode()


class _OpenDeadLetter(msgspec.Struct, gc=False):
    """Where an open dead letter is in the file, with the events that followed it."""

    offset: int
    length: int
    has_slip: bool
    retry: QueueEvent | None = None
    due: QueueEvent | None = None


class Retry(NamedTuple):
    """A dead letter that the operator wants to retry."""

    id: str
    kind: int
    document: bytes
    """The document to retry, with the operator's corrections."""
    offset: int
    """The position of the dead letter in the file, which distinguishes it from a later one with the same document."""
    slip: bytes = b""
    is_corrected: bool = False
    reason: str = ""
    """Why it was rejected."""


def letters_file(spool: Path) -> Path:
    """Return the file with the dead letters of a spool."""
    return spool / "dead" / "letters.jsonl"


def letter_id(data: bytes, slip: bytes = b"") -> str:
    """Return the id of the dead letter that contains ``data``. Each side of a call has its own."""
    return sha256(data + account_of_slip(slip).encode()).digest()[:ID_BYTES].hex()


def dead_letter_event(
    data: bytes, *, stage: str, reason: str, time_ms: int, kind: int, slip: bytes = b""
) -> QueueEvent:
    """Return the event that adds a dead letter."""
    # If the documents are lost, there is only the reason.
    id_ = letter_id(data or reason.encode(), slip)
    text, encoded = _text_or_base64(data)
    return QueueEvent(
        event="dead",
        id=id_,
        time_ms=time_ms,
        stage=stage,
        reason=reason,
        document=text,
        document_base64=encoded,
        kind=kind,
        slip=slip.decode(),
    )


def corrected_document_event(id_: str, data: bytes, *, time_ms: int) -> QueueEvent:
    """Return the event that asks for a retry with the corrected document ``data``."""
    text, encoded = _text_or_base64(data)
    return QueueEvent("retry", id_, time_ms, document=text, document_base64=encoded)


def sum_event(count: CallCount) -> QueueEvent:
    """Return the event that adds to the calls of the closed dead letters."""
    return QueueEvent("sum", f"{count.day}/{count.outcome}/{count.partner}", count.changed_ms, count=count)


def _text_or_base64(data: bytes) -> tuple[str | None, str | None]:
    """Return a document as text, or as base64 if it is not UTF-8."""
    try:
        return data.decode("utf-8"), None
    except UnicodeDecodeError:
        return None, base64.b64encode(data).decode("ascii")


class DeadLetterQueue:
    """The dead letters of one spool. Only one thread may use it at a time; other processes may have the file open.

    Attributes:
        spool: the directory of that spool.
        unreadable: number of invalid lines, as a crash may leave one.
        has_closed: whether the file still has the document of a closed or replaced dead letter.
        revision: grows whenever a change of the file has been read.
    """

    def __init__(self, spool: Path) -> None:
        """Read the file of dead letters, or create its directory if it is missing. Raises StoreError."""
        self.spool = spool
        self.unreadable = 0
        self.has_closed = False
        self.revision = 0
        self._path = letters_file(spool)
        self._directory = self._path.parent
        self._places: dict[str, _OpenDeadLetter] = {}
        self._to_retry: set[str] = set()
        """The ids of the letters with a retry. Finding them must not cost a look at all others."""
        self._closed: dict[tuple[int, str, str], CallCount] = {}
        self._end = 0
        self._fd = -1
        with disk_errors(self._directory):
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.refresh()

    def __len__(self) -> int:
        """Return the number of open dead letters."""
        return len(self._places)

    def ids(self) -> list[str]:
        """Return the ids of the open dead letters, oldest first."""
        return list(self._places)

    def __contains__(self, id_: object) -> bool:
        return id_ in self._places

    def __iter__(self) -> Iterator[QueueEvent]:
        """Return an iterator over the open dead letters, oldest first, which reads them from disk one by one."""
        return (self.get(id_) for id_ in list(self._places))

    def get(self, id_: str) -> QueueEvent:
        """Return an open dead letter. Raises ConfigError if there is none, StoreError."""
        place = self._places.get(id_)
        if place is None:
            raise ConfigError("no such dead letter", where=id_, hint="List them with: ledgerctl dead list")
        return msgspec.json.decode(self._read_line(place), type=QueueEvent)

    def closed_calls(self) -> list[CallCount]:
        """Return the delivered calls whose dead letters are closed, by day, partner and how they were closed."""
        return list(self._closed.values())

    def _read_line(self, place: _OpenDeadLetter) -> bytes:
        with disk_errors(self._path):
            return os.pread(self._fd, place.length, place.offset)

    def add(self, letters: Sequence[QueueEvent]) -> int:
        """Append events to the file, durably; return how many.

        The event of a new dead letter is skipped if the same one is already open. If this raises StoreFull or
        StoreError, nothing was written.
        """
        new = {letter.id: letter for letter in letters if letter.event != "dead" or not self._is_undecided(letter.id)}
        if new:
            self._append(list(new.values()))
        return len(new)

    def _is_undecided(self, id_: str) -> bool:
        """Return whether a dead letter is open and no retry was requested."""
        place = self._places.get(id_)
        return place is not None and place.retry is None

    def is_retry_wanted(self, id_: str) -> bool:
        """Return whether a retry was requested for an open dead letter."""
        return id_ in self._places and not self._is_undecided(id_)

    def is_erasure_due(self, id_: str) -> bool:
        """Return whether an open dead letter will be erased as soon as no hold protects it."""
        return id_ in self._places and self._places[id_].due is not None

    def documents_of(self, id_: str) -> list[bytes]:
        """Return the document of a dead letter as it arrived and as corrected. Raises the same errors as ``get``."""
        documents = [self.get(id_).data]
        retry = self._places[id_].retry
        return documents if retry is None or not retry.has_document else [*documents, retry.data]

    def erase(self, ids: Sequence[str], time_ms: int) -> None:
        """Erase open dead letters, and the contents of all closed ones. Raises StoreError.

        If a crash interrupts this, the agent removes the remaining contents from the file when it starts again.
        """
        self.add([QueueEvent("dropped", id_, time_ms, reason=ERASED) for id_ in ids])
        self.compact()

    def move_to(
        self,
        other: DeadLetterQueue,
        ids: Sequence[str],
        time_ms: int,
        convert: Callable[[QueueEvent], QueueEvent] = lambda letter: letter,
    ) -> None:
        """Move open dead letters to another queue, with their requested retries and erasures. Raises StoreError.

        convert: returns a letter as the other queue is to have it.
        """
        letters = [convert(self.get(id_)) for id_ in ids]
        places = {letter.id: self._places[id_] for letter, id_ in zip(letters, ids, strict=True)}
        other.add(letters)
        other.add([msgspec.structs.replace(place.retry, id=id_) for id_, place in places.items() if place.retry])
        other.add([msgspec.structs.replace(place.due, id=id_) for id_, place in places.items() if place.due])
        self.add([QueueEvent("retried", id_, time_ms) for id_ in ids])
        self.compact()

    def retries(self) -> list[Retry]:
        """Return the dead letters to retry."""
        found = []
        for id_ in sorted(self._to_retry, key=lambda id_: self._places[id_].offset):
            if (place := self._places[id_]).retry is not None:
                letter = self.get(id_)
                mended = place.retry if place.retry.has_document else letter
                slip = slip_for_corrected(letter.slip.encode(), letter.data, mended.data)
                is_corrected = mended.data != letter.data
                found.append(
                    Retry(
                        id_,
                        letter.kind,
                        mended.data,
                        place.offset,
                        slip=slip,
                        is_corrected=is_corrected,
                        reason=letter.reason,
                    )
                )
        return found

    def mark_retried(self, retries: Sequence[Retry], time_ms: int) -> None:
        """Record that dead letters were retried. Raises StoreError.

        If a retried document was already rejected again, that is a new dead letter, which stays open.
        """
        same = [one for one in retries if one.id in self._places and self._places[one.id].offset == one.offset]
        slips = {one.id: only_counted(one.slip).decode() for one in same if one.is_corrected and one.slip}
        self.add([QueueEvent("retried", one.id, time_ms, slip=slips.get(one.id, "")) for one in same])

    def retry_by_reason(self, prefixes: tuple[str, ...], time_ms: int) -> None:
        """Request a retry of all open dead letters whose reason has one of these prefixes. Raises StoreError."""
        found = [one.id for one in self if one.reason.startswith(prefixes) and self._is_undecided(one.id)]
        self.add([QueueEvent("retry", id_, time_ms) for id_ in found])

    def refresh(self) -> None:
        """Read the lines that other processes have appended. Raises StoreError."""
        with disk_errors(self._path):
            self._reopen_if_replaced()
            if self._fd < 0:
                return
            # Line by line, because the file may be larger than the memory.
            with os.fdopen(self._fd, "rb", closefd=False) as file:
                file.seek(self._end)
                while (line := file.readline()).endswith(b"\n"):
                    self._apply_line(line, self._end)
                    self._end += len(line)
                    self.revision += 1

    def _reopen_if_replaced(self) -> None:
        """Open the file again if another process has replaced it, as a starting agent does."""
        try:
            named = self._path.stat()
        except FileNotFoundError:
            return
        if self._fd >= 0:
            ours = os.fstat(self._fd)
            # If the file has become shorter, another process has removed lines that it could not write completely.
            if ours.st_ino == named.st_ino and ours.st_size >= self._end:
                return
        self.close()
        self._places = {}
        self._to_retry = set()
        self._closed = {}
        self.has_closed = False
        self.revision += 1
        self._end = 0
        self.unreadable = 0
        self._fd = os.open(self._path, os.O_RDONLY | os.O_CLOEXEC)

    def close(self) -> None:
        """Close the file; a second time does nothing."""
        if self._fd >= 0:
            os.close(self._fd)
        self._fd = -1

    def _apply_line(self, line: bytes, offset: int) -> None:
        try:
            letter = msgspec.json.decode(line, type=QueueEvent)
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            self.unreadable += 1
            return
        if letter.event == "dead":
            before = self._places.get(letter.id)
            due = before.due if before is not None else None
            self.has_closed |= before is not None
            self._to_retry.discard(letter.id)
            self._places[letter.id] = _OpenDeadLetter(offset, len(line), has_slip=bool(letter.slip), due=due)
        elif letter.event in {"retry", "due"}:
            if letter.id in self._places:
                setattr(self._places[letter.id], letter.event, letter)
                if letter.event == "retry":
                    self._to_retry.add(letter.id)
        elif letter.count is not None:
            self._add_closed(letter.count)
        elif (place := self._places.get(letter.id)) is not None:
            if place.has_slip:
                self._sum_closed(self.get(letter.id), letter)
            del self._places[letter.id]
            self._to_retry.discard(letter.id)
            self.has_closed = True

    def _sum_closed(self, letter: QueueEvent, closing: QueueEvent) -> None:
        calls = CountChanges()
        # The call of a damaged slip is unknown, and remains in the reconciliation's remainder.
        with contextlib.suppress(msgspec.DecodeError):
            calls.add_slip(RETRIED if closing.event == "retried" else DROPPED, (closing.slip or letter.slip).encode())
            if closing.reason == ERASED:
                calls.add_slip(ERASED_LETTER, letter.slip.encode())
            if closing.slip:
                calls.add_slip(CORRECTED, letter.slip.encode())
                calls.add_slip(CORRECTED, closing.slip.encode(), calls=-1)
        for count in calls.as_counts(closing.time_ms):
            self._add_closed(count)

    def _add_closed(self, count: CallCount) -> None:
        key = count.day, count.outcome, count.partner
        before = self._closed.get(key, count._replace(calls=0, seconds=0))
        self._closed[key] = count._replace(
            calls=before.calls + count.calls,
            seconds=before.seconds + count.seconds,
            changed_ms=max(before.changed_ms, count.changed_ms),
        )

    def compact(self) -> None:
        """Rewrite the file without closed dead letters. If this raises StoreError, the file is unchanged."""
        with self._locked():
            self.refresh()
            with disk_errors(self._path), replacing_file(self._path) as file:
                # An interrupted compaction may have left a copy of this name, with erased numbers.
                self._path.with_suffix(".new").unlink(missing_ok=True)
                file.writelines(msgspec.json.encode(sum_event(count)) + b"\n" for count in self._closed.values())
                for place in self._places.values():
                    file.write(self._read_line(place))
                    for mark in (place.retry, place.due):
                        if mark is not None:
                            file.write(msgspec.json.encode(mark) + b"\n")
            self.refresh()

    def _append(self, letters: Sequence[QueueEvent]) -> None:
        data = b"".join(msgspec.json.encode(letter) + b"\n" for letter in letters)
        with self._locked(), disk_errors(self._path):
            fd = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                _append_durably(fd, data)
            finally:
                os.close(fd)
            sync_directory(self._directory)
        self.refresh()

    @contextlib.contextmanager
    def _locked(self) -> Iterator[None]:
        with disk_errors(self._directory / "LOCK"):
            fd = os.open(self._directory / "LOCK", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX)
            yield
        finally:
            os.close(fd)


def _append_durably(fd: int, data: bytes) -> None:
    """Append lines and sync them; if that fails, truncate the file to its old size. Raises OSError."""
    end = os.fstat(fd).st_size
    if end and os.pread(fd, 1, end - 1) != b"\n":
        # A crash left an incomplete line. It is ended here, and ignored by readers.
        data = b"\n" + data
    try:
        write_all(fd, data, end)
        os.fsync(fd)
    except OSError:
        with contextlib.suppress(OSError):
            os.ftruncate(fd, end)
        raise


def kind_name(kind: int) -> str:
    """Return the name of a document kind, such as ``kamailio``, or its number if it has no name."""
    with contextlib.suppress(ValueError):
        return DocumentKind(kind).name.lower().replace("_", "-")
    return str(kind)


def letter_to_json(letter: QueueEvent) -> dict[str, Any]:
    """Return a dead letter for display, with its document decoded if it is JSON."""
    shown: dict[str, Any] = {
        "id": letter.id,
        "time_ms": letter.time_ms,
        "stage": letter.stage,
        "reason": letter.reason,
        "kind": kind_name(letter.kind),
    }
    try:
        shown["document"] = msgspec.json.decode(letter.data)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        shown["document"] = letter.document if letter.document is not None else letter.document_base64
    return shown
