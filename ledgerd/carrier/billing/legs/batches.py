"""Keeps the legs of new records from their commit until the records are final.

The legs are in the vault's database, so one commit stores a batch's private fields, its signed transactions and its
legs. They can be rebuilt from the other two, so deleting them loses nothing.

Source: docs/adr/0061.
"""

import sqlite3
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from compression import zstd
from itertools import chain
from typing import Final, NamedTuple

import msgspec

from ledger.errors import StoreDamaged
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.legs.leg import Leg
from ledgerd.records.vault.schema import PENDING_LEGS_SCHEMA
from ledgerd.records.vault.vault import Vault


class LeftOut(NamedTuple):
    """A record that names no partner."""

    start_ms: int
    talk_ms: int
    is_stream: bool


class LegBatch(msgspec.Struct, gc=False):
    """What the records of one transaction add to the accounts."""

    legs: list[Leg]
    left_out: list[LeftOut]


Outcome = Leg | LeftOut | None
"""What one record adds to the accounts; None if it is from before the first of them. A leg has no place yet."""
_FORMAT: Final = b"outcome of each record"
"""Batches that were sealed in another format cannot be opened, and are rebuilt."""
_decode: Final = msgspec.msgpack.Decoder(list[Outcome]).decode


class PendingBatches:
    """The batches in one vault. Any thread can use it. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        with vault.transaction() as db:
            db.execute(PENDING_LEGS_SCHEMA)

    def seal(self, tx_id: bytes, terms_version: bytes, outcomes: Sequence[Outcome | msgspec.Raw]) -> bytes:
        """Return a transaction's batch as it is stored.

        terms_version: names the terms and rates by which it was priced. outcomes: of its records; some may be encoded.
        """
        compressed = zstd.compress(msgspec.msgpack.encode(outcomes), 1)
        return self._vault.encrypt_with_member_secret(compressed, _FORMAT + tx_id + terms_version)

    @staticmethod
    def save(db: sqlite3.Connection, sealed: Mapping[bytes, bytes]) -> None:
        """Store sealed batches by their transactions' IDs, in the open transaction of ``db``."""
        db.executemany("INSERT OR REPLACE INTO pending_legs (tx_id, batch) VALUES (?, ?)", sealed.items())

    def find(self, tx_id: bytes, terms_version: bytes) -> LegBatch | None:
        """Return the batch of a transaction; None if it has none, or one that is damaged or priced by other terms."""
        with self._vault.read_connection() as db:
            row = db.execute("SELECT batch FROM pending_legs WHERE tx_id = ?", (tx_id,)).fetchone()
        if row is None:
            return None
        try:
            compressed = self._vault.decrypt_with_member_secret(row[0], _FORMAT + tx_id + terms_version)
            return _batch_of(tx_id.hex(), _decode(zstd.decompress(compressed)))
        except StoreDamaged, zstd.ZstdError, msgspec.DecodeError:
            return None

    def delete(self, tx_ids: Collection[bytes]) -> None:
        """Delete the batches of transactions that are in the accounts, and earlier ones that were signed again."""
        with self._vault.read_connection() as db:
            stored = db.execute("SELECT number, tx_id FROM pending_legs").fetchall()
        if done := [number for number, tx_id in stored if tx_id in tx_ids]:
            orphans = "DELETE FROM pending_legs WHERE number < ? AND tx_id NOT IN (SELECT tx_id FROM outbox)"
            with self._vault.transaction() as db:
                db.executemany("DELETE FROM pending_legs WHERE number = ?", [(number,) for number in done])
                db.execute(orphans, (max(done),))


def _batch_of(tx_id: str, outcomes: Sequence[Outcome]) -> LegBatch:
    """Give a transaction's legs their places, and return them in the order of a rebuild: by partner and day."""
    by_account = defaultdict[tuple[str, int], list[Leg]](list)
    left_out = []
    for index, outcome in enumerate(outcomes):
        if isinstance(outcome, Leg):
            outcome.place = f"{tx_id}/{index}"
            by_account[outcome.partner, outcome.start_ms // DAY_MS].append(outcome)
        elif outcome is not None:
            left_out.append(outcome)
    return LegBatch(list(chain.from_iterable(by_account.values())), left_out)
