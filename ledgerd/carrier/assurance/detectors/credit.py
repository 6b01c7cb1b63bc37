"""Compares what each partner owes, including calls that are not billed yet, with its credit limit and prepayments."""

from collections.abc import Iterable, Iterator
from decimal import Decimal
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.assurance.detectors.findings import AlarmFinding, Money
from ledgerd.carrier.billing.books.balances import compute_balances
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.records import CreditLimit, Entry, Record
from ledgerd.carrier.billing.books.replay import AccountKey
from ledgerd.carrier.billing.books.views import Position
from ledgerd.rating.money import to_call_units

CREDIT_LOW: Final = "credit-low"
CREDIT_USED_UP: Final = "credit-used-up"
CREDIT_KINDS: Final = frozenset({CREDIT_LOW, CREDIT_USED_UP})
LOW_PERCENT: Final = 20
OVERPAYMENT_PERCENT: Final = 5
"""If less of a payment stays on account, it was rounded up rather than paid in advance."""
LINKED_MS: Final = 30 * DAY_MS


class Allowance(NamedTuple):
    """What a partner may spend, in ten-thousandths."""

    limit: int | None
    top_up: int
    """The latest prepayment; 0 if nothing is paid in advance."""

    def available(self, owed: int) -> int:
        """Return what is left. owed: after all payments, so negative while a prepayment lasts."""
        return (self.limit or 0) - owed


def read_allowances(books: CarrierBooks, today: int) -> dict[AccountKey, Allowance]:
    """Return the accounts that have a credit limit or a prepayment."""
    limits = {AccountKey(limit.partner, limit.currency): limit.amount for limit in books.records(CreditLimit)}
    allowances = {key: Allowance(limit, 0) for key, limit in limits.items() if limit is not None}
    entries = sorted(books.entries_in_force, key=lambda entry: entry.day)
    received = [entry for entry in entries if entry.kind == "payment" and entry.amount < 0]
    latest = {AccountKey(entry.partner, entry.currency): entry for entry in received}
    top_ups = {AccountKey(entry.partner, entry.currency): entry for entry in received if not entry.periods}
    on_account = compute_balances(books, today).on_account if top_ups else {}
    for key, top_up in top_ups.items():
        prepaid = -on_account.get(key, 0)
        if top_up is latest[key]:
            prepaid = max(prepaid, _paid_in_advance(books, top_up))
        if limits.get(key) == 0 or 100 * prepaid >= OVERPAYMENT_PERCENT * top_up.face_amount:
            allowances[key] = Allowance(limits.get(key), top_up.face_amount)
    return allowances


def _paid_in_advance(books: CarrierBooks, payment: Entry) -> int:
    """Return what was on account after a payment, before later periods used it up."""

    def counts(record: Record) -> bool:
        if not isinstance(record, Entry) or record.id in books.reversals:
            return False
        return record.partner == payment.partner and record.day <= payment.day

    on_that_day = books.only(counts, lambda each: each.partner == payment.partner and each.days[1] < payment.day)
    return -compute_balances(on_that_day, payment.day).on_account.get(AccountKey(payment.partner, payment.currency), 0)


def sum_owed(positions: Iterable[Position]) -> dict[AccountKey, int]:
    """Return what each partner owes, less what it is owed. Amounts in doubt do not count."""
    owed = {}
    for position in positions:
        parts = position.balance, position.awaiting_you, position.awaiting_partner, position.running
        net = sum(Decimal(part.receivable) - Decimal(part.payable) for part in parts)
        owed[AccountKey(position.partner, position.currency)] = to_call_units(net)
    return owed


def find_low_credit(
    allowances: dict[AccountKey, Allowance], owed_by_account: dict[AccountKey, int], now_ms: int
) -> Iterator[AlarmFinding]:
    """Yield the accounts that have little or nothing left."""
    for account, allowance in allowances.items():
        partner, currency = account
        owed = owed_by_account.get(account, 0)
        available = allowance.available(owed)
        granted = allowance.limit or allowance.top_up
        is_unused = not granted and not owed
        if is_unused or 100 * available > LOW_PERCENT * granted:
            continue
        stake = Money(abs(owed), currency)
        if allowance.limit:
            name = "credit limit"
            text = f"It owes {stake}, including unbilled calls. The limit is {Money(allowance.limit, currency)}."
        else:
            name = "prepaid balance"
            text = f"{stake} is left." if available >= 0 else f"Its charges exceed its payments by {stake}."
        yield AlarmFinding(
            kind=CREDIT_LOW if available > 0 else CREDIT_USED_UP,
            partner=partner,
            title=f"{partner} has {'nearly ' if available > 0 else ''}used up its {name}",
            text=text,
            stake=stake,
            since_ms=now_ms - LINKED_MS,
            filters={"customer": partner},
            incident=currency,
        )
