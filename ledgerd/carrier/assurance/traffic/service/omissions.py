"""Names the calls that the views of the traffic leave out."""

import asyncio
from contextlib import suppress
from functools import partial

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.assurance.traffic.report import Omission
from ledgerd.carrier.assurance.traffic.service.traffic_upkeep import TrafficService
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.rating.periods import Days, format_day


async def find_omissions(service: CarrierService, traffic: TrafficService, days: Days) -> list[Omission]:
    """Let the sums catch up for a moment, and return what every view of some days leaves out."""
    is_summed = await traffic.catch_up()
    omissions = []
    if traffic.problem:
        omissions.append(Omission("updating", f"Calls may be missing, because the update failed: {traffic.problem}"))
    elif not is_summed:
        omissions.append(Omission("updating", "Calls are still being added or repriced, so the figures may change."))
    if chains := ", ".join(traffic.missing_chains):
        omissions.append(Omission("chain", f"Calls and prices of these chains may be missing: {chains}."))
    omissions += await asyncio.to_thread(_find_dropped, service, days)
    if calls := await service.read_router(partial(_count_unrecorded, service, days)):
        text = f"Held or rejected calls of these days are missing, wholly or on one side: {calls:,} with all partners."
        omissions.append(Omission("not_recorded", text))
    if service.carrier.settings.other_calls:
        omissions.append(Omission("chain", "Calls without any partner are not included."))
    return omissions


def _count_unrecorded(service: CarrierService, days: Days, router: Router) -> int:
    spools = [router.directory, *(runner.chain.spool for runner in list(service.chains.values()))]
    found = (service.dead_calls.find(spool, router.adapters.by_kind, router.table) for spool in spools)
    dead = (call for calls in found for call in calls.open)
    rejected = sum(call.size.calls for call in dead if days[0] <= call.time_ms // DAY_MS <= days[1])
    return rejected + router.store.held.count_undelivered(days)


def _find_dropped(service: CarrierService, days: Days) -> list[Omission]:
    import duckdb

    runner = service.own_runner
    if runner is not None and (follower := runner.settlement.follower) is not None:
        with suppress(duckdb.Error):
            query = "SELECT max(day) FROM book.dropped_day WHERE day BETWEEN ? AND ?"
            if (day := follower.tables.fetch_cached(query, *days)[0][0]) is not None:
                return [Omission("dropped", f"Billed calls until {format_day(day)} were dropped, as keep_days sets.")]
    return []
