"""Decides which single legs of opposite directions are of one call. No I/O.

Two legs of a call end together, or begin together if one has its duration in billed increments. The clocks of their
sources may differ, but then by the same amount for other calls. One call's legs may differ in a number or in length,
but so do two lost legs that merely resemble each other. Unless their platform says that they are of one call, other
calls must therefore show each of their differences. If it says that they are of different calls, it must say so of
other pairs too, as when a call passes two switches.

Source: docs/operate/trunks.md, "Calls with only one side".
"""

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from math import sqrt
from operator import attrgetter
from typing import Final, NamedTuple

from ledgerd.carrier.mediation.duplicates.same_call import (
    EXPORT_DURATION_TOLERANCE_MS,
    INCREMENTS_MS,
    NEAR_MS,
    SHIFT_MS_MAX,
    START_TOLERANCE_MS,
    ZONE_STEP_MS,
)
from ledgerd.cdr.platforms.leg_direction import INCOMING

UNKNOWN: Final = 0
"""In place of the hash of a number."""
DURATION_TOLERANCE_S: Final = EXPORT_DURATION_TOLERANCE_MS // 1000
WITNESSES_MIN: Final = 2
"""How many calls must show a clock's offset, or a difference between two legs."""
_SAMPLED_LEGS: Final = 64
_SURROUNDINGS_MS: Final = 60_000
"""The votes within this time of an offset show how many it gets by chance."""
_DEVIATIONS: Final = 8
"""By how many standard deviations its votes must exceed those."""
_OFFSETS_MAX: Final = 16
_WIDER_TOLERANCE_MS: Final = 3 * START_TOLERANCE_MS
"""If two simultaneous calls have swapped legs, the remaining ones are further apart than either call's."""
_WIDER_DURATION_TOLERANCE_S: Final = 3 * DURATION_TOLERANCE_S
_DURATION_STEPS_S: Final = (0, -DURATION_TOLERANCE_S, DURATION_TOLERANCE_S)


class SingleLeg(NamedTuple):
    """An answered CDR that describes one side of its call."""

    end_ms: int
    direction: str
    setup_ms: int
    seconds: int
    partner: str = ""
    """Empty unless it needs another CDR."""
    called: int = UNKNOWN
    """One byte of a keyed hash of the number's last digits."""
    caller: int = UNKNOWN
    bridge: int = UNKNOWN
    """A short keyed hash of what the platform calls both legs together."""
    row: int = 0
    """Tells stored legs apart."""


class _Pair(NamedTuple):
    incoming: SingleLeg
    outgoing: SingleLeg

    def differences(self, *, begin_together: bool) -> list[str]:
        """Return what the legs disagree in. An unknown number agrees with any."""
        first, second = self
        has_other_called = first.called != second.called and UNKNOWN not in {first.called, second.called}
        has_other_caller = first.caller != second.caller and UNKNOWN not in {first.caller, second.caller}
        differs = {
            "called": has_other_called,
            "caller": has_other_caller,
            "both numbers": has_other_called and has_other_caller,
            "end" if begin_together else "start": abs(first.seconds - second.seconds) > _WIDER_DURATION_TOLERANCE_S,
        }
        return [name for name in differs if differs[name]]

    @property
    def has_two_bridges(self) -> bool:
        """Whether the platform connected each leg to a different one."""
        return len({leg.bridge for leg in self} - {UNKNOWN}) > 1

    @property
    def has_one_bridge(self) -> bool:
        """Whether the platform connected the legs to each other."""
        return UNKNOWN != self.incoming.bridge == self.outgoing.bridge

    @property
    def differs_by_increment(self) -> bool:
        """Whether the duration of one leg is that of the other, as it is billed."""
        shorter_ms, longer_ms = sorted(1000 * leg.seconds for leg in self)
        return any(longer_ms % step_ms == 0 and longer_ms - shorter_ms <= step_ms for step_ms in INCREMENTS_MS)

    @property
    def overlaps(self) -> bool:
        """Whether both legs were in progress at one moment, unlike a call and its redial."""
        return max(leg.setup_ms for leg in self) < min(leg.end_ms for leg in self)

    @property
    def differs_by_zone(self) -> bool:
        """Whether the legs end together if one was read in a wrong time zone."""
        offset_ms = self.outgoing.end_ms - self.incoming.end_ms
        return (offset_ms + START_TOLERANCE_MS) % ZONE_STEP_MS <= 2 * START_TOLERANCE_MS


class _Vote(NamedTuple):
    offset_ms: int
    row: int
    """That of the incoming leg."""


