"""How much CPU time the compiled modules save a node, as a share of what it takes without them.

Runs with and without them take turns, and the quickest of each counts, so that what else the machine does affects both
alike.
"""

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import Final
from unittest.mock import patch

from benchmarks.report import Figure
from benchmarks.rigs import solo, traffic
from benchmarks.scale import scaled
from ledger.transaction import ITEMS_MAX

ROUNDS: Final = scaled(3, 1)
RECORDS: Final = scaled(200_000, 1_000)
CHAIN_S: Final = 60.0


def run() -> list[Figure]:
    """Measure a node that checks full transactions and makes them final."""
    runs = [(_run_apart(is_compiled=True), _run_apart(is_compiled=False)) for _ in range(ROUNDS)]
    compiled_us, uncompiled_us = (min(found) for found in zip(*runs, strict=True))
    saved_percent = 100 * (1 - compiled_us / uncompiled_us)
    note = f"{compiled_us:.1f} us a record, {uncompiled_us:.1f} uncompiled"
    return [Figure("compiled_saves_percent", "CPU time saved by compiling", saved_percent, "%", target=10, note=note)]


@contextmanager
def uncompiled(directory: Path) -> Iterator[None]:
    """Keep the programs that start in this context from using the compiled modules."""
    # The import of a module that is None there fails, and without this one no other is used.
    (directory / "sitecustomize.py").write_text("import sys\nsys.modules['ledger.compiled.hashes'] = None\n", "ascii")
    path = os.pathsep.join([str(directory), *filter(None, [os.environ.get("PYTHONPATH")])])
    with patch.dict(os.environ, PYTHONPATH=path):
        yield


def _run_apart(*, is_compiled: bool) -> float:
    """Run the node in another process; return microseconds of CPU time for each record."""
    with (
        tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory,
        nullcontext() if is_compiled else uncompiled(Path(directory)),
    ):
        command = [sys.executable, "-m", "benchmarks.node.compiled"]
        return float(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout.splitlines()[-1])


def _run_node() -> float:
    solo.BATCH_RECORDS = traffic.BATCH_RECORDS = ITEMS_MAX
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        paths = traffic.prepare_records(RECORDS)
        filled = solo.fill_chain(Path(directory, "data"), paths, records_max=RECORDS, seconds=CHAIN_S)
    return filled.cpu_s / filled.records * 1e6


if __name__ == "__main__":
    print(_run_node())
