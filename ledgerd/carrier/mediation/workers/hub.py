"""The service's side of its workers: their topics, their requests, and their state.

Source: docs/operate/workers.md.
"""

import asyncio
import secrets
from collections import Counter
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, Literal, NamedTuple

import msgspec
from aiohttp import hdrs, web

from ledger.errors import EncodingError, LedgerError
from ledger.genesis import chain_id_of
from ledger.storage.durable_files import is_present
from ledgerd.agent.building.settings_copies import serialize_settings
from ledgerd.agent.sources.kafka_topic import TopicSettings
from ledgerd.agent.sources.spooler import validate_document
from ledgerd.agent.spool.frames import PREPARED
from ledgerd.base.kafka.group_members import CHAIN_DIGITS
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.base.runtime.program_version import program_version
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.reconciliation import TopicProgress
from ledgerd.carrier.installation.service_status import WorkerStatus
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.workers.enrolment import authenticate, read_enrolments
from ledgerd.carrier.mediation.workers.former_watches import follow_rename, read_former_gaps
from ledgerd.carrier.mediation.workers.messages import (
    SESSION_HEADER,
    SILENT_MS,
    VERSION_HEADER,
    Cdr,
    CdrBatch,
    Heartbeat,
    News,
    OffsetReport,
    Request,
    ScheduleRequest,
    WorkerSettings,
)
from ledgerd.carrier.mediation.workers.shared_topic import CATCH_UP_S, POLL_S, SharedTopic
from ledgerd.cdr.platforms.base import Adapter, FoundDocument

REQUEST_BYTES_MAX: Final = 128 * 1024 * 1024
REQUEST_TIMEOUT_S: Final = 60.0
SATURATED_MS_MAX: Final = 10_000
"""The longest time for which a batch waits for the router. The backlog then stays in the topic."""
_decode: Final = msgspec.msgpack.Decoder(Request).decode
SAMPLE_INTERVAL: Final = 100
"""Of the documents that a worker has accepted, one in so many is parsed again for the ``FigureMonitor``."""


class TopicCheck(NamedTuple):
    """How far the topics have been read."""

    topics: list[TopicProgress]
    is_routed: bool = True
    """False if the router has yet to count some of the CDRs that had arrived, from any source."""


