"""A node that joined by a snapshot archives, proves and answers for the blocks that it has seen."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from consensus import snapshot, snapshot_reader
from consensus.rows import read_block, read_final_id, read_joined_snapshot
from ledger import merkle
from ledger.errors import ArchiveUnavailable
from ledger.genesis import chain_id_of
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import Store
from ledgerd.audit.archive.archive_file import archive_name, span_of_file
from ledgerd.audit.archive.storage import open_storage
from ledgerd.audit.proofs import history_tree
from ledgerd.audit.proofs.history_tree import HistoryTree
from ledgerd.node.core.block_archiver import BlockArchiver, archive_status
from ledgerd.node.core.store_with_archive import StoreWithArchive
from tests.ledger.ledger_samples import consistency_of
from tests.ledgerd.audit.chains import GENESIS_MS, Cluster, govern
from tests.p2p.snapshot_kit import GENESIS, Net, catch_up, governed

CHUNK = 8
HEIGHTS = 4
CHAIN_ID = chain_id_of(GENESIS)


@pytest.fixture(scope="module")
def grown(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Cluster, LevelStore, int]]:
    """Return a chain, the store of a node that joined it half way, and the height where that was."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(snapshot_reader, "HISTORY_LEAVES", CHUNK)
        patch.setattr(snapshot, "HISTORY_LEAVES", CHUNK)
        patch.setattr(history_tree, "CHUNK_LEAVES", CHUNK)
        patch.setattr("ledger.storage.segments.SEGMENT_BYTES", 2_000)
        cluster = governed(23)
        store = LevelStore(tmp_path_factory.mktemp("joined") / "data")
        net = Net({b"alfa" * 5: cluster.peers[0].store}, store=store)
        net.connect()
        assert net.run()
        catch_up(cluster.add(store), cluster.peers[0], now_ms=cluster.now_ms)
        govern(cluster, slots=60)
        joined = read_joined_snapshot(store)
        assert joined is not None
        yield cluster, store, joined.height
        store.close()


def test_joined_node_proves_history_from_its_snapshot_onwards(grown: tuple[Cluster, LevelStore, int]) -> None:
    cluster, store, joined = grown
    size = cluster.peers[0].engine.final.height
    ids = [CHAIN_ID, *(read_final_id(cluster.peers[0].store, height) or b"" for height in range(1, size))]
    leaves = [merkle.leaf_hash(block_id) for block_id in ids]
    tree = HistoryTree(store, CHAIN_ID)
    # A light client begins with genesis, whatever the node has seen.
    for height in (0, joined, joined + 1, size - 1):
        assert tree.path(height, size) == merkle.inclusion_proof(leaves, height)
    assert tree.consistency(joined + 1, size) == consistency_of(leaves, joined + 1)
    with pytest.raises(ArchiveUnavailable, match=f"joined from a snapshot at block {joined} and does not have"):
        tree.path(3, size)
    # The roots that came with the snapshot are as good as those that a node gathers.
    assert HistoryTree(store, CHAIN_ID).count_missing_roots(joined) == 0


def is_whole(store: Store, height: int) -> bool:
    """Tell whether a block and all its transactions can be read."""
    block = read_block(store, read_final_id(store, height) or b"")
    return block is not None and all(store.body(item.tx_id) for item in block.body)


async def test_joined_node_archives_full_files_and_keeps_the_blocks_before_them(
    grown: tuple[Cluster, LevelStore, int], tmp_path: Path
) -> None:
    cluster, store, joined = grown

    async def at_once(work) -> None:
        work()

    place = open_storage(str(tmp_path / "archive"))
    later_ms = GENESIS_MS + 86_400_000
    settings = {"keep_ms": 1, "work": tmp_path, "write": at_once, "now_ms": lambda: later_ms, "heights": HEIGHTS}
    keeper = BlockArchiver(store, GENESIS, place, pause_ratio=0.0, **settings)
    assert keeper.status().from_height == joined + 1
    while await keeper.archive_next_file():
        pass
    first = -(-(joined + 1) // HEIGHTS)
    files = sorted(path.name for path in (tmp_path / "archive").iterdir())
    assert files[0] == archive_name(span_of_file(CHAIN_ID, first, heights=HEIGHTS))
    assert len(files) > 3
    use = archive_status(keeper, store)
    assert use is not None
    assert use.from_height > first * HEIGHTS
    with_archive = StoreWithArchive(store, CHAIN_ID, place, heights=HEIGHTS)
    assert joined + 1 < first * HEIGHTS
    assert all(is_whole(store, height) for height in range(joined + 1, first * HEIGHTS))
    assert not is_whole(store, first * HEIGHTS)
    heights = range(joined + 1, cluster.peers[0].engine.final.height)
    # An archive is read beside the event loop.
    assert await asyncio.to_thread(lambda: all(is_whole(with_archive, height) for height in heights))
