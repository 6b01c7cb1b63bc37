"""Worker processes build the same records as the agent, and their failures lose or duplicate no call."""

import contextlib
import json
import os
import signal
import sqlite3
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import pytest

from ledger.errors import StoreFull
from ledgerd.agent.building import process_pool, read_ahead
from ledgerd.agent.building.build_results import BuildResult, BuiltRecord, PostponedDocument, RejectedDocument
from ledgerd.agent.building.call_assembly import JoinTimeouts
from ledgerd.agent.building.record_builder import ChainRules, RecordBuilder, genesis_rules
from ledgerd.agent.building.worker_pool import WorkerPool
from ledgerd.agent.spool.frames import Frame
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.records.builder import CarrierProfile
from tests.kits.processes import children_of, command_of, is_gone
from tests.kits.waiting import wait_until
from tests.ledgerd.agent.agent_kit import GENESIS, MEMBER, NOW_MS, RULES, SECRET, Parts, World, cdr, spooled
from tests.ledgerd.agent.building.kit import comparable

OPTIONS = {
    "asterisk": {"timezone": "Europe/Vienna"},
    "mapped": {"our-pbx": {"preset": "yeastar", "timezone": "Europe/Vienna"}},
}
TIMES = JoinTimeouts(wait_ms={"opensips": 5_000})
MAKER = RecordBuilder(
    adapters=Adapters(OPTIONS).by_kind,
    profile=CarrierProfile(SECRET),
    chain=ChainRules(RULES, GENESIS.parameters),
    member_id=MEMBER,
    times=TIMES,
)


USUAL = dict.fromkeys(("to_tag", "to", "ruri", "src_ip", "reason", "bye_from", "codec_a", "codec_b"), "")
USUAL |= {"cseq": "1", "setup_time": f"{(NOW_MS - 71_000) // 1000}.000"}
"""What ``cdr`` lacks of Kamailio's usual fields."""


def frames() -> list[Frame]:
    """Return documents that become records, wait, and are refused."""
    event = {"method": "INVITE", "callid": "c", "from_tag": "f", "sip_code": "486", "time": 1_795_249_900, "created": 1}
    row = {"ID": "1795249900.7", "Time": "2026-11-21 09:31:40", "Call From": "201", "Call To": "+442071838750"}
    row |= {"Call Duration": "00:00:09", "Talk Duration": "00:00:00", "Status": "BUSY"}
    documents = [
        (DocumentKind.MAPPED, json.dumps(["our-pbx", row]).encode()),
        (DocumentKind.KAMAILIO, cdr(1)),
        (DocumentKind.KAMAILIO, cdr(2, codec_a="no such", sip_code="486")),
        (DocumentKind.KAMAILIO, cdr(3, end_time="x")),
        (DocumentKind.KAMAILIO, cdr(4, end_ms=NOW_MS + 30_000)),
        (DocumentKind.OPENSIPS, json.dumps({**event, "setuptime": 2}).encode()),
        (99, b"?"),
    ]
    return [Frame(number, NOW_MS, int(kind), document) for number, (kind, document) in enumerate(documents, 1)]


@pytest.fixture
def pool(monkeypatch: pytest.MonkeyPatch) -> Iterator[WorkerPool]:
    pool = WorkerPool(MAKER, genesis_rules(GENESIS), count=2)
    yield pool
    pool.stop()


def wait_ready(pool: WorkerPool, count: int = 2) -> None:
    wait_until("the workers start", lambda: pool.ready >= count, 60)


def workers() -> list[int]:
    """Return the worker processes of this one."""
    return [pid for pid in children_of(os.getpid()) if b"building.worker_process" in command_of(pid)]


