"""Makes Merkle proofs that a block, or an earlier state of the chain, belongs to a stored chain.

The tree's leaves are the ids of all blocks, genesis first. Each block's header has the root over all earlier blocks, as
``history_root``. The roots of complete subtrees never change, so they are computed once and stored.

Source: docs/spec/protocol.md, "Block".
"""

import itertools
import threading
from typing import Final

from consensus.held_blocks import read_held_blocks
from consensus.rows import (
    HISTORY_LEAVES,
    ROOTS_PREFIX,
    history_root_key,
    history_subtree_key,
    read_header,
    read_joined_snapshot,
)
from ledger import merkle
from ledger.block import genesis_block_id
from ledger.errors import StoreDamaged
from ledger.storage.store import Store, height_key

CHUNK_LEAVES: Final = HISTORY_LEAVES
"""Size of the smallest subtrees whose roots are stored."""
__all__ = ["CHUNK_LEAVES", "ROOTS_PREFIX", "HistoryTree", "history_root_key"]


class HistoryTree:
    """The Merkle tree over the ids of a store's final blocks. Thread-safe: one thread computes at a time."""

    def __init__(self, store: Store, chain_id: bytes) -> None:
        self._store = store
        self._genesis_id = genesis_block_id(chain_id)
        self._roots: dict[tuple[int, int], bytes] = {}
        self._lock = threading.Lock()
        self._is_restored = False
        self._roots_at_genesis: dict[int, bytes] = {}
        """By size (a power of two): the root of the subtree of leaves ``size`` to ``2 * size - 1``.

        They came with a snapshot, in place of the chain's first blocks."""
        self._stored_count = 0
        """Number of subtrees of CHUNK_LEAVES leaves, from the left, whose roots are stored."""

    # -- stored roots ----------------------------------------------------------------------------------------------

    def count_missing_roots(self, size: int) -> int:
        """Return how many subtrees of CHUNK_LEAVES leaves have no stored root yet, in a tree of ``size`` leaves."""
        with self._lock:
            self._restore()
            return max(0, size // CHUNK_LEAVES - self._stored_count)

    def compute_missing_roots(self, size: int, count: int) -> list[tuple[bytes, bytes]]:
        """Compute up to ``count`` subtree roots that are not stored yet; return them as database rows.

        size: only subtrees that are complete in a tree of this many leaves. Raises StoreDamaged if blocks are missing.
        """
        with self._lock:
            self._restore()
            indexes = range(self._stored_count, min(size // CHUNK_LEAVES, self._stored_count + count))
            rows = [(history_root_key(i), self._root(i * CHUNK_LEAVES, (i + 1) * CHUNK_LEAVES)) for i in indexes]
            self._stored_count += len(rows)
        return rows

    def _restore(self) -> None:
        """Load the stored roots, if they agree with the ``history_root`` of a header."""
        if self._is_restored:
            return
        # An earlier call may have failed after loading roots, which were then not checked.
        self._roots.clear()
        self._stored_count = 0
        for index in itertools.count():
            row = self._read_root(index)
            if len(row) != merkle.HASH_BYTES:
                break
            self._roots[index * CHUNK_LEAVES, (index + 1) * CHUNK_LEAVES] = row
            self._stored_count = index + 1
        # [REJECT] The leaves lead to the history root in the header of the block that follows them
        size = self._first_checkable_height()
        if self._stored_count and self._root(0, size) != self._root_in_header(size):
            self._roots.clear()
            self._stored_count = 0
        if self._stored_count:
            self._restore_roots_after_genesis(self._roots[0, CHUNK_LEAVES])
        self._is_restored = True

    def _restore_roots_after_genesis(self, first_root: bytes) -> None:
        """Load the stored roots of the subtrees between genesis and the block at height CHUNK_LEAVES.

        first_root: the root over all blocks below that height. The stored roots are not used if they do not lead to it.
        """
        levels = range(CHUNK_LEAVES.bit_length() - 1)
        try:
            rows = [self._store.get(history_subtree_key(level)) or b"" for level in levels]
        except StoreDamaged:
            return
        node = merkle.leaf_hash(self._genesis_id)
        for row in rows:
            node = merkle.node_hash(node, row)
        if node == first_root:
            self._roots_at_genesis = {1 << level: row for level, row in zip(levels, rows, strict=True)}

    def _first_checkable_height(self) -> int:
        """Return the height of the first stored header whose ``history_root`` covers all subtree roots in the store.

        A node that joined by a snapshot has no header before the snapshot's.
        """
        size = self._stored_count * CHUNK_LEAVES
        try:
            joined = read_joined_snapshot(self._store)
        except StoreDamaged:
            joined = None
        return size if joined is None else max(size, joined.height)

    def _read_root(self, index: int) -> bytes:
        try:
            return self._store.get(history_root_key(index)) or b""
        except StoreDamaged:
            return b""

    def _root_in_header(self, size: int) -> bytes | None:
        try:
            block_id = self._store.get(height_key(size))
            sealed = None if block_id is None else read_header(self._store, block_id)
        except StoreDamaged:
            return None
        return None if sealed is None else sealed.header.history_root

    # -- proofs ----------------------------------------------------------------------------------------------------

    def path(self, height: int, size: int) -> list[bytes]:
        """Return the Merkle proof that the block at ``height`` is an ancestor of the final block at height ``size``.

        Raises IndexError unless 0 <= height < size, StoreDamaged if blocks are missing.
        """
        if not 0 <= height < size:
            raise IndexError(f"block {height} is out of range for a history of {size} blocks")
        with self._lock:
            self._restore()
            return self._path(height, size)

    def _path(self, height: int, size: int) -> list[bytes]:
        path: list[bytes] = []
        start = 0
        end = size
        while end - start > 1:
            middle = start + merkle.largest_power_below(end - start)
            if height < middle:
                path.append(self._root(middle, end))
                end = middle
            else:
                path.append(self._root(start, middle))
                start = middle
        path.reverse()
        return path

    def consistency(self, old_size: int, new_size: int) -> list[bytes]:
        """Return the Merkle proof that no block was replaced while the chain grew.

        old_size, new_size: the number of blocks before and after, including genesis.

        Raises IndexError unless 0 <= old_size <= new_size, StoreDamaged if blocks are missing.
        """
        with self._lock:
            self._restore()
            return merkle.consistency_proof(self._root, old_size, new_size)

    def subtree_roots(self, first: int, count: int, size: int) -> list[bytes]:
        """Return the roots of ``count`` neighbouring complete subtrees of ``size`` leaves each.

        first: position of the first one among all subtrees of this size, counted from 0. With size 1, the result has
        hashes of leaves. Raises StoreDamaged if a block is missing.
        """
        if size == 1:
            return self._leaves(first, first + count)
        with self._lock:
            self._restore()
            return [self._root(index * size, (index + 1) * size) for index in range(first, first + count)]

    def _root(self, start: int, end: int) -> bytes:
        """Return the root over the blocks from height ``start`` to ``end``, without ``end`` itself."""
        size = end - start
        if size < CHUNK_LEAVES:
            sibling = self._roots_at_genesis.get(size) if start == size else None
            return sibling or merkle.root(self._leaves(start, end))
        is_complete = not size & (size - 1)
        stored = self._roots.get((start, end)) if is_complete else None
        if stored is not None:
            return stored
        if size == CHUNK_LEAVES:
            root = merkle.root(self._leaves(start, end))
        else:
            middle = start + merkle.largest_power_below(size)
            root = merkle.node_hash(self._root(start, middle), self._root(middle, end))
        if is_complete:
            self._roots[start, end] = root
        return root

    def block_ids(self, start: int, end: int) -> list[bytes]:
        """Return the ids of the blocks from height ``start`` to before height ``end``. Raises StoreDamaged."""
        ids: list[bytes] = [] if start else [self._genesis_id]
        ids += [row for _, row in self._store.scan(height_key(max(start, 1)), height_key(end))]
        if len(ids) != end - start:
            held = read_held_blocks(self._store)
            if max(start, 1) < held.first_height:
                raise held.missing_block_error(start)
            raise StoreDamaged("a final block is missing", where=f"heights {start} to {end - 1}")
        return ids

    def _leaves(self, start: int, end: int) -> list[bytes]:
        return [merkle.leaf_hash(block_id) for block_id in self.block_ids(start, end)]
