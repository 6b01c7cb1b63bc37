"""Remembers the calls that a switch may have cut, until a person confirms that their source has no unmarked parts.

Source: docs/operate/duplicates.md, "Unmarked parts".
"""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from ledgerd.carrier.duplicates.rules.unmarked_parts import Cut, CutCall, end_of, find_continued_calls
from ledgerd.carrier.duplicates.sightings import CdrName, name_of
from ledgerd.carrier.routed_calls.fingerprint import Fingerprint, layout_of
from ledgerd.intake.vault.vault import Vault

_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS cut_call (
        end_ms INTEGER, key INTEGER, content INTEGER, writer INTEGER, layout INTEGER,
        timer_ms INTEGER, time_of_day_ms INTEGER,
        part_writer INTEGER, part_ms INTEGER, part_talk_ms INTEGER, keeps_call_id INTEGER,
        has_no_pause INTEGER,  -- these five are 0 if nothing continues it
        PRIMARY KEY (end_ms, key, content)
    ) WITHOUT ROWID""",
    "CREATE TABLE IF NOT EXISTS uncut_source (layout INTEGER PRIMARY KEY)",
)
_READ: Final = """SELECT layout, timer_ms, time_of_day_ms, part_ms, part_talk_ms, keeps_call_id, has_no_pause
    FROM cut_call
    WHERE (layout, timer_ms, time_of_day_ms) IN (SELECT layout, timer_ms, time_of_day_ms FROM cut_call WHERE part_ms)"""
_SAVE: Final = """INSERT OR REPLACE INTO cut_call SELECT ?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12
    WHERE ?5 NOT IN uncut_source"""


class CutCalls:
    """The state in the router's vault. Methods block, and raise StoreError. Those with ``db`` use its transaction."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        with vault.transaction() as db:
            for statement in _SCHEMA:
                db.execute(statement)

    def read_continued(self) -> dict[int, list[CutCall]]:
        """Return, by layout, the calls that unmarked parts seem to continue."""
        by_layout = defaultdict[int, list[CutCall]](list)
        with self._vault.read_connection() as db:
            for layout, timer_ms, time_of_day_ms, *rest in db.execute(_READ):
                by_layout[layout].append(CutCall(Cut(timer_ms, time_of_day_ms), *rest))
        return {layout: calls for layout, own in sorted(by_layout.items()) if (calls := [*find_continued_calls(own)])}

    def read_unfinished(self, ends_ms: range) -> dict[CdrName, Cut]:
        """Return the calls that ended within some time, and that nothing continues yet."""
        query = """SELECT key, content, timer_ms, time_of_day_ms FROM cut_call
            WHERE end_ms >= ? AND end_ms < ? AND NOT part_ms"""
        with self._vault.read_connection() as db:
            return {
                (key, content): Cut(*cut) for key, content, *cut in db.execute(query, (ends_ms.start, ends_ms.stop))
            }

    def confirm(self, layout: int) -> None:
        """Note that each record of a source is to be billed as a call, also in future."""
        with self._vault.transaction() as db:
            db.execute("INSERT OR IGNORE INTO uncut_source VALUES (?)", (layout,))
            db.execute("DELETE FROM cut_call WHERE layout = ?", (layout,))

    def save(self, calls: Iterable[tuple[Fingerprint, Cut, Fingerprint | None]]) -> None:
        """Add or replace calls, each with the CDR that continues it, unless their source has been confirmed."""
        rows = [
            (end_of(cdr), *name_of(cdr), cdr.writer, layout_of(cdr.writer), *cut, *_columns_of(part, cdr, cut))
            for cdr, cut, part in calls
        ]
        with self._vault.transaction() as db:
            db.executemany(_SAVE, rows)

    @staticmethod
    def forget(db: sqlite3.Connection, writer: int) -> None:
        """Forget a file whose import was undone."""
        db.execute("DELETE FROM cut_call WHERE ? IN (writer, part_writer)", (writer,))

    @staticmethod
    def prune(db: sqlite3.Connection, before_ms: int) -> None:
        """Forget old calls."""
        db.execute("DELETE FROM cut_call WHERE end_ms < ?", (before_ms,))


def _columns_of(part: Fingerprint | None, cdr: Fingerprint, cut: Cut) -> tuple[int, ...]:
    return part.writer if part else 0, *CutCall.of(cdr, cut, part)[1:]
