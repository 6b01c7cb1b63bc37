"""The file ``books.json``: agreed periods, payments and payment terms. Nothing is ever removed from it."""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from datetime import date
from pathlib import Path
from threading import RLock
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from ledger.errors import ConfigError, StoreError
from ledger.storage.durable_files import replace_file, store_error_of
from ledger.texts import Setting
from ledger.util.time_units import DAY_MS
from ledgerd.bookkeeping.facts import BilledPeriod
from ledgerd.rating.money import format_total, parse_amount, round_total
from ledgerd.rating.periods import EPOCH, Days, format_day, format_period, parse_period_days

DEFAULT_TERM_DAYS: Final = 30
TERM_DAYS_MAX: Final = 366
ShortText = Annotated[str, Meta(max_length=140, pattern=r"^[^\x00-\x1f\x7f]*$(?!\n)")]
InvoiceKey = tuple[str, Days, str]
"""A partner, a period and a currency."""


class PaymentRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A payment for an agreed or closed period. It is made by the carrier that owes the outstanding amount."""

    partner: str
    period: str
    date: date
    """The day on which the payment was made."""
    reference: ShortText
    """The bank's reference. A payment with the same period, date, reference and amount is recorded only once."""
    amount: str = ""
    """Positive. Defaults to the outstanding amount."""
    currency: str = ""
    """Required if the period has amounts in several currencies."""
    request_id: ShortText = ""
    """A unique string. A request that repeats it records nothing, even if the payment was reversed since."""
    person: ShortText = ""
    """Who records the payment, if the token is shared. It is stored with the token's name."""


class Reversal(msgspec.Struct, frozen=True):
    """Cancels a payment."""

    day: int
    reason: str
    actor: str
    time_ms: int


class BookedPayment(msgspec.Struct, frozen=True):
    """A payment. Its amount is positive if we received it."""

    id: str
    partner: str
    days: Days
    currency: str
    amount: int
    day: int
    reference: str
    actor: str
    time_ms: int
    request_id: str = ""
    reversal: Reversal | None = None

    @property
    def key(self) -> InvoiceKey:
        """What the payment is for."""
        return self.partner, self.days, self.currency


class PaymentTerm(msgspec.Struct, frozen=True):
    """The days allowed for paying the periods that end on or after ``first_day``. A later entry takes precedence."""

    partner: str
    days: int
    first_day: int
    actor: str
    time_ms: int


