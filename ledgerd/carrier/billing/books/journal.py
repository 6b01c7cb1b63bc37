"""The journal for an accounting system: a row for each charge, entry and reversal, dated when it was booked."""

import datetime as dt
from collections.abc import Mapping
from decimal import Decimal
from typing import NamedTuple

from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.movements import NO_NUMBERS, Movement, format_periods, list_movements
from ledgerd.rating.currencies import iso_places
from ledgerd.rating.money import TOTAL_PLACES, format_total
from ledgerd.rating.periods import EPOCH


class JournalRow(NamedTuple):
    """An entry in the account with a partner. A debit increases what the partner owes; a credit reduces it."""

    date: dt.date
    entry_id: str
    type: str
    partner: str
    period: str
    period_start: dt.date | None
    period_end: dt.date | None
    currency: str
    debit: Decimal
    credit: Decimal
    due_date: dt.date | None
    reference: str
    recorded_by: str
    statement: str


def list_journal(
    books: CarrierBooks, first: dt.date, last: dt.date, numbers: Mapping[str, str] = NO_NUMBERS
) -> list[JournalRow]:
    """Return the entries dated from ``first`` to ``last``, in order."""
    rows = (_make_row(movement, numbers) for movement in list_movements(books) if movement.amount)
    return sorted((row for row in rows if first <= row.date <= last), key=lambda row: (row.date, row.partner))


def _make_row(movement: Movement, numbers: Mapping[str, str]) -> JournalRow:
    periods = movement.periods
    # Importers of this layout have always been given at least two decimals.
    places = max(iso_places(movement.currency), TOTAL_PLACES)
    return JournalRow(
        date=date_of(movement.booked_day),
        entry_id=movement.id,
        type=movement.type,
        partner=movement.partner,
        period=format_periods(periods),
        period_start=date_of(min(first for first, _ in periods)) if periods else None,
        period_end=date_of(max(last for _, last in periods)) if periods else None,
        currency=movement.currency,
        debit=Decimal(format_total(max(movement.amount, 0), places)),
        credit=Decimal(format_total(max(-movement.amount, 0), places)),
        due_date=None if movement.due_day is None else date_of(movement.due_day),
        reference=movement.reference,
        recorded_by=movement.actor,
        statement=numbers.get(movement.reference, ""),
    )


def date_of(day: int) -> dt.date:
    """Return a day, given as days since 1970."""
    return EPOCH + dt.timedelta(days=day)
