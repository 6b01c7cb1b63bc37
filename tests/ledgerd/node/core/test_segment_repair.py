"""A damaged file of transactions is replaced by what peers have; nobody can slip in anything else."""

import asyncio
import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from ledger.codec import decode, encode
from ledger.errors import StoreDamaged, StoreError
from ledger.genesis import Genesis
from ledger.storage.leveldb import LevelStore
from ledger.storage.segments import REPAIR
from ledger.storage.store import WriteBatch
from ledger.transaction import Transaction, tx_id_of
from ledgerd.base.runtime.scrubber import describe_damage
from ledgerd.node.core.peer_fetcher import FetchPeer, PeerFetcher
from ledgerd.node.core.segment_repair import SegmentRepair
from p2p.limits import TRANSACTIONS_MAX
from p2p.messages import GetTransactions, Message, MissingType, NotFound, Transactions
from tests.ledgerd.audit.chains import GENESIS_MS, Cluster, make_genesis, make_raw

COUNT = 150


@pytest.fixture(scope="module")
def genesis() -> Genesis:
    return make_genesis()


@pytest.fixture(scope="module")
def bodies(genesis: Genesis) -> dict[bytes, bytes]:
    raws = [make_raw(genesis, [number], now_ms=GENESIS_MS) for number in range(COUNT)]
    return {tx_id_of(decode(raw, Transaction).envelope): raw for raw in raws}


@pytest.fixture
def store(tmp_path: Path, bodies: dict[bytes, bytes]) -> Iterator[LevelStore]:
    store = LevelStore(tmp_path / "data")
    for body in bodies.items():
        store.write(WriteBatch(bodies=[body]))
    yield store
    store.close()


def damage(path: Path, *parts: int) -> None:
    """Change a bit in some eighths of the file."""
    fd = os.open(path, os.O_RDWR)
    for part in parts:
        offset = path.stat().st_size * part // 8
        os.pwrite(fd, bytes([os.pread(fd, 1, offset)[0] ^ 0x10]), offset)
    os.close(fd)


def found(store: LevelStore) -> None:
    """Read everything, as the node does all the time."""
    for _ in store.verify_checksums():
        pass


@dataclass
class Peers:
    """What peers have, by their ids; each answers at once, as real ones do."""

    have: dict[bytes, dict[bytes, bytes]]
    fetcher: PeerFetcher | None = None
    asked: list[bytes] = field(default_factory=list)
    waste: list[bytes] = field(default_factory=list)
    silent: set[bytes] = field(default_factory=set)

    def send(self, peer_id: bytes, message: Message) -> None:
        assert isinstance(message, GetTransactions)
        assert self.fetcher is not None
        assert len(message.tx_ids) <= TRANSACTIONS_MAX
        self.asked.append(peer_id)
        if peer_id in self.silent:
            return
        has = self.have[peer_id]
        missing = [tx_id for tx_id in message.tx_ids if tx_id not in has]
        if missing:
            self.fetcher.receive(NotFound(MissingType.TRANSACTION, missing), peer_id)
        # Never more than fit a message.
        raws = [has[tx_id] for tx_id in message.tx_ids if tx_id in has][:5]
        if raws:
            self.fetcher.receive(Transactions(raws), peer_id)


def mender(store: LevelStore, genesis: Genesis, peers: Peers) -> SegmentRepair:
    async def at_once(work: Callable[[], None]) -> None:
        work()

    peers.fetcher = PeerFetcher(
        key_of=Cluster(genesis).peers[0].engine.key_entry,
        peers=lambda: [FetchPeer(peer_id, range(0)) for peer_id in peers.have],
        reject=lambda *_: None,
        send=peers.send,
        answer_s=0.01,
        clock=lambda: 0.0,
    )
    return SegmentRepair(store, peers.fetcher, write=at_once, is_needed=lambda tx_id: tx_id not in peers.waste)


