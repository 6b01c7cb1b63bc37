"""Turns a payment into an entry, and divides it among its periods."""

import secrets
from collections.abc import Collection, Mapping, Sequence

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.carrier.billing.books.balances import Balances, compute_balances
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.records import Entry, Share
from ledgerd.carrier.billing.books.replay import AccountKey, usable_part
from ledgerd.carrier.billing.books.requests import (
    PERIODS_MAX,
    Author,
    PaymentRequest,
    check_date,
    choose_currency,
    find_repeat,
    has_amount,
    parse_money,
    require_text,
)
from ledgerd.rating.money import AMOUNT
from ledgerd.rating.periods import PERIOD, Days, format_day, format_period, parse_period_days


def make_payment(
    books: CarrierBooks,
    request: PaymentRequest,
    author: Author,
    currencies: Collection[str],
    open_periods: Mapping[str, Sequence[Days]] = {},
) -> Entry:
    """Return the entry for a payment: a new one, or the one that it repeats. Raises ConfigError.

    currencies: those of the account.
    open_periods: as for ``compute_balances``, so that a payment without an amount settles what its periods show.
    """
    balances = compute_balances(books, author.today, open_periods)
    periods = _parse_periods(request.period)
    if periods:
        currency = choose_currency(request.currency, _shared_currencies(balances, request.partner, periods), "period")
    else:
        currency = choose_currency(request.currency, currencies)

    def has_same_details(entry: Entry) -> bool:
        is_same_way = request.direction in {None, "received" if entry.amount < 0 else "sent"}
        is_for_same = (entry.kind, entry.currency, entry.periods) == ("payment", currency, periods)
        return is_for_same and is_same_way and has_amount(entry, request.amount)

    if (repeated := find_repeat(books, request, has_same_details)) is not None:
        return repeated
    reference = require_text(request.reference, "reference")
    day = check_date(request.date, author)
    if periods and day < periods[0][0]:
        raise ConfigError(f"the period began later, on {format_day(periods[0][0])}", where=Setting("date"))
    outstanding = balances.outstanding(AccountKey(request.partner, currency))
    owed = {days: outstanding[days] for days in periods}
    received = _amount_received(request, currency, sum(owed.values()))
    return Entry(
        id=secrets.token_hex(6),
        kind="payment",
        partner=request.partner,
        currency=currency,
        day=day,
        shares=_divide(received, owed),
        face_amount=abs(received),
        reference=reference,
        request_id=request.request_id,
        actor=author.actor,
        time_ms=author.time_ms,
    )


def _parse_periods(text: str) -> list[Days]:
    names = text.split(",") if text else []
    if len(names) > PERIODS_MAX:
        raise ConfigError(f"a payment can name at most {PERIODS_MAX} periods", where=PERIOD)
    return sorted({parse_period_days(name.strip()) for name in names})


def _shared_currencies(balances: Balances, partner: str, periods: Sequence[Days]) -> set[str]:
    by_period = []
    for days in periods:
        debts = [debt for debt in balances.debts if (debt.partner, debt.days) == (partner, days)]
        currencies = {debt.currency for debt in debts if not debt.awaits_statement}
        if debts and not currencies:
            problem = f"the fees and notes for {format_period(days)} are on no statement yet"
            raise ConfigError(problem, where=PERIOD, hint="Record the payment without a period")
        if not currencies:
            raise ConfigError(f"there is no agreed or closed period {format_period(days)} with {partner}", where=PERIOD)
        by_period.append(currencies)
    if not (shared := set.intersection(*by_period)):
        raise ConfigError("the periods are billed in different currencies", where=PERIOD)
    return shared


def _amount_received(request: PaymentRequest, currency: str, owed: int) -> int:
    """Return the amount of a payment; negative if we sent it. owed: the net amount of its periods."""
    expected_direction = None if not owed else "received" if owed > 0 else "sent"
    direction = request.direction or expected_direction
    if direction is None and request.period:
        raise ConfigError("nothing is outstanding for this period", where=PERIOD, hint="Record a payment on account")
    if direction is None:
        raise ConfigError("a payment without a period needs a direction", where=Setting("direction"))
    if owed and direction != expected_direction:
        hint = "Record a refund without a period"
        raise ConfigError(
            f"the outstanding amount is to be {expected_direction}", where=Setting("direction"), hint=hint
        )
    if not request.amount and not owed:
        raise ConfigError("an amount is required", where=AMOUNT)
    size = parse_money(request.amount, currency, settles=owed) if request.amount else abs(owed)
    return size if direction == "received" else -size


def _divide(received: int, owed: Mapping[Days, int]) -> tuple[Share, ...]:
    """Offset the periods that the payee owes, settle the others from the earliest, and leave any rest on account."""
    payee_owes = {days: amount for days, amount in owed.items() if amount * received < 0}
    shares = []
    rest = received - sum(payee_owes.values())
    for days, amount in owed.items():
        if days in payee_owes:
            settled = amount
        else:
            settled = usable_part(rest, amount)
            rest -= settled
        shares.append(Share(days, -settled))
    return (*shares, Share(None, -rest)) if rest else tuple(shares)
