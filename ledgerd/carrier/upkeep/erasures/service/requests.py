"""Erases a person while the service runs. An erasure reads every record, so its result is fetched later.

Source: docs/operate/privacy.md, "Erase personal data".
"""

import asyncio
import secrets
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
from aiohttp import web

from ledger.errors import ConfigError, FieldError, StoreError
from ledgerd.agent.agent_service import AgentService
from ledgerd.base.http.errors import Busy, NotFound
from ledgerd.base.http.request_bodies import read_body
from ledgerd.base.http.routes import Content, Parameter, Route
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.logs import get_log, run_in_background
from ledgerd.base.runtime.tasks import cancel_tasks
from ledgerd.base.runtime.threads import run_in_thread
from ledgerd.carrier.assurance.overview import OVERVIEW
from ledgerd.carrier.assurance.traffic.service.traffic_upkeep import TRAFFIC, TrafficService
from ledgerd.carrier.billing.legs.trunk_erasure import erase_trunks, find_trunks
from ledgerd.carrier.mediation.routed_calls.held_calls import RoutedCall
from ledgerd.carrier.service.carrier_service import SERVICE, CarrierService
from ledgerd.carrier.service.uploads.routes import UPLOADS
from ledgerd.carrier.upkeep.erasures.service.prices import keep_prices
from ledgerd.carrier.upkeep.erasures.whole_carrier import (
    CarrierErasure,
    ErasureReport,
    ErasureRequest,
    Place,
    places_of,
)
from ledgerd.carrier.upkeep.standby.link import read_standby_link

ROLES: Final = ("private", "settle")
"""An erasure reveals whether a number has calls, and may delete calls before they are billed."""
BODY_BYTES_MAX: Final = 4096
WAIT_S: Final = 10.0
"""The longest time that a request waits for the result."""
KEEP_S: Final = 300.0
"""How long a result, which names the person, stays in memory."""
STANDBY_WAIT_S: Final = 30.0
"""A standby needs two updates: one to receive an erasure, and one to report that."""
STANDBY_SILENT_MS: Final = 120_000
STANDBY_POLL_S: Final = 0.5


class ErasureProgress(msgspec.Struct):
    """An erasure that is running or has ended."""

    request_id: str
    place: str = ""
    """The place that is being searched."""
    report: ErasureReport | None = None
    """Null until the erasure has ended."""


class _Erasures:
    """The erasure that is running, and the results of recent ones."""

    def __init__(self) -> None:
        self.recent: dict[str, ErasureProgress] = {}
        self.task: asyncio.Task[None] | None = None

    async def wait_for(self, progress: ErasureProgress) -> ErasureProgress:
        if progress.report is None and self.task is not None:
            await asyncio.wait([self.task], timeout=WAIT_S)
        return progress

    async def run(self, app: web.Application, erasure: CarrierErasure, progress: ErasureProgress) -> None:
        service = app[SERVICE]
        try:
            if not erasure.request.dry_run:
                await app[UPLOADS].delete_all()
            await asyncio.to_thread(erasure.visit_watches)
            # Former chains neither run nor have their data moved meanwhile, so that no copy escapes the search.
            async with service.former.paused():
                for place in await asyncio.to_thread(places_of, service.carrier):
                    progress.place = place.name
                    await _visit(service, erasure, place)
                    if place.chain:
                        await _visit_settlement(service, app[TRAFFIC], erasure, place)
            if not erasure.request.dry_run and any(each.trunks for each in erasure.report.erased):
                app[OVERVIEW].forget()
            await asyncio.to_thread(erasure.tell_standby)
            progress.place = ""
            if not erasure.request.dry_run:
                await _wait_for_standby(service.carrier.path)
        finally:
            if progress.place:
                erasure.tell_standby()
                erasure.report.left.append(f"{progress.place}: the erasure was interrupted here; erase again")
            progress.report = erasure.finish()
            asyncio.get_running_loop().call_later(KEEP_S, self.recent.pop, progress.request_id)

    async def cancel(self, _app: web.Application) -> None:
        await cancel_tasks(self.task)


_ERASURES: Final = web.AppKey("erasures", _Erasures)


def add_erasure_requests(app: web.Application) -> None:
    """Prepare an application for ``ERASURE_ROUTES``."""
    app[_ERASURES] = erasures = _Erasures()
    app.on_shutdown.append(erasures.cancel)


