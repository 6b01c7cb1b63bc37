"""A store that also reads archived blocks from their archive files.

Consensus uses the store itself, because it needs no old blocks and must not wait. Everything else reads through this
class. In the event loop, reading an archived block raises ArchiveUnavailable, and the caller has to load it in a thread
first.

Source: docs/operate/archive.md, "Read archived blocks".
"""

import asyncio
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import tee
from typing import Final, NamedTuple

from consensus.held_blocks import read_held_blocks
from consensus.rows import read_dropped_blocks, read_header
from ledger.block import BodyItem
from ledger.codec import decode
from ledger.errors import ArchiveUnavailable, LedgerError, StoreDamaged
from ledger.storage.store import (
    BODIES_BYTES_MAX,
    BodyReader,
    KeySpace,
    Store,
    StoreView,
    UnusedFile,
    WriteBatch,
    height_key,
)
from ledgerd.audit.archive.archive_file import HEIGHTS_PER_FILE, ArchivedBlock, archive_name, span_with_height
from ledgerd.audit.archive.storage import ArchiveStorage

CACHED_PARTS: Final = 8
"""Cached parts of archive files, about 4 MiB each: blocks are mostly read one after the other."""
CACHED_BYTES: Final = 48 << 20
"""Maximum size of the cache. The newest part is always kept, even if it is larger than that."""


class _CachedBlocks(NamedTuple):
    """Several consecutive archived blocks, which are cached together."""

    first_height: int
    blocks: list[ArchivedBlock]

    @property
    def size(self) -> int:
        """Return the size of the blocks in bytes."""
        return sum(len(block.body) + sum(map(len, block.transactions)) for block in self.blocks)


class _DecodedBlock(NamedTuple):
    """The archived block that was read last."""

    height: int
    body: bytes
    transactions: dict[bytes, bytes]


