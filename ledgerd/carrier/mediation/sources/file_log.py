"""Stores the imports and undos that have begun, the rows that were skipped, and what a person has decided about them.

Source: docs/connect/import.md, "Sources".
"""

import re
import sqlite3
from collections.abc import Iterable
from typing import Final, Literal, NamedTuple

import msgspec

from ledgerd.records.vault.vault import Vault

DIGEST_BYTES: Final = 8
NAME_DIGITS_MAX: Final = 6
"""Fewer than a telephone number has."""
NAME_DATE: Final = re.compile(
    r"((?<![0-9+])20[0-9]{2}(?:[-_.]?(?:0[1-9]|1[0-2])[-_.]?[0-3][0-9](?:[-_T]?[0-2][0-9](?:[0-5][0-9]){0,2})?"
    r"|[-_.](?:0[1-9]|1[0-2]))(?![0-9]))"
)
_ADD_WATCHED: Final = """INSERT INTO watched_file VALUES (?, ?, ?, ?, ?) ON CONFLICT DO UPDATE SET
    skipped = skipped + excluded.skipped, read_ms = excluded.read_ms"""
_ADD_SKIPPED: Final = """INSERT INTO skipped_rows VALUES (?, ?, ?, ?, ?, ?, ?) ON CONFLICT DO UPDATE SET
    from_ms = min(from_ms, excluded.from_ms), until_ms = max(until_ms, excluded.until_ms),
    calls = calls + excluded.calls, seconds = seconds + excluded.seconds"""


class ImportRun(msgspec.Struct, kw_only=True):
    """An import that has not finished."""

    id: str
    name: str
    """Of its file, as ``without_numbers`` returns it."""
    size: int
    digest: bytes
    """The beginning of the file's SHA-256."""
    began_ms: int
    actor: str
    file: int = 0
    """The number of its file; 0 until the first row has been read."""
    batches: list[bytes] = []
    """Short keyed hashes of those that are in the spool."""
    percent: int = 0
    """How much of the file those are."""
    problem: str = ""
    """Why it cannot be resumed."""


class Undo(msgspec.Struct, kw_only=True):
    """The undoing of a file."""

    step: Literal["asked", "released", "done"] = "asked"
    """``released``: its records are listed for withdrawal, and the router has forgotten its calls."""
    reason: str
    actor: str
    calls: int
    """With ``seconds``, the answered calls that were new."""
    seconds: int
    withdrawn: int = 0
    """Its records, also of unanswered calls."""
    unfound: int = 0
    """The sides of its answered calls that no account had."""


class ZoneUse(msgspec.Struct, frozen=True, kw_only=True):
    """The time zone in which a file was read, and what shows its switch."""

    layout: str
    series: str
    """Its name without dates."""
    zone: str
    is_chosen: bool
    """False if the zone was a saved one."""
    first_ms: int
    """With ``last_ms`` and ``begin_ms``, as in its report."""
    last_ms: int
    begin_ms: int
    calls: int = 0
    trunks: frozenset[bytes] = frozenset()
    """The short hashes of the trunks and switches that it names."""


class SourceFile(msgspec.Struct, kw_only=True):
    """A file that was imported, or a watched export that was undone."""

    number: int
    """As in ``RowSource.export``."""
    source: str
    changed_ms: int
    name: str = ""
    """With ``size`` and ``digest``, as in ``ImportRun``; empty for a watched export."""
    size: int = 0
    digest: bytes = b""
    is_complete: bool = False
    """An import has read all of it."""
    unreadable: int = 0
    """With ``skipped``, the rows of its last import that no manifest has."""
    skipped: int = 0
    undo: Undo | None = None
    zone: ZoneUse | None = None

    @property
    def is_undoing(self) -> bool:
        """Whether an undo has begun, and has not finished."""
        return self.undo is not None and self.undo.step != "done"


class FailedFile(msgspec.Struct, frozen=True, kw_only=True):
    """A file that a watch could not read."""

    key: bytes
    """The short hash of the name by which it can be ignored."""
    watch: str
    name: str
    """With ``size`` and ``digest``, as in ``ImportRun``."""
    size: int
    digest: bytes
    name_hash: bytes
    """The short hash of its name in the watched directory."""
    rows: int
    """An estimate."""
    modified_ms: int
    failed_ns: int
    """When it was moved to ``failed/``."""


