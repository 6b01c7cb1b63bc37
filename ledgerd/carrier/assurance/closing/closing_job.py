"""Closes the periods of many partners in the background, so that no client has to stay connected.

The job exists only in memory, apart from a file that shows whether it has ended. Each period is closed by one
durable step, so a service that is killed leaves it either closed or open, and the next job closes the rest.

Source: docs/settle/closing.md.
"""

import asyncio
import secrets
from contextlib import suppress
from datetime import date
from typing import Annotated, Final, Literal

import msgspec
from aiohttp import web

from ledger.errors import LedgerError
from ledger.storage.durable_files import disk_errors, replace_file
from ledgerd.base.http.errors import ChangeNotAllowed
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Content, Route
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.tasks import cancel_tasks
from ledgerd.base.runtime.ticks import poll_until
from ledgerd.carrier.assurance.closing.period_closing import ClosingReport, ClosingRequest, ClosingRun, close_periods
from ledgerd.carrier.backoffice.payments.money_routes import author_of, check_partner
from ledgerd.carrier.billing.books.requests import ShortText
from ledgerd.carrier.service.carrier_service import SERVICE, CarrierService
from ledgerd.carrier.service.chain_runner import ChainRunner

PATH: Final = "/v1/books/closing-job"
START_WAIT_S: Final = 60
START_POLL_S: Final = 0.2


class ClosingJobRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Which periods to close. Each partner keeps its own billing cycle."""

    last_day: date
    """Close the periods that end on or before this day."""
    partners: Annotated[list[str], msgspec.Meta(min_length=1)] | None = None
    """Defaults to all partners. An empty list is invalid, so that a filter that matches nobody closes nothing."""
    person: ShortText = ""
    """Who closes the periods, if the token is shared."""


class ClosingJob(msgspec.Struct, frozen=True, kw_only=True):
    """A closing that runs in the service."""

    id: str
    state: Literal["running", "finished", "failed"]
    """A finished job may have left periods open; see ``report``."""
    last_day: date
    started_by: str
    partners: list[str]
    """Those whose periods it closes."""
    partners_done: int
    report: ClosingReport | None
    """Null unless the job has finished."""
    error: str
    """Why the job failed. The periods that it had closed by then stay closed."""
    is_awaiting_rates: bool = False
    """Whether it has not begun yet, because a backdated rate deck is still being applied."""


class LatestClosingJob(msgspec.Struct, frozen=True, omit_defaults=True):
    """The closing that is running, or else the last one."""

    job: ClosingJob | None
    """Null if there has been none since the service started."""
    interrupted_last_day: date | None = None
    """Present if the service stopped during the last closing, which was for the periods up to this day."""


class _Job:
    """Runs one closing as a task."""

    def __init__(self, service: CarrierService, asked: ClosingJobRequest, actor: str) -> None:
        self._id = secrets.token_hex(8)
        self._last_day = asked.last_day
        self._actor = actor
        self._run = ClosingRun(frozenset(asked.partners or ()))
        runners = [runner for name, runner in service.chains.items() if name not in service.closed]
        self._partners = sorted(self._run.partners or {name for runner in runners for name in runner.partners})
        self._report: ClosingReport | None = None
        self._error = ""
        self._is_awaiting_rates = False
        self.task = asyncio.create_task(self._close(service))

    def describe(self) -> ClosingJob:
        """Return its present state."""
        state: Literal["running", "finished", "failed"] = "running"
        if self.task.done():
            state = "failed" if self._report is None else "finished"
        done = [name for name in self._partners if state == "finished" or name in self._run.done]
        return ClosingJob(
            id=self._id,
            state=state,
            last_day=self._last_day,
            started_by=self._actor,
            partners=self._partners,
            partners_done=len(done),
            report=self._report,
            error=self._error,
            is_awaiting_rates=self._is_awaiting_rates and state == "running",
        )

    async def stop(self) -> None:
        """Begin no further period."""
        self._run.is_stopped = True
        if not self.task.done():
            self._error = "the service is stopping"
        await cancel_tasks(self.task)

    async def _close(self, service: CarrierService) -> None:
        marker = service.carrier.unfinished_closing
        try:
            with disk_errors(marker):
                await asyncio.to_thread(replace_file, marker, self._last_day.isoformat().encode())
            await self._wait_for_chains(service)
            await self._wait_for_new_steps(service)
            await self._wait_for_rates(service)
            self._report = await close_periods(service, ClosingRequest(self._last_day), self._actor, self._run)
        except LedgerError as error:
            self._error = error.what
            get_log("service").warning("closing failed", error=error.sentence())
        except Exception as error:  # noqa: BLE001 - no request is waiting that could report it
            self._error = "internal error; see the service's log for details"
            get_log("service").error("closing failed", exc_info=error)
        if not self._run.is_stopped:
            with suppress(OSError):
                marker.unlink()

    async def _wait_for_chains(self, service: CarrierService) -> None:
        """Wait for the chains that are still starting. The report names any that has failed, or takes too long."""

        def have_started() -> bool:
            return not any(map(_is_starting, self._list_runners(service)))

        if not have_started():
            with suppress(TimeoutError):
                async with asyncio.timeout(START_WAIT_S):
                    await poll_until(have_started, START_POLL_S)

    async def _wait_for_new_steps(self, service: CarrierService) -> None:
        """Wait until the followers know of every uploaded deck. The report names any account that stays behind."""
        followers = [runner.settlement.follower for runner in self._list_runners(service)]
        with suppress(TimeoutError):
            async with asyncio.timeout(START_WAIT_S):
                for follower in filter(None, followers):
                    while await asyncio.to_thread(follower.has_unread_steps):
                        follower.tables.awaited.set()
                        await asyncio.sleep(START_POLL_S)

    async def _wait_for_rates(self, service: CarrierService) -> None:
        """Wait for backdated decks. One of their commits can take longer than a period waits for the latest calls."""

        def are_applied() -> bool:
            followers = [runner.settlement.follower for runner in self._list_runners(service)]
            return not any(follower is not None and follower.is_repricing for follower in followers)

        if not are_applied():
            self._is_awaiting_rates = True
            await poll_until(are_applied, START_POLL_S)
            self._is_awaiting_rates = False

    def _list_runners(self, service: CarrierService) -> list[ChainRunner]:
        """Return the chains of the job's partners."""
        runners = [runner for name, runner in service.chains.items() if name not in service.closed]
        return [runner for runner in runners if any(map(self._run.includes, runner.partners))]


