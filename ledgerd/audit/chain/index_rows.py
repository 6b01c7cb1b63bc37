"""Compares the index rows in a node's data directory with its blocks.

A node finds records, transactions and heights by these rows, so wrong rows would make it return wrong answers. The
audit itself does not use them.
"""

from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Final

from consensus.rows import BACKFILL, FinalPoint, read_final_point, read_joined_snapshot, read_voting_set_changes
from consensus.votes import VotingSet
from ledger.block import BodyItem, block_id_of, is_void
from ledger.cdr import CallRecord, read_records
from ledger.codec import Count, Wire, decode_noncanonical
from ledger.errors import EncodingError, InvalidProof
from ledger.state.record_index import Overlay
from ledger.state.state import EMPTY_STATE, State, changed_entry_rows, state_changes
from ledger.storage.store import KeySpace, Store, height_key, record_keys_key, space_range
from ledger.transaction import Kind, Transaction
from ledger.util.time_units import MINUTE_MS
from ledgerd.audit.chain.report import Difference, difference_of
from ledgerd.audit.proofs.voting_sets import check_set_change

MINUTES_CACHED_BLOCKS: Final = 4_096
"""Number of blocks whose setup minutes are cached during the search for index rows that belong to no block."""


class ExpectedRowCounts(Wire, frozen=True):
    """How many index rows a node's database should have for the audited blocks, by kind of row.

    A node finds its data by these rows. ``checked``: how many rows of all kinds were compared with the blocks.
    """

    heights: Count
    transactions: Count
    record_rows: Count
    checked: Count


