"""Encrypted messages between two carriers (called letters in the protocol).

Each message has its own key, which is derived from long-term keys of both carriers, called mailbox keys. To show a
message to an arbiter, a carrier gives away this key. The message contains a hash of the key, so that the carrier cannot
show another key, with which the message would have another text.

No kind of message has a field for telephone numbers.

Source: docs/spec/protocol.md, "Letters".
"""

from collections.abc import Iterator, Sequence
from hmac import compare_digest
from typing import Annotated, Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from msgspec import Meta

from ledger.codec import U32, Bytes32, Wire, decode, encode
from ledger.crypto import PrivateKey, hmac_sha256
from ledger.errors import FieldError, LedgerError
from ledger.state.agreements import LETTER_BYTES_MAX, EncryptedMessage, Offer
from ledger.state.decision import KeySignature
from ledger.state_entries import Day
from ledgerd.carrier.billing.formats.price_lists import ConditionalPriceRow, PriceConditions, PriceRow
from ledgerd.carrier.billing.formats.statement import StatementWithSecret
from ledgerd.carrier.settlement.messages.agreement_terms import Terms
from ledgerd.carrier.settlement.messages.claims import CallList, Claim, SignedAward, StepComment, split_for_messages
from ledgerd.carrier.settlement.messages.partner_messages import AccountMessage
from ledgerd.carrier.settlement.messages.rate_notices import ProductRateNotice, RateNotice, RatePart

SALT_BYTES: Final = 32
HEAD_BYTES: Final = SALT_BYTES + 32
"""Length of what comes before the encrypted text: salt and hash of the key."""
LENGTH_BYTES: Final = 4
TEXT_BYTES_MAX: Final = LETTER_BYTES_MAX - HEAD_BYTES - 16
PART_BYTES_MAX: Final = 60_000
"""Largest size of the prices in one message."""
_NONCE: Final = bytes(12)
"""A constant nonce is safe, because each key encrypts only one message."""


class OfferWithTerms(Wire, frozen=True):
    """An offer of an agreement, with its terms and the sender's signature."""

    offer: Offer
    consent: KeySignature
    terms: Terms


class PriceListPart(Wire, frozen=True):
    """A part of a price list."""

    digest: Bytes32
    """Digest of the whole price list."""
    first: U32
    """Position of the first row in the list."""
    rows: Annotated[list[PriceRow], Meta(min_length=1, max_length=20_000)]


class ConditionalPrices(Wire, frozen=True):
    """A part of a price list whose prices have conditions, such as the hour. Since version 3 of the protocol."""

    digest: Bytes32
    """Digest of the whole price list."""
    first: U32
    """Position of the first row in the list."""
    conditions: PriceConditions
    """The conditions of the whole price list, repeated in each part."""
    rows: Annotated[list[ConditionalPriceRow], Meta(min_length=1, max_length=20_000)]


class ReferenceKeyDeletionNotice(Wire, frozen=True):
    """Tells a partner that the sender has deleted its partner-reference keys of the days before ``before_day``.

    This also asks the partner to delete its own keys of these days.
    """

    before_day: Day


class MessageContents(Wire, frozen=True):
    """The content of a message; exactly one field is set."""

    offered: OfferWithTerms | None = None
    prices: PriceListPart | None = None
    stated: StatementWithSecret | None = None
    calls: CallList | None = None
    """Further calls of a claim, or calls of a statement that only the sender recorded."""
    claim: Claim | None = None
    said: StepComment | None = None
    award: SignedAward | None = None
    forgotten: ReferenceKeyDeletionNotice | None = None
    """Left out of the encoding if this field and ``conditional`` are null, so that it has seven fields."""
    conditional: ConditionalPrices | None = None
    """Left out of the encoding if it and all later fields are null, and so are these."""
    account: AccountMessage | None = None
    rates: RatePart | RateNotice | ProductRateNotice | None = None


_FIELD_COUNT: Final = len(MessageContents.__struct_fields__)
_REQUIRED_FIELDS: Final = 7
"""Fields that are always encoded."""
_ARRAY_TAG: Final = 0x90
"""Added to the number of fields, this gives the first byte of an array in MessagePack."""
_NULL: Final = b"\xc0"


class UnreadableMessage(LedgerError):
    """A message that cannot be decrypted or has unknown contents."""

    code = "unreadable-letter"


