"""Stores the certificates of the keys with which messages about calls are encrypted. Does no I/O.

Source: docs/spec/protocol.md, "Calls".
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import batched

from ledger.crypto import check_public_key, hash_of, verify
from ledger.errors import PeerError
from p2p import limits
from p2p.call_messages import CallKeyCertificate, Cards
from p2p.rate_limit import RateLimit


def call_key_digest(chain_id: bytes, card: CallKeyCertificate) -> bytes:
    """Return the hash that a node key signs to certify a call key."""
    return hash_of("card", (chain_id, card.key_id, card.call_key, card.from_ms, card.until_ms))


class CallKeyCertificateStore:
    """Stores the latest call-key certificate of each node.

    node_key: returns member and public key by the id of a node key, or None.
    """

    def __init__(self, chain_id: bytes, node_key: Callable[[bytes], tuple[str, bytes] | None]) -> None:
        self._chain_id = chain_id
        self._node_key = node_key
        self._cards: dict[bytes, CallKeyCertificate] = {}
        self._members: dict[str, set[bytes]] = {}
        self._limits: dict[str, RateLimit] = {}

    def __iter__(self) -> Iterator[CallKeyCertificate]:
        return iter(self._cards.values())

    def latest_certificate_of(self, key_id: bytes) -> CallKeyCertificate | None:
        """Return the latest call-key certificate of a node, valid or not; None if there is none."""
        return self._cards.get(key_id)

    def valid_certificates_of(self, member_id: str, *, wall_ms: int) -> list[CallKeyCertificate]:
        """Return the valid call-key certificates of all nodes of a member."""
        cards = (self._cards[key_id] for key_id in self._members.get(member_id, ()))
        return [card for card in cards if card.until_ms > wall_ms]

    def add(self, card: CallKeyCertificate, member_id: str) -> None:
        """Add a certificate whose signature was checked; it replaces an earlier one of the same node."""
        self._cards[card.key_id] = card
        self._members.setdefault(member_id, set()).add(card.key_id)

    def receive(self, message: Cards, *, now_ms: int, wall_ms: int) -> list[CallKeyCertificate]:
        """Add received certificates; return the new ones, to be forwarded. Raises LedgerError for an invalid one."""
        return [card for card in message.cards if self._add_if_newer(card, now_ms=now_ms, wall_ms=wall_ms)]

    def _add_if_newer(self, card: CallKeyCertificate, *, now_ms: int, wall_ms: int) -> bool:
        known = self._cards.get(card.key_id)
        # [IGNORE] The certificate is newer than the one that is stored for its node key.
        if known is not None and _sort_key(known) >= _sort_key(card):
            return False
        # [REJECT] The certificate is valid for at most a day.
        if not card.from_ms <= card.until_ms <= card.from_ms + limits.CARD_LIFE_MS_MAX:
            raise PeerError(
                "the call key certificate's lifetime exceeds the limit",
                where="cards.until_ms",
                actual=card.until_ms - card.from_ms,
            )
        # [IGNORE] The certificate is less than a day old, and does not come from a clock that is far ahead.
        if not wall_ms - limits.CARD_LIFE_MS_MAX < card.from_ms <= wall_ms + limits.CARD_AHEAD_MS_MAX:
            return False
        # [IGNORE] The node key is known here. If not, it may have been revoked, or be in a later block.
        node = self._node_key(card.key_id)
        if node is None:
            return False
        member_id, public_key = node
        # [IGNORE] The member stays within its limits of certificates and of their rate, as a signature is slow to
        # check.
        others = self._members.get(member_id, set()) - {card.key_id}
        if len(others) >= limits.CARDS_PER_MEMBER_MAX or not self._rate_limit_of(member_id).take(now_ms=now_ms):
            return False
        # [REJECT] The certificate is signed by its node key, and its call key is a point on P-256.
        verify(public_key, call_key_digest(self._chain_id, card), card.signature, where="cards.signature")
        check_public_key(card.call_key, where="cards.call_key")
        self.add(card, member_id)
        return True

    def _rate_limit_of(self, member_id: str) -> RateLimit:
        if member_id not in self._limits:
            self._limits[member_id] = RateLimit(limits.CARDS_BURST_MAX, 1, limits.CARDS_REFILL_MS)
        return self._limits[member_id]

    def expire(self, *, wall_ms: int) -> None:
        """Remove certificates that are too old to be valid, and those of nodes whose node keys are no longer valid."""
        for member_id, key_ids in list(self._members.items()):
            for key_id in list(key_ids):
                node = self._node_key(key_id)
                is_old = self._cards[key_id].from_ms <= wall_ms - limits.CARD_LIFE_MS_MAX
                if is_old or node is None or node[0] != member_id:
                    del self._cards[key_id]
                    key_ids.discard(key_id)
            if not key_ids:
                del self._members[member_id]


def _sort_key(card: CallKeyCertificate) -> tuple[int, bytes]:
    """Return a key for sorting certificates: time, then signature. So all nodes agree which one is the latest."""
    return card.from_ms, card.signature


def certificate_messages(cards: Iterable[CallKeyCertificate]) -> list[Cards]:
    """Return messages that together have all these certificates, as many in each as fit."""
    every = list(cards)
    most = limits.CARDS_MAX
    return [Cards(list(batch)) for batch in batched(every, most, strict=False)]
