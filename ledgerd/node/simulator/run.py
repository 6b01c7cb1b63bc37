"""The command ``ledgerd sim``: runs one schedule and prints its transcript, or runs many schedules on all cores."""

import argparse
import json
import os
import sys
import time
from collections.abc import Sequence
from concurrent.futures.process import BrokenProcessPool
from contextlib import closing
from pathlib import Path
from types import TracebackType
from typing import Self

import msgspec
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn
from rich.table import Table

from ledger.genesis import PRODUCERS_MAX
from ledgerd.node.simulator.cluster import Report, run_plan
from ledgerd.node.simulator.coverage import CHANGES, SIZES, STATES, Coverage
from ledgerd.node.simulator.governance import PERMANENT_MEMBERS
from ledgerd.node.simulator.plan import ALL_FAULTS, Fault, Plan
from ledgerd.node.simulator.schedules import SHARES, RunResult, ScheduleSelection, run_many
from ledgerd.node.simulator.shrink import Shrinker

LINE_INTERVAL_S = 10.0
"""Time between lines on progress if the output is no terminal."""


class ProgressDisplay:
    """Shows the progress of many simulations: a bar on a terminal, otherwise a line from time to time."""

    def __init__(self, total: int) -> None:
        self._total = total
        self._began = self._last_line_s = time.monotonic()
        self._done = 0
        self._console = Console(stderr=True, highlight=False)
        self._bar = Progress(
            TextColumn("simulating"),
            BarColumn(bar_width=None),
            MofNCompleteColumn(),
            TextColumn("{task.fields[rate]:.0f}/s"),
            TimeRemainingColumn(elapsed_when_finished=True),
            console=self._console,
            disable=not self._console.is_terminal,
            transient=True,
        )
        self._task = self._bar.add_task("", total=total, rate=0.0)

    def __enter__(self) -> Self:
        self._bar.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._bar.stop()

    @property
    def seconds(self) -> float:
        """Return for how many seconds the simulation has been running."""
        return time.monotonic() - self._began

    def add(self, schedules: int) -> None:
        """Count some schedules as finished."""
        self._done += schedules
        rate = self._done / max(self.seconds, 0.001)
        self._bar.update(self._task, completed=self._done, rate=rate)
        now = time.monotonic()
        if self._bar.disable and now >= self._last_line_s + LINE_INTERVAL_S and self._done < self._total:
            self._last_line_s = now
            left_s = (self._total - self._done) / rate
            self.print_line(f"{self._done} of {self._total} schedules, {rate:.0f}/s, about {left_s:.0f} s left")

    def print_line(self, text: str) -> None:
        """Print a line above the progress bar."""
        self._console.print(text, markup=False, soft_wrap=True)


def print_report(report: Report, name: str) -> None:
    """Print the transcript and the result of a run. name: names the plan in the output, as ``seed 5``."""
    out = sys.stdout
    plan = report.plan
    seen = report.seen
    out.write("slot.ms   who  what\n")
    if plan.liars:
        liars = ", ".join(f"n{number}" for number in plan.liars)
        out.write(
            f"   0.000   -- dishonest: {liars}: {', '.join(lie.value for lie in plan.lies) or 'no misbehaviour'}\n"
        )
    out.writelines(f"{line}\n" for line in report.lines)
    crashes = sum(times for name, times in seen.items() if name.startswith("crash"))
    out.write(
        f"{name}: {plan.nodes} nodes, final height {report.final_height}, {seen['transaction submitted']} "
        f"transactions, {crashes} crashes, recovered {report.settle_slots} slots after healing\ntranscript "
        f"{report.digest}\n"
    )
    out.write(f"VIOLATION: {report.violation}\n" if report.violation else "every invariant held\n")


def print_coverage(coverage: Coverage) -> None:
    """Print how often each situation occurred."""
    table = Table(box=None, pad_edge=False)
    table.add_column("what happened")
    table.add_column("schedules", justify="right")
    table.add_column("times", justify="right")
    for names in (SIZES, STATES, CHANGES):
        for name in names:
            table.add_row(name, f"{coverage.schedules[name]:,}", f"{coverage.times[name]:,}")
        table.add_section()
    Console(highlight=False, soft_wrap=True).print(table)


