"""Turns notes, fees, opening balances, write-offs and suppliers' invoices into entries, and reverses entries."""

import secrets
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import date
from operator import attrgetter
from typing import Final, NamedTuple

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.base.runtime.typed_numbers import mask_telephone_numbers
from ledgerd.carrier.billing.books.balances import Balances, compute_balances
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.invoices import ADDITIONAL, REPLACES, InvoicePlace, accepted_invoices, place_invoice
from ledgerd.carrier.billing.books.records import FEES_AND_NOTES, Entry, Party, Reversal, Share, masked_reference
from ledgerd.carrier.billing.books.replay import AccountKey
from ledgerd.carrier.billing.books.requests import (
    FIRST_DATE,
    Author,
    EntryRequest,
    check_date,
    choose_currency,
    find_repeat,
    has_amount,
    parse_money,
    require_text,
)
from ledgerd.carrier.billing.books.views import DisputedInvoice
from ledgerd.rating.currencies import format_money
from ledgerd.rating.money import AMOUNT
from ledgerd.rating.periods import (
    EPOCH,
    PERIOD,
    Days,
    format_day,
    format_period,
    is_within,
    overlaps,
    parse_period_days,
)

_HOLD_BACK: Final = Setting("hold_back")
_RETURNED_ON: Final = Setting("returned_on")
_CREDITOR: Final = Setting("creditor")
_CHARGES: Final = frozenset({"debit_note", "fee", "opening_balance"})


class _Effect(NamedTuple):
    face_amount: int
    on_balance: int
    on_held: int = 0
    place: InvoicePlace = InvoicePlace()


class BookedCost(NamedTuple):
    """Our own figure, which a supplier's invoice replaces."""

    calls: int
    fees: int


def charge_by(creditor: Party | None, amount: int) -> int:
    """Return how much more the partner owes after a charge."""
    return amount if creditor == "us" else -amount


def make_adjustment(
    books: CarrierBooks,
    request: EntryRequest,
    author: Author,
    currencies: Collection[str],
    open_periods: Mapping[str, Sequence[Days]] = {},
) -> Entry:
    """Return the entry for a request: a new one, or the one that it repeats. Raises ConfigError.

    currencies: those of the account.
    open_periods: as for ``compute_balances``, so that a write-off clears what its period shows.
    """
    reference = masked_reference(request.kind, require_text(request.reference, "reference"))
    day = check_date(request.date, author)
    account = AccountKey(request.partner, choose_currency(request.currency, currencies))
    creditor = _creditor_of(request)
    days = _period_of(request, day)
    if request.hold_back and request.kind != "invoice":
        raise ConfigError("only a part of an invoice can be held back", where=_HOLD_BACK)
    if (request.replaces or request.additional) and request.kind != "invoice":
        raise ConfigError("applies only to an invoice", where=REPLACES if request.replaces else ADDITIONAL)
    adjuster = _Adjuster(books, request, account, compute_balances(books, author.today, open_periods))

    def has_same_details(entry: Entry) -> bool:
        details = entry.kind, entry.currency, entry.creditor, entry.shares[0].days
        if details != (request.kind, account.currency, creditor, days) or not has_amount(entry, request.amount):
            return False
        own_figure = entry.face_amount - entry.held + entry.amount
        return entry.kind != "invoice" or entry.held == adjuster.amount_to_hold(entry.face_amount, own_figure)

    if (repeated := find_repeat(books, request, has_same_details)) is not None:
        return repeated
    effect = adjuster.effect(days)
    return Entry(
        id=secrets.token_hex(6),
        kind=request.kind,
        partner=account.partner,
        currency=account.currency,
        day=day,
        shares=(Share(days, effect.on_balance),),
        face_amount=effect.face_amount,
        held=effect.on_held,
        creditor=creditor,
        reference=reference,
        request_id=request.request_id,
        is_additional=effect.place.is_additional,
        replaces=effect.place.replaced.id if effect.place.replaced else "",
        has_accrual_account=request.kind == "invoice",
        actor=author.actor,
        time_ms=author.time_ms,
    )


