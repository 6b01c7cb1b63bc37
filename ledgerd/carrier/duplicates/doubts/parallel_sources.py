"""Remembers which sources run in parallel, until a person confirms that they have separate calls.

Source: docs/operate/duplicates.md, "Sources that run in parallel".
"""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from ledgerd.carrier.duplicates.doubts.review_state import SPAN_BITS
from ledgerd.carrier.duplicates.rules.parallel_calls import ParallelCalls
from ledgerd.carrier.duplicates.rules.rhythm import LongCall
from ledgerd.carrier.routed_calls.fingerprint import layout_of
from ledgerd.intake.vault.vault import Vault

_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS parallel_calls (
        span INTEGER, writer INTEGER, other INTEGER, calls INTEGER, seconds INTEGER, first_ms INTEGER, last_ms INTEGER,
        is_mirrored INTEGER, shift_ms INTEGER,
        PRIMARY KEY (span, writer, other)
    ) WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS separate_sources (
        layout INTEGER, other INTEGER, is_mirrored INTEGER,  -- as in the calls that a person has confirmed
        PRIMARY KEY (layout, other, is_mirrored)
    ) WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS longest_call (
        span INTEGER, writer INTEGER, setup_ms INTEGER, ring_s INTEGER, talk_ms INTEGER, customer TEXT, supplier TEXT,
        PRIMARY KEY (span, writer, setup_ms)
    ) WITHOUT ROWID""",
    "CREATE TABLE IF NOT EXISTS stale_span (span INTEGER PRIMARY KEY)",
)
_SAVE: Final = """INSERT INTO parallel_calls VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?) ON CONFLICT DO UPDATE SET
        calls = excluded.calls, seconds = excluded.seconds, first_ms = excluded.first_ms, last_ms = excluded.last_ms,
        is_mirrored = excluded.is_mirrored, shift_ms = excluded.shift_ms
    WHERE excluded.is_mirrored >= is_mirrored"""
_READ: Final = "SELECT writer, other, calls, seconds, first_ms, last_ms, is_mirrored, shift_ms FROM parallel_calls"


class SourcePair(NamedTuple):
    """Two layouts, the higher one first."""

    layout: int
    other: int

    @classmethod
    def of(cls, writer: int, other: int) -> SourcePair:
        """Return the pair of two writers."""
        return cls(*sorted((layout_of(writer), layout_of(other)), reverse=True))


class ParallelSources:
    """The state in the router's vault. Methods block, and raise StoreError. Those with ``db`` use its transaction.

    Attributes:
        may_have_stale_spans: whether any are left, once ``find_stale_span`` has checked. ``reopen`` sets it.
    """

    def __init__(self, vault: Vault) -> None:
        self._vault, self.may_have_stale_spans = vault, False
        with vault.transaction() as db:
            for statement in _SCHEMA:
                db.execute(statement)

    def read(self) -> dict[SourcePair, list[ParallelCalls]]:
        """Return the calls that nothing explains. Of a pair of sources with mirrored calls, return only those."""
        by_pair = defaultdict[SourcePair, list[ParallelCalls]](list)
        with self._vault.read_connection() as db:
            for calls in map(ParallelCalls._make, db.execute(_READ)):
                by_pair[SourcePair.of(calls.writer, calls.other)].append(calls)
        return {pair: [each for each in own if each.is_mirrored] or own for pair, own in sorted(by_pair.items())}

    def confirm(self, pair: SourcePair, *, is_mirrored: bool) -> None:
        """Note that two sources have separate calls, also in future. is_mirrored: even if they mirror each other."""
        delete = "DELETE FROM parallel_calls WHERE writer = ? AND other = ? AND is_mirrored <= ?"
        with self._vault.transaction() as db:
            decided = [(*pair, False), (*pair, is_mirrored)]
            db.executemany("INSERT OR IGNORE INTO separate_sources VALUES (?, ?, ?)", decided)
            writers = db.execute("SELECT DISTINCT writer, other FROM parallel_calls").fetchall()
            db.executemany(delete, [(*each, is_mirrored) for each in writers if SourcePair.of(*each) == pair])

    def read_long_calls(self, spans: Iterable[int]) -> list[LongCall]:
        """Return those of some spans."""
        query = "SELECT * FROM longest_call WHERE span IN (SELECT value FROM json_each(?))"
        with self._vault.read_connection() as db:
            rows = db.execute(query, (str([*spans]),)).fetchall()
        return [LongCall._make((*row, (customer, supplier))) for _, *row, customer, supplier in rows]

    @staticmethod
    def save_long_calls(db: sqlite3.Connection, span: int, calls: Iterable[LongCall]) -> None:
        """Replace those of a span."""
        db.execute("DELETE FROM longest_call WHERE span = ?", (span,))
        rows = [(span, *call[:-1], *call.partners) for call in calls]
        db.executemany("INSERT OR IGNORE INTO longest_call VALUES (?, ?, ?, ?, ?, ?, ?)", rows)

    @staticmethod
    def save(db: sqlite3.Connection, found: Sequence[tuple[int, ParallelCalls]]) -> None:
        """Add calls with their spans, unless a person has confirmed their like."""
        separate = set(db.execute("SELECT * FROM separate_sources"))
        for span, calls in found:
            if (*SourcePair.of(calls.writer, calls.other), calls.is_mirrored) not in separate:
                db.execute(_SAVE, (span, *calls))

    @staticmethod
    def clear(db: sqlite3.Connection, span: int) -> None:
        """Forget what was found in a span."""
        db.execute("DELETE FROM parallel_calls WHERE span = ?", (span,))

    def reopen(self, db: sqlite3.Connection, times_ms: Iterable[int]) -> None:
        """Have what was found at some times judged again, because calls of those times have been listed."""
        insert = """INSERT OR IGNORE INTO stale_span
            SELECT span FROM parallel_calls WHERE span IN (SELECT value FROM json_each(?))"""
        if db.execute(insert, (str([*{time_ms >> SPAN_BITS for time_ms in times_ms}]),)).rowcount:
            self.may_have_stale_spans = True

    def find_stale_span(self) -> int | None:
        """Return a span that is to be judged again, if there is one."""
        with self._vault.read_connection() as db:
            (span,) = db.execute("SELECT min(span) FROM stale_span").fetchone()
        self.may_have_stale_spans = span is not None
        return None if span is None else int(span)

    @staticmethod
    def mark_judged(db: sqlite3.Connection, span: int) -> None:
        """Undo ``reopen``."""
        db.execute("DELETE FROM stale_span WHERE span = ?", (span,))

    @staticmethod
    def forget(db: sqlite3.Connection, writer: int) -> None:
        """Forget a file whose import was undone."""
        db.execute("DELETE FROM parallel_calls WHERE ? IN (writer, other)", (writer,))
        db.execute("DELETE FROM longest_call WHERE writer = ?", (writer,))

    @staticmethod
    def prune(db: sqlite3.Connection, before_ms: int) -> None:
        """Forget old calls."""
        db.execute("DELETE FROM parallel_calls WHERE span < ?", (before_ms >> SPAN_BITS,))
        db.execute("DELETE FROM longest_call WHERE span < ?", (before_ms >> SPAN_BITS,))
