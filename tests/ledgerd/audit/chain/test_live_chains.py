"""Whatever votes and blocks are lost, what a producer has on disk passes the audit after every slot."""

import io

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from consensus.rows import FINAL_POINT
from ledger.block import Block, Vote
from ledger.storage.store import MemoryStore
from ledgerd.audit.chain.export import export_chain
from ledgerd.audit.chain.source import ExportSource
from ledgerd.audit.chain.verify import verify_chain
from tests.ledgerd.audit.chain.kit import StoreSource
from tests.ledgerd.audit.chains import Cluster, make_genesis, make_raw, rules_of

GENESIS = make_genesis(epoch_slots=3)
RULES = rules_of(GENESIS)


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@example([(set(), 0)] * 6)
@given(st.lists(st.tuples(st.sets(st.integers(0, 11), max_size=6), st.integers(0, 3)), min_size=4, max_size=24))
def test_every_store_passes_after_every_slot(losses: list[tuple[set[int], int]]) -> None:
    """losses: for each slot, which of its votes are lost, and 3 where its block reaches nobody."""
    cluster = Cluster(GENESIS)
    for slot, (lost_votes, kind) in enumerate(losses):
        cluster.submit(make_raw(GENESIS, range(slot * 3, slot * 3 + 5), now_ms=cluster.now_ms))
        seen = [0]

        def deliver(message: Block | Vote, lost=lost_votes, kind=kind, seen=seen) -> bool:
            if isinstance(message, Block):
                return kind != 3
            seen[0] += 1
            return seen[0] - 1 not in lost

        try:
            cluster.step(deliver=deliver)
        except Exception as error:  # a block whose parent got lost: sync would fetch it, this cluster has none
            if type(error).__name__ != "UnknownParent":
                raise
            break
    if not any(lost_votes or kind == 3 for lost_votes, kind in losses):
        # Without losses, a block is final as soon as the next one has the votes for it.
        assert min(peer.engine.final.height for peer in cluster.peers) >= len(losses) - 2
    for peer in cluster.peers:
        report = verify_chain(StoreSource(peer.store, GENESIS), GENESIS, rules=RULES)
        assert report.first_difference is None
        assert (report.height, report.head_id) == (peer.engine.final.height, peer.engine.final.block_id)


class BusyStore(MemoryStore):
    """A store that a node writes to whenever the final point has been read."""

    def __init__(self) -> None:
        super().__init__()
        self.continue_after = lambda: None

    def get(self, row_key: bytes) -> bytes | None:
        value = super().get(row_key)
        if row_key == FINAL_POINT:
            self.continue_after()
        return value


def test_export_of_a_running_node_verifies_up_to_its_final_height() -> None:
    store = BusyStore()
    cluster = Cluster(GENESIS, [store, *(MemoryStore() for _ in range(3))])
    steps = iter(range(4))

    def continue_after() -> None:
        if next(steps, None) is not None:
            cluster.submit(make_raw(GENESIS, range(cluster.slot * 3, cluster.slot * 3 + 3), now_ms=cluster.now_ms))
            cluster.step()

    cluster.submit(make_raw(GENESIS, range(100, 103), now_ms=cluster.now_ms))
    for _ in range(3):
        cluster.step()
    store.continue_after = continue_after
    data = b"".join(export_chain(store, GENESIS))
    report = verify_chain(ExportSource(io.BytesIO(data), name="export"), GENESIS, rules=RULES)
    assert (report.first_difference, report.height, next(steps, None)) == (
        None,
        cluster.peers[0].engine.final.height,
        None,
    )
