"""What one system did with the records, and the table that holds several against each other."""

import statistics
import sys
from collections.abc import Callable
from typing import Final

import msgspec
from rich import box
from rich.console import Console
from rich.table import Table

from benchmarks.report import WIDTH_PIPED, Figure
from benchmarks.rigs.widening import widen
from benchmarks.scale import scaled, sized_s

AGREEMENT_LOAD_S: Final = sized_s(20.0, 0.5)
AGREEMENT_ALONE: Final = scaled(9, 1)
"""Records that come alone, at each width."""
LEGEND: Final = """\
Records a second: handed over many at a time, and one at a time. One alone: milliseconds until a record that comes alone
is taken. CPU time: of all processes, for each record. x 0.50: half of ours; "better" where ours is beaten.
"""


def rest_s(number: int, count: int) -> float:
    """Return how long to wait before the next of ``count`` records that come alone.

    Chains take a block a second or so. Each record comes at another moment of that second, and after two seconds of
    rest: the block that makes one of our records final takes up the next slot.
    """
    return 2 + number / count


class Measured(msgspec.Struct, frozen=True, kw_only=True):
    """One system under one load; None where the load makes no sense for it.

    Attributes:
        key: begins the names of its figures in the JSON object.
        system: name and version.
        promise: what holds for a record that counts as taken.
        setting: how it was set up, where that is not its default.
        records_per_s: records handed over many at a time, as it likes them best.
        cpu_us: CPU time of all its processes for each of them, in microseconds.
        single_records_per_s: records handed over each on its own.
        single_cpu_us: CPU time for each of those.
        latency_ms: median time until the promise holds for a record that comes alone, with nothing else to do.
    """

    key: str
    system: str
    promise: str
    setting: str
    records_per_s: float | None = None
    cpu_us: float | None = None
    single_records_per_s: float | None = None
    single_cpu_us: float | None = None
    latency_ms: float | None = None


def measure_widest(measure: Callable[[int], Measured]) -> Measured:
    """Return a system's highest rates over the widths of its load, and the median of its latencies."""
    results = widen(measure, lambda each: [each.records_per_s or 0.0, each.single_records_per_s or 0.0])
    batched = max(results.values(), key=lambda each: each.records_per_s or 0.0)
    single = max(results.values(), key=lambda each: each.single_records_per_s or 0.0)
    return msgspec.structs.replace(
        batched,
        single_records_per_s=single.single_records_per_s,
        single_cpu_us=single.single_cpu_us,
        latency_ms=statistics.median(each.latency_ms for each in results.values() if each.latency_ms is not None),
    )


class Group(msgspec.Struct, frozen=True):
    """Systems for the same job: ours, and what a carrier could take instead."""

    job: str
    ours: Measured
    peers: list[Measured]


def figures_of(group: Group) -> list[Figure]:
    """Return the figures of all systems; ``note`` has the ratio of a peer's to ours."""
    figures = []
    for system in (group.ours, *group.peers):
        for name, unit, label in _COLUMNS:
            value = getattr(system, name)
            own = getattr(group.ours, name)
            if value is not None:
                note = f"{_ratio(value, own)} of ours" if own and system is not group.ours else ""
                figures.append(Figure(f"peer_{system.key}_{name}", f"{system.system}, {label}", value, unit, note=note))
    return figures


def print_groups(groups: list[Group], missing: dict[str, str]) -> None:
    """Print a table for each job to standard error, each figure of a peer with its ratio to ours."""
    console = Console(stderr=True, width=None if sys.stderr.isatty() else WIDTH_PIPED)
    console.print(LEGEND, markup=False)
    for group in groups:
        table = Table(title=group.job, title_justify="left", box=box.SIMPLE_HEAD, pad_edge=False)
        table.add_column("")
        for _, _, label in _COLUMNS:
            table.add_column(label, justify="right")
        table.add_column("what it promises")
        table.add_column("set up")
        for system in [group.ours, *group.peers]:
            cells = [_cell(system, group.ours, name, unit) for name, unit, _ in _COLUMNS]
            table.add_row(system.system, *cells, system.promise, system.setting)
        console.print(table)
    for system, reason in missing.items():
        console.print(f"{system}: not measured, {reason}", markup=False)


_COLUMNS = (
    ("records_per_s", "/s", "many at a time"),
    ("single_records_per_s", "/s", "one at a time"),
    ("latency_ms", "ms", "one alone"),
    ("cpu_us", "us", "CPU time"),
    ("single_cpu_us", "us", "CPU time, one at a time"),
)


def _cell(system: Measured, ours: Measured, name: str, unit: str) -> str:
    value, own = getattr(system, name), getattr(ours, name)
    if value is None:
        return "-"
    number = f"{value:,.0f} {unit}".replace(" /s", "/s")
    if system is ours or not own:
        return number
    is_better = value > own if unit == "/s" else value < own
    return f"{number}\n{'better, ' if is_better else ''}x {_ratio(value, own)}"


def _ratio(value: float, own: float) -> str:
    """Return a ratio with two decimals, or one digit where these would be 0."""
    ratio = value / own
    return f"{ratio:.2f}" if ratio >= 0.1 else f"{ratio:.1g}"
