"""Reads the ``books.json`` of release 1.2.0, which has lists of payments and terms instead of a log."""

from collections.abc import Iterator
from typing import Literal

import msgspec
from msgspec.structs import asdict

from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.facts import BilledPeriod
from ledgerd.carrier.billing.books.records import Entry, PaymentTerm, Record, Reversal, Share
from ledgerd.rating.periods import Days


class _Reversal(msgspec.Struct):
    day: int
    reason: str
    actor: str
    time_ms: int


class _Payment(msgspec.Struct):
    id: str
    partner: str
    days: Days
    currency: str
    amount: int
    """Positive if we received it."""
    day: int
    reference: str
    actor: str
    time_ms: int
    request_id: str = ""
    reversal: _Reversal | None = None


class _Books(msgspec.Struct, forbid_unknown_fields=True):
    format: Literal[1] = 1
    periods: tuple[BilledPeriod, ...] = ()
    payments: tuple[_Payment, ...] = ()
    terms: tuple[PaymentTerm, ...] = ()


def decode_first_format(data: bytes) -> CarrierBooks:
    """Return the books in a file of format 1. Raises msgspec.DecodeError."""
    books = msgspec.json.decode(data, type=_Books)
    payments = (record for payment in books.payments for record in _records_of(payment))
    return CarrierBooks(periods=books.periods, log=(*books.terms, *payments))


def _records_of(payment: _Payment) -> Iterator[Record]:
    yield Entry(
        id=payment.id,
        kind="payment",
        partner=payment.partner,
        currency=payment.currency,
        day=payment.day,
        shares=(Share(payment.days, -payment.amount),),
        face_amount=abs(payment.amount),
        reference=payment.reference,
        request_id=payment.request_id,
        actor=payment.actor,
        time_ms=payment.time_ms,
    )
    if payment.reversal is not None:
        yield Reversal(entry_id=payment.id, **asdict(payment.reversal))
