"""Calls arranged between four carriers: how soon a proxy knows whether a call is genuine, and whether that is right."""

import asyncio
import math
import multiprocessing
import os
import random
import signal
import tempfile
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from harness.local_processes import LocalNode

from benchmarks.node.four_nodes import UNFINAL_RECORDS_MAX, sign_for
from benchmarks.report import Figure
from benchmarks.rigs.load import Load, percentile
from benchmarks.rigs.processes import own_bytes, pid_of, running_cluster, tree_cpu_s
from benchmarks.rigs.traffic import prepare_records
from benchmarks.scale import scaled, sized, sized_s
from benchmarks.verification.call_load import PATIENCE_S, REFUSED, CallLoad, Carrier, Seen, number_list
from ledger.codec import Wire, encode
from ledger.crypto import PrivateKey
from ledger.state.numbering import AnnouncingChange, Grant
from ledger.transaction import Kind
from ledgerd.call_verification.announcements import TOTAL_MAX, Announcements
from ledgerd.call_verification.messages import CallAnnouncement
from ledgerd.governance.governance import TransactionSubmitter
from ledgerd.remote.api_client import ApiFault
from ledgerd.setup.cluster import Cluster, ClusterNode
from ledgerd.setup.free_ports import free_ports

PREFIXES: Final = ("4420", "4930", "3314", "3906")
"""Numbers of each carrier."""
RATE: Final = scaled(1_000, 50)
CALLS_S: Final = sized_s(20.0, 0.5)
TRIAL_S: Final = sized_s(10.0, 0.3)
TRIALS: Final = scaled(6, 1)
"""Rates that are tried in the search for the highest one."""
VERDICT_MS_MAX: Final = 5
ANNOUNCED_MS_MAX: Final = 100
BUSY_RECORDS: Final = sized(1_600_000, 4_000)
"""Enough for the time that calls are made meanwhile."""
MUST_LAST: Final = scaled(True, False)
"""The few records of a smoke run may be final while a forged call still rings."""
BUSY_S: Final = sized_s(15.0, 0.5)
DOWN_RATE: Final = scaled(200, 20)
DOWN_S: Final = sized_s(10.0, 0.5)
SETTLE_S: Final = scaled(7.0, 0.5)
"""Until the silence of every carrier means something to the others."""
WARM_S: Final = scaled(2.0, 0.2)
"""Until the nodes are as busy as they get."""
FINAL_S: Final = 20.0
ANNOUNCEMENTS: Final = sized(TOTAL_MAX, 2_000)
MEMBER_SHARE: Final = 4
NICENESS: Final = -10
MIB: Final = 1 << 20


def run() -> list[Figure]:
    """Measure calls by themselves, while records come in, and while two of four nodes are down."""
    # First: memory that other parts let go would be used again, and not be seen.
    memory_bytes = _memory_bytes()
    paths = prepare_records(BUSY_RECORDS)
    with running_carriers() as (cluster, nodes, carriers):
        before = [tree_cpu_s(pid_of(node)) for node in nodes]
        calm = _make_calls(carriers, RATE, CALLS_S)
        cpu = sum(tree_cpu_s(pid_of(node)) - was_s for node, was_s in zip(nodes, before, strict=True)) / CALLS_S
        with _records_coming_in(cluster, paths):
            busy = _make_calls(carriers, RATE, BUSY_S)
        down = _with_two_down(carriers, nodes)
    trials = {RATE: calm}

    def holds(rate: int) -> bool:
        if rate not in trials:
            trials[rate] = _run_trial(rate)
        return _meets_bounds(trials[rate])

    highest = highest_rate(holds, RATE, 1 + TRIALS)
    runs = {f"{rate:,}/s": seen for rate, seen in sorted(trials.items())} | {"busy": busy, "two nodes down": down}
    return [
        Figure("verified_calls_per_s", "highest rate at which all bounds hold", highest, "/s", target=1_000),
        *(_trial_figure(rate, seen) for rate, seen in sorted(trials.items())),
        *_figures(calm, busy, cpu, memory_bytes),
        Figure(
            "held_up",
            "genuine calls that a proxy might refuse",
            sum(map(_held_up, runs.values())),
            "",
            target=0,
            at_most=True,
            note=", ".join(f"{name} {_held_up(seen)}" for name, seen in runs.items()) + f" ({_told(down)})",
        ),
    ]


def _run_trial(rate: int) -> Seen:
    """Make calls between fresh nodes, because nodes remember the calls and the delays of an overload."""
    with running_carriers() as (_, _, carriers):
        return _make_calls(carriers, rate, TRIAL_S)


