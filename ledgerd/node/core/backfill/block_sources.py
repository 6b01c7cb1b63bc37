"""Finds the parts of old blocks for the backfill: on this node's disk and in its archive first, and then at its peers.

Each header, body and transaction is taken from the first source whose copy is authentic, so damage in one source costs
only the damaged parts. The segment files have only transactions, the replaced index has headers and bodies, and the
archive has all three.

Source: docs/spec/protocol.md, "Backfill".
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Protocol

from ledger.block import BodyItem, SealedHeader, block_id_of
from ledger.codec import decode, encode
from ledger.errors import EncodingError, StoreError
from ledger.storage.store import KeySpace, Store, read_if_available
from ledgerd.audit.archive.archive_file import ArchivedBlock, Span
from ledgerd.audit.archive.storage import ArchiveStorage
from ledgerd.base.runtime.threads import RunBetweenWrites, RunInThread, run_in_thread
from ledgerd.node.core.final_data_checks import is_authentic_body, is_authentic_header, is_authentic_transaction
from ledgerd.node.core.intact_chunks import IntactChunks
from ledgerd.node.core.peer_fetcher import PeerFetcher


class BlocksUnavailable(StoreError):
    """Neither this node nor a connected peer has a part of an old block."""


class ReplacedRows(Protocol):
    """What is readable of a replaced index; ``ledger.storage.damaged_index.ReplacedIndexes`` implements it."""

    def get(self, row_key: bytes) -> bytes | None:
        """Return the value of a row; None if it is missing or damaged."""

    def body(self, tx_id: bytes) -> bytes | None:
        """Return a transaction; None if it is missing or damaged."""


@dataclass(slots=True)
class OldBlock:
    """A final block whose parts are being collected. Everything in it has been verified.

    Attributes:
        body: The list of its transactions; None until it is found.
        transactions: The encoded transactions that have been found, by id.
        stored_ids: The ids of those that the store has already.
    """

    block_id: bytes
    sealed: SealedHeader
    body: list[BodyItem] | None = None
    transactions: dict[bytes, bytes] = field(default_factory=dict)
    stored_ids: set[bytes] = field(default_factory=set)

    @property
    def height(self) -> int:
        """Return the block's height."""
        return self.sealed.header.height

    @property
    def missing_ids(self) -> list[bytes]:
        """Return the ids of the transactions that have not been found."""
        return [item.tx_id for item in self.body or () if item.tx_id not in self.transactions]

    def as_archived(self) -> ArchivedBlock:
        """Return the complete block as an archive file has it."""
        assert self.body is not None
        transactions = [self.transactions[item.tx_id] for item in self.body]
        return ArchivedBlock(encode(self.sealed), encode(self.body), transactions)


