"""Old blocks are archived and dropped: the disk gets smaller, nothing final is lost, whatever happens on the way."""

import asyncio
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import fsspec
import pytest
from msgspec import structs
from typer.testing import CliRunner

from consensus.rows import read_block, read_dropped_blocks, read_final_id, read_final_point
from ledger.codec import decode
from ledger.errors import ArchiveUnavailable, LedgerError, StoreError, StoreFull
from ledger.genesis import Genesis, chain_id_of, genesis_to_json
from ledger.state.transition import block_time_ms
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import KeySpace, MemoryStore, Store, WriteBatch
from ledger.transaction import Transaction, tx_id_of
from ledgerd.audit.archive.archive_file import ARCHIVE_VERSION, MAGIC
from ledgerd.audit.archive.storage import ArchiveStorage, open_storage
from ledgerd.audit.chain.export import export_chain
from ledgerd.audit.chain.report import AuditReport
from ledgerd.audit.chain.source import DirectorySource
from ledgerd.audit.chain.verify import verify_chain
from ledgerd.audit.receipts.receipt import make_receipt, verify_receipt
from ledgerd.cli.verify import verify
from ledgerd.node.core.block_archiver import BlockArchiver
from ledgerd.node.core.store_with_archive import StoreWithArchive
from tests.ledgerd.audit.archive.archive_kit import HEIGHTS, Pieces, archive_of
from tests.ledgerd.audit.chains import GENESIS_MS, Cluster, fill, make_genesis, make_raw

FINAL_HEIGHT = 14
FLOOR = 12
"""Of files with four heights each, three are full."""
LATER_MS = GENESIS_MS + 86_400_000


@pytest.fixture(scope="module")
def genesis() -> Genesis:
    return make_genesis()


