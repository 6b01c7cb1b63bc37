"""The messages of a running account that only a partner reads: notes, shifts, products, and who signed what.

Source: docs/spec/protocol.md, "Accounts".
"""

from hashlib import sha256
from typing import Annotated, Final, Literal

from msgspec import Meta

from ledger.codec import Bytes32, Count, TimeMs, Wire, encode
from ledger.state_entries import Day
from ledgerd.carrier.billing.formats.account_parts import (
    LOCAL_START,
    OVERRIDES_MAX,
    Actor,
    BillingTerms,
    Correction,
    IsoStatementDetails,
    StatementDetails,
    TimeShift,
)
from ledgerd.carrier.billing.formats.comments import Comment
from ledgerd.carrier.billing.formats.price_lists import PriceListDigest, Product
from ledgerd.carrier.billing.postings.entries import Currency, Side

PRODUCT_DECKS_MAX: Final = 16
_PRODUCTS: Final = b"ledgerd/settlement/products/1\0"
_BILLING: Final = b"ledgerd/settlement/billing/1\0"


class Note(Wire, frozen=True, tag=4):
    """Proposes a credit or debit note. Its id is that of the message."""

    first_day: Day
    """With ``last_day``, the period that the note is about."""
    last_day: Day
    to: Side
    """The carrier that receives the amount."""
    currency: Currency
    amount: Count
    words: Comment
    actor: Actor
    time_ms: TimeMs


class NoteAnswer(Wire, frozen=True, tag=5):
    """Ends the proposal of a note. Only the first valid answer counts."""

    note_id: Bytes32
    step: Literal["accept", "reject", "withdraw"]
    actor: Actor
    time_ms: TimeMs


class SignedStep(Wire, frozen=True, tag=6):
    """Records who takes a step on a statement or in a dispute. It is sent just before the step's transaction."""

    subject: Bytes32
    """The digest of the statement, the id of the dispute, or for ``open`` the id of the message with the claim."""
    step: Literal["send", "agree", "open", "accept", "reject", "counter", "withdraw", "refer", "decide"]
    actor: Actor
    time_ms: TimeMs
    overrides: Annotated[list[Comment], Meta(max_length=OVERRIDES_MAX)]
    """What the actor accepted in order to sign, such as a difference of 0.10 EUR."""


class OfferStep(Wire, frozen=True, tag=7):
    """Declines the offer of an agreement, or records who proposed or accepted it."""

    terms: Bytes32
    """The digest of the offer's terms."""
    step: Literal["propose", "accept", "decline"]
    words: Comment
    actor: Actor
    time_ms: TimeMs


class CarryOver(Wire, frozen=True, tag=8):
    """Says which days of the account stay on the closed chain that this chain succeeds."""

    closed_chain_id: Bytes32
    statements: list[tuple[Day, Day, Bytes32]]
    """First day, last day and digest of each statement that was agreed there, sorted."""
    first_day: Day
    """The calls of earlier days are not carried over either."""


class ShiftConfirmation(Wire, frozen=True, tag=10):
    """Says that the sender applies a shift by the addressee, which takes effect with this message."""

    shift_id: Bytes32


class ProductDeck(Wire, frozen=True):
    """Names the price list by which one carrier charges for a product."""

    product: Product
    charged_by: Annotated[int, Meta(ge=0, le=1)]
    """The carrier's position in the order of the two names."""
    deck: PriceListDigest


class ProductDecks(Wire, frozen=True, tag=11):
    """The price lists of an agreement's further products. The salt of its billing terms commits to them."""

    salt: Bytes32
    decks: Annotated[list[ProductDeck], Meta(min_length=1, max_length=PRODUCT_DECKS_MAX)]


class IsoSupport(Wire, frozen=True, tag=13):
    """Says that the sender can read ``IsoStatementDetails``."""


AccountMessage = (
    StatementDetails | BillingTerms | Correction | Note | NoteAnswer | SignedStep | OfferStep | CarryOver
    | TimeShift | ShiftConfirmation | ProductDecks | IsoStatementDetails | IsoSupport
)  # fmt: skip


def billing_digest(billing: BillingTerms) -> bytes:
    """Return the digest by which terms of version 2 name their billing terms."""
    return sha256(_BILLING + encode(billing)).digest()


def products_salt(products: ProductDecks) -> bytes:
    """Return the salt of the billing terms of an agreement with these products."""
    return LOCAL_START + sha256(_PRODUCTS + encode(products)).digest()[len(LOCAL_START) :]
