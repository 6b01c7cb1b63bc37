"""Everything that the account with one partner is computed from. All of it follows from the chain and the vault.

Calls arrive as sums. Only calls that a dispute names are single, so the size does not grow with the traffic.
Amounts are in 10^-4 of the currency.

Source: docs/settle/balances.md, "How calls are billed".
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final, Literal, NamedTuple

from ledgerd.carrier.billing.postings.entries import Entry, Side
from ledgerd.carrier.billing.postings.tolerated import Tolerated
from ledgerd.rating.periods import Days, overlaps


class Sums(NamedTuple):
    """Totals of answered calls."""

    calls: int = 0
    seconds: int = 0
    amount: int = 0
    unpriced: int = 0
    """How many of the calls have no price, and count as zero."""
    unpriced_seconds: int = 0

    def plus(self, other: Sums) -> Sums:
        """Return the totals of both."""
        return Sums(*map(int.__add__, self, other, strict=True))


NOTHING: Final = Sums()


class Basis(NamedTuple):
    """Whose record of a call counts on a statement."""

    sender: Side
    """This carrier's record counts for calls that differ."""
    is_legacy: bool = False
    """Legacy: the sender's record also counts for calls that match. Otherwise the charging side's does."""
    is_one_sided: bool = False
    """The sender's record counts for every call. No statement is made this way: it is what one is compared with."""

    def counts(self, charged_by: Side, outcome: str) -> Side:
        """Return the carrier whose record of a call counts."""
        return charged_by if outcome == "matched" and not (self.is_legacy or self.is_one_sided) else self.sender


class CallGroup(NamedTuple):
    """Calls that are alike in everything that decides how they are billed. Pairs are in the order of the names."""

    day: int
    """By the clock of the carrier that charges, or by the other's if only that one has a record."""
    charged_by: Side
    currency: str
    """Empty if the terms could not be read."""
    outcome: Literal["matched", "differs", "waiting"]
    """``differs`` includes calls that only one carrier recorded."""
    heights: tuple[int, int]
    """The last block in which each carrier recorded or corrected one of the calls; 0 without a record.

    The heights of one carrier's records in a group all lie between the same two cut-offs of agreed statements.
    """
    is_corrected: bool
    """Whether the last change of each call is a correction."""
    recorded: tuple[Sums, Sums]
    calls: int
    apart: int
    """Sum of the absolute differences in price between the two records."""
    records: tuple[str | None, str | None] = (None, None)
    """Only set for a single call that a dispute names."""
    unknown: Sums = NOTHING
    """The calls that differ by an unknown amount, because a record has no price. They are not in ``apart``."""
    tolerated: Tolerated = Tolerated()

    def counted(self, basis: Basis) -> Sums:
        """Return the totals by the records that count."""
        return self.recorded[basis.counts(self.charged_by, self.outcome)]


class BilledStatement(NamedTuple):
    """A statement that both carriers have signed."""

    digest: bytes
    days: Days
    basis: Basis
    height: int
    """The cut-off: records of later blocks are late."""
    entries: Sequence[Entry]
    is_readable: bool = True
    """False if its message cannot be read: the period is closed, but what was billed for it is unknown."""


class ClaimedCall(NamedTuple):
    """A call as a claim states it. Pairs are in the order of the names; a missing record has 0 seconds and amount."""

    charged_by: Side
    records: tuple[str | None, str | None]
    seconds: tuple[int, int]
    amounts: tuple[int, int]


class Ruling(NamedTuple):
    """What a dispute means for the account."""

    dispute_id: bytes
    opener: Side
    outcome: Literal["open", "settled", "lapsed"]
    """``settled``: an amount was accepted or awarded. ``lapsed``: the claim was withdrawn or dropped."""
    day: int
    """The last day of the disputed statement. Amounts that are not for single calls belong to it."""
    currency: str
    height: int
    """The block with the claim."""
    calls: Sequence[ClaimedCall]
    whole: int
    """What the opener gains if its records of all disputed calls count; 0 if the claim is not about calls."""
    result: int
    """The part of the claim that the opener was granted."""


