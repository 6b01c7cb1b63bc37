"""The reference carrier with 20 partners: the CPU time and the space for a transit call."""

import time
from operator import sub
from typing import Final

from harness.reference_carrier.partners import make_partners

from benchmarks.billing.wholesale_service import CALLS, CALLS_PER_S, SHAPE, installed
from benchmarks.report import Figure
from benchmarks.rigs.processes import rss_bytes
from benchmarks.scale import sized

STEADY_S: Final = sized(60, 1)


def run() -> list[Figure]:
    """Post calls in a burst and at a steady rate, and import others."""
    with installed(SHAPE, make_partners(SHAPE)) as service:
        empty_bytes, calls = service.stored_bytes(), service.recent_calls(CALLS)
        empty_vaults = service.vault_bytes()
        with service.running():
            began_s = time.monotonic()
            burst_us = service.measure_call_us([calls])
            took_s, megabytes, threads = time.monotonic() - began_s, rss_bytes(service.pid) / 1e6, service.threads()
            seconds = [service.recent_calls(CALLS_PER_S) for _ in range(STEADY_S)]
            steady_us = service.measure_call_us(seconds, interval_s=1)
        count = CALLS + CALLS_PER_S * STEADY_S
        call_bytes = (service.stored_bytes() - empty_bytes) / count
        vault_bytes, router_bytes = (
            growth / count for growth in map(sub, service.vault_bytes(), empty_vaults, strict=True)
        )
        with service.running():
            import_us = service.measure_import_us(CALLS // 2)
    label = f"the reference carrier with {SHAPE.partners} partners"
    return [
        Figure("wholesale_calls_per_s", f"{label}, from a transit call to its accounts", CALLS / took_s, "/s"),
        Figure("wholesale_call_us", "its CPU time for a call in a burst", burst_us, "us"),
        Figure("wholesale_steady_us", f"its CPU time for a call at {CALLS_PER_S} a second", steady_us, "us"),
        Figure("wholesale_import_us", "its CPU time for a call of an imported export", import_us, "us"),
        Figure("wholesale_call_bytes", "what it stores for a call", call_bytes, "bytes", target=700, at_most=True),
        Figure("wholesale_vault_bytes", "of which in the vault", vault_bytes, "bytes", target=220, at_most=True),
        Figure("wholesale_router_bytes", "and to recognise repeated CDRs", router_bytes, "bytes"),
        Figure("wholesale_rss_mb", "its memory", megabytes, "MB"),
        Figure("wholesale_threads", "its threads", threads, ""),
        Figure("wholesale_start_s", "its CPU time to start", service.start_s, "s", target=5.4, at_most=True),
    ]