def derive_message_key(own: PrivateKey, other: bytes, chain_id: bytes, pair: tuple[str, str], salt: bytes) -> bytes:
    """Derive the key of a message from the long-term keys of sender and recipient.

    own: private key of one of them. other: public key of the other. pair: names of sender and recipient.
    """
    info = b"ledgerd/letter/1/" + encode([chain_id, *pair])
    return HKDF(algorithm=SHA256(), length=32, salt=salt, info=info).derive(own.exchange(other))


def encode_contents(contents: MessageContents) -> bytes:
    """Encode the content of a message.

    The last fields are left out if they are null, because partners expect that form.
    """
    text = encode(contents)
    count = _FIELD_COUNT
    while count > _REQUIRED_FIELDS and getattr(contents, MessageContents.__struct_fields__[count - 1]) is None:
        text = text[:-1]
        count = count - 1
    return bytes([_ARRAY_TAG | count]) + text[1:]


def encrypt_message(contents: MessageContents, key: bytes, salt: bytes) -> bytes:
    """Encrypt a message, padded to the next power of two. Raises FieldError if it is too long."""
    text = encode_contents(contents)
    length = LENGTH_BYTES + len(text)
    if length > TEXT_BYTES_MAX:
        expected = f"at most {TEXT_BYTES_MAX} bytes"
        raise FieldError("the message is too large", where="letter", expected=expected, actual=length)
    padded = (len(text).to_bytes(LENGTH_BYTES) + text).ljust(min(1 << (length - 1).bit_length(), TEXT_BYTES_MAX), b"\0")
    return salt + _key_hash(key) + AESGCM(_cipher_key(key)).encrypt(_NONCE, padded, None)


def decrypt_message(sealed: bytes, key: bytes) -> MessageContents:
    """Return the content of a message. Raises UnreadableMessage."""
    if not compare_digest(sealed[SALT_BYTES:HEAD_BYTES], _key_hash(key)):
        raise UnreadableMessage("the message was encrypted with a different key", where="letter")
    try:
        padded = AESGCM(_cipher_key(key)).decrypt(_NONCE, sealed[HEAD_BYTES:], None)
        length = int.from_bytes(padded[:LENGTH_BYTES])
        text = padded[LENGTH_BYTES : LENGTH_BYTES + length]
        missing = (
            _FIELD_COUNT - (text[0] & ~_ARRAY_TAG)
            if text and _REQUIRED_FIELDS <= text[0] ^ _ARRAY_TAG < _FIELD_COUNT
            else 0
        )
        contents = decode(
            bytes([_ARRAY_TAG | _FIELD_COUNT]) + text[1:] + missing * _NULL if missing else text, MessageContents
        )
    except (InvalidTag, ValueError, LedgerError) as error:
        raise UnreadableMessage(f"cannot read the message: {error or 'damaged'}", where="letter") from None
    if sum(getattr(contents, name) is not None for name in contents.__struct_fields__) != 1:
        raise UnreadableMessage("unsupported message type", where="letter")
    return contents


def make_message(
    contents: MessageContents, *, own: PrivateKey, other: bytes, chain_id: bytes, pair: tuple[str, str], salt: bytes
) -> EncryptedMessage:
    """Return an encrypted message for the chain.

    own: the sender's private key. other: the recipient's public key. pair: names of sender and recipient. salt: random
    bytes.
    """
    key = derive_message_key(own, other, chain_id, pair, salt)
    return EncryptedMessage(pair[1], own.public_key, other, encrypt_message(contents, key, salt))


def recover_message_key(message: EncryptedMessage, own: PrivateKey, *, chain_id: bytes, sender: str) -> bytes:
    """Return the key that decrypts a message which we sent or received.

    own: our private key for messages, whose public key is in the message. sender: name of the member that sent it.
    """
    other = message.sender_key if message.addressee_key == own.public_key else message.addressee_key
    return derive_message_key(own, other, chain_id, (sender, message.member_id), message.sealed[:SALT_BYTES])


def split_price_list(
    rows: Sequence[PriceRow], digest: bytes, conditions: PriceConditions | None = None
) -> Iterator[MessageContents]:
    """Yield the messages that together contain a price list."""
    first = 0
    for part in split_for_messages(rows, PART_BYTES_MAX) if rows else ():
        if conditions is None:
            yield MessageContents(prices=PriceListPart(digest, first, part))
        else:
            priced = [row for row in part if isinstance(row, ConditionalPriceRow)]
            yield MessageContents(conditional=ConditionalPrices(digest, first, conditions, priced))
        first += len(part)


def _key_hash(key: bytes) -> bytes:
    return hmac_sha256(key, b"name")


def _cipher_key(key: bytes) -> bytes:
    return hmac_sha256(key, b"seal")
