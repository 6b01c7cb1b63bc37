"""Finds duplicate records: an index of the record keys that have counted, by the minute of the call's setup.

The store has the keys of the final chain in one row for each block and minute; ``ledger.state.final_keys`` looks them
up. Each block that is not final yet has an overlay of its own, so that a branch sees only what its own
ancestors counted.

Source: docs/spec/protocol.md, "Record identity".
"""

from collections.abc import Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Protocol

from ledger.batch_crypto import sorted_row
from ledger.errors import StoreDamaged
from ledger.state.final_keys import FinalKeys
from ledger.state.record_pages import KEY_BYTES, PAGES_HEIGHT, RESYNC, Row
from ledger.storage.store import KeySpace, Store, record_keys_key, space_range

_LOCATION = KeySpace.LOCATION.value
ABSENT_IDS_MAX = 65_536
"""Ids to remember of transactions that are in no final block: each is looked up several times before it is in one."""


class Overlay:
    """The record keys, by minute of setup, and the transaction ids of one block that is not final yet."""

    __slots__ = ("_rows", "found_by", "minutes", "tx_ids")

    def __init__(self) -> None:
        self.minutes: dict[int, set[bytes]] = {}
        self.tx_ids: set[bytes] = set()
        self._rows: dict[int, bytes] | None = None
        self.found_by: dict[tuple[bytes, bytes], bytes] = {}
        """Rows by which transactions are found later, by the prefix of their keys and the id of the transaction."""

    def add(self, minute: int, keys: AbstractSet[bytes]) -> None:
        """Add record keys of calls that were set up in ``minute``."""
        if keys:
            self.minutes.setdefault(minute, set()).update(keys)
            self._rows = None

    def rows(self) -> Mapping[int, bytes]:
        """Return the joined record keys of each minute, ascending; cached, since sorting is slow."""
        if self._rows is None:
            self._rows = {minute: sorted_row(keys) for minute, keys in sorted(self.minutes.items())}
        return self._rows

    def index_rows(self, height: int) -> list[Row]:
        """Return the rows by which the records and transactions are found, once the block is final at ``height``."""
        suffix = height.to_bytes(8)
        rows: list[Row] = [(record_keys_key(minute, suffix), row) for minute, row in self.rows().items()]
        rows += [(_LOCATION + tx_id, suffix) for tx_id in self.tx_ids]
        rows += [(prefix + suffix + tx_id, row) for (prefix, tx_id), row in self.found_by.items()]
        return rows


class FinalRecords(Protocol):
    """The records and transactions in final blocks, as a node or an audit knows them."""

    def find(self, minute: int, keys: AbstractSet[bytes]) -> AbstractSet[bytes]:
        """Return those of ``keys`` that have counted for a call that was set up in ``minute``."""

    def height_of(self, tx_id: bytes) -> int | None:
        """Return the height of the block that has a transaction; None if none has it."""


class RecordIndex:
    """The record keys and transaction ids of the final chain, in a node's store."""

    def __init__(self, store: Store, final_height: int | None = None) -> None:
        """final_height: of the store. If given, pages that another release has not kept up to date are deleted."""
        self._store = store
        self._keys = FinalKeys(self._rows_of, store.get)
        self._unwritten: dict[bytes, int] = {}
        self._absent: set[bytes] = set()
        pages_height = store.get(PAGES_HEIGHT)
        self._has_pages = pages_height is not None
        if pages_height is not None and final_height not in {None, int.from_bytes(pages_height)}:
            store.drop_range(*space_range(KeySpace.RECORD_PAGE))

    def find(self, minute: int, keys: AbstractSet[bytes]) -> AbstractSet[bytes]:
        """Return those of ``keys`` that have counted for a call that was set up in ``minute``."""
        return self._keys.find(minute, keys)

    def height_of(self, tx_id: bytes) -> int | None:
        """Return the height of the final block that has the transaction ``tx_id``; None if no final block has it."""
        if tx_id in self._absent:
            return None
        height = self._unwritten.get(tx_id)
        if height is not None:
            return height
        row = self._store.get(_LOCATION + tx_id)
        if row is not None:
            return int.from_bytes(row)
        if len(self._absent) >= ABSENT_IDS_MAX:
            self._absent.clear()
        self._absent.add(tx_id)
        return None

    def add(self, height: int, overlay: Overlay) -> list[Row]:
        """Add the record keys and transaction ids of a block that became final; return the rows to write to the store.

        They stay in memory until ``trim`` is called after that write.
        """
        rows = overlay.index_rows(height)
        pages = self._keys.add(overlay.minutes)
        self._has_pages = self._has_pages or bool(pages)
        if self._has_pages:
            rows += [*pages, (PAGES_HEIGHT, height.to_bytes(8))]
        self._absent -= overlay.tx_ids
        self._unwritten.update(dict.fromkeys(overlay.tx_ids, height))
        return rows

    def trim(self) -> None:
        """Free the memory that was held for the rows returned by ``add``; call this once they are on disk."""
        self._unwritten.clear()
        self._keys.written()

    def forget_absent(self) -> None:
        """Forget which transactions are in no final block, because earlier blocks were added to the store."""
        self._absent.clear()

    def _rows_of(self, minute: int) -> Iterator[bytes]:
        for _, row in self._store.scan(record_keys_key(minute), record_keys_key(minute + 1)):
            if len(row) % KEY_BYTES:
                raise StoreDamaged(
                    "a row of record keys is truncated",
                    where=f"minute {minute}",
                    expected=f"a multiple of {KEY_BYTES} bytes",
                    actual=len(row),
                    hint=RESYNC,
                )
            yield row


class RecordsOnBranch:
    """Tells which records and transactions a branch already has, including the block that is being built."""

    def __init__(self, index: FinalRecords, overlays: Sequence[Overlay]) -> None:
        self._index = index
        self._overlays = [*overlays, Overlay()]

    @property
    def overlay(self) -> Overlay:
        """Return the record keys and transaction ids of the block being built."""
        return self._overlays[-1]

    def find(self, minute: int, keys: AbstractSet[bytes]) -> AbstractSet[bytes]:
        """Return those of ``keys`` that the branch already has, for a call that was set up in ``minute``."""
        known = self._index.find(minute, keys)
        for overlay in self._overlays:
            added = overlay.minutes.get(minute)
            if added is not None and not keys.isdisjoint(added):
                known = known | (keys & added)
        return known

    def has_transaction(self, tx_id: bytes) -> bool:
        """Return whether a block of the branch already has the transaction ``tx_id``."""
        return self.has_any_transaction({tx_id})

    def has_any_transaction(self, tx_ids: AbstractSet[bytes]) -> bool:
        """Return whether a block of the branch already has at least one of these transactions."""
        return not all(overlay.tx_ids.isdisjoint(tx_ids) for overlay in self._overlays) or any(
            self._index.height_of(tx_id) is not None for tx_id in tx_ids
        )

    def unfinal_transactions(self) -> set[bytes]:
        """Return the ids of all transactions in the branch's blocks that are not final, with the block being built."""
        return set().union(*(overlay.tx_ids for overlay in self._overlays))
