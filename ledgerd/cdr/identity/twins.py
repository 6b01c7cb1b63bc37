"""Decides whether one source reports its calls twice, under different Call-IDs. No I/O.

Two CDRs of a source are *twins* if they are equally long, were in progress together, and differ in at most one of the
called number, the caller and the start. A few twins are real calls. But where real calls of one number coincide, most
of them differ in their duration, so these show how many twins chance explains.

Source: docs/operate/duplicates.md, "Two servers".
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from ledgerd.cdr.identity.fingerprint import Fingerprint
from ledgerd.cdr.identity.look_alikes import (
    CALLED,
    CALLER,
    EVERYTHING,
    Call,
    Counterpart,
    LookAlikes,
    Row,
    ring_alike,
    shared_sides,
)
from ledgerd.cdr.identity.overlap_evidence import WITNESSES_MIN
from ledgerd.cdr.identity.same_call import Verdict, are_equally_long, are_simultaneous, overlap

GROUP_MAX: Final = 4
"""Two servers may each write a CDR for both sides. More equal CDRs come from a dialler or a load test."""
ALL_PARTNERS: Final = ""
_NUMBERS: Final = CALLED | CALLER
_CALLS_PER_PAIR_MAX: Final = {EVERYTHING: 1, _NUMBERS: 100, CALLED: 25, CALLER: 25}
"""By likeness. Real calls that differ in one number are less rare: a forwarded call may pass twice."""
_BUSY_CALLS: Final = 12
_PAIRS_PER_SINGLE: Final = 3
_MANY_PAIRS: Final = 8
_PAIRS_MAX: Final = 400
_SURPLUS_SINGLES: Final = 20
_SURPLUS_MISSES: Final = 4

TallyName = tuple[str, int]
"""A partner or ALL_PARTNERS, and the likeness by which each call's twin is looked for."""


@dataclass(slots=True)
class PairTally:
    """Answered calls since the first pair of twins, by the hashes of their Call-IDs."""

    likeness: int
    pairs: dict[int, int] = field(default_factory=dict)
    """With their duration in seconds. Calls of a fixed length are one piece of evidence."""
    singles: set[int] = field(default_factory=set)
    misses: set[int] = field(default_factory=set)
    """The pairs of calls that have the likeness and were in progress together, but are no twins."""

    @property
    def shows_two_servers(self) -> bool:
        """Whether there are too many twins for real calls."""
        durations = len(set(self.pairs.values()))
        if self.likeness != EVERYTHING:
            return durations >= _MANY_PAIRS and len(self.misses) <= len(self.pairs) and not self.is_refuted
        # The calls of a conference end together, so among busy numbers only a majority is evidence.
        is_nearly_all = durations >= WITNESSES_MIN + _PAIRS_PER_SINGLE * len(self.singles)
        return is_nearly_all or (durations >= _MANY_PAIRS and len(self.singles) <= len(self.pairs))

    @property
    def is_promising(self) -> bool:
        """Whether further calls are likely to show two servers."""
        return len(set(self.pairs.values())) > max(len(self.misses), 1) and not self.is_refuted

    @property
    def is_refuted(self) -> bool:
        """Whether its twins are exceptions."""
        pairs = len(self.pairs)
        has_few = len(self.singles) > _CALLS_PER_PAIR_MAX[self.likeness] * pairs + _SURPLUS_SINGLES
        return has_few or len(self.misses) > pairs + _SURPLUS_MISSES or pairs > _PAIRS_MAX


def may_be_twins(cdr: Fingerprint, other: Fingerprint, likeness: int) -> bool:
    """Return whether two CDRs with some likeness have the times of twins, and different Call-IDs."""
    if not (are_equally_long(cdr, other) and ring_alike(cdr, other)):
        return False
    is_together = are_simultaneous(cdr, other) or (likeness == _NUMBERS and overlap(cdr, other))
    return is_together and cdr.call_id != other.call_id and cdr.is_attempt == other.is_attempt


