"""Stores which rows of a database table were read, and where reading continues.

It is not enough to store the highest number or time that was read, because rows with a lower one may appear later. So
a checksum of each of the newest rows is stored, which shows whether a row was read before.

Checksums are forgotten by age, never by number, because a forgotten row that is read again is stored again. They go a
whole segment at a time, once the longest reread no longer reaches it. Only its counts remain, for the reconciliation.

If a database is restored from a backup, it lacks its newest rows. So positions in the table are stored at intervals,
each with the checksum of its row. Reading then continues at the last position whose row is unchanged.
"""

import secrets
import sqlite3
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from hashlib import blake2b
from itertools import takewhile
from pathlib import Path
from types import MappingProxyType
from typing import Final, NamedTuple

from ledger.storage.durable_files import is_present
from ledgerd.agent.sources.position_file import log_damaged_position

SEEN_MAX_1_0: Final = 2_000_000
"""The most rows whose checksums a position without a count has."""
CHECKSUM_BYTES: Final = 12
MARK_INTERVAL_S: Final = 10
"""The interval at which positions are stored. After an hour, only one for each hour is kept."""
HOUR_S: Final = 3600
DAY_S: Final = 86_400
MARK_RETENTION_S: Final = 40 * DAY_S
QUIET_S: Final = HOUR_S
"""An old segment is remembered for this long after its last new row, because a backlog arrives bit by bit."""
NEVER_FORGOTTEN: Final = 2**63 - 1
"""In place of the segment of a row that was skipped on purpose, and must not be stored later."""
SEGMENT_DAYS: Final = 35
"""How many days back a table is reconciled: a chain accepts calls of the last 35 days."""

_SCHEMA: Final = """
    CREATE TABLE IF NOT EXISTS position (name TEXT PRIMARY KEY, value TEXT NOT NULL);
    CREATE TABLE IF NOT EXISTS seen (
        number INTEGER PRIMARY KEY AUTOINCREMENT, row BLOB NOT NULL UNIQUE, segment INTEGER
    );
    CREATE TABLE IF NOT EXISTS waiting (row BLOB PRIMARY KEY, key TEXT NOT NULL, since_s INTEGER, next_s INTEGER);
    CREATE TABLE IF NOT EXISTS mark (at_s INTEGER PRIMARY KEY, key TEXT NOT NULL, row BLOB NOT NULL);
    CREATE TABLE IF NOT EXISTS tally (
        segment TEXT PRIMARY KEY, at_s INTEGER NOT NULL, recorded INTEGER NOT NULL DEFAULT 0,
        skipped INTEGER NOT NULL DEFAULT 0, refused INTEGER NOT NULL DEFAULT 0, difference INTEGER NOT NULL DEFAULT 0
    );
"""


class RowTally(NamedTuple):
    """What became of the rows in one segment of a table."""

    recorded: int = 0
    skipped: int = 0
    refused: int = 0
    difference: int = 0
    """How many more rows the segment had than were counted, after it was last read again."""


class ReadPosition(NamedTuple):
    """The position in the table up to which rows had been read at some time."""

    at_s: int
    key: str
    row: bytes
    """The checksum of the row at this position; empty if unknown."""


class History(NamedTuple):
    """The rows that are not wanted: those that were there when reading began, and are from before its first day."""

    before_day: str = ""
    last_key: str = ""
    """The highest key when reading began."""


NO_HISTORY: Final = History()


