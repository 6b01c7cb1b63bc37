"""The reference carrier after one million calls and after ten million: whether a further call costs more."""

from __future__ import annotations

from dataclasses import replace
from statistics import median
from typing import Final

from harness.reference_carrier.partners import make_partners

from benchmarks.carrier_pair import until
from benchmarks.partners import serving
from benchmarks.processes import rss_bytes
from benchmarks.report import Figure
from benchmarks.scale import scaled, sized
from benchmarks.wholesale_service import CALLS_PER_S, DAYS_WITH_ONE_DECK, SHAPE, WholesaleService, installed
from ledger.util.time_units import HOUR_MS
from ledgerd.base.runtime.clock import now_ms

YOUNG_CALLS: Final = sized(1_000_000, 20)
OLD_CALLS: Final = scaled(10, 1) * YOUNG_CALLS
BURST_CALLS: Final = min(50_000, YOUNG_CALLS)
TURNS: Final = scaled(3, 1)
AGED_SHAPE: Final = replace(SHAPE, days=DAYS_WITH_ONE_DECK)


class _History:
    """Sends a service consecutive calls at the carrier's usual rate. The last measured one begins an hour ago."""

    def __init__(self, service: WholesaleService, calls: int) -> None:
        self._service, self._calls, self._sent = service, calls, 0
        self._first_ms = now_ms() - HOUR_MS - 1_000 * (calls + TURNS * BURST_CALLS) // CALLS_PER_S

    def record(self) -> None:
        """Send the calls that precede the measured ones."""
        until(self._service.has_started)
        while self._sent < self._calls:
            self.measure_burst_us()

    def measure_burst_us(self) -> float:
        """Send the next burst; return the CPU time for a call."""
        numbers = range(self._sent, self._sent + BURST_CALLS)
        calls = [self._service.traffic.call_at(self._first_ms + 1_000 * number // CALLS_PER_S) for number in numbers]
        self._sent += BURST_CALLS
        call_us = self._service.measure_call_us([calls])
        self._service.forget_calls()
        return call_us


def run() -> list[Figure]:
    """Fill two services, and then send bursts to both in turns, which cancels a drift in the machine's speed."""
    partners = make_partners(AGED_SHAPE)
    with (
        installed(AGED_SHAPE, partners) as old,
        installed(AGED_SHAPE, partners) as young,
        serving(old.carrier) as old.pid,
        serving(young.carrier) as young.pid,
    ):
        histories = _History(old, OLD_CALLS), _History(young, YOUNG_CALLS)
        for history in histories:
            history.record()
        turns = [[history.measure_burst_us() for history in histories] for _ in range(TURNS)]
        megabytes = rss_bytes(old.pid) / 1e6
    ratios = sorted(old_us / young_us for old_us, young_us in turns)
    label = f"CPU time for a call after {OLD_CALLS:,}, over that after {YOUNG_CALLS:,}"
    note = f"{ratios[0]:.2f} to {ratios[-1]:.2f}"
    return [
        Figure("wholesale_aged_cpu_ratio", label, median(ratios), "", target=1.2, at_most=True, note=note),
        Figure("wholesale_aged_rss_mb", "memory of the older service", megabytes, "MB"),
    ]
