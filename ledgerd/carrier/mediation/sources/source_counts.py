"""Running sums of the manifests by source and file, and the calls of each source by hour. They have no personal data.

Source: docs/connect/import.md, "Sources".
"""

import re
import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from hashlib import sha256
from typing import Final, NamedTuple

import msgspec

from ledger.util.time_units import HOUR_MS
from ledgerd.agent.call_counts import read_received_by_day
from ledgerd.agent.dead_letters.queue import kind_name
from ledgerd.carrier.mediation.duplicates.fingerprints import writers_named
from ledgerd.carrier.mediation.routed_calls.held_calls import RoutedCall
from ledgerd.carrier.mediation.routed_calls.manifests import ManifestLog, RowCount, RowFate, RowSource
from ledgerd.carrier.mediation.routed_calls.table import KEEP_MS, RoutingTable
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.rows.export_ids import FILE_BITS
from ledgerd.records.partners.call_routes import talk_seconds
from ledgerd.records.vault.vault import Vault

DAY_HOURS: Final = 24
_ADD_ROWS: Final = """INSERT INTO source_rows VALUES (?, ?, ?, ?, ?) ON CONFLICT DO UPDATE
    SET rows = rows + excluded.rows, read_ms = max(read_ms, excluded.read_ms)"""
_ADD_HOUR: Final = """INSERT INTO switch_hour VALUES (?, ?, ?, ?, ?, ?, ?, 0) ON CONFLICT DO UPDATE SET
    rows = rows + excluded.rows, calls = calls + excluded.calls, seconds = seconds + excluded.seconds"""


class HourCount(NamedTuple):
    """What a source has reported of the calls that were set up in one hour."""

    rows: int
    """All calls, also unanswered and repeated ones."""
    calls: int
    """The answered ones that were new, and may have a partner."""
    seconds: int


Hours = Mapping[int, HourCount]
"""The hours in which a source has any call, counted from 1970."""


def sum_counts(counts: Iterable[HourCount]) -> HourCount:
    """Return the sum of some hours."""
    return HourCount(*map(sum, zip(HourCount(0, 0, 0), *counts, strict=True)))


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


def layouts_named(source: str) -> tuple[int, ...]:
    """Return each ``layout_of(Fingerprint.writer)`` that a name from ``source_name`` may stand for."""
    export = re.fullmatch(r"export-([0-9a-f]{4,})", source)
    return (int(export[1], 16) << FILE_BITS,) if export else writers_named(source)


