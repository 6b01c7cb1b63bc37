"""Runs a module at the same time as an earlier release, because a machine's speed changes from minute to minute.

The two share the cores, so their CPU times can be compared, and their rates only roughly.
"""

import statistics
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec
from harness.earlier_releases import ROOT

from benchmarks.report import Comparison, Figure
from benchmarks.scale import is_full_size

Round = list[Figure]


class Checkout(NamedTuple):
    """The code that one run of a module uses."""

    name: str
    python: str
    programs: Path
    """The root of the packages that are measured."""
    scripts: Path = ROOT / "scripts"
    """The directory of the benchmarks that measure them."""


CURRENT = Checkout("", sys.executable, ROOT)
RunTogether = Callable[[Sequence[Checkout]], list[Round | None]]
"""Runs a module of several checkouts at the same time; a run that failed gives None."""


def run_against(module: str, earlier: Checkout, rounds: int, run: RunTogether) -> Round | None:
    """Return a module's median figures, each with its ratio to the earlier release; None if a run failed.

    The current benchmark measures both, unless it cannot run on the earlier release and that has its own version.
    That version may ignore ``--size`` and ``--smoke``, so it is used only at full size.
    """
    own_scripts = earlier.programs / "scripts"
    ours: list[Round] = []
    theirs: list[Round] = []
    while len(ours) < rounds:
        current_round, earlier_round = run([CURRENT, earlier])
        if current_round is None:
            return None
        if earlier_round is not None:
            ours.append(current_round)
            theirs.append(earlier_round)
            continue
        has_own_benchmark = earlier.scripts != own_scripts and any(own_scripts.glob(f"benchmarks/**/{module}.py"))
        if ours or not has_own_benchmark:
            return None
        if not is_full_size():
            print(f"{module}: does not run on {earlier.name}; compare it without --size and --smoke", file=sys.stderr)
            return None
        print(f"{module}: does not run on {earlier.name}; using that release's own benchmark", file=sys.stderr)
        earlier = earlier._replace(scripts=own_scripts)
    return compare(ours, theirs, f"{earlier.name} ran its own benchmark" if earlier.scripts == own_scripts else "")


def compare(current: list[Round], earlier: list[Round], note: str = "") -> Round:
    """Return the median of each figure over the rounds, compared with the earlier release's in the same round."""
    ours, theirs = (
        [{figure.key or figure.label: figure for figure in one} for one in side] for side in (current, earlier)
    )
    figures = []
    for name in ours[0]:
        measured = sorted((one[name] for one in ours if name in one), key=lambda figure: figure.value)
        figure = msgspec.structs.replace(
            measured[len(measured) // 2], value=statistics.median(one.value for one in measured)
        )
        pairs = [(a[name].value, b[name].value) for a, b in zip(ours, theirs, strict=True) if name in a and name in b]
        if pairs:
            ratios = sorted(value / before for value, before in pairs if before)
            comparison = Comparison(statistics.median(before for _, before in pairs), ratios)
            figure = msgspec.structs.replace(figure, earlier=comparison).with_note(note)
        figures.append(figure)
    return figures
