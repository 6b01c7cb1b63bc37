"""Selects the type of schedule (simulated run) for each seed, and runs many schedules in several processes."""

import multiprocessing
import os
import signal
import threading
from collections import Counter
from collections.abc import Generator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from dataclasses import dataclass, field
from multiprocessing import connection

from ledgerd.node.simulator.cluster import Report, run_plan
from ledgerd.node.simulator.coverage import Coverage
from ledgerd.node.simulator.governance import PERMANENT_MEMBERS
from ledgerd.node.simulator.plan import ALL_FAULTS, SLOTS, Fault, Plan, draw_plan


@dataclass(frozen=True, slots=True)
class ScheduleType:
    """A type of simulated run, such as one in which the rules change.

    Attributes:
        producers: number of seats.
        extra_members: number of members without a seat; if there are any, elections change the voting set.
        peering: whether nodes use real gossip and sync.
        share: how many of SHARES successive seeds have a schedule of this type.
        slots: number of slots with faults.
        rule_change: whether the rules change.
        archiving: whether old blocks are archived.
        allowances: whether members change and use up their daily allowances.
        far_jumps: whether clocks jump by an hour to ten years.
    """

    producers: int
    extra_members: int
    peering: bool
    share: int = 0
    slots: int = SLOTS
    rule_change: bool = False
    archiving: bool = False
    allowances: bool = False
    far_jumps: bool = False

    @property
    def name(self) -> str:
        """Return a description for the output, such as ``4 nodes, simple peers``."""
        peers = "real gossip and sync" if self.peering else "simple peers"
        nodes = f"{self.producers} nodes"
        if self.extra_members:
            nodes = f"{self.producers + self.extra_members} members for {self.producers} seats"
        note = ", other rules" if self.rule_change else ", old blocks dropped" if self.archiving else ""
        note += ", allowances" if self.allowances else ""
        note += ", far jumps" if self.far_jumps else ""
        return f"{nodes}, {peers}{note}" + (f", {self.slots} slots" if self.slots != SLOTS else "")


LONG_SLOTS = 40
"""Number of slots in long schedules, which have long pauses of finality and several changes of the voting set."""
MIX = (
    ScheduleType(4, 0, peering=False, share=45),
    ScheduleType(2, 0, peering=True, share=1, slots=LONG_SLOTS, far_jumps=True),
    ScheduleType(4, 0, peering=True, share=1, slots=LONG_SLOTS, far_jumps=True),
    ScheduleType(4, 1, peering=True, share=1, slots=LONG_SLOTS, archiving=True),
    ScheduleType(4, 0, peering=False, share=4, allowances=True),
    ScheduleType(4, 0, peering=False, share=4, rule_change=True),
    ScheduleType(4, 0, peering=True, share=1, rule_change=True),
    ScheduleType(4, 1, peering=False, share=15),
    ScheduleType(4, 0, peering=False, share=2, slots=LONG_SLOTS),
    ScheduleType(4, 1, peering=False, share=1, slots=LONG_SLOTS),
    ScheduleType(4, 3, peering=False, share=1),
    ScheduleType(7, 0, peering=False, share=1),
    ScheduleType(4, 0, peering=True, share=1),
    ScheduleType(4, 1, peering=True, share=1),
    ScheduleType(4, 0, peering=True, share=1, slots=LONG_SLOTS, archiving=True),
)
"""The types of schedules with their shares. Most use simple nodes: without TCP, single messages are lost, repeated and
reordered, which is a harder test for consensus than real gossip, and they run nearly twice as fast.
"""
ARCHIVING_TYPES = [shape for shape in MIX if shape.archiving]
SHARES = sum(shape.share for shape in MIX)