class TableProgress:
    """Stores which rows of one table were read.

    Attributes:
        key: the key of the newest row that was read; empty if there is none.
        first: the key before which nothing is read.
        history: the rows after ``first`` that are skipped.
        has_read: at least one row was read since reading began at ``first``.
        counted_from: the key before which nothing is reconciled, because it is no longer known which rows were read.
        forgotten_before: the segment before which checksums may have been forgotten; empty if none were.
        is_new: it is not decided yet where reading begins.
    """

    def __init__(self, path: Path, table: str) -> None:
        """table: identifies the table. The contents of a file about another table are deleted. Raises sqlite3.Error."""
        path.parent.mkdir(mode=0o700, exist_ok=True)
        self._db = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
        self._db.execute("PRAGMA journal_mode = WAL")
        self._db.execute("PRAGMA synchronous = NORMAL")
        self._db.executescript(_SCHEMA)
        if self._db.execute("SELECT 1 FROM pragma_table_info('seen') WHERE name = 'segment'").fetchone() is None:
            self._db.execute("ALTER TABLE seen ADD COLUMN segment INTEGER")
        self._db.execute("CREATE INDEX IF NOT EXISTS seen_by_segment ON seen (segment)")
        kept = dict(self._db.execute("SELECT name, value FROM position"))
        if kept.get("table") != table:
            for name in ("position", "seen", "waiting", "mark", "tally"):
                self._db.execute(f"DELETE FROM {name}")  # noqa: S608 - fixed names
            kept = {"table": table, "salt": secrets.token_hex(16)}
            self._db.executemany("INSERT INTO position VALUES (?, ?)", kept.items())
        self._salt = bytes.fromhex(kept["salt"])
        self.key = self.first = self.forgotten_before = ""
        self.has_read = False
        self.history = History(kept.get("before_day", ""), kept.get("last_key", ""))
        self._apply_position(kept)
        self.is_new = "first" not in kept
        if "counted_from" not in kept:
            # The position has no count of rows. They are only recognised if all their checksums were kept.
            ((newest,),) = self._db.execute("SELECT MAX(number) FROM seen")
            kept["counted_from"] = self.key if (newest or 0) > SEEN_MAX_1_0 else ""
            self._set_position(counted_from=kept["counted_from"])
        self.counted_from = kept["counted_from"]

    def checksum(self, cells: Sequence[str | None]) -> bytes:
        """Return a checksum of a row, by which it is recognised when it is read again.

        It is keyed with the random salt in the progress file. Without the salt, nobody can find out the row's telephone
        numbers by trying them.
        """
        text = "\x1f".join("\0" if cell is None else cell for cell in cells)
        return blake2b(text.encode("utf-8", "replace"), digest_size=CHECKSUM_BYTES, key=self._salt).digest()

    def unread(self, rows: Iterable[bytes]) -> set[bytes]:
        """Return the checksums of those rows that were not read yet."""
        seen = "SELECT 1 FROM seen WHERE row = ?"
        return {row for row in rows if self._db.execute(seen, (row,)).fetchone() is None}

    def waiting_since(self, row: bytes) -> int | None:
        """Return since when a row has been waiting for the end of its call, None if it is not waiting."""
        found = self._db.execute("SELECT since_s FROM waiting WHERE row = ?", (row,)).fetchone()
        return None if found is None else int(found[0])

    def due_row_checksums(self, now_s: int, limit: int) -> list[tuple[str, bytes]]:
        """Return keys and checksums of the rows that are due to be read again."""
        query = "SELECT key, row FROM waiting WHERE next_s <= ? ORDER BY next_s LIMIT ?"
        return self._db.execute(query, (now_s, limit)).fetchall()

    def waiting_keys(self) -> list[tuple[str, int]]:
        """Return the keys of the waiting rows, each with the number of such rows."""
        return self._db.execute("SELECT key, COUNT(*) FROM waiting GROUP BY key").fetchall()

    def segments(self) -> list[str]:
        """Return the segments that have a tally."""
        return [segment for (segment,) in self._db.execute("SELECT segment FROM tally")]

    def tally(self, segment: str) -> RowTally:
        """Return what became of the rows in a segment."""
        query = "SELECT recorded, skipped, refused, difference FROM tally WHERE segment = ?"
        return RowTally(*self._db.execute(query, (segment,)).fetchone() or ())

    def is_forgotten(self, segment: str) -> bool:
        """Return whether rows of a segment were read, but would not be recognised."""
        is_old = bool(self.forgotten_before) and _rank_of(segment) < _rank_of(self.forgotten_before)
        remembered = self._db.execute("SELECT 1 FROM seen WHERE segment = ?", (_rank_of(segment),)).fetchone()
        return is_old and remembered is None and any(self.tally(segment))

    def clear_tally(self, segment: str) -> None:
        """Count the rows of a segment again from zero."""
        query = "UPDATE tally SET recorded = 0, skipped = 0, refused = 0, difference = 0 WHERE segment = ?"
        self._db.execute(query, (segment,))

    def set_difference(self, segment: str, difference: int, now_s: int) -> None:
        """Save by how many rows a segment differs from its tally although all of them were read."""
        self._db.execute(
            "INSERT INTO tally (segment, at_s, difference) VALUES (?, ?, ?)"
            " ON CONFLICT (segment) DO UPDATE SET difference = excluded.difference",
            (segment, now_s, difference),
        )

    def save(
        self,
        now_s: int,
        *,
        read: Mapping[bytes, str | None],
        waiting: Collection[tuple[bytes, str, int]] = (),
        gone: Collection[bytes] = (),
        mark: tuple[str, bytes] | None = None,
        tallies: Mapping[str, RowTally] = MappingProxyType({}),
    ) -> None:
        """Save which rows were read, after they were stored.

        read: the checksums of these rows, each with its segment; None if it must never be forgotten. waiting: rows to
        be read again, each with checksum, key and time. gone: the checksums of waiting rows that no longer exist. mark:
        key and checksum of the newest row, if it has changed. tallies: what became of the rows, by segment.
        """
        db = self._db
        ranks = {segment: NEVER_FORGOTTEN if segment is None else _rank_of(segment) for segment in set(read.values())}
        tallies = {**{segment: RowTally() for segment in ranks if segment is not None}, **tallies}
        with self._transaction():
            rows = [(row, ranks[segment]) for row, segment in read.items()]
            db.executemany("INSERT OR IGNORE INTO seen (row, segment) VALUES (?, ?)", rows)
            db.executemany("DELETE FROM waiting WHERE row = ?", [(row,) for row in (*read, *gone)])
            db.executemany(
                "INSERT INTO waiting VALUES (?, ?, ?, ?) ON CONFLICT (row) DO UPDATE SET next_s = excluded.next_s",
                [(row, key, now_s, next_s) for row, key, next_s in waiting],
            )
            db.executemany(
                "INSERT INTO tally (segment, at_s, recorded, skipped, refused) VALUES (?, ?, ?, ?, ?)"
                " ON CONFLICT (segment) DO UPDATE SET at_s = excluded.at_s, recorded = recorded + excluded.recorded,"
                " skipped = skipped + excluded.skipped, refused = refused + excluded.refused",
                [(segment, now_s, *tally[:3]) for segment, tally in tallies.items()],
            )
            if mark is not None:
                key, row = mark
                self._set_position(key=key, has_read="1")
                # Only the first position of every few seconds is stored.
                db.execute("INSERT OR IGNORE INTO mark VALUES (?, ?, ?)", (now_s - now_s % MARK_INTERVAL_S, key, row))

    def begin_at_key(self, key: str, mark: ReadPosition, history: History = NO_HISTORY) -> None:
        """Begin reading at a key; earlier rows are never read. mark: the oldest position for ``return_to``."""
        with self._transaction():
            self._set_position(key=key, first=key, has_read="")
            self._db.execute("DELETE FROM mark")
            self._set_position(forgotten_before="")
            self._set_position(counted_from="", before_day=history.before_day, last_key=history.last_key)
            self._db.execute("INSERT INTO mark VALUES (?, ?, ?)", mark)
        self.is_new = False
        self.counted_from = ""
        self.history = history

    def return_to(self, mark: ReadPosition) -> None:
        """Go back to an earlier position, one of ``positions``, and delete the positions after it."""
        with self._transaction():
            self._set_position(key=mark.key, forgotten_before=min(self.forgotten_before, mark.key, key=_rank_of))
            self._db.execute("DELETE FROM mark WHERE at_s > ?", (mark.at_s,))

    def purge(self, now_s: int, *, before: str, newest: str) -> None:
        """Delete old checksums, positions and tallies.

        before: the segment in which the longest reread begins. newest: that of the newest row.
        """
        db = self._db
        with self._transaction():
            # The segments of rows may not be stored.
            db.execute("UPDATE seen SET segment = ? WHERE segment IS NULL", (_rank_of(newest),))
            changed_s = dict(db.execute("SELECT segment, at_s FROM tally"))
            old = sorted((segment for segment in changed_s if _rank_of(segment) < _rank_of(before)), key=_rank_of)
            quiet = [(_rank_of(segment),) for segment in old if changed_s[segment] <= now_s - QUIET_S]
            db.executemany("DELETE FROM seen WHERE segment = ?", quiet)
            if quiet:
                self._set_position(forgotten_before=before)
            expired_s = self._steady_time_s(now_s) - MARK_RETENTION_S
            # The reconciliation begins at the first tally, and would take all rows after it without one for late.
            expired = takewhile(lambda segment: changed_s[segment] < expired_s, old)
            db.executemany("DELETE FROM tally WHERE segment = ?", [(segment,) for segment in expired])
            db.execute(
                "DELETE FROM mark WHERE at_s < ? OR"
                " (at_s < ? AND at_s NOT IN (SELECT MAX(at_s) FROM mark GROUP BY at_s / ?))",
                (expired_s, now_s - HOUR_S, HOUR_S),
            )

    def _steady_time_s(self, now_s: int) -> int:
        """Return the time by which positions expire. A clock that has jumped counts only once it has run for a day."""
        (earlier_s,) = self._db.execute("SELECT max(at_s) FROM mark WHERE at_s <= ?", (now_s - DAY_S,)).fetchone()
        return min(now_s, (earlier_s or 0) + 2 * DAY_S)

    def positions(self) -> Iterator[ReadPosition]:
        """Yield the stored positions, the newest first."""
        yield from map(ReadPosition._make, self._db.execute("SELECT at_s, key, row FROM mark ORDER BY at_s DESC"))

    def close(self) -> None:
        """Close the file."""
        self._db.close()

    def _set_position(self, **values: str) -> None:
        self._db.executemany("INSERT OR REPLACE INTO position VALUES (?, ?)", values.items())
        self._apply_position(values)

    def _apply_position(self, values: Mapping[str, str]) -> None:
        self.key = values.get("key", self.key)
        self.first = values.get("first", self.first)
        self.forgotten_before = values.get("forgotten_before", self.forgotten_before)
        self.has_read = bool(values.get("has_read", self.has_read))

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        """Run a block as one transaction, which an error rolls back."""
        self._db.execute("BEGIN IMMEDIATE")
        try:
            yield
        except BaseException:
            self._db.execute("ROLLBACK")
            raise
        self._db.execute("COMMIT")


