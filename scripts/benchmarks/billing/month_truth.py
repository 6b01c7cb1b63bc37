"""What the model says about a recorded month, before and after a backdated deck."""

from collections import Counter
from dataclasses import replace
from datetime import timedelta
from decimal import Decimal
from itertools import chain
from pathlib import Path
from typing import Final

import msgspec
from harness.reference_carrier.model import Model, period_of
from harness.reference_carrier.rates import Tariff
from harness.reference_carrier.traffic import Call

from benchmarks.billing.months import FIRST_WEEK
from benchmarks.billing.recorded_month import BATCHES, MONTH, PARTNERS, draw_batch, draw_warm_up

LARGEST_CUSTOMER: Final = PARTNERS[0]
NEW_TARIFF: Final = Tariff(replace(FIRST_WEEK, seed=FIRST_WEEK.seed + 1), LARGEST_CUSTOMER, LARGEST_CUSTOMER.trunks[0])
"""Other rates for the default product of the largest customer."""
NEW_TARIFF_DAY: Final = MONTH + timedelta(1)

Balances = dict[str, dict[str, Decimal]]
"""What each partner owes, by period."""


class Truth(msgspec.Struct, frozen=True):
    """The right results of the month's jobs."""

    recorded: Balances
    repriced: Balances
    """With ``NEW_TARIFF`` in force from ``NEW_TARIFF_DAY``."""
    answered: dict[str, dict[str, int]]
    """Each partner's answered calls, by period."""


def read_truth(folder: Path, attempts: int) -> Truth:
    """Return the model's results. They take minutes, so they are kept with the month."""
    file = folder / "truth.json"
    if not file.exists():
        file.write_bytes(msgspec.json.encode(_compute_truth(attempts)))
    return msgspec.json.decode(file.read_bytes(), type=Truth)


def _compute_truth(attempts: int) -> Truth:
    recorded = Model(())
    repriced = Model(())
    answered = {partner.name: Counter[str]() for partner in PARTNERS}
    for batch in chain([draw_warm_up()], (draw_batch(attempts, number) for number in range(BATCHES))):
        calls = [call for call in batch if call.talk_ms]
        recorded.add(calls)
        repriced.add(map(_with_new_tariff, calls))
        for call in calls:
            for partner in (call.customer.partner, call.supplier.partner):
                answered[partner.name][period_of(partner, partner.day_of(call.setup_ms))] += 1
    return Truth(
        recorded={partner.name: recorded.balances(partner) for partner in PARTNERS},
        repriced={partner.name: repriced.balances(partner) for partner in PARTNERS},
        answered={name: dict(periods) for name, periods in answered.items()},
    )


def _with_new_tariff(call: Call) -> Call:
    is_on_trunk = call.customer.trunk == NEW_TARIFF.trunk
    if is_on_trunk and LARGEST_CUSTOMER.day_of(call.setup_ms + call.ring_ms) >= NEW_TARIFF_DAY:
        return call._replace(customer=NEW_TARIFF)
    return call
