"""The JSON file of a run: each figure under its key, and under ``runs`` how each module was measured."""

import json
import os
import platform
import re
import statistics
import subprocess
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from importlib.metadata import version
from pathlib import Path
from typing import Any, Final

from harness.earlier_releases import ROOT

from benchmarks.report import Figure
from benchmarks.scale import scaled, size_factor

RUNS: Final = "runs"


def add_run(document: dict[str, Any], module: str, figures: Sequence[Figure]) -> dict[str, Any]:
    """Return a file's content with a module's figures in place of all its earlier ones."""
    runs = document.get(RUNS, {})
    replaced = {RUNS, *runs.get(module, {}).get("keys", ())}
    values = {key: _rounded(value) for figure in figures if figure.key for key, value in _values(figure)}
    run = {
        "version": version("ledgerd"),
        "commit": _describe_commit(),
        "date": datetime.now(UTC).date().isoformat(),
        "machine": _describe_machine(),
        "size": scaled(size_factor(), "smoke"),
        "is_disturbed": any(figure.is_disturbed for figure in figures),
        "keys": list(values),
    }
    kept = {key: value for key, value in document.items() if key not in replaced}
    return kept | values | {RUNS: runs | {module: run}}


def read_document(path: Path) -> dict[str, Any]:
    """Return a file's content, which is empty if there is no file. Raises ValueError."""
    document = json.loads(path.read_bytes()) if path.exists() else {RUNS: {}}
    if not isinstance(document, dict) or RUNS not in document:
        raise ValueError("it was not written by --json")
    return document


def write_document(document: dict[str, Any], path: Path) -> None:
    """Write a file."""
    path.write_text(json.dumps(document, indent=2) + "\n")


def _values(figure: Figure) -> Iterator[tuple[str, float]]:
    """Yield the numbers of a figure, each with its key."""
    yield figure.key, figure.value
    if figure.earlier:
        yield f"{figure.key}.earlier", figure.earlier.value
        if ratios := figure.earlier.ratios:
            yield f"{figure.key}.ratio", statistics.median(ratios)
            yield f"{figure.key}.ratio_min", ratios[0]
            yield f"{figure.key}.ratio_max", ratios[-1]


def _rounded(value: float) -> float:
    """Return a value with three decimals, or below 1 with three significant digits."""
    return round(value, 3) if abs(value) >= 1 else float(f"{value:.3g}")


def _describe_commit() -> str:
    """Return the short commit ID, or nothing outside a Git checkout."""
    try:
        done = subprocess.run(["git", "rev-parse", "--short=8", "HEAD"], cwd=ROOT, capture_output=True, check=True)
    except OSError, subprocess.CalledProcessError:
        return ""
    return done.stdout.decode().strip()


def _describe_machine() -> str:
    cpu = dict(re.findall(r"^(model name|cpu family)\s*: (.+)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE))
    processor = cpu.get("model name", platform.machine())
    # Virtual machines give one name to generations whose speeds differ threefold.
    if "cpu family" in cpu:
        processor += f", family {cpu['cpu family']}"
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    cores = len(os.sched_getaffinity(0))
    return f"{cores} cores ({processor}), {memory_gib:.0f} GiB of memory, Python {platform.python_version()}"
