"""The rest of alpha's month in the settlement demonstration, and the figures that its start page must show."""

from dataclasses import replace
from datetime import date, timedelta
from decimal import Decimal
from typing import Final

from harness.reference_carrier import model
from harness.reference_carrier.model import Model
from harness.reference_carrier.partners import Partner, Shape, make_partners
from harness.reference_carrier.traffic import ANSWERED_SHARE, Traffic

from demos.demo.calls import LOST_END_MS, NUMBERS, Call, Day, price_of
from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS

DAYS: Final = 27
AGREED_DAY, SENT_DAY, RUNNING_DAY = 3, 2, 1
"""The days with beta, in days before today."""
LATER_CALLS: Final = 20
LATER_CALL: Final = Call(0, 0, 5_000, 10 * MINUTE_MS, str(NUMBERS[1][1][0]), "")
LATER_DAY_PRICE: Final = LATER_CALLS * price_of(LATER_CALL)
PART_PAYMENT: Final = Decimal("2.50")
COLUMNS: Final = {
    "overdue": "overdue",
    "unpaid": "agreed, unpaid",
    "awaiting_you": "awaiting approval",
    "running": "running",
    "in_doubt": "in doubt",
}


class Transit:
    """A small reference carrier: alpha passes calls from gamma to delta, and neither runs ledgerd."""

    def __init__(self, today: date, answered: int) -> None:
        self.shape = Shape(today=today, partners=2, days=DAYS - 2, prefixes=1_000, us_rows=600)
        self.partners = self.customer, self.supplier = make_partners(self.shape)
        traffic = Traffic(self.shape, self.partners)
        self.calls = traffic.history(round(answered / ANSWERED_SHARE))
        self.cdrs, self._model = list(traffic.arrivals(self.calls)), Model(self.calls)
        # The customer's period is overdue by now, and the supplier's is not.
        self._closed_until = {self.customer: today - timedelta(10), self.supplier: today - timedelta(8)}

    def closed_period(self, partner: Partner) -> str:
        """Return the period that alpha closes."""
        return f"{self.shape.first_day}..{self._closed_until[partner]}"

    def closed(self, partner: Partner) -> Decimal:
        """Return what a partner owes for that period; negative if it is owed."""
        return self._model.balance(partner, self.shape.first_day, self._closed_until[partner])

    def running(self, partner: Partner) -> Decimal:
        """Return the same for the later days."""
        return sum(self._model.balances(partner, self._closed_until[partner] + timedelta(1)).values(), Decimal(0))

    def margins(self) -> list[Decimal]:
        """Return the margin on each answered call."""
        answered = (call for call in self.calls if call.talk_ms)
        return [model.price_of(call, call.customer) - model.price_of(call, call.supplier) for call in answered]


def later_documents(today_ms: int, side: int) -> list[dict[str, str]]:
    """Return one carrier's CDRs of the two days after the agreed one. Beta missed the end of one call on the second."""
    documents = []
    for days_ago in (SENT_DAY, RUNNING_DAY):
        for hour in range(LATER_CALLS):
            call = replace(
                LATER_CALL,
                setup_ms=today_ms - days_ago * DAY_MS + hour * HOUR_MS + MINUTE_MS,
                call_id=f"{days_ago}-{hour}@alpha.example",
            )
            if (side, days_ago, hour) == (1, RUNNING_DAY, 0):
                call = replace(call, talk_ms=(call.talk_ms or 0) + LOST_END_MS)
            documents.append(call.document(side, "proxy-1"))
    return documents


def expected_figures(transit: Transit, agreed: Day) -> dict[tuple[str, str], Decimal]:
    """Return what alpha is owed, by partner and column; negative if it owes."""
    return {
        ("beta", "unpaid"): agreed.owed_to_alpha(),
        ("beta", "awaiting_you"): -LATER_DAY_PRICE,
        ("beta", "running"): -LATER_DAY_PRICE,
        ("beta", "in_doubt"): -price_of(replace(LATER_CALL, talk_ms=LOST_END_MS)),
        ("gamma", "overdue"): transit.closed(transit.customer) - PART_PAYMENT,
        ("gamma", "running"): transit.running(transit.customer),
        ("delta", "unpaid"): transit.closed(transit.supplier),
        ("delta", "running"): transit.running(transit.supplier),
    }