_Value = Callable[[SingleLeg], int]
_Group = Callable[[SingleLeg], Hashable]
_END: Final[_Value] = attrgetter("end_ms")
_SETUP: Final[_Value] = attrgetter("setup_ms")
_SECONDS: Final[_Value] = attrgetter("seconds")
_CALLED: Final[_Group] = attrgetter("called")
_CALLER: Final[_Group] = attrgetter("caller")
_BRIDGE: Final[_Group] = attrgetter("bridge")
_PARTIES: Final[_Group] = attrgetter("called", "caller")


def find_unpaired(legs: Sequence[SingleLeg], usual: set[str]) -> list[SingleLeg]:
    """Return the legs that have no counterpart.

    legs: with distinct rows, in the order of their ends.
    usual: the differences that other legs have shown. Those that these legs show are added.
    """
    pool = _Pool(legs, usual)
    offsets_ms = [0]
    if any(leg.bridge for leg in legs):
        pool.take(pair for pair in pool.match(_END, NEAR_MS, _BRIDGE) if pair.incoming.bridge)
    while len(offsets_ms) <= _OFFSETS_MAX and (offset_ms := pool.find_offset()) is not None:
        offsets_ms.append(offset_ms)
        if not pool.pair_equally_long(offset_ms):
            break
    has_wrong_clock = any(abs(offset_ms) > START_TOLERANCE_MS for offset_ms in offsets_ms)
    for group in (_PARTIES, _CALLED, _CALLER):
        for value, offset_ms in pool.rank_alignments(offsets_ms, group):
            pool.take_if_witnessed(pool.match(value, START_TOLERANCE_MS, group, offset_ms), value)
    apart = [pair for pair in pool.match(_END, NEAR_MS, _PARTIES) if pair.incoming.called and pair.overlaps]
    pool.take(apart, has_unknown_offset=not has_wrong_clock)
    if has_wrong_clock:
        # A leg may have been paired on arrival with that of another call, at any distance.
        pool.take(pool.match(_SECONDS, DURATION_TOLERANCE_S, _CALLED))
    else:
        equally_long = pool.match(_SECONDS, DURATION_TOLERANCE_S, _PARTIES)
        apart = [pair for pair in equally_long if pair.incoming.called and pair.differs_by_zone]
        pool.take(apart, has_unknown_offset=True)
    for value, offset_ms in pool.rank_alignments(offsets_ms, _together):
        pool.take_if_witnessed(pool.match(value, _WIDER_TOLERANCE_MS, _together, offset_ms), value)
    usual.update(pool.usual_differences())
    return sorted([*pool.incoming, *pool.outgoing, *(leg for pair in pool.find_unwitnessed() for leg in pair)])


