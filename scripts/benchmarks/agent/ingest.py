"""The agent beside a proxy: how fast it takes CDRs in and catches up, and what it holds in memory.

A real ``ledger-agent`` on one core of its own; the proxies, and a ledger that says final at once, on the others.
"""

import contextlib
import http.client
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

import msgspec

from benchmarks.agent.ingest_load import Load, LoadResult, numbers_of, template_of
from benchmarks.node.rules import measure_rules, measure_streaming
from benchmarks.report import Figure
from benchmarks.rigs.processes import cpu_s, end
from benchmarks.scale import scaled
from ledgerd.agent.spool.frames import HEADER_BYTES
from ledgerd.agent.spool.spool import GROUP_BYTES_MAX, Spool
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.setup.config.options import NodeConfig
from ledgerd.setup.development import make_development_chain

ROUNDS = scaled(5, 1)
"""Of each load; the best one counts: what else the machine does is no cost of the agent's."""
ROUND_S = scaled(5.0, 0.2)
SINGLE_CONNECTIONS = 64
ARRAY_CONNECTIONS = 16
ARRAY_CDRS = 50
SYNC_S = scaled(2.0, 0.1)
OUTAGE_RECORDS = scaled(1_000_000, 2_000)
"""At least so many: a large wholesale carrier takes in 700,000 in its busiest hour."""
OUTAGE_S = 600.0
"""Until all of it is built, or all of it is final, at most."""
MEMORY_RECORDS = scaled(1_000_000, 2_000)
MIB = 1 << 20
BUILT = "ledger_agent_built_records_total"
NOBODY = "http://127.0.0.1:9"
NUMBER = "123456789012"
CALLER = "210987654321"
"""What stands in the CDR for them."""
CALL_AGE_S = 600
_SIGNALLING = {
    "from_tag": "fe6f1a6b3",
    "to_tag": "7c01d9e2a",
    "cseq": "102",
    "src_ip": "192.0.2.1",
    "dst_ip": "192.0.2.20",
    "sip_code": "200",
    "sip_reason": "OK",
    "reason": "Q.850;cause=16",
    "bye_from": "fe6f1a6b3",
    **dict.fromkeys(("headers", "final_time", "announcement", "leg"), ""),
}
_MEDIA = {"codec": "PCMA/8000", "packets": "4498", "octets": "773656"}
_QUALITY = {
    "mos_avg": "4.2",
    "loss_avg": "1",
    "jitter_avg": "6",
    "rtt_avg": "47500",
    "mos_samples": "18",
    "mos_min": "4.1",
    "mos_min_at": "0:15",
    "mos_max": "4.3",
    "mos_max_at": "0:05",
}
_EXTREMES = {
    "loss_min": "3",
    "jitter_min": "9",
    "rtt_min": "61000",
    "loss_max": "0",
    "jitter_max": "4",
    "rtt_max": "42000",
}


