"""Decides on which statement of an own account each entry in the books is to be paid.

An entry is on the statement of its own period. If that was closed before we issued a fee or debit note, it is on the
next one. A late credit note or cancellation is a credit on the account at once, so listing it would deduct it twice.
The partner's documents, such as its invoice, are paid by themselves, and are not carried forward.

Source: docs/settle/own-statements.md, "The PDF".
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.books.books import CarrierBooks
from ledgerd.carrier.books.monthly_fees import due_fees
from ledgerd.carrier.books.movements import Movement, entry_movement
from ledgerd.carrier.books.records import FEES_AND_NOTES, Entry, MonthlyFee, Record, Reversal
from ledgerd.rating.periods import Cycle, Days, period_of


class ClosedAt(NamedTuple):
    """A closing, with the state of the books that it was made from."""

    digest: str
    days: Days
    time_ms: int
    position: int | None
    """As ``Closing.books_position``."""
    entry_ids: frozenset[str]
    takes_credit_in_turn: bool = False

    def knows(self, index: int, record: Record) -> bool:
        """Return whether a record of the log was entered before. Earlier releases noted only the closing's time."""
        is_older = record.time_ms <= self.time_ms
        if self.position is None:
            return is_older
        # After a restore, new records take the positions of lost ones. They must not change the amount to pay.
        if isinstance(record, Reversal) and record.entry_id in self.entry_ids:
            return False
        is_billable = isinstance(record, MonthlyFee) or (isinstance(record, Entry) and record.kind in FEES_AND_NOTES)
        return index < self.position and (is_older or not is_billable)

    def covers(self, day: int) -> bool:
        """Return whether it has the entries of a day. Earlier releases carried none forward, so none is owed again."""
        return day <= self.days[1] and (self.position is None or day >= self.days[0])


def list_closings(journal: OwnJournal) -> list[ClosedAt]:
    """Return the closings of an account, in the order in which they were made. Raises StoreError."""
    return [
        ClosedAt(
            digest=closing.digest.hex(),
            days=(closing.statement.period.first_day, closing.statement.period.last_day),
            time_ms=step.time_ms,
            position=closing.books_position,
            entry_ids=frozenset(entry.id for entry in closing.fees_and_notes),
            takes_credit_in_turn=closing.takes_credit_in_turn,
        )
        for step in journal.entries()
        if (closing := step.closing) is not None
    ]


def with_due_fees(books: CarrierBooks, last_day: int) -> CarrierBooks:
    """Add the monthly fees up to a day that the service has not booked yet."""
    return replace(books, log=(*books.log, *due_fees(books, last_day + 1)))


def find_billed_entries(books: CarrierBooks, partner: str, days: Days, earlier: Sequence[ClosedAt]) -> list[Movement]:
    """Return what the books add to a period's amount to pay, in order. earlier: the closings before its own."""
    return sorted(_iter_billed(books, partner, days, earlier), key=lambda movement: movement.effective_day)


def _iter_billed(books: CarrierBooks, partner: str, days: Days, earlier: Sequence[ClosedAt]) -> Iterator[Movement]:
    billed = frozenset[str]().union(*(closing.entry_ids for closing in earlier))
    closed_until = max((closing.days[1] for closing in earlier), default=-1)
    for index, entry in enumerate(books.log):
        if not isinstance(entry, Entry) or entry.partner != partner or entry.kind == "opening_balance":
            continue
        movement = entry_movement(books, entry)
        day = movement.effective_day
        is_open = entry.id not in billed and entry.id not in books.reversals
        if not (is_open and movement.amount) or movement.due_day is None or day > days[1]:
            continue
        is_late = day <= closed_until and not any(each.covers(day) and each.knows(index, entry) for each in earlier)
        if day >= days[0] or (is_late and entry.is_our_charge):
            yield movement


def find_awaiting_entries(books: CarrierBooks, partner: str, closings: Sequence[ClosedAt]) -> set[str]:
    """Return the IDs of the fees and notes that are left for the statements after some closings."""
    later_days = max(closing.days[1] for closing in closings) + 1, sys.maxsize
    return {entry.id for entry in list_fees_and_notes(books, find_billed_entries(books, partner, later_days, closings))}


def find_periods_of(days: Iterable[int], cycle: Cycle, listed: Sequence[Days], closed: Sequence[Days]) -> list[Days]:
    """Return the periods that bill the entries of some days, unless they are listed already, or before a closed one."""
    closed_until = max((last for _, last in closed), default=-1)
    periods = list[Days]()
    for day in sorted(day for day in days if day > closed_until):
        taken = [*listed, *closed, *periods]
        if not any(first <= day <= last for first, last in taken):
            first, last = period_of(day, cycle)
            first = max([first, *(other_last + 1 for _, other_last in taken if other_last < day)])
            last = min([last, *(other_first - 1 for other_first, _ in taken if other_first > day)])
            periods.append((first, last))
    return periods


def list_fees_and_notes(books: CarrierBooks, billed: Sequence[Movement]) -> list[Entry]:
    """Return the entries that a closing records."""
    return [entry for each in billed if (entry := books.entries[each.id]).kind in FEES_AND_NOTES]
