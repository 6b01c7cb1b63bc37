"""Finds the sources that have calls with one partner within a day of each other, and no call in common.

Nothing then shows that their clocks and numbers agree, so the last calls of one may be the first of the other.

Source: docs/operate/duplicates.md, "Sources that run in parallel".
"""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import combinations
from typing import Final

from ledgerd.carrier.duplicates.doubts.parallel_sources import SourcePair
from ledgerd.carrier.duplicates.doubts.review_state import REACH_SPANS, SPAN_BITS
from ledgerd.carrier.duplicates.known_overlaps import MATCHING
from ledgerd.carrier.duplicates.rules.look_alikes import RecordedCall
from ledgerd.carrier.duplicates.rules.parallel_calls import UNNAMED_WRITERS, ParallelCalls
from ledgerd.carrier.routed_calls.fingerprint import layout_of
from ledgerd.intake.vault.vault import Vault

_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS span_calls (
        layout INTEGER, span INTEGER, writer INTEGER, calls INTEGER, seconds INTEGER, first_ms INTEGER, last_ms INTEGER,
        PRIMARY KEY (layout, span, writer)
    ) WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS layout_partner (
        partner TEXT, side INTEGER, layout INTEGER, PRIMARY KEY (partner, side, layout)
    ) WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS compared_sources (
        layout INTEGER, other INTEGER, PRIMARY KEY (layout, other)  -- by the review, or by a person
    ) WITHOUT ROWID""",
)
_SHARING_PARTNERS: Final = """SELECT own.layout, other.layout FROM layout_partner AS own
    JOIN layout_partner AS other USING (partner, side) WHERE own.layout > other.layout
    EXCEPT SELECT layout, other FROM compared_sources EXCEPT SELECT layout, other FROM separate_sources"""
_COMPARED: Final = "SELECT writer, other FROM source_overlap UNION SELECT writer, other FROM parallel_calls"
"""The sources that were found to overlap on arrival, or are asked about for a stronger reason."""
_MATCHING: Final = f"SELECT writer, other FROM source_overlap WHERE likeness = {MATCHING}"  # noqa: S608 - a constant
_NEAR: Final = """SELECT writer, ?2, calls, seconds, first_ms, last_ms FROM span_calls AS own WHERE layout = ?1
    AND EXISTS (SELECT 1 FROM span_calls WHERE layout = ?2 AND span BETWEEN own.span - ?3 AND own.span + ?3)"""


class UncomparedSources:
    """The state in the router's vault. Methods block, and raise StoreError. Those with ``db`` use its transaction."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        with vault.transaction() as db:
            for statement in _SCHEMA:
                db.execute(statement)

    def read(self) -> dict[SourcePair, list[ParallelCalls]]:
        """Return the most calls that each pair may have twice: of its source with fewer, those near the other's."""
        with self._vault.read_connection() as db:
            pairs = sorted(map(SourcePair._make, db.execute(_SHARING_PARTNERS)))
            compared = _read_compared(db) if pairs else set()
            return {pair: calls for pair in pairs if pair not in compared and (calls := _read_fewer(db, pair))}

    def confirm(self, pair: SourcePair) -> None:
        """Note that two sources do not repeat each other's calls with another clock, also in future."""
        with self._vault.transaction() as db:
            self.mark_compared(db, [pair])

    @staticmethod
    def mark_compared(db: sqlite3.Connection, pairs: Iterable[SourcePair]) -> None:
        """Note that some pairs of sources have calls in common."""
        db.executemany("INSERT OR IGNORE INTO compared_sources VALUES (?, ?)", pairs)

    @staticmethod
    def save(db: sqlite3.Connection, span: int, calls: Sequence[RecordedCall]) -> None:
        """Note the calls of a span that nothing accounts for."""
        by_writer = defaultdict[int, list[RecordedCall]](list)
        for call in calls:
            by_writer[call.cdr.writer].append(call)
        for writer in by_writer.keys() - UNNAMED_WRITERS:
            layout, sums = layout_of(writer), ParallelCalls.of(by_writer[writer], writer, is_mirrored=False)
            row = layout, span, writer, sums.calls, sums.seconds, sums.first_ms, sums.last_ms
            db.execute("INSERT OR REPLACE INTO span_calls VALUES (?, ?, ?, ?, ?, ?, ?)", row)
            both_sides = {call.partners for call in by_writer[writer]}
            sides = {(partner, side, layout) for own in both_sides for side, partner in enumerate(own) if partner}
            db.executemany("INSERT OR IGNORE INTO layout_partner VALUES (?, ?, ?)", sides)

    @staticmethod
    def forget(db: sqlite3.Connection, writer: int) -> None:
        """Forget a file whose import was undone."""
        db.execute("DELETE FROM span_calls WHERE layout = ? AND writer = ?", (layout_of(writer), writer))
        _forget_unused_layouts(db)

    @staticmethod
    def prune(db: sqlite3.Connection, before_ms: int) -> None:
        """Forget old calls."""
        db.execute("DELETE FROM span_calls WHERE span < ?", (before_ms >> SPAN_BITS,))
        _forget_unused_layouts(db)


def _read_compared(db: sqlite3.Connection) -> set[SourcePair]:
    """Return the pairs that need no question. Two sources that match the same third one have the same clock."""
    matching = defaultdict[int, set[int]](set)
    for pair in {SourcePair.of(*writers) for writers in db.execute(_MATCHING)}:
        matching[pair.layout].add(pair.other)
        matching[pair.other].add(pair.layout)
    through_third = (pair for layouts in matching.values() for pair in combinations(layouts, 2))
    return {SourcePair.of(*writers) for writers in (*db.execute(_COMPARED), *through_third)}


def _read_fewer(db: sqlite3.Connection, pair: SourcePair) -> list[ParallelCalls]:
    own, theirs = (
        [ParallelCalls._make((*row, False, 0)) for row in db.execute(_NEAR, (*layouts, REACH_SPANS))]
        for layouts in (pair, pair[::-1])
    )
    return min(own, theirs, key=lambda found: sum(each.calls for each in found))


def _forget_unused_layouts(db: sqlite3.Connection) -> None:
    db.execute(
        "DELETE FROM layout_partner AS own WHERE NOT EXISTS (SELECT 1 FROM span_calls WHERE layout = own.layout)"
    )