async def test_a_damaged_file_is_replaced(
    store: LevelStore, genesis: Genesis, bodies: dict[bytes, bytes], tmp_path: Path
) -> None:
    """Each peer has a part of it."""
    path = tmp_path / "data" / "segments" / "00000000.seg"
    damage(path, 0, 3, 5)
    found(store)
    assert store.damage is not None
    ids = [*bodies]
    halves = ({tx_id: bodies[tx_id] for tx_id in ids[start::2]} for start in range(2))
    peers = Peers({b"nothing": {}, **{b"%d" % number: half for number, half in enumerate(halves)}})
    assert await mender(store, genesis, peers).repair(0) == 3
    assert {tx_id: store.body(tx_id) for tx_id in bodies} == bodies
    assert (store.damage, store.damaged_files, path.exists()) == (None, {}, False)
    found(store)
    assert store.damage is None
    store.close()
    again = LevelStore(tmp_path / "data")
    assert {tx_id: again.body(tx_id) for tx_id in bodies} == bodies
    again.close()


async def test_completely_lost_segment_is_restored_from_a_peer(
    store: LevelStore, genesis: Genesis, bodies: dict[bytes, bytes], tmp_path: Path
) -> None:
    path = tmp_path / "data" / "segments" / "00000000.seg"
    path.write_bytes(bytes(path.stat().st_size))
    found(store)
    assert await mender(store, genesis, Peers({b"a": bodies})).repair(0) == COUNT
    assert {tx_id: store.body(tx_id) for tx_id in bodies} == bodies


async def test_segment_that_no_peer_has_is_left_unchanged(
    store: LevelStore, genesis: Genesis, bodies: dict[bytes, bytes], tmp_path: Path
) -> None:
    """The file may be read again elsewhere, and a peer may come that has it."""
    path = tmp_path / "data" / "segments" / "00000000.seg"
    damage(path, 4)
    found(store)
    with pytest.raises(StoreError, match="no peer has a copy of the damaged transactions"):
        await mender(store, genesis, Peers({b"nothing": {}})).repair(0)
    assert store.damage is not None
    readable = 0
    for tx_id, raw in bodies.items():
        try:
            readable += store.body(tx_id) == raw
        except StoreDamaged:
            continue
    assert readable == COUNT - 1
    assert await mender(store, genesis, Peers({b"a": bodies})).repair(0) == 1
    assert store.damage is None


async def test_unavailable_transaction_does_not_block_the_repair_of_others(
    store: LevelStore, genesis: Genesis, bodies: dict[bytes, bytes], tmp_path: Path
) -> None:
    """It is among those that are asked for first."""
    path = tmp_path / "data" / "segments" / "00000000.seg"
    path.write_bytes(bytes(path.stat().st_size))
    found(store)
    gone = min(bodies)
    others = {tx_id: raw for tx_id, raw in bodies.items() if tx_id != gone}
    with pytest.raises(StoreError, match="1 missing"):
        await mender(store, genesis, Peers({b"a": others})).repair(0)
    assert {tx_id: store.body(tx_id) for tx_id in others} == others
    with pytest.raises(StoreDamaged):
        store.body(gone)


async def test_unneeded_transaction_that_no_peer_has_is_dropped(
    store: LevelStore, genesis: Genesis, bodies: dict[bytes, bytes], tmp_path: Path
) -> None:
    """As one that expired here and was never on the chain."""
    damage(tmp_path / "data" / "segments" / "00000000.seg", 4)
    found(store)
    assert await mender(store, genesis, Peers({b"nothing": {}}, waste=[*bodies])).repair(0) == 0
    assert store.damage is None
    assert sum(store.has_body(tx_id) for tx_id in bodies) == COUNT - 1


