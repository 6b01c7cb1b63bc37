"""Simulated disks that can crash before, during and after a write.

They behave like the real store (``ledger/storage/leveldb.py``): transactions are appended to a segment file and synced,
then one LevelDB batch that refers to them is written and synced. After a crash, opening the store cuts off incomplete
writes. So a batch is there if its write has returned; otherwise it is there completely or not at all.
A disk that confirms writes and loses them is not simulated: its node counts as faulty.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from enum import StrEnum
from typing import Final
from zlib import crc32

from ledger.errors import StoreDamaged, StoreError
from ledger.storage.store import KeySpace, MemoryStore, UnusedFile, WriteBatch, clamp_range, transaction_key


class Crashed(Exception):
    """The simulated node lost power. The message names the step."""


class WriteOutcome(StrEnum):
    """How much of a batch is on the disk after a crash during its write."""

    LOST = "lost"
    """Nothing of the batch."""
    TORN = "torn"
    """The beginning of the batch. The store removes it when it is opened."""
    KEPT = "kept"
    """The complete batch, although the write did not return."""


class SimStore(MemoryStore):
    """A store in memory that survives crashes of its node.

    Attributes:
        crash_outcome: if set, the node crashes during the next write, with this outcome.
        torn: rows of an incomplete batch at the end of the log.
    """

    def __init__(self) -> None:
        super().__init__()
        self.crash_outcome: WriteOutcome | None = None
        self.torn: list[tuple[bytes, bytes | None]] = []

    def write(self, batch: WriteBatch) -> None:
        """Write a batch of rows and transactions. Raises Crashed if the node crashes during it."""
        strike = self.crash_outcome
        self.crash_outcome = None
        if strike is WriteOutcome.TORN:
            self.torn = batch.puts[: len(batch.puts) // 2]
        elif strike is not WriteOutcome.LOST:
            super().write(batch)
        if strike is not None:
            raise Crashed(f"write {strike.value}")

    def recover(self) -> None:
        """Open the store after a crash: remove an incomplete batch."""
        self.crash_outcome = None
        self.torn = []

    # Keys are sorted only when they are scanned, which is rare.

    def _put(self, row_key: bytes, value: bytes) -> None:
        self._rows[row_key] = value

    def _delete(self, row_key: bytes) -> None:
        self._rows.pop(row_key, None)

    def _keys_between(self, start: bytes, stop: bytes) -> list[bytes]:
        start, stop = clamp_range(start, stop)
        return sorted(key for key in self._rows if start <= key < stop)


SEGMENT_TRANSACTIONS: Final = 3
"""Number of transactions after which a new segment file is begun."""
TRANSACTION_PREFIX: Final = KeySpace.TRANSACTION.value[0]


class SegmentedStore(SimStore):
    """A store whose transactions are in segment files, which can be damaged and deleted like real ones."""

    def __init__(self) -> None:
        super().__init__()
        self._files: dict[int, dict[bytes, bytes]] = {0: {}}
        """Segment files by number, with their transactions in order; new ones are written to the last file."""
        self._file_of: dict[bytes, int] = {}
        """Number of the file of each transaction, by its id."""
        self._sums: dict[tuple[int, bytes], int] = {}
        """Checksums by file and transaction."""
        self.damaged_files: dict[int, StoreDamaged] = {}
        """Files in which damage was found."""

    def write(self, batch: WriteBatch) -> None:
        """Write a batch, with its transactions to a segment file. Raises Crashed if the node crashes during it."""
        if self.crash_outcome in {None, WriteOutcome.KEPT}:
            self._append(batch.bodies)
        super().write(WriteBatch(batch.puts))

    def _append(self, bodies: Sequence[tuple[bytes, bytes]]) -> None:
        last = max(self._files)
        if bodies and len(self._files[last]) >= SEGMENT_TRANSACTIONS:
            last += 1
            self._files[last] = {}
        for tx_id, body in bodies:
            self._files[last][tx_id] = body
            self._sums[last, tx_id] = crc32(body)
            self._file_of[tx_id] = last
            self._put(transaction_key(tx_id), b"")

    def _delete(self, row_key: bytes) -> None:
        super()._delete(row_key)
        if row_key[0] == TRANSACTION_PREFIX:
            self._file_of.pop(row_key[1:], None)

    def body(self, tx_id: bytes) -> bytes | None:
        """Return a transaction, None if there is none. Raises StoreDamaged if its checksum is wrong."""
        number = self._file_of.get(tx_id)
        if number is None:
            return None
        body = self._files[number][tx_id]
        if crc32(body) != self._sums[number, tx_id]:
            error = StoreDamaged(f"the body of transaction {tx_id.hex()} is damaged", where=f"file {number}")
            raise self.damaged_files.setdefault(number, error)
        return body

    def has_body(self, tx_id: bytes) -> bool:
        """Return whether the store has a transaction, without reading it."""
        return tx_id in self._file_of

    def read_unchecked(self, tx_id: bytes) -> bytes | None:
        """Return a transaction as it is on the disk, without checking it; None if there is none."""
        number = self._file_of.get(tx_id)
        return None if number is None else self._files[number][tx_id]

    def undamaged_transactions(self) -> dict[bytes, bytes]:
        """Return all transactions whose checksum is right."""
        found = {tx_id: self._files[file][tx_id] for tx_id, file in self._file_of.items()}
        return {tx_id: body for tx_id, body in found.items() if crc32(body) == self._sums[self._file_of[tx_id], tx_id]}

    def is_undamaged(self) -> bool:
        """Return whether no transaction is damaged."""
        return self.undamaged_transactions().keys() == self._file_of.keys()

    def flip_transaction_bit(self, tx_id: bytes) -> None:
        """Damage a transaction by changing one bit."""
        bodies = self._files[self._file_of[tx_id]]
        bodies[tx_id] = flip_bit(bodies[tx_id])

    def record_damaged_files(self) -> None:
        """Read all transactions, so that damaged files are found and recorded in ``damaged_files``."""
        for tx_id in self._file_of:
            with suppress(StoreDamaged):
                self.body(tx_id)

    # -- files -----------------------------------------------------------------------------------------------------

    def body_ids_in(self, number: int) -> Iterator[bytes]:
        """Yield the ids of the transactions in a segment file."""
        return iter([tx_id for tx_id, file in self._file_of.items() if file == number])

    def begin_file_if_first_dropped(self, *, after: int | None = None) -> None:
        """Begin a new segment file if the first transaction in the last file was deleted.

        The last file cannot be deleted, so deleted transactions in it would take up space for ever.

        after: a new file is also begun if the last one has this number.
        """
        last = max(self._files)
        first = next(iter(self._files[last]), None)
        if after == last or (first is not None and self._file_of.get(first) != last):
            self._change_or_crash(lambda: self._files.update({last + 1: {}}))

    def unused_files(self, is_waste: Callable[[bytes], bool]) -> Iterator[UnusedFile]:
        """Yield the segment files that can be deleted, because none of their transactions is needed.

        is_waste: returns whether a transaction that is still stored is not needed any more.
        """
        for number in sorted(self._files)[:-1]:
            left = [tx_id for tx_id in self._files[number] if self._file_of.get(tx_id) == number]
            if all(map(is_waste, left)):
                yield UnusedFile(number, sum(map(len, self._files[number].values())), left)

    def delete_file(self, spent: UnusedFile) -> None:
        """Delete a segment file that ``unused_files`` found."""
        if spent.number == max(self._files):
            raise StoreError("the file is being written to", actual=spent.number)

        def delete() -> None:
            for tx_id in spent.waste:
                if self._file_of.get(tx_id) == spent.number:
                    self._delete(transaction_key(tx_id))
            # Repair and retention may both delete the file.
            self._files.pop(spent.number, None)
            self.damaged_files.pop(spent.number, None)

        self._change_or_crash(delete)

    def _change_or_crash(self, change: Callable[[], object]) -> None:
        """Make a change completely or not at all; raise Crashed if the node crashes during it."""
        strike = self.crash_outcome
        self.crash_outcome = None
        if strike in {None, WriteOutcome.KEPT}:
            change()
        if strike is not None:
            raise Crashed(f"write {strike.value}")


def flip_bit(data: bytes) -> bytes:
    """Return ``data`` with one bit flipped in the middle."""
    middle = len(data) // 2
    return data[:middle] + bytes([data[middle] ^ 1]) + data[middle + 1 :]
