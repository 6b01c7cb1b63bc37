"""Runs the detectors that read calls. All that they know is derived from the legs, so nothing needs to be saved."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.traffic.alarms.findings import Calls, Finding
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
LEGS_PER_ROUTES_PAUSE_MS: Final = 100
ROUTES_PAUSE_MS_MAX: Final = MINUTE_MS
SKEW_MS: Final = 30_000
"""By a switch's clock, new calls may end in the future, where the first check does not see them."""
RECHECK_MS: Final = 5 * MINUTE_MS
"""How often unchanged calls are checked again, so that alarms end as their calls grow old."""
MONEY_KINDS: Final = frozenset({UNUSUAL_SPENDING, *TITLES})
ROUTE_KINDS: Final = frozenset({BELOW_COST, ASR_DROP, MOS_DROP, SILENT_TRUNK})


class _Baselines(NamedTuple):
    learned_ms: int
    period: Period
    counts: tuple[int, int]
    """Of the period's legs. They change when calls are imported or get their first price."""
    spending: SpendingDetector
    quality: RouteQualityDetector
    trunks: TrunkHistory
    fraud: FraudFeed

    @property
    def pause_ms(self) -> int:
        return self.counts[0] // LEGS_PER_PAUSE_MS

    @property
    def routes_pause_ms(self) -> int:
        return min(self.counts[0] // LEGS_PER_ROUTES_PAUSE_MS, ROUTES_PAUSE_MS_MAX)


class Detectors:
    """Checks the recent calls.

    Attributes:
        unchecked: the routes that cannot be checked without an exchange rate, as sentences.
        is_idle: there are no recent calls, so nothing can be found until the table changes.
    """

    def __init__(self, home: str) -> None:
        """home: the carrier's country code, or empty."""
        self.unchecked = set[str]()
        self.is_idle = False
        self._home, self._silence = home, SilenceDetector()
        self._baselines: _Baselines | None = None
        self._routes_checked_ms = self._all_checked_ms = 0

    def check(self, calls: Calls, *, is_complete: bool = True) -> tuple[list[Finding], frozenset[str]]:
        """Return the findings, the largest first, and the kinds that were checked.

        is_complete: False while calls are missing from the table, which would look like failing routes.
        """
        self.is_idle = not calls.source.count_legs(calls.now_ms - DAY_MS, calls.now_ms + DAY_MS)[0]
        if self.is_idle:
            self.unchecked = set()
            return [], MONEY_KINDS | ROUTE_KINDS if is_complete else frozenset()
        self._baselines = usual = self._learn(calls)
        calls.load_recent()
        recent, kinds = read_spending(calls), MONEY_KINDS
        findings = list(usual.spending.find(calls, recent))
        findings += usual.fraud.find(calls, recent, usual.spending, usual.trunks, reported=tuple(findings))
        if abs(calls.now_ms - self._routes_checked_ms) >= usual.routes_pause_ms:
            self._routes_checked_ms = calls.now_ms
            losses, self.unchecked = find_losses(calls)
            findings += losses
            if is_complete:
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

    def _learn(self, calls: Calls) -> _Baselines:
        """Return the baselines, which are read again twice a day and after an import."""
        known, fraud = self._baselines, None
        if known is not None:
            age_ms = abs(calls.now_ms - known.learned_ms)
            if age_ms < known.pause_ms:
                return known
            counts = calls.source.count_legs(*known.period)
            changes = (abs(now - then) for now, then in zip(counts, known.counts, strict=True))
            if max(changes) <= LATE_SHARE * known.counts[0]:
                if age_ms < RELEARN_MS:
                    return known
                fraud = known.fraud
        period = Period.before(calls.now_ms)
        counts = calls.source.count_legs(*period)
        calls.source.load(period.from_ms, calls.now_ms)
        return _Baselines(
            learned_ms=calls.now_ms,
            period=period,
            counts=counts,
            spending=SpendingDetector(calls, period),
            quality=RouteQualityDetector(calls, period),
            trunks=TrunkHistory(calls, period),
            fraud=fraud or FraudFeed(calls, period, self._home),
        )


def _largest_first(calls: Calls, findings: Iterable[Finding]) -> list[Finding]:
    return sorted(findings, key=lambda finding: -finding.stake.units / calls.euro(finding.stake.currency))
