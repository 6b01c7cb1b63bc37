"""Finds a source that repeats another at any clock offset, from times, durations and partners alone. No I/O.

The longest calls of every few minutes are a source's *landmarks*. Three that another source has at one offset propose
it, and the calls between them decide.

Source: docs/operate/duplicates.md, "The review".
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from heapq import nlargest
from statistics import median_low
from typing import Final, NamedTuple

from ledgerd.carrier.duplicates.rules.chance import chance_of_at_least
from ledgerd.carrier.duplicates.rules.look_alikes import DURATION, RecordedCall, coincide
from ledgerd.carrier.duplicates.rules.overlap_evidence import WITNESSES_MIN, is_large_share, is_scheduled
from ledgerd.carrier.duplicates.rules.same_call import NEAR_MS, START_TOLERANCE_MS, are_equally_long
from ledgerd.carrier.routed_calls.fingerprint import layout_of

LANDMARKS_PER_SLOT: Final = 3
WINDOW_LANDMARKS: Final = 32
"""So many vote together. More would agree on an offset by chance too often."""
_WINDOW_STEP: Final = 24
_TESTED_CALLS: Final = 40
_MARGIN_CALLS: Final = 8
_CONTROLS_MS: Final = tuple(sign * step * 5 * START_TOLERANCE_MS for sign in (-1, 1) for step in range(1, 9))
"""Wrong offsets, which show how many calls agree by chance."""
CONTROL_REACH_MS: Final = max(_CONTROLS_MS) + NEAR_MS
_CHANCE_MAX: Final = 1e-6


class Proposal(NamedTuple):
    """An offset at which another source may have some calls."""

    shift_ms: int
    other: int
    """The writer that has the calls."""
    first_ms: int
    last_ms: int
    """With ``first_ms``, the span of the landmarks that propose it."""


class _Vote(NamedTuple):
    layout: int
    shift_ms: int
    writer: int
    setup_ms: int
    seconds: int


class Landmarks:
    """The landmarks of all writers."""

    def __init__(self) -> None:
        self._rings_s: dict[tuple[int, str, int], dict[int, dict[int, int]]] = {}
        """By side, partner and duration in seconds; then by writer; then by setup time."""

    def add(self, landmarks: Iterable[RecordedCall]) -> None:
        """Remember landmarks."""
        for cdr, partners in landmarks:
            for side, partner in enumerate(partners):
                if partner:
                    by_writer = self._rings_s.setdefault((side, partner, cdr.talk_ms // 1000), {})
                    by_writer.setdefault(cdr.writer, {})[cdr.setup_ms] = cdr.ring_s

    def propose(self, landmarks: Sequence[RecordedCall]) -> Iterator[Proposal]:
        """Yield the offsets at which other writers have several of one writer's landmarks, which are in order."""
        for first in range(0, max(len(landmarks) - WINDOW_LANDMARKS + _WINDOW_STEP, 1), _WINDOW_STEP):
            votes = sorted({vote for call in landmarks[first : first + WINDOW_LANDMARKS] for vote in self._votes(call)})
            at = 0
            while at + WITNESSES_MIN <= len(votes):
                limit = votes[at][0], votes[at][1] + 2 * START_TOLERANCE_MS
                if votes[at + WITNESSES_MIN - 1] < limit:
                    near = list(map(_Vote._make, votes[at : bisect_left(votes, limit, at)]))
                    if len({vote.seconds for vote in near}) >= WITNESSES_MIN:
                        setups_ms, shift_ms = [each.setup_ms for each in near], median_low(each[1] for each in near)
                        for writer in {vote.writer for vote in near}:
                            yield Proposal(shift_ms, writer, min(setups_ms), max(setups_ms))
                        at += len(near) - 1
                at += 1

    def _votes(self, call: RecordedCall) -> Iterator[tuple[int, ...]]:
        """Yield the fields of a ``_Vote`` for each landmark of another writer that is as long as a call."""
        cdr = call.cdr
        own, setup_ms, seconds = cdr.writer, cdr.setup_ms, cdr.talk_ms // 1000
        for side, partner in enumerate(call.partners):
            for talk_s in range(seconds - 1, seconds + 2):
                for writer, rings_s in self._rings_s.get((side, partner, talk_s), {}).items():
                    layout = layout_of(writer)
                    for other_ms, ring_s in rings_s.items() if writer != own else ():
                        if not (ring_s and cdr.ring_s):
                            # A CDR with one time may mean either.
                            yield layout, other_ms - setup_ms + 1000 * (ring_s - cdr.ring_s), writer, setup_ms, seconds
                        elif 1000 * abs(ring_s - cdr.ring_s) > START_TOLERANCE_MS:
                            continue
                        yield layout, other_ms - setup_ms, writer, setup_ms, seconds


def select_landmarks(calls: Iterable[RecordedCall]) -> list[RecordedCall]:
    """Return the landmarks among the calls of one writer, in the order of their setup."""
    by_slot = defaultdict[int, list[RecordedCall]](list)
    for call in calls:
        by_slot[call.cdr.number_slot].append(call)
    longest = (call for own in by_slot.values() for call in nlargest(LANDMARKS_PER_SLOT, own, key=_duration_of))
    return sorted(longest, key=_setup_of)


def select_tested(calls: Sequence[RecordedCall], proposal: Proposal) -> list[RecordedCall]:
    """Return the calls that decide a proposal, of some that are in the order of their setup."""
    first = bisect_left(calls, proposal.first_ms, key=_setup_of)
    after = bisect_right(calls, proposal.last_ms, key=_setup_of)
    return nlargest(_TESTED_CALLS, calls[max(first - _MARGIN_CALLS, 0) : after + _MARGIN_CALLS], key=_duration_of)


def shows_overlap(calls: Sequence[RecordedCall], rivals: Sequence[RecordedCall], shift_ms: int) -> bool:
    """Return whether too many calls have a rival at an offset for chance. The landmarks are no evidence."""
    by_seconds = defaultdict[int, list[RecordedCall]](list)
    for rival in rivals:
        by_seconds[rival.cdr.talk_ms // 1000].append(rival)
    durations, controls = set[int](), 0
    for call in calls:
        cdr, seconds = call.cdr.shifted(shift_ms), call.cdr.talk_ms // 1000
        alike = [
            rival.cdr
            for talk_s in range(seconds - 1, seconds + 2)
            for rival in by_seconds.get(talk_s, ())
            if abs(rival.cdr.setup_ms - cdr.setup_ms) <= CONTROL_REACH_MS and are_equally_long(cdr, rival.cdr)
            if call.shares_partner(rival)
        ]
        if any(coincide(cdr, other, DURATION) and not is_scheduled(cdr, other, shift_ms) for other in alike):
            durations.add(seconds)
        for wrong in map(cdr.shifted, _CONTROLS_MS if alike else ()):
            controls += any(coincide(wrong, other, DURATION) for other in alike)
    if not is_large_share(len(durations), len(calls)) or len(durations) <= WITNESSES_MIN:
        return False
    probability = (controls + 1) / (len(_CONTROLS_MS) * len(calls))
    return chance_of_at_least(len(durations) - WITNESSES_MIN, len(calls) - WITNESSES_MIN, probability) < _CHANCE_MAX


def _setup_of(call: RecordedCall) -> int:
    return call.cdr.setup_ms


def _duration_of(call: RecordedCall) -> int:
    return call.cdr.talk_ms