class WorkerHub:
    """Serves the workers for as long as one router runs."""

    def __init__(self, carrier: Carrier, router: Router, kafka_config: Path | None, watches: Collection[str]) -> None:
        """watches: the names of all in the configuration."""
        self._home = carrier.path
        self._own_chain = carrier.own_chain
        self._router = router
        self._kafka_config = kafka_config
        self._positions = router.directory / "watch"
        self._watches = watches
        self._session = secrets.token_hex(8)
        self._is_closed = False
        self._topics: dict[str, SharedTopic] = {}
        self._heartbeats: dict[str, tuple[int, str]] = {}
        """The time and the error of each worker's latest one."""
        self._cdrs = Counter[str]()
        self._answering: set[asyncio.Task[object]] = set()
        self._held_checks: list[TopicCheck] = []
        self._exporting = asyncio.Lock()

    def share_topic(self, settings: TopicSettings, adapter: Adapter) -> SharedTopic:
        """Return the watch for a topic. Raises ConfigError, StoreError."""
        follow_rename(self._positions, settings, self._watches)
        topic = self._topics[settings.name] = SharedTopic(
            settings,
            adapter,
            self._router,
            kafka_config=self._kafka_config,
            has_workers=self._has_workers,
            read_chain=self._read_own_chain,
        )
        return topic

    def _read_own_chain(self) -> str:
        """Return the first digits of the ID of the carrier's own chain; empty until it has one."""
        if is_present(self._own_chain.genesis_file):
            # The chain reports a damaged file itself.
            with suppress(LedgerError):
                return chain_id_of(self._own_chain.read_genesis()).hex()[:CHAIN_DIGITS]
        return ""

    def _has_workers(self) -> bool:
        return any(worker.credential_hash for worker in read_enrolments(self._home).values())

    async def close(self) -> None:
        """Refuse further requests, and finish the others before the router stops."""
        self._is_closed = True
        await asyncio.gather(*self._answering, return_exceptions=True)

    def recent_check(self) -> TopicCheck:
        """Return the progress without asking the brokers. Raises StoreError."""
        topics = [topic.recent_progress() for topic in self._topics.values()]
        return TopicCheck(topics + read_former_gaps(self._positions, self._topics))

    async def check_topics(self) -> TopicCheck:
        """Return whether all CDRs now in the topics and the spool are routed, waiting briefly. Raises StoreError."""
        return self._held_checks[-1] if self._held_checks else await self._check_now()

    async def _check_now(self) -> TopicCheck:
        topics = await asyncio.gather(*(topic.check_progress() for topic in self._topics.values()))
        topics += read_former_gaps(self._positions, self._topics)
        with suppress(TimeoutError):
            async with asyncio.timeout(CATCH_UP_S):
                await self._router.route_received()
                return TopicCheck(topics)
        return TopicCheck(topics, is_routed=False)

    @asynccontextmanager
    async def checking_once(self) -> AsyncIterator[TopicCheck]:
        """Let one check serve all the statements of a closing, each of which would otherwise wait for new messages."""
        self._held_checks.append(check := await self._check_now())
        try:
            yield check
        finally:
            self._held_checks = [each for each in self._held_checks if each is not check]

    def workers(self) -> list[WorkerStatus]:
        """Return the state of each worker; none if their file is damaged, which the topics report."""
        partitions = Counter(name for topic in self._topics.values() for name in topic.offsets.readers.values())
        workers = []
        with suppress(LedgerError):
            for name, enrolment in sorted(read_enrolments(self._home).items()):
                time_ms, error = self._heartbeats.get(name, (None, ""))
                status = partial(WorkerStatus, name, with_rates=enrolment.with_rates)
                if not enrolment.credential_hash:
                    workers += [status("invited")] if now_ms() < enrolment.expires_ms else []
                elif time_ms is None or steady_ms() - time_ms > SILENT_MS:
                    workers.append(status("down", cdrs=self._cdrs[name]))
                else:
                    state: Literal["up", "failing"] = "failing" if error else "up"
                    workers.append(status(state, partitions[name], self._cdrs[name], error))
        return workers

    async def handle(self, http: web.Request) -> web.Response:
        """Answer a worker's request. The text of a refusal is for the worker's log."""
        worker = await self._admit(http)
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                request = _decode(await http.content.readexactly(min(http.content_length or 0, REQUEST_BYTES_MAX)))
        except ValueError, msgspec.DecodeError, TimeoutError, EOFError, ConnectionError, web.RequestPayloadError:
            raise web.HTTPBadRequest(text="invalid request") from None
        session = http.headers.get(SESSION_HEADER, "")
        is_beginning = not session and isinstance(request, Heartbeat)
        if self._is_closed or not (is_beginning or session == self._session):
            raise web.HTTPServiceUnavailable(text="the service is restarting")
        answering = asyncio.create_task(self._answer(worker, request))
        self._answering.add(answering)
        answering.add_done_callback(self._answering.discard)
        try:
            return web.Response(body=msgspec.msgpack.encode(await asyncio.shield(answering)))
        except LedgerError as error:
            raise web.HTTPServiceUnavailable(text=f"the service cannot store CDRs: {error.what}") from None

    async def _admit(self, http: web.Request) -> str:
        """Return the name of the worker that sent a request."""
        try:
            credential = bytes.fromhex(http.headers.get(hdrs.AUTHORIZATION, "").removeprefix("Bearer "))
        except ValueError:
            raise web.HTTPForbidden from None
        is_same_version = http.headers.get(VERSION_HEADER) == program_version()
        try:
            worker = await asyncio.to_thread(authenticate, self._home, credential, now_ms(), may_enrol=is_same_version)
        except LedgerError, OSError:
            raise web.HTTPServiceUnavailable(text="the service cannot access its list of workers") from None
        if not worker:
            raise web.HTTPForbidden
        if not is_same_version:
            error = f"the worker must run the service's version, {program_version()}"
            self._heartbeats[worker] = steady_ms(), error
            raise web.HTTPConflict(text=error)
        return worker

    async def _answer(self, worker: str, request: Request) -> object:
        if isinstance(request, Heartbeat):
            return await self._news(worker, request)
        if isinstance(request, ScheduleRequest):
            return await self._export_schedule(worker, request.name)
        if (topic := self._topics.get(request.watch)) is None:
            raise web.HTTPBadRequest(text="unknown topic")
        if isinstance(request, OffsetReport):
            return await topic.offsets.report(worker, request)
        await self._store(topic, request)
        self._cdrs[worker] += len(request.cdrs)
        return len(request.cdrs)

    async def _news(self, worker: str, heartbeat: Heartbeat) -> News:
        if not heartbeat.is_check:
            self._heartbeats[worker] = steady_ms(), heartbeat.error
        plan = self._router.plans.current(self._router.table)
        settings = b""
        if plan.version != heartbeat.plan_version:
            topics = [(topic.settings, topic.adapter) for topic in self._topics.values()]
            plan = plan if await self._may_have_rates(worker) else plan._replace(pricing=None)
            settings = await asyncio.to_thread(serialize_settings, WorkerSettings(topics, plan))
        return News(worker, self._session, now_ms(), self._router.numbers.evidence.usual_formats(), settings)

    async def _may_have_rates(self, worker: str) -> bool:
        enrolment = (await asyncio.to_thread(read_enrolments, self._home)).get(worker)
        return enrolment is not None and enrolment.with_rates

    async def _export_schedule(self, worker: str, name: str) -> bytes:
        if not await self._may_have_rates(worker):
            raise web.HTTPForbidden
        # One at a time, because each is in memory as a whole.
        async with self._exporting:
            pricing = self._router.plans.pricing()
            return b"" if pricing is None else await asyncio.to_thread(pricing.export_schedule, name)

    async def _store(self, topic: SharedTopic, batch: CdrBatch) -> None:
        until_ms = steady_ms() + SATURATED_MS_MAX
        while self._router.is_saturated and not self._is_closed and steady_ms() < until_ms:  # noqa: ASYNC110 - the router's thread changes it
            await asyncio.sleep(POLL_S)
        found = list(map(_to_document, batch.cdrs))
        # The intake compares the times and durations of the calls that are parsed here.
        found[::SAMPLE_INTERVAL] = [validate_document(topic.adapter, each) for each in found[::SAMPLE_INTERVAL]]
        topic.counters.add_stored(await self._router.intake.keep(topic.adapter, found, are_good=True))


def _to_document(cdr: Cdr) -> FoundDocument:
    if cdr.fault:
        return FoundDocument(cdr.document, EncodingError(cdr.fault), cdr.line)
    return FoundDocument(cdr.document, prepared=cdr.prepared if cdr.prepared.startswith(PREPARED) else b"")