def warn_of_duplicate(books: CarrierBooks, entry: Entry) -> str:
    """Return a warning if a fee or note may repeat another, e.g. one that restored books regained from a statement."""
    charge_of = attrgetter("partner", "kind", "creditor", "currency", "face_amount")
    alike = [each for each in books.entries_in_force if each.id != entry.id and charge_of(each) == charge_of(entry)]
    if entry.kind not in FEES_AND_NOTES or entry.id in books.reversals or not alike:
        return ""
    other = max(alike, key=lambda each: each.day)
    return (
        f"“{other.shown_reference}” of {format_day(other.day)} has the same amount. "
        "Both count, so reverse the new entry if it is a duplicate."
    )


def warn_of_unbooked_invoice(entry: Entry, disputed: Iterable[DisputedInvoice]) -> list[str]:
    """Return a warning if a supplier's credit note may be for an invoice whose excess is not in the balance."""
    if (entry.kind, entry.creditor) != ("credit_note", "partner"):
        return []
    days = entry.shares[0].days
    return [
        f"The disputed invoice for {invoice.period} is not in the books, so this note reduces your own figure. "
        f"If the note is for that invoice, accept the invoice in full: {invoice.total} {invoice.currency}."
        for invoice in disputed
        if invoice.currency == entry.currency and (days is None or overlaps(days, parse_period_days(invoice.period)))
    ]


def warn_of_number(typed: str, shown: str) -> list[str]:
    """Return a warning if a reason is not shown as it was typed."""
    warning = (
        f"The text appears to contain a telephone number, and is stored as “{shown}”. Write a document's number as "
        "#2027000123."
    )
    return [] if shown == typed else [warning]


def _creditor_of(request: EntryRequest) -> Party | None:
    if request.kind in {*_CHARGES, "credit_note"}:
        if request.creditor is None:
            raise ConfigError("a creditor is required", where=_CREDITOR, expected="us | partner")
        return request.creditor
    if request.creditor is not None:
        raise ConfigError("does not apply to this kind of entry", where=_CREDITOR)
    return "partner" if request.kind in {"invoice", "release"} else None


def _period_of(request: EntryRequest, day: int) -> Days | None:
    """Return the period of an entry. Without one, a charge falls due by its own date, and a credit is on account."""
    if not request.period:
        return (day, day) if request.kind in _CHARGES else None
    days = parse_period_days(request.period)
    if day < days[0]:
        raise ConfigError(f"the period began later, on {format_day(days[0])}", where=Setting("date"))
    if days[0] < (FIRST_DATE - EPOCH).days:
        raise ConfigError(f"the period is before {FIRST_DATE}", where=PERIOD)
    return days


