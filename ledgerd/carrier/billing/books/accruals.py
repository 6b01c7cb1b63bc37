"""Moves revenue and cost from the month of their statement to the month of the calls.

For example, the week to 4 February bills 70, of which 30 is for January. The statement's entry keeps its 70. An accrual
adds 30 on 31 January, and its release takes 30 off on 4 February. So no exported entry ever changes. Both go to an
account of their own, because the partner owes nothing before the statement.

Source: docs/settle/books.md, "Calls of another month".
"""

from collections import Counter
from collections.abc import Iterator

from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.facts import BilledPeriod, MonthCharges, month_end
from ledgerd.carrier.billing.books.invoice_offsets import list_invoiced_costs
from ledgerd.carrier.billing.books.movements import Movement, charge_movement, entry_movement, with_reversal
from ledgerd.carrier.billing.books.records import AccountRole
from ledgerd.rating.periods import Days, format_period, period_of

_SplitMonths = dict[tuple[str, str, Days, int], MonthCharges]
"""What statements have billed so far, by partner, currency, period and month."""


def list_accruals(books: CarrierBooks) -> Iterator[Movement]:
    """Yield pairs of movements that add up to zero."""
    billed: _SplitMonths = {}
    for period in books.periods:
        # A superseded statement is reversed, so later ones must not build on what it has billed.
        is_in_force = period.superseded_day is None
        amounts = _sum_by_month(period, billed if is_in_force else dict(billed))
        for (day, role), amount in sorted(amounts.items()):
            charge = charge_movement(books, period, role, amount)
            for movement in _accrue(charge, day, has_own_account=period.has_accrual_account):
                yield from with_reversal(movement, period)
    booked_since = {(period.partner, period.days) for period in books.periods_in_force if period.has_accrual_account}
    for cost in list_invoiced_costs(books):
        # The invoice has already put this cost into its own month.
        invoice = entry_movement(books, cost.invoice)
        offset = invoice._replace(
            id=f"{cost.cause}-{format_period(cost.days)}",
            text="Already in an accepted invoice",
            periods=[cost.days],
            amount=cost.amount,
            effective_day=cost.days[1],
        )
        # An earlier release can have exported this only if it had both the invoice and the later period.
        has_own_account = cost.invoice.has_accrual_account or (invoice.partner, cost.days) in booked_since
        yield from _accrue(offset, month_end(invoice.effective_day), has_own_account=has_own_account)


def _sum_by_month(period: BilledPeriod, billed: _SplitMonths) -> Counter[tuple[int, AccountRole]]:
    """Return what a statement adds to the partner's debt in other months, and bring ``billed`` up to date."""
    amounts = Counter[tuple[int, AccountRole]]()

    def add(day: int, revenue: int, cost: int) -> None:
        amounts[day, "revenue"] += revenue
        amounts[day, "cost"] -= cost

    if period.split_months is None:
        return amounts
    for charges in period.other_months:
        add(charges.month_end, charges.revenue, charges.cost)
    for total in period.split_months:
        key = period.partner, period.currency, total.days, total.month_end
        before = billed.get(key, MonthCharges(total.days, total.month_end, revenue=0, cost=0))
        revenue = total.revenue - before.revenue
        cost = total.cost - before.cost
        add(total.month_end, revenue, cost)
        add(month_end(total.days[1]), -revenue, -cost)
        billed[key] = total
    return amounts


def _accrue(part: Movement, last_day: int, *, has_own_account: bool) -> Iterator[Movement]:
    """Yield the movements that shift a part of a statement to the month that ends on ``last_day``."""
    if part.amount and last_day != month_end(part.effective_day):
        month = format_period(period_of(last_day, "month"))
        part = part._replace(account="accruals" if has_own_account else "partner")
        name = f"{part.id}-{month}"
        text = f"for {month}: {part.text}"
        yield part._replace(id=f"{name}-accrual", text=f"Accrual {text}", effective_day=last_day)
        yield part._replace(id=f"{name}-release", text=f"Release of the accrual {text}", amount=-part.amount)
