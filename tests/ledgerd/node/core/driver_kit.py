"""A producer's store and key, for tests of the driver."""

from msgspec import structs

from ledger.cdr import Service
from ledger.codec import encode
from ledger.crypto import PrivateKey
from ledger.storage.store import KeySpace, MemoryStore, WriteBatch
from ledgerd.base.runtime.clock import now_ms
from ledgerd.node.service.node import Node
from ledgerd.node.simulator.sim_chain import SimChain, make_record


class Place:
    """Member 0's store on a chain of four, its key and its wall clock."""

    def __init__(self, producers: int = 4, store: MemoryStore | None = None) -> None:
        self.world = SimChain(producers)
        self.store = store or MemoryStore()
        self.key = PrivateKey.from_seed(b"node 0")
        self.clock = now_ms

    def now_ms(self) -> int:
        """Return the time by the present ``clock``."""
        return self.clock()

    def node(self) -> Node:
        """Return a node that begins with what the store holds."""
        return Node(self.world.genesis, self.store, key=self.key, clock=self.now_ms)

    def transaction(self, call: int = 1, *, member: int = 0, made_ms: int | None = None) -> tuple[bytes, bytes]:
        """Return id and bytes of a transaction, made just now unless told otherwise."""
        raw = self.world.make_transaction(member, [call], now_ms=now_ms() if made_ms is None else made_ms)
        return self.world.check(raw).tx_id, raw

    def emergency(self, call: int) -> tuple[bytes, bytes]:
        """Return id and bytes of a transaction with the record of an emergency call."""
        record = structs.replace(make_record(call, now_ms()), service=Service.EMERGENCY)
        raw = self.world.pack(0, [encode(record)], now_ms())
        return self.world.check(raw).tx_id, raw

    def keep(self, tx_id: bytes, raw: bytes) -> None:
        """Put a pending transaction on disk."""
        self.store.write(WriteBatch([(KeySpace.PENDING.value + tx_id, b"")], [(tx_id, raw)]))
