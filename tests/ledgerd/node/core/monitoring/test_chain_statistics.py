"""Statistics of the chain: how many blocks and records are read, and what happens if the store fails."""

import asyncio
from itertools import islice

import pytest
from harness.synthetic_records import Traffic, generate_records

from ledger.codec import encode
from ledger.errors import StoreDamaged, StoreError
from ledger.storage.store import MemoryStore, WriteBatch
from ledger.transaction import tx_id_of
from ledgerd.node.core.monitoring import chain_statistics as module
from ledgerd.node.core.monitoring.chain_statistics import ChainStatistics, update_statistics
from tests.integration.api_node import NOW_MS, ApiNode, make_genesis, sign

RECORDS = list(islice(generate_records(Traffic(seed=3, start_ms=NOW_MS - 3 * 3_600_000)), 60))


async def chain_of(blocks: int) -> ApiNode:
    """Return a node whose first blocks have ten records each."""
    node = ApiNode()
    for number in range(blocks):
        tx = sign([encode(record) for record in RECORDS[10 * number : 10 * number + 10]])
        await node.submit_transactions([encode(tx)])
        await node.tick(2)
    await node.tick(2)
    return node


def counted(chain_statistics: ChainStatistics) -> tuple[int, int, int]:
    return chain_statistics.read(
        lambda statistics, here: (statistics.all.records, statistics.all.read.records, here.from_height)
    )


async def test_look_back_reads_a_limited_number_of_records(monkeypatch):
    node = await chain_of(5)
    monkeypatch.setattr(module, "LOOK_BACK_RECORDS", 30)
    chain_statistics = ChainStatistics(node.store, node.genesis, node.engine.final.height)
    while chain_statistics.count_next_blocks():
        pass
    assert counted(chain_statistics) == (50, 30, 1)


async def test_only_a_limited_number_of_transactions_per_block_is_read(monkeypatch):
    node = ApiNode()
    await node.submit_transactions([encode(sign([encode(record)])) for record in RECORDS])
    await node.tick(4)
    monkeypatch.setattr(module, "BLOCK_TRANSACTIONS_READ_MAX", 20)
    chain_statistics = ChainStatistics(node.store, node.genesis, node.engine.final.height)
    while chain_statistics.count_next_blocks():
        pass
    assert counted(chain_statistics)[:2] == (60, 20)


async def test_look_back_counts_a_limited_number_of_blocks(monkeypatch):
    node = await chain_of(5)
    final = node.engine.final.height
    monkeypatch.setattr(module, "LOOK_BACK_BLOCKS", 4)
    chain_statistics = ChainStatistics(node.store, node.genesis, final)
    while chain_statistics.count_next_blocks():
        pass
    assert counted(chain_statistics)[2] == final - 3


async def test_look_back_ends_a_day_before_the_final_block():
    node = await chain_of(2)
    for _ in range(2):
        last_old = node.engine.head.height
        node.now_ms += 13 * 3_600_000
        await node.tick(3)
    older = node.engine.head.height
    node.now_ms += 13 * 3_600_000
    await node.tick(30)
    assert node.engine.final.height > older
    chain_statistics = ChainStatistics(node.store, node.genesis, node.engine.final.height)
    while chain_statistics.count_next_blocks():
        pass
    assert counted(chain_statistics)[2] == last_old + 1


async def test_new_blocks_are_counted_before_old_ones(monkeypatch):
    node = await chain_of(4)
    monkeypatch.setattr(module, "STEP_BLOCKS", 1)
    chain_statistics = ChainStatistics(node.store, node.genesis, node.engine.final.height)
    before = node.engine.final.height
    await node.submit_transactions([encode(sign([encode(record) for record in RECORDS[50:60]]))])
    await node.tick(3)
    assert chain_statistics.count_next_blocks()
    assert counted(chain_statistics)[2] == before + 1
    while chain_statistics.count_next_blocks():
        pass
    assert counted(chain_statistics) == (50, 50, 1)


async def test_damaged_transaction_is_reported_with_its_id():
    node = await chain_of(1)
    tx_id = tx_id_of(sign([encode(record) for record in RECORDS[:10]]).envelope)
    assert node.store.has_body(tx_id)
    node.store.write(WriteBatch([], [(tx_id, b"\xc1")]))
    with pytest.raises(StoreDamaged, match=tx_id.hex()):
        while ChainStatistics(node.store, node.genesis, node.engine.final.height).count_next_blocks():
            pass


class FailingStore(MemoryStore):
    """A store that fails a number of times."""

    failures = 2

    def get(self, row_key: bytes) -> bytes | None:
        if self.failures:
            self.failures -= 1
            raise StoreError("the disk is away")
        return super().get(row_key)


async def test_statistics_resume_when_the_store_does_and_then_wait_for_a_block(monkeypatch):
    steps: list[float | str] = []
    rested, statistics = asyncio.Event(), ChainStatistics(FailingStore(), make_genesis(), 0)
    count = statistics.count_next_blocks

    async def pause(seconds: float) -> None:
        steps.append(seconds)

    def final_height() -> int:
        steps.append("look")
        if steps.count("look") == 9:
            rested.set()
        return int(steps.count("look") >= 5)

    monkeypatch.setattr(module.asyncio, "sleep", pause)
    monkeypatch.setattr(module, "POLL_S", 0.001)
    monkeypatch.setattr(statistics, "count_next_blocks", lambda: steps.append("count") or count())
    task = asyncio.create_task(update_statistics(statistics, final_height))
    await rested.wait()
    task.cancel()
    assert steps[:15] == ["look", "count", module.FAULT_PAUSE_S] * 2 + ["look", "count", "look", "look"] * 2 + ["look"]
