"""Decides whether a source cuts long calls into records that nothing marks as parts. No I/O.

A redial may follow any call, but a further part follows every call that a switch has cut.

Source: docs/operate/duplicates.md, "Unmarked parts".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.carrier.duplicates.rules.later_parts import may_be_part
from ledgerd.carrier.duplicates.rules.same_call import EXPORT_DURATION_TOLERANCE_MS
from ledgerd.carrier.routed_calls.fingerprint import Fingerprint, layout_of
from ledgerd.intake.cdr.rows.parts import RINGING_MS_MAX, TIMER_STEP_MS, TOLERANCE_MS

CUT_CALLS_MAX: Final = 32
"""So many of a source's calls in about an hour are examined."""
CONTINUED_SHARE_MIN: Final = 0.75
CONTINUED_MIN: Final = 3
"""Fewer are enough if they are continued without a pause."""
_CLOCK_STEP_MS: Final = 15 * MINUTE_MS
"""Every hour begins at a multiple of this, in any time zone."""


class Cut(NamedTuple):
    """When a switch may cut its calls. One of the fields is 0."""

    timer_ms: int
    time_of_day_ms: int = 0
    """In UTC."""

    @property
    def is_usual(self) -> bool:
        """Whether switches often cut there, so that less evidence is needed."""
        return self.timer_ms % TIMER_STEP_MS == 0


class CutCall(NamedTuple):
    """A call that ends where a switch may have cut it."""

    cut: Cut
    part_ms: int = 0
    """When the record that continues it begins; 0 if there is none."""
    part_talk_ms: int = 0
    keeps_call_id: bool = False
    has_no_pause: bool = False

    @classmethod
    def of(cls, cdr: Fingerprint, cut: Cut, part: Fingerprint | None) -> CutCall:
        """Return a call with the record that continues it, if any does. Times without seconds may hide a pause."""
        if part is None:
            return cls(cut)
        has_no_pause = abs(part.setup_ms - end_of(cdr)) <= TOLERANCE_MS and not cdr.has_whole_minutes
        return cls(cut, part.setup_ms, part.talk_ms, part.call_id == cdr.call_id, has_no_pause)


def end_of(cdr: Fingerprint) -> int:
    """Return when an answered call ended."""
    return cdr.answer_ms + cdr.talk_ms


def select_cut_calls(cdrs: Sequence[Fingerprint]) -> list[tuple[Fingerprint, Cut]]:
    """Return those of one writer's calls that end at a cut which no other outlasts, or whose Call-ID goes on."""
    timer_ms = _timer_of(max(cdr.talk_ms for cdr in cdrs))
    last_setups_ms = {cdr.call_id: cdr.setup_ms for cdr in sorted(cdrs, key=lambda cdr: cdr.setup_ms)}
    selected, by_instant = list[tuple[Fingerprint, Cut]](), defaultdict[int, list[Fingerprint]](list)
    for cdr in cdrs:
        # A duration in billed minutes does not show when the call ended.
        if cdr.talk_ms % MINUTE_MS and (instant_ms := _round_to(end_of(cdr), _CLOCK_STEP_MS, TOLERANCE_MS)):
            by_instant[instant_ms].append(cdr)
        if timer_ms >= TIMER_STEP_MS and abs(cdr.talk_ms - timer_ms) <= EXPORT_DURATION_TOLERANCE_MS:
            selected.append((cdr, Cut(timer_ms)))
        elif last_setups_ms[cdr.call_id] > max(cdr.setup_ms, end_of(cdr) - TOLERANCE_MS - 1):
            selected.append((cdr, Cut(_timer_of(cdr.talk_ms))))
    for instant_ms, ended in by_instant.items():
        if not any(cdr.answer_ms + TOLERANCE_MS < instant_ms < end_of(cdr) - TOLERANCE_MS for cdr in cdrs):
            selected += [(cdr, Cut(0, instant_ms % DAY_MS)) for cdr in ended]
    return [(cdr, cut) for cdr, cut in dict(selected).items() if cdr.called][:CUT_CALLS_MAX]


def starts_of_next_part(cdr: Fingerprint) -> range:
    """Return when the record after a cut call may begin."""
    # A CDR with only one time may have that of the setup.
    ringing_ms = RINGING_MS_MAX if may_be_part(cdr) else 0
    tolerance_ms = TOLERANCE_MS + MINUTE_MS * cdr.has_whole_minutes
    return range(max(end_of(cdr) - tolerance_ms, cdr.setup_ms + 1), end_of(cdr) + ringing_ms + tolerance_ms + 1)


def may_continue(part: Fingerprint, cdr: Fingerprint) -> bool:
    """Return whether a CDR would continue a cut call if it had its numbers."""
    is_in_time = part.setup_ms in starts_of_next_part(cdr)
    return is_in_time and may_be_part(part) and layout_of(part.writer) == layout_of(cdr.writer)


def find_continued_calls(calls: Iterable[CutCall]) -> Iterator[CutCall]:
    """Yield those of one source's calls that keep their Call-ID, or are continued too regularly for redials."""
    by_cut = defaultdict[Cut, list[CutCall]](list)
    for call in calls:
        by_cut[call.cut].append(call)
    for cut, own in by_cut.items():
        continued = [call for call in own if call.part_ms]
        without_pause = sum(call.has_no_pause for call in continued)
        # In billed minutes, there are many small groups of equal calls, and some are all redialled.
        may_be_billed = not cut.is_usual and cut.timer_ms % MINUTE_MS == 0
        has_several = len(continued) >= CONTINUED_MIN * (2 if may_be_billed else 1)
        is_enough = has_several or without_pause >= (1 if cut.is_usual else 2)
        is_regular = is_enough and len(continued) >= CONTINUED_SHARE_MIN * len(own)
        # Test calls of one length may follow each other too, but have no shorter last part.
        has_last_part = not cut.timer_ms or any(call.part_talk_ms < cut.timer_ms - TOLERANCE_MS for call in continued)
        yield from (call for call in continued if call.keeps_call_id or (is_regular and has_last_part))


def _timer_of(talk_ms: int) -> int:
    """Return the usual timer that gives a duration, or else the duration in whole seconds."""
    return _round_to(talk_ms, TIMER_STEP_MS, EXPORT_DURATION_TOLERANCE_MS) or 1000 * max(round(talk_ms / 1000), 1)


def _round_to(value_ms: int, step_ms: int, tolerance_ms: int) -> int:
    """Return the multiple of a step that is within a tolerance of a value; 0 if there is none."""
    rounded_ms = (value_ms + tolerance_ms) // step_ms * step_ms
    return rounded_ms if value_ms - rounded_ms <= tolerance_ms else 0
