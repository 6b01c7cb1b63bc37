"""After a backfill, a store equals that of a node which began at genesis, whatever happened on the way."""

import asyncio
import io
import itertools
from contextlib import closing, suppress

import pytest
from msgspec.structs import replace

from consensus.held_blocks import has_blocks_since, read_held_blocks
from consensus.rows import BACKFILL, DROPPED, DroppedBlocksRow, read_dropped_blocks, read_joined_snapshot
from ledger.block import BodyItem
from ledger.codec import decode, encode
from ledger.errors import StoreFull
from ledger.state.transition import block_time_ms
from ledger.storage.damaged_index import ReplacedIndexes
from ledger.storage.leveldb import LevelStore
from ledger.storage.rebuilt_rows import begin_rebuild, replace_rows
from ledger.storage.store import KeySpace, MemoryStore, WriteBatch, space_range
from ledger.transaction import Transaction
from ledger.util.time_units import DAY_MS
from ledgerd.backup.backup import restore_single_backup, write_backup
from ledgerd.backup.backup_file import BackupReader
from ledgerd.node.core.backfill.goal import has_dropped_history
from ledgerd.node.core.backfill.progress import backfill_status
from p2p.messages import Bodies, Headers, Transactions
from tests.kits.waiting import until
from tests.ledgerd.audit.chains import SLOT_MS, Cluster, fill, govern, make_genesis, make_raw
from tests.ledgerd.audit.reference.agreed_world import agreed_cluster
from tests.ledgerd.node.core.backfill.kit import (
    HEIGHTS,
    HONEST,
    OTHER,
    JoinedNode,
    Killed,
    blocks_of,
    use_small_groups,
)
from tests.p2p.snapshot_kit import GENESIS, governed


@pytest.fixture(autouse=True)
def small_groups(monkeypatch):
    use_small_groups(monkeypatch)


def with_duplicates(stores=None):
    cluster = Cluster(make_genesis(version=2), stores)
    fill(cluster)
    return cluster


def beyond_the_horizon():
    """The snapshot has no keys of the first records."""
    cluster = with_duplicates()
    for _ in range(2):
        cluster.slot += 40 * DAY_MS // SLOT_MS
        for _ in range(5):
            cluster.submit(make_raw(cluster.genesis, [cluster.slot], now_ms=cluster.now_ms))
            cluster.step()
    return cluster


CHAINS = {
    "duplicates, then idle": with_duplicates,
    "four voting sets": lambda: governed(60),
    "letters and agreements": agreed_cluster,
    "records beyond the horizon": beyond_the_horizon,
}


@pytest.mark.parametrize("make_chain", CHAINS.values(), ids=CHAINS)
async def test_the_store_passes_an_audit_from_genesis(make_chain, tmp_path):
    node = JoinedNode(make_chain(), tmp_path / "data")
    await node.new_backfill().run()
    await node.check_equal_to_full_node()
    assert node.first_heights == sorted(node.first_heights, reverse=True)
    assert node.first_heights[-1] == 1
    report = node.audit()
    assert report.ok, report.sentence()
    assert report.blocks == report.height == node.peer.engine.final.height


@pytest.mark.parametrize("keep_ms", [None, 6 * SLOT_MS], ids=["store", "archive"])
async def test_killed_before_any_write_it_has_no_gap_and_resumes(keep_ms, tmp_path):
    cluster = with_duplicates()
    expected = blocks_of(cluster.peers[0].store)
    for writes in itertools.count():
        folder = tmp_path / str(writes)
        folder.mkdir()
        node = JoinedNode(cluster, folder / "data", archive=folder / "archive", keep_ms=keep_ms)
        with closing(node.store):
            node.writes_left = writes
            with suppress(Killed):
                await node.new_backfill().run()
                break
            first_height = read_held_blocks(node.store).first_height
            for block, _ in expected[first_height - 1 :]:
                locations = {node.store.get(KeySpace.LOCATION.value + item.tx_id) for item in block.body}
                assert locations <= {block.sealed.header.height.to_bytes(8)}
            node.writes_left = None
            await node.new_backfill().run()
            await node.check_equal_to_full_node()
    assert writes > len(expected) // HEIGHTS


def flipped(data):
    return bytes([data[0] ^ 1]) + data[1:]


def change_first_header(**change):
    def alter(answer):
        if not isinstance(answer, Headers):
            return answer
        first, *rest = answer.headers
        return Headers([replace(first, **{name: make(getattr(first, name)) for name, make in change.items()}), *rest])

    return alter


def change_bodies(change):
    def alter(answer):
        is_bodies = isinstance(answer, Bodies)
        return Bodies([replace(body, items=change(body.items)) for body in answer.bodies]) if is_bodies else answer

    return alter


