"""Remembers which sources run in parallel, until a person confirms that they have separate calls.

Source: docs/operate/duplicates.md, "Sources that run in parallel".
"""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Iterable
from typing import Final, NamedTuple

from ledgerd.agent.routing.doubts.recorded_copies import NOTICE
from ledgerd.agent.routing.doubts.review_state import KEYS_PER_SPAN, SPAN_BITS
from ledgerd.cdr.identity.fingerprint import layout_of
from ledgerd.cdr.identity.parallel_calls import ParallelCalls
from ledgerd.vault.vault import Vault

_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS parallel_calls (
        span INTEGER, writer INTEGER, other INTEGER, calls INTEGER, seconds INTEGER, first_ms INTEGER, last_ms INTEGER,
        is_mirrored INTEGER,
        PRIMARY KEY (span, writer, other)
    ) WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS separate_sources (
        layout INTEGER, other INTEGER, PRIMARY KEY (layout, other)
    ) WITHOUT ROWID""",
)
_WITHOUT_LISTED_COPIES: Final = f"""SELECT writer, other, calls, seconds, first_ms, last_ms, is_mirrored
    FROM parallel_calls WHERE NOT EXISTS (
        SELECT 1 FROM recorded_copy
        WHERE key >= span * {KEYS_PER_SPAN} AND key < (span + 1) * {KEYS_PER_SPAN} AND is_open != {NOTICE})"""  # noqa: S608 - constants


class SourcePair(NamedTuple):
    """Two layouts, the higher one first."""

    layout: int
    other: int

    @classmethod
    def of(cls, writer: int, other: int) -> SourcePair:
        """Return the pair of two writers."""
        return cls(*sorted((layout_of(writer), layout_of(other)), reverse=True))


class ParallelSources:
    """The state in the router's vault. Methods block, and raise StoreError. Those with ``db`` use its transaction."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        with vault.transaction() as db:
            for statement in _SCHEMA:
                db.execute(statement)

    def read(self) -> dict[SourcePair, list[ParallelCalls]]:
        """Return the calls of the pairs that nobody has confirmed, and that are not known to have the same calls."""
        by_pair = defaultdict[SourcePair, list[ParallelCalls]](list)
        with self._vault.read_connection() as db:
            for calls in map(ParallelCalls._make, db.execute(_WITHOUT_LISTED_COPIES)):
                by_pair[SourcePair.of(calls.writer, calls.other)].append(calls)
            explained = _read_explained(db) if by_pair else ()
        return {pair: own for pair, own in sorted(by_pair.items()) if pair not in explained}

    def confirm(self, pair: SourcePair) -> None:
        """Note that two sources have separate calls, also in future."""
        with self._vault.transaction() as db:
            db.execute("INSERT OR IGNORE INTO separate_sources VALUES (?, ?)", pair)
            writers = db.execute("SELECT DISTINCT writer, other FROM parallel_calls").fetchall()
            own = [each for each in writers if SourcePair.of(*each) == pair]
            db.executemany("DELETE FROM parallel_calls WHERE writer = ? AND other = ?", own)

    @staticmethod
    def save(db: sqlite3.Connection, span: int, found: Iterable[ParallelCalls]) -> None:
        """Replace what is known of a span."""
        separate = set(db.execute("SELECT layout, other FROM separate_sources"))
        rows = [(span, *calls) for calls in found if SourcePair.of(calls.writer, calls.other) not in separate]
        db.execute("DELETE FROM parallel_calls WHERE span = ?", (span,))
        db.executemany("INSERT INTO parallel_calls VALUES (?, ?, ?, ?, ?, ?, ?, ?)", rows)

    @staticmethod
    def forget(db: sqlite3.Connection, writer: int) -> None:
        """Forget a file whose import was undone."""
        db.execute("DELETE FROM parallel_calls WHERE ? IN (writer, other)", (writer,))

    @staticmethod
    def prune(db: sqlite3.Connection, before_ms: int) -> None:
        """Forget old calls."""
        db.execute("DELETE FROM parallel_calls WHERE span < ?", (before_ms >> SPAN_BITS,))


def _read_explained(db: sqlite3.Connection) -> set[SourcePair]:
    """Return the pairs whose copies match or are held, so that their other calls are those that one of them lacks."""
    return {SourcePair.of(*writers) for writers in db.execute("SELECT DISTINCT writer, other FROM source_overlap")}
