"""Decrypts the messages between the carrier and its partners on a chain, and reads those that decide amounts.

Source: docs/spec/protocol.md, "Letters".
"""

from bisect import insort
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
from ledger.storage.durable_files import is_present
from ledger.transaction import Kind
from ledgerd.carrier.audit.chains import FinalTransaction
from ledgerd.carrier.audit.sources import ChainFiles
from ledgerd.carrier.audit.steps import STATEMENT_DIGEST_TAG, Array, Closing, Details, Statement
from ledgerd.carrier.audit.units import Days
from ledgerd.records.vault.key_files import derive_key

_NONCE_BYTES = 12
_SALT_BYTES = 32
_HEAD_BYTES = 64
_LENGTH_BYTES = 4
_DETAILS_TAGS: Final = (1, 12)
_SIGNED_STEP_TAG: Final = 6
_CALLS_OF_CLAIM: Final = 6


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
    height: int
    time_ms: int
    contents: Contents


class AcceptedOffer(NamedTuple):
    """An agreement, with its block."""

    offer: Offer
    height: int


class AgreedStatement(NamedTuple):
    """A statement that both carriers have signed."""

    days: Days
    made_by: int
    cut_off: int
    """The last block whose records it covers."""
    agreed_height: int
    closing: Closing | None
    """None if it has no lines."""
    is_overridden: bool
    """Whether this carrier has accepted an obstacle in order to sign it."""


class ReportedPrice(msgspec.Struct, gc=False):
    """What a partner says that one of its own records costs."""

    partner: str
    place: str
    is_incoming: bool
    units: int


class _ListedRecord(Array, frozen=True):
    tx_id: bytes
    position: int
    seconds: int
    amount: int


class _ListedCall(Array, frozen=True):
    charged_by: int
    destination: str
    sides: tuple[_ListedRecord | None, _ListedRecord | None]


class _StoredKeys(Array, frozen=True):
    mailboxes: list[bytes]


