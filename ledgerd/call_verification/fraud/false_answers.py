"""Detects false answer supervision (FAS): a carrier on the way answers all calls to a country itself and bills them."""

from collections.abc import Sequence
from typing import Final

import msgspec

from ledger.util.time_units import DAY_MS
from ledgerd.call_verification.fraud.baseline import BASELINE_MS, DecayingSum, surprise_of_share
from ledgerd.call_verification.fraud.detector_types import (
    SURPRISE_MIN,
    FraudFinding,
    LRUTable,
    ObservedCall,
    add_example,
)

FALSE_ANSWERS: Final = "false-answers"
COUNTRIES_MAX: Final = 2_000
KNOWN_CALLS_MIN: Final = 30
"""Least number of calls in the baseline of a country: with fewer, it is unknown what is usual."""
QUICK_ANSWER_MS: Final = 2_500
"""A call that is answered within this time counts as answered at once: people take longer, but some machines do not."""


class Share(msgspec.Struct, gc=False):
    """The share of calls with a certain property, usually and today."""

    usual: DecayingSum = msgspec.field(default_factory=DecayingSum)
    today: DecayingSum = msgspec.field(default_factory=DecayingSum)

    def add_call(self, hit: bool, known: float, count: float, now_ms: int) -> float:
        """Count a call; return how unlikely it is that today's share is above the usual one only by chance.

        The result is that of ``surprise_of_share``. hit: whether the call has the property. known, count: the number of
        all calls in the baseline, and today.
        """
        usual = (self.usual.add(hit, now_ms, BASELINE_MS) - hit + 1) / (known + 2)
        hits = self.today.add(hit, now_ms, DAY_MS)
        return surprise_of_share(hits, count, usual) if hits > usual * count else 0.0


class CountryCallStatistics(msgspec.Struct, gc=False):
    """Statistics of the calls to one country.

    known, today: number of calls in the baseline and within a day. answered, at_once: shares of calls that were
    answered, and that were answered within ``QUICK_ANSWER_MS``. latest: Call-IDs of examples.
    """

    known: DecayingSum = msgspec.field(default_factory=DecayingSum)
    today: DecayingSum = msgspec.field(default_factory=DecayingSum)
    answered: Share = msgspec.field(default_factory=Share)
    at_once: Share = msgspec.field(default_factory=Share)
    latest: tuple[str, ...] = ()


class FalseAnswerDetector:
    """Detects foreign countries to which an unusually large share of the calls is answered, or answered at once."""

    def __init__(self) -> None:
        self.countries = LRUTable(CountryCallStatistics, COUNTRIES_MAX)

    def on_call_ended(self, call: ObservedCall) -> Sequence[FraudFinding]:
        """Process a call that has ended; return a finding if it shows likely fraud."""
        if not call.is_abroad:
            return ()
        now_ms = call.ended_ms
        country = self.countries[call.country]
        count = country.today.add(1, now_ms, DAY_MS)
        known = country.known.add(1, now_ms, BASELINE_MS) - 1
        country.latest = add_example(country.latest, call.call_id)
        is_quick = 0 < call.answered_ms < call.begun_ms + QUICK_ANSWER_MS
        shares = (
            (country.answered, call.answered_ms > 0, "answered"),
            (country.at_once, is_quick, "answered immediately"),
        )
        found = []
        for share, hit, how in shares:
            if share.add_call(hit, known, count, now_ms) >= SURPRISE_MIN and known >= KNOWN_CALLS_MIN:
                hits = share.today.value_at(now_ms, DAY_MS)
                usual = share.usual.value_at(now_ms, BASELINE_MS) / (known + 1) * count
                what = f"of {round(count)} calls in a day {how}"
                found.append(
                    FraudFinding(
                        kind=FALSE_ANSWERS,
                        caller="",
                        callees=call.country,
                        seen=round(hits),
                        usual=usual,
                        what=what,
                        calls=country.latest,
                    )
                )
        return found
