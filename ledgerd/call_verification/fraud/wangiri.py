"""Detects Wangiri fraud: many customers call back an expensive number abroad that rang them for a moment."""

from collections.abc import Sequence
from typing import Final

import msgspec

from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.call_verification.fraud.baseline import BASELINE_MS, DecayingSum, WeekProfile, surprise
from ledgerd.call_verification.fraud.countries import number_block_of
from ledgerd.call_verification.fraud.detector_types import (
    SURPRISE_MIN,
    FraudFinding,
    LRUTable,
    ObservedCall,
    add_example,
)

CALL_BACKS: Final = "call-backs"
BLOCKS_MAX: Final = 50_000
CALLERS_MIN: Final = 8
CALLERS_MAX: Final = 200
"""Maximum number of customers that are counted for a block of called numbers; any others are ignored."""
CALLS_MIN: Final = 5
TALK_MS_MAX: Final = 5 * MINUTE_MS
"""Longest mean duration of calls that can be fraud. Conferences, which also have many callers, last longer."""
CALLERS_EXPECTED: Final = 0.05
"""Callers in a day that are expected even for a block that nobody has called before."""


class NumberBlockCallStatistics(msgspec.Struct, gc=False):
    """Statistics of the calls to a block of a thousand numbers within a day."""

    began_ms: int = 0
    callers: set[str] = msgspec.field(default_factory=set)
    usual: DecayingSum = msgspec.field(default_factory=DecayingSum)
    """Number of callers in the baseline, each counted once a day."""
    over: int = 0
    """Calls that have ended."""
    talk_ms: int = 0
    latest: tuple[str, ...] = ()


class WangiriDetector:
    """Detects blocks of a thousand numbers abroad that unusually many customers call, and only briefly."""

    def __init__(self, week: WeekProfile) -> None:
        self._week = week
        self.blocks = LRUTable(NumberBlockCallStatistics, BLOCKS_MAX)

    def on_call_ended(self, call: ObservedCall) -> Sequence[FraudFinding]:
        """Process a call that has ended; return a finding if it shows likely fraud."""
        if not call.is_abroad or not call.answered_ms:
            return ()
        now_ms = call.ended_ms
        block = self.blocks[number_block_of(call.callee)]
        if now_ms - block.began_ms >= DAY_MS:
            block.began_ms = now_ms
            block.over = 0
            block.talk_ms = 0
            block.callers.clear()
        block.over += 1
        block.talk_ms += call.talk_ms
        block.latest = add_example(block.latest, call.call_id)
        if call.line in block.callers or len(block.callers) >= CALLERS_MAX:
            return ()
        block.callers.add(call.line)
        count = len(block.callers)
        are_many = count >= CALLERS_MIN and block.over >= CALLS_MIN and block.talk_ms <= TALK_MS_MAX * block.over
        # To compute what is expected takes time.
        expected = self._week.expected_sum(block.usual, now_ms, DAY_MS) + CALLERS_EXPECTED if are_many else count
        block.usual.add(1, now_ms, BASELINE_MS)
        if surprise(count, expected) < SURPRISE_MIN:
            return ()
        what = "customers called in a day"
        return (
            FraudFinding(
                kind=CALL_BACKS,
                caller="",
                callees=number_block_of(call.callee),
                seen=count,
                usual=expected,
                what=what,
                calls=block.latest,
            ),
        )
