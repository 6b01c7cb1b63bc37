"""What the reference carrier is owed and owes, from the true calls and rates."""

from collections import Counter, defaultdict
from collections.abc import Iterable
from datetime import date
from decimal import ROUND_HALF_UP, Decimal
from math import ceil

from harness.reference_carrier.numbering import STATES
from harness.reference_carrier.partners import INCOMING, OUTGOING, US_PRODUCT, Partner
from harness.reference_carrier.rates import Tariff
from harness.reference_carrier.traffic import Call


def price_of(call: Call, tariff: Tariff) -> Decimal:
    """Return what an answered call costs on one of its trunks, at the rate in force when it was answered."""
    week = tariff.week_of(tariff.partner.day_of(call.setup_ms + call.ring_ms))
    prefixes = (call.called[:length] for length in range(len(call.called), 0, -1))
    prefix = next(prefix for prefix in prefixes if tariff.has_code(prefix, week))
    rate = tariff.rate(prefix, week, _jurisdiction_of(call) if tariff.trunk.product == US_PRODUCT else "")
    further_s = max(0, ceil(call.talk_ms / 1000) - rate.first_s)
    billed_s = rate.first_s + ceil(further_s / rate.further_s) * rate.further_s
    return (rate.per_minute * billed_s / 60).quantize(Decimal("0.0001"), ROUND_HALF_UP)


def _jurisdiction_of(call: Call) -> str:
    if not call.caller.startswith("1"):
        return "indeterminate"
    return "intrastate" if STATES[call.caller[1:4]] == STATES[call.called[1:4]] else "interstate"


def period_of(partner: Partner, day: date) -> str:
    """Return the name of the billing period that has a day."""
    names = {"week": f"{day:%G-W%V}", "half-month": f"{day:%Y-%m}-H{1 + (day.day > 15)}", "month": f"{day:%Y-%m}"}
    return names[partner.cycle]


def round_total(amount: Decimal, currency: str) -> Decimal:
    """Return a sum of call prices as it is billed."""
    return amount.quantize(Decimal("1" if currency == "JPY" else "0.01"), ROUND_HALF_UP)


class Model:
    """The accounts after some calls.

    Attributes:
        attempts: by partner, the calls and failed attempts on its trunks; of these, ``answered`` were answered.
    """

    def __init__(self, calls: Iterable[Call]) -> None:
        self.attempts, self.answered = Counter[Partner](), Counter[Partner]()
        self._charges = defaultdict[Partner, defaultdict[tuple[date, str], Decimal]](lambda: defaultdict(Decimal))
        """Each partner's sums, by day and direction."""
        self.add(calls)

    def add(self, calls: Iterable[Call]) -> None:
        """Add further calls."""
        for call in calls:
            self.attempts.update(each.partner for each in (call.customer, call.supplier, call.refused_by) if each)
            for tariff in (call.customer, call.supplier) if call.talk_ms else ():
                day = tariff.partner.day_of(call.setup_ms)
                self.answered[tariff.partner] += 1
                self._charges[tariff.partner][day, tariff.trunk.direction] += price_of(call, tariff)

    def balance(self, partner: Partner, first: date, last: date) -> Decimal:
        """Return what a partner owes for some days; negative if it is owed. Each direction is rounded by itself."""
        totals = {INCOMING: Decimal(0), OUTGOING: Decimal(0)}
        for (day, direction), amount in self._charges[partner].items():
            if first <= day <= last:
                totals[direction] += amount
        return round_total(totals[INCOMING], partner.currency) - round_total(totals[OUTGOING], partner.currency)

    def balances(self, partner: Partner, first: date = date.min) -> dict[str, Decimal]:
        """Return the balance of each billing period that has one, for the calls from a day on."""
        days = defaultdict[str, set[date]](set)
        for day, _ in self._charges[partner]:
            days[period_of(partner, day)].add(day)
        balances = {period: self.balance(partner, max(first, min(own)), max(own)) for period, own in days.items()}
        return {period: balance for period, balance in balances.items() if balance}