def _rank_of(segment: str) -> int:
    """Return a number that sorts like a segment: its lowest row number, or the digits of its hour."""
    try:
        return int(segment)
    except ValueError:
        return int("".join(filter(str.isdecimal, segment[:13])) or 0)


def open_progress(path: Path, table: str) -> tuple[TableProgress, bool]:
    """Open the progress in a table; return it, and whether an earlier one was lost. Raises sqlite3.Error, OSError."""
    marker = path.with_suffix(".started")
    is_lost = not _is_intact(path) if is_present(path) else is_present(marker)
    if is_lost:
        log_damaged_position(path)
        for suffix in ("", "-wal", "-shm"):
            path.with_name(path.name + suffix).unlink(missing_ok=True)
    progress = TableProgress(path, table)
    marker.touch(mode=0o600)
    return progress, is_lost


def _is_intact(path: Path) -> bool:
    """Return whether a progress file has its tables, and can be read."""
    try:
        with closing(sqlite3.connect(path)) as db:
            has_tables = db.execute("SELECT 1 FROM sqlite_master").fetchone() is not None
            return has_tables and db.execute("PRAGMA quick_check(1)").fetchone() == ("ok",)
    except sqlite3.OperationalError:
        # A full or failing disk is no reason to discard it.
        raise
    except sqlite3.DatabaseError:
        return False