class SourceCounts:
    """The sums in the router's vault. Methods block, and raise StoreError. Those with ``db`` use its transaction.

    Attributes:
        hours_since_ms: when the hours began to be counted, if calls had arrived before; else 0.
    """

    def __init__(self, vault: Vault, manifests: ManifestLog, now_ms: int) -> None:
        self._vault = vault
        self._cached: tuple[int, dict[str, dict[int, HourCount]]] = 0, {}
        """The last result of ``read_hours`` with its hour, because a closing asks once for each partner."""
        with vault.read_connection() as db:
            since = db.execute("SELECT value FROM routing WHERE name = 'hours since'").fetchone()
        self.hours_since_ms: int = since[0] if since else 0
        if since is None:
            # The sums begin now. The manifests still give the rows of earlier calls, but not their hours.
            if read_received_by_day(vault):
                self.hours_since_ms = now_ms
            earlier = [count for manifest in manifests for count in manifest.counts]
            with vault.transaction() as db:
                self.add_rows(db, earlier, now_ms)
                db.execute("INSERT INTO routing VALUES ('hours since', ?)", (self.hours_since_ms,))

    @staticmethod
    def add_rows(db: sqlite3.Connection, counts: Iterable[RowCount], read_ms: int) -> None:
        """Add the counts of a manifest. read_ms: 0 if they only move held rows to their later fates."""
        rows = [(count.source.export, source_name(count.source), count.fate, count.rows, read_ms) for count in counts]
        db.executemany(_ADD_ROWS, rows)

    @staticmethod
    def count_held(db: sqlite3.Connection, source: RowSource) -> int:
        """Return how many rows of a source's file count as held."""
        query = "SELECT total(rows) FROM source_rows WHERE file = ? AND source = ? AND fate = 'held' AND rows > 0"
        return int(db.execute(query, (source.export, source_name(source))).fetchone()[0])

    def add_hours(self, db: sqlite3.Connection, source: RowSource, sender: str, calls: Sequence[RoutedCall]) -> None:
        """Count the calls of a source that a step has read for the first time. sender: empty if unknown."""
        times = []
        for call in calls:
            is_billable = (call.routes or call.is_open) and not (call.is_repeat or call.is_held_twice)
            times.append((call.setup_ms, call.seconds if is_billable else 0))
        self._add_times(db, source_name(source), times, file=source.export, sender=sender)

    def count_as_recorded(self, db: sqlite3.Connection, calls: Iterable[tuple[int, int, int]]) -> None:
        """Count repeated rows of exports as the recorded ones. calls: the file, the setup and the seconds of each."""
        first_switch = "SELECT min(switch) FROM switch_hour WHERE (source, hour, file) = (?1, ?2, ?3)"
        update = f"""UPDATE switch_hour SET calls = calls + (?4 > 0), seconds = seconds + ?4
            WHERE (source, hour, file) = (?1, ?2, ?3) AND switch = ({first_switch})"""  # noqa: S608 - a constant
        for file, setup_ms, seconds in calls:
            source = RowSource(0, file)
            db.execute(update, (source_name(source), setup_ms // HOUR_MS, file, seconds))
            self.add_rows(db, [RowCount(source, "repeated", -1), RowCount(source, "delivered", 1)], 0)
        self._cached = 0, {}

    def restore_hours(self, db: sqlite3.Connection, calls: Iterable[tuple[RowSource, SourceCall]]) -> None:
        """Count recorded calls that this vault has lost, if it knows their source, but not by file or sender."""
        times_by_source = defaultdict[str, list[tuple[int, int]]](list)
        for source, call in calls:
            times_by_source[source_name(source)].append((call.setup_ms or call.end_ms, talk_seconds(call)))
        for name, times in times_by_source.items():
            if db.execute("SELECT 1 FROM switch_hour WHERE source = ?", (name,)).fetchone():
                self._add_times(db, name, times, file=0, sender="")

    def _add_times(
        self, db: sqlite3.Connection, name: str, times: Sequence[tuple[int, int]], *, file: int, sender: str
    ) -> None:
        """times: the setup of each call, and its billable seconds."""
        seconds_by_hour = defaultdict[int, list[int]](list)
        for setup_ms, seconds in times:
            seconds_by_hour[setup_ms // HOUR_MS].append(seconds)
        rows = [
            (name, hour, file, sender, len(own), len(own) - own.count(0), sum(own))
            for hour, own in seconds_by_hour.items()
        ]
        db.executemany(_ADD_HOUR, rows)
        self._cached = 0, {}

    @staticmethod
    def add_partners(
        db: sqlite3.Connection, source: RowSource, calls: Iterable[RoutedCall], table: RoutingTable
    ) -> None:
        """Note whose calls a source has."""
        name = source_name(source)
        partners = {route.partner for call in calls for route in call.routes}
        trunks = sha256(table.assignments).digest()
        db.executemany("REPLACE INTO source_partner VALUES (?, ?, ?)", [(name, each, trunks) for each in partners])

    def read_unrelated(self, partner: str, table: RoutingTable) -> set[str]:
        """Return the sources that have only other partners' calls, on trunks that cannot have passed to this one."""
        if any(rule.since_ms for rule in table.references.matcher.rules if rule.partner == partner):
            return set()
        # A partner that no source has had may get its calls from any.
        query = """SELECT source FROM source_partner WHERE :partner IN (SELECT partner FROM source_partner)
            GROUP BY source HAVING max(trunks = :trunks) AND NOT max(partner = :partner)"""
        values = {"partner": partner, "trunks": sha256(table.assignments).digest()}
        with self._vault.read_connection() as db:
            return {source for (source,) in db.execute(query, values)}

    def read_partners(self) -> defaultdict[str, set[str]]:
        """Return by source the partners whose calls it has ever had."""
        partners = defaultdict[str, set[str]](set)
        with self._vault.read_connection() as db:
            for source, partner in db.execute("SELECT source, partner FROM source_partner"):
                partners[source].add(partner)
        return partners

    def read_exports(self) -> set[str]:
        """Return the sources that are exports."""
        query = """SELECT source FROM source_rows WHERE file >= ?1
            UNION SELECT source FROM watched_file WHERE number >= ?1"""
        with self._vault.read_connection() as db:
            return {source for (source,) in db.execute(query, (1 << FILE_BITS,))}

    def read_sender(self, source: str) -> str:
        """Return the first sender of a source, preferably a watch; empty if it is unknown."""
        query = "SELECT switch FROM switch_hour WHERE source = ? ORDER BY switch NOT LIKE '%the watch %', hour LIMIT 1"
        with self._vault.read_connection() as db:
            row = db.execute(query, (source,)).fetchone()
        return str(row[0]) if row else ""

    def read_rows(self, file: int | None = None) -> list[FileRows]:
        """Return the sums of one file, or all."""
        query = "SELECT * FROM source_rows WHERE file >= ? AND file <= ?"
        with self._vault.read_connection() as db:
            return list(map(FileRows._make, db.execute(query, (0, 1 << 62) if file is None else (file, file))))

    def read_hours(self, now_ms: int) -> dict[str, dict[int, HourCount]]:
        """Return by source the hours in which it has any call, as far back as calls are remembered."""
        query = """SELECT json_group_array(json_array(source, hour, rows, calls, seconds)) FROM (
            SELECT source, hour, sum(rows) AS rows, sum(calls) AS calls, sum(seconds) AS seconds FROM switch_hour
            WHERE hour BETWEEN ? AND ? GROUP BY source, hour)"""
        now_hour = now_ms // HOUR_MS
        hours = dict[str, dict[int, HourCount]]()
        with self._vault.read_connection() as db:
            if self._cached[0] != now_hour:
                (encoded,) = db.execute(query, (now_hour - KEEP_MS // HOUR_MS, now_hour)).fetchone()
                for source, hour, *count in msgspec.json.decode(encoded):
                    hours.setdefault(source, {})[hour] = HourCount(*count)
                self._cached = now_hour, hours
            return self._cached[1]

    def read_spans(self) -> dict[int, tuple[int, int]]:
        """Return for each file from when, and until before when, its calls were set up, in whole hours."""
        query = "SELECT file, min(hour), max(hour) + 1 FROM switch_hour WHERE file GROUP BY file"
        with self._vault.read_connection() as db:
            return {file: (first * HOUR_MS, end * HOUR_MS) for file, first, end in db.execute(query)}

    def count_calls(self, file: int) -> HourCount:
        """Return the sum of a file's hours."""
        query = "SELECT total(rows), total(calls), total(seconds) FROM switch_hour WHERE file = ?"
        with self._vault.read_connection() as db:
            return HourCount(*map(int, db.execute(query, (file,)).fetchone()))

    def forget_hours(self) -> None:
        """Note that hours are being deleted. The vault's transaction must be open."""
        self._cached = 0, {}
