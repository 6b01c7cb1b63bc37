"""Cached subtree roots avoid a pass over the chain, and an incorrect one is never used."""

from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger import merkle
from ledger.errors import StoreError
from ledger.storage.store import KeySpace, MemoryStore, WriteBatch, height_key, space_range
from ledgerd.audit.proofs import history_tree
from ledgerd.audit.proofs.history_tree import HistoryTree, history_root_key
from tests.ledger.ledger_samples import consistency_of
from tests.ledgerd.audit.chains import FIVE, Cluster, govern, make_genesis

CHUNK = 8
CLUSTER = Cluster(make_genesis(name="governed", members=FIVE, seats=4))
govern(CLUSTER)
CHAIN_ID = CLUSTER.peers[0].engine.chain_id
SIZE = CLUSTER.peers[0].engine.final.height
IDS = [CHAIN_ID, *(CLUSTER.peers[0].engine.block_id_at(height) or b"" for height in range(1, SIZE))]
LEAVES = [merkle.leaf_hash(block_id) for block_id in IDS]


class CountingStore(MemoryStore):
    """A copy of the chain's rows; counts the block ids that are read."""

    def __init__(self) -> None:
        super().__init__()
        self.read = 0
        store = CLUSTER.peers[0].store
        puts = [
            row
            for space in (KeySpace.HEADER, KeySpace.HEIGHT, KeySpace.META)
            for row in store.scan(*space_range(space))
        ]
        self.write(WriteBatch(puts=[*puts]))

    def scan(self, start: bytes, stop: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        for row in super().scan(start, stop, reverse=reverse):
            self.read += row[0][:1] == KeySpace.HEIGHT.value
            yield row


@pytest.fixture(autouse=True, scope="module")
def small() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(history_tree, "CHUNK_LEAVES", CHUNK)
        yield


def kept() -> CountingStore:
    """Return a store with everything gathered."""
    store = CountingStore()
    store.write(WriteBatch(puts=[*HistoryTree(store, CHAIN_ID).compute_missing_roots(SIZE, SIZE)]))
    store.read = 0
    return store


def check_proofs(store: MemoryStore) -> None:
    tree = HistoryTree(store, CHAIN_ID)
    assert tree.consistency(21, SIZE) == consistency_of(LEAVES, 21)
    assert tree.path(3, SIZE) == merkle.inclusion_proof(LEAVES, 3)
    assert tree.subtree_roots(1, 2, 16) == [merkle.root(LEAVES[16:32]), merkle.root(LEAVES[32:48])]


def test_missing_roots_are_computed_in_steps_and_only_once() -> None:
    tree = HistoryTree(CountingStore(), CHAIN_ID)
    assert (tree.count_missing_roots(SIZE), tree.count_missing_roots(CHUNK - 1), tree.count_missing_roots(0)) == (
        SIZE // CHUNK,
        0,
        0,
    )
    steps = [tree.compute_missing_roots(SIZE, 3) for _ in range(4)]
    assert [len(rows) for rows in steps] == [3, 3, SIZE // CHUNK - 6, 0]
    roots = [merkle.root(LEAVES[at : at + CHUNK]) for at in range(0, SIZE - CHUNK + 1, CHUNK)]
    assert [row for rows in steps for row in rows] == [(history_root_key(at), root) for at, root in enumerate(roots)]
    assert tree.count_missing_roots(SIZE) == 0
    assert tree.compute_missing_roots(SIZE, 3) == []


def test_restart_reads_only_the_last_blocks() -> None:
    store = kept()
    tree = HistoryTree(store, CHAIN_ID)
    assert tree.count_missing_roots(SIZE) == 0
    assert tree.consistency(CHUNK, SIZE) == consistency_of(LEAVES, CHUNK)
    assert store.read == SIZE % CHUNK
    check_proofs(store)


def test_roots_are_recomputed_from_the_first_missing_row() -> None:
    store = kept()
    store.write(WriteBatch(puts=[(history_root_key(2), None)]))
    tree = HistoryTree(store, CHAIN_ID)
    assert tree.count_missing_roots(SIZE) == SIZE // CHUNK - 2
    assert [key for key, _ in tree.compute_missing_roots(SIZE, 2)] == [history_root_key(2), history_root_key(3)]
    check_proofs(store)


def test_transient_read_error_fails_only_one_request(monkeypatch: pytest.MonkeyPatch) -> None:
    """Later ones took for gathered, and for true, what had been read until then."""
    store, get, left = kept(), MemoryStore.get, [2]

    def fail_once(self: MemoryStore, row_key: bytes) -> bytes | None:
        if row_key == history_root_key(2) and left.pop() == 2:
            raise StoreError("too many open files")
        return get(self, row_key)

    monkeypatch.setattr(MemoryStore, "get", fail_once)
    tree = HistoryTree(store, CHAIN_ID)
    with pytest.raises(StoreError):
        tree.count_missing_roots(SIZE)
    left.append(0)
    assert tree.count_missing_roots(SIZE) == 0
    monkeypatch.undo()
    assert tree.consistency(21, SIZE) == consistency_of(LEAVES, 21)
    check_proofs(store)


def test_stored_roots_are_discarded_without_the_header_that_confirms_them() -> None:
    store = kept()
    store.write(WriteBatch(puts=[(height_key(SIZE // CHUNK * CHUNK), bytes(32))]))
    assert HistoryTree(store, CHAIN_ID).count_missing_roots(SIZE) == SIZE // CHUNK


@given(
    index=st.integers(0, SIZE // CHUNK + 1),
    value=st.one_of(
        st.binary(max_size=40), st.sampled_from([merkle.EMPTY_ROOT, LEAVES[0], merkle.root(LEAVES[:CHUNK])])
    ),
)
def test_a_wrong_row_is_never_used(index: int, value: bytes) -> None:
    store = kept()
    store.write(WriteBatch(puts=[(history_root_key(index), value)]))
    check_proofs(store)
    # What is gathered then makes it good again.
    store.write(WriteBatch(puts=[*HistoryTree(store, CHAIN_ID).compute_missing_roots(SIZE, SIZE)]))
    store.write(WriteBatch(puts=[(history_root_key(SIZE // CHUNK), None), (history_root_key(SIZE // CHUNK + 1), None)]))
    assert HistoryTree(store, CHAIN_ID).count_missing_roots(SIZE) == 0
