"""Commits the records of senders that wait for their position. These records were built already, and skip the spool.

The private fields, the position and the transaction share one commit, as for spooled CDRs. The methods block, and run
in the builder's thread. Only that thread gives a call its first position, so no call is signed twice.

Source: docs/develop/api.md, "Submit records".
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import NamedTuple

from ledgerd.agent.delivery.outbox import Outbox, SignableRecord, SignedTransaction, Signer
from ledgerd.records.vault.vault import AnyEntry, VaultRow
from ledgerd.records.vault.void_transactions import read_setup_time


class DirectRecord(NamedTuple):
    """A checked record with its private part."""

    data: bytes
    entry: AnyEntry
    kind: int
    """The kind of its document, or ``NO_DOCUMENT``."""
    may_be_signed: bool
    """False if it is too late for any new block, or the node cannot sign now. It may still be on the chain."""
    onward: DirectRecord | None = None
    """The second record of a transit call. It is signed with the first, but its position is not reported."""


class Placement(NamedTuple):
    """The position of a call's record, and the hash of that record's document."""

    tx_id: bytes
    tx_index: int
    content: bytes
    is_new: bool = False
    """Whether the record got this position for the very document that asked."""


class Committed(NamedTuple):
    """The result of a commit."""

    placements: list[Placement | None]
    """For each record; None if it may not be signed, and has no usable position."""
    raws: dict[bytes, bytes]
    """The transactions that the caller must submit to its node, by ID."""


class DirectRecorder:
    """Signs and stores the records of requests to a node's API. Methods raise StoreError."""

    def __init__(
        self, outbox: Outbox, signer: Signer, submitted_by_requests: set[bytes], count_built: Callable[[int], None]
    ) -> None:
        """submitted_by_requests: that of ``Delivery``. count_built: is told the number of records in each commit."""
        self._outbox = outbox
        self._vault = outbox.vault
        self._signer = signer
        self._submitted_by_requests = submitted_by_requests
        self._count_built = count_built

    def commit(self, records: Sequence[DirectRecord], now_ms: int) -> Committed:
        """Sign and store the records whose calls have no position yet."""
        return self._place(records, self._positioned_rows(records), {}, now_ms)

    def commit_again(
        self, records: Sequence[DirectRecord], now_ms: int, missing: Collection[bytes], *, is_chain_whole: bool
    ) -> Committed:
        """Bring repeated records on their way, whose positions are in transactions that the node cannot deliver.

        Args:
            records: those that were submitted again.
            now_ms: the node's time.
            missing: the IDs of the transactions that the node lacks, or has as expired.
            is_chain_whole: whether the node has every final block, and so would have a transaction that was final.
        """
        with self._outbox.moving:
            rows = self._positioned_rows(records)
            kept = {entry.tx_id: entry for entry in self._outbox.find(list(missing))}
            unsent = [entry for entry in kept.values() if entry.expires_ms > now_ms]
            expired = {
                entry.tx_id: self._outbox.records_of(entry.number) for entry in kept.values() if entry not in unsent
            }
            originals = {}
            for key, row in list(rows.items()):
                assert row.tx_id is not None
                if row.tx_id in expired:
                    # The same bytes are signed again. They match the stored private fields, even if another node has
                    # sealed the old transaction in time, and fields that were erased stay erased.
                    originals[key] = expired[row.tx_id][row.index].data
                elif is_chain_whole and row.tx_id in missing and row.tx_id not in kept and not self._was_void(row):
                    # The chain has lost a final block, e.g. because its only node was restored from a backup.
                    del rows[key]
            committed = self._place(records, rows, originals, now_ms)
            raws = self._outbox.signed_bytes([entry.number for entry in unsent])
        committed.raws.update(zip([entry.tx_id for entry in unsent], raws, strict=True))
        return committed

    def _was_void(self, row: VaultRow) -> bool:
        return row.tx_id is not None and read_setup_time(self._vault, row.tx_id, row.index) is not None

    def _positioned_rows(self, records: Sequence[DirectRecord]) -> dict[bytes, VaultRow]:
        onward = [record.onward for record in records if record.onward]
        rows = self._vault.find([record.entry.record_key for record in (*records, *onward)])
        return {key: row for key, row in rows.items() if row.tx_id is not None}

    def _place(
        self,
        records: Sequence[DirectRecord],
        rows: Mapping[bytes, VaultRow],
        originals: Mapping[bytes, bytes],
        now_ms: int,
    ) -> Committed:
        """Sign the first record of each key that has no row, or that is in ``originals``, which has its encoding."""
        chosen: dict[bytes, DirectRecord] = {}

        def choose(record: DirectRecord) -> None:
            key = record.entry.record_key
            needs_position = key not in rows or (key in originals and rows[key].content in {record.entry.content, b""})
            if needs_position and record.may_be_signed:
                chosen.setdefault(key, record)

        for record in records:
            choose(record)
            key = record.entry.record_key
            first = chosen[key].entry if key in chosen and key not in rows else rows.get(key)
            # A call that was erased, or that conflicts with an earlier one, gets no second record.
            if record.onward and first is not None and first.content == record.entry.content:
                choose(record.onward)
        items = [
            SignableRecord(originals.get(key, record.data), key, record.kind, now_ms, is_acknowledged=True)
            for key, record in chosen.items()
        ]
        signed = self._sign_and_store(items, [new.entry for key, new in chosen.items() if key not in rows], now_ms)
        positions = {key: (new.tx_id, index) for new in signed for index, key in enumerate(new.keys)}

        def placement_of(record: DirectRecord) -> Placement | None:
            key = record.entry.record_key
            if key in chosen:
                return Placement(*positions[key], chosen[key].entry.content, is_new=chosen[key] is record)
            row = rows.get(key)
            if row is None or row.tx_id is None or (key in originals and not record.may_be_signed):
                return None
            return Placement(row.tx_id, row.index, row.content)

        return Committed(list(map(placement_of, records)), {new.tx_id: new.raw for new in signed})

    def _sign_and_store(
        self, items: Sequence[SignableRecord], entries: Sequence[AnyEntry], now_ms: int
    ) -> list[SignedTransaction]:
        signed = self._signer.pack(items, now_ms=now_ms)
        if not signed:
            return []
        tx_ids = {transaction.tx_id for transaction in signed}
        # Before the commit, after which the delivery may load them at any moment.
        self._submitted_by_requests |= tx_ids
        try:
            self._outbox.put(entries, signed)
        except BaseException:
            self._submitted_by_requests -= tx_ids
            raise
        self._count_built(len(entries))
        return signed
