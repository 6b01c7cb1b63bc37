"""Decides which peers get a forwarded block or vote, and offers it to the others by a short digest. Does no I/O.

Forwarding keeps a chain alive while two producers cannot reach each other, and exposes a producer that signs different
messages for different peers. But in a full mesh every forwarded copy is a duplicate, and their number grows with the
square of the nodes. So peers tell each other to whom they are connected:

- A peer that is not connected to the signer gets the message at once.
- Any other peer should have it from the signer. It is sent the digest a little later, and requests the message if it
  lacks it. This covers a connection that has died unnoticed, and a signer that left the peer out.

A peer's list of neighbours affects only what that peer is sent, so a false list harms nobody else.

Source: docs/spec/protocol.md, "Forwarding".
"""

from collections import OrderedDict, deque
from collections.abc import Iterable
from dataclasses import dataclass
from hashlib import sha256
from itertools import batched

from ledger.block import Block, Vote, block_id_of
from ledger.codec import encode
from ledger.util.caches import drop_oldest
from p2p import limits
from p2p.messages import Have, Message, Neighbours, Votes, Want
from p2p.peer_scores import PeerId


def digest_of(signed: Block | Vote) -> bytes:
    """Return the digest that names a block or vote in ``Have`` and ``Want``."""
    full = block_id_of(signed.sealed.header) if isinstance(signed, Block) else sha256(encode(signed)).digest()
    return full[: limits.DIGEST_BYTES]


@dataclass(slots=True)
class _Offer:
    """A block or vote, and the peers that may still request it, each once."""

    signed: Block | Vote
    peers: set[PeerId]


class Forwarding:
    """The neighbours of each peer, and the blocks and votes that are on offer. Messages are added to ``sends``."""

    def __init__(self) -> None:
        self.sends: list[tuple[PeerId, Message]] = []
        self._direct_peers: set[PeerId] = set()
        self._neighbours: dict[PeerId, frozenset[bytes]] = {}
        """For each peer, the keys of the nodes to which it is connected directly."""
        self._known: OrderedDict[bytes, None] = OrderedDict()
        self._offers: OrderedDict[bytes, _Offer] = OrderedDict()
        self._unsent_digests: deque[tuple[int, bytes]] = deque()
        """The digests that no peer has been sent yet, each after the time of its offer."""

    def peer_up(self, peer: PeerId, *, is_direct: bool) -> None:
        """Add a peer that has connected. is_direct: False for a tunnel, in which votes may wait behind bulk."""
        self._neighbours[peer] = frozenset()
        if is_direct:
            self._direct_peers.add(peer)
        self._send_neighbours()

    def peer_down(self, peer: PeerId) -> None:
        """Remove a peer that has disconnected."""
        self._neighbours.pop(peer, None)
        if peer in self._direct_peers:
            self._direct_peers.remove(peer)
            self._send_neighbours()

    def is_connected(self, peer: PeerId, key_id: bytes) -> bool:
        """Return whether ``peer`` has reported a direct connection to the node with this key."""
        return key_id in self._neighbours.get(peer, ())

    def mark_known(self, signed: Block | Vote) -> None:
        """Note that this node has a block or vote, so that it does not request it."""
        self._known[digest_of(signed)] = None
        drop_oldest(self._known, limits.VOTES_SEEN_MAX)

    def forget(self, block: Block) -> None:
        """Forget a block that was refused, so that another copy is requested: its id does not cover its signature."""
        self._known.pop(digest_of(block), None)

    def offer(self, signed: Block | Vote, peers: Iterable[PeerId], *, now_ms: int) -> list[PeerId]:
        """Offer a block or vote to those of ``peers`` that are connected to its signer, and return the others."""
        signer = signed.sealed.header.producer_key_id if isinstance(signed, Block) else signed.key_id
        connected: set[PeerId] = set()
        others: list[PeerId] = []
        for peer in peers:
            if self.is_connected(peer, signer):
                connected.add(peer)
            else:
                others.append(peer)
        if connected:
            digest = digest_of(signed)
            self._offers[digest] = _Offer(signed, connected)
            drop_oldest(self._offers, limits.OFFERS_MAX)
            self._unsent_digests.append((now_ms, digest))
        return others

    def receive(self, message: Neighbours | Have | Want, sender: PeerId) -> bool:
        """Process a message from a connected peer; return whether it was of any use."""
        # [IGNORE] The sender is still connected.
        if sender not in self._neighbours:
            return False
        if isinstance(message, Neighbours):
            self._neighbours[sender] = frozenset(message.key_ids)
            return False
        offered = self._withdraw_offers(message.digests, sender)
        if isinstance(message, Want):
            votes = [signed for signed in offered if isinstance(signed, Vote)]
            self.sends += [(sender, signed) for signed in offered if isinstance(signed, Block)]
            if votes:
                self.sends.append((sender, Votes(votes)))
            return bool(offered)
        # Every peer that offers it is asked, so one that offers and then withholds a message delays nothing.
        if missing := [digest for digest in message.digests if digest not in self._known]:
            self.sends.append((sender, Want(missing)))
        return False

    def next_timer_ms(self) -> int | None:
        """Return when ``handle_timer`` is due; None if there is nothing to wait for."""
        return self._unsent_digests[0][0] + limits.OFFER_DELAY_MS if self._unsent_digests else None

    def handle_timer(self, *, now_ms: int) -> None:
        """Send the collected digests if they are due."""
        due_ms = self.next_timer_ms()
        if due_ms is None or now_ms < due_ms:
            return
        offers: list[tuple[bytes, _Offer]] = []
        while self._unsent_digests and self._unsent_digests[0][0] + limits.OFFER_AGE_MS_MIN <= now_ms:
            _, digest = self._unsent_digests.popleft()
            if digest in self._offers:
                offers.append((digest, self._offers[digest]))
        for peer in self._neighbours:
            digests = [digest for digest, offer in offers if peer in offer.peers]
            for batch in batched(digests, limits.VOTES_MAX, strict=False):
                self.sends.append((peer, Have(list(batch))))

    def _withdraw_offers(self, digests: list[bytes], peer: PeerId) -> list[Block | Vote]:
        """End the offers to a peer that has these messages or is about to get them; return what was on offer."""
        offered: list[Block | Vote] = []
        for digest in digests:
            offer = self._offers.get(digest)
            if offer is not None and peer in offer.peers:
                offer.peers.remove(peer)
                offered.append(offer.signed)
        return offered

    def _send_neighbours(self) -> None:
        message = Neighbours(sorted(self._direct_peers)[: limits.PEERS_MAX])
        self.sends += [(peer, message) for peer in self._neighbours]