def run() -> list[Figure]:
    """Measure everything."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        bench = Bench(Path(directory))
        syncs = bench.measure_syncs()
        bare = bench.measure_bare()
        # Before anything that writes a gigabyte: a disk that has just taken that is slower for a while.
        building = bench.building_figures()
        return [
            Figure("ceiling_fsync_per_s", "synced writes of one CDR", syncs, "/s"),
            Figure(
                "ceiling_bare_posts_per_s",
                "posts to the same server without work",
                bare.single.posts_per_s,
                "/s",
                note=f"{_share(bare.single)}; {bare.arrays.records_per_s:,.0f} CDRs/s in posts of {ARRAY_CDRS}",
            ),
            *bench.intake_figures(bare, syncs),
            *building,
            *bench.outage_figures(),
            bench.memory_figure(),
            Figure("rules_us_per_record", "quality, energy and rules", measure_rules(), "us", target=5, at_most=True),
            Figure("streaming_us_per_record", "checks of a session", measure_streaming(), "us"),
        ]


class Round(NamedTuple):
    """The best round of one load."""

    records_per_s: float
    posts_per_s: float
    p99_ms: float
    core_share: float
    """CPU seconds of the server a second: less than 1 where other programs had the core, or it waited."""

    @property
    def core_us(self) -> float:
        """Return what a post takes of the core, in microseconds."""
        return self.core_share / self.posts_per_s * 1e6


class Rounds(NamedTuple):
    """The best rounds of both loads."""

    single: Round
    arrays: Round


class Bench:
    """Processes and files of the measurement."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        cores = sorted(os.sched_getaffinity(0))
        self._own_core = {cores[-1]}
        self._other_cores = set(cores[:-1]) or self._own_core
        os.sched_setaffinity(0, self._other_cores)
        now_ms = time.time_ns() // 1_000_000
        self.chain = make_development_chain(NodeConfig(data=directory), now_ms)
        self._now_s = now_ms // 1000
        self._numbers = 0
        self._outage_peak = 0

    # -- what is measured --------------------------------------------------------------------------------------------

    def measure_syncs(self) -> float:
        """Return how many writes of one CDR, each synced, the disk takes a second."""
        data = self._document(0)
        fd = os.open(self._directory / "syncs", os.O_RDWR | os.O_CREAT)
        try:
            done, started_s = 0, time.perf_counter()
            while (took_s := time.perf_counter() - started_s) < SYNC_S:
                os.pwrite(fd, data, done * len(data))
                os.fdatasync(fd)
                done += 1
        finally:
            os.close(fd)
        return done / took_s

    def measure_bare(self) -> Rounds:
        """Return what the server does on one core with nothing behind it."""
        with self._started("benchmarks.agent.ingest_bare", cores=self._own_core) as (process, url):
            return self._loads(url, process.pid)

    def intake_figures(self, bare: Rounds, syncs: float) -> list[Figure]:
        """Return how fast an agent takes CDRs in while the ledger is away."""
        with self.agent("intake", NOBODY) as (process, url):
            found = self._loads(url, process.pid)
        array, single = found.arrays, found.single
        return [
            Figure(
                "agent_durable_records_per_s",
                f"CDRs in posts of {ARRAY_CDRS}, durable",
                array.records_per_s,
                "/s",
                target=40_000,
                note=f"{array.posts_per_s / bare.arrays.posts_per_s:.2f} of the bare server, {_share(array)}, "
                f"p99 {array.p99_ms:.1f} ms",
            ),
            Figure(
                "agent_single_posts_per_s",
                "posts of one CDR, durable",
                single.posts_per_s,
                "/s",
                target=12_000,
                note=f"{single.posts_per_s / bare.single.posts_per_s:.2f} of the bare server, {_share(single)}, "
                f"{single.posts_per_s / syncs:.1f} of the synced writes",
            ),
            Figure(
                "agent_p99_ms",
                f"answer to a post of one CDR, {SINGLE_CONNECTIONS} at a time, 99 of 100",
                single.p99_ms,
                "ms",
                target=20,
                at_most=True,
                note=f"{bare.single.p99_ms:.1f} ms at the bare server",
            ),
        ]

    def building_figures(self) -> list[Figure]:
        """Return how fast an agent takes CDRs in that builds and hands in meanwhile, with a ledger in reach."""
        beside = self.ledger()
        with beside as (_, ledger), self.agent("building", ledger) as (process, url):
            self._load(url, process.pid, cdrs=1, connections=1, seconds=0.0)
            await_metric(url, "ledger_agent_final_records_total", 1)
            single = self._singles(url, process.pid)
            built = metric(url, BUILT)
        return [
            Figure(
                "agent_building_posts_per_s",
                "posts of one CDR, with a ledger in reach",
                single.posts_per_s,
                "/s",
                target=12_000,
                note=f"{_share(single)}; {built:,} built meanwhile",
            ),
            Figure(
                "agent_building_p99_ms",
                "answer to a post of one CDR, with a ledger in reach",
                single.p99_ms,
                "ms",
                target=20,
                at_most=True,
            ),
        ]

    def outage_figures(self) -> list[Figure]:
        """Return how fast the calls of an outage are built while it lasts, and handed in and final after it."""
        with contextlib.ExitStack() as stack:
            with self.ledger() as (_, ledger):
                process, url = stack.enter_context(self.agent("outage", ledger))
                self._load(url, process.pid, cdrs=1, connections=1, seconds=0.0)
                # With the first that is final, the ledger has told the time.
                before = await_metric(url, "ledger_agent_final_records_total", 1)
            taken = before
            while taken < OUTAGE_RECORDS:
                self._load(url, process.pid, cdrs=ARRAY_CDRS, connections=ARRAY_CONNECTIONS)
                taken = metric(url, "ledger_agent_spooled_records_total")
            built, started_s, core_s = metric(url, BUILT), time.perf_counter(), cpu_s(process.pid)
            left = taken - built
            await_metric(url, BUILT, taken)
            build_s, build_core_s = time.perf_counter() - started_s, cpu_s(process.pid) - core_s
            port = str(urlsplit(ledger).port)
            stack.enter_context(self.ledger(port))
            started_s, core_s = time.perf_counter(), cpu_s(process.pid)
            final = await_metric(url, "ledger_agent_final_records_total", taken)
            took_s, core_s = time.perf_counter() - started_s, cpu_s(process.pid) - core_s
            dead, self._outage_peak = metric(url, "ledger_agent_dead_letters"), peak_bytes(process.pid)
        if dead or final != taken:
            raise RuntimeError(f"{final} of {taken} records are final and {dead} are dead letters")
        replayed = final - before
        return [
            Figure(
                "build_records_per_s",
                "CDRs made into signed records during an outage",
                left / build_s,
                "/s",
                note=f"{left:,} records, {build_core_s / build_s:.2f} of a core, {build_core_s / left * 1e6:.0f} us of "
                f"it for each",
            ),
            Figure(
                "replay_records_per_s",
                "backlog of an outage, from the ledger's return to final",
                replayed / took_s,
                "/s",
                target=20_000,
                note=f"{replayed:,} records in {took_s:.1f} s, {core_s / replayed * 1e6:.1f} us of a core for each",
            ),
        ]

    def memory_figure(self) -> Figure:
        """Return the most memory of an agent with a long backlog: through an outage, or when nothing is built."""
        self._fill("memory", MEMORY_RECORDS)
        with self.agent("memory", NOBODY) as (process, url):
            self._load(url, process.pid, cdrs=ARRAY_CDRS, connections=ARRAY_CONNECTIONS)
            peak, backlog = peak_bytes(process.pid), metric(url, "ledger_agent_backlog_records")
        note = f"{peak / MIB:.0f} MB with {backlog:,} waiting as they came"
        return Figure(
            "agent_rss_mb",
            "memory, a million built and replayed",
            max(peak, self._outage_peak) / MIB,
            "MB",
            150,
            at_most=True,
            note=note,
        )

    # -- documents ---------------------------------------------------------------------------------------------------

    def cdr(self) -> str:
        """Return the CDR of an answered call that ended some minutes ago, as docs/kamailio/kamailio.cfg writes it."""
        end_s = self._now_s - CALL_AGE_S
        fields = {
            "start_time": f"{end_s - 90}.494",
            "end_time": f"{end_s}.521",
            "duration": "90.027",
            "setup_time": f"{end_s - 95}.120000",
            "call_id": f"{NUMBER}@192.0.2.1",
            "from": f"sip:+883{CALLER}@example.net",
            "to": f"sip:+883{NUMBER}@example.org",
            "ruri": f"sip:+883{NUMBER}@192.0.2.20",
        }
        for suffix in ("", "_a", "_b"):
            fields |= {name + suffix: value for name, value in _QUALITY.items()}
        for suffix in ("_a", "_b"):
            fields |= {name + suffix: value for name, value in (_MEDIA | _EXTREMES).items()}
        return json.dumps(fields | _SIGNALLING | {"mos_more": ";".join(map("=".join, _EXTREMES.items()))})

    def _document(self, number: int) -> bytes:
        return template_of(self.cdr(), NUMBER, CALLER) % numbers_of(number)

    def _fill(self, name: str, count: int) -> None:
        """Put documents into a spool, as an agent would have."""
        group_records = GROUP_BYTES_MAX // (HEADER_BYTES + len(self._document(0)))
        template = template_of(self.cdr(), NUMBER, CALLER)
        spool = Spool(self._directory / name)
        try:
            for start in range(0, count, group_records):
                numbers = range(start, min(start + group_records, count))
                documents = [(int(DocumentKind.KAMAILIO), template % numbers_of(number)) for number in numbers]
                spool.append(documents, time_ms=self._now_s * 1000)
        finally:
            spool.close()

    # -- processes ---------------------------------------------------------------------------------------------------

    def ledger(self, *port: str) -> contextlib.AbstractContextManager[tuple[subprocess.Popen[str], str]]:
        """Run a ledger that says final at once; yield its process and its address."""
        return self._started("benchmarks.agent.ingest_ledger", *port, cores=self._other_cores)

    @contextlib.contextmanager
    def agent(self, name: str, ledger: str) -> Iterator[tuple[subprocess.Popen[str], str]]:
        """Run an agent whose spool is the folder ``name``; yield its process and its address."""
        files = self.chain.config
        home = self._directory / "dev"
        arguments = {
            "listen": "127.0.0.1:0",
            "spool": self._directory / name,
            "nodes": ledger,
            "genesis": files.genesis,
            "submit-key": files.submit_key,
            "member-secret": files.member_secret,
            "token-file": home / "token",
            "ingest-tokens": files.tokens,
            "log-level": "error",
        }
        flags = [f"--{option}={value}" for option, value in arguments.items()]
        with self._started("ledgerd.cli.agent.agent", "run", *flags, cores=self._own_core) as started:
            yield started

    @contextlib.contextmanager
    def _started(self, module: str, *arguments: str, cores: set[int]) -> Iterator[tuple[subprocess.Popen[str], str]]:
        """Run a module bound to some cores; yield it and the address that it prints first."""
        ours = os.sched_getaffinity(0)
        # What is begun takes over where its parent may run, and so do all its threads.
        os.sched_setaffinity(0, cores)
        try:
            command = [sys.executable, "-m", module, *arguments]
            process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        finally:
            os.sched_setaffinity(0, ours)
        with process:
            try:
                assert process.stdout is not None
                url = process.stdout.readline().strip()
                if not url:
                    raise RuntimeError(f"{module} did not start")
                yield process, url
            finally:
                end(process)

    def _loads(self, url: str, pid: int) -> Rounds:
        single = self._singles(url, pid)
        arrays = [self._load(url, pid, cdrs=ARRAY_CDRS, connections=ARRAY_CONNECTIONS) for _ in range(ROUNDS)]
        return Rounds(single, max(arrays))

    def _singles(self, url: str, pid: int) -> Round:
        return max(self._load(url, pid, cdrs=1, connections=SINGLE_CONNECTIONS) for _ in range(ROUNDS))

    def _load(self, url: str, pid: int, *, cdrs: int, connections: int, seconds: float = ROUND_S) -> Round:
        """Post for a while from a process of its own."""
        address = urlsplit(url)
        assert address.hostname is not None
        assert address.port is not None
        load = Load(
            host=address.hostname,
            port=address.port,
            path="/v1/ingest/kamailio",
            token=self.chain.token,
            cdr=self.cdr(),
            number=NUMBER,
            caller=CALLER,
            first=MEMORY_RECORDS + self._numbers,
            connections=connections,
            cdrs_per_post=cdrs,
            seconds=seconds,
        )
        before_s = cpu_s(pid)
        command = [sys.executable, "-m", "benchmarks.agent.ingest_load"]
        done = subprocess.run(command, input=msgspec.json.encode(load), stdout=subprocess.PIPE, check=True)
        result = msgspec.json.decode(done.stdout, type=LoadResult)
        if result.refusals:
            raise RuntimeError(f"refused: {result.refusals[0]}")
        self._numbers += result.records
        return Round(
            result.records / result.seconds,
            result.posts / result.seconds,
            result.latencies_ms[len(result.latencies_ms) * 99 // 100],
            (cpu_s(pid) - before_s) / result.seconds,
        )


def _share(found: Round) -> str:
    return f"{found.core_share:.2f} of a core, {found.core_us:.0f} us of it a post"


def metric(url: str, name: str) -> int:
    """Return one figure of an agent; 0 where it has none of that name."""
    with contextlib.closing(http.client.HTTPConnection(urlsplit(url).netloc, timeout=30)) as connection:
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode().splitlines()
    return next((int(float(line.split()[1])) for line in lines if line.startswith(f"{name} ")), 0)


def await_metric(url: str, name: str, value: int) -> int:
    """Return a figure of an agent when it has come to ``value``, or after a long time."""
    until_s = time.perf_counter() + OUTAGE_S
    while (found := metric(url, name)) < value and time.perf_counter() < until_s:
        time.sleep(0.1)
    return found


def peak_bytes(pid: int) -> int:
    """Return the most memory of a process that was ever resident."""
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) * 1024