def count_pairs(rows: Sequence[Row], calls: LookAlikes, tallies: dict[TallyName, PairTally]) -> None:
    """Add answered rows to the tallies. A pair opens a tally."""
    others = list[tuple[TallyName, int, int | None]]()
    for row, likeness in ((row, likeness) for row in rows for likeness in _CALLS_PER_PAIR_MAX):
        for side, calls_at_side in _companions(row, calls, likeness):
            other = calls_at_side[0].cdr if len(calls_at_side) == 1 else None
            pair = min(row.cdr.call_id, other.call_id) if other else None
            for name in ((row.partners[side], likeness), (ALL_PARTNERS, likeness)):
                if other and may_be_twins(row.cdr, other, likeness):
                    tally = tallies.setdefault(name, PairTally(likeness))
                    tally.pairs[min(row.cdr.call_id, other.call_id)] = min(row.cdr.talk_ms, other.talk_ms) // 1000
                    tally.singles.discard(other.call_id)
                else:
                    others.append((name, row.cdr.call_id, pair))
    for name, call_id, miss in others:
        if name in tallies:
            tallies[name].singles.add(call_id)
            tallies[name].misses.update(() if miss is None else (miss,))


def _companions(row: Row, calls: LookAlikes, likeness: int) -> Iterator[tuple[int, list[Call]]]:
    """Yield each side of a row with the calls that may be its twin there; none if its numbers are busy."""
    limit = GROUP_MAX if likeness == EVERYTHING else _BUSY_CALLS
    others = (call for call in calls.answered_like(row, likeness) if call.cdr.call_id != row.cdr.call_id)
    if len(alike := list(islice(others, limit))) == limit:
        if likeness == EVERYTHING:
            return
        alike = []
    elif likeness != EVERYTHING:
        # A redial follows its call, so it shows nothing about calls that coincide.
        alike = [call for call in alike if overlap(row.cdr, call.cdr)]
    for side, partner in enumerate(row.partners):
        if partner:
            yield side, [call for call in alike if (side, call.names[side]) in shared_sides(row, call)]


def pair_twins(
    rows: Sequence[Row], calls: LookAlikes, own: Mapping[int, Call]
) -> dict[int, tuple[Verdict, Counterpart]]:
    """Return, by position, the rows that follow a twin, one to one, each with what differs.

    calls: includes the rows. own: each row as one of these, by position.
    """
    unavailable: set[Hashable] = {own[row.position].names for row in rows}
    twins: dict[int, tuple[Verdict, Counterpart]] = {}
    for row in rows:
        for verdict, likeness, alike in _candidates(row, calls):
            free = [call for call in alike if call.names not in unavailable and calls.is_free(row, call)]
            if paired := calls.take([(row, [call for call in free if may_be_twins(row.cdr, call.cdr, likeness)])]):
                twins[row.position] = verdict, paired[row.position]
                break
        else:
            unavailable.discard(own[row.position].names)
    return twins


def _candidates(row: Row, calls: LookAlikes) -> Iterator[tuple[Verdict, int, Iterable[Call]]]:
    """Yield the calls that may be a row's twin, the most similar first. One that differs must have no rival."""
    yield Verdict.OTHER_CALL_ID, EVERYTHING, calls.coinciding(row, EVERYTHING)
    for likeness in (_NUMBERS, CALLED, CALLER):
        if row.cdr.is_answered:
            alike = [own[0] for _, own in _companions(row, calls, likeness) if len(own) == 1]
        else:
            alike = [] if likeness == _NUMBERS else _sole_unanswered(row, calls, likeness)
        yield Verdict.OTHER_TIME if likeness == _NUMBERS else Verdict.OTHER_NUMBER, likeness, alike


def _sole_unanswered(row: Row, calls: LookAlikes, likeness: int) -> list[Call]:
    """Return the unanswered call that has a row's start and one of its numbers, unless that number is busy."""
    if any(islice(calls.answered_like(row, likeness), GROUP_MAX, None)):
        return []
    alike = [call for call in calls.coinciding(row, likeness) if call.cdr.call_id != row.cdr.call_id]
    return alike if len(alike) == 1 else []
