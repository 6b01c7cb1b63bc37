"""The account on the PDF of a statement on a chain: the books as they were when we signed, up to the period's end.

Such a statement asks for its signed amount, so it has no bill. Functions here name a signing by its index among the
account's signings; the index after the last one stands for a draft.

Source: docs/reference/accounts.md, "The PDF of an agreed statement".
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.books.bills import BillRow
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.invoice_offsets import due_offsets
from ledgerd.carrier.billing.books.monthly_fees import with_due_fees
from ledgerd.carrier.billing.books.movements import REVERSAL_SUFFIX, Movement, describe_for_partner, list_movements
from ledgerd.carrier.billing.books.records import FEES_AND_NOTES, Entry, MonthlyFee, PaymentTerm, Record, Reversal
from ledgerd.rating.periods import Days


class ClosedAt(NamedTuple):
    """A closing, with the state of the books that it was made from."""

    digest: str
    days: Days
    time_ms: int
    position: int | None
    """As ``Closing.books_position``."""
    entry_ids: frozenset[str]
    deducts_credit: bool = False
    """Whether its PDF asks for the signed amount less the money on account."""

    def knows(self, index: int, record: Record) -> bool:
        """Return whether a record of the log was entered before. Without a position, the closing's time decides."""
        is_older = record.time_ms <= self.time_ms
        if self.position is None:
            return is_older
        # After a restore, new records take the positions of lost ones. They must not change the amount to pay.
        if isinstance(record, Reversal) and record.entry_id in self.entry_ids:
            return False
        is_billable = isinstance(record, MonthlyFee) or (isinstance(record, Entry) and record.kind in FEES_AND_NOTES)
        return index < self.position and (is_older or not is_billable)


def books_at(books: CarrierBooks, closings: Sequence[ClosedAt], index: int, last_day: int) -> CarrierBooks:
    """Return the books as they were at the closing at ``index``, or else now, with all entries that were due."""
    time_ms = now_ms()
    if index < len(closings):
        time_ms = closings[index].time_ms
        later_digests = {closing.digest for closing in closings[index + 1 :]}
        periods = [period for period in books.periods if period.digest not in later_digests]
        billed_ids = frozenset[str]().union(*(closing.entry_ids for closing in closings[: index + 1]))
        log = []
        for position, record in enumerate(books.log):
            is_billed = isinstance(record, Entry) and record.id in billed_ids
            if is_billed or closings[index].knows(position, record) or _is_first_term(record):
                log.append(record)
        books = replace(books, periods=tuple(periods), log=tuple(log))
    books = with_due_fees(books, last_day)
    return replace(books, log=(*books.log, *due_offsets(books, time_ms)))


def _is_first_term(record: Record) -> bool:
    """The terms with which a partner was added may be copied to the books after a closing."""
    return isinstance(record, PaymentTerm) and record.is_initial


def list_accounts(
    present: CarrierBooks,
    closings: Sequence[ClosedAt],
    index: int,
    partner: str,
    days: Days,
    entries: Sequence[Movement] = (),
    title: str = "",
) -> dict[str, list[BillRow]]:
    """Return by currency the rows from the previous statement's balance to that of the one at ``index``.

    entries: the fees and notes in its total. title: the partner's display name, if it has one.
    """
    movements = movements_until(books_at(present, closings, index, days[1]), partner, days[1])
    earlier = [(closing.days[1], place) for place, closing in enumerate(closings[:index]) if closing.days[1] < days[0]]
    previous = None
    if earlier:
        last_day, place = max(earlier)
        previous = movements_until(books_at(present, closings, place, last_day), partner, last_day)
    currencies = sorted({movement.currency for movement in movements + (previous or [])})
    return {name: list(_account_rows(movements, previous, entries, name, days, title)) for name in currencies}


def movements_until(books: CarrierBooks, partner: str, last_day: int) -> list[Movement]:
    """Return the movements of an account in order, without the entries that were wrong from the start."""
    movements = []
    for movement in list_movements(books):
        is_in_account = movement.partner == partner and movement.effective_day <= last_day
        if is_in_account and movement.amount and not books.is_mistake(movement.id.removesuffix(REVERSAL_SUFFIX)):
            movements.append(movement)
    return sorted(movements, key=lambda movement: movement.effective_day)


def _account_rows(
    movements: Sequence[Movement],
    previous: Sequence[Movement] | None,
    entries: Sequence[Movement],
    currency: str,
    days: Days,
    title: str,
) -> Iterator[BillRow]:
    """Yield the rows that lead from the balance on the previous statement to the balance on this one.

    entries: those in this statement's amount to pay.
    """

    def row(day: int, text: str, amount: int) -> BillRow:
        return BillRow("", day, text, amount)

    first_day, last_day = days
    in_currency = [movement for movement in movements if movement.currency == currency]
    before = [movement for movement in in_currency if movement.effective_day < first_day]
    during = [movement for movement in in_currency if movement.effective_day >= first_day]
    stated = before if previous is None else [movement for movement in previous if movement.currency == currency]
    carried = [entry for entry in entries if entry.currency == currency and entry.effective_day < first_day]
    yield row(first_day, "Balance brought forward", sum(movement.amount for movement in stated))

    # The days before the period may have changed since the previous statement.
    amounts_now = _sum_by_day_and_text(before, title)
    amounts_stated = _sum_by_day_and_text(stated, title)
    amounts_carried = _sum_by_day_and_text(carried, title)
    cancellations = {
        describe_for_partner(each, title): describe_for_partner(each, title, is_cancelled=True) for each in stated
    }
    for day, text in sorted({*amounts_now, *amounts_stated, *amounts_carried}):
        change = amounts_now[day, text] - amounts_stated[day, text] - amounts_carried[day, text]
        if not change:
            continue
        if (day, text) in amounts_carried:
            yield row(day, f"Moved to this statement: {text}", change)
        elif (day, text) in amounts_now:
            yield row(day, f"Not on the previous statement: {text}", change)
        else:
            yield row(day, cancellations[text], change)

    # The calls and the entries on this statement share one row. Payments and the like have their own.
    statement_total = sum(entry.amount for entry in carried)
    entry_ids = {entry.id for entry in entries}
    for movement in during:
        if movement.id in entry_ids or movement.type in {"revenue", "cost"}:
            statement_total += movement.amount
        else:
            yield row(movement.effective_day, describe_for_partner(movement, title), movement.amount)
    yield row(last_day, "This statement", statement_total)
    yield row(last_day, "Balance", sum(movement.amount for movement in in_currency))


def _sum_by_day_and_text(movements: Sequence[Movement], title: str) -> Counter[tuple[int, str]]:
    """An offset that is not in the books yet has no lasting ID, so movements are compared as the partner reads them."""
    sums = Counter[tuple[int, str]]()
    for movement in movements:
        sums[movement.effective_day, describe_for_partner(movement, title)] += movement.amount
    return sums
