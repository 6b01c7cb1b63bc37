"""Nodes accept nothing from a peer whose frames have bit errors.

The nodes use the real gossip, sync and driver, over in-memory links.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import pytest

from consensus.engine import Engine
from ledger.errors import LedgerError
from ledger.storage.store import MemoryStore, Store
from ledgerd.node.service import node as node_module
from ledgerd.node.service.node import Node
from ledgerd.node.simulator.sim_chain import is_stand_in_signature, producer_key
from p2p.links import LinkState
from p2p.messages import Message, decode_message, encode_message
from tests.kits.waiting import until
from tests.ledgerd.node.core.key_chain import MEMBERS, Chain

HONEST, GARBLED, LATE = MEMBERS - 3, MEMBERS - 2, MEMBERS - 1
"""Members without a seat."""

Twist = Callable[[Message], Message]


def garble(chance: random.Random, part: float, message: Message) -> Message:
    """Return what arrives: in so many of the frames a bit is another, and the message can still be read."""
    if chance.random() >= part:
        return message
    frame = encode_message(message)
    for _ in range(50):
        wrong = bytearray(frame)
        wrong[chance.randrange(1, len(wrong))] ^= 1 << chance.randrange(8)
        try:
            return decode_message(bytes(wrong))
        except LedgerError:
            continue
    return message


@dataclass(frozen=True)
class Peer:
    """A connection, as the driver asks for it."""

    key_id: bytes


class Links:
    """One node's connections; what it sends arrives at once, in order."""

    def __init__(self, own: bytes, nodes: dict[bytes, Node], twist: Twist) -> None:
        self.own = own
        self.nodes = nodes
        self.twist = twist
        self.banned: set[bytes] = set()

    @property
    def peers(self) -> list[Peer]:
        return [Peer(key_id) for key_id in self.nodes if key_id not in {self.own, *self.banned}]

    def send(self, peer_id: bytes, message: Message) -> bool:
        if peer_id not in self.banned:
            self.nodes[peer_id].driver.receive(self.own, self.twist(message))
        return True

    def link_state(self, _peer_id: bytes) -> LinkState:
        """Return a fast, idle link."""
        return LinkState()

    def close_connections_with_old_keys(self) -> None:
        """Whoever is connected may stay."""

    def ban(self, peer_id: bytes, reason: str) -> None:
        self.banned.add(peer_id)
        self.nodes[self.own].driver.peer_down(peer_id)


@pytest.mark.slow
@pytest.mark.parametrize("part", [0.2, 1.0])
@pytest.mark.parametrize("seed", range(4))
async def test_a_node_comes_back_whatever_one_of_two_peers_sends(
    monkeypatch: pytest.MonkeyPatch, seed: int, part: float
) -> None:
    """No node stops, and what the late one has in the end is the chain."""
    monkeypatch.setattr(node_module, "Engine", partial(Engine, is_valid=is_stand_in_signature))
    chain = Chain()
    chain.run(25)
    stores: dict[int, Store] = {HONEST: chain.bench.stores[-1], GARBLED: chain.bench.stores[-2], LATE: MemoryStore()}
    nodes = {
        producer_key(number).key_id: Node(chain.bench.world.genesis, store, key=producer_key(number))
        for number, store in stores.items()
    }
    honest, garbled, late = nodes.values()
    wrong = partial(garble, random.Random(seed), part)
    for key_id, node in nodes.items():
        node.driver.attach(Links(key_id, nodes, wrong if node is garbled else lambda message: message))  # type: ignore[arg-type]
    for key_id, node in nodes.items():
        for other in nodes.keys() - {key_id}:
            node.driver.peer_up(other)
    tasks = [node.start() for node in nodes.values()]
    try:
        await until(lambda: late.engine.head.height >= honest.engine.head.height, "the node catches up", 60)
        assert [task.done() for task in tasks] == [False] * 3
    finally:
        for node in nodes.values():
            await node.stop()
    assert late.engine.head.block_id == honest.engine.head.block_id
    assert late.state.tree.root == honest.state.tree.root
    assert [node.driver.failure for node in nodes.values()] == [None] * 3