@dataclass(frozen=True, slots=True)
class ScheduleSelection:
    """The schedules that the user selected, one for each seed.

    Attributes:
        producers, extra_members, peering: as in ``ScheduleType``, for all schedules; None: as in MIX.
        faults: possible faults.
        slots: number of slots with faults; None: as in MIX.
        archiving: only schedules with archiving.
    """

    producers: int | None = None
    extra_members: int | None = None
    peering: bool | None = None
    faults: frozenset[Fault] = ALL_FAULTS
    slots: int | None = None
    archiving: bool = False

    def type_of(self, seed: int) -> ScheduleType:
        """Return the type of schedule for ``seed``."""
        mixed = ARCHIVING_TYPES[seed % len(ARCHIVING_TYPES)] if self.archiving else _default_type(seed)
        extra_members = mixed.extra_members if self.extra_members is None else self.extra_members
        producers = mixed.producers if self.producers is None else self.producers
        if extra_members:
            producers = max(producers, PERMANENT_MEMBERS)
        elif self.archiving:
            producers = max(producers, 2)
        # Decisions and repairs involve a second node, and a sole voter has nobody to ask for the time.
        has_peers = producers > 1
        has_real_peers = has_peers and self.peering is not False
        return ScheduleType(
            producers,
            extra_members,
            peering=mixed.peering if self.peering is None else self.peering,
            slots=mixed.slots if self.slots is None else self.slots,
            rule_change=mixed.rule_change and has_peers and not extra_members,
            archiving=mixed.archiving and has_real_peers,
            allowances=mixed.allowances and has_peers and not extra_members,
            far_jumps=mixed.far_jumps and has_real_peers and not extra_members,
        )

    def draw_plan_of(self, seed: int) -> Plan:
        """Return the plan for ``seed``."""
        shape = self.type_of(seed)
        return draw_plan(
            seed,
            shape.producers,
            self.faults,
            slots=shape.slots,
            peering=shape.peering,
            extra_members=shape.extra_members,
            rule_change=shape.rule_change,
            archiving=shape.archiving,
            allowances=shape.allowances,
            far_jumps=shape.far_jumps,
        )

    def run(self, seed: int) -> Report:
        """Run the schedule for ``seed``."""
        return run_plan(self.draw_plan_of(seed))

    def shares(self) -> dict[str, int]:
        """Return how many of SHARES successive seeds have each type of schedule."""
        return dict(Counter(self.type_of(seed).name for seed in range(SHARES)))


def _default_type(seed: int) -> ScheduleType:
    place = seed % SHARES
    for shape in MIX:
        place -= shape.share
        if place < 0:
            return shape
    raise AssertionError("the schedule shares must add up to SHARES")


TASK_SEEDS = 5
"""Number of seeds in one task for a worker process, which takes about a quarter of a second."""
WAITING_PER_JOB = 2
"""Number of queued tasks for each worker process."""


@dataclass
class RunResult:
    """The results of some schedules.

    Attributes:
        failures: failed seeds, each with the violated invariant.
    """

    coverage: Coverage = field(default_factory=Coverage)
    failures: list[tuple[int, str]] = field(default_factory=list)

    def merge(self, other: RunResult) -> None:
        """Add other results."""
        self.coverage.merge(other.coverage)
        self.failures.extend(other.failures)


def run_seeds(choice: ScheduleSelection, seeds: range) -> RunResult:
    """Run the schedules for ``seeds`` in this process."""
    outcome = RunResult()
    for seed in seeds:
        report = choice.run(seed)
        outcome.coverage.add(choice.type_of(seed).name, report.seen)
        if report.violation is not None:
            outcome.failures.append((seed, report.violation))
    return outcome


def run_many(choice: ScheduleSelection, seeds: range, jobs: int) -> Generator[RunResult]:
    """Run the schedules for ``seeds`` in ``jobs`` processes; yield results as they arrive.

    Closing the generator stops the workers after their current tasks. Raises BrokenProcessPool if a worker crashed.
    """
    chunks = (seeds[i : i + TASK_SEEDS] for i in range(0, len(seeds), TASK_SEEDS))
    if jobs == 1 or len(seeds) <= TASK_SEEDS:
        for chunk in chunks:
            yield run_seeds(choice, chunk)
        return
    # Spawned, not forked: the progress bar has a thread.
    context = multiprocessing.get_context("spawn")
    pool = ProcessPoolExecutor(
        min(jobs, -(-len(seeds) // TASK_SEEDS)), mp_context=context, initializer=_end_with_parent
    )
    try:
        running: set[Future[RunResult]] = set()
        for chunk in chunks:
            running.add(pool.submit(run_seeds, choice, chunk))
            if len(running) >= WAITING_PER_JOB * jobs:
                done, running = wait(running, return_when=FIRST_COMPLETED)
                yield from (future.result() for future in done)
        while running:
            done, running = wait(running, return_when=FIRST_COMPLETED)
            yield from (future.result() for future in done)
    finally:
        pool.shutdown(wait=True, cancel_futures=True)


def _end_with_parent() -> None:
    """Ignore Ctrl-C in a worker, and end it with its parent process."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    parent = multiprocessing.parent_process()
    assert parent is not None
    threading.Thread(target=_exit_when_parent_ends, args=(parent.sentinel,), daemon=True).start()


def _exit_when_parent_ends(sentinel: int) -> None:
    connection.wait([sentinel])
    os._exit(1)  # no cleanup needed
