"""Remembers the recorded calls that turned out to be possible duplicates, until a person has dealt with them.

Source: docs/operate/duplicates.md, "Copies that are already recorded".
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from typing import Final, NamedTuple

from ledgerd.agent.routing.sightings import CdrName, name_of
from ledgerd.cdr.identity.fingerprint import Fingerprint
from ledgerd.runtime.clock import now_ms
from ledgerd.vault.vault import Vault

_SCHEMA: Final = """CREATE TABLE IF NOT EXISTS recorded_copy (
    key INTEGER, content INTEGER, partner TEXT, setup_ms INTEGER, seconds INTEGER, other_setup_ms INTEGER,
    found_ms INTEGER, is_open INTEGER,
    PRIMARY KEY (key, content, partner)
) WITHOUT ROWID"""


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

    @classmethod
    def of(cls, cdr: Fingerprint, partner: str, other: Fingerprint) -> RecordedCopy:
        """Return a side of a CDR that may repeat another."""
        return cls(*name_of(cdr), partner, cdr.setup_ms, -(-cdr.talk_ms // 1000), other.setup_ms)


class RecordedCopies:
    """The recorded copies in the router's vault. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        with vault.transaction() as db:
            db.execute(_SCHEMA)

    def read(self) -> list[RecordedCopy]:
        """Return those that have not been dismissed, in the order of their setup."""
        query = f"SELECT {', '.join(RecordedCopy._fields)} FROM recorded_copy WHERE is_open ORDER BY setup_ms, partner"  # noqa: S608 - constants
        with self._vault.read_connection() as db:
            return list(map(RecordedCopy._make, db.execute(query)))

    def names_among(self, keys: Iterable[int]) -> set[CdrName]:
        """Return the CDRs with one of some keys that are or were listed."""
        query = "SELECT key, content FROM recorded_copy WHERE key IN (SELECT value FROM json_each(?))"
        with self._vault.read_connection() as db:
            return set(db.execute(query, (str([*keys]),)))

    def dismiss(self, until_ms: int) -> int:
        """Stop listing those that were found up to a time; return how many calls they are."""
        update = "UPDATE recorded_copy SET is_open = 0 WHERE is_open AND found_ms <= ?"
        count = len({(copy.key, copy.content) for copy in self.read() if copy.found_ms <= until_ms})
        with self._vault.transaction() as db:
            db.execute(update, (until_ms,))
        return count

    @staticmethod
    def save(db: sqlite3.Connection, copies: Iterable[RecordedCopy]) -> None:
        """Add those that are new, in the open transaction of ``db``."""
        rows = [copy._replace(found_ms=now_ms()) for copy in copies]
        db.executemany("INSERT OR IGNORE INTO recorded_copy VALUES (?, ?, ?, ?, ?, ?, ?, 1)", rows)

    @staticmethod
    def prune(db: sqlite3.Connection, before_key: int) -> None:
        """Forget old calls, in the open transaction of ``db``."""
        db.execute("DELETE FROM recorded_copy WHERE key < ?", (before_key,))