class _Adjuster:
    """Computes what one request does to an account."""

    def __init__(self, books: CarrierBooks, request: EntryRequest, account: AccountKey, balances: Balances) -> None:
        self._books = books
        self._request = request
        self._account = account
        self._balances = balances
        self._entries = [entry for entry in books.entries_in_force if (entry.partner, entry.currency) == account]

    def effect(self, days: Days | None) -> _Effect:
        """Return the amounts of the entry. Raises ConfigError."""
        kind = self._request.kind
        if kind in _CHARGES:
            return self._charge()
        if kind == "credit_note":
            return self._credit(days)
        if kind in {"write_off", "bank_charge"}:
            return self._write_off(days)
        if days is None:
            raise ConfigError("a period is required", where=PERIOD)
        return self._invoice(days) if kind == "invoice" else self._release(days)

    def amount_to_hold(self, invoiced: int, own_figure: int) -> int:
        """Return the disputed part of an invoice. Raises ConfigError."""
        text = self._request.hold_back
        if text == "difference":
            return max(invoiced - own_figure, 0)
        held = parse_money(text, self._account.currency, where=_HOLD_BACK) if text else 0
        if held > invoiced:
            raise ConfigError("exceeds the amount of the invoice", where=_HOLD_BACK, actual=text)
        return held

    def _stated_amount(self) -> int:
        if not self._request.amount:
            raise ConfigError("an amount is required", where=AMOUNT)
        return parse_money(self._request.amount, self._account.currency)

    def _amount_up_to(self, limit: int, state: str) -> int:
        text = self._request.amount
        currency = self._account.currency
        if not limit:
            raise ConfigError(f"nothing is {state}", where=PERIOD)
        amount = parse_money(text, currency, settles=limit) if text else limit
        if amount > limit:
            raise ConfigError(f"only {format_money(limit, currency)} {currency} is {state}", where=AMOUNT)
        return amount

    def _charge(self) -> _Effect:
        has_opening_balance = any(entry.kind == "opening_balance" for entry in self._entries)
        if self._request.kind == "opening_balance" and has_opening_balance:
            raise ConfigError("the account already has an opening balance", hint="Reverse that entry first")
        amount = self._stated_amount()
        return _Effect(amount, on_balance=charge_by(self._request.creditor, amount))

    def _credit(self, days: Days | None) -> _Effect:
        """A supplier's credit note first cancels what we hold back, which was never part of the balance."""
        amount = self._stated_amount()
        creditor = self._request.creditor
        cancelled = min(amount, self._held_for_credit(days)) if creditor == "partner" else 0
        return _Effect(amount, on_balance=-charge_by(creditor, amount - cancelled), on_held=-cancelled)

    def _held_for_credit(self, days: Days | None) -> int:
        held = {period: amount for (key, period), amount in self._balances.held.items() if key == self._account}
        if days is not None and days in held:
            return held[days]
        # Booked beside the held amount, the same credit would count twice.
        if unclear := [period for period in held if days is None or overlaps(period, days)]:
            problem = f"an amount is held back for {format_period(unclear[0])}"
            raise ConfigError(problem, where=PERIOD, hint="Specify the period of the invoice that is credited")
        return 0

    def _write_off(self, days: Days | None) -> _Effect:
        if days is None:
            left = self._balances.on_account.get(self._account, 0)
            state = "on account"
        else:
            left = self._balances.outstanding(self._account).get(days, 0)
            state = "outstanding for this period"
        amount = self._amount_up_to(abs(left), state)
        return _Effect(amount, on_balance=-amount if left > 0 else amount)

    def _invoice(self, days: Days) -> _Effect:
        place = place_invoice(accepted_invoices(self._entries, self._account, days), self._request, days)
        if place.replaced is not None:
            _require_untouched(place.replaced, self._entries, self._balances)
            if place.replaced.periods != [days]:
                _require_no_additional(place.replaced, self._entries)
        invoiced = self._stated_amount()
        own_figure = 0 if place.is_additional else sum(booked_cost(self._books, self._account, days))
        held = self.amount_to_hold(invoiced, own_figure)
        accepted = invoiced - held
        return _Effect(invoiced, on_balance=own_figure - accepted, on_held=held, place=place)

    def _release(self, days: Days) -> _Effect:
        amount = self._amount_up_to(self._balances.held.get((self._account, days), 0), "held back for this period")
        return _Effect(amount, on_balance=-amount, on_held=-amount)


def booked_cost(books: CarrierBooks, account: AccountKey, days: Days) -> BookedCost:
    """Return what we have booked in a supplier's favour for some days. Raises ConfigError unless they are closed."""
    own_periods = (period for period in books.periods_in_force if (period.partner, period.currency) == account)
    periods = [period for period in own_periods if is_within(period.days, days)]
    closed_days = sum(period.days[1] - period.days[0] + 1 for period in periods)
    if closed_days < days[1] - days[0] + 1:
        problem = f"{format_period(days)} does not consist of agreed or closed periods"
        raise ConfigError(problem, where=PERIOD, hint="Close the period first")
    entries = [entry for entry in books.entries_in_force if (entry.partner, entry.currency) == account]
    fees = (entry for entry in entries if (entry.kind, entry.creditor) == ("fee", "partner"))
    for_fees = sum(fee.face_amount for fee in fees if days[0] <= fee.periods[0][1] <= days[1])
    offsets = (entry for entry in entries if entry.kind == "invoice_offset")
    invoiced_earlier = sum(offset.amount for offset in offsets if is_within(offset.periods[0], days))
    return BookedCost(calls=sum(period.cost for period in periods) - invoiced_earlier, fees=for_fees)


