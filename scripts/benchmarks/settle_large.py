"""The files of a large carrier, ten times as many calls, compared by ``ledger-settle compare``."""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Final

from benchmarks.report import Figure
from benchmarks.scale import scaled
from benchmarks.settle import compare_files

CALLS: Final = scaled(10_000_000, 3_000)
SETTLE_S_TARGET: Final = 70
RSS_MB_TARGET: Final = 4_096


def run() -> list[Figure]:
    """Compare two files. They take 2.5 GB of disk, and as much again while they are compared."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        settled = compare_files(Path(directory), CALLS)
    return [
        Figure(
            "settle_ten_million_s",
            "two files of 10,000,000 calls compared and rated",
            settled.took_s,
            "s",
            target=SETTLE_S_TARGET,
            at_most=True,
            note=f"{settled.cpu_s:.0f} s of CPU time",
        ),
        Figure("settle_ten_million_rss_mb", "memory of that", settled.rss_mb, "MB", target=RSS_MB_TARGET, at_most=True),
    ]
