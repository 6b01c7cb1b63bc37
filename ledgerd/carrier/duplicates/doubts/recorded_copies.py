"""Remembers the recorded calls that turned out to be possible duplicates, until a person has dealt with them.

Source: docs/operate/duplicates.md, "Copies that are already recorded".
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

import msgspec

from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.duplicates.doubts.parallel_sources import ParallelSources
from ledgerd.carrier.duplicates.sightings import CdrName, name_of
from ledgerd.carrier.routed_calls.fingerprint import Fingerprint
from ledgerd.intake.vault.vault import Vault

_SCHEMA: Final = """CREATE TABLE IF NOT EXISTS recorded_copy (
    key INTEGER, content INTEGER, partner TEXT, setup_ms INTEGER, seconds INTEGER, other_setup_ms INTEGER,
    found_ms INTEGER, is_open INTEGER,  -- one of the states below
    PRIMARY KEY (key, content, partner)
) WITHOUT ROWID"""
_DISMISSED, _STOPS_CLOSING, _NOTICE = range(3)
_END_NOTICES: Final = f"""DELETE FROM recorded_copy WHERE is_open = {_NOTICE} AND (partner, setup_ms) IN (
    SELECT json_extract(value, '$[0]'), json_extract(value, '$[1]') FROM json_each(?1)
    UNION SELECT json_extract(value, '$[0]'), json_extract(value, '$[2]') FROM json_each(?1))"""  # noqa: S608 - a constant


class RecordedCopy(NamedTuple):
    """A side that a partner may have twice."""

    key: int
    content: int
    partner: str
    setup_ms: int
    seconds: int
    other_setup_ms: int
    """That of the call which it may repeat."""
    found_ms: int = 0
    stops_closing: bool = True
    """False if nothing but the likeness of the two calls suggests that it is a copy."""

    @classmethod
    def of(cls, cdr: Fingerprint, partner: str, other: Fingerprint) -> RecordedCopy:
        """Return a side of a CDR that may repeat another."""
        return cls(*name_of(cdr), partner, cdr.setup_ms, -(-cdr.talk_ms // 1000), other.setup_ms)


class RecordedCopies:
    """The recorded copies in the router's vault. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault, parallel: ParallelSources) -> None:
        self._vault, self._parallel = vault, parallel
        with vault.transaction() as db:
            db.execute(_SCHEMA)

    def read(self, *, stops_closing: bool = True) -> list[RecordedCopy]:
        """Return those of one kind that have not been dismissed, in the order of their setup."""
        query = """SELECT key, content, partner, setup_ms, seconds, other_setup_ms, found_ms FROM recorded_copy
            WHERE is_open = ? ORDER BY setup_ms, partner"""
        with self._vault.read_connection() as db:
            rows = db.execute(query, (_state_of(stops_closing=stops_closing),))
            return [RecordedCopy._make((*row, stops_closing)) for row in rows]

    def names_among(self, keys: Iterable[int]) -> set[CdrName]:
        """Return the CDRs with one of some keys that stop a closing, or that a person has dismissed."""
        query = "SELECT key, content FROM recorded_copy WHERE key IN (SELECT value FROM json_each(?)) AND is_open != ?"
        with self._vault.read_connection() as db:
            return set(db.execute(query, (str([*keys]), _NOTICE)))

    def originals_between(self, keys: range) -> set[tuple[str, int]]:
        """Return the partner and setup of the calls that the listed or dismissed copies in a range of keys repeat."""
        query = "SELECT partner, other_setup_ms FROM recorded_copy WHERE key >= ? AND key < ? AND is_open != ?"
        with self._vault.read_connection() as db:
            return set(db.execute(query, (keys.start, keys.stop, _NOTICE)))

    def dismiss(self, until_ms: int, *, stops_closing: bool = True) -> int:
        """Stop listing those of one kind that were found up to a time; return how many calls they are."""
        update = "UPDATE recorded_copy SET is_open = ? WHERE is_open = ? AND found_ms <= ?"
        copies = [copy for copy in self.read(stops_closing=stops_closing) if copy.found_ms <= until_ms]
        with self._vault.transaction() as db:
            db.execute(update, (_DISMISSED, _state_of(stops_closing=stops_closing), until_ms))
        return len({(copy.key, copy.content) for copy in copies})

    def save(self, db: sqlite3.Connection, copies: Sequence[RecordedCopy]) -> None:
        """Add those that are new, or stop a closing now, in the open transaction of ``db``."""
        pairs = [(copy.partner, copy.setup_ms, copy.other_setup_ms) for copy in copies if copy.stops_closing]
        if pairs and db.execute(f"SELECT 1 FROM recorded_copy WHERE is_open = {_NOTICE}").fetchone():  # noqa: S608 - a constant
            # The notice may be about either call of a pair.
            db.execute(_END_NOTICES, (msgspec.json.encode(pairs).decode(),))
        rows = [(*copy[:6], now_ms(), _state_of(stops_closing=copy.stops_closing)) for copy in copies]
        added = db.executemany("INSERT OR IGNORE INTO recorded_copy VALUES (?, ?, ?, ?, ?, ?, ?, ?)", rows).rowcount
        if added and pairs:
            self._parallel.reopen(db, (time_ms for pair in pairs for time_ms in pair[1:]))

    @staticmethod
    def prune(db: sqlite3.Connection, before_key: int) -> None:
        """Forget old calls, in the open transaction of ``db``."""
        db.execute("DELETE FROM recorded_copy WHERE key < ?", (before_key,))


def _state_of(*, stops_closing: bool) -> int:
    return _STOPS_CLOSING if stops_closing else _NOTICE
