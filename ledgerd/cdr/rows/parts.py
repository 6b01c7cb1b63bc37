"""Decides which partial records make one long call, and how long that call was. No I/O.

A switch may cut a call into several records. These have either the call's answer time or consecutive ones, and either
their own duration or that of the call so far. Where the records allow both readings, the source has to state which.

Source: docs/connect/agent.md, "Partial records".
"""

from collections import defaultdict
from collections.abc import Hashable, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledgerd.cdr.joining import RAW_LEFT_OUT, best_qualities, join_documents
from ledgerd.cdr.platforms.mapping.export_rows import EXPORT_PLATFORM, row_identity
from ledgerd.cdr.platforms.parsed_calls import CUMULATIVE, INCREMENTAL, SourceCall
from ledgerd.cdr.rows.export_ids import export_number
from ledgerd.cdr.trunks.trunk_fields import ends_of_call

TOLERANCE_MS: Final = 2_000
"""By how much the times of consecutive parts may be off, because each is rounded."""
RINGING_MS_MAX: Final = 120_000
TIMER_STEP_MS: Final = 300_000
"""The interval at which a switch cuts calls is a multiple of this."""

MISSING_PART: Final = "incomplete call: one of its partial records never arrived, or was already recorded"
AMBIGUOUS_DURATIONS: Final = (
    "the durations of a call's partial records may be incremental or cumulative. Specify which, and import them again"
)
AMBIGUOUS_REPEAT: Final = (
    "the partial records of a call have no numbers, so equal ones may be repeats. Import them again with their numbers"
)
CONTRADICTION: Final = "the partial records of a call contradict each other"


class Part(NamedTuple):
    """What a record states about its place in a call."""

    answer_ms: int
    talk_ms: int
    number: int = 0
    """0 if it has none, or if its switch counts from 0."""
    has_more: bool = False
    has_earlier: bool = False

    @property
    def is_partial(self) -> bool:
        """Whether it cannot be a whole call."""
        return self.has_more or self.has_earlier or self.number > 1


class PartsReading(NamedTuple):
    """The call that some parts make. With a fault, this is only the likeliest reading, and must not be billed."""

    used: list[int]
    """The indexes of the parts in their order, without repeated ones."""
    answer_ms: int
    talk_ms: int
    durations: str
    """INCREMENTAL or CUMULATIVE; empty if the parts do not show which their switch writes."""
    fault: str = ""


def find_calls(parts: Sequence[Part], *, have_call_id: bool, tolerance_ms: int) -> list[list[int]]:
    """Return the indexes of each call's parts, given records with equal numbers, trunks and Call-ID, if any."""
    if not any(part.is_partial for part in parts):
        return [[index] for index in range(len(parts))]
    if have_call_id:
        return [list(range(len(parts)))]
    chains = list[list[int]]()
    running = list[list[int]]()
    for index in _in_order(parts, by_number=False):
        part = parts[index]
        since_ms = part.answer_ms - RINGING_MS_MAX - tolerance_ms
        running = [chain for chain in running if any(_end_ms(parts[at]) >= since_ms for at in chain)]
        chain = next((each for each in running if _continues([parts[at] for at in each], part, tolerance_ms)), None)
        if chain is None:
            chains.append(chain := [])
            running.append(chain)
        chain.append(index)
    return [
        call
        for chain in chains
        for call in ([chain] if any(parts[at].is_partial for at in chain) else [[at] for at in chain])
    ]


def _continues(chain: Sequence[Part], part: Part, tolerance_ms: int) -> bool:
    first = chain[0]
    return any(
        abs(part.answer_ms - other.answer_ms) <= tolerance_ms
        or (other.has_more and _follows(first, other, part, INCREMENTAL, tolerance_ms))
        or (other.has_more and _follows(first, other, part, CUMULATIVE, tolerance_ms))
        for other in chain
    )


