"""Starts and ends monthly fees, and makes an entry for each month that has ended."""

import secrets
from collections.abc import Collection, Iterable, Iterator
from functools import cache
from typing import Final

from msgspec.structs import replace

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.base.runtime.typed_numbers import mask_telephone_numbers
from ledgerd.carrier.billing.books.adjustments import charge_by, make_reversal
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.facts import AccountFacts
from ledgerd.carrier.billing.books.invoices import accepted_invoices
from ledgerd.carrier.billing.books.records import Entry, FeeEnd, MonthlyFee, Record, Share
from ledgerd.carrier.billing.books.replay import AccountKey
from ledgerd.carrier.billing.books.requests import (
    Author,
    MonthlyFeeRequest,
    choose_currency,
    masked_alike_error,
    parse_money,
    require_text,
)
from ledgerd.rating.periods import EPOCH, Days, format_period, parse_period, period_of

START_DAYS_MAX: Final = 731
"""How far from today a fee may start, so that a mistyped year does not book hundreds of entries."""
_FIRST_MONTH: Final = Setting("first_month", option="--from")
_LAST_MONTH: Final = Setting("last_month", option="MONTH")


def last_days(books: CarrierBooks) -> dict[str, int]:
    """Return the last day of each fee that has one, by its ID."""
    return {end.fee_id: end.last_day for end in books.records(FeeEnd)}


def start_fee(
    books: CarrierBooks, request: MonthlyFeeRequest, author: Author, currencies: Collection[str]
) -> list[MonthlyFee]:
    """Return a new fee, or nothing if an identical one is running. Raises ConfigError."""
    currency = choose_currency(request.currency, currencies)
    first_day, _ = _parse_month(request.first_month, _FIRST_MONTH)
    if abs(first_day - author.today) > START_DAYS_MAX:
        raise ConfigError("must be within two years of today", where=_FIRST_MONTH, actual=request.first_month)
    typed = require_text(request.reference, "reference")
    fee = MonthlyFee(
        id=secrets.token_hex(4),
        partner=request.partner,
        currency=currency,
        face_amount=parse_money(request.amount, currency),
        creditor=request.creditor,
        reference=mask_telephone_numbers(typed),
        first_day=first_day,
        actor=author.actor,
        time_ms=author.time_ms,
    )
    ended = last_days(books)
    running = (other for other in books.records(MonthlyFee) if other.id not in ended)
    same_terms = {
        other.reference: other.id
        for other in running
        if replace(other, id=fee.id, reference=fee.reference, actor=fee.actor, time_ms=fee.time_ms) == fee
    }
    if typed in same_terms:
        return []
    if fee.reference in same_terms:
        raise masked_alike_error(f"monthly fee {same_terms[fee.reference]}", fee.reference)
    _refuse_restored_months(books, fee)
    if fee.creditor == "partner":
        _refuse_invoiced_months(books, fee)
    return [fee]


def _refuse_invoiced_months(books: CarrierBooks, fee: MonthlyFee) -> None:
    """An accepted invoice includes the supplier's fees, so a backdated fee would be owed twice."""
    for invoice in accepted_invoices(books.entries_in_force, AccountKey(fee.partner, fee.currency)):
        first_day, last_day = invoice.periods[0]
        _, fee_day = period_of(max(first_day, fee.first_day), "month")
        if fee_day <= last_day:
            problem = f"an invoice for {format_period(invoice.periods[0])} has already been accepted"
            raise ConfigError(problem, where=_FIRST_MONTH, hint="Start the fee later, or reverse the invoice first")


def end_fee(books: CarrierBooks, fee: MonthlyFee, last_month: str, author: Author) -> list[Record]:
    """Return the end of a fee, and the reversals of any later months that it has booked. Raises ConfigError."""
    _, last_day = _parse_month(last_month, _LAST_MONTH)
    if last_day > last_days(books).get(fee.id, last_day):
        raise ConfigError("the fee already ends earlier", where=_LAST_MONTH, hint="Add a new monthly fee")
    records: list[Record] = [FeeEnd(fee_id=fee.id, last_day=last_day, actor=author.actor, time_ms=author.time_ms)]
    for entry in books.entries_in_force:
        if entry.id.startswith(f"{fee.id}-") and entry.day > last_day:
            records += make_reversal(books, entry, f"The fee ended with {last_month}", author)
    return records