class StoreWithArchive(Store):
    """Reads blocks from a store and its archive. Thread-safe."""

    def __init__(
        self, store: Store, chain_id: bytes, storage: ArchiveStorage | None, *, heights: int = HEIGHTS_PER_FILE
    ) -> None:
        """storage: the archive, or None. heights: number of blocks in each archive file."""
        self._store = store
        self._chain_id = chain_id
        self._storage = storage
        self._heights = heights
        self._parts: deque[_CachedBlocks] = deque()
        self._opened: _DecodedBlock | None = None
        self._lock = threading.Lock()

    # -- from the store --------------------------------------------------------------------------------------------

    @property
    def damage(self) -> StoreDamaged | None:  # type: ignore[override]
        """Return the first damage that was found in the store; None if none was found."""
        return self._store.damage

    @property
    def compaction_bytes(self) -> int:
        """Return the free disk space that the store needs to rewrite its files."""
        return self._store.compaction_bytes

    def write(self, batch: WriteBatch) -> None:
        """Write a batch of rows and transactions to the store, as ``Store.write`` does."""
        self._store.write(batch)

    def scan(self, start: bytes, stop: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Return the store's rows in a range of keys, as ``Store.scan`` does. The archive is not read."""
        return self._store.scan(start, stop, reverse=reverse)

    def has_body(self, tx_id: bytes) -> bool:
        """Return whether the store itself has a transaction. The archive is not searched."""
        return self._store.has_body(tx_id)

    def body_readers(self, tx_ids: Iterable[bytes], bytes_max: int = BODIES_BYTES_MAX) -> Sequence[BodyReader]:
        """Return functions that read transactions from the store, for several threads. The archive is not read."""
        return self._store.body_readers(tx_ids, bytes_max)

    def drop_range(self, start: bytes, stop: bytes) -> None:
        """Delete the rows in a range of keys, as ``Store.drop_range`` does."""
        self._store.drop_range(start, stop)

    def view(self) -> StoreView:
        """Return a view of the rows as they are at this moment. The caller must close it."""
        return self._store.view()

    def index_more_bodies(self) -> bool:
        """Make more transactions from before a rebuild readable, as ``Store.index_more_bodies`` does."""
        return self._store.index_more_bodies()

    def begin_file_if_first_dropped(self) -> None:
        """Start a new file for transactions (segment file) if the present one begins with a deleted transaction."""
        self._store.begin_file_if_first_dropped()

    def unused_files(self, is_waste: Callable[[bytes], bool]) -> Iterator[UnusedFile]:
        """Find segment files of which no transaction is needed any more, as ``Store.unused_files`` does."""
        return self._store.unused_files(is_waste)

    def delete_file(self, spent: UnusedFile) -> None:
        """Delete a segment file that ``unused_files`` found."""
        self._store.delete_file(spent)

    def close(self) -> None:
        """Close the store; a second time does nothing."""
        self._store.close()

    # -- with the archive ------------------------------------------------------------------------------------------

    def get(self, row_key: bytes) -> bytes | None:
        """Return a row's value, None if there is none. Raises ArchiveUnavailable if it is archived and not loaded."""
        return self._value_or_archived_body(row_key, self._store.get(row_key))

    def body(self, tx_id: bytes) -> bytes | None:
        """Return a transaction, None if there is none. Raises ArchiveUnavailable if it is archived and not loaded."""
        raw = self._store.body(tx_id)
        if raw is not None:
            return raw
        row = self._store.get(KeySpace.LOCATION.value + tx_id)
        height = 0 if row is None else int.from_bytes(row)
        return self._decoded_block_at(height).transactions.get(tx_id) if self._is_archived(height) else None

    def bodies(self, tx_ids: Iterable[bytes]) -> Iterator[bytes | None]:
        """Yield each of the transactions, None for a missing one. Raises ArchiveUnavailable as ``body`` does."""
        asked, wanted = tee(tx_ids)
        found = self._store.bodies(wanted)
        return (raw if raw is not None else self.body(tx_id) for tx_id, raw in zip(asked, found, strict=True))

    @property
    def has_archived_blocks(self) -> bool:
        """Return whether some blocks are only in the archive."""
        return self._storage is not None and read_dropped_blocks(self._store).floor > 0

    def height_to_load(self, item_id: bytes, *, is_block: bool) -> int | None:
        """Return the height of the archived block that must be loaded before a block or transaction can be read.

        Returns None if the block or transaction can be read at once. item_id: its id.
        """
        if is_block:
            sealed = read_header(self._store, item_id)
            height = 0 if sealed is None else sealed.header.height
            is_here = self._store.get(KeySpace.BODY_LIST.value + item_id) is not None
        else:
            row = self._store.get(KeySpace.LOCATION.value + item_id)
            height = 0 if row is None else int.from_bytes(row)
            is_here = self._store.has_body(item_id)
        return height if not is_here and self._is_archived(height) and self._cached_block(height) is None else None

    def load(self, height: int) -> None:
        """Load an archived block into the cache. Raises ArchiveUnavailable if it is unavailable.

        Loading waits for the disk, so this must be called in a thread.
        """
        if self._cached_block(height) is None:
            self._cache(self._read_part(height))

    def _value_or_archived_body(self, row_key: bytes, value: bytes | None) -> bytes | None:
        if value is not None or not row_key.startswith(KeySpace.BODY_LIST.value):
            return value
        sealed = read_header(self._store, row_key[1:])
        height = 0 if sealed is None else sealed.header.height
        if not self._is_archived(height) or self._store.get(height_key(height)) != row_key[1:]:
            return None
        return self._decoded_block_at(height).body

    def _is_archived(self, height: int) -> bool:
        return 0 < height < read_dropped_blocks(self._store).floor

    def _decoded_block_at(self, height: int) -> _DecodedBlock:
        """Return the archived block at a height.

        If the block is not in memory, the event loop gets ArchiveUnavailable, and other threads load the block.
        """
        opened = self._opened
        if opened is not None and opened.height == height:
            return opened
        block = self._cached_block(height)
        if block is None and _is_event_loop():
            error = self._unavailable_error(height, "it is being loaded from the archive")
            error.height = height
            raise error
        if block is None:
            part = self._read_part(height)
            self._cache(part)
            block = part.blocks[height - part.first_height]
        ids = [item.tx_id for item in decode(block.body, list[BodyItem])]
        opened = self._opened = _DecodedBlock(height, block.body, dict(zip(ids, block.transactions, strict=True)))
        return opened

    def _cache(self, part: _CachedBlocks) -> None:
        """Add a part to the cache, and evict the oldest ones."""
        with self._lock:
            room = CACHED_BYTES - sum(held.size for held in self._parts)
            while self._parts and (len(self._parts) == CACHED_PARTS or room < 0):
                room += self._parts.popleft().size
            self._parts.append(part)

    def _cached_block(self, height: int) -> ArchivedBlock | None:
        with self._lock:
            for first_height, blocks in self._parts:
                if 0 <= height - first_height < len(blocks):
                    return blocks[height - first_height]
        return None

    def _read_part(self, height: int) -> _CachedBlocks:
        if self._storage is None:
            raise self._unavailable_error(height, "this node was started without --archive")
        span = span_with_height(self._chain_id, height, heights=self._heights)
        try:
            with self._storage.open_archive(archive_name(span)) as archive:
                if archive.span != span:
                    raise StoreDamaged("the archive file contains the wrong blocks", where=archive.name)
                return _CachedBlocks(*archive.read_chunk(height))
        except LedgerError as error:
            raise self._unavailable_error(height, error.what) from None

    def _unavailable_error(self, height: int, why: str) -> ArchiveUnavailable:
        held = read_held_blocks(self._store)
        if height < held.first_height:
            return held.missing_block_error(height)
        name = archive_name(span_with_height(self._chain_id, height, heights=self._heights))
        return ArchiveUnavailable(
            f"block {height} was archived and removed from this node: {why}",
            where=name if self._storage is None else self._storage.location_of(name),
            hint="Read it from the archive, or query a node that keeps all blocks",
        )


def _is_event_loop() -> bool:
    """Return whether this is the thread of the event loop."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
