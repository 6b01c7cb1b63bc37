"""Finds a source whose long calls follow another's at a constant offset, in billed increments or with ringing. No I/O.

Neither the numbers nor the exact durations have to agree, because the gaps between calls survive all of that.

Source: docs/operate/duplicates.md, "Sources that run in parallel".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Sequence
from functools import cache
from heapq import nlargest
from itertools import chain
from statistics import median_low
from typing import Final, NamedTuple

from ledgerd.carrier.duplicates.rules.clock_shifts import SHIFT_MS_MAX, round_shift
from ledgerd.carrier.duplicates.rules.look_alikes import Partners, RecordedCall, share_partner
from ledgerd.carrier.duplicates.rules.parallel_calls import UNNAMED_WRITERS
from ledgerd.carrier.duplicates.rules.same_call import INCREMENTS_MS, NEAR_MS, START_TOLERANCE_MS
from ledgerd.carrier.routed_calls.fingerprint import layout_of

LONG_CALLS_PER_SPAN: Final = 32
COMPARED_CALLS: Final = 48
_STEP_CALLS: Final = 36
_TOGETHER_MS: Final = 4 * START_TOLERANCE_MS
ECHOES_MIN: Final = 6
UNEQUAL_MIN: Final = 3
"""So many must differ in duration. Equal ones are left to the searches that can tell them from scheduled calls."""
LEAD_MIN: Final = 2
"""The best offset must have more than this many times the calls of any other. That excludes chance, and timetables."""


class LongCall(NamedTuple):
    """One of the longest calls that a layout has in about an hour."""

    writer: int
    setup_ms: int
    ring_s: int
    talk_ms: int
    partners: Partners


class Echo(NamedTuple):
    """A call that may repeat one of a lower writer."""

    shift_ms: int
    """By how much it is later."""
    copy: LongCall
    original: LongCall


def select_long_calls(calls: Iterable[RecordedCall]) -> list[LongCall]:
    """Return the longest calls of each layout."""
    by_layout = defaultdict[int, list[RecordedCall]](list)
    for call in calls:
        if (writer := call.cdr.writer) not in UNNAMED_WRITERS:
            by_layout[layout_of(writer)].append(call)
    return [
        LongCall(cdr.writer, cdr.setup_ms, cdr.ring_s, cdr.talk_ms, partners)
        for own in by_layout.values()
        for cdr, partners in nlargest(LONG_CALLS_PER_SPAN, own, key=lambda call: call.cdr.talk_ms)
    ]


def find_echoes(calls: Sequence[LongCall], new: Container[LongCall]) -> Iterator[Echo]:
    """Yield the copies that some new calls and their neighbours show. calls: all within a day of these."""
    by_layout = defaultdict[int, list[LongCall]](list)
    for call in sorted(calls, key=lambda call: call.setup_ms):
        by_layout[layout_of(call.writer)].append(call)
    indexes = list(map(_Durations, by_layout.values()))
    for own in by_layout.values():
        for first in range(0, max(len(own) - COMPARED_CALLS + _STEP_CALLS, 1), _STEP_CALLS):
            compared = own[first : first + COMPARED_CALLS]
            if any(call in new for call in compared):
                for others in indexes:
                    yield from _at_outstanding_offset((call, other) for call in compared for other in others.like(call))


class _Durations:
    """Finds calls that are as long as another, apart from a billing increment or the ringing."""

    def __init__(self, calls: Iterable[LongCall]) -> None:
        self._by_seconds = defaultdict[tuple[Partners, int], list[LongCall]](list)
        self._by_longer_seconds = defaultdict[tuple[Partners, int], list[LongCall]](list)
        for call in calls:
            self._by_seconds[call.partners, _seconds_of(call)].append(call)
            for seconds in _longer_seconds(call):
                self._by_longer_seconds[call.partners, seconds].append(call)
        self._partners = {partners for partners, _ in self._by_seconds}
        self._sharing = cache(lambda own: [partners for partners in self._partners if share_partner(own, partners)])

    def like(self, call: LongCall) -> Iterator[LongCall]:
        """Yield the calls of other writers that a call may repeat, or that may repeat it."""
        for partners in self._sharing(call.partners):
            shorter = self._by_longer_seconds.get((partners, _seconds_of(call)), ())
            longer = (self._by_seconds.get((partners, seconds), ()) for seconds in _longer_seconds(call))
            others = (other for other in chain(shorter, *longer) if other.writer != call.writer)
            yield from (other for other in others if _may_ring_alike(call, other))


def _seconds_of(call: LongCall) -> int:
    return -(-call.talk_ms // 1000)


def _may_ring_alike(call: LongCall, other: LongCall) -> bool:
    """A CDR with only one time has no ringing."""
    return not (call.ring_s and other.ring_s) or abs(call.ring_s - other.ring_s) <= 1


def _longer_seconds(call: LongCall) -> set[int]:
    """Return what a copy may last, unless it is shorter."""
    seconds = _seconds_of(call)
    billed = (-(-call.talk_ms // step_ms) * step_ms // 1000 for step_ms in INCREMENTS_MS)
    with_ringing = range(seconds + call.ring_s - 1, seconds + call.ring_s + 2)
    return {seconds, seconds + 1, *(longer for longer in chain(billed, with_ringing) if longer > seconds)}


def _at_outstanding_offset(pairs: Iterable[tuple[LongCall, LongCall]]) -> list[Echo]:
    """Return the pairs at the offset that stands out, if one does."""
    by_step = defaultdict[int, dict[int, tuple[int, LongCall, LongCall]]](dict)
    for pair in pairs:
        original, copy = pair if pair[0].writer < pair[1].writer else pair[::-1]
        if abs(shift_ms := copy.setup_ms - original.setup_ms) <= SHIFT_MS_MAX:
            # A CDR with one time may mean either. Calls that begin together, as in a conference, count once.
            for each_ms in (shift_ms, shift_ms + 1000 * (copy.ring_s - original.ring_s)):
                by_step[each_ms // START_TOLERANCE_MS][copy.setup_ms // _TOGETHER_MS] = each_ms, copy, original
    windows = {step: by_step.get(step - 1, {}) | own | by_step.get(step + 1, {}) for step, own in by_step.items()}
    best = max(windows, key=lambda step: (len(windows[step]), len(by_step[step])), default=None)
    if best is None or len(windows[best]) < ECHOES_MIN:
        return []
    unequal = sum(abs(_seconds_of(copy) - _seconds_of(original)) > 1 for _, copy, original in windows[best].values())
    if unequal < UNEQUAL_MIN:
        return []
    rivals = (window for step, window in windows.items() if abs(step - best) * START_TOLERANCE_MS > NEAR_MS)
    if len(windows[best]) <= LEAD_MIN * max(map(len, rivals), default=0):
        return []
    shift_ms = round_shift(median_low(each_ms for each_ms, _, _ in windows[best].values()), START_TOLERANCE_MS)
    return [Echo(shift_ms, copy, original) for _, copy, original in windows[best].values()]