async def _wait_for_standby(home: Path) -> None:
    """Give a standby that is following the time to receive an erasure, so that the report need not name it."""
    with suppress(StoreError, TimeoutError):
        async with asyncio.timeout(STANDBY_WAIT_S):
            link = read_standby_link(home)
            is_following = link is not None and now_ms() - link.copied_ms < STANDBY_SILENT_MS
            while is_following and (link := read_standby_link(home)) is not None and link.lacks_erasure:  # noqa: ASYNC110 - it is a file
                await asyncio.sleep(STANDBY_POLL_S)


async def _visit(service: CarrierService, erasure: CarrierErasure, place: Place) -> None:
    loop = asyncio.get_running_loop()
    router = service.router
    running: AgentService | None = router
    if place.chain:
        runner = service.chains.get(place.chain)
        running = agent = runner.agent if runner is not None else None
        if agent is not None:
            await agent.build_collected()
    if running is None:
        await asyncio.to_thread(erasure.visit_files, place)
        return

    # The search runs in a thread, but held calls are deleted by the router, on the event loop.
    def erase_held(calls: Sequence[RoutedCall]) -> list[RoutedCall]:
        return asyncio.run_coroutine_threadsafe(router.erase_held(calls), loop).result()

    # CDRs that are still in the spool must first reach the vault, where the search finds them.
    await running.wait_until_purged()
    await asyncio.to_thread(erasure.visit_running, place, running.vault, erase_held)


async def _visit_settlement(
    service: CarrierService, traffic: TrafficService, erasure: CarrierErasure, place: Place
) -> None:
    runner = service.chains.get(place.chain)
    if runner is not None and (follower := runner.settlement.follower) is not None:
        # Settlement is interrupted only if it has something to erase, or has just closed its database.
        with suppress(StoreError):
            if not await asyncio.to_thread(find_trunks, follower.tables, erasure.finder):
                return
    # The erasure opens the settlement database itself, so the traffic queries and the settlement must close it first.
    async with traffic.paused(), nullcontext() if runner is None else runner.pausing_settlement():
        erase = partial(erase_trunks, delete_copies=traffic.delete)
        await run_in_thread(partial(erasure.visit_settlement, place, erase))


async def post_erasure(request: web.Request) -> ErasureProgress:
    """Begin to erase a person, and wait some seconds for the result."""
    service = request.app[SERVICE]
    erasures = request.app[_ERASURES]
    # The request's token must have every role.
    for role in ROLES:
        bearer = service.tokens.require(request, role)
    body = await read_body(request, content_type="application/json", bytes_max=BODY_BYTES_MAX)
    keep = partial(keep_prices, service.carrier, service)
    try:
        asked = msgspec.json.decode(body, type=ErasureRequest)
        erasure = await asyncio.to_thread(CarrierErasure.begin, service.carrier, service.platform, asked, keep)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise FieldError(f"invalid request: {error}", where="body") from None
    except ConfigError as error:
        raise FieldError.from_error(error) from None
    if erasures.task is not None and not erasures.task.done():
        raise Busy("another erasure is running", hint="Retry when it has ended")
    if not asked.dry_run:
        get_log("service").info("erasure requested", token=bearer.name)
    progress = ErasureProgress(secrets.token_hex(8))
    erasures.recent[progress.request_id] = progress
    erasures.task = run_in_background(erasures.run(request.app, erasure, progress))
    return await erasures.wait_for(progress)


async def get_erasure(request: web.Request) -> ErasureProgress:
    """Return an erasure, after waiting some seconds for its result."""
    for role in ROLES:
        request.app[SERVICE].tokens.require(request, role)
    erasures = request.app[_ERASURES]
    progress = erasures.recent.get(request.match_info["request_id"])
    if progress is None:
        hint = "Results are kept for five minutes, and not across restarts. It is safe to erase again"
        raise NotFound("no such erasure", where="request_id", hint=hint)
    return await erasures.wait_for(progress)


ERASURE_ROUTES: Final = (
    Route(
        "POST",
        "/v1/erasure-requests",
        post_erasure,
        "postErasureRequest",
        "Erase a person from the intake and all chains",
        body=Content(ErasureRequest, example={"subject": "+442071838750", "reason": "letter of 21 November"}),
        roles=ROLES,
        errors=[503],
    ),
    Route(
        "GET",
        "/v1/erasure-requests/{request_id}",
        get_erasure,
        "getErasureRequest",
        "Wait for the result of an erasure",
        parameters=[Parameter("request_id", str, "From the response to the request.")],
        roles=ROLES,
        errors=[404],
    ),
)
