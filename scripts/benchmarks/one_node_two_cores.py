"""The same as ``one_node`` on two cores: what is next in the queue is checked on the second."""

from __future__ import annotations

import os

from benchmarks.one_node import measure
from benchmarks.report import Figure
from benchmarks.traffic import TRAFFIC_RECORDS, prepare_records


def run() -> list[Figure]:
    """Measure records a second; nothing where there is one core."""
    paths = prepare_records(TRAFFIC_RECORDS)
    cores = sorted(os.sched_getaffinity(0))[:2]
    if len(cores) < 2:
        return []
    os.sched_setaffinity(0, cores)
    return [measure(paths, "one_node_two_cores_records_per_s", "one node, two cores", target=200_000)]
