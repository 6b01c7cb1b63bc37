"""A node's call keys, with which messages about calls are encrypted: replaced every day, and never on disk.

So nobody who steals a node's disk or node key can decrypt earlier messages. A ``CallKeyCertificate`` is the certificate
of a call key: the public key, signed with the node key.

Source: docs/spec/protocol.md, "Calls".
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

from ledger.crypto import PrivateKey, key_id_of
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.call_verification.message_encryption import (
    DecryptedMessage,
    MessageDecryptor,
    MessageEncryptor,
    derive_key,
)
from p2p import limits
from p2p.call_key_certificates import call_key_digest
from p2p.call_messages import CallKeyCertificate, Sealed

REPLACE_MS: Final = DAY_MS
OVERLAP_MS: Final = HOUR_MS
"""How long a replaced key still decrypts messages, because others may learn of the next one late."""
KEYS_KNOWN: Final = 1_024
"""Maximum number of cached ids of other nodes' keys."""

_id_of: Final = lru_cache(KEYS_KNOWN)(key_id_of)


@dataclass(slots=True)
class _CipherPair:
    """Encrypts messages to another node and decrypts its messages, with one call key of each node."""

    sealer: MessageEncryptor
    opener: MessageDecryptor


@dataclass(slots=True)
class _OwnKey:
    private: PrivateKey
    card: CallKeyCertificate
    pairs: dict[tuple[bytes, bytes], _CipherPair] = field(default_factory=dict)
    """Ciphers for messages to and from other nodes, by the ids of the other node's node key and call key.

    They are kept as long as this key, because they count the messages, and a nonce must not be used twice.
    """


class CallKeys:
    """The call keys of one node: the one in use, and earlier ones, which still decrypt messages for an hour.

    new_key: returns a new private key.
    """

    def __init__(self, chain_id: bytes, new_key: Callable[[], PrivateKey] = PrivateKey.generate) -> None:
        self._chain_id = chain_id
        self._new_key = new_key
        self._keys: dict[bytes, _OwnKey] = {}
        self._latest: _OwnKey | None = None
        self._signer: PrivateKey | None = None

    @property
    def card(self) -> CallKeyCertificate | None:
        """Return the certificate of the call key in use, or None before there is a key."""
        return self._latest.card if self._latest is not None else None

    def renew(self, node_key: PrivateKey, *, now_ms: int, after_ms: int = 0) -> CallKeyCertificate:
        """Make a new call key, and return its certificate.

        after_ms: the time of an earlier certificate that other nodes may have. The new certificate gets a later time,
        because nodes keep only the latest one.
        """
        private = self._new_key()
        latest = self.card
        if latest is not None and not _is_ahead(latest, now_ms):
            after_ms = max(after_ms, latest.from_ms)
        from_ms = max(now_ms, after_ms + 1)
        card = self._make_card(node_key, private.public_key, from_ms, from_ms + REPLACE_MS + OVERLAP_MS)
        self._signer = node_key
        self._latest = self._keys[private.key_id] = _OwnKey(private, card)
        return card

    def revocation_certificate(self, *, now_ms: int) -> CallKeyCertificate | None:
        """Return a certificate that revokes the call key in use, or None before there is a key."""
        if self._latest is None or self._signer is None:
            return None
        from_ms = max(now_ms, self._latest.card.from_ms + 1)
        return self._make_card(self._signer, self._latest.private.public_key, from_ms, from_ms)

    def needs_renewal(self, node_key: PrivateKey, *, now_ms: int) -> bool:
        """Return whether a new call key is needed.

        That is so if there is no call key, or if its certificate is a day old, signed with another node key, or
        rejected by other nodes because its time is in the future.
        """
        card = self.card
        if card is None or card.key_id != node_key.key_id:
            return True
        return now_ms - card.from_ms >= REPLACE_MS or _is_ahead(card, now_ms)

    def expire(self, *, now_ms: int) -> None:
        """Remove expired keys."""
        over = [key_id for key_id, own in self._keys.items() if own.card.until_ms <= now_ms and own is not self._latest]
        for key_id in over:
            del self._keys[key_id]

    def encrypt(self, content: bytes, addressee: CallKeyCertificate, *, now_ms: int) -> Sealed:
        """Encrypt ``content`` for the node whose call key is in the certificate ``addressee``.

        This node needs a call key of its own: call ``renew`` first.
        """
        own = self._latest
        assert own is not None
        other_id = _id_of(addressee.call_key)
        number, text = self._cipher_pair(own, other_id, addressee).sealer.encrypt(content, now_ms=now_ms)
        return Sealed(own.card.key_id, addressee.key_id, own.private.key_id, other_id, number, text)

    def skip_number(self, addressee: CallKeyCertificate) -> None:
        """Leave out a message number, so that the other node notices that a message to it could not be sent."""
        assert self._latest is not None
        self._cipher_pair(self._latest, _id_of(addressee.call_key), addressee).sealer.skip_number()

    def decrypt(self, message: Sealed, sender: CallKeyCertificate | None, *, now_ms: int) -> DecryptedMessage | None:
        """Return a decrypted message, or None if its keys are unknown, as after a restart. Raises UndecryptableError.

        sender: the latest certificate of the node that sent the message.
        """
        own = self._keys.get(message.addressee_key)
        if own is None:
            return None
        pair = own.pairs.get((message.sender, message.sender_key))
        if pair is None:
            if sender is None or key_id_of(sender.call_key) != message.sender_key:
                return None
            pair = self._cipher_pair(own, message.sender_key, sender)
        return pair.opener.decrypt(message.number, message.text, now_ms=now_ms)

    def _cipher_pair(self, own: _OwnKey, other_id: bytes, other: CallKeyCertificate) -> _CipherPair:
        pair = own.pairs.get((other.key_id, other_id))
        if pair is None:
            shared = own.private.exchange(other.call_key)
            nodes = (own.card.key_id, other.key_id)
            keys = (own.private.public_key, other.call_key)
            there = derive_key(shared, self._chain_id, nodes, keys)
            back = derive_key(shared, self._chain_id, nodes[::-1], keys[::-1])
            pair = own.pairs[other.key_id, other_id] = _CipherPair(MessageEncryptor(there), MessageDecryptor(back))
        return pair

    def _make_card(self, node_key: PrivateKey, call_key: bytes, from_ms: int, until_ms: int) -> CallKeyCertificate:
        card = CallKeyCertificate(node_key.key_id, call_key, from_ms, until_ms, bytes(64))
        signature = node_key.sign(call_key_digest(self._chain_id, card))
        return CallKeyCertificate(node_key.key_id, call_key, from_ms, until_ms, signature)


def is_after_restart(card: CallKeyCertificate, before: CallKeyCertificate | None) -> bool:
    """Return whether a new call-key certificate shows that its node has restarted.

    Without a restart, a node replaces its call key only after a day. before: the previous certificate of the node; None
    if unknown, which counts as a restart.
    """
    return card.until_ms > card.from_ms and (before is None or card.from_ms < before.from_ms + REPLACE_MS)


def _is_ahead(card: CallKeyCertificate, now_ms: int) -> bool:
    """Return whether a certificate begins so far in the future, by this node's clock, that other nodes reject it."""
    return card.from_ms > now_ms + limits.CARD_AHEAD_MS_MAX
