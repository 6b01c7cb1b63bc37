"""The parts that every account has: its billing terms, the lines of its statements, and its corrections.

An own account stores them in its journal, and two carriers send them to each other.

Source: docs/spec/protocol.md, "Accounts".
"""

import re
from enum import IntEnum
from typing import Annotated, Final, Literal

from msgspec import Meta

from ledger.codec import U32, Bytes32, Count, TimeMs, Wire, encode
from ledger.crypto import hmac_sha256
from ledger.state_entries import Day
from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.carrier.billing.formats.comments import Comment
from ledgerd.carrier.billing.postings.entries import ENTRIES_MAX, Currency, Entry
from ledgerd.rating.periods import Cycle

CORRECTED_RECORDS_MAX: Final = 1_000
"""Largest number of records in one message."""
ACTOR_CHARACTERS_MAX: Final = 64
ACTOR_DIGITS_MAX: Final = 6
OVERRIDES_MAX: Final = 8
LOCAL_START: Final = b"local"
"""The salt of billing terms begins with this if the agreement begins at midnight in their time zone."""
SHIFT_MINUTES_MAX: Final = 26 * 60
"""Time zones are at most this far apart."""
SHIFT_DAYS: Final = -(-SHIFT_MINUTES_MAX * MINUTE_MS // DAY_MS)
"""Largest number of days by which a shift moves a call."""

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
        """The time zone in which the agreement's first day begins: UTC, unless the salt has the mark."""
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
    """They went in another direction than the sender's trunks showed."""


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


class TimeShift(Wire, frozen=True, tag=9):
    """Corrects the times of the sender's records up to the block of this message."""

    from_ms: TimeMs
    """With ``until_ms``, which is excluded, the times at which the calls were recorded to begin."""
    until_ms: TimeMs
    minutes: Annotated[int, Meta(ge=-SHIFT_MINUTES_MAX, le=SHIFT_MINUTES_MAX)]
    """Added to the recorded times. It replaces earlier shifts of the same records."""
    reason: Comment
    actor: Actor


class IsoStatementDetails(StatementDetails, frozen=True, tag=12):
    """The lines of a statement whose totals have the ISO 4217 decimals of their currencies, instead of two."""


def statement_salt(secret: bytes, details: StatementDetails | None) -> bytes:
    """Return the salt of a statement with these details; None: of a legacy statement."""
    return hmac_sha256(secret, b"statement" + (b"" if details is None else encode(details)))


def default_billing(currency: str) -> BillingTerms:
    """Return the billing terms of an agreement that states none."""
    return BillingTerms(
        salt=bytes(32),
        cycle="month",
        zone="UTC",
        currencies=[currency, currency],
        rounding="half-up",
        threshold_ppm=0,
        threshold=0,
        notice_days=None,
    )


def clean_actor(name: str) -> str:
    """Return the name of a user or token as a message can contain it: with only its last six digits."""
    printable = "".join(character for character in name if character.isprintable())[:ACTOR_CHARACTERS_MAX]
    return re.sub(rf"\d(?=(\D*\d){{{ACTOR_DIGITS_MAX}}})", "*", printable)
