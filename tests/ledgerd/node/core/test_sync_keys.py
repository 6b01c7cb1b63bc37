"""Syncing across admissions, elections and key rotations, where later blocks depend on earlier ones.

Two nodes use the real gossip, sync and driver, over an in-memory link.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import pytest

from consensus.engine import Engine
from ledger.storage.store import MemoryStore
from ledgerd.node.service import node as node_module
from ledgerd.node.service.node import Node
from ledgerd.node.simulator.sim_chain import (
    EPOCH_SLOTS,
    is_stand_in_signature,
    member_name,
    producer_key,
)
from p2p import limits
from p2p.links import LinkState
from p2p.messages import Message
from tests.kits.waiting import until
from tests.ledgerd.node.core.key_chain import MEMBERS, Chain

SOURCE, TARGET = 5, 6
"""Members without a seat: they keep the chain and sign nothing."""


@dataclass(frozen=True)
class Link:
    """One side's end of a connection; what it sends arrives at once, in order."""

    key_id: bytes
    other: Callable[[], Node]
    own: bytes

    @property
    def peers(self) -> list[Link]:
        """Return the one peer."""
        return [self]

    def send(self, peer_id: bytes, message: Message) -> bool:
        """Hand a message to the other side."""
        assert peer_id == self.key_id
        self.other().driver.receive(self.own, message)
        return True

    def link_state(self, _peer_id: bytes) -> LinkState:
        """Return a fast, idle link."""
        return LinkState()

    def close_connections_with_old_keys(self) -> None:
        """Whoever is connected may stay."""

    def ban(self, peer_id: bytes, reason: str) -> None:
        """Nobody lies here."""
        raise AssertionError(f"banned: {reason}")


def connect(one: Node, one_id: bytes, other: Node, other_id: bytes) -> None:
    """Let two nodes meet."""
    for node, own, peer, peer_id in ((one, one_id, other, other_id), (other, other_id, one, one_id)):
        node.driver.attach(Link(peer_id, lambda peer=peer: peer, own))  # type: ignore[arg-type, misc]
    one.driver.peer_up(other_id)
    other.driver.peer_up(one_id)


async def catch_up(chain: Chain, monkeypatch: pytest.MonkeyPatch) -> Node:
    """Return a node that began with nothing and has what the chain's observer has."""
    monkeypatch.setattr(node_module, "Engine", partial(Engine, is_valid=is_stand_in_signature))
    # Only what is asked for again at once may help: a second of waiting would be a minute on a real chain.
    for name in ("SYNC_STALL_MS", "BLOCK_RETRY_MS"):
        monkeypatch.setattr(limits, name, 600_000)
    genesis, keys = chain.bench.world.genesis, [producer_key(n) for n in (SOURCE, TARGET)]
    source = Node(genesis, chain.bench.stores[-1], key=keys[0])
    target = Node(genesis, MemoryStore(), key=keys[1])
    connect(source, keys[0].key_id, target, keys[1].key_id)
    head = chain.bench.observer.head
    source.start()
    target.start()
    try:
        await until(lambda: target.engine.head.height >= head.height, "the node catches up", 40)
    except TimeoutError:
        pytest.fail(f"stands at {target.engine.head.height} of {head.height}, {target.sync.status()}")
    finally:
        await target.stop()
        await source.stop()
    assert target.engine.head.block_id == head.block_id
    assert target.counters.rejected == {}
    assert source.counters.rejected == {}
    return target


async def test_sync_accepts_a_key_admitted_earlier_in_the_same_window(monkeypatch: pytest.MonkeyPatch) -> None:
    chain = Chain()
    chain.run(3)
    chain.admit(8)
    chain.run(12)
    target = await catch_up(chain, monkeypatch)
    assert member_name(8) in target.state.members
    assert target.counters.records_stored >= 12 + 12


@pytest.mark.slow
async def test_across_admissions_elections_set_changes_and_rotations(monkeypatch: pytest.MonkeyPatch) -> None:
    chain = Chain()
    chain.run(3)
    chain.admit(8)
    chain.elect(4, by=3)
    chain.run(2 * EPOCH_SLOTS)
    chain.rotate_submit_key(0, b"another")
    chain.rotate_submit_key(8, b"and another")
    chain.rotate_node_key(1, 11)
    chain.run(2 * EPOCH_SLOTS)
    chain.admit(9)
    chain.elect(3, by=3)
    chain.rotate_submit_key(8, b"a third")
    chain.run(3 * EPOCH_SLOTS)
    target = await catch_up(chain, monkeypatch)
    observer = chain.bench.observer
    assert target.state.voting.set_id >= 3
    assert target.state.tree.root == observer.head.chain.state.tree.root


@pytest.mark.slow
async def test_a_gap_longer_than_the_window(monkeypatch: pytest.MonkeyPatch) -> None:
    """Several windows, a key admitted in one and used through the next."""
    monkeypatch.setattr(limits, "SYNC_WINDOW_BLOCKS", 32)
    monkeypatch.setattr(limits, "SYNC_TRANSACTIONS_WANTED_MAX", 40)
    chain = Chain()
    for number in (8, 9, 10):
        chain.run(9)
        chain.admit(number)
    chain.run(30)
    target = await catch_up(chain, monkeypatch)
    assert len(target.state.members) == MEMBERS + 3
