"""Lists the priced calls of some days that the journal lacks, because they are on no statement yet.

Source: docs/settle/books.md, "Calls on no statement".
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence

from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.facts import AccountFacts, UnbilledCharge
from ledgerd.carrier.billing.books.invoice_offsets import UNBILLED, list_invoiced_costs, with_next_statements
from ledgerd.carrier.billing.books.views import UnbilledAmount
from ledgerd.rating.currencies import format_money, iso_places
from ledgerd.rating.money import round_total
from ledgerd.rating.periods import Days


def sum_unbilled(
    books: CarrierBooks, accounts: Sequence[AccountFacts], charges: Iterable[UnbilledCharge], days: Days
) -> list[UnbilledAmount]:
    """Return the revenue and the cost of some days for each partner and currency."""
    sums = defaultdict[tuple[str, str, bool], Counter[bool]](Counter)
    for charge in (*charges, *_invoiced_already(books, accounts)):
        if days[0] <= charge.day <= days[1]:
            sums[charge.partner, charge.currency, charge.is_revenue][charge.is_late] += charge.amount
    rows = []
    for (partner, currency, is_revenue), by_lateness in sorted(sums.items()):
        running = round_total(by_lateness[False], iso_places(currency))
        late = round_total(by_lateness[True], iso_places(currency))
        if running or late:
            row = UnbilledAmount(
                partner=partner,
                currency=currency,
                type="revenue" if is_revenue else "cost",
                open_periods=format_money(running, currency),
                closed_periods=format_money(late, currency),
                total=format_money(running + late, currency),
            )
            rows.append(row)
    return rows


def _invoiced_already(books: CarrierBooks, accounts: Sequence[AccountFacts]) -> Iterator[UnbilledCharge]:
    """Yield the opposite of the late costs that the journal has already, as part of an accepted invoice."""
    for cost in list_invoiced_costs(with_next_statements(books, accounts)):
        if cost.days == UNBILLED:
            invoice = cost.invoice
            _, last_day = invoice.periods[0]
            yield UnbilledCharge(
                invoice.partner, invoice.currency, last_day, -cost.amount, is_revenue=False, is_late=True
            )
