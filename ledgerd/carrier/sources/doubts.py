"""Stores the calls that are in doubt because of how their source is read, and which doubts a person has accepted.

Source: docs/connect/import.md, "Calls in doubt".
"""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Sequence
from typing import Final, Literal

import msgspec

from ledgerd.intake.agent.inputs.file_summary import CallDoubt, ChargeFigures, DoubtSubject
from ledgerd.intake.vault.vault import Vault

SETTLING_CALLS_MIN: Final = 100
"""A smaller file may seem to have talk times by chance, so it decides nothing for the other files of its source."""
_ADD: Final = """INSERT INTO source_doubt SELECT ?1, ?2, ?3, ?4, ?5, ?6, ?7
    WHERE (?2, ?3) NOT IN (SELECT source, subject FROM accepted_doubt)
    ON CONFLICT DO UPDATE SET from_ms = min(from_ms, excluded.from_ms), until_ms = max(until_ms, excluded.until_ms),
        calls = calls + excluded.calls, seconds = seconds + excluded.seconds"""


class DoubtLog:
    """The tables in the router's vault. Methods block, and raise StoreError. Those with ``db`` use its transaction."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault

    @staticmethod
    def add(db: sqlite3.Connection, file: int, source: str, doubts: Sequence[CallDoubt]) -> None:
        """Add a file's doubts, except those that were accepted for its source."""
        # Release 1.4 may have left a doubt about failovers in the position of a followed export.
        rows = [
            (file, source, d.subject, d.from_ms, d.until_ms, d.calls, d.seconds)
            for d in doubts
            if d.subject != "failovers"
        ]
        if db.executemany(_ADD, rows).rowcount > 0:
            figures = [(file, source, msgspec.msgpack.encode(each)) for doubt in doubts for each in doubt.figures]
            db.executemany("INSERT INTO differing_charge VALUES (?, ?, ?)", figures)

    @staticmethod
    def forget(db: sqlite3.Connection, file: int) -> None:
        """Forget the doubts of a file that is read again, or undone."""
        db.execute("DELETE FROM source_doubt WHERE file = ?", (file,))
        db.execute("DELETE FROM differing_charge WHERE file = ?", (file,))

    def read(self) -> dict[tuple[str, DoubtSubject], dict[int, CallDoubt]]:
        """Return the open doubts by source and subject, and then by file."""
        doubts = defaultdict[tuple[str, DoubtSubject], dict[int, CallDoubt]](dict)
        with self._vault.read_connection() as db:
            for file, source, subject, from_ms, until_ms, calls, seconds in db.execute("SELECT * FROM source_doubt"):
                doubt = CallDoubt(subject=subject, calls=calls, seconds=seconds, from_ms=from_ms, until_ms=until_ms)
                doubts[source, subject][file] = doubt
        return doubts

    def read_figures(self, source: str) -> defaultdict[int, list[ChargeFigures]]:
        """Return by file those of a source's doubts about its charges."""
        by_file = defaultdict[int, list[ChargeFigures]](list)
        with self._vault.read_connection() as db:
            for file, figures in db.execute("SELECT file, figures FROM differing_charge WHERE source = ?", (source,)):
                by_file[file].append(msgspec.msgpack.decode(figures, type=ChargeFigures))
        return by_file

    def accept(self, source: str, subject: DoubtSubject | Literal["record_numbers"]) -> None:
        """End a doubt for all files of a source, including later ones."""
        with self._vault.transaction() as db:
            _accept(db, source, subject)

    @staticmethod
    def settle_talk_time(db: sqlite3.Connection, source: str, doubts: Sequence[CallDoubt], *, calls: int) -> None:
        """Stop asking what a source's durations are, unless the doubts of a whole file of it are about that."""
        if calls >= SETTLING_CALLS_MIN and not any(doubt.subject in {"ringing", "talk_time"} for doubt in doubts):
            _accept(db, source, "talk_time")


def _accept(db: sqlite3.Connection, source: str, subject: str) -> None:
    if db.execute("INSERT OR IGNORE INTO accepted_doubt VALUES (?, ?)", (source, subject)).rowcount:
        db.execute("DELETE FROM source_doubt WHERE source = ? AND subject = ?", (source, subject))
    if subject == "charges":
        db.execute("DELETE FROM differing_charge WHERE source = ?", (source,))
