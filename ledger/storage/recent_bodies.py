"""Keeps small transactions in memory for a while after they were written: later, most of them are not read again."""

from collections.abc import Iterable, Sequence
from typing import Final

from ledger.storage.segments import SMALL_BYTES

KEPT_WRITES: Final = 500
"""A transaction is kept for this many writes to the store, and at most for twice as many.

A busy node writes 10 to 50 times a second. A transaction is final and in the tables a few seconds after it was written.
"""
KEPT_BYTES_MAX: Final = 8 << 20
"""Most bytes to keep; beyond this, transactions are dropped earlier."""


class RecentBodies:
    """The small transactions that were written last. One thread adds, others may read."""

    def __init__(self) -> None:
        self._new: dict[bytes, bytes] = {}
        self._old: dict[bytes, bytes] = {}
        self._bytes = self._writes = 0
        """Size of the bodies in ``_new``, and number of the writes that they came with."""

    def add(self, bodies: Sequence[tuple[bytes, bytes]]) -> None:
        """Add the transactions of one write to the store, each with its id, and drop the oldest ones.

        If the transactions of the write are large on average, none of them is added.
        """
        if self._bytes > KEPT_BYTES_MAX or self._writes >= KEPT_WRITES:
            self._old = self._new
            self._new = {}
            self._bytes = 0
            self._writes = 0
        self._writes += 1
        size = sum([len(body) for _, body in bodies])
        if size <= len(bodies) * SMALL_BYTES:
            self._new.update(bodies)
            self._bytes += size

    def find(self, tx_ids: Iterable[bytes]) -> dict[bytes, bytes]:
        """Return the encoded transactions that are still in memory, by id."""
        new = self._new
        old = self._old
        return {tx_id: body for tx_id in tx_ids if (body := new.get(tx_id) or old.get(tx_id)) is not None}

    def remove(self, tx_ids: Iterable[bytes]) -> None:
        """Remove transactions that the store no longer has."""
        for tx_id in tx_ids:
            self._new.pop(tx_id, None)
            self._old.pop(tx_id, None)
