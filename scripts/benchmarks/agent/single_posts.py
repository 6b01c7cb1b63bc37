"""Kamailio's CDRs that proxies post one at a time to an agent, until they are final at a real node."""

import re
import time
from typing import Final
from urllib.parse import urlsplit

from benchmarks.agent import ingest_load
from benchmarks.agent.ingest import metric
from benchmarks.agent.way import FINAL, PLATFORMS, STUCK_S, Served, Way, beside_a_node
from benchmarks.agent.way_documents import make_documents
from benchmarks.report import Figure
from benchmarks.rigs.processes import tree_cpu_s
from benchmarks.scale import sized_s

PROXIES: Final = 16
LOAD_S: Final = sized_s(10.0, 0.3)
POLL_S: Final = 0.02
POSTS_TARGET: Final = 10_000


def run() -> list[Figure]:
    """Post for ``LOAD_S``, and measure until the last CDR is final."""
    with beside_a_node() as served:
        send(served, first=0, proxies=1, seconds=0)
        pids = served.agent_pid, served.node_pid
        before, load_s = [tree_cpu_s(pid) for pid in pids], time.process_time()
        took_s, posts = send(served, first=1, proxies=PROXIES, seconds=LOAD_S)
        cpu_s = [tree_cpu_s(pid) - was_s for pid, was_s in zip(pids, before, strict=True)]
        way = Way(posts / took_s, *(used_s / posts * 1e6 for used_s in (*cpu_s, time.process_time() - load_s)))
    return [
        Figure(
            "posts_to_final_per_s",
            "posts of one CDR to final, agent and node",
            way.records_per_s,
            "/s",
            target=POSTS_TARGET,
            note=f"{way.records_per_s / way.ceiling:.2f} of what the CPU time allows",
        ),
        Figure("", "CPU time of a post: agent", way.agent_us, "us"),
        Figure("", "CPU time of a post: node", way.node_us, "us"),
        Figure("", "CPU time of a post: proxies", way.load_us, "us"),
    ]


def send(served: Served, *, first: int, proxies: int, seconds: float) -> tuple[float, int]:
    """Post CDRs of calls from number ``first`` on, each on its own; return how long until all are final, and how many.

    Every proxy posts at least one. Raises RuntimeError where one is refused, or does not become final.
    """
    address, cdr = urlsplit(served.agent_url), make_documents(PLATFORMS[0].name, 1)[0].decode()
    call, caller = re.findall(r'"call_id":"(\w+)|"from":"sip:\+883(\d+)', cdr)
    load = ingest_load.Load(
        host=str(address.hostname),
        port=address.port or 80,
        path=f"/v1/ingest/{PLATFORMS[0].name}",
        token=served.token,
        cdr=cdr,
        number=call[0],
        caller=caller[1],
        first=first,
        connections=proxies,
        cdrs_per_post=1,
        seconds=seconds,
    )
    before, began_s = metric(served.agent_url, FINAL), time.monotonic()
    sent = ingest_load.run_load(load)
    if sent.refusals:
        raise RuntimeError(f"the agent refuses: {sent.refusals[0]}")
    while metric(served.agent_url, FINAL) < before + sent.records:
        if time.monotonic() > began_s + seconds + STUCK_S:
            raise RuntimeError(f"of {sent.records:,} CDRs not all are final")
        time.sleep(POLL_S)
    return time.monotonic() - began_s, sent.records
