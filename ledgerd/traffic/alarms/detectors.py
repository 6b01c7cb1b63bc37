"""Runs the detectors that read calls. All that they know is derived from the legs, so nothing needs to be saved.

A check does not learn what is usual. It only notes that this is due, so that another thread can do it.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.traffic.alarms.findings import CURRENT_MS, Calls, Finding
from ledgerd.traffic.alarms.fraud_patterns import TITLES, FraudFeed
from ledgerd.traffic.alarms.history import Period
from ledgerd.traffic.alarms.losses import BELOW_COST, find_losses
from ledgerd.traffic.alarms.route_quality import ASR_DROP, MOS_DROP, RouteQualityDetector
from ledgerd.traffic.alarms.silence import SILENT_TRUNK, SilenceDetector, TrunkHistory
from ledgerd.traffic.alarms.spending import UNUSUAL_SPENDING, SpendingDetector, read_spending

RELEARN_MS: Final = 12 * HOUR_MS
LATE_SHARE: Final = 0.0001
"""So few late CDRs do not change what is usual."""
LEGS_PER_PAUSE_MS: Final = 10
"""Limits the cost of learning while history keeps changing: with 30 million legs, it pauses for 50 minutes."""
LEGS_PER_ROUTES_PAUSE_S: Final = 100_000
CURRENT_CALLS_PER_ROUTES_PAUSE_S: Final = 4_000
ROUTES_PAUSE_MS_MAX: Final = MINUTE_MS
SKEW_MS: Final = 30_000
"""By a switch's clock, new calls may end in the future, where the first check does not see them."""
RECHECK_MS: Final = 5 * MINUTE_MS
"""How often unchanged calls are checked again, so that alarms end as their calls grow old."""
PATTERN_KINDS: Final = frozenset(TITLES)
ROUTE_KINDS: Final = frozenset({BELOW_COST, ASR_DROP, MOS_DROP, SILENT_TRUNK})


class Lesson(NamedTuple):
    """What is to be learned."""

    period: Period
    counts: tuple[int, int]
    """Of the period's legs. They change when calls are imported or get their first price."""
    has_patterns: bool
    """Whether the fraud detector has to start again. Otherwise it keeps learning from the calls that it is fed."""


class _Baselines(NamedTuple):
    learned_ms: int
    lesson: Lesson
    spending: SpendingDetector
    quality: RouteQualityDetector
    trunks: TrunkHistory