SHRUNK_PLANS_MAX = 2
"""Number of failing seeds whose plans are reduced and printed."""
INTERRUPTED = 130


def _make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="ledgerd sim",
        description="Run a cluster on a virtual clock, network and disks, and check its invariants.",
    )
    parser.add_argument("--seed", type=int, default=0, help="seed of the first schedule (default 0)")
    parser.add_argument("--schedules", type=int, default=1, help="number of consecutive seeds (default 1)")
    parser.add_argument("--jobs", type=int, help="number of worker processes (default: one per core)")
    parser.add_argument(
        "--nodes", type=int, help=f"number of producer seats, 1 to {PRODUCERS_MAX} (default: varies by schedule)"
    )
    parser.add_argument("--more", type=int, help="number of members without a seat; enables governance and elections")
    parser.add_argument(
        "--slots", type=int, help="number of slots in which to inject faults (default: varies by schedule)"
    )
    parser.add_argument(
        "--faults",
        default="all",
        help="faults to inject: all, none, or a list of " + ", ".join(fault.value for fault in Fault),
    )
    parser.add_argument(
        "--peers",
        choices=["mix", "simple", "real"],
        default="mix",
        help="how nodes exchange messages: simple direct delivery, or the gossip and sync of real nodes",
    )
    parser.add_argument(
        "--ages", action="store_true", help="run only schedules in which old blocks are archived and dropped"
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="print the statistics as a JSON object")
    parser.add_argument("--no-shrink", action="store_true", help="print failing seeds without shrinking them")
    parser.add_argument("--save", type=Path, metavar="FILE", help="save the schedule's plan to a file")
    parser.add_argument("--plan", type=Path, metavar="FILE", help="run a saved plan instead of a seed")
    return parser


def parse_faults(text: str) -> frozenset[Fault]:
    """Parse the option ``--faults``. Raises ValueError for an unknown fault."""
    if text in {"all", "none"}:
        return ALL_FAULTS if text == "all" else frozenset()
    return frozenset(Fault(name.strip()) for name in text.split(","))


