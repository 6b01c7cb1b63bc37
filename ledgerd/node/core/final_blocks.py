"""Reads final blocks in order for those who follow the records: the export to Kafka, and the API's stream."""

from collections.abc import Iterator

from consensus.held_blocks import read_held_blocks
from consensus.rows import read_block, read_final_id
from ledger.block import Block
from ledger.errors import StoreDamaged
from ledger.storage.store import Store


def read_final_blocks(store: Store, first_height: int, last_height: int) -> Iterator[Block]:
    """Yield the final blocks in a range, as far as the store has written them. None is ever skipped.

    Raises ArchiveUnavailable if the node lacks the first one, or another StoreError.
    """
    held = read_held_blocks(store)
    if first_height < held.first_height:
        raise held.missing_block_error(first_height)
    for height in range(first_height, last_height + 1):
        block_id = read_final_id(store, height)
        if block_id is None:
            return
        block = read_block(store, block_id)
        if block is None:
            raise StoreDamaged("a final block is missing", where=f"height {height}")
        yield block
