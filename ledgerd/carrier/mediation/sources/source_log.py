"""Finds the source and the file of each row of a step, and accounts for them in the step's commit.

Source: docs/connect/import.md, "Sources".
"""

import re
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import lru_cache
from typing import Final, Protocol

from ledger.util.time_units import DAY_MS
from ledgerd.agent.sources.senders import Senders
from ledgerd.agent.spool.frames import Frame
from ledgerd.carrier.mediation.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.mediation.routed_calls.held_calls import UNASSIGNED, WAITING, RoutedCall
from ledgerd.carrier.mediation.routed_calls.manifests import ManifestLog, RowCount, RowFate, RowSource
from ledgerd.carrier.mediation.routed_calls.router_tables import forget_file
from ledgerd.carrier.mediation.routed_calls.table import KEEP_MS, RoutingTable
from ledgerd.carrier.mediation.sources.doubts import DoubtLog
from ledgerd.carrier.mediation.sources.dropped_copies import DroppedCopies
from ledgerd.carrier.mediation.sources.file_log import FileLog
from ledgerd.carrier.mediation.sources.file_notes import FileNotes
from ledgerd.carrier.mediation.sources.numbered_files import NumberedFiles
from ledgerd.carrier.mediation.sources.server_pairs import ServerPairs
from ledgerd.carrier.mediation.sources.source_counts import SourceCounts, source_name
from ledgerd.carrier.mediation.sources.timed_out_calls import TimedOutCalls
from ledgerd.carrier.mediation.sources.unmarked_rows import NO_FILE, UnmarkedRows
from ledgerd.carrier.mediation.sources.waiting_charges import WaitingCharges
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.cdr.rows.export_ids import EXPORT_ID_FIELD, FILE_BITS, export_number
from ledgerd.records.vault.vault import Vault

_MAPPING: Final = re.compile(rb'\s*\[\s*"([a-z0-9-]{1,32})["@]')
_EXPORT_MARK: Final = EXPORT_ID_FIELD.encode()
_MAPPED: Final = int(DocumentKind.MAPPED)
_row_source: Final = lru_cache(maxsize=256)(RowSource)
_ADD_LEGS: Final = """INSERT INTO file_leg SELECT :file, day, direction, partner, :sign * calls, :sign * seconds
    FROM single_leg WHERE day BETWEEN :first AND :last
    ON CONFLICT DO UPDATE SET calls = calls + excluded.calls, seconds = seconds + excluded.seconds"""
_REMOVE_LEGS: Final = """UPDATE single_leg SET (calls, seconds) = (
        SELECT single_leg.calls - calls, single_leg.seconds - seconds FROM file_leg
        WHERE (file, day, direction, partner) = (:file, single_leg.day, single_leg.direction, single_leg.partner))
    WHERE (day, direction, partner) IN (SELECT day, direction, partner FROM file_leg WHERE file = :file)"""


def source_in(kind: int, document: bytes) -> RowSource:
    """Return what a document itself says of where it came from."""
    if kind != _MAPPED:
        return _row_source(kind)
    if _EXPORT_MARK in document and (export := export_number(document.decode("utf-8", "replace"))):
        return _row_source(kind, export)
    return _row_source(kind, NO_FILE, named[1].decode() if (named := _MAPPING.match(document)) else "")


class RoutedStep(Protocol):
    """The rows that the router has read in one step, and the calls that it has routed."""

    table: RoutingTable
    now_ms: int
    calls: list[RoutedCall]
    rows: list[tuple[RowSource, RoutedCall | RowFate]]