def highest_rate(holds: Callable[[int], bool], first: int, trials: int) -> int:
    """Return the highest rate that holds, or 0: double or halve the rate until the result changes, then bisect."""
    best, failed, rate = 0, 0, first
    for _ in range(trials):
        best, failed = (rate, failed) if holds(rate) else (best, rate)
        rate = (best + failed) // 2 if failed else 2 * best
    return best


def _meets_bounds(seen: Seen) -> bool:
    return (
        not (_passed(seen) or _held_up(seen))
        and _p99(seen.verdict_ms) <= VERDICT_MS_MAX
        and _p99(seen.known_ms) <= ANNOUNCED_MS_MAX
    )


def _p99(times_ms: list[float]) -> float:
    return percentile(sorted(times_ms), 99) if times_ms else math.inf


def _passed(seen: Seen) -> int:
    return sum(count for verdict, count in seen.forged.items() if verdict not in REFUSED)


def _held_up(seen: Seen) -> int:
    return sum(seen.verdicts.get(verdict, 0) for verdict in REFUSED)


def _trial_figure(rate: int, seen: Seen) -> Figure:
    found_percent = 100 - 100 * _passed(seen) / max(1, sum(seen.forged.values()))
    note = f"99 of 100 verdicts in {_p99(seen.verdict_ms):.1f} ms, announced in {_p99(seen.known_ms):.0f} ms"
    return Figure("", f"forged callers found at {rate:,} INVITEs/s", found_percent, "%", note=note)


def _figures(calm: Seen, busy: Seen, cpu: float, memory_bytes: int) -> list[Figure]:
    waits, known, late = sorted(calm.verdict_ms), sorted(calm.known_ms), sorted(busy.verdict_ms)
    return [
        Figure(
            "verdict_p99_ms",
            f"verdict at the proxy, {RATE:,} INVITEs/s, 99 of 100",
            percentile(waits, 99),
            "ms",
            target=VERDICT_MS_MAX,
            at_most=True,
            note=f"half of {len(waits):,} {percentile(waits, 50):.2f} ms; {_told(calm)}",
        ),
        Figure("", "CPU time of a call on all nodes", 1e6 * cpu / RATE, "us"),
        Figure(
            "",
            "the same while records come in as fast as they can",
            percentile(late, 99),
            "ms",
            note=f"half {percentile(late, 50):.2f} ms; {_told(busy)}",
        ),
        Figure(
            "announced_p99_ms",
            "announced on one side, known on the other, 99 of 100",
            percentile(known, 99),
            "ms",
            target=ANNOUNCED_MS_MAX,
            at_most=True,
            note=f"half {percentile(known, 50):.2f} ms, with both proxies' questions",
        ),
        Figure(
            "announcements_mb",
            f"memory of {ANNOUNCEMENTS:,} announcements",
            memory_bytes / MIB,
            "MB",
            target=1_024,
            at_most=True,
        ),
        Figure(
            "forged_passed",
            "forged callers not found out",
            _passed(calm),
            "",
            target=0,
            at_most=True,
            note=f"of {sum(calm.forged.values()):,}; while records come in {_told_of_forged(busy)}",
        ),
    ]


def _told(seen: Seen) -> str:
    """Return the verdicts on genuine calls in words."""
    counts = sorted(seen.verdicts.items(), key=lambda item: -item[1])
    return ", ".join(f"{count:,} {verdict or f'none in {PATIENCE_S * 1000:.0f} ms'}" for verdict, count in counts)


def _told_of_forged(seen: Seen) -> str:
    return f"{_passed(seen)} of {sum(seen.forged.values()):,}"