class _Pool:
    """The legs that are still unpaired."""

    def __init__(self, legs: Sequence[SingleLeg], usual: Iterable[str]) -> None:
        self.incoming = [leg for leg in legs if leg.direction == INCOMING]
        self.outgoing = [leg for leg in legs if leg.direction != INCOMING]
        self._witnesses = Counter(dict.fromkeys(usual, WITNESSES_MIN))
        self._unconfirmed: list[tuple[_Pair, list[str]]] = []
        """The pairs that differ, and that no platform has connected, each with its differences."""

    def find_offset(self) -> int | None:
        """Return by how much most outgoing legs end later than equally long incoming ones; None without witnesses."""
        offsets_ms = (_find_peak(self._vote(group)) for group in (_CALLED, _together))
        return next((offset_ms for offset_ms in offsets_ms if offset_ms is not None), None)

    def _vote(self, group: _Group) -> list[_Vote]:
        ends_ms = defaultdict[Hashable, list[int]](list)
        for leg in self.outgoing:
            ends_ms[group(leg), leg.seconds].append(leg.end_ms)
        return sorted(
            _Vote(end_ms - leg.end_ms, leg.row)
            for leg in self.incoming[:: len(self.incoming) // _SAMPLED_LEGS + 1]
            for step_s in _DURATION_STEPS_S
            for end_ms in ends_ms.get((group(leg), leg.seconds + step_s), ())
            if abs(end_ms - leg.end_ms) <= SHIFT_MS_MAX
        )

    def pair_equally_long(self, offset_ms: int) -> bool:
        """Pair the legs that differ by an offset, those with one called number first; return whether there were any."""
        before = len(self.incoming)
        for group in (_CALLED, _together):
            for step_s in _DURATION_STEPS_S:
                self.take(self.match(_END, START_TOLERANCE_MS, _with_duration(group, step_s), offset_ms))
        return len(self.incoming) < before

    def rank_alignments(self, offsets_ms: Iterable[int], group: _Group) -> list[tuple[_Value, int]]:
        """Return each time of a leg with each offset, by how many pairs they give. Wrong ones give a few by chance."""
        # An announcement lengthens one leg at its start, and an increment at its end.
        alignments = [(value, offset_ms) for offset_ms in dict.fromkeys(offsets_ms) for value in (_END, _SETUP)]
        return sorted(alignments, key=lambda each: -len(self.match(each[0], START_TOLERANCE_MS, group, each[1])))

    def match(self, value: _Value, tolerance: int, group: _Group, offset: int = 0) -> list[_Pair]:
        """Return as many pairs as possible within each group, whose values differ by about an offset."""
        if not (self.incoming and self.outgoing):
            return []
        groups = defaultdict[Hashable, tuple[list[SingleLeg], list[SingleLeg]]](lambda: ([], []))
        for side, legs in enumerate((self.incoming, self.outgoing)):
            for leg in sorted(legs, key=value):
                groups[group(leg)][side].append(leg)
        return [pair for own in groups.values() for pair in _match_sorted(*own, value, tolerance, offset)]

    def take(self, pairs: Iterable[_Pair], value: _Value = _END, *, has_unknown_offset: bool = False) -> None:
        """Remove the legs of some pairs.

        value: the time in which they agree. has_unknown_offset: it may differ, although no clock is known to be wrong.
        """
        rows = set[int]()
        for pair in pairs:
            rows.update((pair.incoming.row, pair.outgoing.row))
            names = pair.differences(begin_together=value is _SETUP) + ["bridge"] * pair.has_two_bridges
            if has_unknown_offset and abs(value(pair.incoming) - value(pair.outgoing)) > _WIDER_TOLERANCE_MS:
                names.append("clock")
            self._witnesses.update(names)
            is_rounded = names == ["end"] and pair.differs_by_increment
            if names and not (is_rounded or pair.has_one_bridge):
                self._unconfirmed.append((pair, names))
        self.incoming = [leg for leg in self.incoming if leg.row not in rows]
        self.outgoing = [leg for leg in self.outgoing if leg.row not in rows]

    def take_if_witnessed(self, pairs: Sequence[_Pair], value: _Value) -> None:
        """Like ``take``, but leave a pair with several differences, unless other pairs have each of them."""
        differences = {pair: pair.differences(begin_together=value is _SETUP) for pair in pairs}
        witnesses = self._witnesses + Counter(name for names in differences.values() for name in names)
        usual = {name for name, count in witnesses.items() if count >= WITNESSES_MIN}
        self.take((pair for pair, names in differences.items() if len(names) == 1 or usual.issuperset(names)), value)

    def usual_differences(self) -> set[str]:
        """Return the differences that enough of the pairs so far have."""
        return {name for name, count in self._witnesses.items() if count >= WITNESSES_MIN}

    def find_unwitnessed(self) -> list[_Pair]:
        """Return the pairs that were taken, but differ in a way that no other pair does."""
        usual = self.usual_differences()
        return [pair for pair, names in self._unconfirmed if not usual.issuperset(names)]


def _find_peak(votes: Sequence[_Vote]) -> int | None:
    """Return the offset with the most witnesses, among those that chance does not explain. votes: in order."""
    offsets_ms = [vote.offset_ms for vote in votes]
    best_ms = None
    needed = WITNESSES_MIN
    for first, offset_ms in enumerate(offsets_ms):
        end = bisect_right(offsets_ms, offset_ms + START_TOLERANCE_MS, lo=first)
        if end - first < needed:
            continue
        low, high = (bisect_left(offsets_ms, offset_ms + sign * _SURROUNDINGS_MS) for sign in (-1, 1))
        by_chance = (high - low - (end - first)) * START_TOLERANCE_MS / (2 * _SURROUNDINGS_MS)
        witnesses = len({vote.row for vote in votes[first:end]})
        if witnesses >= max(needed, WITNESSES_MIN + by_chance + _DEVIATIONS * sqrt(by_chance)):
            best_ms = offsets_ms[(first + end) // 2]
            needed = witnesses + 1
    return best_ms


def _together(_leg: SingleLeg) -> None:
    """Put all legs in one group."""


def _with_duration(group: _Group, step_s: int) -> _Group:
    return lambda leg: (group(leg), leg.seconds + step_s * (leg.direction == INCOMING))


def _match_sorted(
    incoming: Sequence[SingleLeg], outgoing: Sequence[SingleLeg], value: _Value, tolerance: int, offset: int
) -> Iterator[_Pair]:
    index = 0
    for leg in incoming:
        wanted = value(leg) + offset
        index = bisect_left(outgoing, wanted - tolerance, lo=index, key=value)
        if index < len(outgoing) and value(outgoing[index]) <= wanted + tolerance:
            yield _Pair(leg, outgoing[index])
            index += 1
