"""Running sums of the manifests by source and file, and the calls of each source by hour. They have no personal data.

Source: docs/connect/import.md, "Sources".
"""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from ledger.util.time_units import HOUR_MS
from ledgerd.agent.call_counts import read_received_by_day
from ledgerd.agent.dead_letters.queue import kind_name
from ledgerd.agent.routing.delivered_calls import KEEP_MS
from ledgerd.agent.routing.held_calls import RoutedCall
from ledgerd.agent.routing.manifests import ManifestLog, RowCount, RowFate, RowSource
from ledgerd.cdr.identity.export_ids import FILE_BITS
from ledgerd.vault.vault import Vault

HOUR_SLOTS: Final = 12
SLOT_MS: Final = HOUR_MS // HOUR_SLOTS
Slots = Mapping[int, int]
"""By hour, a bit for each five minutes in which any call was set up; the lowest is the first."""
_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS source_rows (
        file INTEGER, source TEXT, fate TEXT, rows INTEGER, read_ms INTEGER,
        PRIMARY KEY (file, source, fate)
    ) WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS source_hour (
        source TEXT, hour INTEGER, file INTEGER, rows INTEGER, calls INTEGER, seconds INTEGER,
        PRIMARY KEY (source, hour, file)
    ) WITHOUT ROWID""",
)
_SENDERS_SCHEMA: Final = """CREATE TABLE IF NOT EXISTS sender_hour (
    source TEXT, hour INTEGER, file INTEGER, sender TEXT, rows INTEGER, calls INTEGER, seconds INTEGER,
    PRIMARY KEY (source, hour, file, sender)
) WITHOUT ROWID"""
"""The part of ``source_hour`` whose sender is known."""
_SLOTS_SCHEMA: Final = """CREATE TABLE IF NOT EXISTS source_slots (
    source TEXT, hour INTEGER, file INTEGER, slots INTEGER, PRIMARY KEY (source, hour, file)
) WITHOUT ROWID"""
_ADD_SLOTS: Final = (
    "INSERT INTO source_slots VALUES (?, ?, ?, ?) ON CONFLICT DO UPDATE SET slots = slots | excluded.slots"
)
_HOURLY_TABLES: Final = ("source_hour", "sender_hour", "source_slots")
_ADD_ROWS: Final = """INSERT INTO source_rows VALUES (?, ?, ?, ?, ?) ON CONFLICT DO UPDATE
    SET rows = rows + excluded.rows, read_ms = max(read_ms, excluded.read_ms)"""
_ADD_COUNT: Final = """ON CONFLICT DO UPDATE
    SET rows = rows + excluded.rows, calls = calls + excluded.calls, seconds = seconds + excluded.seconds"""
_ADD_HOUR: Final = f"INSERT INTO source_hour VALUES (?, ?, ?, ?, ?, ?) {_ADD_COUNT}"  # noqa: S608 - constants
_ADD_SENDER: Final = f"INSERT INTO sender_hour VALUES (?, ?, ?, ?, ?, ?, ?) {_ADD_COUNT}"  # noqa: S608 - constants


class HourCount(NamedTuple):
    """What a source has reported of the calls that were set up in one hour."""

    rows: int
    """All calls, also unanswered and repeated ones."""
    calls: int
    """The answered ones that were new, and may have a partner."""
    seconds: int


class FileRows(NamedTuple):
    """The rows of a source that had one fate."""

    file: int
    """0 for those from no export or import."""
    source: str
    fate: RowFate
    rows: int
    read_ms: int


def source_name(source: RowSource) -> str:
    """Return the name of a source: a platform, a mapping, or all exports with the same columns."""
    layout = source.export >> FILE_BITS
    return f"export-{layout:04x}" if layout else source.mapping or kind_name(source.kind)


class SourceCounts:
    """The sums in the router's vault. Methods block, and raise StoreError. Those with ``db`` use its transaction.

    Attributes:
        hours_since_ms: when the hours began to be counted, if calls had arrived before; else 0.
    """

    def __init__(self, vault: Vault, manifests: ManifestLog, now_ms: int) -> None:
        self._vault = vault
        self._cached: tuple[int, dict[str, dict[int, HourCount]]] = 0, {}
        """The last result of ``read_hours`` with its hour, because a closing asks once for each partner."""
        with vault.transaction() as db:
            db.execute(_SENDERS_SCHEMA)
            db.execute(_SLOTS_SCHEMA)
            since = db.execute("SELECT value FROM routing WHERE name = 'hours since'").fetchone()
        self.hours_since_ms: int = since[0] if since else now_ms * bool(read_received_by_day(vault))
        if since is None:
            earlier = [count for manifest in manifests for count in manifest.counts]
            with vault.transaction() as db:
                for statement in _SCHEMA:
                    db.execute(statement)
                self.add_rows(db, earlier, now_ms)
                db.execute("INSERT INTO routing VALUES ('hours since', ?)", (self.hours_since_ms,))

    @staticmethod
    def add_rows(db: sqlite3.Connection, counts: Iterable[RowCount], read_ms: int) -> None:
        """Add the counts of a manifest. read_ms: 0 if they only move held rows to their later fates."""
        rows = [(count.source.export, source_name(count.source), count.fate, count.rows, read_ms) for count in counts]
        db.executemany(_ADD_ROWS, rows)

    def add_hours(self, db: sqlite3.Connection, source: RowSource, sender: str, calls: Sequence[RoutedCall]) -> None:
        """Count the calls of a source that a step has read for the first time. sender: empty if unknown."""
        seconds_by_hour = defaultdict[int, list[int]](list)
        for call in calls:
            is_billable = (call.routes or call.is_open) and not (call.is_repeat or call.is_held_twice)
            seconds_by_hour[call.setup_ms // HOUR_MS].append(call.seconds if is_billable else 0)
        name = source_name(source)
        rows = [
            (name, hour, source.export, len(seconds), len(seconds) - seconds.count(0), sum(seconds))
            for hour, seconds in seconds_by_hour.items()
        ]
        db.executemany(_ADD_HOUR, rows)
        slots = defaultdict[int, int](int)
        for slot in {call.setup_ms // SLOT_MS for call in calls}:
            slots[slot // HOUR_SLOTS] |= 1 << slot % HOUR_SLOTS
        db.executemany(_ADD_SLOTS, [(name, hour, source.export, bits) for hour, bits in slots.items()])
        if sender:
            db.executemany(_ADD_SENDER, [(*row[:3], sender, *row[3:]) for row in rows])
        self._cached = 0, {}

    def read_rows(self, file: int | None = None) -> list[FileRows]:
        """Return the sums of one file, or all."""
        query = "SELECT * FROM source_rows WHERE file >= ? AND file <= ?"
        with self._vault.read_connection() as db:
            return list(map(FileRows._make, db.execute(query, (0, 1 << 62) if file is None else (file, file))))

    def read_hours(self, now_ms: int) -> dict[str, dict[int, HourCount]]:
        """Return by source the hours in which it has any call, as far back as calls are remembered."""
        query = """SELECT json_group_array(json_array(source, hour, rows, calls, seconds)) FROM (
            SELECT source, hour, sum(rows) AS rows, sum(calls) AS calls, sum(seconds) AS seconds FROM source_hour
            WHERE hour BETWEEN ? AND ? GROUP BY source, hour)"""
        now_hour, hours = now_ms // HOUR_MS, dict[str, dict[int, HourCount]]()
        with self._vault.read_connection() as db:
            if self._cached[0] != now_hour:
                (encoded,) = db.execute(query, (now_hour - KEEP_MS // HOUR_MS, now_hour)).fetchone()
                for source, hour, *count in msgspec.json.decode(encoded):
                    hours.setdefault(source, {})[hour] = HourCount(*count)
                self._cached = now_hour, hours
            return self._cached[1]

    def read_slots(self, hours: range) -> dict[str, dict[int, int]]:
        """Return the ``Slots`` of each source, in some hours."""
        query = """SELECT json_group_array(json_array(source, hour, slots)) FROM source_slots
            WHERE hour >= ? AND hour < ?"""
        with self._vault.read_connection() as db:
            (encoded,) = db.execute(query, (hours.start, hours.stop)).fetchone()
        by_source = defaultdict[str, dict[int, int]](dict)
        for source, hour, slots in msgspec.json.decode(encoded):
            by_source[source][hour] = by_source[source].get(hour, 0) | slots
        return dict(by_source)

    def read_sender_hours(self, hours: range) -> dict[str, dict[str, dict[int, HourCount]]]:
        """Return by source and sender those of some hours that have any call; only for sources with several senders."""
        query = """SELECT json_group_array(json_array(source, sender, hour, rows, calls, seconds)) FROM (
            SELECT source, sender, hour, sum(rows) AS rows, sum(calls) AS calls, sum(seconds) AS seconds
            FROM sender_hour WHERE hour >= ? AND hour < ?
                AND source IN (SELECT source FROM sender_hour GROUP BY source HAVING min(sender) < max(sender))
            GROUP BY source, sender, hour)"""
        with self._vault.read_connection() as db:
            (encoded,) = db.execute(query, (hours.start, hours.stop)).fetchone()
        by_source = defaultdict[str, dict[str, dict[int, HourCount]]](dict)
        for source, sender, hour, *count in msgspec.json.decode(encoded):
            by_source[source].setdefault(sender, {})[hour] = HourCount(*count)
        return by_source

    def read_file_hours(self, hours: range, span_hours_min: int) -> dict[str, list[dict[int, HourCount]]]:
        """Return by source the hours of each file that reaches into some hours, and spans at least so many."""
        query = """SELECT json_group_array(json_array(source, file, hour, rows, calls, seconds)) FROM source_hour
            WHERE file IN (SELECT file FROM source_hour WHERE file GROUP BY file
                HAVING max(hour) >= ? AND min(hour) < ? AND max(hour) - min(hour) + 1 >= ?)"""
        with self._vault.read_connection() as db:
            (encoded,) = db.execute(query, (hours.start, hours.stop, span_hours_min)).fetchone()
        files = defaultdict[str, dict[int, dict[int, HourCount]]](dict)
        for source, file, hour, *count in msgspec.json.decode(encoded):
            files[source].setdefault(file, {})[hour] = HourCount(*count)
        return {source: [*own.values()] for source, own in files.items()}

    def read_spans(self) -> dict[int, tuple[int, int]]:
        """Return for each file from when, and until before when, its calls were set up, in whole hours."""
        query = "SELECT file, min(hour), max(hour) + 1 FROM source_hour WHERE file GROUP BY file"
        with self._vault.read_connection() as db:
            return {file: (first * HOUR_MS, end * HOUR_MS) for file, first, end in db.execute(query)}

    def count_calls(self, file: int) -> HourCount:
        """Return the sum of a file's hours."""
        query = "SELECT total(rows), total(calls), total(seconds) FROM source_hour WHERE file = ?"
        with self._vault.read_connection() as db:
            return HourCount(*map(int, db.execute(query, (file,)).fetchone()))

    def forget(self, db: sqlite3.Connection, file: int) -> None:
        """Forget a file whose import was undone."""
        self._cached = 0, {}
        for table in ("source_rows", *_HOURLY_TABLES):
            db.execute(f"DELETE FROM {table} WHERE file = ?", (file,))  # noqa: S608 - constants

    @staticmethod
    def prune(db: sqlite3.Connection, before_ms: int) -> None:
        """Forget old hours and files."""
        for table in _HOURLY_TABLES:
            db.execute(f"DELETE FROM {table} WHERE hour < ?", (before_ms // HOUR_MS,))  # noqa: S608 - constants
        old_files = "SELECT file FROM source_rows WHERE file GROUP BY file HAVING max(read_ms) < ?"
        db.execute(f"DELETE FROM source_rows WHERE file IN ({old_files})", (before_ms,))  # noqa: S608 - a constant
