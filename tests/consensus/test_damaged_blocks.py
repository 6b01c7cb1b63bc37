"""An engine recovers from a lost block that was not final, and reports what it cannot read."""

import pytest

from ledger.block import block_id_of
from ledger.errors import StoreDamaged
from ledger.storage.store import KeySpace, WriteBatch
from tests.consensus.bench_kit import Bench

OBSERVER = 4


def bench_with_body(row: bytes | None) -> tuple[Bench, bytes]:
    """Return a chain of one block, whose body is replaced or deleted in the observer's store, and the block's id."""
    bench = Bench()
    bench.submit([1])
    block_id = block_id_of(bench.run_slot(1).sealed.header)
    bench.stores[OBSERVER].write(WriteBatch([(KeySpace.BODY_LIST.value + block_id, row)]))
    return bench, block_id


def test_lost_unfinal_block_is_received_again():
    """A node that has lost a block above its final one starts without it, and catches up with its peers."""
    bench, _ = bench_with_body(None)
    bench.engines[OBSERVER] = bench.make(OBSERVER)
    assert bench.observer.head.height == 0
    for slot in range(2, 9):
        bench.submit([slot])
        bench.run_slot(slot)
    assert bench.observer.final.height > 1
    assert bench.observer.final.block_id == bench.engines[0].final.block_id


def test_unreadable_block_is_reported_as_damage():
    """A stored block that cannot be decoded stops the start with an error that names it."""
    bench, block_id = bench_with_body(b"damaged")
    with pytest.raises(StoreDamaged, match=block_id.hex()):
        bench.make(OBSERVER)