class Mail:
    """What the carrier and each partner have sent each other.

    Attributes:
        letters: by partner, the earliest first.
        accepted: the offers that became agreements, by partner.
        reported: the prices in the partners' claims and lists of calls. The reader removes those that it has stored.
        unreadable: the partners with a message that cannot be decrypted, as all are in an export.
    """

    def __init__(self, chain: ChainFiles, own: str) -> None:
        """Raises StoreDamaged."""
        self._own = own
        self._chain_id = chain_id_of(chain.genesis)
        self._keys = _read_mailbox_keys(chain)
        self.letters = defaultdict[str, list[Letter]](list)
        self.accepted = defaultdict[str, list[AcceptedOffer]](list)
        self.unreadable = set[str]()
        self.reported = list[ReportedPrice]()
        self._signed = dict[tuple[str, str, int, int], bytes]()
        """The latest statement, by who has signed it, its addressee and its days."""
        self._agreed_heights = dict[bytes, int]()

    def add(self, transaction: FinalTransaction) -> None:
        """Note a transaction if it is between the carrier and a partner."""
        sender = transaction.sender
        item = transaction.items[0]
        block = transaction.block
        if transaction.kind is Kind.STATEMENT:
            signed = decode(item, StatementDigest)
            self._signed[sender, signed.member_id, signed.first_day, signed.last_day] = signed.digest
            answered = self._signed.get((signed.member_id, sender, signed.first_day, signed.last_day))
            if answered == signed.digest and self._partner_of(sender, signed.member_id):
                self._agreed_heights[signed.digest] = block.height
        elif transaction.kind is Kind.AGREEMENT:
            agreement = decode(item, Agreement)
            if agreement.accepted and (partner := self._partner_of(sender, agreement.member_id)):
                self.accepted[partner].append(AcceptedOffer(agreement.accepted.offer, block.height))
        elif transaction.kind is Kind.LETTER:
            message = decode(item, EncryptedMessage)
            if not (partner := self._partner_of(sender, message.member_id)):
                return
            if (contents := self._decrypt(sender, message)) is None:
                self.unreadable.add(partner)
            elif contents.calls is None and contents.claim is None:
                letter = Letter(transaction.tx_id, sender, block.height, block.time_ms, contents)
                insort(self.letters[partner], letter, key=lambda each: (each.height, each.tx_id))
            elif sender == partner:
                self._add_reported(partner, contents)

    def _add_reported(self, partner: str, contents: Contents) -> None:
        their_side = int(partner > self._own)
        # The service ignores an invalid message too.
        with suppress(LookupError, TypeError, ValueError):
            listed = contents.calls[0] if contents.calls else contents.claim[_CALLS_OF_CLAIM]
            for call in msgspec.convert(listed, list[_ListedCall]):
                if (side := call.sides[their_side]) is not None:
                    place = f"{side.tx_id.hex()}/{side.position}"
                    is_incoming = call.charged_by != their_side
                    self.reported.append(ReportedPrice(partner, place, is_incoming, side.amount))

    def _partner_of(self, sender: str, addressee: str) -> str:
        return addressee if sender == self._own else sender if addressee == self._own else ""

    def _decrypt(self, sender: str, message: EncryptedMessage) -> Contents | None:
        own = message.sender_key
        other = message.addressee_key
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

    def forgotten_before(self, partner: str) -> int:
        """Return the day before which either carrier has reported deleting its link keys; 0 if neither has."""
        reports = (letter.contents.forgotten for letter in self.letters[partner])
        return max((report[0] for report in reports if report), default=0)

    def agreed_statements(self) -> dict[str, Closing | None]:
        """Return by digest the statements that both parties have signed; None if their lines are unknown."""
        closings = (each.closing for partner in list(self.letters) for each in self.statements_with(partner))
        unknown: dict[str, Closing | None] = dict.fromkeys(digest.hex() for digest in self._agreed_heights)
        return unknown | {closing.digest.hex(): closing for closing in closings if closing}

    def statements_with(self, partner: str) -> list[AgreedStatement]:
        """Return the agreed statements whose messages can be read, in the order in which they were agreed."""
        details = [part for _, part in self.account_parts(partner, *_DETAILS_TAGS)]
        steps = (part for letter, part in self.account_parts(partner, _SIGNED_STEP_TAG) if letter.sender == self._own)
        overridden = {subject for _, subject, _, _, _, overrides, *_ in steps if overrides}
        agreed = {}
        for letter in self.letters[partner]:
            stated, secret, *_ = letter.contents.stated or (None, b"")
            if (digest := sha256(STATEMENT_DIGEST_TAG + encode(stated)).digest()) not in self._agreed_heights:
                continue
            # The statement's salt commits to its lines.
            statement = msgspec.convert(stated, Statement)
            own = (part for part in details if hmac_sha256(secret, b"statement" + encode(part)) == statement.salt)
            closing = next((Closing(digest, statement, msgspec.convert(part, Details)) for part in own), None)
            agreed[digest] = AgreedStatement(
                days=(statement.period.first_day, statement.period.last_day),
                made_by=statement.period.made_by,
                cut_off=closing.details.height if closing else letter.height,
                agreed_height=self._agreed_heights[digest],
                closing=closing,
                is_overridden=digest in overridden,
            )
        return sorted(agreed.values(), key=lambda each: each.agreed_height)


def _read_mailbox_keys(chain: ChainFiles) -> dict[bytes, PrivateKey]:
    path = chain.settlement / "keys"
    if chain.secret is None or not is_present(path):
        return {}
    data = path.read_bytes()
    cipher = AESGCM(derive_key(chain.secret, "settlement"))
    try:
        stored = msgspec.msgpack.decode(
            cipher.decrypt(data[:_NONCE_BYTES], data[_NONCE_BYTES:], None), type=_StoredKeys
        )
    except InvalidTag, ValueError:
        raise StoreDamaged("the file was changed or is damaged", where=str(path)) from None
    keys = (PrivateKey.from_pem(pem, where=str(path)) for pem in stored.mailboxes)
    return {key.public_key: key for key in keys}
