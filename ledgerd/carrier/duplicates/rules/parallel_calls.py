"""Finds the calls that two sources have for one partner at the same time, although none of them matched. No I/O.

They are separate calls if two switches share the traffic. But they may also be copies that differ in everything which
is compared, so only a person can tell.

Source: docs/operate/duplicates.md, "Sources that run in parallel".
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import combinations
from typing import Final, NamedTuple

from ledger.util.time_units import MINUTE_MS
from ledgerd.carrier.duplicates.rules.look_alikes import Partners, RecordedCall
from ledgerd.carrier.duplicates.rules.same_call import START_TOLERANCE_MS
from ledgerd.carrier.routed_calls.fingerprint import PLATFORM, UNKNOWN_SOURCE, UNNAMED_EXPORT, Fingerprint, layout_of

CELLS_MIN: Final = 20
DURATIONS_MIN: Final = 3
DISPERSION_MAX: Final = 0.25
"""Independent counts differ by about the square root of their sum, which is a dispersion of 1. Copies have nearly 0."""
UNNAMED_WRITERS: Final = frozenset({PLATFORM, UNKNOWN_SOURCE, UNNAMED_EXPORT})
"""These may stand for any source."""


class ParallelCalls(NamedTuple):
    """The calls of one writer that lie among those of a lower one, or mirror them."""

    writer: int
    other: int
    calls: int
    seconds: int
    first_ms: int
    last_ms: int
    is_mirrored: bool
    """Their calls agree so well in times, partners and durations that one is probably a copy."""
    shift_ms: int = 0
    """By how much the writer's times are later then."""

    @classmethod
    def of(cls, calls: Collection[RecordedCall], other: int, *, is_mirrored: bool) -> ParallelCalls:
        """Return the sums of one writer's calls. One that has moved to another partner counts once."""
        cdrs = list({call.cdr for call in calls})
        return cls(
            writer=cdrs[0].writer,
            other=other,
            calls=len(cdrs),
            seconds=sum(-(-cdr.talk_ms // 1000) for cdr in cdrs),
            first_ms=min(cdr.setup_ms for cdr in cdrs),
            last_ms=max(cdr.setup_ms for cdr in cdrs),
            is_mirrored=is_mirrored,
        )


class _Cell(NamedTuple):
    slot: int
    partners: Partners
    minutes: int


def find_parallel_calls(
    calls: Iterable[RecordedCall], is_known_to: Callable[[RecordedCall, int], bool]
) -> Iterator[ParallelCalls]:
    """Yield the result for each pair of writers that has any.

    calls: those of about an hour. is_known_to: whether a writer has another CDR of a call. A source describes each
    call once, so none of its other CDRs can then be a copy of that call.
    """
    by_writer = defaultdict[int, list[RecordedCall]](list)
    for call in calls:
        by_writer[call.cdr.writer].append(call)
    for other, writer in combinations(sorted(by_writer.keys() - UNNAMED_WRITERS), 2):
        own, theirs = _interleaved(
            [call for call in by_writer[writer] if not is_known_to(call, other)],
            [call for call in by_writer[other] if not is_known_to(call, writer)],
        )
        is_mirrored = _are_mirrored(own, theirs)
        # Files with the same columns write a call alike, so their copies match.
        if own and (is_mirrored or layout_of(writer) != layout_of(other)):
            yield ParallelCalls.of(own, other, is_mirrored=is_mirrored)


def _interleaved(
    calls: Sequence[RecordedCall], others: Sequence[RecordedCall]
) -> tuple[set[RecordedCall], set[RecordedCall]]:
    """Return the calls of both that lie among the other's calls with a partner. A file that fills a gap has none."""
    own_sides, other_sides = _by_side(calls), _by_side(others)
    own, theirs = set[RecordedCall](), set[RecordedCall]()
    for side in own_sides.keys() & other_sides.keys():
        own_among = _among(own_sides[side], other_sides[side])
        others_among = _among(other_sides[side], own_sides[side])
        if own_among and others_among:
            own.update(own_among)
            theirs.update(others_among)
    return own, theirs


def _by_side(calls: Iterable[RecordedCall]) -> dict[tuple[int, str], list[RecordedCall]]:
    groups = defaultdict[tuple[int, str], list[RecordedCall]](list)
    for call in calls:
        for side, partner in enumerate(call.partners):
            if partner:
                groups[side, partner].append(call)
    return groups


def _among(calls: Sequence[RecordedCall], others: Sequence[RecordedCall]) -> list[RecordedCall]:
    first_ms = min(call.cdr.setup_ms for call in others) - START_TOLERANCE_MS
    last_ms = max(_latest_start_ms(call.cdr) for call in others) + START_TOLERANCE_MS
    return [call for call in calls if first_ms <= _latest_start_ms(call.cdr) and call.cdr.setup_ms <= last_ms]


def _latest_start_ms(cdr: Fingerprint) -> int:
    """Another source may have only the answer time, or the seconds that this one lacks."""
    return cdr.answer_ms + MINUTE_MS * cdr.has_whole_minutes


def _are_mirrored(calls: Iterable[RecordedCall], others: Iterable[RecordedCall]) -> bool:
    own, theirs = Counter(map(_cell_of, calls)), Counter(map(_cell_of, others))
    cells = own.keys() | theirs.keys()
    if len(cells) < CELLS_MIN or len({cell.minutes for cell in cells}) < DURATIONS_MIN:
        return False
    dispersions = [(own[cell] - theirs[cell]) ** 2 / (own[cell] + theirs[cell]) for cell in cells]
    return sum(dispersions) <= DISPERSION_MAX * len(cells)


def _cell_of(call: RecordedCall) -> _Cell:
    return _Cell(call.cdr.number_slot, call.partners, -(-call.cdr.talk_ms // MINUTE_MS))