def _follows(first: Part, before: Part, after: Part, durations: str, tolerance_ms: int) -> bool:
    """Return whether a part begins when another ends. The first one may have the time at which ringing began."""
    counted_from = first if durations == CUMULATIVE else before
    ringing_ms = min(RINGING_MS_MAX, first.talk_ms // 2) if counted_from is first else 0
    return -tolerance_ms <= after.answer_ms - counted_from.answer_ms - before.talk_ms <= tolerance_ms + ringing_ms


def read_parts(parts: Sequence[Part], durations: str = "", tolerance_ms: int = TOLERANCE_MS) -> PartsReading:
    """Return the call that parts make, in any order and with repeats. durations: what the source states, if any."""
    is_numbered = any(part.number for part in parts)
    order = _in_order(parts, by_number=is_numbered)
    used = order[:1] + [
        index for before, index in pairwise(order) if not _is_repeat(parts[before], parts[index], tolerance_ms)
    ]
    reading = _read_distinct(parts, used, durations, tolerance_ms)
    has_one_time = parts[order[-1]].answer_ms - reading.answer_ms <= tolerance_ms
    repeats = [parts[index] for index in set(order).difference(used) if parts[index].talk_ms]
    if not is_numbered and has_one_time and reading.durations != CUMULATIVE and any(each.has_more for each in repeats):
        # Equal parts with one answer time may also be successive ones. A repeated last part shows that they need not.
        is_settled = durations == INCREMENTAL and all(each.has_more for each in repeats)
        whole = _read_distinct(parts, order, INCREMENTAL, tolerance_ms)
        reading = whole if is_settled else reading._replace(fault=AMBIGUOUS_REPEAT)
    return reading._replace(fault=_sequence_fault([parts[index] for index in used]) or reading.fault)


def _in_order(parts: Sequence[Part], *, by_number: bool) -> list[int]:
    def place(index: int) -> tuple[int, ...]:
        part = parts[index]
        return part.number if by_number else 0, part.answer_ms, not part.has_more, part.has_earlier, part.talk_ms

    return sorted(range(len(parts)), key=place)


def _is_repeat(part: Part, other: Part, tolerance_ms: int) -> bool:
    is_near = abs(part.answer_ms - other.answer_ms) <= tolerance_ms and abs(part.talk_ms - other.talk_ms) < 1000
    return is_near and (part.number, part.has_more) == (other.number, other.has_more)


def _sequence_fault(parts: Sequence[Part]) -> str:
    """Return why ordered parts without repeats are not all those of one call; empty if they may be."""
    numbers = [part.number for part in parts]
    if not all(part.has_more for part in parts[:-1]) or (any(numbers) and len(set(numbers)) < len(numbers)):
        return CONTRADICTION
    has_gap = numbers[0] > 1 or (any(numbers) and numbers[-1] - numbers[0] >= len(numbers))
    return MISSING_PART if has_gap or parts[0].has_earlier or parts[-1].has_more else ""


def _read_distinct(parts: Sequence[Part], used: list[int], durations: str, tolerance_ms: int) -> PartsReading:
    timed = [parts[index] for index in used if parts[index].talk_ms] or [parts[used[0]]]
    first = timed[0]
    talks_ms = [part.talk_ms for part in timed]
    if len(timed) == 1:
        shown = ""
        fault = ""
    elif all(abs(part.answer_ms - first.answer_ms) <= tolerance_ms for part in timed):
        shown, fault = _durations_with_one_time(talks_ms, durations)
    else:
        shown, fault = _durations_with_consecutive_times(timed, durations, tolerance_ms)
    return PartsReading(used, first.answer_ms, max(talks_ms) if shown == CUMULATIVE else sum(talks_ms), shown, fault)


def _durations_with_one_time(talks_ms: Sequence[int], stated: str) -> tuple[str, str]:
    """Return the kind of durations, and a fault. E.g. 1800, 1800, 400 s are incremental, and 1800, 2200 s unclear."""
    is_growing = all(before <= after for before, after in pairwise(talks_ms))
    if stated:
        return stated, CONTRADICTION if stated == CUMULATIVE and not is_growing else ""
    steps_ms = [after - before for before, after in pairwise([0, *talks_ms[:-1]])]
    has_equal_parts = any(step_ms <= TOLERANCE_MS for step_ms in steps_ms[1:])
    if not is_growing or (has_equal_parts and talks_ms[-1] - talks_ms[0] > TOLERANCE_MS):
        return INCREMENTAL, ""
    has_fixed_interval = len(steps_ms) > 1 and max(steps_ms) - min(steps_ms) <= TOLERANCE_MS
    return (CUMULATIVE, "") if has_fixed_interval else ("", AMBIGUOUS_DURATIONS)


def _durations_with_consecutive_times(parts: Sequence[Part], stated: str, tolerance_ms: int) -> tuple[str, str]:
    """Return the kind of durations by which each part begins when the previous one ends, and a fault."""
    fitting = [
        kind
        for kind in (INCREMENTAL, CUMULATIVE)
        if all(_follows(parts[0], before, after, kind, tolerance_ms) for before, after in pairwise(parts))
        and (kind == INCREMENTAL or parts[-2].talk_ms <= parts[-1].talk_ms)
    ]
    if len(fitting) == 1:
        return fitting[0], ""
    if fitting:
        # A duration usually counts from the time in its own record. But a timer would have cut a longer part too.
        is_cut_by_timer = (parts[0].talk_ms + TOLERANCE_MS) % TIMER_STEP_MS <= 2 * TOLERANCE_MS < parts[0].talk_ms
        is_unclear = not stated and is_cut_by_timer and parts[-1].talk_ms > parts[0].talk_ms + TOLERANCE_MS
        return stated, AMBIGUOUS_DURATIONS if is_unclear else ""
    has_gap = any(after.answer_ms > _end_ms(before) + tolerance_ms for before, after in pairwise(parts))
    return stated, MISSING_PART if has_gap else CONTRADICTION


def _end_ms(part: Part) -> int:
    return part.answer_ms + part.talk_ms


def part_of(call: SourceCall) -> Part:
    """Return what a parsed record states about its place in a call."""
    talk_ms = call.end_ms - call.answer_ms if call.answer_ms else 0
    return Part(call.answer_ms or call.setup_ms, talk_ms, call.part_number, call.has_more_parts, call.has_earlier_parts)


def group_partial_records(records: Sequence[SourceCall]) -> list[list[int]]:
    """Return the indexes of each call's records, given those with one ``merge_key``.

    A call that passes twice has the same Call-ID and numbers each time, but other trunks.
    """
    if not any(part_of(record).is_partial for record in records):
        return [[index] for index in range(len(records))]
    similar = defaultdict[Hashable, list[int]](list)
    for index, record in enumerate(records):
        similar[record.callee, record.leg, ends_of_call(record)].append(index)
    have_call_id = records[0].call_id != records[0].from_tag
    tolerance_ms = _tolerance_ms(records)
    return [
        [indexes[at] for at in call]
        for indexes in similar.values()
        for call in find_calls(
            [part_of(records[index]) for index in indexes], have_call_id=have_call_id, tolerance_ms=tolerance_ms
        )
    ]


def join_partial_records(records: Sequence[SourceCall]) -> SourceCall | str:
    """Return the call that some records make, or why they make none. After MISSING_PART, they still may."""
    records = sorted(records, key=lambda record: record.raw)
    stated = {record.part_durations for record in records} - {""}
    parts = [part_of(record) for record in records]
    reading = read_parts(parts, stated.pop() if len(stated) == 1 else "", _tolerance_ms(records))
    if reading.fault:
        return reading.fault
    used = [records[index] for index in reading.used]
    if _may_hide_equal_parts(used, reading):
        return AMBIGUOUS_REPEAT
    # No call rings for as long as a part lasts.
    if reading.answer_ms - used[0].setup_ms >= TIMER_STEP_MS and not used[0].part_number:
        return MISSING_PART
    main = min(used, key=_identity_rank)
    last = used[-1]
    raw, is_cut = join_documents([main.raw, *(record.raw for record in used if record is not main)])
    outgoing = next((record.outgoing for record in used if record.outgoing), None)
    if outgoing and last.outgoing:
        outgoing = replace(outgoing, q850_cause=last.outgoing.q850_cause)
    return replace(
        main,
        setup_ms=min(record.setup_ms for record in used),
        answer_ms=reading.answer_ms,
        end_ms=reading.answer_ms + reading.talk_ms,
        q850_cause=last.q850_cause,
        released_by=last.released_by,
        qualities=last.qualities or best_qualities(quality for record in used for quality in record.qualities),
        raw=raw,
        time_step_ms=max(record.time_step_ms for record in used),
        notes=(*main.notes, *((RAW_LEFT_OUT,) if is_cut else ())),
        group="",
        lrn=next((record.lrn for record in used if record.lrn), ""),
        post_dial_ms=next((record.post_dial_ms for record in used if record.post_dial_ms is not None), None),
        outgoing=outgoing,
        part_number=0,
        has_more_parts=False,
        has_earlier_parts=False,
        part_durations="",
    )


def _may_hide_equal_parts(records: Sequence[SourceCall], reading: PartsReading) -> bool:
    """Return whether it is unknown how many equal parts a call has. Only one export shows that, by listing them all."""
    parts = [part_of(record) for record in records]
    if reading.durations != INCREMENTAL or parts[-1].number or parts[-1].answer_ms > reading.answer_ms + TOLERANCE_MS:
        return False
    if records[0].platform != EXPORT_PLATFORM:
        return not records[0].part_durations
    files = {(part, export_number(record.raw)) for part, record in zip(parts, records, strict=True)}
    return len(files) > len(set(parts))


def _identity_rank(record: SourceCall) -> tuple[int, bool, int, int]:
    """Return a key that is lowest for the part whose identity the call takes, because it may be recorded alone."""
    part = part_of(record)
    first_identity = row_identity(
        setup_ms=record.setup_ms, end_ms=record.end_ms, called=record.callee, caller=record.caller, occurrence=1
    )
    return -part.talk_ms, record.from_tag != first_identity, part.answer_ms, part.number


def _tolerance_ms(records: Sequence[SourceCall]) -> int:
    return max(TOLERANCE_MS, *(record.time_step_ms for record in records))
