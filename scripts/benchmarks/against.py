"""Runs a module in turns with an earlier release, so that both are measured under the same conditions."""

from __future__ import annotations

import statistics
import sys
from collections.abc import Callable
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


def run_in_turns(module: str, earlier: Checkout, rounds: int, run: Callable[[Checkout], Round | None]) -> Round | None:
    """Return a module's median figures, each with its ratio to the earlier release; None if a run failed.

    The current benchmark measures both, unless it cannot run on the earlier release and that has its own version.
    That version may ignore ``--size`` and ``--smoke``, so it is used only at full size.
    """
    earlier_round = run(earlier)
    own_scripts = earlier.programs / "scripts"
    if earlier_round is None and (own_scripts / "benchmarks" / f"{module}.py").exists():
        if not is_full_size():
            print(f"{module}: does not run on {earlier.name}; compare it without --size and --smoke", file=sys.stderr)
            return None
        print(f"{module}: does not run on {earlier.name}; using that release's own benchmark", file=sys.stderr)
        earlier = earlier._replace(scripts=own_scripts)
        earlier_round = run(earlier)
    if earlier_round is None:
        return None
    results: dict[Checkout, list[Round]] = {CURRENT: [], earlier: [earlier_round]}
    # The order alternates, so that a machine that gradually slows down favours neither.
    order = [checkout for number in range(rounds) for checkout in (earlier, CURRENT)[:: -1 if number % 2 else 1]]
    for checkout in order[1:]:
        if (figures := run(checkout)) is None:
            return None
        results[checkout].append(figures)
    note = f"{earlier.name} ran its own benchmark" if earlier.scripts == own_scripts else ""
    return compare(results[CURRENT], results[earlier], note)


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
