"""A node that crashes at any write during a rule change recovers, and reaches the same result."""

from consensus.engine import Engine
from consensus.rows import read_block, read_final_id
from ledger.genesis import chain_id_of
from ledger.state.decision import Decision
from ledger.state.state import State
from ledger.state.validation import CheckedTransaction, KeyOf, check_transaction
from ledger.storage.store import MemoryStore, WriteBatch
from ledger.transaction import Kind
from tests.ledgerd.audit.chains import BOOK, NODE_KEYS, Cluster, make_amendment, make_genesis, make_payload, make_raw

SLOTS = 9
EPOCH_SLOTS = 4
GENESIS = make_genesis(name="switched", epoch_slots=EPOCH_SLOTS)


class Recorded(MemoryStore):
    """A store that remembers every write."""

    def __init__(self) -> None:
        super().__init__()
        self.batches: list[WriteBatch] = []

    def write(self, batch: WriteBatch) -> None:
        self.batches.append(WriteBatch([*batch.puts], [*batch.bodies]))
        super().write(batch)


def switched() -> Cluster:
    """Return a chain that goes on at version 2 from its second epoch on, with records in every slot."""
    cluster = Cluster(GENESIS, [Recorded(), *(MemoryStore() for _ in range(3))])
    amendment = make_amendment(GENESIS, Decision(1, 2, None, None, 1, 9), NODE_KEYS.keys() - {"echo"})
    for slot in range(SLOTS):
        cluster.submit(make_raw(GENESIS, [slot], now_ms=cluster.now_ms))
        if slot == 1:
            raw = make_payload(GENESIS, Kind.AMEND, amendment, now_ms=cluster.now_ms, member="alfa")
            cluster.submit(raw)
        cluster.step()
    return cluster


def opened(store: MemoryStore) -> Engine:
    """Return what starts on a store."""

    def check(raw: bytes, key_of: KeyOf, under: State | None) -> CheckedTransaction:
        rules = BOOK.common_checks if under is None else BOOK.rules_of(under)
        return check_transaction(raw, chain_id=chain_id_of(GENESIS), key_of=key_of, rules=rules)

    return Engine(GENESIS, store, key=NODE_KEYS["alfa"], check=check, supported_rules=BOOK)


def test_a_crash_at_any_write_of_a_switch_changes_nothing() -> None:
    cluster = switched()
    recorded, other = cluster.peers[0].store, cluster.peers[1]
    assert isinstance(recorded, Recorded)
    final = other.engine.final
    blocks = []
    for height in range(1, final.height + 1):
        block = read_block(other.store, read_final_id(other.store, height) or b"")
        assert block is not None
        blocks.append(block)
    assert {block.sealed.header.version for block in blocks} == {1, 2}
    found = set()
    for written in range(len(recorded.batches) + 1):
        store = MemoryStore()
        for batch in recorded.batches[:written]:
            store.write(batch)
        engine = opened(store)
        found.add(engine.final.chain.state.protocol.version)
        if engine.final.height:
            assert engine.final.block_id == read_final_id(other.store, engine.final.height)
        for block in blocks[engine.final.height :]:
            # Its transactions come with it, as peers give them.
            for item in block.body:
                raw = other.store.body(item.tx_id)
                assert raw is not None
                if not engine.has_transaction(item.tx_id):
                    tx = engine.check_transaction(raw)
                    store.write(WriteBatch(bodies=[(tx.tx_id, raw)]))
                    engine.add_transaction(tx)
            engine.receive_block(block, now_ms=cluster.now_ms)
            store.write(WriteBatch(engine.take_ready().puts))
            engine.written()
        assert engine.block_id_at(final.height) == final.block_id
        assert engine.head.chain.state.protocol == final.chain.state.protocol
    assert found == {1, 2}
