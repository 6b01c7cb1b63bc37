"""A manifest says what became of each row of a batch. It is written with the position in the spool, in one commit.

It has no personal data, so an erasure leaves it unchanged.

Source: docs/adr/0062.
"""

import sqlite3
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, Literal, NamedTuple

import msgspec

from ledger.errors import StoreDamaged
from ledgerd.agent.building.routed_sides import BatchReceipt
from ledgerd.records.vault.vault import Vault

RowFate = Literal["delivered", "repeated", "held", "no_partner", "incomplete", "rejected"]
"""``incomplete``: it waits for other rows of its call."""


class RowSource(NamedTuple):
    """Where a row came from."""

    kind: int
    """A ``DocumentKind``; 0 if the spool was damaged."""
    export: int = 0
    """The ``export_number`` of its file, or a hash of an imported file in a platform's format; 0 if it is from none."""
    mapping: str = ""
    """The name of the mapping or preset that read it, unless it is from an export."""


class RowCount(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The rows of one source that had one fate when they were read."""

    source: RowSource
    fate: RowFate
    rows: int


class ChainPart(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What the carrier's chain has committed."""

    batch: int = 0
    """The number of its last batch so far."""
    transactions: tuple[bytes, ...] = ()
    """The IDs of the new ones. Each is a digest of records, which commit to their private fields."""


class Manifest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One batch of the router."""

    first_row: int
    """With ``end_row``, which is excluded, the sequence numbers of its rows in the spool."""
    end_row: int
    counts: list[RowCount]
    chain: ChainPart
    previous_end_row: int | None = None
    """The ``end_row`` of the previous manifest if the router started at another row, as after a restore."""


_decode: Final = msgspec.msgpack.Decoder(Manifest).decode


def count_rows(rows: Iterable[tuple[RowSource, RowFate]], damaged: int) -> list[RowCount]:
    """Return the counts for a manifest. damaged: the rows that the spool could not read."""
    counts: Mapping[tuple[RowSource, RowFate], int] = Counter(rows) + Counter({(RowSource(0), "rejected"): damaged})
    return [RowCount(source, fate, count) for (source, fate), count in sorted(counts.items())]


class ManifestLog:
    """The manifests in the router's vault. Methods block, and raise StoreError.

    Attributes:
        last_batch: that of the carrier's chain in the last manifest. If the chain has fewer, its vault was replaced.
        stored_end_row: where the last manifest ended when the vault was opened; None if there was none.
    """

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        with vault.read_connection() as db:
            row = db.execute("SELECT body FROM manifest ORDER BY number DESC LIMIT 1").fetchone()
        last = None if row is None else self._decode(row[0])
        self.last_batch = 0 if last is None else last.chain.batch
        self.stored_end_row = None if last is None else last.end_row

    def part_of(self, receipt: BatchReceipt | None) -> ChainPart:
        """Return the chain's part of the next manifest. receipt: None if the batch had nothing for that chain."""
        return ChainPart(self.last_batch) if receipt is None else ChainPart(receipt.number, tuple(receipt.transactions))

    @staticmethod
    def save(db: sqlite3.Connection, manifest: Manifest, time_ms: int) -> None:
        """Add a manifest in the open transaction of ``db``."""
        db.execute("INSERT INTO manifest VALUES (NULL, ?, ?)", (time_ms, msgspec.msgpack.encode(manifest)))

    def __iter__(self) -> Iterator[Manifest]:
        with self._vault.read_connection() as db:
            rows = db.execute("SELECT body FROM manifest ORDER BY number").fetchall()
        return (self._decode(body) for (body,) in rows)

    def _decode(self, body: bytes) -> Manifest:
        try:
            return _decode(body)
        except msgspec.DecodeError:
            raise StoreDamaged("a manifest is damaged", where=str(self._vault.directory)) from None
