"""What lasts is told once, then at growing distances."""

import json
import subprocess
import sys
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
import structlog

from ledgerd.base.runtime.repeated_log_events import (
    INTERVAL_MS_MAX,
    REPEATED_EVENTS,
    RESOLVED_AFTER_MS,
    TRACKED_EVENTS_MAX,
    RepeatFilter,
)

ROOT = Path(__file__).parents[4]
FULL = "disk full, transactions refused"


class Log:
    """A log whose clock the test sets."""

    def __init__(self) -> None:
        self.now_ms = 0
        self._sparing = RepeatFilter(lambda: self.now_ms)

    def tell(self, event: str, **fields: Any) -> dict[str, Any] | None:
        """Return what is written, None where nothing is."""
        try:
            return dict(self._sparing(None, "error", {"event": event, **fields}))
        except structlog.DropEvent:
            return None


def test_problem_that_lasts_a_day_is_logged_about_thirty_times() -> None:
    log, told = Log(), []
    for second in range(86_400):
        log.now_ms = 1_000 * second
        line = log.tell(FULL, error=f"no room: {86_400 - second} bytes left", transactions=second)
        if line is not None:
            told.append((second, line.get("left_out")))
    assert told[:5] == [(0, None), (60, 59), (180, 119), (420, 239), (900, 479)]
    distances = [later[0] - earlier[0] for earlier, later in pairwise(told)]
    assert distances == sorted(distances)
    assert distances[-1] == INTERVAL_MS_MAX // 1_000
    assert 25 < len(told) < 35


def test_resolved_problem_is_logged_again_when_it_returns() -> None:
    log = Log()
    assert log.tell(FULL)
    log.now_ms = 59_000
    assert log.tell(FULL) is None
    log.now_ms += RESOLVED_AFTER_MS
    assert log.tell(FULL) == {"event": FULL}


def test_each_place_and_reason_is_logged() -> None:
    log = Log()
    assert log.tell("peer connection failed", address="ws://10.0.0.1:9090", reason="refused, 1 s")
    assert log.tell("peer connection failed", address="ws://10.0.0.2:9090", reason="refused, 1 s")
    assert log.tell("peer connection failed", address="ws://10.0.0.1:9090", reason="another chain")
    assert log.tell("peer connection failed", address="ws://10.0.0.1:9090", reason="refused, 2 s") is None


def test_one_off_events_are_logged_every_time() -> None:
    log = Log()
    assert [log.tell("peer up", node="a") for _ in range(3)] == [{"event": "peer up", "node": "a"}] * 3


def test_number_of_remembered_events_is_bounded() -> None:
    log = Log()
    for number in range(TRACKED_EVENTS_MAX + 1):
        log.tell("peer connection failed", address=str(number))
    assert log.tell("peer connection failed", address=str(TRACKED_EVENTS_MAX)) is None
    # The first was forgotten for the last.
    assert log.tell("peer connection failed", address="0")


@pytest.mark.parametrize("event", sorted(REPEATED_EVENTS))
def test_every_rate_limited_event_name_appears_in_the_source(event: str) -> None:
    """Renamed where it is logged, it would fill the log again."""
    sources = [path for path in (ROOT / "ledgerd").rglob("*.py") if path.name != "repeated_log_events.py"]
    assert any(f'"{event}"' in path.read_text() for path in sources)


def test_configured_logger_suppresses_repeated_events() -> None:
    program = f"""
from ledgerd.base.runtime.logs import get_log, set_up_logs
set_up_logs("info", "json")
for _ in range(3):
    get_log("driver").error({FULL!r}, error="no room")
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True)
    (line,) = done.stderr.splitlines()
    assert json.loads(line)["event"] == FULL
