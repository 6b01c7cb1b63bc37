"""A node that has joined by a snapshot, with peers that answer from the store of a node that began at genesis."""

import asyncio
from collections import Counter
from contextlib import closing

from consensus import snapshot, snapshot_reader
from consensus.rows import read_block, read_final_id, read_header
from ledger.genesis import chain_id_of
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import KeySpace, space_range
from ledgerd.audit.archive.storage import open_storage
from ledgerd.audit.chain.source import DirectorySource
from ledgerd.audit.chain.verify import verify_chain
from ledgerd.audit.proofs import history_tree
from ledgerd.node.core.backfill.backfill import Backfill
from ledgerd.node.core.backfill.goal import set_backfill_goal
from ledgerd.node.core.block_archiver import BlockArchiver
from ledgerd.node.core.peer_fetcher import FetchPeer, PeerFetcher
from ledgerd.node.core.store_with_archive import StoreWithArchive
from p2p.messages import BlockBody, Bodies, GetBodies, GetHeaders, Headers, Transactions
from tests.p2p.snapshot_kit import Net, catch_up

HEIGHTS = 4
"""Blocks in a group, and in an archive file."""
HONEST, OTHER = b"h" * 20, b"o" * 20
SPACES = (KeySpace.HEIGHT, KeySpace.LOCATION, KeySpace.RECORD, KeySpace.STATE)
LISTS = (b"erasure/", b"letter/", b"dispute/")


class Killed(BaseException):
    """The process ends before a write."""


def use_small_groups(monkeypatch):
    monkeypatch.setattr(snapshot_reader, "HISTORY_LEAVES", HEIGHTS)
    monkeypatch.setattr(snapshot, "HISTORY_LEAVES", HEIGHTS)
    monkeypatch.setattr(history_tree, "CHUNK_LEAVES", HEIGHTS)
    monkeypatch.setattr("ledger.storage.segments.SEGMENT_BYTES", 2_000)


def answer_from(store, request):
    """Return a full node's answer."""
    if isinstance(request, GetHeaders):
        heights = range(request.from_height, request.from_height + request.count)
        return Headers([read_header(store, read_final_id(store, height)) for height in heights])
    if isinstance(request, GetBodies):
        return Bodies([BlockBody(block_id, read_block(store, block_id).body) for block_id in request.block_ids])
    return Transactions([store.body(tx_id) for tx_id in request.tx_ids])


async def in_this_thread(work):
    return work()


class JoinedNode:
    """Also the host of its backfill.

    Attributes:
        peers: the heights that each connected peer has.
        alter: changes the answers of the peer OTHER.
        writes_left: the node is killed at the write after so many.
    """

    def __init__(self, cluster, path, *, store=None, archive=None, keep_ms=None):
        self.cluster, self.path, self.full = cluster, path, cluster.peers[0].store
        self.store = store or LevelStore(path)
        net = Net({HONEST: self.full}, store=self.store, genesis=cluster.genesis)
        net.connect()
        assert net.run()
        self.peer = cluster.add(self.store)
        catch_up(self.peer, cluster.peers[0], now_ms=cluster.now_ms)
        set_backfill_goal(self.store, 1)
        self.archive = None if archive is None else open_storage(str(archive))
        self.keep_ms, self.replaced, self.alter, self.writes_left = keep_ms, None, None, None
        self.peers = {HONEST: range(1, 1_000)}
        self.requests, self.rejected, self.first_heights = Counter(), [], []

    def new_backfill(self):
        """Return a backfill as after a start of the node."""

        def send(peer_id, request):
            self.requests[type(request).__name__] += 1
            answer = answer_from(self.full, request)
            answer = self.alter(answer) if peer_id == OTHER and self.alter else answer
            asyncio.get_running_loop().call_soon(fetcher.receive, answer, peer_id)

        fetcher = PeerFetcher(
            key_of=self.peer.engine.key_entry,
            peers=lambda: [FetchPeer(peer_id, heights) for peer_id, heights in self.peers.items()],
            send=send,
            reject=lambda peer_id, _error: self.rejected.append(peer_id),
            run_in_thread=in_this_thread,
        )
        shared = {"write": self.write, "heights": HEIGHTS, "pause_ratio": 0.0, "run_in_thread": in_this_thread}
        genesis, self.archiver = self.cluster.genesis, None
        if self.keep_ms is not None:
            times = {"keep_ms": self.keep_ms, "now_ms": lambda: self.cluster.now_ms}
            self.archiver = BlockArchiver(self.store, genesis, self.archive, work=self.path, **times, **shared)
        sources = {"replaced": self.replaced, "archive": self.archive, "archiver": self.archiver}
        return Backfill(self.store, genesis, self, fetcher, retry_s=0.01, **sources, **shared)

    async def write(self, work):
        if self.writes_left is not None:
            self.writes_left -= 1
            if self.writes_left < 0:
                raise Killed
        work()

    def is_behind(self):
        return False

    def require_room(self):
        pass

    def transactions_added(self, tx_ids):
        self.peer.engine.note_final_before_snapshot(tx_ids)
        self.peer.take()

    def blocks_added(self, first_height):
        self.first_heights.append(first_height)

    def note_records_before_snapshot(self, height):
        self.peer.engine.note_records_before_snapshot(height)
        self.peer.take()

    async def check_equal_to_full_node(self):
        """Assert that the node has the rows, blocks and transactions of one that began at genesis."""
        assert rows_of(self.store) == rows_of(self.full)
        readable = StoreWithArchive(self.store, chain_id_of(self.cluster.genesis), self.archive, heights=HEIGHTS)
        assert await asyncio.to_thread(blocks_of, readable) == blocks_of(self.full)

    def audit(self):
        """Close the store, and return the report of its audit."""
        self.store.close()
        with closing(DirectorySource(self.path)) as source:
            return verify_chain(source, self.cluster.genesis, jobs=1)


def rows_of(store):
    ranges = [*map(space_range, SPACES)]
    ranges += [(KeySpace.META.value + name, KeySpace.META.value + name + b"\xff") for name in LISTS]
    return [row for begin, end in ranges for row in store.scan(begin, end)]


def blocks_of(store):
    blocks = [read_block(store, block_id) for _, block_id in list(store.scan(*space_range(KeySpace.HEIGHT)))]
    return [(block, [store.body(item.tx_id) for item in block.body]) for block in blocks]
