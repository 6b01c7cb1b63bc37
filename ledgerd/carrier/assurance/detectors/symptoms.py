"""The ways in which the outcomes of a route's calls can change, and how to tell a change from chance."""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from ledgerd.call_verification.fraud.baseline import surprise_of_share
from ledgerd.call_verification.fraud.false_answers import FALSE_ANSWERS
from ledgerd.carrier.assurance.detectors.history_sums import OUTCOMES

ASR_DROP: Final = "asr-drop"
VARIATION: Final = 0.9
"""A level must be significantly below this, because the true shares vary from hour to hour."""
SHARE_MIN: Final = 0.02
"""No outcome is assumed to be rarer than this."""


class Tally(NamedTuple):
    """Some attempts, those with an outcome, and how many of them would usually have it."""

    attempts: float = 0
    actual: float = 0
    expected: float = 0

    @classmethod
    def of(cls, parts: Iterable[Tally]) -> Tally:
        """Return a sum."""
        return cls(*map(sum, zip(*parts, strict=True)))


class Symptom(NamedTuple):
    """An outcome that becomes rarer or more common. Its *level* is 1 as usual, and falls towards 0 as it worsens."""

    kind: str
    outcome: str
    """One of ``OUTCOMES``."""
    is_falling: bool
    level_max: float
    phrase: str
    """Completes "12 % of the attempts ..."."""
    is_inverse: bool = False
    """Whether it counts the attempts without the outcome."""

    def tally(self, attempts: float, counts: Sequence[float], shares: Sequence[float]) -> Tally:
        """Return the tally of some attempts, from the counts and the usual shares of all ``OUTCOMES``."""
        count = counts[_INDEX[self.outcome]]
        share = shares[_INDEX[self.outcome]]
        if self.is_inverse:
            count = attempts - count
            share = 1 - share
        return Tally(attempts, count, attempts * min(max(share, SHARE_MIN), 1 - SHARE_MIN))

    def level(self, tally: Tally) -> float:
        """Return the level; 1 without attempts."""
        if not tally.attempts:
            return 1
        return tally.actual / tally.expected if self.is_falling else tally.expected / max(tally.actual, SHARE_MIN)

    def excess(self, tally: Tally) -> float:
        """Return how many more attempts than usual went wrong."""
        return tally.expected - tally.actual if self.is_falling else tally.actual - tally.expected

    def surprise_below(self, tally: Tally, level: float = VARIATION) -> float:
        """Return the evidence that the true level is below another, as ``surprise_of_share`` does."""
        return self._surprise(tally, level, of_more=not self.is_falling)

    def surprise_above(self, tally: Tally, level: float) -> float:
        """Return the evidence that the true level is above another."""
        return self._surprise(tally, level, of_more=self.is_falling)

    def _surprise(self, tally: Tally, level: float, *, of_more: bool) -> float:
        if not tally.attempts:
            return 0
        share = tally.expected / tally.attempts * (level if self.is_falling else 1 / level)
        share = min(max(share, SHARE_MIN), 1 - SHARE_MIN)
        if of_more:
            return surprise_of_share(tally.actual, tally.attempts, share)
        return surprise_of_share(tally.attempts - tally.actual, tally.attempts, 1 - share)


_INDEX: Final = {name: index for index, name in enumerate(OUTCOMES)}
FEWER_ANSWERS: Final = Symptom(ASR_DROP, "answered", is_falling=True, level_max=0.6, phrase="were answered")
FEWER_FAILURES: Final = Symptom(
    FALSE_ANSWERS, "answered", is_falling=True, level_max=0.3, phrase="were not answered", is_inverse=True
)
SYMPTOMS: Final = (
    FEWER_ANSWERS,
    Symptom(FALSE_ANSWERS, "instant", is_falling=False, level_max=0.25, phrase="were answered within 3 seconds"),
    Symptom(
        FALSE_ANSWERS, "brief", is_falling=False, level_max=0.4, phrase="were answered and ended within 15 seconds"
    ),
    Symptom(
        FALSE_ANSWERS, "short", is_falling=False, level_max=0.5, phrase="were answered and ended within 45 seconds"
    ),
    FEWER_FAILURES,
)
