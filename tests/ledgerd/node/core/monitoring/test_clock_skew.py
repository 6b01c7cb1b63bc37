"""A clock that is off is said at growing distances while it lasts, and not for one late message."""

from typing import Any

import pytest

from ledgerd.node.core.monitoring.clock_skew import ClockMonitor

SLOT_MS = 1_000
START_MS = 1_800_000_000_000


class Lines:
    """A log that keeps (level, event, fields)."""

    def __init__(self) -> None:
        self.lines: list[tuple[str, str, dict[str, Any]]] = []

    def warning(self, event: str, **fields: Any) -> None:
        self.lines.append(("warning", event, fields))

    def info(self, event: str, **fields: Any) -> None:
        self.lines.append(("info", event, fields))


def run(watch: ClockMonitor, skews_ms: list[int], begin_s: int, end_s: int) -> None:
    """Let the seconds from ``begin_s`` to before ``end_s`` pass, with four turns of the driver in each."""
    for quarter in range(4 * begin_s, 4 * end_s):
        now_ms = START_MS + 250 * quarter
        if watch.is_due(now_ms=now_ms):
            watch.check(skews_ms, now_ms=now_ms)


def test_lasting_skew_is_logged_at_growing_intervals() -> None:
    log = Lines()
    watch = ClockMonitor(SLOT_MS, log)
    run(watch, [251], 0, 10)
    assert log.lines == []
    run(watch, [251], 10, 200)
    assert [(level, event) for level, event, _ in log.lines] == [("warning", "clock skew too large")] * 3
    fields = log.lines[0][2]
    assert (fields["skew_ms"], fields["allowed_ms"], fields["this_clock"]) == (251, 250, "behind its peers")
    assert "NTP" in fields["hint"]


def test_a_quarter_of_a_slot_is_allowed_either_way() -> None:
    log = Lines()
    watch = ClockMonitor(SLOT_MS, log)
    run(watch, [250], 0, 60)
    run(watch, [-250], 60, 120)
    run(watch, [], 120, 180)
    assert log.lines == []
    run(watch, [-251], 180, 191)
    assert [fields["this_clock"] for _, _, fields in log.lines] == ["ahead of its peers"]


def test_one_late_status_is_not_clock_skew() -> None:
    log = Lines()
    watch = ClockMonitor(SLOT_MS, log)
    for begin_s in range(0, 200, 10):
        run(watch, [-900], begin_s, begin_s + 9)
        run(watch, [-20], begin_s + 9, begin_s + 10)
    assert log.lines == []


def test_recovery_and_renewed_skew_are_both_logged() -> None:
    log = Lines()
    watch = ClockMonitor(SLOT_MS, log)
    run(watch, [5_000], 0, 12)
    run(watch, [3], 12, 20)
    run(watch, [-5_000], 20, 31)
    assert [(level, event) for level, event, _ in log.lines] == [
        ("warning", "clock skew too large"),
        ("info", "clock in sync again"),
        ("warning", "clock skew too large"),
    ]


def test_skew_is_still_logged_after_the_clock_is_set_back() -> None:
    log = Lines()
    watch = ClockMonitor(SLOT_MS, log)
    run(watch, [5_000], 1_000, 1_012)
    run(watch, [5_000], 0, 12)
    assert [event for _, event, _ in log.lines] == ["clock skew too large"] * 2


def test_beyond_half_a_slot_it_is_not_to_seal_until_it_is_back_within_a_quarter() -> None:
    watch = ClockMonitor(SLOT_MS, Lines())
    said = []
    for begin_s, skews_ms in enumerate(([500] * 3, [501] * 3, [501] * 3, [260] * 3, [250] * 3, [-501] * 3)):
        run(watch, skews_ms, 20 * begin_s, 20 * begin_s + 9)
        early = watch.is_off
        run(watch, skews_ms, 20 * begin_s + 9, 20 * begin_s + 20)
        said.append((early, watch.is_off))
    assert said == [(False, False), (False, True), (True, True), (True, True), (False, False), (False, True)]


def test_intermittent_skew_does_not_mark_the_clock_as_off() -> None:
    watch = ClockMonitor(SLOT_MS, Lines())
    for begin_s in range(0, 200, 10):
        run(watch, [-900, -900, -900], begin_s, begin_s + 9)
        run(watch, [-300, -300, -300], begin_s + 9, begin_s + 10)
    assert not watch.is_off


def test_skew_is_detected_at_startup_as_soon_as_two_peers_report() -> None:
    """With it a key may sign, and the next slot may be its own and begin in a moment."""
    watch = ClockMonitor(SLOT_MS, Lines())
    for after_ms, skews_ms in enumerate(([], [-3_600_000], [-3_600_000] * 2)):
        assert watch.is_due(now_ms=START_MS + after_ms)
        watch.check(skews_ms, now_ms=START_MS + after_ms)
    assert watch.is_off
    assert not watch.is_due(now_ms=START_MS + 3)


def test_clock_stays_marked_as_off_while_there_are_no_peers() -> None:
    watch = ClockMonitor(SLOT_MS, Lines())
    run(watch, [900, 900], 0, 15)
    run(watch, [], 15, 30)
    assert watch.is_off
    run(watch, [3], 30, 31)
    assert not watch.is_off


@pytest.mark.parametrize(
    ("skews_ms", "is_off"),
    [
        ([9_000], False),
        ([9_000, 9_000], True),
        ([-9_000, 9_000], False),
        ([0, 9_000, 9_000], False),
        ([9_000, 9_000, 9_000], True),
        ([0, 0, 9_000], False),
        ([-9_000, -9_000, -9_000, 0, 0, 0], False),
        ([-9_000, -9_000, -9_000, -9_000, 0, 0], True),
    ],
)
def test_clock_is_off_only_if_a_majority_differs_in_the_same_direction(skews_ms: list[int], is_off: bool) -> None:
    """With its own clock among them: of two that differ, one must go on."""
    watch = ClockMonitor(SLOT_MS, Lines())
    run(watch, sorted(skews_ms), 0, 30)
    assert watch.is_off == is_off
