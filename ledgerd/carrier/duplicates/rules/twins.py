"""Pairs the CDRs of a source that reports its calls twice, under different Call-IDs. No I/O.

Two CDRs of a source are *twins* if they were in progress together, and differ in at most one of the called number, the
caller, the start, and the way in which the duration is rounded.

Source: docs/operate/duplicates.md, "Two servers".
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Final

from ledgerd.carrier.duplicates.rules.look_alikes import (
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
from ledgerd.carrier.duplicates.rules.same_call import (
    Verdict,
    are_equally_long,
    are_simultaneous,
    may_be_same_duration,
    overlap,
)
from ledgerd.carrier.routed_calls.fingerprint import NUMBER_SLOT_BITS, Fingerprint

GROUP_MAX: Final = 4
"""Two servers may each write a CDR for both sides. More equal CDRs come from a dialler or a load test."""
NUMBERS: Final = CALLED | CALLER
BUSY_CALLS: Final = 12
"""A number with so many calls within minutes does not point to one of them."""


def may_be_twins(cdr: Fingerprint, other: Fingerprint, likeness: int) -> bool:
    """Return whether two CDRs with some likeness have the times of twins, and different Call-IDs."""
    may_be_billed = likeness == NUMBERS and are_simultaneous(cdr, other) and may_be_same_duration(cdr, other)
    if not ((may_be_billed or are_equally_long(cdr, other)) and ring_alike(cdr, other)):
        return False
    is_together = are_simultaneous(cdr, other) or (likeness == NUMBERS and overlap(cdr, other))
    return is_together and cdr.call_id != other.call_id and cdr.is_attempt == other.is_attempt


def _companions(row: Row, calls: LookAlikes, likeness: int) -> Iterator[tuple[int, list[Call]]]:
    """Yield each side of a row with the calls that may be its twin there; none if its numbers are busy."""
    limit = GROUP_MAX if likeness == EVERYTHING else BUSY_CALLS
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
                is_billed = not are_equally_long(row.cdr, paired[row.position].cdr)
                twins[row.position] = Verdict.OTHER_DURATION if is_billed else verdict, paired[row.position]
                break
        else:
            unavailable.discard(own[row.position].names)
    return twins


def assume_numbers_at_edges(rows: Sequence[Row], calls: Iterable[Call], gap_ms: int) -> list[Row]:
    """Give each stored row the hashes of the call in the slot before that would be its twin if they had one number.

    gap_ms: by how much the starts of the source's twins differ at most.
    """
    by_edge: dict[tuple[int, int], list[Call]] = {}
    for call in calls:
        if (edge := call.cdr.setup_ms + gap_ms >> NUMBER_SLOT_BITS) > call.cdr.number_slot:
            by_edge.setdefault((edge, call.cdr.talk_ms // 1000), []).append(call)

    def with_numbers(row: Row) -> Row:
        cdr, seconds = row.cdr, row.cdr.talk_ms // 1000
        alike = [
            call.cdr
            for talk_s in range(seconds - 1, seconds + 2)
            for call in by_edge.get((cdr.number_slot, talk_s), ())
            if cdr.setup_ms - call.cdr.setup_ms <= gap_ms and may_be_twins(cdr, call.cdr, NUMBERS)
            if shared_sides(row, call)
        ]
        twin = min(alike, key=lambda other: abs(other.talk_ms - cdr.talk_ms), default=None)
        return row._replace(numbers={**row.numbers, twin.number_slot: (twin.called, twin.caller)}) if twin else row

    return list(map(with_numbers, rows))


def _candidates(row: Row, calls: LookAlikes) -> Iterator[tuple[Verdict, int, Iterable[Call]]]:
    """Yield the calls that may be a row's twin, the most similar first. One that differs must have no rival."""
    yield Verdict.OTHER_CALL_ID, EVERYTHING, calls.coinciding(row, EVERYTHING)
    for likeness in (NUMBERS, CALLED, CALLER):
        if row.cdr.is_answered:
            alike = [own[0] for _, own in _companions(row, calls, likeness) if len(own) == 1]
        else:
            alike = [] if likeness == NUMBERS else _sole_unanswered(row, calls, likeness)
        yield Verdict.OTHER_TIME if likeness == NUMBERS else Verdict.OTHER_NUMBER, likeness, alike


def _sole_unanswered(row: Row, calls: LookAlikes, likeness: int) -> list[Call]:
    """Return the unanswered call that has a row's start and one of its numbers, unless that number is busy."""
    if any(islice(calls.answered_like(row, likeness), GROUP_MAX, None)):
        return []
    alike = [call for call in calls.coinciding(row, likeness) if call.cdr.call_id != row.cdr.call_id]
    return alike if len(alike) == 1 else []
