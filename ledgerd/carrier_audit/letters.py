"""Decrypts the messages between the carrier and its partners on a chain, and reads those that decide amounts.

Source: docs/spec/protocol.md, "Letters".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from typing import Any, Final, NamedTuple

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from ledger.codec import decode, encode
from ledger.crypto import PrivateKey, hmac_sha256
from ledger.errors import StoreDamaged
from ledger.genesis import chain_id_of
from ledger.state.agreements import Agreement, EncryptedMessage, Offer
from ledger.state.statements import StatementDigest
from ledger.transaction import Kind
from ledgerd.carrier_audit.chains import FinalTransaction
from ledgerd.carrier_audit.sources import ChainFiles
from ledgerd.carrier_audit.steps import STATEMENT_DIGEST_TAG, Array, Closing, Details, Statement
from ledgerd.vault.key_files import derive_key

_NONCE_BYTES, _SALT_BYTES, _HEAD_BYTES, _LENGTH_BYTES = 12, 32, 64, 4
_DETAILS_TAGS: Final = (1, 12)


class Contents(Array, frozen=True):
    """A message, of which one field is set. Each is a list, as it was encoded."""

    offered: list[Any] | None
    prices: list[Any] | None
    stated: list[Any] | None
    calls: Any
    claim: Any
    said: Any
    award: Any
    forgotten: Any = None
    conditional: list[Any] | None = None
    account: list[Any] | None = None
    rates: list[Any] | None = None


class Letter(NamedTuple):
    """A decrypted message."""

    tx_id: str
    sender: str
    time_ms: int
    contents: Contents


class _StoredKeys(Array, frozen=True):
    mailboxes: list[bytes]


class Mail:
    """What the carrier and each partner have sent each other.

    Attributes:
        letters: by partner, the earliest first.
        accepted: the offers that became agreements, by partner.
        unreadable: the partners with a message that cannot be decrypted, as all are in an export.
    """

    def __init__(self, chain: ChainFiles, own: str) -> None:
        """Raises StoreDamaged."""
        self._own, self._chain_id, self._keys = own, chain_id_of(chain.genesis), _read_mailbox_keys(chain)
        self.letters, self.accepted = defaultdict[str, list[Letter]](list), defaultdict[str, list[Offer]](list)
        self.unreadable, self._signers = set[str](), defaultdict[bytes, set[str]](set)

    def add(self, transaction: FinalTransaction) -> None:
        """Note a transaction if it is between the carrier and a partner."""
        sender, item = transaction.sender, transaction.items[0]
        if transaction.kind is Kind.STATEMENT:
            self._signers[decode(item, StatementDigest).digest].add(sender)
        elif transaction.kind is Kind.AGREEMENT:
            agreement = decode(item, Agreement)
            if agreement.accepted and (partner := self._partner_of(sender, agreement.member_id)):
                self.accepted[partner].append(agreement.accepted.offer)
        elif transaction.kind is Kind.LETTER:
            message = decode(item, EncryptedMessage)
            if not (partner := self._partner_of(sender, message.member_id)):
                return
            if (contents := self._decrypt(sender, message)) is None:
                self.unreadable.add(partner)
            elif contents.calls is None and contents.claim is None:
                self.letters[partner].append(Letter(transaction.tx_id, sender, transaction.block.time_ms, contents))

    def _partner_of(self, sender: str, addressee: str) -> str:
        return addressee if sender == self._own else sender if addressee == self._own else ""

    def _decrypt(self, sender: str, message: EncryptedMessage) -> Contents | None:
        own, other = message.sender_key, message.addressee_key
        if sender != self._own:
            own, other = other, own
        with suppress(KeyError, InvalidTag, ValueError):
            info = b"ledgerd/letter/1/" + encode([self._chain_id, sender, message.member_id])
            key = HKDF(SHA256(), 32, message.sealed[:_SALT_BYTES], info).derive(self._keys[own].exchange(other))
            text = AESGCM(hmac_sha256(key, b"seal")).decrypt(bytes(_NONCE_BYTES), message.sealed[_HEAD_BYTES:], None)
            return msgspec.msgpack.decode(text[_LENGTH_BYTES:][: int.from_bytes(text[:_LENGTH_BYTES])], type=Contents)
        return None

    def account_parts(self, partner: str, *tags: int) -> Iterator[tuple[Letter, list[Any]]]:
        """Yield the messages about an account that have one of some tags."""
        parts = ((letter, letter.contents.account) for letter in self.letters[partner])
        return ((letter, part) for letter, part in parts if part and part[0] in tags)

    def agreed_statements(self) -> dict[str, Closing | None]:
        """Return by digest the statements that both parties have signed; None if their lines are unknown."""
        signed = (digest for digest, signers in self._signers.items() if self._own in signers and len(signers) > 1)
        agreed: dict[str, Closing | None] = dict.fromkeys(digest.hex() for digest in signed)
        for partner, letters in self.letters.items():
            for statement, secret in (letter.contents.stated[:2] for letter in letters if letter.contents.stated):
                digest = sha256(STATEMENT_DIGEST_TAG + encode(statement)).digest()
                for _, details in self.account_parts(partner, *_DETAILS_TAGS) if digest.hex() in agreed else ():
                    # The statement's salt commits to its lines.
                    if hmac_sha256(secret, b"statement" + encode(details)) == statement[1]:
                        parts = msgspec.convert((statement, details), tuple[Statement, Details])
                        agreed[digest.hex()] = Closing(digest, *parts)
        return agreed


def _read_mailbox_keys(chain: ChainFiles) -> dict[bytes, PrivateKey]:
    path = chain.settlement / "keys"
    if chain.secret is None or not path.exists():
        return {}
    data, cipher = path.read_bytes(), AESGCM(derive_key(chain.secret, "settlement"))
    try:
        stored = msgspec.msgpack.decode(
            cipher.decrypt(data[:_NONCE_BYTES], data[_NONCE_BYTES:], None), type=_StoredKeys
        )
    except (InvalidTag, ValueError):
        raise StoreDamaged("the file was changed or is damaged", where=str(path)) from None
    keys = (PrivateKey.from_pem(pem, where=str(path)) for pem in stored.mailboxes)
    return {key.public_key: key for key in keys}
