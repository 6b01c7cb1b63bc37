"""Encrypted messages between members, the public keys for them (mailbox keys), and agreements of two members.

The chain holds no terms, only a digest that both signed. One member makes an offer in an encrypted message; the other
submits it together with its own signature. So nobody learns of an offer that was not accepted.

Source: docs/spec/protocol.md, "Agreements and letters".
"""

from typing import Annotated, Final

from msgspec import Meta
from msgspec.structs import replace

from ledger.codec import Bytes32, Bytes33, MemberId, TimeMs, Wire
from ledger.crypto import check_public_key, hash_of, is_valid_signature
from ledger.errors import InvalidTransaction, UnusableTransaction
from ledger.genesis import Role
from ledger.state.decision import KeySignature
from ledger.state.governance_payloads import TransactionContext
from ledger.state.state import State
from ledger.state_entries import AgreementEntry, AgreementNumber, Day, DisputeRules, MailboxEntry
from ledger.storage.store import KeySpace
from ledger.util.time_units import DAY_MS

LETTER_BYTES_MAX: Final = 64 * 1024
"""Longest encrypted contents of a message."""
LETTERS_PER_BLOCK_MAX: Final = 32
LETTERS_PER_MEMBER_MAX: Final = 4
"""Most encrypted messages of one member in one block."""
LETTER_PREFIX: Final = KeySpace.META.value + b"letter/"
"""Beginning of the keys of rows by which encrypted messages are found: height (8 bytes) and id (32 bytes) of the
transaction -> sender and recipient.
"""


class Mailbox(Wire, frozen=True):
    """Payload of a ``mailbox`` transaction: the public key for encrypted messages to the sender."""

    public_key: Bytes33 | None
    """Null: the sender accepts no messages."""


class EncryptedMessage(Wire, frozen=True):
    """Payload of a ``letter`` transaction: an encrypted message to another member."""

    member_id: MemberId
    """The recipient."""
    sender_key: Bytes33
    """The mailbox keys of sender and recipient with which it was encrypted."""
    addressee_key: Bytes33
    sealed: Annotated[bytes, Meta(min_length=1, max_length=LETTER_BYTES_MAX)]


class Offer(Wire, frozen=True):
    """The offer of an agreement, which one member makes to another."""

    number: AgreementNumber
    """Number of the agreement: 1 for the first between the two members, then one more each time."""
    first_day: Day
    terms: Bytes32
    """Salted digest of the terms, which are private."""
    public_key: Bytes33
    """The offering member's key, from which both derive the secret for partner references."""
    expires_ms: TimeMs
    """Block time from which on it cannot be accepted."""
    disputes: DisputeRules


class AcceptedOffer(Wire, frozen=True):
    """An offer with the signature of the member that made it, and a public key of the member that accepts it."""

    offer: Offer
    consent: KeySignature
    """Signature over ``offer_digest`` by a govern key of the member that made the offer."""
    public_key: Bytes33
    """The accepting member's key, from which both derive the same secret together with the key in the offer."""


class Agreement(Wire, frozen=True):
    """Payload of an ``agreement`` transaction: accepts the other member's offer, or ends the agreement."""

    member_id: MemberId
    """The other member."""
    accepted: AcceptedOffer | None
    """Null: the agreement ends."""


def offer_digest(chain_id: bytes, offering: str, accepting: str, offer: Offer, *, cleared_height: int = 0) -> bytes:
    """Return the digest that a member signs to make an offer.

    offering, accepting: the two members. cleared_height: from the ``MemberEntry`` of the accepting member. With it, the
    offer is not valid for a new member that later gets the same name.
    """
    return hash_of("agreement", signed_offer(chain_id, offering, accepting, offer, cleared_height=cleared_height))


def signed_offer(
    chain_id: bytes, offering: str, accepting: str, offer: Offer, *, cleared_height: int
) -> tuple[bytes, str, str, int, Offer]:
    """Return the value whose hash is ``offer_digest``."""
    return chain_id, offering, accepting, cleared_height, offer


def pair_of(a: str, b: str) -> tuple[str, str]:
    """Return the names of two members in alphabetical order, as in the keys of state entries."""
    return (a, b) if a < b else (b, a)


# -- by itself -----------------------------------------------------------------------------------------------------


def check_mailbox(payload: Mailbox) -> None:
    """Check that a member's new public key for encrypted messages is valid. Raises BadSignature."""
    if payload.public_key is not None:
        # [REJECT] The mailbox key is a point on P-256
        check_public_key(payload.public_key)


def check_agreement(payload: Agreement) -> None:
    """Check the public keys in an agreement. Raises BadSignature or InvalidTransaction."""
    accepted = payload.accepted
    if accepted is None:
        return
    # [REJECT] The keys of the proposer, the arbiter and the acceptor are points on P-256
    check_public_key(accepted.offer.public_key, where="accepted.offer.public_key")
    if accepted.offer.disputes.arbiter is not None:
        check_public_key(accepted.offer.disputes.arbiter, where="accepted.offer.disputes.arbiter")
    check_public_key(accepted.public_key, where="accepted.public_key")
    # [REJECT] The two parties' keys differ, so that one party's partner references cannot pass for the other's
    if accepted.public_key == accepted.offer.public_key:
        raise InvalidTransaction(
            "the key belongs to the proposer", where="accepted.public_key", expected="a different key"
        )