class CarrierBooks(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The contents of the file."""

    format: Literal[1] = 1
    periods: tuple[BilledPeriod, ...] = ()
    payments: tuple[BookedPayment, ...] = ()
    terms: tuple[PaymentTerm, ...] = ()

    def term_days(self, partner: str, last_day: int) -> int:
        """Return how many days after its last day a period is due."""
        terms = (term for term in reversed(self.terms) if term.partner == partner and term.first_day <= last_day)
        return next((term.days for term in terms), DEFAULT_TERM_DAYS)

    def due_day(self, partner: str, days: Days) -> int:
        """Return the last day on which a period can be paid in time."""
        return days[1] + self.term_days(partner, days[1])

    def balances(self) -> dict[InvoiceKey, tuple[int, int]]:
        """Return what was billed and what was paid for each period."""
        balances: dict[InvoiceKey, tuple[int, int]] = {}
        for period in self.periods:
            billed, _ = balances.get(key := (period.partner, period.days, period.currency), (0, 0))
            balances[key] = billed + (period.revenue - period.cost if period.superseded_day is None else 0), 0
        for payment in self.payments:
            if payment.reversal is None:
                billed, paid = balances.get(payment.key, (0, 0))
                balances[payment.key] = billed, paid + payment.amount
        return balances


class BooksFile:
    """Reads and changes the books. Any thread can use it. All methods raise StoreError if the file is unusable."""

    def __init__(self, path: Path) -> None:
        self._path, self._lock = path, RLock()
        self._marker = path.with_suffix(".payments")
        """An empty file that exists once a payment has been recorded, so that lost books are not taken for new ones."""
        self._books = CarrierBooks()
        self._version: tuple[int, ...] | None = None

    def read(self) -> CarrierBooks:
        """Return the books."""
        with self._lock, self._reporting_errors():
            if self._version is None and not self._path.exists() and not self._marker.exists():
                return self._books
            status = self._path.stat()
            if (version := (status.st_ino, status.st_mtime_ns, status.st_size)) != self._version:
                self._books, self._version = msgspec.json.decode(self._path.read_bytes(), type=CarrierBooks), version
            return self._books

    def add_periods(self, periods: Iterable[BilledPeriod]) -> None:
        """Add the periods that are new, and mark those that were superseded."""
        with self._lock:
            books = self.read()
            known = {(each.partner, each.digest, each.currency): each for each in books.periods}
            for period in periods:
                first = known.setdefault(key := (period.partner, period.digest, period.currency), period)
                if first.superseded_day is None and period.superseded_day is not None:
                    known[key] = replace(first, superseded_day=period.superseded_day)
                if period.actor and not first.actor:
                    # The message with the signer's name may be read after the signature.
                    known[key] = replace(known[key], actor=period.actor)
            if (merged := tuple(known.values())) != books.periods:
                self._write(replace(books, periods=merged))

    def record(self, request: PaymentRequest, actor: str, time_ms: int) -> tuple[BookedPayment, bool]:
        """Record a payment unless it is a repeat; return it, and whether it is new. Raises ConfigError."""
        with self._lock:
            books, day, reference = self.read(), (request.date - EPOCH).days, request.reference.strip()
            balances = books.balances()
            key, amount = _find_period(balances, request), _parse_payment(request.amount)
            for payment in books.payments:
                is_same = (payment.key, payment.day, payment.reference) == (key, day, reference)
                is_same &= amount in {None, abs(payment.amount)}
                is_retry = bool(request.request_id) and payment.request_id == request.request_id
                if is_same and (is_retry or payment.reversal is None):
                    return payment, False
                if is_retry:
                    raise ConfigError("already used for a different payment", where=Setting("request_id"))
            if not reference:
                raise ConfigError("a reference is required", where=Setting("reference"))
            # East of Greenwich, today may be tomorrow in UTC.
            if day > time_ms // DAY_MS + 1:
                raise ConfigError("the date is in the future", where=Setting("date"), actual=request.date)
            if day < key[1][0]:
                raise ConfigError(f"the period began later, on {format_day(key[1][0])}", where=Setting("date"))
            outstanding = balances[key][0] - balances[key][1]
            if not outstanding:
                raise ConfigError("nothing is outstanding for this period", where=Setting("period", option="PERIOD"))
            if amount is not None and amount > abs(outstanding):
                text = f"only {format_total(abs(outstanding))} {key[2]} is outstanding"
                raise ConfigError(text, where=Setting("amount"), hint="Record the rest against another period")
            payment = BookedPayment(
                secrets.token_hex(6),
                *key,
                amount=outstanding if amount is None else amount if outstanding > 0 else -amount,
                day=day,
                reference=reference,
                actor=actor,
                time_ms=time_ms,
                request_id=request.request_id,
            )
            self._write(replace(books, payments=(*books.payments, payment)))
            return payment, True

    def reverse(self, payment_id: str, reason: str, actor: str, time_ms: int) -> BookedPayment | None:
        """Reverse a payment unless it was reversed before; return it, or None if it is unknown. Raises ConfigError."""
        with self._lock:
            books = self.read()
            payment = next((each for each in books.payments if each.id == payment_id), None)
            if payment is None or payment.reversal is not None:
                return payment
            if not reason.strip():
                raise ConfigError("a reason is required", where=Setting("reason"))
            reversal = Reversal(max(time_ms // DAY_MS, payment.day), reason.strip(), actor, time_ms)
            changed = replace(payment, reversal=reversal)
            self._write(replace(books, payments=tuple(changed if each is payment else each for each in books.payments)))
            return changed

    def set_term(self, term: PaymentTerm) -> None:
        """Add payment terms."""
        with self._lock:
            books = self.read()
            self._write(replace(books, terms=(*books.terms, term)))

    def set_initial_term(self, partner: str, days: int) -> None:
        """Keep the terms with which a partner was added. All other terms take precedence."""
        with self._lock:
            books, term = self.read(), PaymentTerm(partner, days, first_day=0, actor="", time_ms=0)
            if term not in books.terms:
                self._write(replace(books, terms=(term, *books.terms)))

    def _write(self, books: CarrierBooks) -> None:
        with self._reporting_errors():
            replace_file(self._path, msgspec.json.encode(books))
            self._version = ()
            if books.payments and not self._marker.exists():
                replace_file(self._marker, b"")

    @contextmanager
    def _reporting_errors(self) -> Iterator[None]:
        try:
            yield
        except (msgspec.DecodeError, UnicodeDecodeError, FileNotFoundError):
            hint = f"Restore the file from a backup. Without one, delete it and {self._marker.name}, and restart"
            raise StoreError("the books are missing or damaged", where=self._path.name, hint=hint) from None
        except OSError as error:
            raise store_error_of(error, self._path) from None


def _find_period(keys: Iterable[InvoiceKey], request: PaymentRequest) -> InvoiceKey:
    days = parse_period_days(request.period)
    currencies = sorted(key[2] for key in keys if key[:2] == (request.partner, days))
    if not currencies:
        text = f"there is no agreed or closed period {format_period(days)} with {request.partner}"
        raise ConfigError(text, where=Setting("period", option="PERIOD"))
    currency = request.currency.upper() or (currencies[0] if len(currencies) == 1 else "")
    if currency not in currencies:
        raise ConfigError(f"the period is billed in {' and '.join(currencies)}", where=Setting("currency"))
    return request.partner, days, currency


def _parse_payment(text: str) -> int | None:
    amount = parse_amount(text) if text else None
    if amount is not None and (amount <= 0 or amount != round_total(amount)):
        raise ConfigError("must be positive, with at most two decimal places", where=Setting("amount"), actual=text)
    return amount
