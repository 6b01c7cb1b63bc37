"""Detects international revenue share fraud (IRSF): somebody calls expensive numbers abroad through a customer's PBX.

Such calls go to few numbers in a country that the customer does not usually call, several at once or for hours.
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.call_verification.fraud.baseline import BASELINE_MS, DecayingSum, WeekProfile, surprise
from ledgerd.call_verification.fraud.countries import number_block_of
from ledgerd.call_verification.fraud.detector_types import (
    SURPRISE_MIN,
    FraudFinding,
    LRUTable,
    ObservedCall,
    add_example,
)

DEAR_NUMBERS: Final = "dear-numbers"
LONG_CALLS: Final = "long-calls"
PAIRS_MAX: Final = 100_000
"""Pairs of a customer and a country; they take some 50 MB."""
OPEN_MIN: Final = 2
"""Least number of calls to one country at the same time that can be fraud: families and offices seldom have two."""
ANSWERED_MIN: Final = 3
SAME_BLOCK_SHARE: Final = 0.5
"""How many more calls must go to one block of numbers than to all others, as a share of the calls to the country.

Fraudsters have few blocks of numbers, but a company that looks for customers calls everybody.
"""
TALK_MS_MIN: Final = 5 * HOUR_MS
"""Least talk time to one country in a day that raises an alarm: more than families talk."""
CALLS_EXPECTED: Final = 0.02
"""Calls in an hour that are expected even to a new country: a customer calls one every few weeks."""


class CustomerCountryCallStatistics(msgspec.Struct, gc=False):
    """Statistics of the calls of one customer to one country."""

    usual: DecayingSum = msgspec.field(default_factory=DecayingSum)
    usual_talk: DecayingSum = msgspec.field(default_factory=DecayingSum)
    answered: DecayingSum = msgspec.field(default_factory=DecayingSum)
    talk: DecayingSum = msgspec.field(default_factory=DecayingSum)
    open: int = 0
    block: str = ""
    """The block of numbers to which most calls go, if there is one."""
    votes: DecayingSum = msgspec.field(default_factory=DecayingSum)
    """Calls to this block minus those to others."""
    latest: tuple[str, ...] = ()


class IrsfDetector:
    """Detects customers with unusually many or long calls to one block of numbers in a foreign country.

    Calls without the caller's number are ignored.
    """

    def __init__(self, week: WeekProfile) -> None:
        self._week = week
        self.pairs = LRUTable(CustomerCountryCallStatistics, PAIRS_MAX)

    def on_call_answered(self, call: ObservedCall) -> Sequence[FraudFinding]:
        """Process a call that was answered; return a finding if it shows likely fraud."""
        if not call.is_abroad or not call.caller:
            return ()
        now_ms = call.answered_ms
        pair = self.pairs[f"{call.line}>{call.country}"]
        pair.open += 1
        pair.latest = add_example(pair.latest, call.call_id)
        count = pair.answered.add(1, now_ms, HOUR_MS)
        self._update_main_block(pair, number_block_of(call.callee), now_ms)
        are_many = pair.open >= OPEN_MIN and count >= ANSWERED_MIN - 0.5
        # To compute what is expected takes time, here and below.
        expected = self._week.expected_sum(pair.usual, now_ms, HOUR_MS) + CALLS_EXPECTED if are_many else count
        pair.usual.add(1, now_ms, BASELINE_MS)
        is_one_block = are_many and pair.votes.value_at(now_ms, HOUR_MS) >= SAME_BLOCK_SHARE * count - 1
        if not is_one_block or surprise(count, expected) < SURPRISE_MIN:
            return ()
        what = "answered calls in an hour, several at once"
        return (
            FraudFinding(
                kind=DEAR_NUMBERS,
                caller=call.caller,
                callees=pair.block,
                seen=round(count),
                usual=expected,
                what=what,
                calls=pair.latest,
            ),
        )

    def on_call_ended(self, call: ObservedCall) -> Sequence[FraudFinding]:
        """Process a call that has ended; return a finding if it shows likely fraud."""
        if not call.is_abroad or not call.caller or not call.answered_ms:
            return ()
        now_ms = call.ended_ms
        pair = self.pairs[f"{call.line}>{call.country}"]
        pair.open = max(0, pair.open - 1)
        talk_ms = pair.talk.add(call.talk_ms, now_ms, DAY_MS)
        expected_ms = self._week.expected_sum(pair.usual_talk, now_ms, DAY_MS) if talk_ms >= TALK_MS_MIN else talk_ms
        pair.usual_talk.add(call.talk_ms, now_ms, BASELINE_MS)
        if talk_ms < TALK_MS_MIN + 4 * expected_ms or pair.votes.value_at(now_ms, HOUR_MS) <= 0:
            return ()
        hours = round(talk_ms / HOUR_MS)
        usual = expected_ms / HOUR_MS
        return (
            FraudFinding(
                kind=LONG_CALLS,
                caller=call.caller,
                callees=pair.block,
                seen=hours,
                usual=usual,
                what="hours of talk time in a day",
                calls=pair.latest,
            ),
        )

    @staticmethod
    def _update_main_block(pair: CustomerCountryCallStatistics, block: str, now_ms: int) -> None:
        """Find the block to which more than half of the calls go, by the Boyer-Moore majority vote."""
        votes = pair.votes.value_at(now_ms, HOUR_MS)
        if block == pair.block or votes < 1:
            pair.block = block
            pair.votes.add(1, now_ms, HOUR_MS)
        else:
            pair.votes.add(-1, now_ms, HOUR_MS)
