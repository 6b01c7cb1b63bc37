"""The lines of a statement, as both carriers sign them.

Source: docs/spec/protocol.md, "Accounts".
"""

from enum import IntFlag
from typing import Annotated, Final, Literal

from msgspec import Meta

from ledger.codec import INT_MAX, Bytes32, Wire
from ledger.state_entries import Day
from ledgerd.rating.periods import Days

ENTRIES_MAX: Final = 500
"""Largest number of lines in a statement, so that they fit into one message. Further ones wait for the next one."""

Side = Literal[0, 1]
"""One of the two carriers, in the order of their names."""
Currency = Annotated[str, Meta(pattern=r"^[A-Z]{3}\Z", max_length=3, description="a currency such as EUR")]
SIDES: Final[tuple[Side, Side]] = (0, 1)
Change = Annotated[int, Meta(ge=-INT_MAX, le=INT_MAX)]
"""A quantity that may be negative."""


class Cause(IntFlag):
    """Why a line is on a statement. An adjustment has several causes if their effects cannot be separated."""

    CALLS = 1
    """The calls of the statement's own period."""
    LATE = 2
    """Records that became final after their period was billed."""
    CORRECTION = 4
    RATE = 8
    """A rate that was agreed or notified after the period was billed."""
    RECOUNT = 16
    """The period was billed with other calls or prices than it has, e.g. by the other carrier's clock."""
    DISPUTE = 32
    NOTE = 64


class Entry(Wire, frozen=True):
    """A line of a statement."""

    first_day: Day
    """With ``last_day``, the period that the line belongs to."""
    last_day: Day
    causes: Annotated[int, Meta(ge=1, le=127)]
    """Bits of ``Cause``."""
    reference: Bytes32 | None
    """Id of the dispute or note."""
    charged_by: Side
    """The carrier that receives the amount, or pays it if it is negative."""
    currency: Currency
    calls: Change
    seconds: Change
    amount: Change
    """In 10^-4 of the currency."""
    unpriced: Change
    """How many of the calls have no price, and count as zero."""

    @property
    def days(self) -> Days:
        """Return the first and the last day."""
        return self.first_day, self.last_day


def make_entry(
    days: Days,
    causes: Cause,
    charged_by: Side,
    currency: str,
    *,
    reference: bytes | None = None,
    calls: int = 0,
    seconds: int = 0,
    amount: int = 0,
    unpriced: int = 0,
) -> Entry:
    """Return a line of a statement."""
    return Entry(
        first_day=days[0],
        last_day=days[1],
        causes=int(causes),
        reference=reference,
        charged_by=charged_by,
        currency=currency,
        calls=calls,
        seconds=seconds,
        amount=amount,
        unpriced=unpriced,
    )


def other_side(side: Side) -> Side:
    """Return the other one of the two carriers."""
    return 0 if side else 1


def member_index(member_id: str, other: str) -> Side:
    """Return 0 if ``member_id`` sorts before ``other``, else 1: the order of carriers in statements and claims."""
    return 0 if member_id < other else 1
