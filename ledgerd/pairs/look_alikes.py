"""Finds a record that has the times of a call which seems to be at only one member.

Honest members cause such records: a trunk lacks an address, a second node lacks the trunk, or a gateway changes the
Call-ID. A call with a look-alike is never called missing.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Mapping
from operator import attrgetter
from typing import Final

from ledger.util.time_units import MINUTE_MS
from ledgerd.pairs.call_pairs import SECOND_MS, UNMEASURED_DURATION_MS, Closeness
from ledgerd.pairs.call_records import MarkedCall, MemberRecord

_TALK_STEP_MS: Final = UNMEASURED_DURATION_MS + 3 * SECOND_MS
"""More than any tolerance for the talk time, so a look-alike is in the same step or the next one."""
_answer_of: Final = attrgetter("answer_ms")


class LookAlikes:
    """One member's answered records that are in no pair. Each is found at most once."""

    def __init__(self, records: Iterable[MemberRecord], marked: Mapping[int, MarkedCall], closeness: Closeness) -> None:
        """marked: those of them that name the other member, by position."""
        self._marked = marked
        self._closeness = closeness
        self._by_talk = defaultdict[int, list[MemberRecord]](list)
        for record in sorted(records, key=_answer_of):
            self._by_talk[record.talk_ms // _TALK_STEP_MS].append(record)
        self._taken = set[int]()
        self._has_rounded = any(call.half.is_rounded for call in marked.values())

    def take(self, call: MarkedCall) -> MemberRecord | None:
        """Return the record that is most like the other member's call; one that names that member comes first."""
        closeness = self._closeness
        answer_ms = call.record.answer_ms + (closeness.offset_ms if call.is_ours else -closeness.offset_ms)
        reach_ms = closeness.clock_ms + SECOND_MS + MINUTE_MS * (call.half.is_rounded or self._has_rounded)
        step = call.record.talk_ms // _TALK_STEP_MS
        candidates = list[MemberRecord]()
        for records in (self._by_talk.get(near, []) for near in (step - 1, step, step + 1)):
            first = bisect_left(records, answer_ms - reach_ms, key=_answer_of)
            last = bisect_right(records, answer_ms + reach_ms, key=_answer_of)
            candidates += [record for record in records[first:last] if self._is_alike(call, record, answer_ms)]
        if not candidates:
            return None
        best = min(candidates, key=lambda each: (each.position not in self._marked, abs(each.answer_ms - answer_ms)))
        self._taken.add(best.position)
        return best

    def _is_alike(self, call: MarkedCall, other: MemberRecord, answer_ms: int) -> bool:
        if other.position in self._taken:
            return False
        record = call.record
        marked = self._marked.get(other.position)
        is_rounded = call.half.is_rounded or (marked is not None and marked.half.is_rounded)
        clock_ms = self._closeness.clock_tolerance_ms(record, other) + MINUTE_MS * is_rounded
        duration_ms = self._closeness.duration_tolerance_ms(record, other) + SECOND_MS * is_rounded
        if abs(other.answer_ms - answer_ms) > clock_ms or abs(other.talk_ms - record.talk_ms) > duration_ms:
            return False
        # Among all of a busy member's calls, those two agree too often by chance. The ringing time differs after a
        # failover, so it is not required of a record that names the other member.
        ringing_difference_ms = (other.answer_ms - other.setup_ms) - (record.answer_ms - record.setup_ms)
        return marked is not None or abs(ringing_difference_ms) <= duration_ms