@contextmanager
def running_carriers() -> Iterator[tuple[Cluster, list[LocalNode], list[Carrier]]]:
    """Run a node for each of four carriers that serve numbers, and announce all their calls."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        places: dict[str, int] = {}
        with running_cluster(
            Path(directory), len(PREFIXES), lambda cluster: _configure_nodes(cluster, places)
        ) as found:
            cluster, nodes = found
            _grant_numbers(cluster)
            carriers = [
                Carrier(node.api.host, places[node.member_id], node.token, prefix)
                for node, prefix in zip(cluster.nodes, PREFIXES, strict=True)
            ]
            time.sleep(SETTLE_S)
            yield cluster, nodes, carriers


# -- the carriers ----------------------------------------------------------------------------------------------------


def _configure_nodes(cluster: Cluster, places: dict[str, int]) -> None:
    """Configure each node with a port for its proxy and a list of numbers; write the ports to ``places``."""
    names = [node.member_id for node in cluster.nodes]
    for at, (node, port) in enumerate(zip(cluster.nodes, free_ports(len(names)), strict=True)):
        places[node.member_id] = port
        numbers = node.home / "numbers.csv"
        numbers.write_text(number_list(PREFIXES[at], partner=names[(at + 1) % len(names)]))
        options = f'calls_api = "{node.api.host}:{port}"\nnumber_status = "{numbers}"\n'
        # Before the first table.
        node.config.write_text(options + node.config.read_text())


def _grant_numbers(cluster: Cluster) -> None:
    """Have the members grant each other numbers, and say that they announce all calls from them."""
    desks = [_desk_of(node) for node in cluster.nodes]
    for node, prefix in zip(cluster.nodes, PREFIXES, strict=True):
        for desk in desks[1:]:
            _submit(desk, Kind.GRANT, Grant([prefix], node.member_id))
    _await(desks, "member_id", [node.member_id for node in cluster.nodes])
    for desk, prefix in zip(desks, PREFIXES, strict=True):
        _submit(desk, Kind.ANNOUNCING, AnnouncingChange([prefix], 1))
    _await(desks, "announces_all", [1] * len(desks))


def _desk_of(node: ClusterNode) -> TransactionSubmitter:
    key = PrivateKey.from_pem((node.home / "govern.pem").read_bytes(), where="govern.pem")
    return TransactionSubmitter([LocalNode(node).client], key, member_id=node.member_id)


def _submit(desk: TransactionSubmitter, kind: Kind, payload: Wire) -> None:
    desk.submit(encode(desk.sign(kind, payload, lifetime_ms=60_000)))


def _await(desks: Sequence[TransactionSubmitter], field: str, values: Sequence[object]) -> None:
    """Wait until every node's chain says so of all ranges. Raises RuntimeError where it does not."""
    until_s = time.monotonic() + FINAL_S
    while time.monotonic() < until_s:
        # Nothing may be final yet.
        with suppress(ApiFault):
            found = [desk.get(f"/v1/state?key=range/{prefix}")["value"] for desk in desks for prefix in PREFIXES]
            if [entry and entry[field] for entry in found] == [*values] * len(desks):
                return
        time.sleep(0.2)
    raise RuntimeError("the numbers were not granted")


def _make_calls(carriers: Sequence[Carrier], rate: int, seconds: float) -> Seen:
    with first():
        return asyncio.run(CallLoad(carriers, seed=rate).run(rate, seconds))


@contextmanager
def first() -> Iterator[None]:
    """Have this process go before the others where it may: it plays proxies, which are machines of their own."""
    before = os.getpriority(os.PRIO_PROCESS, 0)
    with suppress(PermissionError):
        os.setpriority(os.PRIO_PROCESS, 0, NICENESS)
    try:
        yield
    finally:
        os.setpriority(os.PRIO_PROCESS, 0, before)


@contextmanager
def _records_coming_in(cluster: Cluster, paths: list[Path]) -> Iterator[None]:
    """A submitter in a process of its own, as fast as the nodes take records."""
    raws = sign_for(cluster, paths, BUSY_RECORDS)
    submitter = multiprocessing.get_context("fork").Process(target=_hand_in, args=(cluster, raws), daemon=True)
    submitter.start()
    time.sleep(WARM_S)
    try:
        yield
        status = submitter.exitcode
        if status or (MUST_LAST and status is not None):
            raise RuntimeError("the records did not last, or were refused")
    finally:
        submitter.kill()
        submitter.join()


def _hand_in(cluster: Cluster, raws: deque[tuple[bytes, int]]) -> None:
    asyncio.run(Load(cluster, unfinal_records_max=UNFINAL_RECORDS_MAX).run(raws, seconds=600))


def _with_two_down(carriers: Sequence[Carrier], nodes: Sequence[LocalNode]) -> Seen:
    """Make calls while one node is killed and another hangs."""
    *_, hangs, killed = nodes
    os.kill(pid_of(hangs), signal.SIGSTOP)
    os.kill(pid_of(killed), signal.SIGKILL)
    try:
        return _make_calls(carriers, DOWN_RATE, DOWN_S)
    finally:
        os.kill(pid_of(hangs), signal.SIGCONT)
        killed.wait_stopped()
        killed.start()
        killed.wait_ready()


# -- memory ----------------------------------------------------------------------------------------------------------


def _memory_bytes() -> int:
    """Return what as many announcements take as a node remembers."""
    chance, announcements = random.Random(1), Announcements()  # noqa: S311 - no secret
    before = own_bytes(os.getpid())
    for number in range(ANNOUNCEMENTS):
        message = CallAnnouncement(
            chance.randbytes(16),
            f"{PREFIXES[0]}{chance.randrange(10**9):09d}",
            f"{PREFIXES[1]}{chance.randrange(10**9):09d}",
            chance.randbytes(16),
            number,
        )
        announcements.add(f"carrier-{number % MEMBER_SHARE}", message, now_ms=number * 55 // 1_000)
    if len(announcements) != ANNOUNCEMENTS:
        raise RuntimeError(f"{len(announcements):,} announcements are remembered")
    return own_bytes(os.getpid()) - before
