"""Looks for evidence that calls were made to earn a share of their price, rather than to reach people.

People call many number ranges, often in vain, and talk for very different times. No single sign is evidence: a
conference bridge answers every call, and a family talks for long.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.count_format import format_count
from ledgerd.call_verification.fraud.irsf import DEAR_NUMBERS, LONG_CALLS
from ledgerd.call_verification.fraud.wangiri import CALL_BACKS
from ledgerd.carrier.assurance.detectors.findings import Calls
from ledgerd.carrier.assurance.detectors.scope_calls import Answer, Scope, ScopeSums, read_busy_answers, read_sums

FRAUD_KINDS: Final = frozenset({DEAR_NUMBERS, LONG_CALLS, CALL_BACKS})
SHARED_EUROS_PER_MINUTE: Final = 0.08
"""Cheaper calls leave a fraudster too little to share."""
ANSWERED_MIN: Final = 8
BUSY_SHARE_MIN: Final = 0.6
"""Of the charges, in the busy ranges."""
MACHINE_ASR_MIN: Final = 0.75
PEOPLE_ASR_MAX: Final = 0.65
LONG_CALL_S: Final = 12 * 60
CALL_BACK_S_MAX: Final = 2 * 60
EQUAL_SPREAD_MAX: Final = 0.15
"""The standard deviation of the durations, as a share of their mean."""
MEETING_CALL_S_MIN: Final = 10 * 60
MEETING_CALLS_MIN: Final = 5
MEETING_END_SHARE: Final = 0.2
"""A meeting ends in a minute in which this share of its half hour's calls end."""
MEETING_JOINING_S: Final = 2 * 60
"""Its people join over more than this time, whereas a machine's lines begin and end together."""
MEETING_SHARE_MIN: Final = 0.4
KEPT_CHANGE_SHARE: Final = 0.15
KEPT_WINDOW_SHARE: Final = 0.25
_HALF_HOUR_MINUTES: Final = 30


class Evidence(NamedTuple):
    """The signs of fraud, as phrases, and the kind of alarm that they suggest. Empty if they are too few."""

    signs: tuple[str, ...] = ()
    kind: str = ""


class _Examined(NamedTuple):
    at_ms: int
    units: int
    evidence: Evidence


class Examiner:
    """Keeps evidence until its calls have changed noticeably, because reading it costs more than a check."""

    def __init__(self) -> None:
        self._known: dict[tuple[Scope, int, bool], _Examined] = {}
        """By scope and window, and separately for late calls, whose checks alternate with the others."""

    def examine(self, calls: Calls, charges: Mapping[Scope, int], window_ms: int) -> dict[Scope, Evidence]:
        """Return the evidence for some scopes, given their charges in a window."""

        def is_known(scope: Scope) -> bool:
            known = self._known.get((scope, window_ms, calls.is_late))
            if known is None or abs(calls.now_ms - known.at_ms) > KEPT_WINDOW_SHARE * window_ms:
                return False
            return abs(charges[scope] - known.units) <= KEPT_CHANGE_SHARE * known.units

        if unknown := [scope for scope in charges if not is_known(scope)]:
            found = _read_evidence(calls, unknown, window_ms)
            for scope in unknown:
                examined = _Examined(calls.now_ms, charges[scope], found.get(scope, Evidence()))
                self._known[scope, window_ms, calls.is_late] = examined
        return {scope: self._known[scope, window_ms, calls.is_late].evidence for scope in charges}


def _read_evidence(calls: Calls, scopes: Sequence[Scope], window_ms: int) -> dict[Scope, Evidence]:
    is_failed = f"start_ms > {calls.now_ms - DAY_MS} AND seconds = 0 AND NOT is_failover"
    has_failed_calls = bool(calls.query(f"SELECT 1 FROM call WHERE {is_failed} LIMIT 1"))
    sums = read_sums(calls, scopes, window_ms)
    evidence = {scope: _weigh(own, has_failed_calls=has_failed_calls) for scope, own in sums.items()}
    possible_meetings = [
        scope
        for scope, own in sums.items()
        if evidence[scope].signs and _busy_share(own) >= BUSY_SHARE_MIN
        if own.busy.seconds >= MEETING_CALL_S_MIN * own.busy.answered
    ]
    for scope, answers in read_busy_answers(calls, possible_meetings, window_ms).items():
        if _end_together(answers):
            del evidence[scope]
    return evidence


def _busy_share(sums: ScopeSums) -> float:
    return sums.busy.units / max(sums.whole.units, 1)


def _weigh(sums: ScopeSums, *, has_failed_calls: bool) -> Evidence:
    """Return the signs of fraud, if there are enough. The caller rules out meetings.

    A high answer ratio counts as a sign only if there are CDRs of failed calls.
    """
    busy_share = _busy_share(sums)
    is_concentrated = busy_share >= BUSY_SHARE_MIN
    # Real calls to the same destination would hide the signs of those to the busy ranges.
    attempts, _, answered, seconds, squared_seconds = sums.busy if is_concentrated else sums.whole
    if answered < ANSWERED_MIN:
        return Evidence()
    asr = answered / attempts
    mean_s = seconds / answered
    deviation_s = math.sqrt(answered * squared_seconds - seconds**2) / answered
    ranges = format_count(sums.busy_ranges, "number range")
    tests = {
        f"{100 * busy_share:.0f} % of the charges are for {ranges}": is_concentrated,
        f"{100 * asr:.0f} % of the calls were answered": has_failed_calls and asr >= MACHINE_ASR_MIN,
        f"the calls last {mean_s / 60:.0f} minutes on average": mean_s >= LONG_CALL_S,
        "their durations are nearly equal": deviation_s <= EQUAL_SPREAD_MAX * mean_s,
    }
    signs = tuple(phrase for phrase, applies in tests.items() if applies)
    if len(signs) < (3 if asr <= PEOPLE_ASR_MAX else 2):
        return Evidence()
    return Evidence(signs, CALL_BACKS if mean_s <= CALL_BACK_S_MAX else DEAR_NUMBERS if is_concentrated else LONG_CALLS)


def _end_together(ends: Sequence[Answer]) -> bool:
    """Return whether calls end at the same times although they began at different ones, as those of a meeting do."""
    crowds = defaultdict[int, list[int]](list)
    for minute, seconds in ends:
        crowds[minute].append(seconds)
    by_half_hour = Counter(minute // _HALF_HOUR_MINUTES for minute, _ in ends)
    together = sum(
        len(crowd)
        for minute, crowd in crowds.items()
        if len(crowd) >= max(MEETING_CALLS_MIN, by_half_hour[minute // _HALF_HOUR_MINUTES] * MEETING_END_SHARE)
        if max(crowd) - min(crowd) > MEETING_JOINING_S
    )
    return together >= MEETING_SHARE_MIN * len(ends)
