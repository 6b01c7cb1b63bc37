"""The CPU time of the service and of CGRateS, for transit calls that are simple enough for both."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Sequence
from dataclasses import replace
from decimal import Decimal
from statistics import median
from typing import Final

from harness.reference_carrier.model import price_of
from harness.reference_carrier.partners import INCOMING, OUTGOING, Partner, make_partners
from harness.reference_carrier.rates import Tariff
from harness.reference_carrier.traffic import Call

from benchmarks.cgrates_rating import RatingEngine, rating_engine
from benchmarks.report import Figure
from benchmarks.scale import scaled, sized
from benchmarks.wholesale_service import DAYS_WITH_ONE_DECK, SHAPE, installed

TURNS: Final = scaled(3, 1)
TURN_CALLS: Final = sized(40_000, 30)
SIMPLE_SHAPE: Final = replace(SHAPE, days=DAYS_WITH_ONE_DECK)
TOLERANCE: Final = Decimal("0.0001")
"""CGRateS calculates in floating point, so it may round half a unit down."""


def run() -> list[Figure]:
    """Send the same bursts to both in turns, and compare the prices of both with the model."""
    if (program := shutil.which("cgr-engine")) is None:
        print("CGRateS is not measured: cgr-engine is not installed", file=sys.stderr)
        return []
    partners = list(map(_with_plain_trunks, make_partners(SIMPLE_SHAPE)))
    tariffs = [Tariff(SIMPLE_SHAPE, partner, trunk) for partner in partners for trunk in partner.trunks]
    ours_us, theirs_us = [], []
    with (
        installed(SIMPLE_SHAPE, partners) as service,
        rating_engine(program, service.carrier.path.with_name("cgrates"), tariffs) as engine,
        service.running(),
    ):
        engine.measure_call_us(service.calls)
        for _ in range(TURNS):
            calls = [call._replace(refused_by=None) for call in service.recent_calls(TURN_CALLS)]
            ours_us.append(service.measure_call_us([calls]))
            theirs_us.append(engine.measure_call_us(calls))
        _check_prices(engine, service.calls)
    ratio = median(ours / theirs for ours, theirs in zip(ours_us, theirs_us, strict=True))
    return [
        Figure("wholesale_simple_us", "the service's CPU time for a simple transit call", median(ours_us), "us"),
        Figure("wholesale_cgrates_us", "that of CGRateS, in memory only", median(theirs_us), "us"),
        Figure("wholesale_cgrates_ratio", "the first over the second", ratio, "", target=0.8, at_most=True),
    ]


def _with_plain_trunks(partner: Partner) -> Partner:
    """Return a partner with an address of its own, numbers with a plus, and no products."""
    trunks = (
        trunk._replace(address=f"198.18.{partner.rank}.1", tech_prefix="", number_format="+", is_format_declared=False)
        for trunk in partner.trunks
        if not trunk.product
    )
    return replace(partner, trunks=tuple(trunks))


def _check_prices(engine: RatingEngine, calls: Sequence[Call]) -> None:
    """Raise RuntimeError unless CGRateS has stored both sides of every call, each at the model's price."""
    prices = {direction: engine.read_prices(direction) for direction in (INCOMING, OUTGOING)}
    for call in calls:
        for tariff in (call.customer, call.supplier):
            actual = prices[tariff.trunk.direction].get(call.call_id)
            expected = price_of(call, tariff) if call.talk_ms else 0
            if actual is None or abs(actual - expected) > TOLERANCE:
                raise RuntimeError(f"CGRateS charged {actual} instead of {expected} on {tariff.trunk.name}")
