"""Fits the offset between the clocks of two carriers to likely pairs of their records.

For each part of the day, the offset is used on which most pairs agree. This covers a constant offset, a drifting clock,
another time zone and the end of summer time.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import combinations, pairwise
from operator import add
from statistics import median
from typing import Final, NamedTuple

START_TIME: Final = "start_ms"
ANSWER_TIME: Final = "coalesce(answer_ms, start_ms)"
"""SQL of the times by which calls can be compared. Some files have only the time of the answer."""

RARE_CALLS_MAX: Final = 3
"""A number with at most this many calls in a file is rarely called."""
CALL_ID_PAIRS: Final = 20
"""With this many pairs of equal Call-ID, no other pairs are needed."""
TALK_STEP_MS: Final = 2_000
"""Talk times are compared in steps of this length."""
TALK_MS_MIN: Final = 10_000
"""Shorter calls are too similar to recognise one of them by its talk time."""
CONSTANT_RANGE_MS: Final = 200
"""An offset that varies by no more than this counts as constant."""
NEAR_MS_MIN: Final = 2_000
"""Smallest tolerance for the time of a call (``near_ms``): times in whole seconds differ by up to a second even if the
clocks agree.
"""
CERTAIN_PAIRS: Final = 100
SPREAD_MS_MIN: Final = 1_000
"""Least usual difference between the times of a call (``spread_ms``) if at least CERTAIN_PAIRS pairs agree on the
offset.
"""
UNCERTAIN_SPREAD_MS: Final = 5_000
"""Least usual difference between the times of a call (``spread_ms``) if fewer pairs agree."""
FAR_MS_MIN: Final = 30_000
"""Smallest tolerance for the time of two calls that agree in everything else (``far_ms``)."""
REMAINING_PAIRS_MIN: Final = 5
"""Fewer unmatched calls than this do not show that a clock was changed."""
NEAR_MS_MAX: Final = 120_000
"""Largest tolerance for the time of a call (``near_ms``), also used if the clocks could not be compared."""


@dataclass(frozen=True, slots=True)
class ClockOffset:
    """The offset between the clocks of two carriers; it is positive if the other carrier's clock is ahead of ours."""

    moment: str
    """Which time of the calls was compared, as SQL: START_TIME or ANSWER_TIME."""
    fit: OffsetCurve
    near_ms: int
    """Tolerance for the time of a call in both files, after the correction."""
    far_ms: int
    """Tolerance if the two calls agree in everything else."""
    spread_ms: int
    """Largest usual difference between the times of a call, after the correction."""
    pairs: int
    """Number of pairs of calls that agree on the offset; 0: the clocks could not be compared."""

    @property
    def median_ms(self) -> int:
        """Return the median of the offset over the time of all calls, in milliseconds."""
        return round(median(self._sample_offsets()))

    @property
    def range_ms(self) -> tuple[int, int]:
        """Return the smallest and the largest offset over the time of all calls, in milliseconds."""
        found = self._sample_offsets()
        return min(found), max(found)

    def _sample_offsets(self) -> list[int]:
        fit = self.fit
        return [fit.offset_at(fit.begin_ms + place * fit.stretch_ms // 2) for place in range(2 * len(fit.ahead_ms) + 1)]

    @property
    def rank(self) -> tuple[bool, int, int, bool]:
        """Return a value that is smaller the better the two carriers' times agree with this offset."""
        return self.pairs == 0, self.spread_ms, self.fit.near_ms // 1000, self.moment != START_TIME

    @property
    def has_jumps(self) -> bool:
        """Return whether the offset jumped, as at the end of summer time."""
        return any(abs(after - before) > JUMP_MS for before, after in pairwise(self.fit.ahead_ms))

    def to_our_clock_sql(self, time: str, shift: int = 0) -> str:
        """Return the SQL that converts a time of the other carrier to our clock.

        shift: 1 or -1 uses the offset of the next or the previous part of the day, for calls around a clock change.
        """
        fit = self.fit
        ahead = fit.ahead_ms
        since = f"({time} - ({fit.begin_ms}))"
        drift = f" - {since} * ({fit.drift}) // {BILLION}" if fit.drift else ""
        if max(ahead) - min(ahead) <= CONSTANT_RANGE_MS:
            return f"({time} - ({round(median(ahead))}){drift})"
        steps = [
            after - before if abs(after - before) <= JUMP_MS else 0 for before, after in pairwise((*ahead, ahead[-1]))
        ]
        last = fit.stretch_ms * (len(ahead) - 1)
        from_middle = f"least(greatest({since} - {fit.stretch_ms // 2}, 0), {last})"
        place = f"{from_middle} // {fit.stretch_ms} + 1"
        if shift:
            return f"({time} - {list(ahead)}[least(greatest({place} + {shift}, 1), {len(ahead)})]{drift})"
        within = f"{from_middle} % {fit.stretch_ms}"
        return f"({time} - ({list(ahead)}[{place}] + {steps}[{place}] * ({within}) // {fit.stretch_ms}){drift})"


def fit_remaining_offset(pairs: Sequence[Pair], clocks: ClockOffset) -> ClockOffset | None:
    """Return the offset on which likely pairs of unmatched calls agree; None if too few do."""
    fit = fit_offset_curve(pairs) if len(pairs) >= REMAINING_PAIRS_MIN else None
    if fit is None or fit.near_ms > 2 * clocks.spread_ms or fit.agreed < max(REMAINING_PAIRS_MIN, len(pairs) // 4):
        return None
    return replace(clocks, fit=fit, pairs=fit.agreed)


def fit_clock_offset(pairs: Sequence[Pair], moment: str) -> ClockOffset:
    """Return the clock offset of some pairs of calls. moment: their time, START_TIME or ANSWER_TIME."""
    if not pairs:
        return ClockOffset(moment, OffsetCurve(0, 1, (0,), 0), NEAR_MS_MAX, NEAR_MS_MAX, NEAR_MS_MAX, 0)
    fit = fit_offset_curve(pairs)
    least_ms = SPREAD_MS_MIN if fit.agreed >= CERTAIN_PAIRS else UNCERTAIN_SPREAD_MS
    spread_ms = min(max(fit.near_ms, least_ms), NEAR_MS_MAX)
    near_ms = max(spread_ms, NEAR_MS_MIN)
    return ClockOffset(moment, fit, near_ms, max(near_ms, FAR_MS_MIN), spread_ms, fit.agreed)


PAIRS_MAX: Final = 10_000
"""Number of pairs to which the offset is fitted; more would not change the result."""
STRETCH_PAIRS: Final = 60
"""Number of pairs in a stretch, which is a part of the time that has an offset of its own."""
STRETCHES_MAX: Final = 96
BIN_MS: Final = 15_000
"""Offsets are counted in steps of this length to find the most frequent one."""
JUMP_MS: Final = 20_000
"""If the offset changes by more than this from one stretch to the next, the clock was set."""
MAJORITY_SHARE: Final = 0.2
"""Share of a stretch's pairs that must agree on an offset; otherwise the offset of a neighbouring stretch is used."""
MAJORITY_FACTOR: Final = 4
"""A smaller share is enough if it is this many times larger than that of any other offset."""
MAJORITY_PAIRS: Final = 3
"""Least number of pairs in a stretch that must agree on an offset."""
REFINEMENT_ROUNDS: Final = 3
"""Number of times that the offsets are corrected by the remaining errors."""
SPREAD_MEDIANS: Final = 6
"""Pairs whose error is more than this many times the median error are not the same call."""

DRIFT_MAX: Final = 90
"""A clock gains or loses at most one part in 90: a quarter of an hour per day."""
DRIFT_SAMPLE: Final = 64
"""Number of pairs from which the drift is estimated."""
DRIFT_TOLERANCE_MS: Final = 2_000
"""Pairs that are at most this far from a line are on it."""
STEADY_SHARE: Final = 0.9
"""If this share of the pairs has the same offset, there is no drift to look for."""
BILLION: Final = 10**9

Pair = tuple[int, int]
"""For a call that both carriers recorded: its time by the other clock, and how much that differs from our time."""


class OffsetCurve(NamedTuple):
    """The offset between two clocks over time, which is divided into stretches of equal length."""

    begin_ms: int
    """Time of the other clock at which the first stretch begins."""
    stretch_ms: int
    """Length of each stretch."""
    ahead_ms: tuple[int, ...]
    """The offset in the middle of each stretch, without the drift."""
    drift: int
    """Billionths by which the other clock runs faster."""
    near_ms: int = 0
    """Largest usual difference between the times of a call, after the correction."""
    agreed: int = 0
    """Number of pairs that agree with the curve."""

    def offset_at(self, time_ms: int) -> int:
        """Return the offset at a time of the other clock."""
        begin_ms, stretch_ms, ahead_ms, drift, _, _ = self
        since = time_ms - begin_ms
        drifted = since * drift // BILLION if drift else 0
        place, within = divmod(since - stretch_ms // 2, stretch_ms)
        if place < 0 or place + 1 >= len(ahead_ms):
            return ahead_ms[0 if place < 0 else -1] + drifted
        step = ahead_ms[place + 1] - ahead_ms[place]
        return ahead_ms[place] + drifted + (step * within // stretch_ms if -JUMP_MS <= step <= JUMP_MS else 0)


def fit_offset_curve(pairs: Sequence[Pair]) -> OffsetCurve:
    """Return the curve of the clock offset over time that fits most pairs. ``pairs`` must not be empty."""
    pairs = sorted(pairs)[:: -(-len(pairs) // PAIRS_MAX)]
    begin_ms = pairs[0][0]
    end_ms = pairs[-1][0] + 1
    count = max(1, min(STRETCHES_MAX, len(pairs) // STRETCH_PAIRS))
    fit = OffsetCurve(begin_ms, -(-(end_ms - begin_ms) // count), (0,) * count, _estimate_drift(pairs))
    stretches = _errors_by_stretch(fit, pairs)
    usual = _majority_offset([one for stretch in stretches for one in stretch], MAJORITY_PAIRS - 1)
    fit = fit._replace(
        ahead_ms=_fill_gaps([_majority_offset(stretch, MAJORITY_PAIRS) for stretch in stretches], usual or 0)
    )
    near_ms = 2 * BIN_MS
    stretches = _errors_by_stretch(fit, pairs)
    for _ in range(REFINEMENT_ROUNDS):
        near = [[one for one in stretch if abs(one) <= near_ms] for stretch in stretches]
        better = [round(median(one)) if len(one) >= MAJORITY_PAIRS else 0 for one in near]
        if any(better):
            fit = fit._replace(ahead_ms=tuple(map(add, fit.ahead_ms, better, strict=True)))
            stretches = _errors_by_stretch(fit, pairs)
        off = [abs(one) for stretch in stretches for one in stretch if abs(one) <= near_ms]
        # Each round leaves out the pairs with large errors, which are mostly different calls.
        near_ms = min(near_ms, round(SPREAD_MEDIANS * median(off)) + 1) if off else 0
        fit = fit._replace(near_ms=near_ms, agreed=sum(one <= near_ms for one in off))
    return fit


def _errors_by_stretch(fit: OffsetCurve, pairs: Sequence[Pair]) -> list[list[int]]:
    """Return, for each stretch of time, how much the offset of each pair of calls differs from the curve."""
    stretches: list[list[int]] = [[] for _ in fit.ahead_ms]
    begin_ms = fit.begin_ms
    stretch_ms = fit.stretch_ms
    offset_at = fit.offset_at
    for time_ms, ahead_ms in pairs:
        stretches[(time_ms - begin_ms) // stretch_ms].append(ahead_ms - offset_at(time_ms))
    return stretches


def _estimate_drift(pairs: Sequence[Pair]) -> int:
    """Return how many billionths faster the other carrier's clock runs; 0 if too few pairs show the same drift."""
    sample = pairs[:: -(-len(pairs) // DRIFT_SAMPLE)]
    usual_ms = median(ahead_ms for _, ahead_ms in sample)
    if sum(abs(ahead_ms - usual_ms) <= DRIFT_TOLERANCE_MS / 2 for _, ahead_ms in sample) >= STEADY_SHARE * len(sample):
        return 0
    long_ms = (sample[-1][0] - sample[0][0]) // 3
    best = 0
    most = max(Counter(ahead_ms // (2 * DRIFT_TOLERANCE_MS) for _, ahead_ms in sample).values())
    most = max(most, len(sample) // 4, MAJORITY_PAIRS)
    for (time_ms, ahead_ms), (later_ms, ahead_later_ms) in combinations(sample, 2):
        far_ms = later_ms - time_ms
        more_ms = ahead_later_ms - ahead_ms
        if far_ms <= long_ms or abs(more_ms) > far_ms // DRIFT_MAX:
            continue
        near = sum(
            abs(other - ahead_ms - more_ms * (other_ms - time_ms) // far_ms) <= DRIFT_TOLERANCE_MS
            for other_ms, other in sample
        )
        if near > most:
            best = more_ms * BILLION // far_ms
            most = near
    return best


def _majority_offset(differences: Sequence[int], pairs_min: int) -> int | None:
    """Return the offset on which most pairs agree; None if these are fewer than ``pairs_min``, or too small a share."""
    if not differences:
        return None
    bins = Counter(difference // BIN_MS for difference in differences)
    # Count each bin with the next one, because the offset may lie on the border between them.
    counts = {place: (bins[place] + bins[place + 1], bins[place]) for place in list(bins)}
    best = max(counts, key=lambda place: counts[place])
    near = [difference for difference in differences if best - 1 <= difference // BIN_MS < best + 3]
    middle = round(median(near))
    count = sum(abs(difference - middle) <= 2 * BIN_MS for difference in near)
    others = max((counts[place][0] for place in counts if not best - 2 <= place <= best + 2), default=0)
    enough = min(MAJORITY_SHARE * len(differences), MAJORITY_FACTOR * others)
    return middle if count >= max(enough, min(pairs_min, len(differences))) else None


def _fill_gaps(offsets: Sequence[int | None], usual: int) -> tuple[int, ...]:
    """Return the offsets of all stretches of time; a missing one becomes that of the nearest stretch with an offset.

    usual: the offset of all stretches if none of them has one.
    """
    known = [(place, ahead_ms) for place, ahead_ms in enumerate(offsets) if ahead_ms is not None]
    if not known:
        return (usual,) * len(offsets)
    return tuple(min(known, key=lambda one, place=place: abs(one[0] - place))[1] for place in range(len(offsets)))  # type: ignore[misc]