def _select_schedules(parser: argparse.ArgumentParser, options: argparse.Namespace) -> ScheduleSelection:
    """Return the schedules that the options select. Wrong options end the program with an error message."""
    try:
        faults = parse_faults(options.faults)
    except ValueError as error:
        parser.error(f"--faults: {error}")
    if options.nodes is not None and not 1 <= options.nodes <= PRODUCERS_MAX:
        parser.error(f"--nodes: must be between 1 and {PRODUCERS_MAX}, got {options.nodes}")
    if options.more is not None and (
        options.more < 0 or (options.more and (options.nodes or PERMANENT_MEMBERS) < PERMANENT_MEMBERS)
    ):
        parser.error(f"--more: must be 0 or more, and requires at least {PERMANENT_MEMBERS} seats")
    if min(n for n in (options.schedules, options.slots, options.jobs) if n is not None) < 1:
        parser.error("--schedules, --slots and --jobs: must be 1 or more")
    peering = {"mix": None, "simple": False, "real": True}[options.peers]
    if options.ages and (options.more or peering is False):
        parser.error("--ages: requires real peers, and no more members than seats")
    return ScheduleSelection(options.nodes, options.more, peering, faults, options.slots, options.ages)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the simulator.

    Returns 0 if all invariants held, 1 after a violation, 2 for wrong input, 130 when interrupted.
    """
    parser = _make_parser()
    options = parser.parse_args(arguments)
    choice = _select_schedules(parser, options)
    try:
        if options.plan is not None:
            return _run_one(run_plan(_read_plan(options.plan)), str(options.plan), options)
        if options.schedules == 1:
            return _run_one(choice.run(options.seed), f"seed {options.seed}", options)
        return _run_all(choice, options)
    except KeyboardInterrupt:
        sys.stderr.write("interrupted\n")
        return INTERRUPTED
    except (OSError, msgspec.MsgspecError, BrokenProcessPool) as error:
        sys.stderr.write(f"ledgerd sim: {error}\n")
        return 2


def _read_plan(path: Path) -> Plan:
    try:
        return msgspec.json.decode(path.read_bytes(), type=Plan)
    except OSError as error:
        raise OSError(f"{path}: cannot be read: {error.strerror}") from None
    except msgspec.MsgspecError as error:
        raise msgspec.DecodeError(f"{path}: invalid plan file (expected one written by --save): {error}") from None


def _run_one(report: Report, name: str, options: argparse.Namespace) -> int:
    """Print the report of one run, and save its plan. A failed plan is reduced first."""
    if report.violation and not options.no_shrink:
        report = _shrink(report, name)
        name = f"{name}, shrunk"
    print_report(report, name)
    if options.save:
        options.save.write_bytes(msgspec.json.format(msgspec.json.encode(report.plan)) + b"\n")
    return 1 if report.violation else 0


def _shrink(report: Report, name: str) -> Report:
    """Return the report of the smallest plan with the same violation."""
    sys.stderr.write(f"{name}: {report.violation}; shrinking the schedule\n")
    shrinker = Shrinker(report)
    best = shrinker.run()
    before = len(report.plan.events)
    after = len(best.plan.events)
    sys.stderr.write(f"shrunk from {before} events to {after} in {shrinker.runs} runs\n")
    return best


def _run_all(choice: ScheduleSelection, options: argparse.Namespace) -> int:
    """Run many schedules, and print their results."""
    seeds = range(options.seed, options.seed + options.schedules)
    jobs = options.jobs or len(os.sched_getaffinity(0))
    total = RunResult()
    is_interrupted = False
    with ProgressDisplay(len(seeds)) as ticker:
        ticker.print_line(f"of {SHARES} schedules: {_describe_shares(choice)}; {jobs} processes")
        try:
            with closing(run_many(choice, seeds, jobs)) as outcomes:
                for outcome in outcomes:
                    total.merge(outcome)
                    ticker.add(outcome.coverage.total)
                    for seed, violation in outcome.failures:
                        ticker.print_line(f"seed {seed} ({choice.type_of(seed).name}): {violation}")
        except KeyboardInterrupt:
            is_interrupted = True
        seconds = ticker.seconds
    _print_summary(choice, total, seconds, options)
    if is_interrupted:
        sys.stderr.write("interrupted\n")
        return INTERRUPTED
    return 1 if total.failures else 0


def _describe_shares(choice: ScheduleSelection) -> str:
    return ", ".join(f"{share} of {name}" for name, share in choice.shares().items())


def _print_summary(choice: ScheduleSelection, total: RunResult, seconds: float, options: argparse.Namespace) -> None:
    """Print the coverage and statistics of many schedules, and the reduced plans of failing seeds."""
    coverage = total.coverage
    failures = sorted(total.failures)
    print_coverage(coverage)
    out = sys.stdout
    out.write(f"{coverage.total} schedules in {seconds:.1f} s ({coverage.total / max(seconds, 0.001):.1f}/s), ")
    out.write(f"{len(failures)} violations\n")
    if options.json:
        figures = {
            "schedules": coverage.total,
            "violations": len(failures),
            "seconds": round(seconds, 3),
            "first_seed": options.seed,
            "failing_seeds": [seed for seed, _ in failures],
            "coverage": coverage.figures(),
        }
        options.json.write_text(json.dumps(figures, indent=1) + "\n")
    if not failures:
        return
    out.write("failing seeds: " + ", ".join(str(seed) for seed, _ in failures) + "\n")
    for seed, _ in failures[: 0 if options.no_shrink else SHRUNK_PLANS_MAX]:
        out.flush()
        print_report(_shrink(choice.run(seed), f"seed {seed}"), f"seed {seed}, shrunk")


if __name__ == "__main__":
    sys.exit(main())
