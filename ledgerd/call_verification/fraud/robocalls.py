"""Detects robocalls: somebody plays recorded messages to very many numbers through a customer's stolen account."""

from collections.abc import Sequence
from typing import Final

import msgspec

from ledger.util.time_units import MINUTE_MS
from ledgerd.call_verification.fraud.baseline import BASELINE_MS, DecayingSum, WeekProfile, surprise
from ledgerd.call_verification.fraud.detector_types import (
    SURPRISE_MIN,
    FraudFinding,
    LRUTable,
    ObservedCall,
    add_example,
)

COLD_CALLS: Final = "cold-calls"
CALLERS_MAX: Final = 200_000
WINDOW_MS: Final = 30 * MINUTE_MS
CALLS_MIN: Final = 40
ANSWERED_SHARE_MAX: Final = 0.5
ANSWERED_SHARE_MIN: Final = 0.1
"""At least this share counts as answered, so that a few ordinary calls do not hide a flood of unanswered ones."""
TALK_MS_MAX: Final = 30_000
CALLS_EXPECTED: Final = 1.0
"""Calls in ``WINDOW_MS`` that are expected even from a customer who calls for the first time."""


class CustomerCallStatistics(msgspec.Struct, gc=False):
    """Statistics of the calls of one customer."""

    usual: DecayingSum = msgspec.field(default_factory=DecayingSum)
    over: DecayingSum = msgspec.field(default_factory=DecayingSum)
    """Calls that have ended."""
    answered: DecayingSum = msgspec.field(default_factory=DecayingSum)
    talk: DecayingSum = msgspec.field(default_factory=DecayingSum)
    latest: tuple[str, ...] = ()


class RobocallDetector:
    """Detects customers that make unusually many calls, at least half of them unanswered and the others short."""

    def __init__(self, week: WeekProfile) -> None:
        self._week = week
        self.lines = LRUTable(CustomerCallStatistics, CALLERS_MAX)

    def on_call_ended(self, call: ObservedCall) -> Sequence[FraudFinding]:
        """Process a call that has ended; return a finding if it shows likely fraud.

        Calls without the caller's number are ignored.
        """
        if not call.caller:
            return ()
        now_ms = call.ended_ms
        line = self.lines[call.line]
        count = line.over.add(1, now_ms, WINDOW_MS)
        if call.answered_ms:
            line.answered.add(1, now_ms, WINDOW_MS)
            line.talk.add(call.talk_ms, now_ms, WINDOW_MS)
        expected = count
        if count >= CALLS_MIN:
            line.latest = add_example(line.latest, call.call_id)
            answered = line.answered.value_at(now_ms, WINDOW_MS)
            talk_ms = line.talk.value_at(now_ms, WINDOW_MS)
            are_short = talk_ms <= TALK_MS_MAX * max(answered, ANSWERED_SHARE_MIN * count)
            # To compute what is expected takes time.
            if are_short and answered <= ANSWERED_SHARE_MAX * count:
                expected = self._week.expected_sum(line.usual, now_ms, WINDOW_MS) + CALLS_EXPECTED
        line.usual.add(1, now_ms, BASELINE_MS)
        if count <= expected or surprise(count, expected) < SURPRISE_MIN:
            return ()
        what = "calls in half an hour, most of them unanswered or very short"
        return (
            FraudFinding(
                kind=COLD_CALLS,
                caller=call.caller,
                callees="",
                seen=round(count),
                usual=expected,
                what=what,
                calls=line.latest,
            ),
        )