@pytest.mark.slow
def test_worker_output_matches_the_agents_own(pool: WorkerPool) -> None:
    pool.start()
    wait_ready(pool)
    own = MAKER.build_all(frames(), NOW_MS)
    assert [type(outcome) for outcome in own] == [
        BuiltRecord,
        BuiltRecord,
        BuiltRecord,
        RejectedDocument,
        PostponedDocument,
        PostponedDocument,
        RejectedDocument,
    ]
    assert [made.warning != "" for made in own if isinstance(made, BuiltRecord)] == [False, False, True]
    theirs = pool.submit(frames(), NOW_MS).result(60)
    assert [comparable(outcome) for outcome in theirs] == [comparable(outcome) for outcome in own]
    assert [made.data for made in theirs if isinstance(made, BuiltRecord)] != [
        made.data for made in own if isinstance(made, BuiltRecord)
    ]


def test_documents_of_every_platform_can_be_sent_to_workers(pool: WorkerPool) -> None:
    for kind in DocumentKind:
        assert pool.can_build([Frame(1, NOW_MS, int(kind), b"")]), kind
    assert not pool.can_build([Frame(1, NOW_MS, 99, b"")])


@pytest.mark.slow
def test_secret_is_not_in_the_worker_command_line_or_environment(pool: WorkerPool) -> None:
    pool.start()
    wait_ready(pool)
    assert len(workers()) == 2
    for pid in workers():
        seen = Path(f"/proc/{pid}/cmdline").read_bytes() + Path(f"/proc/{pid}/environ").read_bytes()
        assert SECRET not in seen
        assert SECRET.hex().encode() not in seen


@pytest.mark.slow
def test_workers_end_and_can_be_started_again(pool: WorkerPool) -> None:
    for _ in range(2):
        assert workers() == []
        pool.start()
        wait_ready(pool)
        assert len(workers()) == 2
        pool.stop()
        assert pool.ready == 0
    assert workers() == []


def test_batch_is_built_even_if_workers_cannot_start(pool: WorkerPool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "executable", "/no/such/python")
    pool.start()
    assert [type(made) for made in pool.submit(frames(), NOW_MS).result(60)][:4] == [
        BuiltRecord,
        BuiltRecord,
        BuiltRecord,
        RejectedDocument,
    ]
    assert pool.ready == 0


@pytest.mark.slow
def test_batch_is_built_even_if_every_worker_is_killed(pool: WorkerPool) -> None:
    pool.start()
    wait_ready(pool)
    for pid in workers():
        os.kill(pid, signal.SIGSTOP)
    found = pool.submit(frames(), NOW_MS)
    stopped = workers()
    while not found.done():
        for pid in workers():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(0.05)
    assert [type(outcome) for outcome in found.result()][:4] == [
        BuiltRecord,
        BuiltRecord,
        BuiltRecord,
        RejectedDocument,
    ]
    assert len(stopped) == 2


