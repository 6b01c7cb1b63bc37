"""Alarms from CDRs, through a whole service: the incidents found, and the innocent changes misjudged."""

from collections.abc import Sequence
from contextlib import redirect_stdout
from io import StringIO
from typing import Final

from benchmarks.billing.alarm_traffic.events import Event, stage_events
from benchmarks.billing.alarm_traffic.intake import reports_of_service
from benchmarks.billing.alarm_traffic.market import HOUR_S
from benchmarks.billing.alarm_traffic.scoring import Score, score
from benchmarks.report import Figure
from benchmarks.scale import scaled, sized

FIRST_SEED: Final = 201
"""Tune the detectors on lower seeds."""
CARRIERS: Final = sized(1, 1)
SHAPES: Final = scaled(((8, 1.0), (10, 0.6), (14, 0.6)), ((1, 0.01),))
"""The days of history and the size of each carrier in turn."""
STEP_S: Final = scaled(2 * HOUR_S, 72 * HOUR_S)
KEPT_ONE_IN: Final = scaled(1, 200)


def run() -> list[Figure]:
    """Measure each carrier, and add up the results."""
    found, missed, cleared, misjudged, noticed, false = (
        [item for part in parts for item in part] for parts in zip(*map(measure, range(CARRIERS)), strict=True)
    )
    percent, wrong = 100 * len(found) / len(found + missed), 100 * len(misjudged) / len(cleared + misjudged)
    accused, texts = "innocent changes called fraud or blamed on a supplier", "; ".join(each.text for each in false)
    return [
        Figure("fraud_cdr_found_percent", "incidents found in CDRs", percent, "%", target=90, note=_names(missed)),
        Figure("fraud_cdr_misjudged_percent", accused, wrong, "%", target=10, at_most=True, note=_names(misjudged)),
        Figure("", "innocent changes with an alarm that accuses nobody", len(noticed), "", note=_names(noticed)),
        Figure("fraud_cdr_false_alarms", "alarms without a cause", len(false), "", target=3, at_most=True, note=texts),
    ]


def measure(number: int) -> Score:
    """Send one carrier's calls through a service, and judge its alarms."""
    history_days, size = SHAPES[number % len(SHAPES)]
    stage, events = stage_events(FIRST_SEED + number, history_days=history_days, size=size)
    stage.calls = stage.calls[::KEPT_ONE_IN]
    # The service logs each alarm.
    with redirect_stdout(StringIO()):
        return score(stage, events, reports_of_service(stage, STEP_S))


def _names(events: Sequence[Event]) -> str:
    return ", ".join(event.name.replace("_", " ") for event in events)
