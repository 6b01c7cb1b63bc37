"""What a sender gets that posts CDRs to a node's API, and waits for each answer."""

import json
import statistics
import tempfile
import time
from collections.abc import Sequence
from itertools import batched
from pathlib import Path
from typing import Final

from benchmarks.agent.way_documents import make_documents
from benchmarks.comparisons.side_by_side import rest_s
from benchmarks.report import Figure
from benchmarks.rigs.processes import pid_of, running_cluster, tree_cpu_s, written_bytes
from benchmarks.scale import scaled, sized
from ledgerd.remote import Client

PATH: Final = "/v1/ingest/kamailio"
LONE_CDRS: Final = scaled(20, 2)
PER_POST: Final = 1_000
POSTS: Final = sized(50, 1)
QUIET_S: Final = scaled(20.0, 0.1)
"""A node has finished its background work if it writes nothing for this long."""
TIMEOUT_S: Final = 60.0


def run() -> list[Figure]:
    """Post lone CDRs to an idle node, and then full posts. Each load is measured until its last record is final."""
    documents = list(map(json.loads, make_documents("kamailio", PER_POST + LONE_CDRS + POSTS * PER_POST)))
    warm_up = documents[:PER_POST]
    lone = documents[PER_POST : PER_POST + LONE_CDRS]
    many = documents[PER_POST + LONE_CDRS :]
    with (
        tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory,
        running_cluster(Path(directory), 1) as (_, (node,)),
    ):
        pid = pid_of(node)
        client = node.new_client(TIMEOUT_S)
        _await_final(client, _post(client, warm_up))

        # The warm-up's writes go on in the background after it is final, and must not count for the lone CDRs.
        _wait_until_writes_end(pid)
        before_bytes = written_bytes(pid)
        acknowledged_ms, final_ms = post_alone(client, lone)
        written_kb = (written_bytes(pid) - before_bytes) / 1e3 / LONE_CDRS

        before_s = tree_cpu_s(pid)
        urls = [_post(client, batch) for batch in batched(many, PER_POST, strict=False)]
        _await_final(client, urls[-1])
        cpu_us = 1e6 * (tree_cpu_s(pid) - before_s) / len(many)
    return [
        Figure(
            "direct_acknowledged_ms",
            "a lone CDR, until it is acknowledged",
            statistics.median(acknowledged_ms),
            "ms",
            target=5,
            at_most=True,
        ),
        Figure("direct_final_ms", "until it is final", statistics.median(final_ms), "ms"),
        Figure("direct_written_kb", "what the node writes for it and its block", written_kb, "kB"),
        Figure("direct_post_us", f"the node's CPU time for a CDR in a post of {PER_POST:,}", cpu_us, "us"),
    ]


def post_alone(client: Client, documents: list[dict[str, str]]) -> tuple[list[float], list[float]]:
    """Post each CDR to an idle chain; return the milliseconds until each was acknowledged, and until it was final."""
    acknowledged_ms = []
    final_ms = []
    for number, document in enumerate(documents):
        time.sleep(rest_s(number, len(documents)))
        began_s = time.perf_counter()
        url = _post(client, [document])
        acknowledged_ms.append(1e3 * (time.perf_counter() - began_s))
        _await_final(client, url)
        final_ms.append(1e3 * (time.perf_counter() - began_s))
    return acknowledged_ms, final_ms


def _wait_until_writes_end(pid: int) -> None:
    until_s = time.monotonic() + TIMEOUT_S
    while time.monotonic() < until_s:
        before_bytes = written_bytes(pid)
        time.sleep(QUIET_S)
        if written_bytes(pid) == before_bytes:
            return


def _post(client: Client, documents: Sequence[dict[str, str]]) -> str:
    """Return the URL of the last record. Raises RuntimeError unless all are accepted."""
    results = client.submit(documents, path=PATH)
    for result in results:
        if not result.is_kept:
            raise RuntimeError(f"a CDR was rejected: {result.problem}")
    return f"/v1/records/{results[-1].tx_id}/{results[-1].index}"


def _await_final(client: Client, url: str) -> None:
    until_s = time.monotonic() + TIMEOUT_S
    while client.get_when_final(url, left_s=TIMEOUT_S)["promise"]["state"] != "final":
        if time.monotonic() > until_s:
            raise RuntimeError(f"{url} did not become final")
