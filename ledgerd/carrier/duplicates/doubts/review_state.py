"""Remembers which recorded calls have not been reviewed, and the twins among those that have.

Source: docs/operate/duplicates.md, "The review".
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

import msgspec

from ledgerd.carrier.duplicates.rules.clock_shifts import SHIFT_MS_MAX
from ledgerd.carrier.duplicates.rules.twin_evidence import PairCount, PairKind
from ledgerd.carrier.routed_calls.fingerprint import NUMBER_SLOT_BITS, first_key_at
from ledgerd.intake.vault.vault import Vault

SPAN_BITS: Final = 22
"""Calls are reviewed in spans of 70 minutes of their setup time."""
SLOTS_PER_SPAN: Final = 1 << SPAN_BITS - NUMBER_SLOT_BITS
KEYS_PER_SPAN: Final = first_key_at(1 << SPAN_BITS)
REACH_SPANS: Final = (SHIFT_MS_MAX >> SPAN_BITS) + 2
"""How far a wrong clock may move a copy from its call."""
_SCHEMA: Final = (
    "CREATE TABLE IF NOT EXISTS unreviewed (span INTEGER PRIMARY KEY, changes INTEGER, is_unsearched INTEGER)",
    """CREATE TABLE IF NOT EXISTS twin_count (
        source INTEGER, span INTEGER, side INTEGER, partner TEXT, likeness INTEGER, is_busy INTEGER,
        twins INTEGER, near_pairs INTEGER, durations BLOB, is_listed INTEGER,
        PRIMARY KEY (source, span, side, partner, likeness, is_busy)
    ) WITHOUT ROWID""",
)


def keys_of_span(span: int) -> range:
    """Return the keys of the CDRs that were set up in a span."""
    return range(span * KEYS_PER_SPAN, (span + 1) * KEYS_PER_SPAN)


class Unreviewed(NamedTuple):
    """A span that has got calls since its last review."""

    span: int
    changes: int
    """Shows whether it got further ones during the review."""
    is_unsearched: bool
    """Some were not looked for at other times on arrival, because the CPU budget was used up."""


class ReviewState:
    """The state in the router's vault. Methods block, and raise StoreError. Those with ``db`` use its transaction."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        with vault.transaction() as db:
            for statement in _SCHEMA:
                db.execute(statement)

    @staticmethod
    def mark(db: sqlite3.Connection, slots: Iterable[int], *, is_unsearched: bool = False) -> None:
        """Note that the calls of some slots have to be reviewed."""
        insert = """INSERT INTO unreviewed VALUES (?, 0, ?) ON CONFLICT DO UPDATE
            SET changes = changes + 1, is_unsearched = is_unsearched OR excluded.is_unsearched"""
        db.executemany(insert, [(span, is_unsearched) for span in {slot // SLOTS_PER_SPAN for slot in slots}])

    def unreviewed(self, until_ms: int) -> list[Unreviewed]:
        """Return the spans that begin before a time, the earliest first."""
        query = "SELECT * FROM unreviewed WHERE span <= ? ORDER BY span"
        with self._vault.read_connection() as db:
            return list(map(Unreviewed._make, db.execute(query, (until_ms - 1 >> SPAN_BITS,))))

    @staticmethod
    def finish(db: sqlite3.Connection, spans: Iterable[Unreviewed]) -> None:
        """Note that spans have been reviewed, unless they have changed meanwhile."""
        db.executemany("DELETE FROM unreviewed WHERE span = ? AND changes = ?", [each[:2] for each in spans])

    @staticmethod
    def save_counts(db: sqlite3.Connection, source: int, span: int, counts: Mapping[PairKind, PairCount]) -> None:
        """Replace the counts of a source's pairs in a span."""
        db.execute("DELETE FROM twin_count WHERE source = ? AND span = ?", (source, span))
        rows = [
            (source, span, *kind, count.twins, count.near_pairs, msgspec.msgpack.encode(count.durations))
            for kind, count in counts.items()
        ]
        db.executemany("INSERT INTO twin_count VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, 0)", rows)

    def counts(self, source: int, spans: range) -> list[tuple[PairKind, PairCount]]:
        """Return the counts of a source in some spans."""
        query = """SELECT side, partner, likeness, is_busy, sum(twins), sum(near_pairs), durations FROM twin_count
            WHERE source = ? AND span >= ? AND span < ? GROUP BY side, partner, likeness, is_busy, durations"""
        with self._vault.read_connection() as db:
            return [
                (PairKind(*kind), PairCount(twins, near_pairs, set(msgspec.msgpack.decode(durations))))
                for *kind, twins, near_pairs, durations in db.execute(query, (source, spans.start, spans.stop))
            ]

    def unlisted(self, source: int, spans: range) -> list[int]:
        """Return those of some spans in which a source has twins that have not been listed."""
        query = """SELECT DISTINCT span FROM twin_count
            WHERE source = ? AND span >= ? AND span < ? AND twins AND NOT is_listed"""
        with self._vault.read_connection() as db:
            return [span for (span,) in db.execute(query, (source, spans.start, spans.stop))]

    @staticmethod
    def mark_listed(db: sqlite3.Connection, source: int, span: int) -> None:
        """Note that the twins of a span are among the recorded copies."""
        db.execute("UPDATE twin_count SET is_listed = 1 WHERE source = ? AND span = ?", (source, span))

    @staticmethod
    def forget(db: sqlite3.Connection, source: int) -> None:
        """Forget a source whose import was undone."""
        db.execute("DELETE FROM twin_count WHERE source = ?", (source,))

    @staticmethod
    def prune(db: sqlite3.Connection, before_ms: int) -> None:
        """Forget old counts."""
        db.execute("DELETE FROM twin_count WHERE span < ?", (before_ms >> SPAN_BITS,))