class IndexRowChecker:
    """Compares the rows by which a node finds its data (index rows) with the verified blocks.

    There are rows for heights, locations of transactions, record keys, the final block, the state, and changes of the
    voting set.
    """

    def __init__(self, store: Store, row_counts: Mapping[bytes, int]) -> None:
        """row_counts: number of rows of each kind in the store, by the first byte of their keys."""
        self._store = store
        self._row_counts = row_counts
        joined = read_joined_snapshot(store) if store.get(BACKFILL) is not None else None
        self._unaudited_heights = range(1, 0 if joined is None else joined.height + 1)
        """An unfinished backfill has added rows of these blocks, which the audit does not read."""
        self._transactions = 0
        self._heights = 0
        self._record_rows = 0
        self.checked = 0

    def counts(self) -> ExpectedRowCounts:
        """Return how many rows were expected and compared so far, so that a later audit can continue."""
        return ExpectedRowCounts(self._heights, self._transactions, self._record_rows, self.checked)

    def continue_after(self, counts: ExpectedRowCounts) -> None:
        """Continue an earlier audit; ``counts``: the rows that it expected and compared."""
        self._heights = counts.heights
        self._transactions = counts.transactions
        self._record_rows = counts.record_rows
        self.checked = counts.checked

    def check_block(self, height: int, tx_ids: list[bytes], overlay: Overlay) -> Difference | None:
        """Compare a block's transactions and record keys with their index rows; return the first difference or None."""
        self._heights += 1
        suffix = height.to_bytes(8)
        for tx_id in tx_ids:
            actual = self._store.get(KeySpace.LOCATION.value + tx_id)
            if actual != suffix:
                return Difference(
                    height,
                    f"location_row[{tx_id.hex()}]",
                    "the transaction index does not match the blocks",
                    str(height),
                    "no row" if actual is None else str(int.from_bytes(actual)),
                )
        self._transactions += len(tx_ids)
        self._record_rows += len(overlay.minutes)
        for minute, row in overlay.rows().items():
            actual = self._store.get(record_keys_key(minute, suffix))
            if actual != row:
                return Difference(
                    height,
                    f"record_row[minute {minute}]",
                    "the record index does not match the blocks",
                    f"{len(overlay.minutes[minute])} keys",
                    "no row" if actual is None else f"{len(actual)} different bytes",
                )
        self.checked += 1 + len(tx_ids) + len(overlay.minutes)
        return None

    def check_end(self, point: FinalPoint, state: State, founders: VotingSet) -> Difference | None:
        """Compare the rows that depend on the last block, and look for rows that belong to no block.

        Returns the first difference, None if there is none. point: the last block. state: the chain's state after it.
        founders: the voting set of genesis.
        """
        for find_extra in (self._find_extra_heights, self._find_extra_locations, self._find_extra_records):
            for difference in find_extra():
                return difference
        return (
            self._check_final_point(point)
            or self._check_state(point, state)
            or self._check_set_changes(point, state, founders)
        )

    def _find_extra_heights(self) -> Iterator[Difference]:
        _, stop = space_range(KeySpace.HEIGHT)
        for key, block_id in self._store.scan(height_key(self._heights + 1), stop):
            height = int.from_bytes(key[1:])
            yield Difference(height, "height_row", "unexpected row above the final block", "no row", block_id.hex())
        for key, block_id in self._store.scan(*space_range(KeySpace.HEIGHT)):
            if len(key) != len(height_key(0)) or key == height_key(0):
                yield Difference(0, "height_row", "unexpected row", "no row", block_id.hex())

    def _find_extra_locations(self) -> Iterator[Difference]:
        if self._row_counts.get(KeySpace.LOCATION.value, 0) == self._transactions:
            return
        for key, row in self._store.scan(*space_range(KeySpace.LOCATION)):
            height = int.from_bytes(row[:8])
            if height not in self._unaudited_heights and key[1:] not in {item.tx_id for item in self._body_at(height)}:
                field = f"location_row[{key[1:].hex()}]"
                yield Difference(
                    height, field, "unexpected row for a transaction that is not in the chain", "no row", str(height)
                )

    def _body_at(self, height: int) -> list[BodyItem]:
        """Return a block's transaction list; empty if there is no such block."""
        block_id = self._store.get(height_key(height)) if 0 < height <= self._heights else None
        body = self._store.get(KeySpace.BODY_LIST.value + block_id) if block_id else None
        try:
            return decode_noncanonical(body, list[BodyItem]) if body else []
        except EncodingError:
            return []

    def _find_extra_records(self) -> Iterator[Difference]:
        # All rows of the blocks were found before, so with an equal count there are no others.
        if self._row_counts.get(KeySpace.RECORD.value, 0) == self._record_rows:
            return
        minutes_at = lru_cache(MINUTES_CACHED_BLOCKS)(self._setup_minutes_at)
        for key, _ in self._store.scan(*space_range(KeySpace.RECORD)):
            minute = int.from_bytes(key[1:5])
            height = int.from_bytes(key[5:])
            if len(key) != 13 or (height not in self._unaudited_heights and minute not in minutes_at(height)):
                what = "unexpected row in the record index"
                yield Difference(height, f"record_row[minute {minute}]", what, "no row", key.hex())

    def _setup_minutes_at(self, height: int) -> set[int]:
        """Return the setup minutes (since 1970) of the calls that a block records, without duplicate records."""
        return {
            record.setup_ms // MINUTE_MS
            for item in self._body_at(height)
            for index, record in enumerate(self._records_of(item.tx_id))
            if not is_void(item.void_bitmap, index)
        }

    def _records_of(self, tx_id: bytes) -> list[CallRecord]:
        raw = self._store.body(tx_id)
        transaction = decode_noncanonical(raw, Transaction) if raw else None
        if transaction is None or transaction.envelope.kind is not Kind.RECORDS:
            return []
        return read_records(transaction.items)

    def _check_final_point(self, point: FinalPoint) -> Difference | None:
        stored = read_final_point(self._store)
        if stored is None:
            return None if not point.height else Difference(point.height, "final_point", "the row is missing")
        for name in FinalPoint.__struct_fields__:
            expected = getattr(point, name)
            actual = getattr(stored, name)
            if name == "below":
                actual = sorted(actual, key=lambda row: row.t_height)
            if expected != actual:
                return Difference(
                    point.height,
                    f"final_point.{name}",
                    "the row does not match the blocks",
                    _text(expected),
                    _text(actual),
                )
        self.checked += 1
        return None

    def _check_state(self, point: FinalPoint, state: State) -> Difference | None:
        """Compare the stored entries of the state with those after the last verified block, one by one."""
        if not point.height:
            return None
        computed = dict(changed_entry_rows(state_changes(EMPTY_STATE, state)))
        stored = dict(self._store.scan(*space_range(KeySpace.STATE)))
        for key in sorted(computed.keys() | stored.keys()):
            if computed.get(key) != stored.get(key):
                expected, actual = (
                    "no row" if row is None else row.hex() for row in (computed.get(key), stored.get(key))
                )
                what = "the stored state does not match the blocks"
                return Difference(point.height, f"state_row[{key[1:].hex()}]", what, expected, actual)
        self.checked += len(computed)
        return None

    def _check_set_changes(self, point: FinalPoint, state: State, trusted: VotingSet) -> Difference | None:
        """Check that the store has one valid proof for each change of the voting set, made from a block of this chain.

        trusted: the voting set of genesis.
        """
        proofs = read_voting_set_changes(self._store)
        joined = read_joined_snapshot(self._store)
        # The proof of a pending change is stored already.
        expected = state.voting.set_id + (state.voting.pending is not None)
        if len(proofs) != expected:
            what = "each voting set change must have exactly one proof"
            return Difference(point.height, "set_change_row", what, str(expected), str(len(proofs)))
        for number, proof in enumerate(proofs, 1):
            field = f"set_change_row[{number}]"
            height = proof.header.height
            try:
                trusted = check_set_change(proof, trusted, proof.header.chain_id, where=field)
            except InvalidProof as error:
                return difference_of(error, height)
            is_stored = joined is None or height > joined.height
            if is_stored and self._store.get(height_key(height)) != block_id_of(proof.header):
                return Difference(
                    height,
                    f"{field}.header",
                    "the data belongs to a different chain",
                    "",
                    block_id_of(proof.header).hex(),
                )
            self.checked += 1
        return None


def _text(value: object) -> str:
    return value.hex() if isinstance(value, bytes) else str(value)
