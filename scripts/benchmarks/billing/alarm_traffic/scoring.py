"""Decides when each CDR arrives, and compares the alarms with what really happened."""

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from benchmarks.billing.alarm_traffic.events import Event, Stage
from benchmarks.billing.alarm_traffic.market import DAY_S, DESTINATIONS, HOUR_S, SUPPLIERS, Call

FRAUD_KINDS: Final = frozenset({"dear-numbers", "long-calls", "call-backs", "cold-calls", "false-answers"})
SUPPLIER_KINDS: Final = {"route_failure": "asr-drop", "falling_asr": "asr-drop", "false_answers": "false-answers"}
GRACE_S: Final = 2 * HOUR_S
"""An alarm belongs to an event until so long after its last CDR was due."""


class Report(NamedTuple):
    """An alarm as the API shows it when it is new, or names another destination."""

    at_s: float
    kind: str
    partner: str
    text: str
    earlier: frozenset[str] = frozenset()
    """The destinations that the alarm named before."""

    @property
    def destinations(self) -> frozenset[str]:
        """Those that the text names for the first time."""
        text = self.text.replace("Papua New Guinea", "Papua")
        return (
            frozenset(each.name for each in DESTINATIONS if each.name.removesuffix(" New Guinea") in text)
            - self.earlier
        )

    @property
    def accuses(self) -> bool:
        """Whether it claims fraud or blames a supplier."""
        return self.kind in FRAUD_KINDS or "fraud" in self.text or self.partner in SUPPLIERS


class Score(NamedTuple):
    """The events of one carrier by outcome, and the alarms that belong to none."""

    found: list[Event]
    missed: list[Event]
    cleared: list[Event]
    misjudged: list[Event]
    noticed: list[Event]
    """The cleared events that raised an alarm which accuses nobody."""
    false_alarms: list[Report]


def deliveries(stage: Stage, step_s: int) -> Iterator[tuple[int, list[Call]]]:
    """Yield the calls whose CDRs have arrived by each step. The first step has the whole history."""
    due = defaultdict[int, list[Call]](list)
    for call in stage.calls:
        end_s = call.start_s + call.ring_s + call.talk_s
        arrival_s = end_s if end_s < stage.from_s else _arrival_s(stage, call.customer, end_s)
        due[max(stage.from_s, step_s * math.ceil(arrival_s / step_s))].append(call)
    for at_s in range(stage.from_s, stage.until_s + 1, step_s):
        yield at_s, due[at_s]


def _arrival_s(stage: Stage, customer: str, end_s: float) -> float:
    delay_s = stage.file_delays_s.get(customer)
    return end_s if delay_s is None else DAY_S * math.ceil(end_s / DAY_S) + delay_s


def score(stage: Stage, events: Sequence[Event], reports: Sequence[Report]) -> Score:
    """Judge the reports. An incident is found by an alarm that names its customer, or its supplier and route."""

    def is_during(report: Report, event: Event, grace_s: float = GRACE_S) -> bool:
        is_there = not (event.destinations and report.destinations) or report.destinations & {*event.destinations}
        return (
            bool(is_there) and event.from_s < report.at_s <= _arrival_s(stage, event.partner, event.until_s) + grace_s
        )

    def reveals(report: Report, event: Event, grace_s: float = GRACE_S) -> bool:
        kinds = {SUPPLIER_KINDS[event.name]} if event.truth == "supplier" else FRAUD_KINDS | {"unusual-spending"}
        is_precise = bool(report.destinations) or event.truth == "fraud"
        return (
            is_precise
            and report.partner == event.partner
            and report.kind in kinds
            and is_during(report, event, grace_s)
        )

    def concerns(report: Report, event: Event) -> bool:
        if report.partner not in {"", *SUPPLIERS}:
            return report.partner == event.partner and report.at_s > event.from_s
        return bool(event.destinations) and is_during(report, event, DAY_S / 2)

    incidents = [event for event in events if event.truth != "innocent"]
    others = [report for report in reports if not any(reveals(report, event, DAY_S) for event in incidents)]
    result = Score([], [], [], [], [], [each for each in others if not any(concerns(each, event) for event in events)])
    for event in events:
        if event in incidents:
            (result.found if any(reveals(report, event) for report in reports) else result.missed).append(event)
        elif any(report.accuses and concerns(report, event) for report in others):
            result.misjudged.append(event)
        else:
            result.cleared.append(event)
            result.noticed.extend([event] * any(concerns(report, event) for report in others))
    return result