def change_transactions(**change):
    def alter(answer):
        if not isinstance(answer, Transactions):
            return answer
        transactions = [decode(raw, Transaction) for raw in answer.raws]
        changed = [
            replace(tx, **{name: make(getattr(tx, name)) for name, make in change.items()}) for tx in transactions
        ]
        return Transactions([*map(encode, changed)])

    return alter


FALSE_HISTORY = {
    "state root": change_first_header(header=lambda header: replace(header, state_root=flipped(header.state_root))),
    "producer's signature": change_first_header(signature=flipped),
    "certificate": change_first_header(certificate=lambda _: None),
    "omitted transaction": change_bodies(lambda items: items[1:]),
    "marked as duplicate": change_bodies(lambda items: [BodyItem(item.tx_id, b"\x01") for item in items]),
    "omitted record": change_transactions(items=lambda items: items[1:]),
    "member's signature": change_transactions(signature=flipped),
}


@pytest.mark.parametrize("alter", FALSE_HISTORY.values(), ids=FALSE_HISTORY)
async def test_false_history_is_refused_and_fetched_from_another_peer(alter, tmp_path):
    node = JoinedNode(governed(40), tmp_path, store=MemoryStore())
    node.peers, node.alter = {OTHER: node.peers[HONEST]}, alter
    backfill = node.new_backfill()
    task = asyncio.create_task(backfill.run())
    await until(lambda: backfill.obstacle.problem or task.done())
    node.peers[HONEST] = node.peers[OTHER]
    await task
    assert node.rejected == [OTHER]
    await node.check_equal_to_full_node()


async def test_it_waits_for_a_peer_with_the_blocks_and_names_them(tmp_path):
    node = JoinedNode(with_duplicates(), tmp_path, store=MemoryStore())
    node.peers = {OTHER: range(8, 1_000)}
    backfill = node.new_backfill()
    task = asyncio.create_task(backfill.run())
    await until(lambda: backfill.obstacle.problem)
    status = backfill_status(node.store, backfill.obstacle)
    assert (status.missing_from_height, status.missing_to_height, status.remaining_blocks) == (1, 7, 7)
    assert status.problem.startswith("no connected peer has a complete copy of block")
    times = [block_time_ms(node.cluster.genesis, block.sealed.header.slot) for block, _ in blocks_of(node.full)]
    assert not any(has_blocks_since(node.store, node.cluster.genesis, time_ms) for time_ms in times[:7])
    assert has_blocks_since(node.store, node.cluster.genesis, times[7] + DAY_MS)
    node.peers[HONEST] = range(1, 1_000)
    await task
    assert backfill_status(node.store, backfill.obstacle) is None
    assert has_blocks_since(node.store, node.cluster.genesis, times[0])


async def test_it_yields_to_consensus_and_leaves_the_last_disk_space(tmp_path, monkeypatch):
    monkeypatch.setattr("ledgerd.node.core.backfill.backfill.BUSY_S", 0)
    node = JoinedNode(with_duplicates(), tmp_path, store=MemoryStore())
    asked = []

    def refuse():
        raise StoreFull("the disk is full")

    node.is_behind, node.require_room = lambda: asked.append(1) or True, refuse
    backfill = node.new_backfill()
    task = asyncio.create_task(backfill.run())
    await until(lambda: len(asked) > 10)
    assert not node.requests
    del node.is_behind
    await until(lambda: "the disk is full" in backfill.obstacle.problem)
    assert not node.first_heights
    del node.require_room
    await task
    await node.check_equal_to_full_node()


async def test_a_transaction_that_was_sent_again_stops_waiting(tmp_path):
    node = JoinedNode(with_duplicates(), tmp_path, store=MemoryStore())
    (_, (raw, *_)), *_ = blocks_of(node.full)
    tx = node.peer.engine.check_transaction(raw)
    node.store.write(WriteBatch(bodies=[(tx.tx_id, raw)]))
    node.peer.engine.add_transaction(tx)
    node.peer.take()
    assert tx.tx_id in node.peer.engine.pool
    await node.new_backfill().run()
    assert tx.tx_id not in node.peer.engine.pool
    assert not list(node.store.scan(*space_range(KeySpace.PENDING)))


