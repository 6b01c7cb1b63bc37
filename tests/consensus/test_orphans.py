"""A block with an unknown parent is held until the parent arrives, within limits on number and size."""

import pytest

from consensus.tree import ORPHANS_BYTES_MAX, ORPHANS_MAX, Orphans
from ledger.block import BLOCK_TRANSACTIONS_MAX, Block, BodyItem, block_id_of
from ledger.errors import UnknownParent
from tests.consensus.bench_kit import Bench, resign, time_of


def test_held_until_the_parent_comes() -> None:
    bench = Bench()
    bench.submit([1])
    block = bench.seal(1)
    orphans = Orphans()
    orphans.add(block)
    orphans.add(block)
    assert (len(orphans), orphans.is_awaited(bench.chain_id)) == (1, True)
    assert orphans.take_children(bench.chain_id) == [block]
    assert (len(orphans), orphans.is_awaited(bench.chain_id), orphans.take_children(bench.chain_id)) == (0, False, [])


def test_oldest_orphan_is_evicted_first() -> None:
    bench = Bench()
    bench.submit([1])
    block = bench.seal(1)
    orphans = Orphans()
    for n in range(ORPHANS_MAX + 1):
        orphans.add(resign(block, parent_id=bytes([n]) * 32))
    assert len(orphans) == ORPHANS_MAX
    assert not orphans.is_awaited(bytes(32))
    assert orphans.is_awaited(bytes([1]) * 32)


def test_total_size_of_orphans_is_bounded() -> None:
    """Orphans are limited by total size, because 64 of the largest blocks would take hundreds of megabytes."""
    bench = Bench()
    bench.submit([1])
    block = bench.seal(1)
    body = [BodyItem(bytes(32), bytes(125))] * BLOCK_TRANSACTIONS_MAX
    size = BLOCK_TRANSACTIONS_MAX * (36 + 125)
    orphans = Orphans()
    for n in range(5):
        orphans.add(Block(resign(block, parent_id=bytes([n]) * 32).sealed, body))
        assert len(orphans) * size <= ORPHANS_BYTES_MAX
    assert orphans.is_awaited(bytes([4]) * 32)
    # What was let go makes room again.
    for n in range(5):
        orphans.take_children(bytes([n]) * 32)
    orphans.add(Block(resign(block, parent_id=bytes(32)).sealed, body))
    assert len(orphans) == 1


def test_invalid_orphan_is_dropped_when_its_parent_arrives() -> None:
    """An invalid block that waited for its parent neither enters the chain nor keeps the parent out."""
    bench = Bench()
    observer = len(bench.engines) - 1
    bench.submit([1])
    parent = bench.run_slot(1, silent=[observer])
    child = bench.run_slot(2, silent=[observer])
    forged = resign(child, state_root=bytes(32))
    with pytest.raises(UnknownParent):
        bench.observer.receive_block(forged, now_ms=time_of(2))

    bench.observer.receive_block(parent, now_ms=time_of(2))
    assert bench.observer.head.block_id == block_id_of(parent.sealed.header)
    bench.observer.receive_block(child, now_ms=time_of(2))
    assert bench.observer.head.block_id == block_id_of(child.sealed.header)
