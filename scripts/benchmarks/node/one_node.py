"""One node, on one core: signed batches in, sealed, voted and final, on disk.

Checking, hashing, syncing and LevelDB's own threads all share the core that the process is bound to.
"""

import tempfile
from pathlib import Path

from benchmarks.report import Figure
from benchmarks.rigs.processes import pin_to_one_core
from benchmarks.rigs.solo import fill_chain, make_chain
from benchmarks.rigs.traffic import TRAFFIC_RECORDS, prepare_records
from benchmarks.scale import scaled

LOAD_S = scaled(20.0, 0.5)
"""Batches are handed in for this long; then the node finishes."""
SLOT_MS = 500
"""By default a block holds 200,000 records and a slot lasts a second: that, and not the node, would be measured."""


def run() -> list[Figure]:
    """Measure records a second from the first submission to the finality of the last record."""
    paths = prepare_records(TRAFFIC_RECORDS)
    pin_to_one_core()
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        data = Path(directory) / "data"
        filled = fill_chain(data, paths, records_max=TRAFFIC_RECORDS, seconds=LOAD_S, chain=make_chain(SLOT_MS))
    rate = Figure(
        "one_node_records_per_s",
        "one node, one core",
        filled.records / filled.took_s,
        "/s",
        target=200_000,
        note=f"{filled.records:,} records in {filled.took_s:.1f} s, {filled.cpu_s:.1f} s of CPU",
    )
    return [rate]
