"""Reduces a failing plan to the smallest one that still fails.

Parts are removed, largest first, as long as the same invariant is violated. As the random decisions change with the
plan, each attempt is made with several seeds.
"""

import re
from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from ledgerd.node.simulator.cluster import Report, run_plan
from ledgerd.node.simulator.plan import Plan
from ledgerd.node.simulator.plan_events import AnyEvent, OneWay, SlowLink, SubmitRecords
from ledgerd.node.simulator.sim_chain import SLOT_MS

RUNS_MAX = 600
"""Largest number of runs, which take about half a minute with four nodes."""
SEEDS_PER_PLAN = 3
"""Number of seeds with which each smaller plan is tried."""


def violation_kind(violation: str) -> str:
    """Return the text of a violation without numbers and names, to compare it with others."""
    rule = re.match(r"V[123]:|no recovery", violation)
    return rule.group() if rule else re.sub(r"\S*\d\S*", "#", violation)


class Shrinker:
    """Reduces a failing plan.

    Attributes:
        best: the report of the smallest failing plan so far.
        runs: number of attempts.
    """

    def __init__(self, report: Report, *, runs_max: int | None = None) -> None:
        """report: the report of a failed run."""
        assert report.violation is not None
        self.best = report
        self.runs = 0
        self._kind = violation_kind(report.violation)
        self._runs_max = RUNS_MAX if runs_max is None else runs_max

    def run(self) -> Report:
        """Reduce the plan as far as possible; return the report of the smallest one with the same violation."""
        before = None
        while before is not self.best and self.runs < self._runs_max:
            before = self.best
            self._truncate()
            self._drop_dishonest_nodes()
            self._drop_events()
            self._simplify()
        return self.best

    def _attempt(self, plan: Plan) -> bool:
        """Run a smaller plan with several seeds. If one has the same violation, keep it and return True."""
        for turn in range(SEEDS_PER_PLAN):
            if self.runs >= self._runs_max:
                return False
            self.runs += 1
            report = run_plan(replace(plan, seed=plan.seed + turn))
            if report.violation is not None and violation_kind(report.violation) == self._kind:
                self.best = report
                return True
        return False

    def _truncate(self) -> None:
        """End the plan at the violation."""
        plan = self.best.plan
        end_ms = self.best.end_ms
        slots = min(plan.slots, end_ms // SLOT_MS + 1)
        events = [event for event in plan.events if event.at_ms <= end_ms]
        if slots < plan.slots or len(events) < len(plan.events):
            self._attempt(replace(plan, slots=slots, events=events))

    def _drop_dishonest_nodes(self) -> None:
        plan = self.best.plan
        if plan.liars and not self._attempt(replace(plan, liars=[], lies=[])):
            for lies in _without_each(plan.lies):
                self._attempt(replace(self.best.plan, lies=[lie for lie in self.best.plan.lies if lie in lies]))
        if any(plan.skews_ms):
            self._attempt(replace(self.best.plan, skews_ms=[0] * plan.nodes))

    def _drop_events(self) -> None:
        """Remove events: half of them at once, then quarters, down to single ones."""
        size = max(1, len(self.best.plan.events) // 2)
        while True:
            place = 0
            while place < len(self.best.plan.events) and self.runs < self._runs_max:
                plan = self.best.plan
                events = plan.events[:place] + plan.events[place + size :]
                if not self._attempt(replace(plan, events=events)):
                    place += size
            if size == 1:
                return
            size = max(1, size // 2)

    def _simplify(self) -> None:
        """Replace the remaining events by simpler ones, as long as the plan still fails."""
        for place in range(len(self.best.plan.events)):
            for event in _simpler_events(self.best.plan.events[place]):
                plan = self.best.plan
                if self._attempt(replace(plan, events=[*plan.events[:place], event, *plan.events[place + 1 :]])):
                    break


def _without_each[T](items: Sequence[T]) -> Iterator[list[T]]:
    """Return the items without the first, without the second, and so on."""
    for place in range(len(items)):
        yield [*items[:place], *items[place + 1 :]]


def _simpler_events(event: AnyEvent) -> list[AnyEvent]:
    """Return simpler versions of an event, the simplest first."""
    match event:
        case SubmitRecords() if len(event.calls) > 1:
            return [replace(event, calls=event.calls[:1])]
        case OneWay() | SlowLink() if len(event.links) > 1:
            return [replace(event, links=links) for links in ([event.links[0]], event.links[1:], event.links[:-1])]
        case _:
            return []