async def test_with_retention_old_blocks_go_to_the_archive_and_only_its_gaps_are_fetched(tmp_path):
    cluster, archive = governed(40), tmp_path / "archive"
    first = JoinedNode(cluster, tmp_path / "first", archive=archive, keep_ms=1)
    await first.new_backfill().run()
    await first.check_equal_to_full_node()
    old = [block for block, _ in blocks_of(first.full)][: read_dropped_blocks(first.store).floor - 1]
    assert len(old) > 30
    assert not any(first.store.has_body(item.tx_id) for block in old for item in block.body)
    first.store.close()

    files = {path: path.read_bytes() for path in sorted(archive.glob("*.archive"))}
    lost, damaged = list(files)[2], list(files)[4]
    lost.unlink()
    damaged.write_bytes(files[damaged][: len(files[damaged]) // 2])
    second = JoinedNode(cluster, tmp_path / "second", archive=archive, keep_ms=1)
    second.peers = {HONEST: range(4 * HEIGHTS, 1_000)}
    backfill = second.new_backfill()
    task = asyncio.create_task(backfill.run())
    await until(lambda: backfill.obstacle.problem)
    status = backfill_status(second.store, backfill.obstacle)
    assert (status.missing_from_height, status.missing_to_height) == (2 * HEIGHTS, 3 * HEIGHTS - 1)
    # The two lowest files must be enough for their blocks.
    second.peers = {HONEST: range(2 * HEIGHTS, 1_000)}
    await task
    await second.check_equal_to_full_node()
    assert set(archive.glob("*.archive")) == set(files)
    second.store.close()


def repaired(tmp_path):
    """Return a node that had all blocks, and has replaced its index by a snapshot."""
    data = tmp_path / "data"
    with closing(LevelStore(data)) as old:
        cluster = with_duplicates([*(MemoryStore() for _ in range(3)), old])
    del cluster.peers[3]
    new = LevelStore(begin_rebuild(data))
    node = JoinedNode(cluster, data, store=new)
    new.close()
    replace_rows(data)
    node.store = LevelStore(data)
    node.peer = cluster.add(node.store)
    return node


async def test_after_a_repair_the_old_index_and_segments_are_enough(tmp_path):
    node = repaired(tmp_path)
    segments = {path: path.read_bytes() for path in (node.path / "segments").iterdir()}
    node.peers = {}
    with closing(ReplacedIndexes(node.path)) as node.replaced:
        await node.new_backfill().run()
    await node.check_equal_to_full_node()
    assert {path: path.read_bytes() for path in segments} == segments
    assert node.audit().ok


async def test_without_the_old_index_no_transaction_is_fetched(tmp_path):
    node = repaired(tmp_path)
    await node.new_backfill().run()
    assert node.requests["GetBodies"] > node.requests["GetTransactions"] == 0
    await node.check_equal_to_full_node()
    assert node.audit().ok


@pytest.mark.parametrize("writes", [0, 2, 5])
async def test_a_backup_from_the_middle_of_a_repair_passes_its_audit_and_continues(writes, tmp_path):
    node = repaired(tmp_path)
    node.writes_left = writes
    with pytest.raises(Killed):
        await node.new_backfill().run()
    node.store.close()
    file = io.BytesIO()
    assert write_backup(node.path, file, with_chain=True, now_ms=node.cluster.now_ms) == []
    node.path, node.writes_left = tmp_path / "restored", None
    restore_single_backup(BackupReader(io.BytesIO(file.getvalue()), name="backup"), node.path)
    assert (report := node.audit()).ok, report.sentence()
    node.store = LevelStore(node.path)
    node.peer = node.cluster.add(node.store)
    await node.new_backfill().run()
    await node.check_equal_to_full_node()
    assert node.audit().ok


async def test_archived_blocks_are_not_put_back_on_a_disk_without_its_archive(tmp_path):
    node = JoinedNode(with_duplicates(), tmp_path, store=MemoryStore())
    node.store.write(WriteBatch([(DROPPED, encode(DroppedBlocksRow(8, 8)))]))
    backfill = node.new_backfill()
    task = asyncio.create_task(backfill.run())
    await until(lambda: "without --archive" in backfill.obstacle.problem)
    task.cancel()
    assert read_held_blocks(node.store).first_height == 8


def test_a_join_by_a_snapshot_is_not_mistaken_for_an_earlier_repair(tmp_path):
    cluster = governed(23)
    node = JoinedNode(cluster, tmp_path / "data", archive=tmp_path / "archive")
    with closing(node.store):
        govern(cluster, slots=30)
        node.store.write(WriteBatch([(BACKFILL, None)]))
        assert not has_dropped_history(node.store, GENESIS, node.path, node.archive)
        (tmp_path / "archive").mkdir(exist_ok=True)
        later = read_joined_snapshot(node.store).height + 1
        (tmp_path / "archive" / f"{later:012}-{later + 3:012}.archive").touch()
        assert not has_dropped_history(node.store, GENESIS, node.path, node.archive)
        (tmp_path / "archive" / "000000000001-000000000003.archive").touch()
        assert has_dropped_history(node.store, GENESIS, node.path, node.archive)
