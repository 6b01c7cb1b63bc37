"""The two ends of a snapshot as they run in nodes, without a network between them."""

import asyncio
from contextlib import suppress
from functools import partial

from consensus.rows import read_final_point
from ledger.storage.store import MemoryStore, Store
from ledgerd.node.core.snapshot_and_archive_requests import SnapshotService
from ledgerd.node.core.snapshot_join import QUEUE_MAX, SnapshotJoin, has_partial_snapshot, is_empty
from p2p.links import LinkState
from p2p.messages import Message, SnapshotPart
from p2p.peer_scores import PeerId
from tests.p2p.snapshot_kit import GENESIS, governed_rows, status_of, store_of

GIVER, LIAR, NEW = b"giver" * 4, b"liars" * 4, b"new.." * 4


class Wires:
    """Stands in for a newcomer's transport; peers answer at once."""

    def __init__(self, joining: SnapshotJoin, stores: dict[PeerId, Store]) -> None:
        self.joining = joining
        self.banned: list[PeerId] = []
        self.desks = {peer: SnapshotService(store, partial(self.answer, peer)) for peer, store in stores.items()}

    def answer(self, peer: PeerId, _to: PeerId, message: Message) -> None:
        if peer == LIAR and isinstance(message, SnapshotPart):
            message = SnapshotPart(message.rows[:-1], message.left, message.is_last)
        self.joining.receive(peer, message)

    def send(self, peer: PeerId, message: Message) -> bool:
        return self.desks[peer].intercept(message, NEW)

    def link_state(self, _peer_id: bytes) -> LinkState:
        """Return a fast, idle link."""
        return LinkState()

    def ban(self, peer: PeerId, _reason: str) -> None:
        self.banned.append(peer)
        self.joining.peer_down(peer)


async def test_node_joins_from_a_snapshot_and_bans_a_lying_peer() -> None:
    store, rows = MemoryStore(), governed_rows()
    joining = SnapshotJoin(GENESIS, store)
    assert is_empty(store)
    assert joining.progress.sentence() == "no peer is sending a snapshot: no peer is connected"
    wires = Wires(joining, {LIAR: store_of(rows), GIVER: store_of(rows)})
    desks = [asyncio.create_task(desk.run()) for desk in wires.desks.values()]
    for peer in wires.desks:
        joining.peer_up(peer)
        joining.receive(peer, status_of(store_of(rows)))
    try:
        async with asyncio.timeout(30):
            await joining.run(wires)  # type: ignore[arg-type]
    finally:
        for desk in desks:
            desk.cancel()
            with suppress(asyncio.CancelledError):
                await desk
    assert wires.banned == [LIAR]
    assert read_final_point(store) == read_final_point(store_of(rows))
    assert not is_empty(store)
    assert not has_partial_snapshot(store)
    height = status_of(store).final_height
    assert (
        joining.progress.sentence()
        == f"this node is joining from a snapshot at block {height}: 100% of the record keys received"
    )


def test_peer_that_sends_more_than_requested_is_throttled() -> None:
    joining = SnapshotJoin(GENESIS, MemoryStore())
    waits = [joining.receive(GIVER, SnapshotPart([], 0, 1)) for _ in range(QUEUE_MAX)]
    assert [wait is not None for wait in waits] == [False] * (QUEUE_MAX - 1) + [True]
    waits[-1].close()  # type: ignore[union-attr]