class SourceLog:
    """What the router knows of its sources. Methods block, and raise StoreError. Those with ``db`` use its transaction.

    Attributes:
        counts: the rows and hours of each source.
        files: the imports, and the decisions about sources.
        doubts: the calls that may have been read wrongly.
        notes: what was assumed or left unchecked in each file.
        charges: the switch's own that cannot be compared yet.
        numbers: the record numbers in each export.
        unmarked: the imported rows that do not name their file.
        dropped: the calls that have to be sent again after an undo.
        timed_out: the calls that a timer ended.
        server_pairs: the calls that two servers have reported.
        senders: those of the rows in the spool.
    """

    def __init__(self, vault: Vault, delivered: DeliveredCalls, manifests: ManifestLog, now_ms: int) -> None:
        self._vault = vault
        self.counts = SourceCounts(vault, manifests, now_ms)
        self.files = FileLog(vault)
        self.unmarked = UnmarkedRows(vault, delivered)
        self.dropped = DroppedCopies(vault, delivered.keys)
        self.doubts = DoubtLog(vault)
        self.notes = FileNotes(vault)
        self.charges = WaitingCharges(vault)
        self.numbers = NumberedFiles(vault)
        self.timed_out = TimedOutCalls(vault)
        self.server_pairs = ServerPairs(vault)
        self.senders = Senders()

    def read_titles(self) -> Callable[[str], str]:
        """Return a function that names a source for a person: exports by their first and last file, or their watch."""
        files = sorted(self.files.files().values(), key=lambda file: -file.changed_ms)
        first = {file.source: file for file in files if file.name}
        last = {file.source: file for file in reversed(files) if file.name}
        for watched in self.files.watched():
            if watched.number and watched.source in first and watched.read_ms < first[watched.source].changed_ms:
                del first[watched.source]
        titles = dict[str, str]()
        taken = Counter[str]()
        sources = {file.source for file in files if file.number >> FILE_BITS} | self.counts.read_exports()
        for source in sorted(sources, key=lambda name: (first[name].changed_ms if name in first else 0, name)):
            sender = self.counts.read_sender(source) or "a watch"
            if source not in first:
                title = f"exports from {sender}"
            elif first[source].name == last[source].name:
                title = f"the file {first[source].name}"
            else:
                title = f"the files {first[source].name} to {last[source].name}"
            taken[title] += 1
            titles[source] = title if taken[title] == 1 else f"{title} (format {taken[title]})"
        return lambda source: titles.get(source, source)

    def name_sources(self, frames: Sequence[Frame], result: RoutedStep) -> None:
        """Add the mapping and the imported file to the sources of a step's rows, which are those of ``frames``."""
        with self._vault.read_connection() as db:
            awaited = self.unmarked.awaited_kinds(db) if frames else set()
            for index, frame in enumerate(frames):
                if (frame.kind == _MAPPED or frame.kind in awaited) and not result.rows[index][0].export:
                    source = self._source_of(db, frame.kind, frame.document, frame.kind in awaited, is_new=True)
                    result.rows[index] = source, result.rows[index][1]

    def _source_of(
        self,
        db: sqlite3.Connection,
        kind: int,
        document: bytes,
        may_be_imported: bool,
        *,
        is_new: bool,
    ) -> RowSource:
        source = source_in(kind, document)
        if may_be_imported and not source.export:
            return _row_source(kind, self.unmarked.file_of(db, document, is_awaited=is_new), source.mapping)
        return source

    def save(
        self, db: sqlite3.Connection, result: RoutedStep, counts: Sequence[RowCount]
    ) -> dict[int, list[RoutedCall]]:
        """Account for a step, once its calls are held and before their CDRs are remembered; return them by file.

        counts: those of its manifest.
        """
        by_file = defaultdict[int, list[RoutedCall]](list)
        unmarked = list[tuple[int, RoutedCall]]()
        has_unmarked = self.unmarked.has_any(db)
        for source, calls in self._by_source(db, result, has_unmarked=has_unmarked).items():
            by_file[source.export] += calls
            new = [call for call in calls if not call.number]
            by_sender = defaultdict[str, list[RoutedCall]](list)
            for call in new:
                by_sender[self.senders.take(call.documents[0][1])].append(call)
            for sender, own in by_sender.items():
                self.counts.add_hours(db, source, sender, own)
                self.server_pairs.save(db, source_name(source), source.export, sender, own)
            self.timed_out.save(db, source.export, calls)
            self.counts.add_partners(db, source, calls, result.table)
            if len(new) < len(calls):
                held = self.counts.count_held(db, source)
                self.counts.add_rows(db, _later_fates(source, calls, result.table.carrier, held), 0)
            if source.export >> FILE_BITS:
                unmarked += [(source.export, call) for call in new if _EXPORT_MARK not in call.documents[0][1]]
            elif source.export:
                unmarked += [(source.export, call) for call in new]
        if has_unmarked or unmarked:
            unfiled = (call for call in by_file.get(NO_FILE, ()) if not call.number)
            unmarked += [(NO_FILE, call) for call in unfiled if call.is_repeat or call.is_held_twice]
            self.unmarked.save(db, unmarked, result.now_ms)
        self.counts.add_rows(db, counts, result.now_ms)
        self.dropped.resolve(db, result.calls, result.table)
        return by_file

    def _by_source(
        self, db: sqlite3.Connection, result: RoutedStep, *, has_unmarked: bool
    ) -> Mapping[RowSource, list[RoutedCall]]:
        of_rows = {id(row): source for source, row in result.rows}
        awaited = self.unmarked.awaited_kinds(db)
        by_source = defaultdict[RowSource, list[RoutedCall]](list)
        for call in result.calls:
            if (source := of_rows.get(id(call))) is None:
                # It was held, or has been joined from the rows of earlier steps.
                kind, document = call.documents[0]
                may_be_imported = has_unmarked if call.number else kind in awaited
                source = self._source_of(db, kind, document, may_be_imported, is_new=not call.number)
            by_source[source].append(call)
        return by_source

    @contextmanager
    def noting_single_legs(self, db: sqlite3.Connection, file: int, calls: Sequence[RoutedCall]) -> Iterator[None]:
        """Remember what the ``with`` block adds to the single legs for a file's calls, so that it can be undone."""
        days = {call.end_ms // DAY_MS for call in calls if len(call.routes) < 2 or call.is_repeat} if file else ()
        if not days:
            yield
            return
        values = {"file": file, "first": min(days), "last": max(days)}
        db.execute(_ADD_LEGS, values | {"sign": -1})
        yield
        db.execute(_ADD_LEGS, values | {"sign": 1})
        db.execute("DELETE FROM file_leg WHERE file = ? AND calls = 0", (file,))

    def forget(self, db: sqlite3.Connection, file: int) -> None:
        """Forget all that was counted of a file whose import is undone."""
        db.execute(_REMOVE_LEGS, {"file": file})
        db.execute("DELETE FROM single_leg WHERE calls <= 0")
        self.files.reset_watched(db, file)
        self.counts.forget_hours()
        self.server_pairs.forget_recent()
        forget_file(db, file)

    def prune(self, now_ms: int) -> None:
        """Forget old imports."""
        self.files.prune(now_ms - KEEP_MS)
        with self._vault.transaction() as db:
            self.unmarked.stop_awaiting(db, now_ms)


def _later_fates(source: RowSource, calls: Sequence[RoutedCall], carrier: str, held_rows: int) -> list[RowCount]:
    """Return the changes for the rows that were counted as held, and no longer are.

    At most ``held_rows`` change, because a call that moves to another partner is held again without being counted.
    """
    held = (call for call in calls if call.counted_as in {WAITING, UNASSIGNED} and len(call.documents) == 1)
    fates = [fate for call in held if (fate := call.row_fate(carrier)) != "held"]
    changes = Counter[RowFate](fates[:held_rows])
    changes["held"] -= changes.total()
    return [RowCount(source, fate, rows) for fate, rows in changes.items() if rows]