class WatchedFile(NamedTuple):
    """An export that a watch has read, or all its other files of one source."""

    number: int
    """As in ``RowSource.export``."""
    source: str
    name: str
    """As ``without_numbers`` returns it; empty unless it is an export."""
    skipped: int
    """The rows that no manifest has."""
    read_ms: int


class SkippedRows(NamedTuple):
    """The answered calls that were left out of a file."""

    file: int
    """0 for the rows of a source without files."""
    reason: Literal["reread", "too_old"]
    source: str
    from_ms: int
    until_ms: int
    calls: int
    seconds: int


def corrections_decision(source: str) -> bytes:
    """Return the name under which a source is noted that only corrects the rejected rows of others."""
    return f"corrections/{source}".encode()


def without_numbers(name: str) -> str:
    """Return a file's name for display. Its digits are masked, except in dates, if they may be a telephone number."""
    parts = NAME_DATE.split(name)
    if sum(map(str.isdigit, "".join(parts[::2]))) > NAME_DIGITS_MAX:
        parts[::2] = [re.sub(r"\d", "*", part) for part in parts[::2]]
    return "".join(parts)


class FileLog:
    """The tables in the router's vault. Methods block, and raise StoreError. Those with ``db`` use its transaction.

    Attributes:
        delays: by the ID of an import or the number of an undone file, why it is waiting. A full disk may be the
            reason, so this is only in memory.
    """

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        self.delays = dict[str | int, str]()

    def runs(self) -> list[ImportRun]:
        """Return the imports that have not finished, the earliest first."""
        with self._vault.read_connection() as db:
            rows = db.execute("SELECT body FROM import_run ORDER BY rowid").fetchall()
        return [msgspec.msgpack.decode(body, type=ImportRun) for (body,) in rows]

    def files(self) -> dict[int, SourceFile]:
        """Return the files by number."""
        with self._vault.read_connection() as db:
            rows = db.execute("SELECT number, body FROM source_file").fetchall()
        return {number: msgspec.msgpack.decode(body, type=SourceFile) for number, body in rows}

    def save(self, *changed: ImportRun | SourceFile, ended: Iterable[str] = ()) -> None:
        """Store imports and files, and forget the imports with some IDs, in one commit."""
        with self._vault.transaction() as db:
            self.write(db, *changed, ended=ended)

    @staticmethod
    def write(db: sqlite3.Connection, *changed: ImportRun | SourceFile, ended: Iterable[str] = ()) -> None:
        """Do the same as ``save``."""
        for each in changed:
            body = msgspec.msgpack.encode(each)
            if isinstance(each, ImportRun):
                db.execute(
                    "INSERT INTO import_run VALUES (?1, ?2) ON CONFLICT DO UPDATE SET body = ?2", (each.id, body)
                )
            else:
                db.execute("INSERT OR REPLACE INTO source_file VALUES (?, ?, ?)", (each.number, each.changed_ms, body))
        db.executemany("DELETE FROM import_run WHERE id = ?", [(run_id,) for run_id in ended])

    def watched(self, number: int | None = None) -> list[WatchedFile]:
        """Return what the watches have reported of one file, or of all."""
        query = "SELECT * FROM watched_file WHERE number BETWEEN ? AND ?"
        with self._vault.read_connection() as db:
            return list(map(WatchedFile._make, db.execute(query, (0, 1 << 62) if number is None else (number, number))))

    @staticmethod
    def add_watched(db: sqlite3.Connection, file: WatchedFile) -> None:
        """Count the skipped rows of a watched file. It keeps its first name."""
        db.execute(_ADD_WATCHED, file)

    @staticmethod
    def reset_watched(db: sqlite3.Connection, number: int) -> None:
        """Stop counting the skipped rows of a watched file that is undone."""
        db.execute("UPDATE watched_file SET skipped = 0 WHERE number = ?", (number,))

    def note_without_calls(self, names: Iterable[str], read_ms: int, *, is_empty: bool) -> None:
        """Remember the names of watched files that have added no calls. is_empty: they had none."""
        rows = [(without_numbers(name.encode(errors="replace").decode()), is_empty, read_ms) for name in names]
        # A masked name has no place in a sequence.
        if rows := [row for row in rows if "*" not in row[0]]:
            with self._vault.transaction() as db:
                db.executemany("INSERT OR IGNORE INTO file_without_calls VALUES (?, ?, ?)", rows)

    def without_calls(self) -> dict[str, bool]:
        """Return whether each file that was passed to ``note_without_calls`` was empty, by its name."""
        with self._vault.read_connection() as db:
            return {name: bool(is_empty) for name, is_empty, _ in db.execute("SELECT * FROM file_without_calls")}

    def skipped(self) -> list[SkippedRows]:
        """Return the skipped rows about which no person has decided."""
        with self._vault.read_connection() as db:
            return list(map(SkippedRows._make, db.execute("SELECT * FROM skipped_rows")))

    @staticmethod
    def add_skipped(db: sqlite3.Connection, skipped: Iterable[SkippedRows]) -> None:
        """Count skipped rows."""
        db.executemany(_ADD_SKIPPED, skipped)

    @staticmethod
    def forget_skipped(db: sqlite3.Connection, file: int) -> None:
        """Forget the skipped rows of a file that is read again, or undone."""
        db.execute("DELETE FROM skipped_rows WHERE file = ?", (file,))

    def accept_skipped(self, skipped: Iterable[SkippedRows]) -> None:
        """Note that skipped rows are not to be billed."""
        delete = "DELETE FROM skipped_rows WHERE (file, reason, source) = (?, ?, ?)"
        with self._vault.transaction() as db:
            db.executemany(delete, [each[:3] for each in skipped])

    def quiet_hours(self) -> dict[str, list[range]]:
        """Return by source the hours in which it really had no calls."""
        by_source: dict[str, list[range]] = {}
        with self._vault.read_connection() as db:
            for source, first, end in db.execute("SELECT * FROM quiet_hours"):
                by_source.setdefault(source, []).append(range(first, end))
        return by_source

    def accept_quiet_hours(self, source: str, *spans: range) -> None:
        """Note that a source really had no calls."""
        rows = [(source, span.start, span.stop) for span in spans]
        with self._vault.transaction() as db:
            db.executemany("INSERT OR REPLACE INTO quiet_hours VALUES (?, ?, ?)", rows)

    def is_ignored(self, name: bytes) -> bool:
        """Return whether a name was passed to ``ignore``."""
        query = "SELECT 1 FROM ignored_input WHERE name = ?"
        with self._vault.read_connection() as db:
            return db.execute(query, (self.short_hash(name),)).fetchone() is not None

    def ignore(self, names: Iterable[bytes]) -> None:
        """Note that some files or watches need not be read. Their names are stored only as keyed hashes."""
        with self._vault.transaction() as db:
            db.executemany("INSERT OR IGNORE INTO ignored_input VALUES (?)", [(self.short_hash(n),) for n in names])
            db.execute("DELETE FROM failed_file WHERE key IN (SELECT name FROM ignored_input)")

    def failed_files(self) -> list[FailedFile]:
        """Return the files that were seen in ``failed/``, except those whose names were passed to ``ignore``."""
        with self._vault.read_connection() as db:
            rows = db.execute("SELECT body FROM failed_file").fetchall()
        return [msgspec.msgpack.decode(body, type=FailedFile) for (body,) in rows]

    def save_failed_files(self, files: Iterable[FailedFile] = (), forgotten: Iterable[bytes] = ()) -> None:
        """Remember some failed files, and forget those with some keys."""
        rows = [(file.key, msgspec.msgpack.encode(file)) for file in files]
        with self._vault.transaction() as db:
            db.executemany("INSERT OR REPLACE INTO failed_file VALUES (?, ?)", rows)
            db.executemany("DELETE FROM failed_file WHERE key = ?", [(key,) for key in forgotten])

    def short_hash(self, name: bytes) -> bytes:
        """Return the keyed hash under which a name is stored."""
        return self._vault.content_hash(b"ignored/" + name)[:8]

    def prune(self, before_ms: int) -> None:
        """Forget old files. Age alone ends no task."""
        old = [file for file in self.files().values() if file.changed_ms < before_ms and not file.is_undoing]
        with self._vault.transaction() as db:
            db.executemany("DELETE FROM source_file WHERE number = ?", [(file.number,) for file in old])
