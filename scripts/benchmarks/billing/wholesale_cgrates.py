"""The CPU time of the service and of CGRateS, for transit calls that are simple enough for both."""

import shutil
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from decimal import Decimal
from typing import Final
from unittest.mock import patch

from harness.reference_carrier.model import price_of
from harness.reference_carrier.numbering import world_codes
from harness.reference_carrier.partners import INCOMING, OUTGOING, Partner, make_partners
from harness.reference_carrier.rates import Rate, Tariff
from harness.reference_carrier.traffic import Call

from benchmarks.billing.wholesale_service import (
    DAYS_WITH_ONE_DECK,
    POLL_S,
    SHAPE,
    WARM_UP_CALLS,
    WholesaleService,
    installed,
)
from benchmarks.comparisons.cgrates_rating import RatingEngine, rating_engine
from benchmarks.comparisons.peer_cgrates import built_engine, cdr_database
from benchmarks.comparisons.peer_programs import MissingPeerError
from benchmarks.comparisons.postgresql import Database
from benchmarks.report import Figure
from benchmarks.scale import scaled, sized

TURNS: Final = scaled(3, 1)
TURN_CALLS: Final = sized(40_000, 30)
SIMPLE_SHAPE: Final = replace(SHAPE, days=DAYS_WITH_ONE_DECK)
TOLERANCE: Final = Decimal("0.0001")
"""CGRateS calculates in floating point, so it may round half a unit down."""


def run() -> list[Figure]:
    """Measure CGRateS in memory, and also with PostgreSQL if that is installed."""
    try:
        program = shutil.which("cgr-engine") or str(built_engine())
    except MissingPeerError as error:
        print(f"CGRateS is not measured: it {error}", file=sys.stderr)
        return []
    with ExitStack() as stack:
        databases: list[Database | None] = [None]
        try:
            databases.append(stack.enter_context(cdr_database()))
        except MissingPeerError as error:
            print(f"CGRateS is measured in memory only: the other comparison {error}", file=sys.stderr)
        ours_us, memory_us, *durable = _measure_call_us(program, databases)
    figures = [
        Figure("wholesale_simple_us", "the service's CPU time for a simple transit call", ours_us, "us"),
        Figure("wholesale_cgrates_us", "that of CGRateS, in memory only", memory_us, "us"),
        Figure("wholesale_cgrates_ratio", "the service's over that", ours_us / memory_us, "", target=1, at_most=True),
    ]
    for durable_us in durable:
        figures += [
            Figure("wholesale_cgrates_postgresql_us", "that of CGRateS and PostgreSQL together", durable_us, "us"),
            Figure("wholesale_cgrates_postgresql_ratio", "the service's over that", ours_us / durable_us, ""),
        ]
    return figures


def _measure_call_us(program: str, databases: Sequence[Database | None]) -> list[float]:
    """Return the CPU time for a call: the service's, and then that of an engine for each database.

    All get the same bursts in turns, and their prices must equal the model.
    """
    partners = list(map(_with_plain_trunks, make_partners(SIMPLE_SHAPE)))
    tariffs = [Tariff(SIMPLE_SHAPE, partner, trunk) for partner in partners for trunk in partner.trunks]
    with _with_rates_by_destination(), installed(SIMPLE_SHAPE, partners) as service, ExitStack() as stack:
        engines = []
        for number, database in enumerate(databases):
            folder = service.carrier.path.with_name(f"cgrates-{number}")
            engine = stack.enter_context(rating_engine(program, folder, tariffs, database))
            engine.process(service.calls)
            engines.append(engine)
        stack.enter_context(service.running())
        _send_to_all(service, engines, WARM_UP_CALLS)
        # All put off some work, such as sums and garbage collection, so all the time of all turns counts.
        meters = [service.cpu_s, *(engine.cpu_s for engine in engines)]
        before_s = [read() for read in meters]
        for _ in range(TURNS):
            _send_to_all(service, engines, TURN_CALLS)
        used_s = [read() - was_s for read, was_s in zip(meters, before_s, strict=True)]
        for engine in engines:
            _check_prices(engine, service.calls)
    return [max(1e6 * cpu_s / (TURNS * TURN_CALLS), 1.0) for cpu_s in used_s]


def _send_to_all(service: WholesaleService, engines: Sequence[RatingEngine], count: int) -> None:
    calls = [call._replace(refused_by=None) for call in service.recent_calls(count)]
    for engine in engines:
        engine.process(calls)
    service.post(calls)
    service.wait_until_priced()
    # Otherwise the service would add the calls to its traffic figures only before its next check for alarms.
    service.api.get("/v1/traffic")
    service.wait_until_quiet(POLL_S)


@contextmanager
def _with_rates_by_destination() -> Iterator[None]:
    """Give all prefixes of a destination one rate, as real decks do. CGRateS then stores that rate only once."""
    first_prefixes = {name: prefix for prefix, name in reversed(world_codes(SIMPLE_SHAPE.prefixes).items())}
    rate_of_prefix = Tariff.rate

    def rate(tariff: Tariff, prefix: str, week: int, jurisdiction: str = "") -> Rate:
        return rate_of_prefix(tariff, first_prefixes[tariff.codes[prefix]], week, jurisdiction)

    def has_code(tariff: Tariff, prefix: str, week: int) -> bool:  # noqa: ARG001 - callers name it
        return prefix in tariff.codes

    with patch.multiple(Tariff, rate=rate, has_code=has_code):
        yield


def _with_plain_trunks(partner: Partner) -> Partner:
    """Return a partner with an address of its own, numbers with a plus, and no products."""
    trunks = (
        trunk._replace(address=f"198.18.{partner.rank}.1", tech_prefix="", number_format="+", is_format_declared=False)
        for trunk in partner.trunks
        if not trunk.product
    )
    return replace(partner, trunks=tuple(trunks))


def _check_prices(engine: RatingEngine, calls: Sequence[Call]) -> None:
    """Raise RuntimeError unless CGRateS has stored both sides of every call, each answered one at the model's price."""
    prices = {direction: engine.read_prices(direction) for direction in (INCOMING, OUTGOING)}
    for call in calls:
        for tariff in (call.customer, call.supplier):
            actual = prices[tariff.trunk.direction].get(call.call_id)
            expected = price_of(call, tariff) if call.talk_ms else 0
            if actual is None or (call.talk_ms and abs(actual - expected) > TOLERANCE):
                raise RuntimeError(f"CGRateS charged {actual} instead of {expected} on {tariff.trunk.name}")