async def test_forged_repair_data_is_ignored(
    store: LevelStore, genesis: Genesis, bodies: dict[bytes, bytes], tmp_path: Path
) -> None:
    """Another signature, other items, another transaction, bytes that are none: the next peer is asked."""
    damage(tmp_path / "data" / "segments" / "00000000.seg", 4)
    found(store)
    other = next(iter(bodies.values()))

    def forged(change: Callable[[Transaction], Transaction]) -> dict[bytes, bytes]:
        return {tx_id: encode(change(decode(raw, Transaction))) for tx_id, raw in bodies.items()}

    lies = [
        forged(lambda tx: Transaction(tx.envelope, bytes(64), tx.items)),
        forged(lambda tx: Transaction(tx.envelope, tx.signature, [*tx.items, b"more"])),
        forged(lambda tx: Transaction(tx.envelope, tx.signature, [b"else" for _ in tx.items])),
        dict.fromkeys(bodies, other),
        dict.fromkeys(bodies, b"\xc1"),
    ]
    peers = Peers({b"%d" % number: lie for number, lie in enumerate(lies)} | {b"honest": bodies})
    await mender(store, genesis, peers).repair(0)
    assert peers.asked[-1] == b"honest"
    assert len(peers.asked) == len(lies) + 1
    assert {tx_id: store.body(tx_id) for tx_id in bodies} == bodies


async def test_unrequested_data_is_left_to_other_handlers(
    store: LevelStore, genesis: Genesis, bodies: dict[bytes, bytes]
) -> None:
    peers = Peers({b"peer": bodies}, silent={b"peer"})
    mender(store, genesis, peers)
    fetcher = peers.fetcher
    assert fetcher is not None
    tx_id, raw = next(iter(bodies.items()))
    assert not fetcher.receive(Transactions([raw]), b"peer")
    fetching = asyncio.create_task(fetcher.fetch_and_save_transactions([tx_id], lambda _: asyncio.sleep(0)))
    await asyncio.sleep(0)
    assert not fetcher.receive(Transactions([*bodies.values()][:2]), b"peer")
    assert not fetcher.receive(Transactions([raw]), b"another")
    assert fetcher.receive(Transactions([raw]), b"peer")
    assert await fetching == []


async def test_a_silent_peer_is_waited_for_only_once(
    store: LevelStore, genesis: Genesis, bodies: dict[bytes, bytes], tmp_path: Path
) -> None:
    path = tmp_path / "data" / "segments" / "00000000.seg"
    path.write_bytes(bytes(path.stat().st_size))
    found(store)
    peers = Peers({b"silent": bodies, b"a": bodies}, silent={b"silent"})
    assert await mender(store, genesis, peers).repair(0) == COUNT
    assert peers.asked.count(b"silent") == 1


async def test_a_crash_on_the_way_loses_nothing(
    store: LevelStore, genesis: Genesis, bodies: dict[bytes, bytes], tmp_path: Path
) -> None:
    """Before each write: after the next start the damage is found again, and mended."""
    damage(tmp_path / "data" / "segments" / "00000000.seg", 1, 2)
    found(store)
    made, done = mender(store, genesis, Peers({b"a": bodies})), 0
    while True:
        writes = 0

        async def write(work: Callable[[], None], until: int = done) -> None:
            nonlocal writes
            if writes == until:
                raise StoreError("power is gone")
            writes += 1
            work()

        made._write = write
        try:
            await made.repair(0)
        except StoreError:
            assert 0 in store.damaged_files
        else:
            break
        done += 1
    assert done > 2
    assert {tx_id: store.body(tx_id) for tx_id in bodies} == bodies


def test_damage_message_mentions_repair_from_peers_first() -> None:
    damage = StoreDamaged("LevelDB detected corruption", where="db", actual="bad block", hint=REPAIR)
    assert damage.sentence().startswith("db: LevelDB detected corruption (found bad block). Restore the data directory")
    said = describe_damage(damage)
    assert said.startswith(
        "db: LevelDB detected corruption (found bad block). A running node fetches the damaged data from its peers"
    )
