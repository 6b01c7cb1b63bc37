"""A worker: reads its partitions, prepares the calls, and sends them to the service. It stores nothing.

Source: docs/operate/workers.md.
"""

import asyncio
import signal
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

from ledger.errors import LedgerError, PeerError
from ledgerd.agent.building.settings_copies import deserialize_settings
from ledgerd.agent.building.worker_pricing import WorkerPricer
from ledgerd.agent.sources.kafka_topic import KafkaTopicReader, TopicSettings
from ledgerd.agent.sources.watches import Watches
from ledgerd.base.kafka.clients import import_aiokafka, make_consumer
from ledgerd.base.kafka.group_members import client_suffix
from ledgerd.base.runtime.clock import steady_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.process.service_manager import report_ready
from ledgerd.base.runtime.python_process import run_main
from ledgerd.base.runtime.uncompiled_rules import log_if_uncompiled
from ledgerd.carrier.mediation.workers.connection import Session
from ledgerd.carrier.mediation.workers.enrolment import read_service_link
from ledgerd.carrier.mediation.workers.messages import (
    HEARTBEAT_S,
    Cdr,
    CdrBatch,
    Heartbeat,
    News,
    ScheduleRequest,
    StoredOffsets,
    WorkerSettings,
)
from ledgerd.carrier.mediation.workers.offsets import ReportedOffsets
from ledgerd.carrier.mediation.workers.plan_runner import PlanRunner
from ledgerd.cdr.platforms.base import Adapter, FoundDocument

GATHER_S: Final = 0.25
"""The pause after reading all messages, so that the next request carries many."""


class _GatheringReader(KafkaTopicReader):
    async def poll(self) -> bool:
        has_more = await super().poll()
        if not self.counters.waiting:
            await asyncio.sleep(GATHER_S)
        return has_more


class Worker:
    """The work of one session."""

    def __init__(self, session: Session, news: News) -> None:
        """news: the response to the session's first heartbeat."""
        self._session = session
        session.id = news.session
        self._preparing = asyncio.Lock()
        self._pricer: WorkerPricer | None = None
        self._apply(news)

    def _apply(self, news: News) -> None:
        self._usual_formats = news.usual_formats
        self._clock_offset_ms = news.now_ms - steady_ms()
        if news.settings:
            self._settings: WorkerSettings = deserialize_settings(news.settings)
            plan = self._settings.plan
            self._pricer = None if plan.pricing is None else plan.pricing.remote_pricer(self._pricer)
            self._runner = PlanRunner(plan, self._pricer)

    async def run(self) -> NoReturn:
        """Read the topics until a request fails; then leave their groups, and raise LedgerError."""
        watches = Watches([self._open_topic(*topic) for topic in self._settings.topics])
        watches.start()
        fetching = asyncio.create_task(self._fetch_schedules())
        try:
            while True:
                await asyncio.sleep(HEARTBEAT_S)
                error = next(filter(None, (watch.counters.error for watch in watches.watches)), "")
                self._apply(await self._session.ask(Heartbeat(self._settings.plan.version, error), News))
        finally:
            fetching.cancel()
            await watches.stop()

    async def _fetch_schedules(self) -> None:
        """Copy the rate schedules that change, without delaying the heartbeats. The next one reports a failure."""
        with suppress(PeerError):
            while True:
                pricer = self._pricer
                if pricer is None or not (names := pricer.missing_schedules()):
                    await asyncio.sleep(GATHER_S)
                    continue
                exported = await self._session.ask(ScheduleRequest(names[0]), bytes)
                async with self._preparing:
                    await asyncio.to_thread(pricer.add_schedule, names[0], exported)

    def _open_topic(self, topic: TopicSettings, adapter: Adapter) -> KafkaTopicReader:
        async def send(_: Adapter, found: Sequence[FoundDocument], /, **_options: bool) -> list[LedgerError | None]:
            async with self._preparing:
                cdrs = await asyncio.to_thread(self._prepare, int(adapter.kind), found)
            await self._session.ask(CdrBatch(topic.name, cdrs), int)
            return [each.fault for each in found]

        suffix = client_suffix(topic.chain)
        return _GatheringReader(
            topic,
            adapter,
            send,
            open_consumer=partial(make_consumer, topic.address, self._session.link.kafka_file, topic.group, suffix),
            group=topic.group,
            offsets=ReportedOffsets(topic.name, partial(self._session.ask, kind=StoredOffsets)),
        )

    def _prepare(self, kind: int, found: Sequence[FoundDocument]) -> list[Cdr]:
        now_ms = steady_ms() + self._clock_offset_ms
        results = self._runner.run(kind, found, self._usual_formats, now_ms)
        return [
            Cdr(each.document, result, "", each.line)
            if each.fault is None
            else Cdr(each.document, b"", each.fault.sentence().encode(errors="replace").decode(), each.line)
            for each, result in zip(found, results, strict=True)
        ]


async def work(home: Path) -> NoReturn:
    """Work for the service until cancelled, reconnecting whenever it fails."""
    logged = own_fault = ""
    while True:
        try:
            session = Session(read_service_link(home))
            news = await session.ask(Heartbeat(error=own_fault), News)
            get_log("worker").info("connected to the service", worker=news.worker, service=session.link.endpoint)
            logged = ""
            await Worker(session, news).run()
        except LedgerError as error:
            own_fault = "" if isinstance(error, PeerError) else error.sentence()
            if error.sentence() != logged:
                logged = error.sentence()
                get_log("worker").error("worker is not connected to its service", error=logged)
        await asyncio.sleep(HEARTBEAT_S)


def run_worker(home: Path) -> int:
    """Work until SIGTERM or SIGINT; return the exit status. Raises LedgerError if the worker cannot start."""
    read_service_link(home)
    import_aiokafka()
    log_if_uncompiled("ledgerd")
    signal.signal(signal.SIGHUP, signal.SIG_DFL if sys.stderr.isatty() else signal.SIG_IGN)

    async def work_until_signal() -> int:
        working = asyncio.create_task(work(home))
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, working.cancel)
        report_ready()
        with suppress(asyncio.CancelledError):
            await working
        return 0

    return run_main(work_until_signal())
