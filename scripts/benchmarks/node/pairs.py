"""``ledgerctl pairs`` on an uncompiled node: its time, its memory, and the slots missed meanwhile."""

import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import batched
from pathlib import Path
from typing import Final

import msgspec
from harness.interconnect_calls import NETWORKS, Traffic, generate_calls
from harness.local_processes import LocalNode, stop_all

from benchmarks.node.compiled import uncompiled
from benchmarks.node.level_why import PATH, TARGET_MB, TIMEOUT_S, missed_slots
from benchmarks.report import Figure
from benchmarks.rigs.processes import cpu_s, own_bytes
from benchmarks.scale import sized
from ledger.util.time_units import DAY_MS
from ledgerd.rating.periods import format_day
from ledgerd.remote import Client
from ledgerd.setup.cluster import make_cluster

SIZES: Final = {"100k": (sized(100_000, 400), 5.0), "million": (sized(1_000_000, 800), 45.0)}
"""The two members' records in each measurement, and its target in seconds."""
TRAFFIC: Final = Traffic(missing=0.01, longer=0.01)
PER_POST: Final = 500
POLL_S: Final = 0.1


def run() -> list[Figure]:
    """Post both members' CDRs of 20 calls a second, on one day for each size, and have alpha's node pair them."""
    figures = []
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        now_ms = time.time_ns() // 1_000_000
        cluster = make_cluster(Path(directory) / "network", ["alpha", "beta"], genesis_time_ms=now_ms)
        alpha, beta = nodes = [LocalNode(place) for place in cluster.nodes]
        try:
            _start(nodes)
            for node, partner in ((alpha, beta), (beta, alpha)):
                trunk = {partner.name: {"partner": partner.name, "address": [NETWORKS[partner.name]]}}
                node.client.post(
                    "/v1/pair-trunks", msgspec.json.encode({"add": trunk}), content_type="application/json"
                )
            while any(advice for node in nodes for advice in node.client.get("/v1/pair-trunks")["advice"].values()):
                time.sleep(POLL_S)
            # Neither day is among the last 24 hours, which the node pairs by itself.
            days = {name: now_ms // DAY_MS - 3 - place for place, name in enumerate(SIZES)}
            expected = {name: _post(nodes, days[name], records) for name, (records, _) in SIZES.items()}
            stop_all([alpha])
            with uncompiled(Path(directory)):
                _start([alpha])
            for name, (records, target_s) in SIZES.items():
                figures += _measure(alpha, days[name], expected[name], name=name, records=records, target_s=target_s)
        finally:
            stop_all(nodes)
    return figures


def _start(nodes: list[LocalNode]) -> None:
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait_ready()


def _post(nodes: list[LocalNode], day: int, records: int) -> int:
    """Post about so many records; return the number of calls that both members have recorded."""
    clients = {node.name: Client(node.place.url, node.place.token, timeout_s=TIMEOUT_S) for node in nodes}
    posted = pairs = 0
    with ThreadPoolExecutor(len(clients)) as pool:
        for calls in batched(
            generate_calls(TRAFFIC, seed=day, start_ms=day * DAY_MS + 5_000, count=records), PER_POST, strict=False
        ):
            seen = [each for call in calls for each in call if each.is_recorded and each.member in clients]
            cdrs = {name: [each.cdr for each in seen if each.member == name] for name in clients}
            last = list(pool.map(lambda name, own: clients[name].submit(own, path=PATH)[-1], cdrs, cdrs.values()))
            pairs += sum(count == 2 for count in Counter(each.call for each in seen if not each.is_attempt).values())
            posted += sum("failed_attempt" not in each.cdr for each in seen)
            if posted >= records:
                break
    for client, result in zip(clients.values(), last, strict=True):
        client.wait_for(result, timeout_s=TIMEOUT_S)
    return pairs


def _measure(node: LocalNode, day: int, pairs: int, *, name: str, records: int, target_s: float) -> list[Figure]:
    assert node.process is not None
    pid = node.process.pid
    client = Client(node.place.url, node.place.token, timeout_s=TIMEOUT_S)
    while (page := client.get("/v1/records?limit=1"))["to_height"] < page["final_height"]:
        time.sleep(POLL_S)
    missed = missed_slots(client)
    before_bytes = most_bytes = own_bytes(pid)
    before_cpu_s = cpu_s(pid)
    begun_s = time.perf_counter()
    with ThreadPoolExecutor(1) as pool:
        pairing = pool.submit(node.client.pairs, "beta", from_=format_day(day), to=format_day(day))
        while not pairing.done():
            # Only a chain with traffic can miss a slot.
            cdr = {
                "call_id": str(time.time()),
                "from_tag": "1",
                "sip_code": "486",
                "end_time": str(int(time.time()) - 1),
            }
            client.submit([cdr | {"start_time": cdr["end_time"]}], path=PATH)
            most_bytes = max(most_bytes, own_bytes(pid))
            time.sleep(POLL_S)
    took_s = time.perf_counter() - begun_s
    counts = pairing.result()["partners"][0]["counts"]
    # A failed attempt is paired with its answered call if only that is missing at the second member.
    if not pairs <= counts["paired"] + counts["differing"] <= pairs * 1.001 + 1:
        raise RuntimeError(f"expected {pairs} pairs, found {counts}")
    note = f"{records:,} records, {pairs:,} pairs, {cpu_s(pid) - before_cpu_s:.1f} s of CPU"
    return [
        Figure(f"pairs_{name}_s", "pairs", took_s, "s", target=target_s, at_most=True, note=note),
        Figure(
            f"pairs_{name}_mb",
            "the node's additional memory",
            (most_bytes - before_bytes) / 1e6,
            "MB",
            target=TARGET_MB,
            at_most=True,
            note=f"{most_bytes / 1e6:.0f} MB in total",
        ),
        Figure(
            f"pairs_{name}_missed_slots",
            "slots missed meanwhile",
            missed_slots(client) - missed,
            "",
            target=0,
            at_most=True,
        ),
    ]