def due_fees(books: CarrierBooks, today: int) -> list[Entry]:
    """Return the entries that are missing for the months that have ended."""
    ended = last_days(books)
    entries = []
    for fee in books.records(MonthlyFee):
        yesterday = today - 1
        for month in _whole_months(fee.first_day, min(yesterday, ended.get(fee.id, yesterday))):
            if (entry_id := f"{fee.id}-{format_period(month)}") not in books.entries:
                entry = Entry(
                    id=entry_id,
                    kind="fee",
                    partner=fee.partner,
                    currency=fee.currency,
                    day=month[1],
                    shares=(Share(month, charge_by(fee.creditor, fee.face_amount)),),
                    face_amount=fee.face_amount,
                    creditor=fee.creditor,
                    reference=fee.reference,
                    actor=fee.actor,
                    time_ms=fee.time_ms,
                )
                if not any(
                    each.reference == fee.reference and each.periods == [month] for each in _restored(books, fee)
                ):
                    entries.append(entry)
    return entries


def with_due_fees(books: CarrierBooks, last_day: int) -> CarrierBooks:
    """Add the monthly fees up to a day that the service has not booked yet."""
    return replace(books, log=(*books.log, *due_fees(books, last_day + 1)))


def find_upcoming_fees(books: CarrierBooks, accounts: Iterable[AccountFacts], today: int) -> Iterator[Entry]:
    """Yield the monthly fees on the drafts of the current periods, which are booked once their month has ended.

    accounts: those whose statements list fees. The partner's own fees are on a draft only if its period has calls.
    """
    fees_until = cache(lambda last_day: due_fees(books, last_day + 1))
    for account in accounts:
        with_calls = account.list_periods("running")
        for fee in fees_until(period_of(today, account.cycle)[1]):
            is_stated = fee.is_our_charge or any(first <= fee.day <= last for first, last in with_calls)
            if fee.partner == account.partner and fee.day >= today and is_stated:
                yield fee


def _restored(books: CarrierBooks, fee: MonthlyFee) -> Iterator[Entry]:
    """Yield the entries of a fee's amount that statements have billed under a monthly fee which a restore has lost."""
    fee_ids = {each.id for each in books.records(MonthlyFee)}
    charge = fee.partner, fee.currency, charge_by(fee.creditor, fee.face_amount)
    for entry in books.entries.values():
        fee_id, _, month = entry.id.partition("-")
        if (
            entry.kind == "fee"
            and month
            and fee_id not in fee_ids
            and (entry.partner, entry.currency, entry.amount) == charge
        ):
            yield entry


def _refuse_restored_months(books: CarrierBooks, fee: MonthlyFee) -> None:
    """A lost fee is recognised by its description, so under another one it would be billed twice."""
    billed = [each for each in _restored(books, fee) if each.day >= fee.first_day and each.id not in books.reversals]
    if billed and all(each.reference != fee.reference for each in billed):
        last = max(billed, key=lambda each: each.day)
        raise ConfigError(
            f"a statement has already billed this amount for {format_period(last.periods[0])}, "
            f"as “{last.shown_reference}”",
            where=_FIRST_MONTH,
            hint="Use that description if it is the same fee. Otherwise enter those months as one-off fees",
        )


def _whole_months(first_day: int, last_day: int) -> Iterator[Days]:
    month = period_of(first_day, "month")
    while month[1] <= last_day:
        yield month
        month = period_of(month[1] + 1, "month")


def _parse_month(text: str, where: Setting) -> Days:
    first, last = ((day - EPOCH).days for day in parse_period(text, where))
    if (first, last) != period_of(first, "month"):
        raise ConfigError("invalid month", where=where, expected="e.g. 2027-01", actual=text)
    return first, last
