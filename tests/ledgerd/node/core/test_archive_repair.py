"""Archive files that hold the only copy of old blocks: damage is found, and mended from what is left and from peers."""

import shutil
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from consensus.rows import DroppedBlocksRow, read_block, read_dropped_blocks, read_final_id
from ledger.block import BodyItem
from ledger.errors import StoreDamaged, StoreError
from ledger.genesis import Genesis, chain_id_of
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import VerifiedPortion
from ledgerd.audit.archive.storage import ArchiveStorage, open_storage
from ledgerd.node.core.archive_repair import ArchiveRepair
from ledgerd.node.core.block_archiver import BlockArchiver
from ledgerd.node.core.peer_fetcher import FetchPeer, PeerFetcher
from p2p.messages import BlockBody, Bodies, GetBodies, GetTransactions, Message, MissingType, NotFound, Transactions
from tests.ledgerd.audit.archive.archive_kit import HEIGHTS, opened
from tests.ledgerd.audit.chains import GENESIS_MS, Cluster, fill, make_genesis

FLOOR = 12
PEER = FetchPeer(b"peer", range(1, 100))
SECOND = "000000000004-000000000007.archive"


@dataclass
class Peer:
    """A node that has every block, or some of its transactions, or lies about them."""

    store: LevelStore
    fetcher: PeerFetcher | None = None
    lacks: set[bytes] = field(default_factory=set)
    asked: list[type] = field(default_factory=list)
    is_liar: bool = False

    def send(self, _peer_id: bytes, message: Message) -> None:
        assert self.fetcher is not None
        self.asked.append(type(message))
        if isinstance(message, GetBodies):
            # No more than fit a message.
            blocks = [(block_id, read_block(self.store, block_id)) for block_id in message.block_ids[:3]]
            lie = [BodyItem(bytes(32), b"")]
            self.fetcher.receive(
                Bodies([BlockBody(one, lie if self.is_liar else block.body) for one, block in blocks if block]),
                PEER.peer_id,
            )
        elif isinstance(message, GetTransactions):
            found = [self.store.body(tx_id) or b"" for tx_id in message.tx_ids if tx_id not in self.lacks]
            self.fetcher.receive(
                NotFound(MissingType.TRANSACTION, [one for one in message.tx_ids if one in self.lacks]), PEER.peer_id
            )
            if found:
                self.fetcher.receive(Transactions(found), PEER.peer_id)


@dataclass
class Place:
    """A node that has dropped what it archived, and a peer that has not."""

    store: LevelStore
    archive: ArchiveStorage
    folder: Path
    files: ArchiveRepair
    keeper: BlockArchiver
    peer: Peer


@pytest.fixture(scope="module")
def genesis() -> Genesis:
    return make_genesis()


