"""Decides whether calls of two sources with the same numbers and duration are copies with a wrong clock. No I/O.

Redials make such pairs too, but at different offsets.

Source: docs/operate/duplicates.md, "The review".
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Container, Iterator, Mapping, Sequence
from statistics import median_low
from typing import NamedTuple

from ledger.util.time_units import MINUTE_MS
from ledgerd.carrier.duplicates.rules.clock_shifts import is_zone_shift, round_shift
from ledgerd.carrier.duplicates.rules.look_alikes import RecordedCall, ring_alike
from ledgerd.carrier.duplicates.rules.overlap_evidence import OTHER_DAY_MS, WITNESSES_MIN, is_large_share, is_scheduled
from ledgerd.carrier.duplicates.rules.same_call import START_TOLERANCE_MS, are_equally_long, are_simultaneous
from ledgerd.carrier.routed_calls.fingerprint import NUMBER_SLOT_BITS, layout_of


class Pair(NamedTuple):
    """Two calls with the same numbers."""

    call: RecordedCall
    other: RecordedCall

    @property
    def shifts_ms(self) -> set[int]:
        """How much later the other call is. A CDR with one time may mean its setup or its answer."""
        cdr, other = self.call.cdr, self.other.cdr
        return {other.setup_ms - cdr.setup_ms, other.answer_ms - cdr.answer_ms}

    @property
    def may_be_one_call(self) -> bool:
        """Whether only their times, and at most one partner, tell them apart."""
        cdr, other = self.call.cdr, self.other.cdr
        is_alike = are_equally_long(cdr, other) and ring_alike(cdr, other) and self.call.has_partner_of(self.other)
        return is_alike and not (are_simultaneous(cdr, other) or is_scheduled(cdr, other, min(self.shifts_ms)))


class ShiftedCopies(NamedTuple):
    """Too many pairs with one offset for chance."""

    shift_ms: int
    pairs: list[Pair]


def find_shifted_copies(
    pairs: Sequence[Pair], calls: Mapping[int, int], covered: Container[int]
) -> Iterator[ShiftedCopies]:
    """Yield the copies among the pairs of two writers.

    calls: by slot, how many the first writer has in the time of the pairs. covered: the slots of the other.
    """
    is_coarse = any(call.cdr.has_whole_minutes for pair in pairs for call in pair)
    tolerance_ms, taken = START_TOLERANCE_MS + is_coarse * MINUTE_MS, set[int]()
    votes = sorted((shift_ms, at) for at, pair in enumerate(pairs) for shift_ms in pair.shifts_ms)
    shifts_ms = [shift_ms for shift_ms, _ in votes]
    windows = {range(bisect_left(shifts_ms, ms), bisect_right(shifts_ms, ms + 2 * tolerance_ms)) for ms in shifts_ms}
    for window in sorted(windows, key=lambda window: (-len(window), window.start)):
        if votes[window.start][1] in taken:
            continue
        voters = {votes[at][1] for at in window} - taken
        shift_ms = round_shift(median_low(shifts_ms[window.start : window.stop]), tolerance_ms)
        shift = shift_ms >> NUMBER_SLOT_BITS
        common = sum(count for slot, count in calls.items() if slot + shift in covered or slot + shift + 1 in covered)
        copies = ShiftedCopies(shift_ms, [pairs[at] for at in sorted(voters)])
        # Without seconds, redials have nearly the same offset.
        if _exceeds_chance(copies, common, is_majority=not is_coarse and 2 * len(voters) > len(pairs)):
            taken |= voters
            yield copies


def _exceeds_chance(copies: ShiftedCopies, common_calls: int, *, is_majority: bool) -> bool:
    """common_calls: the first writer's in the time that both cover. is_majority: fewer pairs have other offsets."""
    shift_ms, pairs = copies
    if all(call.cdr.call_id_form and call.cdr.call_id == other.cdr.call_id for call, other in pairs):
        return True
    # Calls of a fixed length are one piece of evidence.
    witnesses, is_same_day = len({pair.call.cdr.talk_ms // 1000 for pair in pairs}), abs(shift_ms) < OTHER_DAY_MS
    if witnesses >= WITNESSES_MIN:
        return (is_majority and is_same_day) or is_large_share(len(pairs), common_calls)
    is_other_layout = len({layout_of(call.cdr.writer) for call in pairs[0]}) > 1
    is_likely = witnesses > 1 or (shift_ms != 0 and is_zone_shift(shift_ms) and is_other_layout)
    return is_likely and is_same_day and is_large_share(witnesses, common_calls)
