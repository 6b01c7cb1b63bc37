"""Recognises the unmarked later parts of a long call that another source has as a whole. No I/O.

Source: docs/operate/duplicates.md, "Sources that overlap".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from ledger.util.time_units import HOUR_MS, MINUTE_MS
from ledgerd.carrier.duplicates.rules.look_alikes import Call, Counterpart, RecordedCall, Row, shared_sides
from ledgerd.carrier.duplicates.rules.same_call import EXPORT_DURATION_TOLERANCE_MS, START_TOLERANCE_MS
from ledgerd.carrier.routed_calls.fingerprint import Fingerprint
from ledgerd.intake.cdr.rows.parts import TIMER_STEP_MS

WHOLE_CALL_MS_MAX: Final = 24 * HOUR_MS
_END_TOLERANCE_MS: Final = START_TOLERANCE_MS + EXPORT_DURATION_TOLERANCE_MS
_PART_MS_MIN: Final = 10_000
"""No switch cuts calls more often."""
_OTHER_CALLS_MAX: Final = 2
"""Among more calls with its numbers, some would fit into a long call by chance."""
_PHASE_MS: Final = START_TOLERANCE_MS
_PHASES: Final = MINUTE_MS // _PHASE_MS
_NEAR: Final = (-1, 0, 1)


def may_be_part(cdr: Fingerprint) -> bool:
    """Return whether a CDR can be a later part of any call. Such a part does not ring."""
    return cdr.is_answered and cdr.ring_s <= 1


def find_later_parts(
    rows: Sequence[Row], wholes: Sequence[Call], in_slot_of: Callable[[int, Fingerprint], Fingerprint]
) -> Iterator[tuple[Row, Counterpart]]:
    """Yield the rows that continue the only long call in progress with their numbers and partners, and that call.

    in_slot_of: returns the row at a position, with the hashes that its numbers have at the time of a CDR.
    """
    by_phase, by_time = defaultdict[int, list[Call]](list), defaultdict[int, list[Call]](list)
    for whole in wholes:
        starts_ms = whole.cdr.setup_ms, whole.cdr.answer_ms
        for phase in {time_ms // _PHASE_MS % _PHASES for time_ms in starts_ms}:
            by_phase[phase].append(whole)
        for bucket in {
            (time_ms + later_ms) // _PHASE_MS for time_ms in starts_ms for later_ms in (0, whole.cdr.talk_ms)
        }:
            by_time[bucket].append(whole)

    def is_alike(row: Row, whole: Call) -> bool:
        is_in_progress = whole.cdr.setup_ms < row.cdr.setup_ms < whole.cdr.answer_ms + whole.cdr.talk_ms
        if not (is_in_progress and shared_sides(row, whole)):
            return False
        cdr = in_slot_of(row.position, whole.cdr)
        return 0 != cdr.called == whole.cdr.called and (
            cdr.caller == whole.cdr.caller or 0 in {cdr.caller, whole.cdr.caller}
        )

    longest_ms = max((whole.cdr.talk_ms for whole in wholes), default=0)
    for row in rows if wholes else ():
        cdr = row.cdr
        cut_starts_ms = (
            range(cdr.setup_ms, cdr.setup_ms - longest_ms, -cdr.talk_ms) if cdr.talk_ms >= TIMER_STEP_MS else ()
        )
        buckets = (
            time_ms // _PHASE_MS + step for time_ms in (cdr.setup_ms + cdr.talk_ms, *cut_starts_ms) for step in _NEAR
        )
        in_phase = (whole for step in _NEAR for whole in by_phase.get((cdr.setup_ms // _PHASE_MS + step) % _PHASES, ()))
        for whole in (*in_phase, *(whole for bucket in buckets for whole in by_time.get(bucket, ()))):
            if not whole.is_reported and _fits_between_cuts(cdr, whole.cdr) and is_alike(row, whole):
                names = {name for other in wholes if is_alike(row, other) for name in shared_sides(row, other)}
                if len(names) == len({side for side, _ in names}):
                    yield row, Counterpart(whole.cdr, [*names])
                break


def select_parts(calls: Sequence[Call], whole: Fingerprint) -> list[Call]:
    """Return the later parts of a whole call among the calls with its numbers; none if these numbers are busy."""
    during = [call for call in calls if whole.setup_ms < call.cdr.setup_ms < whole.answer_ms + whole.talk_ms]
    parts = [call for call in during if may_be_part(call.cdr) and _fits_between_cuts(call.cdr, whole)]
    return parts if len(during) - len(parts) <= _OTHER_CALLS_MAX else []


def find_recorded_parts(
    calls: Sequence[RecordedCall], wholes: Sequence[RecordedCall]
) -> Iterator[tuple[RecordedCall, RecordedCall]]:
    """Yield the calls that follow each other without a gap until a whole call ends, each with that call.

    wholes: those whose beginning the source of ``calls`` has reported, so that the timer need not be known.
    """
    by_end = defaultdict[int, list[RecordedCall]](list)
    for call in calls:
        if may_be_part(call.cdr):
            by_end[(call.cdr.setup_ms + call.cdr.talk_ms) // _END_TOLERANCE_MS].append(call)

    def ending_at(end_ms: int, whole: RecordedCall) -> list[RecordedCall]:
        near = (call for step in _NEAR for call in by_end.get(end_ms // _END_TOLERANCE_MS + step, ()))
        return [
            call
            for call in near
            if abs(call.cdr.setup_ms + call.cdr.talk_ms - end_ms) <= _END_TOLERANCE_MS and _may_continue(call, whole)
        ]

    for whole in wholes:
        # The parts of a file with one time may be counted from the setup.
        for start_ms in {whole.cdr.setup_ms, whole.cdr.answer_ms}:
            for last in ending_at(start_ms + whole.cdr.talk_ms, whole):
                # No part is longer than the first.
                parts = [last] if last.cdr.talk_ms <= last.cdr.setup_ms - start_ms + _END_TOLERANCE_MS else []
                timer_ms_min = max(last.cdr.talk_ms - _END_TOLERANCE_MS, _PART_MS_MIN)
                for part in parts:
                    yield part, whole
                    parts.extend(
                        call
                        for call in ending_at(part.cdr.setup_ms, whole)
                        if call.cdr.talk_ms >= timer_ms_min and call not in parts
                        if _is_at_cut(call.cdr.setup_ms - start_ms, call.cdr.talk_ms)
                    )


def _may_continue(call: RecordedCall, whole: RecordedCall) -> bool:
    """Return whether a call begins during another, with its partners and, as far as the hashes show, its number."""
    cdr, other = call.cdr, whole.cdr
    has_other_number = cdr.number_slot == other.number_slot and cdr.called != other.called
    is_later = cdr.setup_ms >= other.setup_ms + _PART_MS_MIN and cdr.writer != other.writer
    return is_later and not has_other_number and call.shares_partner(whole)


def _fits_between_cuts(cdr: Fingerprint, whole: Fingerprint) -> bool:
    """Return whether a CDR begins where a timer may cut a call, and ends at a later cut or with the call."""
    # The parts of a file with one time may be counted from the setup.
    elapsed_ms = [cdr.setup_ms - start_ms for start_ms in (whole.setup_ms, whole.answer_ms)]
    rests_ms = [whole.talk_ms - each - cdr.talk_ms for each in elapsed_ms]
    is_last = min(map(abs, rests_ms)) <= _END_TOLERANCE_MS
    # With an unusual timer, the times show less, so both callers must be known.
    for step_ms in (TIMER_STEP_MS, MINUTE_MS) if cdr.caller and whole.caller else (TIMER_STEP_MS,):
        ends_at_cut = is_last or (max(rests_ms) > 0 and _is_at_cut(cdr.talk_ms, step_ms))
        if ends_at_cut and any(_is_at_cut(each, step_ms) for each in elapsed_ms):
            return True
    if not (cdr.caller and whole.caller and max(elapsed_ms) >= TIMER_STEP_MS):
        return False
    is_full_part = cdr.talk_ms >= TIMER_STEP_MS and any(_is_at_cut(each, cdr.talk_ms) for each in elapsed_ms)
    return is_last or (is_full_part and max(rests_ms) > 0)


def _is_at_cut(elapsed_ms: int, timer_ms: int) -> bool:
    cuts, rest_ms = divmod(elapsed_ms + START_TOLERANCE_MS, timer_ms)
    return cuts > 0 and rest_ms <= 2 * START_TOLERANCE_MS