@pytest.fixture(scope="module")
def filled(genesis: Genesis, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Two data directories of one chain. Not to be changed."""
    path = tmp_path_factory.mktemp("upkeep")
    cluster = Cluster(genesis, [LevelStore(path / str(number)) for number in range(4)])
    fill(cluster)
    for peer in cluster.peers:
        peer.store.close()
    return path


@pytest.fixture
async def place(filled: Path, genesis: Genesis, tmp_path: Path) -> Iterator[Place]:
    shutil.copytree(filled / "0", tmp_path / "data")
    shutil.copytree(filled / "1", tmp_path / "peer")
    store, peer = LevelStore(tmp_path / "data"), Peer(LevelStore(tmp_path / "peer"))
    archive = open_storage(str(tmp_path / "archive"))

    async def write(work) -> None:
        work()

    key_of = Cluster(genesis).peers[0].engine.key_entry
    peer.fetcher = PeerFetcher(
        key_of=key_of, peers=lambda: [PEER], send=peer.send, reject=lambda *_: None, answer_s=0.01
    )
    files = ArchiveRepair(store, chain_id_of(genesis), archive, peer.fetcher, write=write, heights=HEIGHTS)
    keeper = BlockArchiver(
        store,
        genesis,
        archive,
        keep_ms=1,
        work=tmp_path,
        write=write,
        now_ms=lambda: GENESIS_MS + 86_400_000,
        heights=HEIGHTS,
        pause_ratio=0,
        files=files,
    )
    while await keeper.archive_next_file():
        pass
    assert read_dropped_blocks(store).floor == FLOOR
    yield Place(store, archive, tmp_path / "archive", files, keeper, peer)
    store.close()
    peer.store.close()


def spoil(path: Path, how: str) -> None:
    data = path.read_bytes()
    middle = len(data) // 2
    altered = {
        "altered": data[:middle] + bytes([data[middle] ^ 1]) + data[middle + 1 :],
        "cut": data[:-50],
        "empty": b"",
    }
    if how == "missing":
        path.unlink()
    else:
        path.write_bytes(altered[how])


def damages(portions: Iterator[VerifiedPortion]) -> list[StoreDamaged]:
    return [portion.damage for portion in portions if portion.damage is not None]


async def test_intact_files_are_checked_in_full_without_findings(place: Place) -> None:
    portions = list(place.files.check_files())
    assert damages(iter(portions)) == []
    sizes = sum(path.stat().st_size for path in place.folder.iterdir())
    assert 0.8 * sizes < sum(portion.size for portion in portions) < sizes
    assert (
        list(place.files.check_files((1).to_bytes(8))) == [one for one in portions if one.place >= (1).to_bytes(8)][1:]
    )


@pytest.mark.parametrize("how", ["altered", "cut", "empty", "missing"])
async def test_damaged_file_is_rebuilt(place: Place, how: str) -> None:
    path = place.folder / SECOND
    good = path.read_bytes()
    spoil(path, how)
    (damage,) = damages(place.files.check_files())
    assert str(path) in damage.sentence()
    assert [*place.files.damaged] == [1]
    await place.keeper.repair(1)
    assert path.read_bytes() == good
    assert place.files.damaged == {}
    assert damages(place.files.check_files()) == []
    assert read_dropped_blocks(place.store) == DroppedBlocksRow(FLOOR, FLOOR)
    assert read_block(place.store, read_final_id(place.store, 5) or b"") is None, "it is dropped again"


async def test_intact_parts_of_a_file_are_not_requested(place: Place) -> None:
    """Only what its proof or its end had is gone."""
    spoil(place.folder / SECOND, "missing")
    await place.keeper.repair(1)
    data = (place.folder / SECOND).read_bytes()
    place.peer.asked.clear()
    at = opened(data)._read_index()[0].proof + 60
    (place.folder / SECOND).write_bytes(data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :])
    assert len(damages(place.files.check_files())) == 1
    await place.keeper.repair(1)
    assert place.peer.asked == []
    assert (place.folder / SECOND).read_bytes() == data


async def test_data_that_no_peer_has_is_named_and_nothing_is_left_behind(place: Place) -> None:
    block = read_block(place.peer.store, read_final_id(place.peer.store, 6) or b"")
    assert block is not None
    place.peer.lacks = {item.tx_id for item in block.body}
    spoil(place.folder / SECOND, "missing")
    assert len(damages(place.files.check_files())) == 1
    with pytest.raises(StoreError, match="a transaction in the damaged archive file is not available"):
        await place.keeper.repair(1)
    assert [*place.files.damaged] == [1]
    assert read_dropped_blocks(place.store) == DroppedBlocksRow(FLOOR, FLOOR)
    assert not any(place.store.has_body(item.tx_id) for item in block.body)
    assert place.archive.names() == [f"{0:011d}1-{3:012d}.archive", f"{8:012d}-{11:012d}.archive"]


async def test_forged_data_is_not_stored(place: Place) -> None:
    place.peer.is_liar = True
    spoil(place.folder / SECOND, "missing")
    with pytest.raises(StoreError, match="a block in the damaged archive file is not available"):
        await place.keeper.repair(1)
    assert not (place.folder / SECOND).exists()


async def test_file_restored_by_the_operator_is_not_repaired_again(place: Place) -> None:
    data = (place.folder / SECOND).read_bytes()
    spoil(place.folder / SECOND, "cut")
    list(place.files.check_files())
    (place.folder / SECOND).write_bytes(data)
    await place.keeper.repair(1)
    assert (place.peer.asked, place.files.damaged) == ([], {})


async def test_incomplete_storage_listing_is_not_reported_as_damage(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each file is asked for by its name."""
    half = place.archive.names()[:1]
    monkeypatch.setattr(place.archive, "names", lambda: half)
    assert damages(place.files.check_files()) == []
    assert place.files.damaged == {}


async def test_unmounted_disk_is_not_reported_as_damage(place: Place) -> None:
    """Nobody fetches a year of blocks into an empty folder."""
    for path in place.folder.iterdir():
        path.unlink()
    with pytest.raises(StoreError, match="Check that the archive's disk is mounted") as caught:
        list(place.files.check_files())
    assert not isinstance(caught.value, StoreDamaged)
    assert place.files.damaged == {}


class PowerCut(StoreError):
    """The machine stops at this write."""


async def test_crash_during_repair_loses_nothing(place: Place) -> None:
    """Before each write: what came back meanwhile goes again, and the next attempt finishes it."""
    good = (place.folder / SECOND).read_bytes()
    keeper, done = place.keeper, 0
    real = keeper._write
    while True:
        writes = 0

        async def write(work, until: int = done) -> None:
            nonlocal writes
            if writes >= until:
                raise PowerCut("power is gone")
            writes += 1
            work()

        spoil(place.folder / SECOND, "cut")
        keeper._write = place.files._write = write
        try:
            await keeper.repair(1)
        except PowerCut:
            keeper._write = place.files._write = real
            while await keeper.archive_next_file():
                pass
            assert read_dropped_blocks(place.store) == DroppedBlocksRow(FLOOR, FLOOR)
            assert read_block(place.store, read_final_id(place.store, 5) or b"") is None
        else:
            break
        done += 1
    assert done > 4
    assert (place.folder / SECOND).read_bytes() == good