class BlockSources:
    """Collects the blocks of one archive file's span.

    Args:
        store: The store itself, without the archive.
        replaced: The index that a repair has replaced; None if there is none.
        archive: The node's archive; None if it has none.
    """

    def __init__(
        self,
        span: Span,
        *,
        store: Store,
        replaced: ReplacedRows | None,
        archive: ArchiveStorage | None,
        fetcher: PeerFetcher,
        write: RunBetweenWrites,
        run_in_thread: RunInThread = run_in_thread,
    ) -> None:
        self._store = store
        self._replaced = replaced
        self._archive = None if archive is None else IntactChunks(archive, span)
        self._fetcher = fetcher
        self._key_of = fetcher.key_of
        self._write = write
        self._run_in_thread = run_in_thread

    # -- headers ---------------------------------------------------------------------------------------------------

    async def find_headers(self, heights: range, last_id: bytes) -> list[SealedHeader]:
        """Return the headers at ``heights``, of which the last has the id ``last_id``. Raises BlocksUnavailable."""
        descending: list[SealedHeader] = []
        while lacking := heights[: len(heights) - len(descending)]:
            block_id = descending[-1].header.parent_id if descending else last_id
            found = await self._run_in_thread(partial(self._read_headers, lacking, block_id))
            found = found or (await self._fetcher.fetch_headers(lacking, block_id))[::-1]
            if not found:
                raise _unavailable(lacking[-1])
            descending += found
        return descending[::-1]

    def _read_headers(self, heights: range, last_id: bytes) -> list[SealedHeader]:
        """Return the header ``last_id`` and those before it, descending, as far as this node has them."""
        descending = []
        block_id = last_id
        for height in reversed(heights):
            copies = self._copies(KeySpace.HEADER.value + block_id, height, lambda block: block.sealed)
            is_authentic = partial(is_authentic_header, block_id=block_id, key_of=self._key_of)
            sealed = _first_authentic(copies, SealedHeader, is_authentic)
            if sealed is None:
                break
            descending.append(sealed)
            block_id = sealed.header.parent_id
        return descending

    def _copies(self, row_key: bytes, height: int, part_of: Callable[[ArchivedBlock], bytes]) -> Iterator[bytes | None]:
        """Yield this node's copies of a header or body. The archive is last, because it may be remote."""
        yield self._store.get(row_key)
        if self._replaced is not None:
            yield self._replaced.get(row_key)
        archived = self._archived_block(height)
        yield None if archived is None else part_of(archived)

    def _archived_block(self, height: int) -> ArchivedBlock | None:
        return None if self._archive is None else self._archive.block(height)

    # -- bodies and transactions -----------------------------------------------------------------------------------

    async def read_archived(self, headers: Sequence[SealedHeader]) -> list[OldBlock] | None:
        """Return blocks from the archive alone; None if it does not have an authentic copy of every part."""
        return await self._run_in_thread(partial(self._read_archived, headers))

    def _read_archived(self, headers: Sequence[SealedHeader]) -> list[OldBlock] | None:
        blocks = [OldBlock(block_id_of(sealed.header), sealed) for sealed in headers]
        for block in blocks:
            archived = self._archived_block(block.height)
            if archived is None:
                return None
            is_authentic = partial(is_authentic_body, header=block.sealed.header)
            block.body = _first_authentic([archived.body], list[BodyItem], is_authentic)
            self._add_archived_transactions(block)
            if block.body is None or block.missing_ids or block.as_archived() != archived:
                return None
        return blocks

    async def find_blocks(self, headers: Sequence[SealedHeader]) -> list[OldBlock]:
        """Return the complete blocks with these headers, from any source. Raises BlocksUnavailable, StoreError."""
        blocks = await self._run_in_thread(partial(self._read_bodies, headers))
        without_body = {block.block_id: block.sealed.header for block in blocks if block.body is None}
        bodies = await self._fetcher.fetch_bodies(without_body)
        for block in blocks:
            block.body = bodies.get(block.block_id, block.body)
            if block.body is None:
                raise _unavailable(block.height)

        await self._run_in_thread(partial(self._add_stored_transactions, blocks))
        # The segments are indexed from the latest backwards, which is the order in which the backfill needs them.
        while any(block.missing_ids for block in blocks) and await self.index_more_bodies():
            await self._run_in_thread(partial(self._add_stored_transactions, blocks))
        await self._run_in_thread(partial(self._add_other_transactions, blocks))
        await self._fetch_transactions(blocks)
        return blocks

    async def index_more_bodies(self) -> bool:
        """Make more of the old segments' transactions readable; return False if none were left. Raises StoreError."""
        results: list[bool] = []
        await self._write(lambda: results.append(self._store.index_more_bodies()))
        return results[0]

    def _read_bodies(self, headers: Sequence[SealedHeader]) -> list[OldBlock]:
        blocks = [OldBlock(block_id_of(sealed.header), sealed) for sealed in headers]
        for block in blocks:
            header = block.sealed.header
            copies = self._copies(KeySpace.BODY_LIST.value + block.block_id, block.height, lambda found: found.body)
            is_authentic = partial(is_authentic_body, header=header)
            block.body = _first_authentic(copies, list[BodyItem], is_authentic) if header.tx_count else []
        return blocks

    def _add_stored_transactions(self, blocks: Sequence[OldBlock]) -> None:
        for block in blocks:
            for tx_id in block.missing_ids:
                if self._add_transaction(block, tx_id, read_if_available(self._store.body, tx_id)):
                    block.stored_ids.add(tx_id)

    def _add_other_transactions(self, blocks: Sequence[OldBlock]) -> None:
        for block in blocks:
            self._add_archived_transactions(block)
            if self._replaced is not None:
                # It also knows the transactions behind a damaged one in a segment, which indexing cannot find.
                for tx_id in block.missing_ids:
                    self._add_transaction(block, tx_id, self._replaced.body(tx_id))

    def _add_archived_transactions(self, block: OldBlock) -> None:
        archived = self._archived_block(block.height) if block.missing_ids else None
        for item, raw in zip(block.body or (), archived.transactions if archived else (), strict=False):
            if item.tx_id not in block.transactions:
                self._add_transaction(block, item.tx_id, raw)

    def _add_transaction(self, block: OldBlock, tx_id: bytes, raw: bytes | None) -> bool:
        """Add a copy of a transaction to its block if it is authentic; return whether it is."""
        if raw is None or not is_authentic_transaction(raw, tx_id, self._key_of):
            return False
        block.transactions[tx_id] = raw
        return True

    async def _fetch_transactions(self, blocks: Sequence[OldBlock]) -> None:
        block_of = {tx_id: block for block in blocks for tx_id in block.missing_ids}

        async def add(transactions: dict[bytes, bytes]) -> None:
            for tx_id, raw in transactions.items():
                block_of[tx_id].transactions[tx_id] = raw

        height = max((block.height for block in block_of.values()), default=None)
        if missing := await self._fetcher.fetch_and_save_transactions(block_of, add, height=height):
            raise _unavailable(block_of[missing[-1]].height)


def _first_authentic[T](
    copies: Iterator[bytes | None] | Sequence[bytes], kind: type[T], is_authentic: Callable[[T], bool]
) -> T | None:
    """Return the first of some encoded copies that is authentic; None if there is none."""
    for copy in copies:
        with suppress(EncodingError):
            if copy is not None and is_authentic(value := decode(copy, kind)):
                return value
    return None


def _unavailable(height: int) -> BlocksUnavailable:
    return BlocksUnavailable(f"no connected peer has a complete copy of block {height}")
