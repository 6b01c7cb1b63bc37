"""Keeps the switch's own figures for calls that have no trunk or rate yet, until they can be compared.

Source: docs/connect/import.md, "The switch's own charges".
"""

import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

import msgspec

from ledger.util.time_units import HOUR_MS
from ledgerd.records.vault.vault import Vault

HOUR_CHARGES_MAX: Final = 100
"""Once other files of a source have so many for an hour, a file adds none. A watch may read thousands of files."""


class WaitingCharge(NamedTuple):
    """What a switch states for one side of a call. It has no telephone number."""

    setup_ms: int
    seconds: int
    direction: str
    may_be_other_side: bool
    """The figures are those of the other side if the call turns out to have a partner only there."""
    amount: str
    """With ``billed_s``, as in ``StatedCharge``."""
    billed_s: int | None
    step: int
    """It stands for so many calls."""
    tag: int = 0
    """Two bytes of a keyed hash of the Call-ID."""


_decode: Final = msgspec.msgpack.Decoder(WaitingCharge).decode


class WaitingCharges:
    """The table in the router's vault. Methods block, and raise StoreError. Those with ``db`` use its transaction."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault

    @classmethod
    def save(cls, db: sqlite3.Connection, file: int, source: str, charges: Sequence[WaitingCharge]) -> None:
        """Replace those of a file."""
        cls.forget(db, file)
        count = "SELECT count(*) FROM waiting_charge WHERE source = ? AND setup_ms >= ? AND setup_ms < ?"
        hours = {
            hour
            for hour in {charge.setup_ms // HOUR_MS for charge in charges}
            if db.execute(count, (source, hour * HOUR_MS, (hour + 1) * HOUR_MS)).fetchone()[0] < HOUR_CHARGES_MAX
        }
        kept = (charge for charge in charges if charge.setup_ms // HOUR_MS in hours)
        rows = [(source, charge.setup_ms, file, msgspec.msgpack.encode(charge)) for charge in kept]
        db.executemany("INSERT OR IGNORE INTO waiting_charge VALUES (NULL, ?, ?, ?, ?)", rows)

    def read(self, from_ms: int, until_ms: int) -> dict[tuple[str, int], dict[int, WaitingCharge]]:
        """Return those of a span of time by source and file, and then by their IDs."""
        charges = defaultdict[tuple[str, int], dict[int, WaitingCharge]](dict)
        query = "SELECT source, file, id, body FROM waiting_charge WHERE setup_ms >= ? AND setup_ms < ?"
        with self._vault.read_connection() as db:
            for source, file, charge_id, body in db.execute(query, (from_ms, until_ms)):
                charges[source, file][charge_id] = _decode(body)
        return charges

    def read_files(self) -> list[tuple[str, int]]:
        """Return each source and file that has any."""
        with self._vault.read_connection() as db:
            return db.execute("SELECT DISTINCT source, file FROM waiting_charge").fetchall()

    @staticmethod
    def remove(db: sqlite3.Connection, charge_ids: Iterable[int]) -> None:
        """Forget those that have been compared."""
        db.executemany("DELETE FROM waiting_charge WHERE id = ?", [(charge_id,) for charge_id in charge_ids])

    @staticmethod
    def forget(db: sqlite3.Connection, file: int) -> None:
        """Forget those of a file."""
        db.execute("DELETE FROM waiting_charge WHERE file = ?", (file,))