def _require_untouched(invoice: Entry, entries: Sequence[Entry], balances: Balances) -> None:
    """Raise ConfigError if a part of what an invoice holds back may have been credited or released."""
    account = AccountKey(invoice.partner, invoice.currency)
    days = invoice.periods[0]
    first_held = sum(other.held for other in accepted_invoices(entries, account, days))
    if invoice.held and balances.held.get((account, days), 0) != first_held:
        raise ConfigError("a credit note or release refers to this invoice", hint="Reverse that entry first")


def _require_no_additional(invoice: Entry, entries: Sequence[Entry]) -> None:
    """Raise ConfigError if our own figure would come back beside an invoice that is owed in full."""
    for other in accepted_invoices(entries, AccountKey(invoice.partner, invoice.currency), invoice.periods[0]):
        if other.is_additional and not invoice.is_additional:
            hint = "Reverse that one first, or replace this one by an invoice for the same period"
            raise ConfigError(f"invoice {other.reference} is owed in addition to this one", hint=hint)


def _invoice_that_replaced(books: CarrierBooks, entry: Entry) -> Entry | None:
    """An invoice is booked as its difference from the calls and fees before it, so those fees must stay."""
    if (entry.kind, entry.creditor) != ("fee", "partner"):
        return None
    later_entries = books.entries_in_force[books.entries_in_force.index(entry) :]
    invoices = accepted_invoices(later_entries, AccountKey(entry.partner, entry.currency))
    _, fee_day = entry.periods[0]
    replacing = (invoice for invoice in invoices if not invoice.is_additional)
    return next((invoice for invoice in replacing if is_within((fee_day, fee_day), invoice.periods[0])), None)


def make_reversal(
    books: CarrierBooks, entry: Entry, reason: str, author: Author, returned_on: date | None = None
) -> list[Reversal]:
    """Return the reversal of an entry, or nothing if it was reversed before. Raises ConfigError.

    returned_on: the day on which the bank returned a payment; None if the entry was a mistake.
    """
    if entry.id in books.reversals:
        return []
    if entry.kind == "invoice_offset":
        raise ConfigError("this entry follows from an accepted invoice", hint="Reverse that invoice instead")
    if entry.kind == "invoice":
        _require_untouched(entry, books.entries_in_force, compute_balances(books, author.today))
        _require_no_additional(entry, books.entries_in_force)
    if (invoice := _invoice_that_replaced(books, entry)) is not None:
        problem = f"the accepted invoice for {format_period(invoice.periods[0])} has replaced this fee"
        raise ConfigError(problem, hint="Reverse the invoice first, or enter the supplier's credit note")
    reversal = Reversal(
        entry_id=entry.id,
        day=_reversal_day(entry, author, returned_on),
        reason=mask_telephone_numbers(require_text(reason, "reason")),
        is_mistake=entry.kind == "payment" and returned_on is None,
        actor=author.actor,
        time_ms=author.time_ms,
    )
    return [reversal]


def _reversal_day(entry: Entry, author: Author, returned_on: date | None) -> int:
    if returned_on is None:
        return entry.day if entry.kind == "payment" else max(author.today, entry.day)
    if entry.kind != "payment":
        raise ConfigError("only a payment can be returned by the bank", where=_RETURNED_ON)
    day = check_date(returned_on, author, _RETURNED_ON)
    if day < entry.day:
        raise ConfigError(f"the payment was made later, on {format_day(entry.day)}", where=_RETURNED_ON)
    return day
