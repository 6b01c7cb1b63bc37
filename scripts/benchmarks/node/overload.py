"""One node that is handed five times what it can take, by senders that come back at once when they are told to wait."""

import asyncio
import tempfile
import time
from collections import Counter, deque
from math import ceil
from pathlib import Path

import aiohttp
import msgspec
from harness.local_processes import LEDGERD, LocalNode

from benchmarks.node.four_nodes import sign_for
from benchmarks.report import Figure
from benchmarks.rigs.load import GROUP_BATCHES, PAUSE_S, Load, percentile
from benchmarks.rigs.processes import cpu_s, pid_of, running_cluster
from benchmarks.rigs.traffic import STEADY_RECORDS, prepare_records
from benchmarks.scale import scaled
from ledgerd.setup.cluster import Cluster, ClusterNode

TIMES = 5
RECORDS = STEADY_RECORDS
LOAD_SHARES = (2 / 5, 1 / 3)
"""Of the records that are left, those that fill the duplicate index, and then those of the baseline.

A record costs half as much again once the index is full, so both measured loads must find it full.
"""
WARM_UP_S_MAX = 120.0
SECONDS = scaled(8.0, 0.5)
"""Each of the two loads lasts so long."""
WINDOW_RECORDS = scaled(450_000, 5_000)
"""A sender that waits for finality has no more under way: enough to fill blocks, and less than the node refuses."""
HELD_BACK_SHARE_MIN = scaled(0.5, 0.0)
"""If fewer posts are refused or delayed, the node was not saturated, and the run shows nothing."""
DELAYED_S = 1.0
"""A busy node waits this long before it reads a post, and takes the post if it has room by then."""
SENDERS = 48
PROGRAM = (*LEDGERD, "--records-table", "off")
"""The table works on the records of earlier loads, so with it, the CPU time of two loads cannot be compared."""


class Flood:
    """Senders that post at a rate, whatever the answers are.

    Attributes:
        answers: by status. offered: records of all posts, those refused too; taken: those that were stored.
        held_back: posts that were refused or delayed. waits_s: until each answer.
    """

    def __init__(self, node: ClusterNode, raws: deque[tuple[bytes, int]], records_per_s: float) -> None:
        self.answers: Counter[int] = Counter()
        self.offered = self.taken = self.held_back = 0
        self.waits_s: list[float] = []
        self._node = node
        self._raws = raws
        self._records_per_s = records_per_s

    async def run(self, seconds: float) -> None:
        """Post for so long."""
        began_s = time.monotonic()
        async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=SENDERS)) as session:
            await asyncio.gather(*(self._post(session, began_s, began_s + seconds) for _ in range(SENDERS)))

    async def _post(self, session: aiohttp.ClientSession, began_s: float, until_s: float) -> None:
        headers = {"Authorization": f"Bearer {self._node.token}", "Content-Type": "application/msgpack"}
        while self._raws and (now_s := time.monotonic()) < until_s:
            if self.offered > self._records_per_s * (now_s - began_s):
                await asyncio.sleep(PAUSE_S)
                continue
            group = [self._raws.popleft() for _ in range(min(GROUP_BATCHES, len(self._raws)))]
            self.offered += sum(count for _, count in group)
            body = msgspec.msgpack.encode([raw for raw, _ in group])
            async with session.post(f"{self._node.url}/v1/transactions", data=body, headers=headers) as response:
                results = msgspec.json.decode(await response.read()).get("results", [])
            self.answers[response.status] += 1
            self.waits_s.append(time.monotonic() - now_s)
            self.held_back += response.status == 503 or self.waits_s[-1] >= DELAYED_S
            # A refused post may have been stored in part.
            for (_, count), result in zip(group, results, strict=False):
                self.taken += count * (result["outcome"] == "stored")
            if response.status == 503 and "Retry-After" in response.headers:
                self._raws.extendleft(reversed(group))
            elif response.status != 201:
                raise RuntimeError(f"status {response.status} tells nobody to wait")


def run() -> list[Figure]:
    """Measure what becomes final for each second of the node's CPU time, with a load that it can take and with more."""
    paths = prepare_records(RECORDS)
    with (
        tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory,
        running_cluster(Path(directory), 1, program=PROGRAM) as (cluster, nodes),
    ):
        return asyncio.run(_measure(cluster, nodes[0], paths))


def _wait_final(node: LocalNode) -> None:
    while node.client.get("/v1/status")["pool_records"]:
        time.sleep(PAUSE_S)


async def _measure(cluster: Cluster, node: LocalNode, paths: list[Path]) -> list[Figure]:
    raws = sign_for(cluster, paths, RECORDS)
    pid = pid_of(node)
    warm_up, baseline = (deque(raws.popleft() for _ in range(ceil(len(raws) * share))) for share in LOAD_SHARES)
    await Load(cluster, unfinal_records_max=WINDOW_RECORDS).run(warm_up, seconds=WARM_UP_S_MAX)
    load = Load(cluster, unfinal_records_max=WINDOW_RECORDS)
    before_s = cpu_s(pid)
    took_s = await load.run(baseline, seconds=SECONDS)
    best = load.final_records / (cpu_s(pid) - before_s)
    best_per_s = load.final_records / took_s
    flood = Flood(cluster.nodes[0], raws, TIMES * best_per_s)
    before_s = cpu_s(pid)
    began_s = time.monotonic()
    await flood.run(SECONDS)
    await asyncio.to_thread(_wait_final, node)
    flooded = flood.taken / (cpu_s(pid) - before_s)
    flooded_per_s = flood.taken / (time.monotonic() - began_s)
    answers = f"{flood.held_back} posts held back, answers {dict(flood.answers)}"
    if flood.held_back < HELD_BACK_SHARE_MIN * flood.answers.total():
        raise RuntimeError(f"the node was not saturated: {answers}")
    waits_s = sorted(flood.waits_s)
    return [
        Figure(
            "overload_rate_percent",
            f"{TIMES} times the load that a node takes: records for each second of its CPU time, of the best",
            100 * flooded / best,
            "%",
            target=90,
            note=f"{flood.offered:,} records offered, {flood.taken:,} taken; {answers}",
        ),
        Figure("", "records that become final meanwhile", flooded_per_s, "/s", note=f"before: {best_per_s:,.0f}/s"),
        Figure("", "answers to these senders, 99 of 100 within", percentile(waits_s, 99), "s"),
    ]
