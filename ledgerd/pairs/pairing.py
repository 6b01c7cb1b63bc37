"""Pairs our records with one partner's records of the same calls, without I/O.

The rules are those by which ``rating.call_matching`` compares two files, and a test holds both to the same result. That
module needs about a hundred SQL statements however few the calls are, which is too slow for each block and partner.

Source: docs/settle/partners.md, "Follow the calls".
"""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterator, Sequence
from itertools import product
from typing import Final, Protocol

from ledger.util.time_units import HOUR_MS
from ledgerd.pairs import tolerances
from ledgerd.pairs.clock_fit import (
    ANSWER_TIME,
    CALL_ID_PAIRS,
    CERTAIN_PAIRS,
    RARE_CALLS_MAX,
    SPREAD_MS_MIN,
    START_TIME,
    TALK_MS_MIN,
    TALK_STEP_MS,
    ClockOffset,
    fit_clock_offset,
    fit_remaining_offset,
)

SAMPLE_PAIRS: Final = 180
"""Number of pairs from which the clock offset is measured, unless a step has very many."""
SAMPLE_SHARE: Final = 16
"""In a large step, which may span hours, one of this many pairs is used."""
OFFSET_LIFETIME_MS: Final = 10_000
"""A well-founded clock offset is used for this long before it is measured again."""
UNRESOLVED_MAX: Final = 40
"""Number of records that are compared again with each step, because only their times keep them from being paired."""
UNRESOLVED_MS: Final = HOUR_MS
"""They are compared again until the calls of a step are this much later."""


class Leg(Protocol):
    """What pairing reads of one carrier's record. A key is a hash from its link, or None if it has none.

    Attributes:
        id: unique among the records of both carriers.
        final_ms: when the record became final.
        number: equal in our records of calls to the same number.
        minutes: each ``number_key`` that the partner's record of our call may have.
    """

    id: int
    is_ours: bool
    start_ms: int
    answer_ms: int | None
    talk_ms: int
    call_key: int | None
    number_key: int | None
    announced_key: int | None
    final_ms: int
    number: int | None
    minutes: Sequence[int]


type LegPair[L] = tuple[L, L]
"""Our record and the partner's."""
type _Group[L] = tuple[list[L], list[L]]
"""Our records and the partner's that have a key in common."""
type _Fits = Callable[[Leg, Leg, int], bool]
"""Returns whether two records can be of one call, given how much later the partner's is."""


class PartnerClock:
    """What is remembered between steps about one partner's clock. Losing it only makes the next measurement coarser.

    Attributes:
        recent: the latest pairs.
        offset: the last measurement, if it is still good.
        unresolved: open records whose called number the other carrier also has: their start by id.
    """

    def __init__(self) -> None:
        self.recent: list[LegPair[Leg]] = []
        self.offset: ClockOffset | None = None
        self.measured_ms = 0
        self.unresolved: dict[int, int] = {}