@pytest.mark.slow
@pytest.mark.parametrize("kills", [0, 6])
async def test_killing_workers_loses_and_duplicates_no_records(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kills: int
) -> None:
    monkeypatch.setattr(read_ahead, "WORKERS_FROM", 10)
    monkeypatch.setattr(read_ahead, "BATCH_DOCUMENTS", 5)
    monkeypatch.setattr(process_pool, "RESTART_DELAY_S", 0.0)
    pools: list[WorkerPool] = []

    def make_pool(maker: RecordBuilder) -> WorkerPool:
        pools.append(WorkerPool(maker, genesis_rules(GENESIS), count=2))
        return pools[0]

    world = World(tmp_path)
    parts = Parts(world, make_pool=make_pool)
    try:
        # Every fifth comes again at once, most of them in another batch than the first.
        spooled(parts.spool, *(cdr(number - number % 5 // 4) for number in range(400)))
        parts.builder.process_batch()
        wait_ready(pools[0])
        committed = _kill_on_the_way(parts, pools[0], kills)
        await parts.settle()
        assert sorted(world.counted.values()) == [1] * 320
        assert parts.reasons() == []
        assert committed == sorted(committed)
        assert parts.recorder.counters.known == 80
    finally:
        parts.recorder.stop_workers()
        parts.close()


@pytest.mark.slow
def test_workers_begin_with_a_long_backlog_and_build_each_document_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(read_ahead, "WORKERS_FROM", 10)
    monkeypatch.setattr(read_ahead, "BATCH_DOCUMENTS", 5)
    given: list[int] = []

    class Noting(WorkerPool):
        def submit(self, frames: Sequence[Frame], now_ms: int) -> Future[list[BuildResult]]:
            given.extend(frame.sequence for frame in frames)
            return super().submit(frames, now_ms)

    pool = Noting(MAKER, genesis_rules(GENESIS), count=2)
    parts = Parts(World(tmp_path), make_pool=lambda _: pool)
    try:
        spooled(parts.spool, *map(cdr, range(9)))
        assert not parts.builder.has_workers()
        assert pool.ready == pool._starting == 0
        spooled(parts.spool, *map(cdr, range(9, 23)))
        parts.builder.has_workers()
        wait_ready(pool)
        assert parts.builder.has_workers()
        while parts.builder.process_batch():
            pass
        assert given == list(range(1, 24))
        assert parts.recorder.counters.built == 23
        assert not parts.builder.has_workers()
    finally:
        parts.recorder.stop_workers()
        parts.close()


def test_unstarted_batches_are_not_awaited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(read_ahead, "WORKERS_FROM", 10)
    monkeypatch.setattr(read_ahead, "BATCH_DOCUMENTS", 5)

    class Busy(WorkerPool):
        ready = 1

        def start(self) -> None:
            """It is there, and at work for somebody else."""

        def submit(self, frames: Sequence[Frame], now_ms: int) -> Future[list[BuildResult]]:
            return Future()

    parts = Parts(World(tmp_path), make_pool=lambda maker: Busy(maker, genesis_rules(GENESIS), count=2))
    try:
        spooled(parts.spool, *map(cdr, range(100)))
        while parts.builder.process_batch():
            pass
        assert parts.recorder.counters.built == 100
    finally:
        parts.close()


@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.slow
async def test_prefetched_batches_survive_a_failed_commit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_late: bool
) -> None:
    """Late: when all is written and only the disk is waited for, the next batches are read already."""
    monkeypatch.setattr(read_ahead, "WORKERS_FROM", 10)
    monkeypatch.setattr(read_ahead, "BATCH_DOCUMENTS", 5)
    world = World(tmp_path)
    pool = WorkerPool(MAKER, genesis_rules(GENESIS), count=1)
    parts = Parts(world, make_pool=lambda _: pool)
    put = parts.outbox.put

    def fail(*arguments: Any, also: Callable[[sqlite3.Connection], None], **more: Any) -> None:
        def write_and_fail(db: sqlite3.Connection) -> None:
            also(db)
            raise StoreFull("no room")

        if is_late:
            put(*arguments, also=write_and_fail, **more)
        raise StoreFull("no room")

    try:
        spooled(parts.spool, *(cdr(number, **USUAL) for number in range(100)))
        pool.start()
        wait_ready(pool, 1)
        with monkeypatch.context() as full:
            full.setattr(parts.outbox, "put", fail)
            for _ in range(3):
                with pytest.raises(StoreFull):
                    parts.builder.process_batch()
        assert len(parts.builder._ahead._readings) <= 2 * read_ahead.COMMIT_BATCHES + pool.count
        await parts.settle()
        assert sorted(world.counted.values()) == [1] * 100
    finally:
        parts.recorder.stop_workers()
        parts.close()


def _kill_on_the_way(parts: Parts, pool: WorkerPool, kills: int) -> list[int]:
    """Build, with as many kills of a worker; return the position behind each commit."""
    positions = []
    is_anything: Callable[[], bool] = parts.builder.process_batch
    while is_anything():
        positions.append(parts.builder.position.sequence)
        wait_until("a replacement is started", lambda: workers() or not pool._starting)
        if kills and (found := workers()):
            kills -= 1
            os.kill(found[-1], signal.SIGKILL)
            wait_until("the worker ends", lambda: is_gone(found[-1]))
    assert kills < 4
    return positions
