"""The journal for an accounting system: a row for each charge, payment and reversal, as CSV or Excel."""

from __future__ import annotations

import csv
import datetime as dt
import io
from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import NamedTuple

from ledgerd.bookkeeping.books import BookedPayment, CarrierBooks
from ledgerd.bookkeeping.facts import BilledPeriod
from ledgerd.rating.money import format_total
from ledgerd.rating.periods import EPOCH, format_period
from ledgerd.tables.workbooks import TEXT_STAYS_TEXT, escape_formula, write_sheet


class JournalRow(NamedTuple):
    """An entry in the account with a partner. A debit increases what the partner owes; a credit reduces it."""

    date: dt.date
    entry_id: str
    type: str
    partner: str
    period: str
    period_start: dt.date
    period_end: dt.date
    currency: str
    debit: Decimal
    credit: Decimal
    due_date: dt.date | None
    reference: str
    recorded_by: str


def list_journal(books: CarrierBooks, first: dt.date, last: dt.date) -> list[JournalRow]:
    """Return the entries dated from ``first`` to ``last``, in order."""
    rows = [row for period in books.periods for row in _period_rows(books, period)]
    rows += [row for payment in books.payments for row in _payment_rows(payment)]
    return sorted((row for row in rows if first <= row.date <= last), key=lambda row: (row.date, row.partner))


def _period_rows(books: CarrierBooks, period: BilledPeriod) -> Iterator[JournalRow]:
    for kind, amount in (("revenue", period.revenue), ("cost", -period.cost)):
        if amount:
            row = _make_row(period, period.booked_day, f"{period.digest[:16]}-{period.currency}-{kind}", kind, amount)
            row = row._replace(due_date=_date_of(books.due_day(period.partner, period.days)), reference=period.digest)
            yield row._replace(recorded_by=period.actor)
            if period.superseded_day is not None:
                yield _reversed(row, period.superseded_day)


def _payment_rows(payment: BookedPayment) -> Iterator[JournalRow]:
    kind = "payment_received" if payment.amount > 0 else "payment_sent"
    row = _make_row(payment, payment.day, payment.id, kind, -payment.amount)
    row = row._replace(reference=payment.reference, recorded_by=payment.actor)
    yield row
    if (reversal := payment.reversal) is not None:
        yield _reversed(row, reversal.day)._replace(reference=reversal.reason, recorded_by=reversal.actor)


def _make_row(about: BilledPeriod | BookedPayment, day: int, entry_id: str, kind: str, amount: int) -> JournalRow:
    return JournalRow(
        date=_date_of(day),
        entry_id=entry_id,
        type=kind,
        partner=about.partner,
        period=format_period(about.days),
        period_start=_date_of(about.days[0]),
        period_end=_date_of(about.days[1]),
        currency=about.currency,
        debit=Decimal(format_total(max(amount, 0))),
        credit=Decimal(format_total(max(-amount, 0))),
        due_date=None,
        reference="",
        recorded_by="",
    )


def _reversed(row: JournalRow, day: int) -> JournalRow:
    row = row._replace(date=_date_of(day), debit=row.credit, credit=row.debit, due_date=None)
    return row._replace(entry_id=f"{row.entry_id}-reversal", type=f"{row.type}_reversal")


def _date_of(day: int) -> dt.date:
    return EPOCH + dt.timedelta(days=day)


def render_csv(rows: Sequence[JournalRow]) -> bytes:
    """Return the journal as CSV in UTF-8."""
    text = io.StringIO()
    cells = ([escape_formula(cell) if isinstance(cell, str) else cell for cell in row] for row in rows)
    csv.writer(text).writerows([JournalRow._fields, *cells])
    return text.getvalue().encode()


def render_workbook(rows: Sequence[JournalRow]) -> bytes:
    """Return the journal as an Excel workbook."""
    from xlsxwriter import Workbook

    file = io.BytesIO()
    with Workbook(file, {"in_memory": True, "default_date_format": "yyyy-mm-dd", **TEXT_STAYS_TEXT}) as book:
        write_sheet(book, "Journal", JournalRow._fields, rows)
    return file.getvalue()