def without_contents(letter: EncryptedMessage) -> EncryptedMessage:
    """Return a message without its encrypted contents, which a pending transaction need not keep in memory."""
    return replace(letter, sealed=b"")


# -- on the state --------------------------------------------------------------------------------------------------


def apply_mailbox(state: State, payload: Mailbox, context: TransactionContext) -> State:
    """Return the state with the sender's new public key for encrypted messages, or without one.

    Raises UnusableTransaction if the sender is no member, or has no such key to remove.
    """
    member_id = context.member_id
    check_member(state, member_id)
    if payload.public_key is not None:
        return state.changed({("mailbox", member_id): MailboxEntry(payload.public_key)})
    # [IGNORE] A member that gives up its mailbox has one
    if member_id not in state.entries_of("mailbox"):
        raise UnusableTransaction("the member has no mailbox", "public_key", "", "")
    return state.changed({("mailbox", member_id): None})


def apply_message(state: State, letter: EncryptedMessage, context: TransactionContext) -> State:
    """Return the state unchanged, because messages do not affect it.

    Raises UnusableTransaction unless the message was encrypted with the present mailbox keys of sender and recipient.
    """
    member_id = context.member_id
    check_members(state, member_id, letter.member_id)
    mailboxes = state.entries_of("mailbox")
    for name, where, key in (
        (member_id, "sender_key", letter.sender_key),
        (letter.member_id, "addressee_key", letter.addressee_key),
    ):
        # [IGNORE] The message is encrypted with the present mailbox keys of its sender and its recipient
        if mailboxes.get(name) != MailboxEntry(key):
            raise UnusableTransaction(
                "the key is not this member's current mailbox key", where, f"the mailbox key of {name}", key
            )
    return state


def apply_agreement(state: State, payload: Agreement, context: TransactionContext) -> State:
    """Return the state after the sender accepted or ended an agreement. Raises UnusableTransaction."""
    member_id = context.member_id
    time_ms = context.time_ms
    other = payload.member_id
    accepted = payload.accepted
    check_members(state, member_id, other)
    pair = pair_of(member_id, other)
    present: AgreementEntry | None = state.entries_of("agreement").get(pair)
    if accepted is None:
        # [IGNORE] The agreement that is to end is in force
        if present is None or present.last_day is not None:
            raise UnusableTransaction("no agreement between these members is in force", "accepted", "", "")
        return state.changed({("agreement", *pair): replace(present, last_day=time_ms // DAY_MS)})
    offer = accepted.offer
    number = present.number + 1 if present is not None else 1
    # [IGNORE] The offer has the pair's next number, so it is accepted only once, and never after a later offer
    if offer.number != number:
        raise UnusableTransaction(
            "the agreement number is out of sequence",
            "accepted.offer.number",
            number,
            offer.number,
        )
    # [IGNORE] The offer has not expired
    if offer.expires_ms <= time_ms:
        raise UnusableTransaction(
            "the offer has expired", "accepted.offer.expires_ms", f"> {time_ms}", offer.expires_ms
        )
    key = state.key_with_role(accepted.consent.key_id, Role.GOVERN)
    cleared_height = state.members[member_id].cleared_height
    digest = offer_digest(context.chain_id, other, member_id, offer, cleared_height=cleared_height)
    # [IGNORE] The offer is signed by an active govern key of the partner
    if (
        key is None
        or key.member_id != other
        or not is_valid_signature(key.public_key, digest, accepted.consent.signature)
    ):
        expected = f"a signature by an active govern key of {other}"
        raise UnusableTransaction(
            "the other member has not signed the offer", "accepted.consent", expected, accepted.consent.key_id
        )
    keys = [offer.public_key, accepted.public_key]
    entry = AgreementEntry(
        number, offer.first_day, None, offer.terms, keys if other < member_id else keys[::-1], offer.disputes
    )
    return state.changed({("agreement", *pair): entry})


def check_member(state: State, member_id: str) -> None:
    """Raise UnusableTransaction unless ``member_id``, the sender, is a member of the chain."""
    # [IGNORE] The sender is still a member
    if member_id not in state.members:
        raise UnusableTransaction("unknown member", "envelope.member_id", "", member_id)


def check_members(state: State, member_id: str, other: str) -> None:
    """Raise UnusableTransaction unless both are members of the chain, and different ones."""
    check_member(state, member_id)
    # [IGNORE] The partner is a member, and is not the sender
    if other not in state.members or other == member_id:
        raise UnusableTransaction("the partner must be another member of this chain", "member_id", "", other)