class Pairing[L: Leg]:
    """One step for one partner: first ``pair_by_call``, then ``pair_by_number`` for the records that are left.

    Attributes:
        pairs: the result.
        paired: the ids of the records in ``pairs``.
    """

    def __init__(self, clock: PartnerClock, legs: list[L], time_ms: int) -> None:
        """legs: the new records, and the open ones that share a Call-ID or an announcement with one of them."""
        self._clock = clock
        self._legs = legs
        self._time_ms = time_ms
        self._offset: ClockOffset | None = None
        self._shift = 0
        """1 or -1: use the offset of the next or the previous stretch of time."""
        self.pairs: list[LegPair[L]] = []
        self.paired: set[int] = set()

    def pair_by_call(self) -> None:
        """Pair records with the same Call-ID or announcement."""
        # Records that name the same announcement are of one call, even if a carrier in between changed the Call-ID.
        announced = {
            leg.announced_key: leg.call_key or leg.announced_key
            for leg in self._legs
            if leg.is_ours and leg.announced_key is not None
        }
        groups = _group(self._legs, [announced.get(leg.announced_key or 0, leg.call_key) for leg in self._legs])
        self._add([(ours[0], theirs[0]) for ours, theirs in groups if len(ours) == len(theirs) == 1])
        if ambiguous := [group for group in groups if len(group[0]) + len(group[1]) > 2]:
            self._offset = self._measure_offset(self._by_number())
            ambiguous = self._pair_best(ambiguous, _is_one_of_forwarded_calls, self._offset.spread_ms)
            self._pair_best(ambiguous, lambda *_: True, self._offset.spread_ms)

    def pair_by_number(self, more: Sequence[L], keep_ms: int) -> None:
        """Pair the remaining records by called number and time.

        more: further open records that may fit. keep_ms: for how long pairs are used to measure the clock offset.
        """
        self._legs += more
        if groups := self._by_number():
            self._offset = self._measure_offset(groups)
            groups = self._pair_by_time(self._pair_bursts(groups))
        clock = self._clock
        latest_ms = max(leg.start_ms for leg in self._legs)
        left = [
            (leg.id, leg.start_ms)
            for ours, theirs in sorted(groups, key=lambda group: group[1][-1].id)
            for leg in ours + theirs
            if leg.start_ms > latest_ms - UNRESOLVED_MS
        ]
        clock.unresolved = dict(left[-UNRESOLVED_MAX:])
        recent: list[LegPair[Leg]] = [*clock.recent, *self.pairs[-SAMPLE_PAIRS:]]
        clock.recent = [
            (a, b) for a, b in recent[-SAMPLE_PAIRS:] if min(a.final_ms, b.final_ms) >= self._time_ms - keep_ms
        ]

    def _add(self, pairs: Sequence[LegPair[L]]) -> None:
        pairs = [pair for pair in pairs if abs(pair[0].start_ms - pair[1].start_ms) <= tolerances.SHIFT_MS_MAX]
        self.pairs += pairs
        self.paired.update([leg.id for pair in pairs for leg in pair])

    def _by_number(self) -> list[_Group[L]]:
        """Return the unpaired records by called number. The partner's have only a hash of number and minute."""
        legs = [leg for leg in self._legs if leg.id not in self.paired]
        wanted = {leg.number_key for leg in legs if not leg.is_ours}
        numbers: dict[int | None, int | None] = {
            token: leg.number for leg in legs for token in leg.minutes if token in wanted
        }
        return _group(legs, [leg.number if leg.is_ours else numbers.get(leg.number_key) for leg in legs])

    def _unpaired(self, groups: Sequence[_Group[L]]) -> list[_Group[L]]:
        paired = self.paired
        left = (
            ([leg for leg in ours if leg.id not in paired], [leg for leg in theirs if leg.id not in paired])
            for ours, theirs in groups
        )
        return [(ours, theirs) for ours, theirs in left if ours and theirs]

    # -- the clocks ----------------------------------------------------------------------------------------------------

    def _measure_offset(self, groups: Sequence[_Group[L]]) -> ClockOffset:
        """Return the clock offset, from the latest pairs and from the calls to rarely called numbers."""
        clock = self._clock
        likely = [*self.pairs, *_calls_to_rare_numbers(groups, 1)]
        is_recent = 0 <= self._time_ms - clock.measured_ms < OFFSET_LIFETIME_MS
        if clock.offset is not None and is_recent and len(likely) < SAMPLE_PAIRS * SAMPLE_SHARE:
            return clock.offset
        if len(likely) + len(clock.recent) < CALL_ID_PAIRS:
            likely = [*self.pairs, *_calls_to_rare_numbers(groups, RARE_CALLS_MAX), *_calls_of_equal_length(groups)]
        step = min(max(len(likely) // SAMPLE_PAIRS, 1), SAMPLE_SHARE)
        sample: list[LegPair[Leg]] = [*clock.recent, *likely[::step]]
        sample = sample[-max(SAMPLE_PAIRS, len(likely) // step) :]
        offset = fit_clock_offset(_offsets(sample, START_TIME), START_TIME)
        # A platform may report the answer as the start: take the time on which both carriers agree best.
        if offset.fit.near_ms >= SPREAD_MS_MIN:
            by_answer = fit_clock_offset(_offsets(sample, ANSWER_TIME), ANSWER_TIME)
            offset = min(offset, by_answer, key=lambda each: each.rank)
        clock.offset = offset if offset.pairs >= CERTAIN_PAIRS else None
        clock.measured_ms = self._time_ms
        return offset

    @property
    def _clocks(self) -> ClockOffset:
        assert self._offset is not None
        return self._offset

    def _moment(self, leg: L) -> int:
        """Return the time of a call by our clock."""
        time_ms = _recorded(leg, self._clocks.moment)
        if leg.is_ours:
            return time_ms
        fit = self._clocks.fit
        return time_ms - fit.offset_at(time_ms + self._shift * fit.stretch_ms)

    # -- choosing among several calls ----------------------------------------------------------------------------------

    def _pair_by_time(self, groups: list[_Group[L]]) -> list[_Group[L]]:
        """Pair calls to the same number that began at about the same time; return the groups that are left."""
        near_ms = self._clocks.near_ms
        far_ms = self._clocks.far_ms
        spread_ms = self._clocks.spread_ms

        def is_alike(ours: Leg, theirs: Leg, later_ms: int) -> bool:
            return abs(later_ms) <= far_ms and _is_equal_except_time(ours, theirs, later_ms)

        def is_answered_by_one(ours: Leg, theirs: Leg, later_ms: int) -> bool:
            tolerance_ms = max(near_ms, tolerances.UNANSWERED_TOLERANCE_MS)
            never_rang = {ours.answer_ms, theirs.answer_ms} in ({None, ours.start_ms}, {None, theirs.start_ms})
            return never_rang and abs(later_ms) <= tolerance_ms

        for _ in range(tolerances.CLOCK_OFFSETS_MAX):
            for self._shift in (0, 1, -1) if self._clocks.has_jumps else (0,):  # noqa: B020 - read by _moment
                groups = self._pair_best(groups, lambda _a, _b, later_ms: abs(later_ms) <= near_ms, spread_ms)
            self._shift = 0
            groups = self._pair_best(groups, is_alike, spread_ms)
            # If a clock was set, the calls on one side of the change need an offset of their own.
            likely = [*_calls_to_rare_numbers(groups, RARE_CALLS_MAX), *_calls_of_equal_length(groups)]
            rest = fit_remaining_offset(_offsets(likely, self._clocks.moment), self._clocks)
            if rest is None:
                break
            self._offset = rest
            self._clock.offset = None
        return self._pair_best(groups, is_answered_by_one, tolerances.RINGING_MS_MAX)

    def _pair_best(self, groups: Sequence[_Group[L]], fits: _Fits, spread_ms: int) -> list[_Group[L]]:
        """Pair the records that fit, the most similar first; return the groups that are left."""
        pairs = list[tuple[L, L]]()
        others = list[_Group[L]]()
        for group in groups:
            ours, theirs = group
            if len(ours) == len(theirs) == 1:
                if fits(ours[0], theirs[0], self._moment(theirs[0]) - self._moment(ours[0])):
                    pairs.append((ours[0], theirs[0]))
                    continue
            else:
                taken = set[int]()
                scored = [
                    (_mismatch(a, b, later_ms, spread_ms), a.id, b.id, a, b)
                    for a, b, later_ms in self._neighbours(group)
                    if fits(a, b, later_ms)
                ]
                for _, our_id, their_id, a, b in sorted(scored):
                    if our_id not in taken and their_id not in taken:
                        taken.update((our_id, their_id))
                        pairs.append((a, b))
            others.append(group)
        self._add(pairs)
        return self._unpaired(others)

    def _neighbours(self, group: _Group[L]) -> Iterator[tuple[L, L, int]]:
        """Yield each of our records with the partner's that are nearest in time, and how much later those are."""
        theirs = sorted((self._moment(leg), leg.id, leg) for leg in group[1])
        reach = (
            tolerances.SIMULTANEOUS_CALLS_MAX
            if len(theirs) <= tolerances.SIMULTANEOUS_CALLS_MAX
            else tolerances.BUSY_CALLS
        )
        for ours in group[0]:
            moment = self._moment(ours)
            at = bisect_left(theirs, (moment,))
            for other, _, leg in theirs[max(at - reach, 0) : at + reach]:
                yield ours, leg, other - moment

    def _pair_bursts(self, groups: Sequence[_Group[L]]) -> list[_Group[L]]:
        """Pair in order the calls to numbers that have many at once, as a dialler makes them; return the rest."""
        near_ms = self._clocks.near_ms
        rest = list[_Group[L]]()
        steps: list[tuple[Callable[[Leg], Hashable], int]] = [
            (
                lambda leg: (_rounded_talk(leg), None if (rang := _rang(leg)) is None else rang // 1000),
                tolerances.BUSY_CALLS,
            ),
            (_rounded_talk, tolerances.BUSY_CALLS),
            (lambda _: None, tolerances.SIMULTANEOUS_CALLS_MAX),
        ]
        for group in groups:
            ours = group[0]
            if len(ours) <= tolerances.BUSY_CALLS or (
                max(Counter(self._moment(leg) // near_ms for leg in ours).values()) <= tolerances.BUSY_CALLS
            ):
                rest.append(group)
                continue
            left = [group]
            # Two calls that a border between slots separates are in the same slot once the borders are moved.
            for (same, calls_min), shift_ms in product(steps, (0, near_ms // 2)):
                for side_by_side in left:
                    self._pair_in_order(side_by_side, same, calls_min, shift_ms)
                left = self._unpaired(left)
            rest += left
        return rest

    def _pair_in_order(self, group: _Group[L], same: Callable[[Leg], Hashable], calls_min: int, shift_ms: int) -> None:
        """Pair the calls that agree in ``same``, in slots of time in which a carrier has more than ``calls_min``."""
        legs = sorted(group[0] + group[1], key=lambda leg: (leg.talk_ms, self._moment(leg), leg.id))
        slots = [(self._moment(leg) + shift_ms) // self._clocks.near_ms for leg in legs]
        counts = Counter((slot, leg.is_ours) for slot, leg in zip(slots, legs, strict=True))
        busy = {slot for (slot, _), count in counts.items() if count > calls_min}
        lots = [(slot, same(leg)) if slot in busy else None for slot, leg in zip(slots, legs, strict=True)]
        self._add([pair for ours, theirs in _group(legs, lots) for pair in zip(ours, theirs, strict=False)])


def _group[L: Leg](legs: Sequence[L], keys: Sequence[Hashable]) -> list[_Group[L]]:
    """Return the records by key, for the keys that both carriers have. None is no key."""
    sides = defaultdict[Hashable, list[L]](list), defaultdict[Hashable, list[L]](list)
    for leg, key in zip(legs, keys, strict=True):
        sides[leg.is_ours][key].append(leg)
    theirs, ours = sides
    return [(found, theirs[key]) for key, found in ours.items() if key is not None and key in theirs]


def _calls_to_rare_numbers[L: Leg](groups: Sequence[_Group[L]], calls_max: int) -> list[LegPair[L]]:
    return [(a, b) for ours, theirs in groups if len(ours) <= calls_max >= len(theirs) for a in ours for b in theirs]


def _calls_of_equal_length[L: Leg](groups: Sequence[_Group[L]]) -> list[LegPair[L]]:
    """Return likely pairs among the calls to frequently called numbers."""
    likely = []
    for ours, theirs in groups:
        if max(len(ours), len(theirs)) > RARE_CALLS_MAX:
            legs = [leg for leg in ours + theirs if leg.talk_ms > TALK_MS_MIN]
            lengths = [(leg.talk_ms // TALK_STEP_MS, (_rang(leg) or 0) // TALK_STEP_MS) for leg in legs]
            likely += _calls_to_rare_numbers(_group(legs, lengths), RARE_CALLS_MAX)
    return likely


def _offsets(pairs: Sequence[LegPair[Leg]], moment: str) -> list[tuple[int, int]]:
    """Return the partner's time of each call, and how much later it is than ours."""
    return [(time_ms := _recorded(theirs, moment), time_ms - _recorded(ours, moment)) for ours, theirs in pairs]


def _recorded(leg: Leg, moment: str) -> int:
    return leg.start_ms if moment == START_TIME or leg.answer_ms is None else leg.answer_ms


def _rang(leg: Leg) -> int | None:
    return None if leg.answer_ms is None else leg.answer_ms - leg.start_ms


def _rounded_talk(leg: Leg) -> int:
    return (leg.talk_ms + 500) // 1000


def _is_one_of_forwarded_calls(ours: Leg, theirs: Leg, _later_ms: int) -> bool:
    """Return whether two records with a Call-ID are answered and have the same number. Forwarding keeps the Call-ID."""
    return ours.answer_ms is not None and theirs.answer_ms is not None and theirs.number_key in ours.minutes


def _is_equal_except_time(ours: Leg, theirs: Leg, later_ms: int) -> bool:
    our_rang = _rang(ours)
    their_rang = _rang(theirs)
    if (our_rang is None) != (their_rang is None) or abs(ours.talk_ms - theirs.talk_ms) > tolerances.DUPLICATE_MS:
        return False
    if our_rang is None or their_rang is None:
        return ours.talk_ms > 0 or abs(later_ms) <= tolerances.UNANSWERED_TOLERANCE_MS
    return abs(our_rang - their_rang) <= tolerances.RINGING_TOLERANCE_MS


def _mismatch(ours: Leg, theirs: Leg, later_ms: int, spread_ms: int) -> tuple[int, bool]:
    """Return a value that is larger the more two records differ."""
    score = min(abs(later_ms) * tolerances.TIME_SCORE // spread_ms, tolerances.TIME_SCORE_MAX)
    our_rang = _rang(ours)
    their_rang = _rang(theirs)
    if (our_rang is None) != (their_rang is None):
        score += tolerances.TALK_SCORE_MAX
    else:
        score += min(abs(ours.talk_ms - theirs.talk_ms) * 2, tolerances.TALK_SCORE_MAX)
    if our_rang is None or their_rang is None:
        score += tolerances.RINGING_SCORE_MAX
    else:
        score += min(abs(our_rang - their_rang) * 2, tolerances.RINGING_SCORE_MAX)
    return score, theirs.number_key not in ours.minutes
