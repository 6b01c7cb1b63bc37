"""The reference carrier with 200 partners: what they cost when idle, at the start, for a call and on the start page."""

import time
from dataclasses import replace
from functools import partial
from statistics import mean, median
from typing import Final

from harness.reference_carrier.partners import make_partners

from benchmarks.billing.carrier_pair import until
from benchmarks.billing.wholesale_service import (
    CALLS,
    CALLS_PER_S,
    DAYS_WITH_ONE_DECK,
    SHAPE,
    WholesaleService,
    installed,
)
from benchmarks.report import Figure
from benchmarks.rigs.processes import rss_bytes
from benchmarks.scale import scaled, sized_s

FEW: Final = replace(SHAPE, days=DAYS_WITH_ONE_DECK)
MANY: Final = replace(FEW, partners=scaled(200, 3))
VIEWS: Final = scaled(5, 1)
REST_S: Final = scaled(40.0, 0.1)
"""After the last call: worker processes end."""
IDLE_S: Final = sized_s(120, 0.2)


def run() -> list[Figure]:
    """Post the same number of calls to a carrier with few partners, and to one with many, in turns."""
    with installed(MANY, make_partners(MANY)) as service, service.running():
        with installed(FEW, make_partners(FEW)) as small, small.running():
            few_us, many_us = _call_us_in_turns(small, service)
        megabytes, threads = rss_bytes(service.pid) / 1e6, service.threads()
        page_ms = median(_start_page_ms(service) for _ in range(VIEWS))
        time.sleep(REST_S)
        before_s = service.cpu_s()
        time.sleep(IDLE_S)
        idle_percent = 100 * (service.cpu_s() - before_s) / IDLE_S
    label = f"CPU time for a call with {MANY.partners} partners, over that with {FEW.partners}"
    bounded = partial(Figure, at_most=True)
    return [
        bounded("wholesale_partners_cpu_ratio", label, many_us / few_us, "", target=1.2, note=f"{many_us:.0f} us"),
        bounded("wholesale_partners_rss_mb", "memory after the burst", megabytes, "MB", target=1_000),
        bounded("wholesale_partners_threads", "threads", threads, "", target=60),
        bounded("wholesale_partners_idle_percent", "use of one core while idle", idle_percent, "%", target=2),
        bounded("wholesale_partners_start_s", "CPU time to start", service.start_s, "s", target=5.4),
        bounded("wholesale_partners_page_ms", "the start page, with the newest calls", page_ms, "ms", target=500),
    ]


def _call_us_in_turns(first: WholesaleService, second: WholesaleService) -> tuple[float, float]:
    """Return the CPU time for a call in each, from two bursts whose order cancels a drift in the machine's speed."""
    calls = {service: service.recent_calls(CALLS) for service in (first, second)}
    earlier = [service.measure_call_us([calls[service][: CALLS // 2]]) for service in (first, second)]
    later = [service.measure_call_us([calls[service][CALLS // 2 :]]) for service in (second, first)]
    return mean([earlier[0], later[1]]), mean([earlier[1], later[0]])


def _start_page_ms(service: WholesaleService) -> float:
    """Add calls, and return how long the page's requests take until it is up to date."""
    service.post(service.recent_calls(CALLS_PER_S))
    service.wait_until_priced()
    began_s = time.perf_counter()
    service.api.get("/v1/chains")
    until(lambda: (page := service.api.get("/v1/overview"))["is_current"] and not page["money"]["problems"], 0.01)
    return 1e3 * (time.perf_counter() - began_s)
