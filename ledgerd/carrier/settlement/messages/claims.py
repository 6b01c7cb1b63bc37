"""Claims in disputes: the disputed calls, how each carrier recorded them, and the claimed amount.

A carrier that opens a dispute claims that its own records of these calls are right. ``whole`` is the amount that it
would gain; no counter-offer or award can be higher. No field can contain a telephone number.

Source: docs/spec/protocol.md, "Claims".
"""

from collections.abc import Iterator, Sequence
from hashlib import sha256
from typing import Annotated, Final, Literal

from msgspec import Meta

from ledger.codec import U32, Bytes32, Bytes64, Count, Wire, encode
from ledger.state.disputes import Step
from ledger.state_entries import DisputeReason
from ledgerd.carrier.billing.formats.comments import Comment
from ledgerd.carrier.billing.formats.price_lists import Destination

CALLS_BYTES_MAX: Final = 56_000
"""Largest size of the calls in one message."""
CALL_MESSAGES_MAX: Final = 32
"""Largest number of messages with the calls of a claim, in addition to the claim's own message. Further calls are only
in its totals.
"""
_AWARD: Final = b"ledgerd/settlement/award/1\0"


class CallSide(Wire, frozen=True):
    """One carrier's record of a disputed call."""

    tx_id: Bytes32
    index: U32
    seconds: Count
    amount: Count
    """In 10^-4 of the currency."""

    @property
    def record_place(self) -> str:
        """Return the place of the record on the chain: ``TX_ID/INDEX``."""
        return f"{self.tx_id.hex()}/{self.index}"


class DisputedCall(Wire, frozen=True):
    """A call as both carriers recorded it."""

    charged_by: Literal[0, 1]
    """The carrier that charges for the call: 0 or 1 in the order of their names."""
    destination: Destination
    sides: Annotated[list[CallSide | None], Meta(min_length=2, max_length=2)]
    """The records of both carriers, in the order of their names; null: no record."""

    def gain_for(self, member: int) -> int:
        """Return what a carrier gains if its own record of the call is right, and not the other carrier's.

        The amount is in 10^-4 of the currency, and negative for a loss. member: the carrier, 0 or 1 in the order of the
        two names.
        """
        own, other = (side.amount if side is not None else 0 for side in (self.sides[member], self.sides[1 - member]))
        return own - other if self.charged_by == member else other - own


Calls = Annotated[list[DisputedCall], Meta(max_length=1_000)]


class Claim(Wire, frozen=True):
    """A claim in a dispute, or a counter-offer to it."""

    dispute_id: Bytes32 | None
    """Null in the message that opens the dispute."""
    reason: DisputeReason
    statement: Bytes32
    """Digest of the disputed statement."""
    whole: Count
    """What the carrier that opened the dispute gains if its records are right, in 10^-4 of the currency.

    No result can be higher.
    """
    amount: Count
    """The amount that is claimed or offered."""
    count: Count
    """Number of all disputed calls."""
    calls: Calls
    """The calls with the largest amounts."""
    more: Annotated[list[Bytes32], Meta(max_length=CALL_MESSAGES_MAX)]
    """Ids of messages with further calls."""
    words: Comment


class CallList(Wire, frozen=True):
    """A message with calls of a claim or a statement."""

    calls: Calls


class StepComment(Wire, frozen=True):
    """A comment on a step in a dispute."""

    dispute_id: Bytes32
    step: Step
    words: Comment


class Award(Wire, frozen=True):
    """The decision of an arbiter."""

    version: Literal[1]
    salt: Bytes32
    chain_id: Bytes32
    dispute_id: Bytes32
    amount: Count
    """Credited to the carrier that opened the dispute, in 10^-4 of the currency."""
    words: Comment


class SignedAward(Wire, frozen=True):
    """An award with the arbiter's signature."""

    award: Award
    signature: Bytes64
    """The arbiter's signature of the digest from ``ledger.state.disputes.award_digest``."""


def award_document_digest(award: Award) -> bytes:
    """Return the digest of an award, by which the decision of the arbiter is recorded on the chain."""
    return sha256(_AWARD + encode(award)).digest()


def is_claim_consistent(claim: Claim, calls: Sequence[DisputedCall], opener: int) -> bool:
    """Return whether a claim asks for at most its maximum, ``whole``, and its calls add up to this maximum.

    The sum is only checked if ``calls`` has all calls of the claim.
    """
    is_whole = 0 < claim.count == len(calls)
    return claim.amount <= claim.whole and (not is_whole or sum(call.gain_for(opener) for call in calls) == claim.whole)


def split_for_messages[T](items: Sequence[T], bytes_max: int = CALLS_BYTES_MAX) -> Iterator[list[T]]:
    """Yield calls, or rows of a price list, in lists that fit into one message each."""
    first = size = 0
    for place, item in enumerate(items):
        length = len(encode(item))
        if size + length > bytes_max:
            yield list(items[first:place])
            first = place
            size = 0
        size += length
    yield list(items[first:])
