"""What the steps of an own account record: its terms, its corrections, and the closings of its periods.

Source: docs/adr/0064.
"""

from typing import Final

import msgspec

from ledgerd.carrier.billing.books.bills import Bill
from ledgerd.carrier.billing.books.records import Entry
from ledgerd.carrier.billing.formats.account_parts import (
    LOCAL_START,
    BillingTerms,
    Correction,
    IsoStatementDetails,
    StatementDetails,
    TimeShift,
)
from ledgerd.carrier.billing.formats.statement import Statement
from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.periods import Cycle, Days

ID_BYTES: Final = 32


class OwnTerms(msgspec.Struct, frozen=True, kw_only=True):
    """How an own account is billed from a day on. Its rates are in its schedule."""

    first_day: int
    """It begins at midnight in ``zone``."""
    cycle: Cycle
    zone: str
    currencies: list[str]
    """The currency in which each party charges, in the order of their names."""
    rounding: CallRounding
    """Of the price of a call, where a deck does not state it."""


class TermsVersion(msgspec.Struct, frozen=True):
    """Terms as a step recorded them. The last version that has begun applies."""

    id: bytes
    """The database notes it once the calls are priced by these terms."""
    number: int
    """From 1. Statements, legs and link keys name the terms by it."""
    terms: OwnTerms

    @property
    def billing(self) -> BillingTerms:
        """The terms in the form by which any account is billed."""
        terms = self.terms
        return BillingTerms(
            salt=LOCAL_START + self.id[len(LOCAL_START) :],
            cycle=terms.cycle,
            zone=terms.zone,
            currencies=terms.currencies,
            rounding="up" if terms.rounding.is_up else "half-up",
            threshold_ppm=0,
            threshold=0,
            notice_days=None,
        )


class RecordedCorrection(msgspec.Struct, frozen=True):
    """A correction, and the ID by which users and the database know it."""

    id: bytes
    correction: Correction


class RecordedShift(msgspec.Struct, frozen=True):
    """A shift of times, and the ID by which users and the database know it."""

    id: bytes
    shift: TimeShift
    last_height: int
    """The last block whose records it shifts."""
    places: list[str] | None = None
    """If set, it shifts only these records, which were moved from another account."""
    has_held_calls: bool = False
    """Whether calls of its time had been received, but were not in any account yet."""


class Closing(msgspec.Struct, frozen=True):
    """The statement that closed a period."""

    digest: bytes
    """Of the statement. It also names the statement's files."""
    statement: Statement
    secret: bytes
    """The statement's salts derive from it."""
    details: StatementDetails | IsoStatementDetails
    actor: str
    time_ms: int
    overrides: list[str]
    """What the actor accepted in order to close the period, such as calls without a price."""
    books_position: int | None = None
    """How many records the books had; None if the closing did not store this."""
    fees_and_notes: list[Entry] = []
    """Those in its amount to pay. Books that have lost them get them back from here."""
    addresses: dict[str, str] = {}
    """By short name, each company's name, address and bank details, if they had been entered."""
    quality: list[str] | None = None
    """The PDF's sentences on quality and emissions; None if the closing did not store them."""
    takes_credit_in_turn: bool = False
    """Whether the statement took credit after earlier ones, and not by due date."""
    bills: list[Bill] | None = None
    """One for each currency. None if the closing stored none; they are then in a later step."""

    @property
    def days(self) -> Days:
        """The first and the last day of its period."""
        return self.statement.period.first_day, self.statement.period.last_day


def in_name_order(own: str, partner: str, currencies: list[str]) -> list[str]:
    """Return our currency and the partner's in the order of the two names. Applied again, it restores them."""
    return currencies if own < partner else currencies[::-1]
