"""Runs the detectors that read calls. All that they know is derived from the legs, so nothing needs to be saved.

A check does not learn what is usual. It only notes that this is due, so that another thread can do it.
"""

from collections.abc import Hashable, Iterable
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.call_verification.fraud.false_answers import FALSE_ANSWERS
from ledgerd.call_verification.fraud.robocalls import COLD_CALLS
from ledgerd.carrier.assurance.detectors.findings import CURRENT_MS, AlarmFinding, Calls
from ledgerd.carrier.assurance.detectors.fraud_patterns import find_cold_calls
from ledgerd.carrier.assurance.detectors.fraud_signs import FRAUD_KINDS
from ledgerd.carrier.assurance.detectors.history import Period
from ledgerd.carrier.assurance.detectors.late_calls import LateCalls, count_hours
from ledgerd.carrier.assurance.detectors.losses import BELOW_COST, find_losses
from ledgerd.carrier.assurance.detectors.route_answers import WINDOWS_MS, AnswerDetector
from ledgerd.carrier.assurance.detectors.route_quality import MOS_DROP, RouteQualityDetector, comparable_sql
from ledgerd.carrier.assurance.detectors.silence import SILENT_TRUNK, SilenceDetector, TrunkHistory
from ledgerd.carrier.assurance.detectors.spending import UNUSUAL_SPENDING, SpendingDetector
from ledgerd.carrier.assurance.detectors.symptoms import ASR_DROP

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
CUSTOMER_KINDS: Final = FRAUD_KINDS | {UNUSUAL_SPENDING}
ROUTE_KINDS: Final = frozenset({BELOW_COST, ASR_DROP, FALSE_ANSWERS, COLD_CALLS, MOS_DROP, SILENT_TRUNK})


class Lesson(NamedTuple):
    """What is to be learned."""

    period: Period
    counts: tuple[int, int]
    """Of the period's legs. They change when calls are imported or get their first price."""


class _Baselines(NamedTuple):
    learned_ms: int
    lesson: Lesson
    spending: SpendingDetector
    quality: RouteQualityDetector
    answers: AnswerDetector
    trunks: TrunkHistory

    def find_on_routes(self, calls: Calls) -> list[AlarmFinding]:
        comparable = comparable_sql(calls, max(WINDOWS_MS))
        return [
            *self.answers.find(calls, comparable),
            *self.quality.find(calls, comparable),
            *find_cold_calls(calls, self.trunks),
        ]


