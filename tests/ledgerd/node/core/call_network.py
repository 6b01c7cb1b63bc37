"""The wires of several nodes, on a network and a clock of the test's own: nothing happens by itself."""

from collections import deque
from types import SimpleNamespace
from typing import Any

import pytest

from ledger.crypto import PrivateKey
from ledger.errors import LedgerError
from ledger.genesis import Role
from ledger.state_entries import KeyEntry, KeyStatus
from ledgerd.call_verification.messages import CallAnnouncement, CallMessage
from ledgerd.call_verification.service import call_messenger
from ledgerd.call_verification.service.call_messenger import CallMessenger
from p2p.messages import Message, decode_message, encode_message

START_MS = 1_780_000_000_000


class VirtualNode:
    """One node: its key, its wire, and what it heard."""

    def __init__(self, network: Network, key: PrivateKey, member_id: str) -> None:
        self.network, self.key, self.member_id = network, key, member_id
        self.peer_id = key.key_id
        self.rejected: list[tuple[bytes, LedgerError]] = []
        self.behind_blocks = 0
        self.start()

    def start(self) -> None:
        """Begin as after a restart, with nothing in memory."""
        self.heard: list[tuple[str, CallMessage]] = []
        self.published: list[tuple[str, bytes]] = []
        self.chain_id, self.node_key = bytes(32), self.network.keys.get
        self.state: Any = SimpleNamespace(members=self.network.members)
        self.wire = CallMessenger(self)
        self.wire.on_message = lambda member_id, message: self.heard.append((member_id, message))
        self.wire.on_published = lambda member_id, raw: self.published.append((member_id, raw))

    def take(self, sender: VirtualNode, message: Any) -> bool:
        """Take in a message of a peer; tell whether its next one is read at once."""
        return self.wire.receive(sender.peer_id, message) is None

    def has_prompt_connection(self, _node_id: bytes) -> bool:
        """See ``Surroundings``."""
        return True

    def send_urgent(self, peer_id: bytes, message: Message) -> bool:
        """See ``Surroundings``."""
        return self.network.send(self.peer_id, peer_id, message)

    def send(self, peer_id: bytes, message: Message) -> None:
        """See ``Surroundings``."""
        self.network.send(self.peer_id, peer_id, message)

    def reject(self, peer_id: bytes, error: LedgerError) -> None:
        """See ``Surroundings``."""
        self.rejected.append((peer_id, error))


class Network:
    """Nodes and the connections between them; ``members``: whose the nodes are."""

    def __init__(self, *members: str) -> None:
        self.now_ms = START_MS
        self.links: set[frozenset[bytes]] = set()
        self.under_way: deque[tuple[bytes, bytes, bytes]] = deque()
        self._patch = pytest.MonkeyPatch()
        for clock in ("now_ms", "steady_ms"):
            self._patch.setattr(call_messenger, clock, lambda: self.now_ms)
        keys = [PrivateKey.from_seed(b"node %d" % number) for number in range(len(members))]
        self.members = dict.fromkeys(members)
        self.keys = {
            key.key_id: KeyEntry(member_id, key.public_key, int(Role.NODE), KeyStatus.ACTIVE)
            for key, member_id in zip(keys, members, strict=True)
        }
        self.nodes = [VirtualNode(self, key, member_id) for key, member_id in zip(keys, members, strict=True)]
        self._by_id = {node.peer_id: node for node in self.nodes}

    def close(self) -> None:
        """Give back the clock."""
        self._patch.undo()

    def connect(self, one: int, other: int) -> None:
        """Connect two nodes that are not."""
        a, b = self.nodes[one], self.nodes[other]
        self.links.add(frozenset((a.peer_id, b.peer_id)))
        a.wire.peer_up(b.peer_id)
        b.wire.peer_up(a.peer_id)

    def cut(self, one: int, other: int) -> None:
        """End a connection; what is under way on it is lost."""
        ids = self.nodes[one].peer_id, self.nodes[other].peer_id
        self.links.remove(frozenset(ids))
        self.under_way = deque(each for each in self.under_way if set(each[:2]) != set(ids))
        self.nodes[one].wire.peer_down(ids[1])
        self.nodes[other].wire.peer_down(ids[0])

    def restart(self, number: int) -> None:
        """Kill a node and start it again; its connections come back."""
        linked = self.linked(number)
        for other in linked:
            self.cut(number, other)
        self.nodes[number].start()
        for other in linked:
            self.connect(number, other)

    def forget(self, number: int) -> None:
        """Have a node begin anew with calls alone: its connections stay."""
        self.nodes[number].start()
        for other in self.linked(number):
            self.nodes[number].wire.peer_up(self.nodes[other].peer_id)

    def linked(self, number: int) -> list[int]:
        """Return the peers of a node."""
        own_id = self.nodes[number].peer_id
        return [
            n for n, node in enumerate(self.nodes) if frozenset((own_id, node.peer_id)) in self.links and n != number
        ]

    def send(self, sender: bytes, addressee: bytes, message: Message) -> bool:
        """Take a message for a peer."""
        if frozenset((sender, addressee)) not in self.links:
            return False
        self.under_way.append((sender, addressee, encode_message(message)))
        return True

    def deliver(self) -> None:
        """Deliver everything, and what comes of it."""
        while self.under_way:
            sender, addressee, frame = self.under_way.popleft()
            self._by_id[addressee].take(self._by_id[sender], decode_message(frame))

    def pass_time(self, seconds: int) -> None:
        """Let time pass, in which everything is delivered."""
        for _ in range(seconds):
            self.now_ms += 1_000
            for node in self.nodes:
                node.wire.tick()
            self.deliver()


def call(number: int, now_ms: int = START_MS) -> CallAnnouncement:
    """Return an announcement."""
    return CallAnnouncement(number.to_bytes(16), "442071838750", "4930901820", bytes(16), now_ms)
