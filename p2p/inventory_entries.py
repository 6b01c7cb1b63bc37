"""Types for ``p2p.inventory``: what it knows of each pending transaction and of each connection."""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from enum import IntEnum
from itertools import batched
from typing import NamedTuple

import msgspec

from ledger.codec import decode_noncanonical
from ledger.crypto import tagged_hash
from p2p import limits
from p2p.links import Deadline
from p2p.peer_scores import PeerId


class _RawTransaction(msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    """A transaction whose parts are not decoded."""

    envelope: msgspec.Raw
    signature: msgspec.Raw
    items: msgspec.Raw


def raw_transaction_id(raw: bytes) -> bytes:
    """Return the id of an encoded transaction without decoding its items.

    An invalid transaction may get an id too: the full check rejects it later.
    Raises EncodingError if ``raw`` is not an array of three.
    """
    envelope = decode_noncanonical(raw, _RawTransaction).envelope
    return tagged_hash("tx", bytes(envelope))


def raw_transaction_ids(raws: Sequence[bytes]) -> list[bytes]:
    """Return the id of each encoded transaction, as ``raw_transaction_id`` does for one."""
    return [raw_transaction_id(raw) for raw in raws]


class ReceivedTransaction(NamedTuple):
    """A transaction from a peer, to be checked and stored by the caller; ``since_ms``: when it arrived."""

    raw: bytes
    sender: PeerId
    tx_id: bytes
    since_ms: int = 0


class TransferStage(IntEnum):
    """How far this node has got with fetching a transaction from its peers."""

    DELAYED = 0
    """Missing; a peer will probably push it."""
    WANTED = 1
    """Missing; to be requested."""
    ASKED = 2
    """Missing; requested."""
    CHECKING = 3
    """Received; it is being checked and stored."""
    HELD = 4
    """Stored on disk."""


@dataclass(slots=True, eq=False)
class OpenRequest:
    """A request for transactions that has not been answered; ``tx_ids`` is used as an ordered set."""

    tx_ids: dict[bytes, None]
    sent_ms: int


@dataclass(slots=True, eq=False)
class Peer:
    """The inventory's data about one connection to a peer. A new connection to the same peer begins with new data."""

    peer_id: PeerId
    key_id: bytes
    bit: int
    """Its bit in ``InventoryEntry.holders``, reused after the connection is closed."""
    up: bool = True
    offers: deque[bytes] = field(default_factory=deque)
    """Ids of wanted transactions that it has."""
    urgent_offers: deque[bytes] = field(default_factory=deque)
    """The same for transactions that a new block waits for, which are requested first."""
    missing_announced: int = 0
    """Number of entries that it announced first and that are still missing."""
    unchecked_bytes: int = 0
    """Size of the transactions from it that wait for their check."""
    requests: list[OpenRequest] = field(default_factory=list)
    """The open requests to it, the oldest first."""
    deadline: Deadline | None = None
    """The timeout of the oldest open request."""
    request_ids_max: int = limits.GET_TRANSACTIONS_MAX
    """Maximum of ids in the next request, adapted to how many fit its last answers."""
    answer_ms: int = 0
    """How long its last answer took."""
    failures: int = 0
    """Timeouts since its last answer."""
    catching_up_until_ms: int = 0
    """Until when it counts as working through a backlog of transactions."""

    def has_room_for_request(self, *, is_urgent: bool) -> bool:
        """Return whether it may get another request now. One place is reserved for an urgent request."""
        if self.failures:
            return not self.requests
        is_slow = self.answer_ms > limits.PULL_SLOW_MS
        return len(self.requests) < (limits.PULL_REQUESTS_SLOW_MAX if is_slow else limits.PULL_REQUESTS_MAX) + is_urgent

    def note_answer(self, *, asked: int, answered: int, is_partial: bool, took_ms: int) -> None:
        """Adapt the next requests to an answer. is_partial: the last transactions did not fit into it."""
        self.failures = 0
        self.answer_ms = took_ms
        # One more than fits: every answer is full, and the remaining ids stay available for other peers.
        wanted = answered + 1 if is_partial else max(self.request_ids_max, 4 * asked)
        self.request_ids_max = min(wanted, limits.TRANSACTIONS_MAX)


_NOBODY: frozenset[bytes] = frozenset()


class InventoryEntry:
    """A pending transaction that this node or a peer has."""

    __slots__ = (
        *("accepted", "announcer", "attempts", "has_second_request", "held_ms", "holders", "is_urgent", "needed"),
        *("confirmed_ms", "own_bytes", "quiet", "request", "sender", "size", "source", "stage", "stored_by"),
    )

    def __init__(self, stage: TransferStage, announcer: Peer | None) -> None:
        self.stage = stage
        self.announcer = announcer
        self.holders = 0
        """Bitmap of the connections whose peers have it, see ``Peer.bit``."""
        self.stored_by: frozenset[bytes] = _NOBODY
        """Keys of the producers that have it on disk."""
        self.accepted = False
        self.needed = False
        """A block contains it: it is accepted even if the pool is full."""
        self.quiet = False
        """Fetched by sync: not announced to others."""
        self.is_urgent = False
        """A new block waits for it."""
        self.attempts = 0
        self.request: OpenRequest | None = None
        """The latest request for it."""
        self.has_second_request = False
        """It was requested from a second peer while the first request was open."""
        self.source = b""
        """The key of the peer that sent it."""
        self.sender: Peer | None = None
        """The connection on which it arrived, while it waits for its check."""
        self.size = 0
        """Its size while it waits for its check."""
        self.own_bytes = 0
        """Its size if it was submitted to this node, until it is accepted."""
        self.held_ms = 0
        """When this node stored it."""
        self.confirmed_ms = 0
        """When a producer last reported that it has stored it."""


class QuorumCounter:
    """Collects the producers that stored each transaction, and caches which sets of them are a quorum."""

    def __init__(self, is_producer: Callable[[bytes], bool], is_quorum: Callable[[AbstractSet[bytes]], bool]) -> None:
        self._is_producer = is_producer
        self._is_quorum = is_quorum
        self._key_id = b""
        self._grown: dict[frozenset[bytes], tuple[frozenset[bytes], bool]] = {}

    def set_sender(self, key_id: bytes) -> bool:
        """Set the node that ``add_sender`` adds, the sender of a message; return whether it is a producer."""
        self._key_id = key_id
        self._grown.clear()
        return self._is_producer(key_id)

    def add_sender(self, key_ids: frozenset[bytes]) -> tuple[frozenset[bytes], bool]:
        """Return ``key_ids`` with the key id of the sender added, and whether these producers are a quorum."""
        found = self._grown.get(key_ids)
        if found is None:
            together = key_ids | {self._key_id}
            found = self._grown[key_ids] = together, self._is_quorum(together)
        return found


def chunks(ids: list[bytes]) -> Iterator[list[bytes]]:
    """Split ``ids`` into lists that each fit into one message."""
    return map(list, batched(ids, limits.ANNOUNCE_IDS_MAX, strict=False))
