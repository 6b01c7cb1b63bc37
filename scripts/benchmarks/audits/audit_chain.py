"""``ledger-verify`` over a data directory opened and derived again: with one job, and with two."""

import os
import resource
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from itertools import pairwise
from multiprocessing import get_context
from pathlib import Path
from statistics import median

from benchmarks.report import Figure
from benchmarks.rigs.processes import own_bytes
from benchmarks.rigs.solo import fill_chain
from benchmarks.rigs.traffic import TRAFFIC_RECORDS, WARM_RECORDS, prepare_records
from benchmarks.scale import scaled
from ledger.genesis import genesis_from_json, genesis_to_json
from ledgerd.audit.chain.report import Progress
from ledgerd.audit.chain.source import DirectorySource
from ledgerd.audit.chain.verify import verify_chain

RECORDS = TRAFFIC_RECORDS
LOAD_S = 180.0
ROUNDS = scaled(7, 1)
"""The best CPU time of each block counts, since what else the machine does is no cost of an audit's.
One job has another core each round: others may be busy on one of them. A speedup compares audits of
one round, for a machine's speed changes in minutes, and is the median."""
ONE_JOB_TARGET = 200_000
TWO_JOBS_TARGET = 1.8 * ONE_JOB_TARGET
"""A rate, because a bound on the speedup would be missed whenever the parallel steps become faster."""


@dataclass(frozen=True, slots=True)
class Audited:
    """One audit in a process of its own, with all its workers.

    Attributes:
        cpu_s: of the process and its workers.
        step_cpu_s: of the process, up to the end of each block, and from the last to the end.
        first_rss: the most bytes of its own up to WARM_RECORDS; ``last_rss``: the most up to the end.
    """

    records: int
    blocks: int
    took_s: float
    cpu_s: float
    step_cpu_s: tuple[float, ...]
    first_rss: int
    last_rss: int


def run() -> list[Figure]:
    """Make a chain, then audit it by turns with one job on one core, and with two on two."""
    paths = prepare_records(RECORDS)
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        data = Path(directory) / "data"
        filled = fill_chain(data, paths, records_max=RECORDS, seconds=LOAD_S)
        genesis = genesis_to_json(filled.genesis)
        cores = sorted(os.sched_getaffinity(0))[-2:]
        ones, twos, pairs = [], [], []
        for number in range(ROUNDS):
            ones.append(audit_apart(data, genesis, {cores[number % len(cores)]}))
            if len(cores) > 1:
                twos.append(audit_apart(data, genesis, set(cores)))
                pairs.append(_side_by_side(data, genesis, cores))
    one = min(ones, key=lambda audited: audited.cpu_s)
    if one.records != filled.records:
        raise RuntimeError(f"{one.records:,} of {filled.records:,} records were audited")
    cpu_s = sum(min(times) for times in zip(*(audited.step_cpu_s for audited in ones), strict=True))
    return [
        Figure(
            "audit_records_per_s",
            "ledger-verify, one job, of CPU time",
            one.records / cpu_s,
            "/s",
            target=ONE_JOB_TARGET,
            note=f"{one.records:,} records, {one.blocks} blocks, {cpu_s:.1f} s; {_rate(one):,.0f}/s in the best whole "
            f"audit, {median(map(_rate, ones)):,.0f}/s in half of {ROUNDS}",
        ),
        *(_speedups(ones, twos, pairs) if twos else []),
    ]


def _speedups(ones: list[Audited], twos: list[Audited], pairs_s: list[float]) -> list[Figure]:
    one_cpu_s, two_cpu_s = (min(audited.cpu_s for audited in many) for many in (ones, twos))
    speedups = [one.took_s / two.took_s for one, two in zip(ones, twos, strict=True)]
    speedup = median(speedups)
    ceilings = [2 * one.took_s / pair_s for one, pair_s in zip(ones, pairs_s, strict=True)]
    ceiling = median(ceilings)
    return [
        Figure(
            "audit_two_jobs_records_per_s",
            "ledger-verify, two jobs, by the clock",
            median(two.records / two.took_s for two in twos),
            "/s",
            target=TWO_JOBS_TARGET,
        ),
        Figure(
            "ceiling_speedup_2_jobs",
            "two audits at once, each on its own",
            ceiling,
            "times",
            note=f"{min(ceilings):.2f} to {max(ceilings):.2f} in {ROUNDS} rounds",
        ),
        Figure(
            "audit_speedup_2_jobs",
            "ledger-verify, two jobs on two cores",
            speedup,
            "times",
            note=f"{speedup / ceiling:.2f} of that ceiling; {min(speedups):.2f} to {max(speedups):.2f} in {ROUNDS} "
            f"rounds; CPU time {one_cpu_s:.1f} s and {two_cpu_s:.1f} s",
        ),
    ]


def audit_apart(data: Path, genesis: bytes, cores: set[int]) -> Audited:
    """Audit in a fresh process: memory and CPU time are this audit's alone. As many jobs as cores."""
    with ProcessPoolExecutor(1, mp_context=get_context("spawn")) as pool:
        return pool.submit(_audit, data, genesis, cores).result()


def _side_by_side(data: Path, genesis: bytes, cores: list[int]) -> float:
    """Return how long audits with one job take at once, each on a core of its own, until all are done."""
    with ProcessPoolExecutor(len(cores), mp_context=get_context("spawn")) as pool:
        audits = [pool.submit(_audit, data, genesis, {core}) for core in cores]
        return max(audit.result().took_s for audit in audits)


def _audit(data: Path, genesis: bytes, cores: set[int]) -> Audited:
    # Workers get the same.
    os.sched_setaffinity(0, cores)
    rss = [(0, own_bytes(os.getpid()))]
    marks = [time.process_time()]

    def sample(progress: Progress) -> None:
        marks.append(time.process_time())
        rss.append((progress.records, own_bytes(os.getpid())))

    started, cpu_started = time.perf_counter(), _cpu_s()
    with closing(DirectorySource(data)) as source:
        report = verify_chain(source, genesis_from_json(genesis, where="genesis"), on_progress=sample, jobs=len(cores))
    took_s, cpu_s = time.perf_counter() - started, _cpu_s() - cpu_started
    marks.append(time.process_time())
    if not report.ok:
        raise RuntimeError(f"the chain does not hold: {report.first_difference}")
    steps = tuple(after - before for before, after in pairwise(marks))
    first_rss, last_rss = (max(size for at, size in rss if at <= until) for until in (WARM_RECORDS, report.records))
    return Audited(report.records, report.blocks, took_s, cpu_s, steps, first_rss, last_rss)


def _rate(audited: Audited) -> float:
    """Return the records of a whole audit in a second of CPU time."""
    return audited.records / audited.cpu_s


def _cpu_s() -> float:
    """Return the CPU seconds of this process, and of its children that have ended."""
    own, children = (resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return own.ru_utime + own.ru_stime + children.ru_utime + children.ru_stime