class RateChange(NamedTuple):
    """An agreement or rate notice."""

    height: int
    first_day: int
    is_notice: bool = False


@dataclass(frozen=True)
class Books:
    """The facts about one partner.

    Attributes:
        own: this carrier.
        statements: in the order in which they were agreed.
        rulings: in the order in which the disputes were opened.
        notes: the accepted credit and debit notes.
        final_before_day: the calls of earlier days can no longer be read from the chain, because their keys were
            deleted. What was billed for them stands.
    """

    own: Side
    groups: Sequence[CallGroup] = ()
    statements: Sequence[BilledStatement] = ()
    rulings: Sequence[Ruling] = ()
    notes: Sequence[Entry] = ()
    rate_changes: Sequence[RateChange] = ()
    final_before_day: int = 0

    @cached_property
    def in_force(self) -> list[BilledStatement]:
        """Return the agreed statements that close a period, in the order in which they were agreed.

        Legacy statements may cover a period twice, or a day and its month. The longer one, and then the later one,
        supersedes the other.
        """
        kept: list[BilledStatement] = []
        shortest_first = sorted(self.statements, key=lambda each: each.days[1] - each.days[0])
        for statement in reversed(shortest_first):
            if not any(overlaps(statement.days, other.days) for other in kept):
                kept.append(statement)
        digests = {statement.digest for statement in kept}
        return [statement for statement in self.statements if statement.digest in digests]

    @cached_property
    def closed_by(self) -> dict[int, int]:
        """Return for each closed day the index of its statement in ``in_force``."""
        return {day: at for at, each in enumerate(self.in_force) for day in range(each.days[0], each.days[1] + 1)}

    def statements_for(self, day: int) -> list[BilledStatement]:
        """Return the statements that could bill calls of a day: the one that closed it, and those agreed since."""
        at = self.closed_by.get(day)
        if at is None:
            return []
        return [self.in_force[at], *(each for each in self.in_force[at + 1 :] if not each.basis.is_legacy)]

    def billed_on(self, day: int, height: int) -> BilledStatement | None:
        """Return the statement that billed a call of a day, as it has been since block ``height``; None if none has."""
        return next((each for each in self.statements_for(day) if each.height >= height), None)

    def has_new_rates(self, day: int, since_height: int, *, with_notices: bool = True) -> bool:
        """Return whether rates that may apply to a day have changed after a block."""
        changes = (change for change in self.rate_changes if with_notices or not change.is_notice)
        # A billing day may reach into the next day in UTC, by which rates begin.
        return any(change.height > since_height and change.first_day <= day + 1 for change in changes)

    def frozen_calls(self, reports: Sequence[tuple[int, int]]) -> Sums:
        """Return the billed calls that a backdated agreement cannot price again, because their keys were deleted.

        reports: for each report of deleted keys, its block and the first day that it is not about.
        """
        total = NOTHING
        agreed = [change for change in self.rate_changes if not change.is_notice]
        for closing in (each for each in self.in_force if each.days[0] < self.final_before_day):
            first, last = closing.days
            statements = self.statements_for(closing.days[0])
            frozen_at = min((height for height, before_day in reports if first < before_day), default=0)
            priced_at = max([closing.height, *(each.height for each in statements if each.height < frozen_at)])
            if any(change.height > priced_at and change.first_day <= last for change in agreed):
                lines = (entry for each in statements for entry in each.entries if entry.days == closing.days)
                for line in lines:
                    total = total.plus(Sums(line.calls, line.seconds))
        return total

    def open_parts(self, days: Days) -> list[Days]:
        """Return the runs of days in a period that no statement has closed."""
        parts: list[Days] = []
        for day in range(days[0], days[1] + 1):
            if day in self.closed_by:
                continue
            if parts and parts[-1][1] == day - 1:
                parts[-1] = parts[-1][0], day
            else:
                parts.append((day, day))
        return parts