def _is_starting(runner: ChainRunner) -> bool:
    has_failed = runner.error or runner.settlement_error
    return not has_failed and (runner.running is None or runner.settlement.pages is None)


class _Jobs:
    latest: _Job | None = None

    async def stop(self, _app: web.Application) -> None:
        if self.latest is not None:
            await self.latest.stop()


_JOBS: Final = web.AppKey("closing jobs", _Jobs)


def add_closing_jobs(app: web.Application) -> None:
    """Prepare an application for ``CLOSING_JOB_ROUTES``."""
    app[_JOBS] = _Jobs()
    app.on_shutdown.append(app[_JOBS].stop)


async def post_closing_job(request: web.Request) -> ClosingJob:
    """Start closing the periods that have no obstacles. Only one job runs at a time."""
    service = request.app[SERVICE]
    bearer = service.tokens.require(request, "settle")
    asked = await read_json(request, ClosingJobRequest)
    for partner in set(asked.partners or ()):
        check_partner(request, partner)
    jobs = request.app[_JOBS]
    if jobs.latest is not None and not jobs.latest.task.done():
        raise ChangeNotAllowed("another closing is running", hint="Retry when it has finished")
    jobs.latest = _Job(service, asked, author_of(bearer.name, asked.person).actor)
    return jobs.latest.describe()


async def get_closing_job(request: web.Request) -> LatestClosingJob:
    """Return the progress of the running closing, or the result of the last one."""
    service = request.app[SERVICE]
    service.tokens.require(request, "settle")
    if (latest := request.app[_JOBS].latest) is not None:
        return LatestClosingJob(latest.describe())
    # The file only informs, so one that is damaged counts as absent.
    with suppress(OSError, ValueError):
        return LatestClosingJob(None, date.fromisoformat(service.carrier.unfinished_closing.read_text()))
    return LatestClosingJob(None)


CLOSING_JOB_ROUTES: Final = (
    Route(
        "POST",
        PATH,
        post_closing_job,
        "postClosingJob",
        "Start closing the period for many partners",
        body=Content(ClosingJobRequest, example={"last_day": "2027-01-31"}),
        roles=["settle"],
        errors=[404, 409, 503],
    ),
    Route(
        "GET", PATH, get_closing_job, "getClosingJob", "Get the progress of the closing", roles=["settle"], errors=[503]
    ),
)