class Detectors:
    """Checks the recent calls. One thread at a time may check, while another learns.

    Attributes:
        unchecked: the routes that cannot be checked without an exchange rate, as sentences.
        is_idle: there are no recent calls, so nothing can be found until the table changes.
        lesson: what the last check found to be due.
    """

    def __init__(self, home: str) -> None:
        """home: the carrier's country code, or empty."""
        self.unchecked = set[str]()
        self.is_idle = False
        self.lesson: Lesson | None = None
        self._home, self._silence = home, SilenceDetector()
        self._baselines: _Baselines | None = None
        self._fraud: FraudFeed | None = None
        self._lacks_patterns = True
        self._counted: tuple[Hashable, tuple[int, int]] = (None, (0, 0))
        self._routes_checked_ms = self._all_checked_ms = 0

    def check(self, calls: Calls, *, is_complete: bool = True) -> tuple[list[Finding], frozenset[str]]:
        """Return the findings, the largest first, and the kinds that were checked. Most need baselines.

        is_complete: False while calls are missing from the table, which would look like failing routes.
        """
        calls.load_recent()
        ((day_calls, current_calls),) = calls.query(
            f"""SELECT count(*), count(*) FILTER (start_ms >= {calls.now_ms - CURRENT_MS}) FROM call
            WHERE {Period(calls.now_ms - DAY_MS, calls.now_ms + DAY_MS).condition}"""
        )
        self.is_idle = not day_calls
        if self.is_idle:
            self.unchecked, self.lesson = set(), None
            return [], PATTERN_KINDS | ROUTE_KINDS | {UNUSUAL_SPENDING} if is_complete else frozenset()
        usual, findings, kinds = self.review(calls), list[Finding](), frozenset[str]()
        pause_s = current_calls // CURRENT_CALLS_PER_ROUTES_PAUSE_S
        if usual is not None:
            recent, kinds = read_spending(calls), frozenset({UNUSUAL_SPENDING})
            findings += usual.spending.find(calls, recent)
            if (fraud := self._fraud) is not None:
                findings += fraud.find(calls, recent, usual.spending, usual.trunks, reported=tuple(findings))
                kinds |= PATTERN_KINDS
            pause_s = max(pause_s, usual.lesson.counts[0] // LEGS_PER_ROUTES_PAUSE_S)
        if abs(calls.now_ms - self._routes_checked_ms) >= min(1000 * pause_s, ROUTES_PAUSE_MS_MAX):
            self._routes_checked_ms = calls.now_ms
            losses, self.unchecked = find_losses(calls)
            findings += losses
            if is_complete and usual is not None:
                findings += (*usual.quality.find(calls), *self._silence.find(calls, usual.trunks))
                kinds |= ROUTE_KINDS
                self._all_checked_ms = calls.now_ms
        return _largest_first(calls, findings), kinds

    def check_unchanged(self, calls: Calls, since_ms: int) -> tuple[list[Finding], frozenset[str]]:
        """Like ``check``, for a complete table that is unchanged since an instant. Mostly, only silence can be new."""
        is_checked = since_ms + SKEW_MS <= self._all_checked_ms <= calls.now_ms < self._all_checked_ms + RECHECK_MS
        if not is_checked or self._baselines is None:
            return self.check(calls)
        findings = self._silence.find(calls, self._baselines.trunks, is_unchanged=True)
        return _largest_first(calls, findings), frozenset({SILENT_TRUNK})

    def review(self, calls: Calls) -> _Baselines | None:
        """Set ``lesson``, twice a day and after an import. Return the baselines, unless they would mislead."""
        known, has_patterns = self._baselines, True
        if known is not None:
            age_ms, (period, counts, _) = abs(calls.now_ms - known.learned_ms), known.lesson
            change = max(abs(now - then) for now, then in zip(self._count_legs(calls, period), counts, strict=True))
            is_changed = change > LATE_SHARE * counts[0]
            has_patterns = is_changed or self._lacks_patterns or self._fraud is None
            # Without most of their history, established customers look new.
            if change > counts[0]:
                known = self._fraud = None
            elif age_ms > 2 * RELEARN_MS:
                known = None
            elif age_ms < (counts[0] // LEGS_PER_PAUSE_MS if has_patterns else RELEARN_MS):
                self.lesson = None
                return known
        period = Period.before(calls.now_ms)
        self.lesson = Lesson(period, self._count_legs(calls, period), has_patterns)
        return known

    def learn_baselines(self, calls: Calls, lesson: Lesson) -> None:
        """Learn what is usual for customers, routes and trunks."""
        period = lesson.period
        detectors = SpendingDetector(calls, period), RouteQualityDetector(calls, period), TrunkHistory(calls, period)
        self._lacks_patterns = lesson.has_patterns
        self._baselines = _Baselines(calls.now_ms, lesson, *detectors)

    def learn_patterns(self, calls: Calls, lesson: Lesson) -> None:
        """Start the fraud detector, and feed it the last hours."""
        fraud = FraudFeed(calls, lesson.period, self._home)
        calls.load_recent()
        fraud.feed(calls)
        self._fraud, self._lacks_patterns = fraud, False

    def _count_legs(self, calls: Calls, period: Period) -> tuple[int, int]:
        if (version := (period, calls.source.read_version(period))) != self._counted[0]:
            self._counted = version, calls.source.count_legs(period)
        return self._counted[1]


def _largest_first(calls: Calls, findings: Iterable[Finding]) -> list[Finding]:
    return sorted(findings, key=lambda finding: -finding.stake.units / calls.euro(finding.stake.currency))