class Detectors:
    """Checks the recent calls. One thread at a time may check, while another learns.

    Attributes:
        unchecked: the routes that cannot be checked without an exchange rate, as sentences.
        is_idle: there are no recent calls, so nothing can be found until the table changes.
        lesson: what the last check found to be due.
    """

    def __init__(self) -> None:
        self.unchecked = set[str]()
        self.is_idle = False
        self.lesson: Lesson | None = None
        self._silence = SilenceDetector()
        self._late = LateCalls()
        self._baselines: _Baselines | None = None
        self._counted: tuple[Hashable, tuple[int, int]] = (None, (0, 0))
        self._routes_checked_ms = self._all_checked_ms = 0

    def check(self, calls: Calls, *, is_complete: bool = True) -> tuple[list[AlarmFinding], frozenset[str]]:
        """Return the findings, the largest first, and the kinds that were checked. Most need baselines.

        is_complete: False while calls are missing from the table, which would look like failing routes.
        """
        calls.load_recent()
        hours = count_hours(calls)
        self._late.note(hours, calls.now_ms)
        day_calls, current_calls = (
            sum(own.calls for end_ms, own in hours.items() if end_ms > calls.now_ms - window_ms)
            for window_ms in (DAY_MS, CURRENT_MS)
        )
        self.is_idle = not day_calls and not self._late.is_waiting
        if self.is_idle:
            self.unchecked = set()
            self.lesson = None
            return [], CUSTOMER_KINDS | ROUTE_KINDS if is_complete else frozenset()
        usual = self.review(calls)
        findings = list[AlarmFinding]()
        kinds = frozenset[str]()
        pause_s = current_calls // CURRENT_CALLS_PER_ROUTES_PAUSE_S
        if usual is not None:
            findings += usual.spending.find(calls)
            kinds = CUSTOMER_KINDS
            pause_s = max(pause_s, usual.lesson.counts[0] // LEGS_PER_ROUTES_PAUSE_S)
        if abs(calls.now_ms - self._routes_checked_ms) >= min(1000 * pause_s, ROUTES_PAUSE_MS_MAX):
            self._routes_checked_ms = calls.now_ms
            losses, self.unchecked = find_losses(calls)
            findings += losses
            if is_complete and usual is not None:
                findings += (*usual.find_on_routes(calls), *self._silence.find(calls, usual.trunks))
                kinds |= ROUTE_KINDS
                self._all_checked_ms = calls.now_ms
        if is_complete and usual is not None:
            findings += self._check_late_calls(calls, usual)
        return _largest_first(calls, findings), kinds

    def _check_late_calls(self, calls: Calls, usual: _Baselines) -> list[AlarmFinding]:
        """Return what would have been found at the end of each hour that has gained calls since."""
        findings = list[AlarmFinding]()
        hours = self._late.find_due(calls.now_ms)
        for end_ms in hours:
            then = calls._replace(now_ms=end_ms, is_late=True)
            findings += (
                replace(finding, as_of_ms=end_ms, known_from_ms=finding.known_from_ms or end_ms - CURRENT_MS)
                for finding in (*usual.spending.find(then), *find_losses(then)[0], *usual.find_on_routes(then))
            )
        self._late.note_checked(hours, calls.now_ms)
        spending = {(each.partner, each.subject) for each in findings if each.kind == UNUSUAL_SPENDING}
        return [
            each for each in findings if each.kind not in FRAUD_KINDS or (each.partner, each.subject) not in spending
        ]

    def check_unchanged(self, calls: Calls, since_ms: int) -> tuple[list[AlarmFinding], frozenset[str]]:
        """Like ``check``, for a complete table that is unchanged since an instant. Mostly, only silence can be new."""
        is_checked = since_ms + SKEW_MS <= self._all_checked_ms <= calls.now_ms < self._all_checked_ms + RECHECK_MS
        if not is_checked or self._baselines is None or self._late.find_due(calls.now_ms):
            return self.check(calls)
        findings = self._silence.find(calls, self._baselines.trunks, is_unchanged=True)
        return _largest_first(calls, findings), frozenset({SILENT_TRUNK})

    def review(self, calls: Calls) -> _Baselines | None:
        """Set ``lesson``, twice a day and after an import. Return the baselines, unless they would mislead."""
        known = self._baselines
        if known is not None:
            age_ms = abs(calls.now_ms - known.learned_ms)
            period, counts = known.lesson
            change = max(abs(now - then) for now, then in zip(self._count_legs(calls, period), counts, strict=True))
            is_changed = change > LATE_SHARE * counts[0]
            # Without most of their history, established customers look new.
            if change > counts[0] or age_ms > 2 * RELEARN_MS:
                known = None
            elif age_ms < (counts[0] // LEGS_PER_PAUSE_MS if is_changed else RELEARN_MS):
                self.lesson = None
                return known
        period = Period.before(calls.now_ms)
        self.lesson = Lesson(period, self._count_legs(calls, period))
        return known

    def learn_baselines(self, calls: Calls, lesson: Lesson) -> None:
        """Learn what is usual for customers, routes and trunks."""
        period = lesson.period
        self._baselines = _Baselines(
            learned_ms=calls.now_ms,
            lesson=lesson,
            spending=SpendingDetector(calls, period),
            quality=RouteQualityDetector(calls, period),
            answers=AnswerDetector(calls, period),
            trunks=TrunkHistory(calls, period),
        )

    def _count_legs(self, calls: Calls, period: Period) -> tuple[int, int]:
        if (version := (period, calls.source.read_version(period))) != self._counted[0]:
            self._counted = version, calls.source.count_legs(period)
        return self._counted[1]


def _largest_first(calls: Calls, findings: Iterable[AlarmFinding]) -> list[AlarmFinding]:
    return sorted(findings, key=lambda finding: -finding.stake.units / calls.euro(finding.stake.currency))
