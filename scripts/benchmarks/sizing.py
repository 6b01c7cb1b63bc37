"""Three million calls over three months, with all that a carrier does meanwhile. Shows which task limits a service."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from datetime import date, timedelta
from functools import partial
from itertools import pairwise
from typing import Final

from harness.reference_carrier.installation import upload_deck
from harness.reference_carrier.partners import Partner, make_partners
from harness.reference_carrier.rates import Deck, Tariff
from harness.reference_carrier.traffic import Traffic

from benchmarks.months import (
    CLOSING_DELAY_MS,
    FIRST_CALL_MS,
    MONTH_STARTS,
    TECH_PREFIX,
    Cost,
    MonthsService,
    installed,
    midnight_ms,
    whole_shape,
)
from benchmarks.report import Figure
from benchmarks.scale import scaled, sized
from benchmarks.wholesale_service import WARM_UP_CALLS
from ledger.util.time_units import DAY_MS

CALLS: Final = sized(3_000_000, 900)
SHAPE: Final = whole_shape()
END_MS: Final = midnight_ms(MONTH_STARTS[-1]) + CLOSING_DELAY_MS
TASKS: Final = {
    "intake": "recording and pricing, with the daily upkeep",
    "decks": "the weekly decks",
    "trunk": "a trunk for the largest partner, from the last month on",
    "closings": "three closings",
    "erasure": "an erasure",
    "backup": "a backup",
    "audit": "the audit of the backup, with the vault, on one core",
}


def run() -> list[Figure]:
    """Live through the months. Afterwards, all amounts must equal the model, and the audit must pass."""
    partners = make_partners(SHAPE)
    costs = defaultdict[str, list[Cost]](list)
    with installed(partners) as service:
        service.traffic = Traffic(SHAPE, partners)
        # The same seed would repeat the Call-IDs of the warm-up.
        service.recent_calls(WARM_UP_CALLS)
        with service.started():
            for task, cost in _live_through(service, partners):
                costs[task].append(cost)
            service.check_amounts()
            stored_bytes = service.stored_bytes()
            for task, cost in _look_after(service):
                costs[task].append(cost)
    disk = Figure("sizing_call_bytes", "the directory, for a call", stored_bytes / CALLS, "B")
    return [*(_describe(task, costs[task]) for task in TASKS), disk]


def _describe(task: str, costs: Sequence[Cost]) -> Figure:
    cpu_s = sum(cost.cpu_s for cost in costs)
    longest_s = max(cost.wall_s for cost in costs)
    peak_mb = max(cost.peak_mb for cost in costs)
    note = f"{cpu_s:.0f} s of CPU time; the longest took {longest_s:.0f} s; up to {peak_mb:.0f} MB"
    return Figure(f"sizing_{task}_us", f"{TASKS[task]}, for each stored call", 1e6 * cpu_s / CALLS, "us", note=note)


def _live_through(service: MonthsService, partners: Sequence[Partner]) -> Iterator[tuple[str, Cost]]:
    """Record the calls. Decks arrive a day before they apply, and each month is closed once it has ended."""
    decks = defaultdict[int, list[tuple[Tariff, Deck]]](list)
    for tariff in (Tariff(SHAPE, partner, trunk) for partner in partners for trunk in partner.trunks):
        # A small tariff may have a week without changes.
        for deck in (deck for deck in list(tariff.decks())[1:] if deck.text.count("\n") > 1):
            decks[scaled(midnight_ms(deck.first_day) - DAY_MS, FIRST_CALL_MS + DAY_MS)].append((tariff, deck))
    closings = {midnight_ms(first) + CLOSING_DELAY_MS: first - timedelta(1) for first in MONTH_STARTS[1:]}
    for from_ms, until_ms in pairwise(sorted({FIRST_CALL_MS, *decks, *closings})):
        count = _calls_before(until_ms) - _calls_before(from_ms)
        yield "intake", service.measure(partial(_record, service, until_ms, count))
        if until_ms in decks:
            yield "decks", service.measure(partial(_upload_decks, service, decks[until_ms]))
        if until_ms == END_MS:
            yield "trunk", service.measure(partial(_change_trunk, service, MONTH_STARTS[-2]))
        if until_ms in closings:
            yield "closings", service.measure(partial(service.close, closings[until_ms]))


def _calls_before(time_ms: int) -> int:
    return CALLS * (time_ms - FIRST_CALL_MS) // (END_MS - FIRST_CALL_MS)


def _record(service: MonthsService, until_ms: int, count: int) -> None:
    service.record(until_ms, count)
    service.wait_until_recorded()


def _upload_decks(service: MonthsService, decks: Sequence[tuple[Tariff, Deck]]) -> None:
    for tariff, deck in decks:
        upload_deck(service.request, tariff, deck)


def _change_trunk(service: MonthsService, month: date) -> None:
    service.add_trunk("new-product", TECH_PREFIX, month)
    service.review(service.partners[0], month)


def _look_after(service: MonthsService) -> Iterator[tuple[str, Cost]]:
    """Do the tasks that may read everything."""
    backup = service.carrier.path.with_name("carrier.backup")
    erasure = "erase", f"+{service.calls[0].called}", "--reason", "a request"
    yield "erasure", service.measure(partial(service.run_command, "ledgerctl", *erasure))
    yield "backup", service.measure(partial(service.run_command, "ledgerctl", "backup", backup))
    # It exits with an error unless it passes.
    audit = service.run_command("ledger-verify", "carrier", backup, "--jobs", 1)
    yield "audit", Cost(audit.cpu_s, audit.rss_mb, audit.took_s)
