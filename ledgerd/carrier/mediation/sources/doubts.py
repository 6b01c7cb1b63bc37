"""Stores the calls that are in doubt because of how their source is read, and which doubts a person has accepted.

Source: docs/connect/import.md, "Calls in doubt".
"""

import sqlite3
from collections import defaultdict
from collections.abc import Sequence
from typing import Final, Literal, NamedTuple

import msgspec

from ledgerd.carrier.mediation.sources.waiting_charges import WaitingCharge
from ledgerd.cdr.files.file_summary import CallDoubt, ChargeFigures, DoubtSubject
from ledgerd.rating.schedule.rates import Tariff
from ledgerd.records.vault.vault import Vault

SETTLING_CALLS_MIN: Final = 100
"""A smaller file may seem to have talk times by chance, so it decides nothing for the other files of its source."""
_ADD: Final = """INSERT INTO source_doubt SELECT ?1, ?2, ?3, ?4, ?5, ?6, ?7
    WHERE (?2, ?3) NOT IN (SELECT source, subject FROM accepted_doubt)
    ON CONFLICT DO UPDATE SET from_ms = min(from_ms, excluded.from_ms), until_ms = max(until_ms, excluded.until_ms),
        calls = calls + excluded.calls, seconds = seconds + excluded.seconds"""
_ADD_ACCOUNT: Final = """INSERT INTO differing_charge SELECT ?1, ?2, ?3
    WHERE (?2, 'charges') NOT IN (SELECT source, subject FROM accepted_doubt)"""
_END_DOUBT_WITHOUT_ACCOUNTS: Final = """DELETE FROM source_doubt WHERE (file, source, subject) = (?1, ?2, 'charges')
    AND (?1, ?2) NOT IN (SELECT file, source FROM differing_charge)"""


class DifferingAccount(ChargeFigures, frozen=True, kw_only=True):
    """The figures of one account in one file, with what is needed to compare them again.

    A stored one may have only the figures.
    """

    from_ms: int = 0
    until_ms: int = 0
    """With ``from_ms``, when the compared calls were answered; 0 if that is unknown."""
    differing_calls: int = 0
    differing_seconds: int = 0
    """With ``differing_calls``, an estimate for all calls of the file."""
    tariffs: list[Tariff] = msgspec.field(default_factory=list)
    rates_digest: bytes = b""
    """Identifies the rates that ``tariffs`` had when the file was read."""
    charges: list[WaitingCharge] = msgspec.field(default_factory=list)


class StoredAccount(NamedTuple):
    """A row of ``differing_charge``."""

    row_id: int
    file: int
    source: str
    account: DifferingAccount


class DoubtLog:
    """The tables in the router's vault. Methods block, and raise StoreError. Those with ``db`` use its transaction."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault

    @staticmethod
    def add(
        db: sqlite3.Connection,
        file: int,
        source: str,
        doubts: Sequence[CallDoubt],
        accounts: Sequence[DifferingAccount] = (),
    ) -> None:
        """Add a file's doubts, except those that were accepted for its source. accounts: those whose charges differ."""
        # The position of a followed export may have a doubt about failovers, which is ignored.
        rows = [
            (file, source, d.subject, d.from_ms, d.until_ms, d.calls, d.seconds)
            for d in doubts
            if d.subject != "failovers"
        ]
        db.executemany(_ADD, rows)
        db.executemany(_ADD_ACCOUNT, [(file, source, msgspec.msgpack.encode(account)) for account in accounts])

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

    def read_accounts(self) -> list[StoredAccount]:
        """Return the accounts whose charges differ from those of a switch, once for each file."""
        with self._vault.read_connection() as db:
            rows = db.execute("SELECT rowid, file, source, figures FROM differing_charge").fetchall()
        return [
            StoredAccount(row_id, file, source, msgspec.msgpack.decode(figures, type=DifferingAccount))
            for row_id, file, source, figures in rows
        ]

    def replace_account(self, stored: StoredAccount, accounts: Sequence[DifferingAccount]) -> None:
        """Store the result of comparing an account again. accounts: those that differ now."""
        with self._vault.transaction() as db:
            _replace_account(db, stored, accounts)

    def accept_accounts(self, accounts: Sequence[StoredAccount]) -> None:
        """End the doubts about these accounts. Later files are still compared."""
        with self._vault.transaction() as db:
            for stored in accounts:
                _replace_account(db, stored, ())

    def accept(self, source: str, subject: DoubtSubject | Literal["record_numbers", "server_pairs"]) -> None:
        """End a doubt for all files of a source, including later ones."""
        with self._vault.transaction() as db:
            _accept(db, source, subject)

    @staticmethod
    def settle_talk_time(db: sqlite3.Connection, source: str, doubts: Sequence[CallDoubt], *, calls: int) -> None:
        """Stop asking what a source's durations are, unless the doubts of a whole file of it are about that."""
        if calls >= SETTLING_CALLS_MIN and not any(doubt.subject in {"ringing", "talk_time"} for doubt in doubts):
            _accept(db, source, "talk_time")


def _replace_account(db: sqlite3.Connection, stored: StoredAccount, accounts: Sequence[DifferingAccount]) -> None:
    # The row may have been replaced since it was read, and its ID used again.
    query = "SELECT figures FROM differing_charge WHERE (rowid, file, source) = (?, ?, ?)"
    row = db.execute(query, (stored.row_id, stored.file, stored.source)).fetchone()
    if row is None or msgspec.msgpack.decode(row[0], type=DifferingAccount) != stored.account:
        return
    db.execute("DELETE FROM differing_charge WHERE rowid = ?", (stored.row_id,))
    db.executemany(_ADD_ACCOUNT, [(stored.file, stored.source, msgspec.msgpack.encode(each)) for each in accounts])
    db.execute(_END_DOUBT_WITHOUT_ACCOUNTS, (stored.file, stored.source))


def _accept(db: sqlite3.Connection, source: str, subject: str) -> None:
    if db.execute("INSERT OR IGNORE INTO accepted_doubt VALUES (?, ?)", (source, subject)).rowcount:
        db.execute("DELETE FROM source_doubt WHERE source = ? AND subject = ?", (source, subject))
    if subject == "charges":
        db.execute("DELETE FROM differing_charge WHERE source = ?", (source,))