@pytest.fixture(scope="module")
def filled(genesis: Genesis, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A data directory whose bodies lie in files of a few each. Not to be changed."""
    path = tmp_path_factory.mktemp("kept") / "data"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("ledger.storage.segments.SEGMENT_BYTES", 2_000)
        store = LevelStore(path)
        cluster = Cluster(genesis, [store, *(LevelStore(path.parent / str(n)) for n in range(3))])
        fill(cluster)
        for peer in cluster.peers:
            peer.store.close()
    return path


@pytest.fixture
def store(filled: Path, tmp_path: Path) -> Iterator[LevelStore]:
    shutil.copytree(filled, tmp_path / "data")
    store = LevelStore(tmp_path / "data")
    yield store
    store.close()


@pytest.fixture
def place(tmp_path: Path) -> ArchiveStorage:
    return open_storage(str(tmp_path / "archive"))


async def at_once(work: Callable[[], None]) -> None:
    work()


def keeper(store: Store, genesis: Genesis, place: ArchiveStorage, work: Path, **options: Any) -> BlockArchiver:
    settings = {
        "keep_ms": 1,
        "write": at_once,
        "now_ms": lambda: LATER_MS,
        "heights": HEIGHTS,
        "pause_ratio": 0.0,
    }
    return BlockArchiver(store, genesis, place, work=work, **{**settings, **options})


async def all_steps(kept: BlockArchiver) -> int:
    """Do what is to be done; return how many files that were."""
    steps = 0
    while await kept.archive_next_file():
        steps += 1
    return steps


def tx_ids(genesis: Genesis, store: Store) -> list[tuple[int, bytes]]:
    """Return the transactions of the chain with their heights."""
    found = []
    for height in range(1, FINAL_HEIGHT + 1):
        block = read_block(store, read_final_id(store, height) or b"")
        assert block is not None
        found += [(height, item.tx_id) for item in block.body]
    return found


def segment_bytes(store: LevelStore) -> int:
    return sum(path.stat().st_size for path in (store._path / "segments").iterdir())


async def test_archived_blocks_leave_the_store_and_remain_readable(
    store: LevelStore, genesis: Genesis, place: ArchiveStorage, tmp_path: Path
) -> None:
    transactions = tx_ids(genesis, store)
    before, export = segment_bytes(store), b"".join(export_chain(store, genesis))
    kept = keeper(store, genesis, place, tmp_path)
    assert await all_steps(kept) == 3
    assert place.names() == [
        "000000000001-000000000003.archive",
        "000000000004-000000000007.archive",
        "000000000008-000000000011.archive",
    ]
    assert read_dropped_blocks(store).floor == FLOOR
    assert segment_bytes(store) < before / 2
    assert [height for height, tx_id in transactions if store.has_body(tx_id)] == [
        height for height, _ in transactions if height >= FLOOR
    ]
    whole = StoreWithArchive(store, chain_id_of(genesis), place, heights=HEIGHTS)

    def read_all() -> None:
        assert b"".join(export_chain(whole, genesis)) == export
        for height, tx_id in transactions:
            assert verify_receipt(make_receipt(whole, genesis, tx_id, 0), genesis).height == height

    await asyncio.to_thread(read_all)


async def test_audit_of_a_data_directory_includes_its_archive(
    store: LevelStore, genesis: Genesis, place: ArchiveStorage, tmp_path: Path
) -> None:
    await all_steps(keeper(store, genesis, place, tmp_path))
    store.close()

    def with_archive(kept: Store, chain_id: bytes, _path: Path) -> Store:
        return StoreWithArchive(kept, chain_id, place, heights=HEIGHTS)

    def audit(jobs: int) -> str:
        with closing(DirectorySource(tmp_path / "data", with_archive=with_archive)) as source:
            return verify_chain(source, genesis, jobs=jobs).sentence()

    for jobs in (1, 2):
        assert (await asyncio.to_thread(audit, jobs)).startswith(f"OK: {FINAL_HEIGHT} blocks")
    # Without it nothing is said of the chain, good or bad.
    options = ["chain", str(tmp_path / "data"), "--genesis", str(tmp_path / "genesis.json")]
    (tmp_path / "genesis.json").write_bytes(genesis_to_json(genesis))
    for more, where in ([], tmp_path / "data/archive"), (["--archive", str(tmp_path / "else")], tmp_path / "else"):
        done = await asyncio.to_thread(CliRunner().invoke, verify.app, [*options, *more])
        assert isinstance(done.exception, ArchiveUnavailable)
        assert done.exception.where.startswith(str(where))


async def test_audit_tells_a_stray_row_from_the_rows_of_archived_blocks(
    store: LevelStore, genesis: Genesis, place: ArchiveStorage, tmp_path: Path
) -> None:
    await all_steps(keeper(store, genesis, place, tmp_path))
    stranger = b"\xff" * 32
    store.write(WriteBatch([(KeySpace.LOCATION.value + stranger, (2).to_bytes(8))]))
    store.close()

    def with_archive(kept: Store, chain_id: bytes, _path: Path) -> Store:
        return StoreWithArchive(kept, chain_id, place, heights=HEIGHTS)

    def audit() -> AuditReport:
        with closing(DirectorySource(tmp_path / "data", with_archive=with_archive)) as source:
            return verify_chain(source, genesis)

    found = (await asyncio.to_thread(audit)).first_difference
    assert found is not None
    assert found.field == f"location_row[{stranger.hex()}]"


async def test_the_event_loop_never_waits_for_an_archive(
    store: LevelStore, genesis: Genesis, place: ArchiveStorage, tmp_path: Path
) -> None:
    height, tx_id = tx_ids(genesis, store)[0]
    await all_steps(keeper(store, genesis, place, tmp_path))
    whole = StoreWithArchive(store, chain_id_of(genesis), place, heights=HEIGHTS)
    with pytest.raises(ArchiveUnavailable) as caught:
        whole.body(tx_id)
    assert caught.value.height == height
    await asyncio.to_thread(whole.load, height)
    assert whole.body(tx_id)


async def test_archive_cache_is_limited_by_size(
    store: LevelStore, genesis: Genesis, place: ArchiveStorage, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Some that were read last stay at hand, up to a size; the last one does whatever its size."""
    await all_steps(keeper(store, genesis, place, tmp_path))
    blocks = [read_final_id(store, height) or b"" for height in (1, 4, 8)]

    def at_hand(held_bytes: int) -> list[bool]:
        monkeypatch.setattr("ledgerd.node.core.store_with_archive.CACHED_BYTES", held_bytes)
        whole = StoreWithArchive(store, chain_id_of(genesis), place, heights=HEIGHTS)
        for height in (1, 4, 8):
            whole.load(height)
        return [whole.height_to_load(block_id, is_block=True) is None for block_id in blocks]

    assert await asyncio.to_thread(at_hand, 1 << 20) == [True, True, True]
    assert await asyncio.to_thread(at_hand, 0) == [False, False, True]


async def test_unavailable_archive_error_names_the_file(
    store: LevelStore, genesis: Genesis, place: ArchiveStorage, tmp_path: Path
) -> None:
    _, tx_id = tx_ids(genesis, store)[0]
    await all_steps(keeper(store, genesis, place, tmp_path))
    shutil.rmtree(tmp_path / "archive")
    for where, whole in (
        (f"{tmp_path}/archive/", StoreWithArchive(store, chain_id_of(genesis), place, heights=HEIGHTS)),
        ("", StoreWithArchive(store, chain_id_of(genesis), None, heights=HEIGHTS)),
    ):
        with pytest.raises(ArchiveUnavailable) as caught:
            await asyncio.to_thread(whole.body, tx_id)
        assert caught.value.where == f"{where}000000000001-000000000003.archive"
        assert caught.value.height is None


async def test_nothing_goes_where_the_archive_is_not_mounted(
    store: LevelStore, genesis: Genesis, place: ArchiveStorage, tmp_path: Path
) -> None:
    """Its folder is there then, and empty. What were written into it would vanish behind the disk that comes back."""
    assert await keeper(store, genesis, place, tmp_path).archive_next_file()
    floor = read_dropped_blocks(store).floor
    (tmp_path / "archive").rename(tmp_path / "the disk")
    (tmp_path / "archive").mkdir()
    with pytest.raises(LedgerError, match="the archive contains no files"):
        await keeper(store, genesis, place, tmp_path).archive_next_file()
    assert (read_dropped_blocks(store).floor, place.names()) == (floor, [])
    # It is told as soon as it is so, not only once something is old enough to go there.
    with pytest.raises(LedgerError, match="the archive contains no files"):
        await keeper(store, genesis, place, tmp_path, keep_ms=None).archive_next_file()
    (tmp_path / "archive").rmdir()
    (tmp_path / "the disk").rename(tmp_path / "archive")
    assert await all_steps(keeper(store, genesis, place, tmp_path)) == 2


async def test_recent_blocks_are_not_archived(
    store: LevelStore, genesis: Genesis, place: ArchiveStorage, tmp_path: Path
) -> None:
    """The last block of the second file is seven seconds old, the third file's eleven."""
    now_ms = GENESIS_MS + 8_500
    assert await all_steps(keeper(store, genesis, place, tmp_path, now_ms=lambda: now_ms)) == 2
    assert read_dropped_blocks(store).floor == 8


async def test_clock_that_is_ahead_of_the_final_block_archives_nothing_early(
    store: LevelStore, genesis: Genesis, place: ArchiveStorage, tmp_path: Path
) -> None:
    """The chain is seconds old, the retention is an hour, and the clock is a day ahead."""
    assert await all_steps(keeper(store, genesis, place, tmp_path, keep_ms=3_600_000)) == 0


async def test_transaction_is_unneeded_only_if_expired_at_the_final_block(
    store: LevelStore, genesis: Genesis, place: ArchiveStorage, tmp_path: Path
) -> None:
    """A node that catches up stores blocks of long ago before they are final: by its clock all in them has expired."""
    point = read_final_point(store)
    assert point is not None
    final_ms = block_time_ms(genesis, point.slot_after - 1)
    lives = {}
    for number, expires_ms in enumerate((final_ms, final_ms + 1)):
        raw = make_raw(genesis, [5_000 + number], now_ms=GENESIS_MS, lifetime_ms=expires_ms - GENESIS_MS)
        tx_id = tx_id_of(decode(raw, Transaction).envelope)
        store.write(WriteBatch(bodies=[(tx_id, raw)]))
        lives[tx_id] = expires_ms > final_ms
    kept = keeper(store, genesis, place, tmp_path)
    assert {tx_id: not kept._is_unneeded(tx_id) for tx_id in lives} == lives


async def test_engine_still_knows_archived_transactions_and_records(
    store: LevelStore, genesis: Genesis, place: ArchiveStorage, tmp_path: Path
) -> None:
    """Nothing that consensus needs was dropped: records of old count as counted, and new blocks are sealed."""
    transactions = tx_ids(genesis, store)
    await all_steps(keeper(store, genesis, place, tmp_path))
    engine = Cluster(genesis, [store, *(MemoryStore() for _ in range(3))]).peers[0].engine
    assert engine.final.height == FINAL_HEIGHT
    assert all(engine.has_transaction(tx_id) for _, tx_id in transactions)
    assert {engine.final_height(tx_id) for _, tx_id in transactions} == {height for height, _ in transactions}
    block_id = engine.block_id_at(1)
    assert block_id is not None
    assert engine.block(block_id) is None, "peers are told that it is not here"
    repeated = engine.check_transaction(make_raw(genesis, range(7), now_ms=GENESIS_MS, lifetime_ms=1_000_000))
    engine.add_transaction(repeated)
    engine.handle_timer(now_ms=GENESIS_MS + 40_000)
    engine.take_ready()
    assert engine.unfinal_height(repeated.tx_id) is None


def away(*_arguments: Any, **_options: Any) -> Any:
    raise OSError("no route to the store")


def full(*_arguments: Any, **_options: Any) -> Any:
    raise OSError(28, "No space left on device")


def keep_half(store: Any, source: str, target: str, **_options: Any) -> None:
    data = Path(source).read_bytes()
    store.pipe_file(target, data[: len(data) // 2])


@pytest.mark.parametrize(
    ("method", "fault", "told"),
    [
        ("exists", away, "no route to the store"),
        ("put_file", full, "No space left on device"),
        ("put_file", keep_half, "differs from the data written"),
        ("mv", away, "no route to the store"),
        ("open", away, "no route to the store"),
    ],
)
async def test_nothing_is_dropped_while_the_archive_fails(
    store: LevelStore,
    genesis: Genesis,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    method: str,
    fault: Any,
    told: str,
) -> None:
    place = open_storage(f"memory://{tmp_path.name}")
    with monkeypatch.context() as patch:
        patch.setattr(fsspec.get_filesystem_class("memory"), method, fault)
        with pytest.raises(LedgerError, match=told):
            await keeper(store, genesis, place, tmp_path).archive_next_file()
    assert read_dropped_blocks(store).floor == 0
    assert all(store.has_body(tx_id) for _, tx_id in tx_ids(genesis, store))
    # Once it answers, all goes on, over whatever the fault left.
    assert await all_steps(keeper(store, genesis, place, tmp_path)) == 3


@pytest.mark.parametrize("fault", ["", "cut", "altered"])
async def test_existing_archive_file_is_kept_if_intact_and_rewritten_if_not(
    store: LevelStore, genesis: Genesis, place: ArchiveStorage, tmp_path: Path, fault: str
) -> None:
    """As ledgerctl archive may have made it; or a disk spoiled it since."""
    path = tmp_path / "archive" / "000000000001-000000000003.archive"
    path.parent.mkdir()
    good = archive_of(store, genesis, 0)
    path.write_bytes({"": good, "cut": good[:-50], "altered": good.replace(good[300:310], bytes(10), 1)}[fault])
    before = path.stat().st_mtime_ns
    await keeper(store, genesis, place, tmp_path).archive_next_file()
    assert path.read_bytes() == good
    assert (path.stat().st_mtime_ns == before) is (not fault)


def of_another_chain(good: bytes) -> bytes:
    pieces = Pieces.of(good)
    return replace(pieces, span=structs.replace(pieces.span, chain_id=bytes(32))).to_file()


def of_a_later_release(good: bytes) -> bytes:
    return good[: len(MAGIC)] + (ARCHIVE_VERSION + 1).to_bytes(2) + good[len(MAGIC) + 2 :]


@pytest.mark.parametrize(
    ("change", "told"),
    [(of_another_chain, "different chain"), (of_a_later_release, "unsupported archive format version")],
)
async def test_archive_file_of_another_chain_or_release_is_never_replaced(
    store: LevelStore,
    genesis: Genesis,
    place: ArchiveStorage,
    tmp_path: Path,
    change: Callable[[bytes], bytes],
    told: str,
) -> None:
    """It has the same name, and its blocks may be nowhere else by now."""
    path = tmp_path / "archive" / "000000000001-000000000003.archive"
    path.parent.mkdir()
    path.write_bytes(theirs := change(archive_of(store, genesis, 0)))
    with pytest.raises(LedgerError, match=told):
        await keeper(store, genesis, place, tmp_path).archive_next_file()
    assert (path.read_bytes(), read_dropped_blocks(store).floor) == (theirs, 0)


async def test_blocks_can_be_archived_remotely_when_the_disk_is_full(
    store: LevelStore, genesis: Genesis, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Into a store elsewhere: to drop needs none of the room that other writes leave."""
    store._reserve_bytes = 1 << 60
    with pytest.raises(StoreFull):
        store.write(WriteBatch([(b"\x70x", b"")]))
    assert await all_steps(keeper(store, genesis, open_storage(f"memory://{tmp_path.name}/full"), tmp_path)) == 3


class PowerCut(StoreError):
    """The machine stops at this write."""


@pytest.mark.slow
async def test_a_crash_at_each_write_loses_nothing(filled: Path, genesis: Genesis, tmp_path: Path) -> None:
    """Before and behind every write: after the next start all is as if nothing had happened."""
    crashes = 0
    while True:
        home = tmp_path / str(crashes)
        shutil.copytree(filled, home / "data")
        is_done = await _crash_and_go_on(genesis, home, crashes)
        shutil.rmtree(home)
        if is_done:
            break
        crashes += 1
    assert crashes > 6


async def _crash_and_go_on(genesis: Genesis, home: Path, crash_at: int) -> bool:
    """Crash at a moment; return whether all was done before it came."""
    store, place, moments = LevelStore(home / "data"), open_storage(str(home / "archive")), 0
    transactions = tx_ids(genesis, store)

    async def write(work: Callable[[], None]) -> None:
        nonlocal moments
        for moment in (lambda: None, work):
            if moments == crash_at:
                raise PowerCut("power is gone")
            moments += 1
            moment()

    is_done = True
    try:
        await keeper(store, genesis, place, home, write=write).archive_next_file()
    except PowerCut:
        is_done = False
    store.close()
    store = LevelStore(home / "data")
    whole = StoreWithArchive(store, chain_id_of(genesis), place, heights=HEIGHTS)
    for _, tx_id in transactions:
        assert await asyncio.to_thread(whole.body, tx_id) is not None
    await all_steps(keeper(store, genesis, place, home))
    assert read_dropped_blocks(store).floor == read_dropped_blocks(store).swept == FLOOR
    assert segment_bytes(store) < 8_000
    assert min(height for height, tx_id in transactions if store.has_body(tx_id)) == FLOOR
    store.close()
    return is_done
