"""The way that a carrier's calls take: from a CDR posted to ``ledgerd serve`` to its line in the account."""

import sys
import tempfile
import time
from collections.abc import Sequence
from itertools import batched
from pathlib import Path
from typing import Final, NamedTuple

from harness.earlier_releases import build_release, commit_of, python_of

from benchmarks.agent import way
from benchmarks.billing.carrier_pair import Calls, Pair, body_of
from benchmarks.report import Figure
from benchmarks.scale import scaled, sized
from ledger.util.time_units import HOUR_MS
from ledgerd.base.runtime.clock import now_ms

EARLIER_RELEASE: Final = "1.1.0"
SAMPLE_CALLS: Final = sized(20_000, 20)
"""Measured once with as many calls of history, and once with AGE_FACTOR times as many."""
AGE_FACTOR: Final = 10
ALONE_CALLS: Final = sized(100_000, way.PER_POST)
TRICKLE_PER_S: Final = 5
TRICKLE_CALLS: Final = sized(450, 2)
WARM_UP_CALLS: Final = sized(100, 1)
"""At the same rate, before the measurement."""
STORED_BYTES_MAX: Final = 1_200


class Cost(NamedTuple):
    """What one carrier's service took for each call."""

    cpu_us: float
    written_bytes: float
    calls_per_s: float


def run() -> list[Figure]:
    """Measure a burst beside a standalone agent and node, and a trickle beside the earlier release."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        return [*_measure_burst(Path(directory)), *_measure_trickle(Path(directory))]


def _measure_burst(folder: Path) -> list[Figure]:
    alone_us, pair, calls = _standalone_us(), Pair(folder / "burst"), Calls()
    burst_calls = (AGE_FACTOR - 2) * SAMPLE_CALLS
    with pair.running():
        _burst(pair, calls, SAMPLE_CALLS, hours_ago=4)
    before = pair.stored_bytes()
    with pair.running():
        young = _burst(pair, calls, SAMPLE_CALLS, hours_ago=3)
        burst = _burst(pair, calls, burst_calls, hours_ago=2)
        aged = _burst(pair, calls, SAMPLE_CALLS, hours_ago=1)
        pair.check_accounts()
    grown = (pair.stored_bytes() - before) / (AGE_FACTOR * SAMPLE_CALLS)
    note = f"{burst.cpu_us:.0f} us and {alone_us:.0f} us a call"
    return [
        Figure("carrier_calls_per_s", "ledgerd serve, from a CDR to the account", burst.calls_per_s, "/s"),
        Figure("carrier_call_us", "its CPU time for a call", burst.cpu_us, "us"),
        Figure("carrier_kb_per_call", "written to disk for a call", burst.written_bytes / 1e3, "kB"),
        _bounded("carrier_cpu_ratio", "over that of an agent and a node", burst.cpu_us / alone_us, "x", 2, note),
        _bounded("carrier_aged_cpu_ratio", "with ten times the history", aged.cpu_us / young.cpu_us, "x", 1.2),
        _bounded("carrier_bytes_per_call", "growth of the directory for a call", grown, "B", STORED_BYTES_MAX),
    ]


def _standalone_us() -> float:
    """Return the CPU time that a standalone agent and its node take for a call of the same kind."""
    count = way.WARM_RECORDS + ALONE_CALLS // way.PER_POST * way.PER_POST
    calls = Calls().make(count, ended_ms=now_ms() - HOUR_MS, spread_ms=HOUR_MS)
    bodies = [body_of(some) for some in batched(calls, way.PER_POST, strict=False)]
    with way.beside_a_node() as served:
        measured = way.measure(served, way.PLATFORMS[0], bodies)
    return max(measured.agent_us + measured.node_us, 1.0)


def _burst(pair: Pair, calls: Calls, count: int, *, hours_ago: int) -> Cost:
    """Post the calls of an hour as fast as they are accepted, and wait until both accounts have them."""
    made = calls.make(count, ended_ms=now_ms() - hours_ago * HOUR_MS, spread_ms=HOUR_MS)
    before = _read_meters(pair)
    for some in batched(made, way.PER_POST, strict=False):
        pair.post(some)
    pair.wait_until_settled()
    return _cost_since(before, pair, count)


def _measure_trickle(folder: Path) -> list[Figure]:
    """Run both releases at the same time, so that they meet the same conditions."""
    python = python_of(build_release(commit_of(EARLIER_RELEASE))) if scaled(full=True, smoke=False) else sys.executable
    pairs, calls = (Pair(folder / "current"), Pair(folder / "earlier", python)), Calls()
    # The first calls create files and tables, which is not growth.
    if scaled(full=True, smoke=False):
        with pairs[0].running():
            _burst(pairs[0], calls, WARM_UP_CALLS, hours_ago=1)
    before = pairs[0].stored_bytes()
    with pairs[0].running(), pairs[1].running():
        _trickle(pairs, calls, WARM_UP_CALLS)
        current, earlier = _trickle(pairs, calls, TRICKLE_CALLS)
        for pair in pairs:
            pair.wait_until_settled()
            pair.check_accounts()
    grown = (pairs[0].stored_bytes() - before) / (WARM_UP_CALLS + TRICKLE_CALLS)
    label, ratio = f"at {TRICKLE_PER_S} calls a second", current.cpu_us / max(earlier.cpu_us, 1.0)
    cpu = f"{current.cpu_us / 1e3:.1f} ms and {earlier.cpu_us / 1e3:.1f} ms a call"
    written_kb, written = current.written_bytes / 1e3, f"{EARLIER_RELEASE}: {earlier.written_bytes / 1e3:.0f} kB"
    return [
        _bounded("carrier_trickle_cpu_ratio", f"{label}, CPU time over {EARLIER_RELEASE}'s", ratio, "x", 0.25, cpu),
        _bounded("carrier_trickle_kb_per_call", f"{label}, written for a call", written_kb, "kB", 30, written),
        _bounded("carrier_trickle_bytes_per_call", f"{label}, growth for a call", grown, "B", STORED_BYTES_MAX),
    ]


def _trickle(pairs: Sequence[Pair], calls: Calls, count: int) -> list[Cost]:
    """Post each call by itself as it ends; return the cost for each pair."""
    before, began_s = [_read_meters(pair) for pair in pairs], time.monotonic()
    for number in range(1, count + 1):
        call = calls.make(1, ended_ms=now_ms(), spread_ms=0)
        for pair in pairs:
            pair.post(call)
        time.sleep(max(0.0, began_s + number / TRICKLE_PER_S - time.monotonic()))
    return [_cost_since(meters, pair, count) for meters, pair in zip(before, pairs, strict=True)]


def _read_meters(pair: Pair) -> tuple[float, float, float]:
    return pair.cpu_s(), pair.written_bytes(), time.monotonic()


def _cost_since(before: Sequence[float], pair: Pair, count: int) -> Cost:
    cpu_s, written, took_s = (now - then for now, then in zip(_read_meters(pair), before, strict=True))
    return Cost(1e6 * cpu_s / count, written / count, count / took_s)


def _bounded(key: str, label: str, value: float, unit: str, bound: float, note: str = "") -> Figure:
    return Figure(key, label, value, unit, target=bound, at_most=True, note=note)
