"""What the account with a partner on one chain contributes to the carrier's books."""

from typing import Final, Literal

import msgspec

from ledgerd.carrier.billing.books.records import Entry
from ledgerd.rating.periods import Cycle, Days, parse_period_days, period_of

FINAL_PERIODS_FILE: Final = "final-periods.json"
"""The file in a closed chain's settlement directory that lists its ``BilledPeriod`` values."""
OpenState = Literal["running", "due", "sent", "received", "adjustments", "difference", "claim"]


class EarlierCost(msgspec.Struct, frozen=True):
    """What a statement adds to the partner's charges for the calls of an earlier period."""

    days: Days
    amount: int


def month_end(day: int) -> int:
    """Return the last day of a day's month."""
    return period_of(day, "month")[1]


class MonthCharges(msgspec.Struct, frozen=True):
    """Charges for a period that belong to one month."""

    days: Days
    month_end: int
    revenue: int
    cost: int


class BilledPeriod(msgspec.Struct, frozen=True):
    """What an agreed or closed period bills in one currency."""

    partner: str
    days: Days
    digest: str
    currency: str
    revenue: int
    cost: int
    booked_day: int
    """The day in UTC on which it was agreed or closed."""
    superseded_day: int | None = None
    """The day on which another statement took its place."""
    actor: str = ""
    """Who signed or closed it for us; empty if that was not recorded."""
    earlier_costs: tuple[EarlierCost, ...] = ()
    """They are part of ``cost``. A stored period may lack them."""
    entry_ids: tuple[str, ...] = ()
    """The fees and notes that its statement adds to the amount to pay."""
    other_months: tuple[MonthCharges, ...] = ()
    """Its lines for periods that end in another month."""
    split_months: tuple[MonthCharges, ...] | None = ()
    """For each period on it that spans months, what has been billed so far for the calls of each month but the last.

    None until the calls have been read.
    """
    position: int | None = None
    """How many records the books had when it was closed. By default, those that they have when it is added."""
    separate_ids: tuple[str, ...] = ()
    """The fees and notes that its bill has as rows. No later statement asks for them."""
    listed_until_ms: int = 0
    """When it was closed, if its release stored no ``entry_ids``. It has all that was entered for its days before."""
    has_accrual_account: bool = False
    """False if release 1.9 or earlier booked it. Its accruals were exported with the partner's account, and keep it."""


class OpenAmount(msgspec.Struct, frozen=True):
    """An amount that no agreed statement has billed. No two of an account overlap."""

    state: OpenState
    currency: str
    amount: int
    period: str = ""
    is_outdated: bool = False
    """Whether the calls or rates have changed since the statement was sent."""
    dispute_id: str = ""
    """Set for a claim that waits for our response, with ``deadline_ms`` if it has one."""
    deadline_ms: int | None = None
    digest: str = ""
    """Identifies a statement that was sent or received."""
    is_anticipated: bool = False
    """Whether the period's statement already counts the claimant's records, so that only a failed claim changes it."""
    additions: int = 0
    """What the draft asks for beyond ``amount``: adjustments and fees, less credit. The totals have these elsewhere."""


class OpenOffer(msgspec.Struct, frozen=True):
    """A partner's offer of an agreement that awaits our response."""

    partner: str
    id: str
    first_day: int
    expires_ms: int


class DayCharges(msgspec.Struct, frozen=True):
    """The charges for the calls of a billing day, by our records."""

    day: int
    currency: str
    revenue: int
    cost: int


class UnbilledCharge(msgspec.Struct, frozen=True):
    """What a later statement will bill for a day."""

    partner: str
    currency: str
    day: int
    amount: int
    """What the party that charges is owed."""
    is_revenue: bool
    is_late: bool
    """Whether the day's period is closed."""


class AccountFacts(msgspec.Struct, frozen=True):
    """The account with one partner on one chain."""

    partner: str
    billed: list[BilledPeriod] = []
    open: list[OpenAmount] = []
    days: list[DayCharges] = []
    term_days: int | None = None
    """The payment terms with which a partner without ledgerd was added."""
    currencies: list[str] = []
    """Those of the present terms."""
    is_synced: bool = True
    problem: str = ""
    """Why amounts are missing."""
    earlier_costs: dict[str, tuple[EarlierCost, ...]] = {}
    """By currency, those that the next statement will have. They are part of ``open``."""
    fees_and_notes: list[Entry] = []
    """Those on its closed statements."""
    cycle: Cycle = "month"
    """That of the present terms."""

    @property
    def has_adjustments(self) -> bool:
        """Whether the next statement will bill changes to closed periods."""
        return any(item.state == "adjustments" for item in self.open)

    def list_periods(self, *states: OpenState) -> list[Days]:
        """Return the periods that have open amounts in some states, the earliest first."""
        return sorted({parse_period_days(item.period) for item in self.open if item.state in states})
