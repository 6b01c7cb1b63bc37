"""The encrypted messages of a running account: the lines of a statement, corrections, notes, and who signed what.

Release 1.0.0 cannot read these messages and ignores them.

Source: docs/spec/protocol.md, "Accounts".
"""

from __future__ import annotations

import re
from enum import IntEnum
from hashlib import sha256
from typing import Annotated, Final, Literal

from msgspec import Meta

from ledger.codec import U32, Bytes32, Count, TimeMs, Wire, encode
from ledger.crypto import hmac_sha256
from ledger.state_entries import Day
from ledgerd.rating.periods import Cycle
from ledgerd.settlement.accounts.entries import ENTRIES_MAX, Currency, Entry, Side
from ledgerd.settlement.messages.claims import Comment
from ledgerd.settlement.messages.terms import PriceListDigest, Product

CORRECTED_RECORDS_MAX: Final = 1_000
"""Largest number of records in one message."""
ACTOR_CHARACTERS_MAX: Final = 64
ACTOR_DIGITS_MAX: Final = 6
OVERRIDES_MAX: Final = 8
LOCAL_START: Final = b"local"
"""The salt of billing terms begins with this if the agreement begins at midnight in their time zone."""
SHIFT_MINUTES_MAX: Final = 26 * 60
"""Time zones are at most this far apart."""
PRODUCT_DECKS_MAX: Final = 16
_PRODUCTS: Final = b"ledgerd/settlement/products/1\0"
_BILLING: Final = b"ledgerd/settlement/billing/1\0"

Zone = Annotated[
    str, Meta(pattern=r"^(?!([^0-9]*[0-9]){3})[A-Za-z0-9_+/-]{1,40}\Z", max_length=40, description="a time zone")
]
Actor = Annotated[str, Meta(pattern=r"^(?!(\D*\d){7})[^\x00-\x1f\x7f]{0,64}\Z", max_length=ACTOR_CHARACTERS_MAX)]
"""The name of a token or user. It has at most six digits, fewer than a telephone number."""


class StatementDetails(Wire, frozen=True, tag=1):
    """The lines of a statement. The statement's salt commits to them, so that its digest covers them too."""

    height: Count
    """The last block whose records the sender had read."""
    time_ms: TimeMs
    zone: Zone
    currencies: Annotated[list[Currency], Meta(min_length=2, max_length=2)]
    """The currency in which each carrier charges for the calls of the period."""
    entries: Annotated[list[Entry], Meta(max_length=ENTRIES_MAX)]
    unpriced: Count
    """Number of calls that the statement bills for the first time, and that count as zero for lack of a price."""
    unpriced_seconds: Count


class BillingTerms(Wire, frozen=True, tag=2):
    """The part of an agreement's terms that is about billing. Terms of version 2 have its digest as their salt."""

    salt: Bytes32
    cycle: Cycle
    zone: Zone
    currencies: Annotated[list[Currency], Meta(min_length=2, max_length=2)]
    """The currency in which each carrier charges."""
    rounding: Literal["half-up", "up"]
    """How the price of a call is rounded to ``Terms.call_places`` decimals."""
    threshold_ppm: Annotated[int, Meta(ge=0, le=1_000_000)]
    """A difference can be disputed if it exceeds this share of a period's charges, and also ``threshold``."""
    threshold: Count
    """In 10^-4 of the currency."""
    notice_days: Annotated[int, Meta(ge=0, le=366)] | None
    """Notice period for rate increases; null: rate notices are not allowed."""

    @property
    def start_zone(self) -> str:
        """The time zone in which the agreement's first day begins. Release 1.1.0 offered days in UTC."""
        return self.zone if self.salt.startswith(LOCAL_START) else "UTC"


class CorrectionKind(IntEnum):
    """What a correction does with the sender's records."""

    WITHDRAW = 1
    """They count as unanswered."""
    CORRECT = 2
    """They have another duration."""
    REASSIGN = 3
    """They are calls with the addressee, although they do not name it."""
    REDIRECT = 4
    """They went in another direction than the sender's trunks showed. Release 1.1.0 ignores this kind."""


class CorrectedRecord(Wire, frozen=True):
    """One of the sender's records in a correction."""

    tx_id: Bytes32
    index: U32
    value: Count
    """``correct``: the duration in milliseconds. ``reassign``: the hash of called number and minute, or 0.
    ``redirect``: 0 if the call came to the sender, 1 if it came from the sender.
    ``withdraw``: 0 on a chain. In an account's journal, the former duration of a call whose trunk has moved."""

    @property
    def record_place(self) -> str:
        """Return the place of the record on the chain: ``TX_ID/INDEX``."""
        return f"{self.tx_id.hex()}/{self.index}"


class Correction(Wire, frozen=True, tag=3):
    """Changes how some of the sender's own records are settled. The records on the chain stay as they are."""

    kind: CorrectionKind
    first_day: Day
    """With ``last_day``, the days in UTC on which these calls began."""
    last_day: Day
    records: Annotated[list[CorrectedRecord], Meta(min_length=1, max_length=CORRECTED_RECORDS_MAX)]
    reason: Comment
    actor: Actor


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


class TimeShift(Wire, frozen=True, tag=9):
    """Corrects the times of the sender's records up to the block of this message. Release 1.1.0 ignores it."""

    from_ms: TimeMs
    """With ``until_ms``, which is excluded, the times at which the calls were recorded to begin."""
    until_ms: TimeMs
    minutes: Annotated[int, Meta(ge=-SHIFT_MINUTES_MAX, le=SHIFT_MINUTES_MAX)]
    """Added to the recorded times. It replaces earlier shifts of the same records."""
    reason: Comment
    actor: Actor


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


class IsoStatementDetails(StatementDetails, frozen=True, tag=12):
    """The lines of a statement whose totals have the ISO 4217 decimals of their currencies, instead of two."""


class IsoSupport(Wire, frozen=True, tag=13):
    """Says that the sender can read ``IsoStatementDetails``. Release 1.2.0 ignores both."""


AccountMessage = (
    StatementDetails | BillingTerms | Correction | Note | NoteAnswer | SignedStep | OfferStep | CarryOver
    | TimeShift | ShiftConfirmation | ProductDecks | IsoStatementDetails | IsoSupport
)  # fmt: skip


def statement_salt(secret: bytes, details: StatementDetails | None) -> bytes:
    """Return the salt of a statement with these details; None: of a statement by release 1.0.0."""
    return hmac_sha256(secret, b"statement" + (b"" if details is None else encode(details)))


def billing_digest(billing: BillingTerms) -> bytes:
    """Return the digest by which terms of version 2 name their billing terms."""
    return sha256(_BILLING + encode(billing)).digest()


def products_salt(products: ProductDecks) -> bytes:
    """Return the salt of the billing terms of an agreement with these products."""
    return LOCAL_START + sha256(_PRODUCTS + encode(products)).digest()[len(LOCAL_START) :]


def default_billing(currency: str) -> BillingTerms:
    """Return the billing terms of an agreement that states none."""
    return BillingTerms(bytes(32), "month", "UTC", [currency, currency], "half-up", 0, 0, None)


def clean_actor(name: str) -> str:
    """Return the name of a user or token as a message can contain it: with only its last six digits."""
    printable = "".join(character for character in name if character.isprintable())[:ACTOR_CHARACTERS_MAX]
    return re.sub(rf"\d(?=(\D*\d){{{ACTOR_DIGITS_MAX}}})", "*", printable)
