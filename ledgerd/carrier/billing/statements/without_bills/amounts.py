"""Chooses the fees and the amount to pay of a statement without a bill. Its documents must not change."""

import sys
from collections import Counter
from collections.abc import Collection, Sequence

from msgspec.structs import replace

from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.movements import Movement, entry_movement
from ledgerd.carrier.billing.books.records import FEES_AND_NOTES, Entry
from ledgerd.carrier.billing.books.replay import usable_part
from ledgerd.carrier.billing.statements.dated_account import ClosedAt
from ledgerd.rating.periods import Days


def find_billed_entries(books: CarrierBooks, partner: str, days: Days, earlier: Sequence[ClosedAt]) -> list[Movement]:
    """Return what the books added to a period's total, in order. earlier: the closings before its own."""
    billed = frozenset[str]().union(*(closing.entry_ids for closing in earlier))
    closed_until = max((closing.days[1] for closing in earlier), default=-1)
    movements = []
    for index, entry in enumerate(books.log):
        if not isinstance(entry, Entry) or entry.partner != partner or entry.kind == "opening_balance":
            continue
        day = entry.effective_day
        is_open = entry.id not in billed and entry.id not in books.reversals
        if not (is_open and entry.amount and entry.periods and entry.creditor) or day > days[1]:
            continue
        is_late = day <= closed_until and not any(_covers(each, day) and each.knows(index, entry) for each in earlier)
        if day >= days[0] or (is_late and entry.is_our_charge):
            movements.append(entry_movement(books, entry))
    return sorted(movements, key=lambda movement: movement.effective_day)


def _covers(closing: ClosedAt, day: int) -> bool:
    """A closing without a position carried no entries forward, so none is owed again."""
    return day <= closing.days[1] and (closing.position is None or day >= closing.days[0])


def list_fees_and_notes(books: CarrierBooks, billed: Sequence[Movement]) -> frozenset[str]:
    """Return the IDs of the entries that a closing recorded."""
    return frozenset(each.id for each in billed if books.entries[each.id].kind in FEES_AND_NOTES)


def find_unpaid(
    books: CarrierBooks, partner: str, currency: str, closings: Sequence[ClosedAt], *, is_in_turn: bool = False
) -> int:
    """Return what the books left to pay for the last of some closings. books: as they were then.

    is_in_turn: it took credit after the earlier statements, and not by due date.
    """
    days = closings[-1].days
    periods = tuple(
        replace(period, entry_ids=tuple(closings[-1].entry_ids)) if period.days == days else period
        for period in books.periods
        if period.partner == partner
    )
    books = replace(books, periods=periods)
    awaiting = frozenset[str]()
    if is_in_turn:
        later_days = max(closing.days[1] for closing in closings) + 1, sys.maxsize
        awaiting = list_fees_and_notes(books, find_billed_entries(books, partner, later_days, closings))
    entries = [entry for entry in books.entries_in_force if (entry.partner, entry.currency) == (partner, currency)]
    account = _Account(books, entries, currency, awaiting)
    order = sorted(account.billed, key=lambda each: (is_in_turn and each == days, books.due_day(partner, each), each))
    return account.settle(order, days)


class _Account:
    """The sums of an account, which were allocated afresh for each statement."""

    def __init__(self, books: CarrierBooks, entries: Sequence[Entry], currency: str, awaiting: Collection[str]) -> None:
        self.billed = Counter[Days]()
        self._paid = Counter[Days]()
        self._unstated = Counter[Days]()
        self._unused = 0
        credited = Counter[Days]()
        for period in (period for period in books.periods if period.currency == currency):
            self.billed[period.days] += period.revenue - period.cost if period.superseded_day is None else 0
        for entry in entries:
            for share in entry.shares:
                if share.days is None:
                    self._unused -= share.amount
                elif entry.kind == "payment":
                    self._paid[share.days] -= share.amount
                else:
                    days = _due_period(books, entry, share.days)
                    self.billed[days] += share.amount
                    if entry.id in awaiting:
                        self._unstated[days] += share.amount
                    elif entry.is_our_credit:
                        credited[days] -= share.amount
        for days, credit in credited.items():
            charged = self.billed[days] + credit
            if 0 < charged < credit:
                self.billed[days] = 0
                self._unused += credit - charged

    def settle(self, order: Sequence[Days], asked: Days) -> int:
        """Use the money on account for the periods in some order; return what is left of one's stated amount."""
        unpaid = self.billed.copy()
        unused = self._unused
        for days, amount in self._paid.items():
            used = usable_part(amount, self.billed[days])
            unpaid[days] -= used
            unused += amount - used
        stated_claims = [(days, unpaid[days] - self._unstated[days]) for days in order]
        whole_claims = [(days, unpaid[days]) for days in order]
        for days, claim in (*stated_claims, *whole_claims):
            used = usable_part(unused, usable_part(claim, unpaid[days]))
            unused -= used
            unpaid[days] -= used
        if not self._unstated[asked]:
            return unpaid[asked]
        stated = self.billed[asked] - self._unstated[asked]
        return stated - usable_part(self.billed[asked] - unpaid[asked], stated)


def _due_period(books: CarrierBooks, entry: Entry, days: Days) -> Days:
    """An entry whose period was written off before it was listed stayed with that period."""
    statement = books.statements_by_entry.get(entry.id)
    if statement is None or statement.days == days:
        return days
    write_offs = (each for each in books.entries_in_force if (each.kind, each.partner) == ("write_off", entry.partner))
    is_written_off = any(days in each.periods and each.day <= statement.booked_day for each in write_offs)
    return days if is_written_off else statement.days
