"""Decides whether a source cuts long calls into records that nothing marks as parts. No I/O.

A redial may follow any call, but a further part follows every call that a switch has cut.

Source: docs/operate/duplicates.md, "Unmarked parts".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.cdr.identity.fingerprint import Fingerprint, layout_of
from ledgerd.cdr.identity.later_parts import may_be_part
from ledgerd.cdr.identity.parts import RINGING_MS_MAX, TIMER_STEP_MS, TOLERANCE_MS
from ledgerd.cdr.identity.same_call import EXPORT_DURATION_TOLERANCE_MS

CUT_CALLS_MAX: Final = 32
"""So many of a source's calls in about an hour are examined."""
CONTINUED_SHARE_MIN: Final = 0.75
CONTINUED_MIN: Final = 3
"""Fewer are enough if one is continued without a pause."""
_CLOCK_STEP_MS: Final = 15 * MINUTE_MS
"""Every hour begins at a multiple of this, in any time zone."""


class Cut(NamedTuple):
    """When a switch may cut its calls. One of the fields is 0."""

    timer_ms: int
    time_of_day_ms: int = 0
    """In UTC."""


class CutCall(NamedTuple):
    """A call that ends where a switch may have cut it."""

    cut: Cut
    end_ms: int
    part_ms: int = 0
    """When the record that continues it begins; 0 if there is none."""
    part_talk_ms: int = 0


def end_of(cdr: Fingerprint) -> int:
    """Return when an answered call ended."""
    return cdr.answer_ms + cdr.talk_ms


def select_cut_calls(cdrs: Sequence[Fingerprint]) -> list[tuple[Fingerprint, Cut]]:
    """Return those of one writer's calls that end at a cut which none of the others outlasts."""
    longest_ms = max(cdr.talk_ms for cdr in cdrs)
    timer_ms = _round_to(longest_ms, TIMER_STEP_MS, EXPORT_DURATION_TOLERANCE_MS)
    selected, by_instant = list[tuple[Fingerprint, Cut]](), defaultdict[int, list[Fingerprint]](list)
    for cdr in cdrs:
        if timer_ms and abs(cdr.talk_ms - timer_ms) <= EXPORT_DURATION_TOLERANCE_MS:
            selected.append((cdr, Cut(timer_ms)))
        # A duration in billed minutes does not show when the call ended.
        elif cdr.talk_ms % MINUTE_MS and (instant_ms := _round_to(end_of(cdr), _CLOCK_STEP_MS, TOLERANCE_MS)):
            by_instant[instant_ms].append(cdr)
    for instant_ms, ended in by_instant.items():
        if not any(cdr.answer_ms + TOLERANCE_MS < instant_ms < end_of(cdr) - TOLERANCE_MS for cdr in cdrs):
            selected += [(cdr, Cut(0, instant_ms % DAY_MS)) for cdr in ended]
    return [(cdr, cut) for cdr, cut in selected if cdr.called][:CUT_CALLS_MAX]


def starts_of_next_part(cdr: Fingerprint) -> range:
    """Return when the record after a cut call may begin."""
    # A CDR with only one time may have that of the setup, or lack its seconds.
    unknown_ms = RINGING_MS_MAX * may_be_part(cdr) + MINUTE_MS * cdr.has_whole_minutes
    earliest_ms = cdr.setup_ms + cdr.talk_ms - TOLERANCE_MS - MINUTE_MS * cdr.has_whole_minutes
    return range(earliest_ms, end_of(cdr) + TOLERANCE_MS + unknown_ms + 1)


def find_next_part(cdr: Fingerprint, alike: Iterable[Fingerprint]) -> Fingerprint | None:
    """Return the one of some CDRs with a call's numbers that continues it, if any does."""
    starts_ms, layout = starts_of_next_part(cdr), layout_of(cdr.writer)
    later = (other for other in alike if other.setup_ms > cdr.setup_ms and other.setup_ms in starts_ms)
    parts = (other for other in later if may_be_part(other) and layout_of(other.writer) == layout)
    return min(parts, key=lambda part: abs(part.setup_ms - end_of(cdr)), default=None)


def find_continued_calls(calls: Iterable[CutCall]) -> Iterator[CutCall]:
    """Yield those of one source's calls that are continued too regularly for redials."""
    by_cut = defaultdict[Cut, list[CutCall]](list)
    for call in calls:
        by_cut[call.cut].append(call)
    for cut, own in by_cut.items():
        continued = [call for call in own if call.part_ms]
        is_regular = len(continued) >= CONTINUED_SHARE_MIN * len(own)
        has_no_pause = any(abs(call.part_ms - call.end_ms) <= TOLERANCE_MS for call in continued)
        # Test calls of one length may follow each other too, but have no shorter last part.
        has_last_part = not cut.timer_ms or any(call.part_talk_ms < cut.timer_ms - TOLERANCE_MS for call in continued)
        if is_regular and has_last_part and (has_no_pause or len(continued) >= CONTINUED_MIN):
            yield from continued


def _round_to(value_ms: int, step_ms: int, tolerance_ms: int) -> int:
    """Return the multiple of a step that is within a tolerance of a value; 0 if there is none."""
    rounded_ms = (value_ms + tolerance_ms) // step_ms * step_ms
    return rounded_ms if value_ms - rounded_ms <= tolerance_ms else 0
