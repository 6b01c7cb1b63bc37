"""Ordinary tasks on one open month, after closed months with 100,000 calls and with ten times as many."""

import time
from collections.abc import Iterator, Sequence
from datetime import timedelta
from typing import Final

from harness.reference_carrier.installation import upload_deck
from harness.reference_carrier.partners import Partner, make_partners
from harness.reference_carrier.rates import Tariff

from benchmarks.billing.carrier_pair import until
from benchmarks.billing.months import (
    CLOSING_DELAY_MS,
    FIRST_WEEK,
    MONTH_STARTS,
    POLL_S,
    TECH_PREFIX,
    Cost,
    MonthsService,
    installed,
    midnight_ms,
)
from benchmarks.report import Figure
from benchmarks.scale import scaled, sized
from ledger.util.time_units import HOUR_MS
from ledgerd.base.runtime.clock import now_ms

CLOSED_CALLS: Final = sized(100_000, 300)
HISTORY_FACTOR: Final = scaled(10, 1)
OPEN_CALLS: Final = sized(50_000, 300)
OPEN_MONTH: Final = MONTH_STARTS[2]
LAST_DAY: Final = MONTH_STARTS[3] - timedelta(1)
LIVE_S: Final = scaled(40, 1)
LIVE_CALLS_PER_S: Final = 12
RATIO_MAX: Final = 2
TASKS: Final = {
    "restart": "a restart and the main pages",
    "alarms": f"{LIVE_S} s of calls, with the alarms",
    "deck": "a backdated deck for the smallest partner",
    "dated_trunk": "a trunk from the open month on, until its partner's statement is ready",
    "trunk": "a trunk without a date, until another partner's statement is ready",
    "trunk_history": "then, until its own partner's statement is ready",
    "closing": "the closing of the month",
}


def run() -> list[Figure]:
    """Do the same tasks on both carriers."""
    partners = make_partners(FIRST_WEEK)
    young, answered = _measure_carrier(partners, CLOSED_CALLS)
    old = young if HISTORY_FACTOR == 1 else _measure_carrier(partners, HISTORY_FACTOR * CLOSED_CALLS)[0]
    figures = [figure for task in TASKS for figure in _compare(task, young[task], old[task])]
    call_us = 1e6 * old["closing"].cpu_s / OPEN_CALLS
    note = f"{answered / OPEN_CALLS:.0%} are answered"
    return [*figures, Figure("growth_closing_call_us", "CPU time of the closing for a call", call_us, "us", note=note)]


def _compare(task: str, young: Cost, old: Cost) -> Iterator[Figure]:
    for key, label, before, after, unit in (
        ("cpu", TASKS[task], young.cpu_s, old.cpu_s, "s"),
        ("memory", "its peak memory", young.peak_mb, old.peak_mb, "MB"),
    ):
        # The clock of a process advances in hundredths of a second.
        ratio = max(after, 0.01) / max(before, 0.01)
        note = f"{before:.1f} and {after:.1f} {unit}"
        yield Figure(f"growth_{task}_{key}_ratio", label, ratio, "", target=RATIO_MAX, at_most=True, note=note)


def _measure_carrier(partners: Sequence[Partner], closed_calls: int) -> tuple[dict[str, Cost], int]:
    """Return the cost of each task, and the answered calls of the open month."""
    with installed(partners) as service:
        answered = record_months(service, closed_calls)
        return measure_tasks(service), answered


def record_months(service: MonthsService, closed_calls: int) -> int:
    """Record and close two months, and record the third; return its answered calls."""
    open_ms = midnight_ms(OPEN_MONTH)
    end_ms = midnight_ms(MONTH_STARTS[3])
    delay_calls = OPEN_CALLS * CLOSING_DELAY_MS // (end_ms - open_ms)
    with service.started():
        service.record(open_ms, closed_calls)
        sides_before = service.model.answered.total()
        service.record(open_ms + CLOSING_DELAY_MS, delay_calls)
        service.close(OPEN_MONTH - timedelta(1))
        service.record(end_ms, OPEN_CALLS - delay_calls)
        answered = (service.model.answered.total() - sides_before) // 2
        service.record(end_ms + CLOSING_DELAY_MS, delay_calls)
        # A service that runs all the time has summed its past days.
        service.pass_hours(2)
        _view_pages(service)
        service.settle()
    return answered


def measure_tasks(service: MonthsService) -> dict[str, Cost]:
    """Start the service, and do each task once. Afterwards, all amounts must equal the model."""
    largest, smallest = service.partners[0], service.partners[-1]
    began_s = time.monotonic()
    with service.started():
        start_s = time.monotonic() - began_s
        service.settle()
        # The alarms learn some seconds after the start, which may be before or during the pages.
        pages = service.measure(lambda: _view_pages(service))
        costs = {"restart": Cost(service.cpu_s(), pages.peak_mb, start_s + pages.wall_s)}
        costs["alarms"] = service.measure(lambda: _send_live_calls(service))
        costs["deck"] = service.measure(lambda: _backdate_deck(service, smallest))

        def add_dated_trunk() -> None:
            service.add_trunk("dated", "99902", OPEN_MONTH)
            service.review(largest, OPEN_MONTH)

        def add_trunk() -> None:
            service.add_trunk("undated", TECH_PREFIX, None)
            service.review(smallest, OPEN_MONTH)

        costs["dated_trunk"] = service.measure(add_dated_trunk)
        service.request("POST", "/v1/trunk-changes/keep", {})
        costs["trunk"] = service.measure(add_trunk)
        costs["trunk_history"] = service.measure(lambda: service.review(largest, OPEN_MONTH))
        service.request("POST", "/v1/trunk-changes/keep", {})
        costs["closing"] = service.measure(lambda: service.close(LAST_DAY))
        service.check_amounts()
    return costs


def _view_pages(service: MonthsService) -> None:
    until(lambda: service.api.get("/v1/overview")["is_current"], POLL_S)
    month = f"first_day={OPEN_MONTH}&last_day={LAST_DAY}"
    for path in ("reconciliation", "sources", f"traffic?by=destination&{month}", f"traffic/calls?{month}"):
        service.api.get(f"/v1/{path}")
    service.review(service.partners[0], OPEN_MONTH)


def _send_live_calls(service: MonthsService) -> None:
    for _ in range(LIVE_S):
        calls = [service.traffic.call_at(now_ms() - HOUR_MS + 80 * number) for number in range(LIVE_CALLS_PER_S)]
        service.post(calls)
        service.model.add(calls)
        time.sleep(1)
    service.wait_until_recorded()


def _backdate_deck(service: MonthsService, partner: Partner) -> None:
    """Upload a partner's deck again. Its calls are priced anew, and still equal the model."""
    tariff = Tariff(FIRST_WEEK, partner, partner.trunks[0])
    upload_deck(service.request, tariff, next(tariff.decks())._replace(first_day=OPEN_MONTH))
    service.review(partner, OPEN_MONTH)
