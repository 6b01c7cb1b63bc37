"""Checks that every honest node still has each final block, on its disk or in its archive.

Disks and archive files are read directly; the answers that nodes send to peers are checked as well.
"""

import io
from collections.abc import Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from consensus.held_blocks import read_held_blocks
from consensus.rows import JOINED, JOINED_BASE, read_dropped_blocks, read_final_point
from ledger.block import Block, BodyItem, SealedHeader, block_id_of
from ledger.codec import decode, encode
from ledger.errors import StoreError
from ledger.storage.store import KeySpace, space_range
from ledgerd.audit.archive.archive_file import ArchiveReader
from ledgerd.node.simulator.archiving_node import ArchivingNode
from ledgerd.node.simulator.consensus_checks import Violation
from ledgerd.node.simulator.node import SimNode
from ledgerd.node.simulator.sim_chain import SimChain
from p2p.messages import Bodies, Transactions

CACHED_FILES: Final = 64
"""Number of archive files whose decoded blocks are cached."""


class FinalBlock(NamedTuple):
    """The expected contents of a final block."""

    block_id: bytes
    body: bytes
    transactions: list[bytes]


class ArchiveChecker:
    """Remembers the content of all final blocks, and checks that nodes still have them unaltered."""

    def __init__(self, sim_chain: SimChain) -> None:
        self._chain = sim_chain
        self._blocks: dict[int, FinalBlock] = {}
        self._bodies: dict[bytes, bytes] = {}

    def add_final_block(self, block: Block) -> None:
        """Remember the content of a new final block, to compare the copies of nodes with it."""
        raws = [self._chain.raws[item.tx_id] for item in block.body]
        header = block.sealed.header
        kept = self._blocks[header.height] = FinalBlock(block_id_of(header), encode(block.body), raws)
        self._bodies[kept.block_id] = kept.body

    def check(self, node: ArchivingNode) -> None:
        """Check that a node has lost no final block. Raises Violation."""
        height = self.find_lost_block(node)
        if height is not None:
            raise Violation(f"n{node.number} lost block {height}, which was final")

    def check_stored_transactions(self, node: ArchivingNode) -> None:
        """Check that each stored transaction with a valid checksum is one that was signed. Raises Violation."""
        for tx_id, body in node.store.undamaged_transactions().items():
            if body != self._chain.raws[tx_id]:
                raise Violation(f"n{node.number} stores a transaction that no member signed")

    def find_lost_block(self, node: ArchivingNode) -> int | None:
        """Return the height of a final block that a node has lost, None if it has them all."""
        point = read_final_point(node.store)
        for height in range(read_held_blocks(node.store).first_height, 1 + (point.height if point is not None else 0)):
            # Blocks that no node has reported yet are too new to be deleted.
            kept = self._blocks.get(height)
            if kept is not None and not _is_on_disk(node, kept) and not _is_in_archive(node, height, kept):
                return height
        return None

    def check_sent_data(self, node: SimNode, message: object) -> None:
        """Check that transactions and block bodies that a node sends to a peer are unaltered. Raises Violation."""
        if isinstance(message, Transactions) and not self._chain.good.issuperset(message.raws):
            raise Violation(f"n{node.number} serves a transaction that no member signed")
        if isinstance(message, Bodies):
            for body in message.bodies:
                if self._bodies.get(body.block_id, encode(body.items)) != encode(body.items):
                    raise Violation(f"n{node.number} serves the wrong body for a final block")

    def check_readable_blocks(self, node: ArchivingNode) -> None:
        """Check that a node can read all final blocks. Raises Violation."""
        for height, kept in self._blocks.items():
            if height < read_held_blocks(node.store).first_height:
                continue
            try:
                found = FinalBlock(
                    kept.block_id,
                    node.readable_store.get(KeySpace.BODY_LIST.value + kept.block_id) or b"",
                    [node.readable_store.body(item.tx_id) or b"" for item in decode(kept.body, list[BodyItem])],
                )
            except StoreError as error:
                raise Violation(f"n{node.number} cannot find block {height}: {error.what}") from None
            if found != kept:
                raise Violation(f"n{node.number} returns the wrong data for block {height}")

    @staticmethod
    def check_index(node: ArchivingNode, nodes: Sequence[SimNode]) -> None:
        """Check that a node has the same index of records as all others. Raises Violation."""
        records = space_range(KeySpace.RECORD)
        rows = list(node.store.scan(*records))
        if any(list(other.store.scan(*records)) != rows for other in nodes):
            raise Violation(f"n{node.number} has a different record index from the other nodes")

    @staticmethod
    def check_backfilled(node: ArchivingNode, nodes: Sequence[SimNode]) -> None:
        """Check that a node has the same rows after its backfill as one that began at genesis. Raises Violation."""
        other = next(other for other in nodes if other is not node)
        if node.store.get(JOINED) is not None or node.store.get(JOINED_BASE) is not None:
            raise Violation(f"n{node.number} still counts as joined by a snapshot after its backfill")
        if read_final_point(node.store) != read_final_point(other.store):
            raise Violation(f"n{node.number} has a different final position after its backfill")
        for space in (KeySpace.HEIGHT, KeySpace.LOCATION):
            if list(node.store.scan(*space_range(space))) != list(other.store.scan(*space_range(space))):
                raise Violation(f"n{node.number} has different {space.name.lower()} rows after its backfill")
        for _, block_id in node.store.scan(*space_range(KeySpace.HEIGHT)):
            if node.store.get(KeySpace.HEADER.value + block_id) != other.store.get(KeySpace.HEADER.value + block_id):
                raise Violation(f"n{node.number} stores a header that no producer signed")

    @staticmethod
    def count_archived_only(node: ArchivingNode) -> int:
        """Return the number of blocks that a node has deleted from its store, and has only in the archive."""
        return max(0, read_dropped_blocks(node.store).floor - 1)


def _is_on_disk(node: ArchivingNode, kept: FinalBlock) -> bool:
    items = decode(kept.body, list[BodyItem])
    return (
        node.store.get(KeySpace.BODY_LIST.value + kept.block_id) == kept.body
        and [node.store.read_unchecked(item.tx_id) for item in items] == kept.transactions
    )


def _is_in_archive(node: ArchivingNode, height: int, kept: FinalBlock) -> bool:
    return any(_read_archive_file(data).get(height) == kept for data in node.archive_state.files.values())


@lru_cache(maxsize=CACHED_FILES)
def _read_archive_file(data: bytes) -> dict[int, FinalBlock]:
    """Return the blocks of an archive file; none if it is damaged."""
    try:
        reader = ArchiveReader(io.BytesIO(data), name="archive")
        blocks = list(reader.blocks())
    except StoreError:
        return {}
    ids = [block_id_of(decode(block.sealed, SealedHeader).header) for block in blocks]
    return {
        reader.span.first_height + place: FinalBlock(block_id, block.body, block.transactions)
        for place, (block_id, block) in enumerate(zip(ids, blocks, strict=True))
    }
