"""A node that joins from a snapshot and the peers that serve it, on a virtual clock."""

from collections.abc import Callable, Mapping
from functools import cache

import msgspec

from consensus.rows import read_final_point
from consensus.snapshot import SnapshotReceiver
from ledger.errors import InvalidProof
from ledger.genesis import Genesis
from ledger.storage.store import MemoryStore, Store, WriteBatch
from p2p.messages import GetPart, GetSnapshot, Message, Snapshot, Status, decode_message, encode_message
from p2p.snapshot_client import SnapshotClient
from p2p.snapshot_server import SnapshotServer
from tests.ledgerd.audit.chains import BOOK, FIVE, Cluster, Peer, govern, make_genesis

GENESIS = msgspec.structs.replace(make_genesis(members=FIVE, seats=4), version=2)
"""A chain whose state names the records that counted."""
STEPS_MAX = 2_000


@cache
def governed_rows(slots: int = 60) -> dict[bytes, bytes]:
    """Return the rows of a node of a chain with records, void ones too, and four changes of the voting set."""
    cluster = governed(slots)
    return dict(cluster.peers[0].store.scan(b"\x00", b"\xff"))


def governed(slots: int) -> Cluster:
    """Return a cluster of its own after so many slots."""
    cluster = Cluster(GENESIS)
    govern(cluster, slots=slots)
    return cluster


def store_of(rows: Mapping[bytes, bytes]) -> MemoryStore:
    """Return a store with these rows."""
    store = MemoryStore()
    # The places of bodies are the store's own.
    store.write(WriteBatch([(key, value) for key, value in rows.items() if key[0] != 0x20]))
    return store


def status_of(store: Store) -> Status:
    """Return what a node says that has a store."""
    point = read_final_point(store)
    assert point is not None
    height, block_id = point.height, point.block_id
    return Status(height, block_id, point.slot_after, height, height, block_id, "alfa", "ledgerd/1")


def catch_up(new: Peer, old: Peer, *, now_ms: int) -> None:
    """Give a node the blocks above its final one, as sync does."""
    for node in [*old.engine.head.branch()][-2::-1]:
        assert node.block is not None
        for item in node.block.body:
            raw = old.store.body(item.tx_id)
            assert raw is not None
            new.store.write(WriteBatch(bodies=[(item.tx_id, raw)]))
            new.engine.add_transaction(new.engine.check_transaction(raw))
        new.engine.receive_block(node.block, now_ms=now_ms)
        new.take()


Lie = Callable[[Message, Message], Message | None]
"""Returns what a giver sends for a question and its true answer; None for nothing."""


def honest(_question: Message, answer: Message) -> Message | None:
    return answer


class Net:
    """One newcomer and its peers; a message takes 10 ms.

    Attributes:
        store: the newcomer's.
        sent: questions by peer.
    """

    def __init__(
        self, givers: Mapping[bytes, Store], *, store: Store | None = None, genesis: Genesis = GENESIS
    ) -> None:
        self.now_ms = 0
        self.store = MemoryStore() if store is None else store
        self.genesis = genesis
        self.joining = SnapshotClient(self.begin)
        self.stores = dict(givers)
        self.givers = {peer: SnapshotServer(store.view) for peer, store in givers.items()}
        self.lies: dict[bytes, Lie] = {}
        self.sent: dict[bytes, list[GetSnapshot | GetPart]] = {peer: [] for peer in givers}
        self.banned: dict[bytes, str] = {}
        self.is_finished = False

    def begin(self, message: Snapshot) -> SnapshotReceiver:
        return SnapshotReceiver(
            self.genesis, self.store, message.proof, message.sealed, message.body, check_version=BOOK.check_version
        )

    def connect(self) -> None:
        """Have all peers come up and say what they have."""
        for peer, store in self.stores.items():
            self.joining.peer_up(peer, now_ms=self.now_ms)
            self.joining.receive(status_of(store), peer, now_ms=self.now_ms)

    def step(self) -> None:
        """Let 10 ms pass, and everybody do what is due."""
        self.now_ms += 10
        self.joining.handle_timer(now_ms=self.now_ms)
        for peer, question in self.joining.take_sends():
            assert isinstance(question, GetSnapshot | GetPart)
            self.sent[peer].append(question)
            refusal = self.givers[peer].receive(question, b"new", now_ms=self.now_ms)
            if refusal is not None:
                self.joining.receive(refusal, peer, now_ms=self.now_ms)
        for peer, giver in self.givers.items():
            work = giver.take_task(now_ms=self.now_ms)
            if work is not None:
                answer = work.answer()
                giver.task_done(answer, now_ms=self.now_ms)
                told = self.lies.get(peer, honest)(self.sent[peer][-1], answer)
                if told is not None:
                    self.joining.receive(decode_message(encode_message(told)), peer, now_ms=self.now_ms)
        lie = None
        try:
            self.joining.write()
        except InvalidProof as error:
            lie = error
        self.joining.write_finished(lie, now_ms=self.now_ms)
        for peer, reason in self.joining.take_invalid_peers():
            self.banned[peer] = reason

    def run(self, steps: int = STEPS_MAX) -> bool:
        """Go on until the newcomer is a node; tell whether it is."""
        for _ in range(steps):
            if self.joining.is_complete:
                assert self.joining.receiver is not None
                self.joining.receiver.finish(1_790_000_000_000)
                self.is_finished = True
                break
            self.step()
        return self.is_finished
