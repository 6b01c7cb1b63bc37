"""Merges the parts of a call that a platform reports separately: its beginning, its end, and quality reports.

Parts may arrive in any order, late or twice; the result is always the same. Parts that contradict each other raise
FieldError.

In each part, the sender of the request counts as the caller. In a part about a BYE from the callee, caller and callee
are therefore the wrong way round. The tags show this, and both are swapped before the part is merged.

No I/O. Quantities are integers whose names end with the unit.
"""

from collections import OrderedDict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from ledger.cdr import Leg, Levels, Observer, QualityMethod, ReleasedBy
from ledger.commitment import PRIVATE_TEXT_MAX
from ledger.errors import FieldError
from ledgerd.cdr.platforms.base import decode_or_none
from ledgerd.cdr.platforms.parsed_calls import (
    LEGS,
    UNSTAGED,
    VARIANT,
    PartRole,
    ReportStage,
    SourceCall,
    SourcePart,
    SourceQuality,
    SourceQualityReading,
    merge_key,
    qualities_for,
)

RAW_LEFT_OUT: Final = "the call's documents exceed the size limit of a raw record: the longest reports were left out"

ANSWERED_CSEQ: Final = 2 << 32
"""Added to the CSeq of an answered call whose own identity a failed attempt has taken. A real CSeq has 32 bits."""
TIMER_CAUSE: Final = 102
OPEN_GROUPS: Final = 20_000
CANCELLING_MS: Final = 2000
"""How long after an answer the other branches of a forked call may take to end."""

_METHOD_RANK: Final = {
    # Figures that can be recomputed from network measurements rank before those that have to be trusted.
    QualityMethod.G107_2: 5,
    QualityMethod.G107_1: 5,
    QualityMethod.G107: 5,
    QualityMethod.RFC3611: 4,
    QualityMethod.RTPENGINE_13: 3,
    QualityMethod.RTPENGINE_10: 3,
    QualityMethod.SIMPLIFIED: 3,
    QualityMethod.FREESWITCH: 2,
    QualityMethod.MEASURED: 1,
}

_OPPOSITE_OBSERVER: Final = {Observer.CALLER: Observer.CALLEE, Observer.CALLEE: Observer.CALLER}
_OPPOSITE_RELEASE: Final = {ReleasedBy.CALLER: ReleasedBy.CALLEE, ReleasedBy.CALLEE: ReleasedBy.CALLER}

_UNKNOWN: Final = ("", 0, None, ())
"""The values that mean "unknown": a field has one of them if the document does not contain it."""

_ENDING: Final = ("sip_code", "q850_cause", "released_by")
_AT_THE_END: Final = ("codec", "caller_packets", "callee_packets", "qualities", "to_tag", "released_by")
"""Fields that a platform may not know before a call ends, so that its earlier documents about the call lack them."""

_SEPARATELY_MERGED_FIELDS: Final = frozenset(
    {"call_id", "qualities", "levels", "levels_stage", "raw", "platform", "time_step_ms", "notes"}
)
"""Fields with merge rules of their own. For all other fields, a known value replaces an unknown one, and two different
known values are an error."""


class _RawDocuments(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """The private field ``raw`` of a call with several documents: JSON as it is, other text as a JSON string."""

    call: list[msgspec.Raw]
    """The documents of the call itself: one, its partial records, or those of its beginning and its end."""
    reports: list[msgspec.Raw] = []
    """Quality reports, the shortest first; equally long ones in the order of their bytes."""


def merge_call(begin: SourcePart, end: SourcePart) -> SourceCall:
    """Merge the beginning and the end of a call, given in either order.

    Values that both parts have must be equal. Quality and levels are chosen as by ``add_quality_reports``. Raises
    FieldError, naming the field, if the parts belong to different calls, are not a beginning and an end, or contradict
    each other.
    """
    if begin.role is PartRole.END:
        begin, end = end, begin
    if begin.role is not PartRole.BEGIN or end.role is not PartRole.END:
        roles = f"{begin.role.name} and {end.role.name}"
        raise FieldError(
            "the documents are not the start and end of a call", where="role", expected="BEGIN and END", actual=roles
        )
    _check_same_key(begin.join, end.join)
    if begin.call is None or end.call is None:
        raise FieldError(
            "the start or end document contains no call data", where="call", expected="data in both", actual="none"
        )
    first = begin.call
    last = _align_parties(begin.call, end.call)
    merged: dict[str, object] = {
        name: _merge_field(name, getattr(first, name), getattr(last, name))
        for name in SourceCall.__struct_fields__
        if name not in _SEPARATELY_MERGED_FIELDS
    }
    raw, left_out = join_documents([begin.raw, end.raw])
    levels, levels_stage = latest_signal_levels(_levels_of(each) for each in (first, last, begin, end))
    call = replace(
        first,
        **merged,
        qualities=best_qualities((*first.qualities, *last.qualities, *begin.qualities, *_align_observers(last, end))),
        levels=levels,
        levels_stage=levels_stage,
        raw=raw,
        time_step_ms=max(first.time_step_ms, last.time_step_ms),
        notes=tuple(dict.fromkeys((*first.notes, *last.notes, *((RAW_LEFT_OUT,) if left_out else ())))),
    )
    return _require_ordered_times(call)


def group_key(call: SourceCall) -> tuple[str, str]:
    """Return the key that the documents share which ``merge_call_documents`` has to merge."""
    if call.group.startswith(LEGS):
        return "", call.group
    return call.call_id, (VARIANT + call.from_tag if call.group.startswith(VARIANT) else call.group)


def is_failed_attempt(attempt: SourceCall, other: SourceCall) -> bool:
    """Return whether ``attempt`` is a failed try at the call that ``other`` describes, and ended before its outcome.

    A challenge, a route that failed and a cancelled branch all have the Call-ID and From tag of the call itself. An
    attempt that the platform marks as such has its own record, so it neither replaces another document nor is replaced.
    """
    if attempt.answer_ms or attempt.stream is not None or attempt.is_attempt or other.is_attempt:
        return False
    if (attempt.call_id, attempt.from_tag, attempt.leg) != (other.call_id, other.from_tag, other.leg):
        return False
    if other.answer_ms:
        # The end is 0 if ``other`` is only the beginning of a call.
        return attempt.end_ms <= other.answer_ms + CANCELLING_MS and not 0 < other.end_ms <= attempt.end_ms
    return (attempt.end_ms, attempt.sip_code) < (other.end_ms, other.sip_code)


def with_second_identity(call: SourceCall) -> SourceCall:
    """Return an answered call as it is recorded if the record of a failed attempt has its identity."""
    return replace(call, invite_cseq=call.invite_cseq + ANSWERED_CSEQ)


def merge_call_documents(rows: Sequence[SourceCall]) -> list[SourceCall | None]:
    """Merge the documents that a platform wrote for one call, such as one for each telephone that rang.

    Returns a list with an entry for each document, in the same order: a call for each telephone that answered, and None
    for the others. If nobody answered, the entry of the telephone that rang longest is the call. Some values are only
    in the last document, because the platform writes them at the end of the call. They are copied from there.

    A call from another carrier always becomes a single call, even if several telephones answered in turn. It is the
    entry of the first document.

    Of variants of a call (``VARIANT``), only the preferred one is kept, and of its legs (``LEGS``) the caller's.

    rows: the documents' calls, all with the same ``group_key``.
    """
    if rows[0].group.startswith(LEGS):
        return _callers_legs(rows)
    if rows[0].group.startswith(VARIANT):
        best = min(range(len(rows)), key=lambda at: (rows[at].group, rows[at].raw))
        return [row if at == best else None for at, row in enumerate(rows)]
    order = sorted(range(len(rows)), key=lambda at: rows[at].invite_cseq)
    if all(row.leg is Leg.TERMINATING for row in rows):
        whole = _merge_successive_connections([rows[at] for at in order])
        return [whole if at == order[0] else None for at in range(len(rows))]
    kept = [at for at in order if rows[at].answer_ms]
    kept = kept or [max(order, key=lambda at: rows[at].end_ms - rows[at].setup_ms)]
    calls: list[SourceCall | None] = [row if at in kept else None for at, row in enumerate(rows)]
    call = rows[kept[-1]]
    last = rows[order[-1]]
    found = {name: getattr(call, name) or getattr(last, name) for name in _AT_THE_END}
    if not call.answer_ms and last.sip_code:
        found |= {name: getattr(last, name) for name in _ENDING}
    calls[kept[-1]] = replace(call, **found)
    calls[kept[0]] = replace(calls[kept[0]] or call, setup_ms=min(row.setup_ms for row in rows))
    return calls


def _callers_legs(rows: Sequence[SourceCall]) -> list[SourceCall | None]:
    """Return each row, or None if it is the leg that the others name. After a transfer, each of several is a call."""
    callers = [row for row in rows if row.group != LEGS + row.call_id]
    if not callers:
        return list(rows)
    last = max(callers, key=lambda row: row.end_ms)
    calls = [None if row.group == LEGS + row.call_id else row for row in rows]
    timed_out = next((row for row in rows if row.group == LEGS + row.call_id and _has_no_known_end(row)), None)
    if timed_out is None or not last.answer_ms:
        return calls
    # The caller's leg is hung up normally when the other one times out, but its duration includes the same wait.
    end_ms = last.end_ms if timed_out.question else min(last.end_ms, max(last.answer_ms, timed_out.end_ms))
    ended = replace(last, end_ms=end_ms, question=timed_out.question)
    return [ended if call is last else call for call in calls]


def _has_no_known_end(leg: SourceCall) -> bool:
    """Return whether a timer ended a leg, which either waits for an answer or was cut back by one."""
    return bool(leg.question) or (leg.q850_cause == TIMER_CAUSE and leg.end_ms == leg.answer_ms)


def merge_groups(calls: Iterable[SourceCall]) -> Iterator[SourceCall]:
    """Yield the calls of a table's rows, with the rows of each group merged; OPEN_GROUPS others may lie in between."""
    groups: OrderedDict[tuple[str, str], list[SourceCall]] = OrderedDict()
    for call in calls:
        if not call.group:
            yield call
            continue
        groups.setdefault(group_key(call), []).append(call)
        groups.move_to_end(group_key(call))
        if len(groups) > OPEN_GROUPS:
            yield from filter(None, merge_call_documents(groups.popitem(last=False)[1]))
    for rows in groups.values():
        yield from filter(None, merge_call_documents(rows))


def _merge_successive_connections(rows: Sequence[SourceCall]) -> SourceCall:
    """Return the one call of a caller who was connected to several telephones, menus or queues in turn."""
    answered = [row for row in rows if row.answer_ms]
    first = rows[0]
    last = rows[-1]
    ending = answered[-1] if answered else last if last.sip_code else first
    facts = {name: getattr(last, name) or getattr(ending, name) for name in _AT_THE_END}
    return replace(
        first,
        **facts | {name: getattr(ending, name) for name in _ENDING},
        setup_ms=min(row.setup_ms for row in rows),
        answer_ms=min((row.answer_ms for row in answered), default=0),
        end_ms=max(row.end_ms for row in rows),
    )


def may_belong_to_call(call: SourceCall, part: SourcePart) -> bool:
    """Return whether ``part`` can belong to ``call``, by its Call-ID, tags and leg.

    The Call-ID alone does not show it: a forked, forwarded or transferred call has several dialogs with the same
    Call-ID.
    """
    if merge_key(call) != part.join or (part.of_leg and part.of_leg not in call.legs):
        return False
    if part.call is None:
        return True
    straight = _count_equal_tags((call.from_tag, part.call.from_tag), (call.to_tag, part.call.to_tag))
    crossed = _count_equal_tags((call.from_tag, part.call.to_tag), (call.to_tag, part.call.from_tag))
    return straight is not None or crossed is not None


def add_quality_reports(call: SourceCall, parts: Sequence[SourcePart]) -> SourceCall:
    """Return ``call`` with the figures of its quality reports.

    For each side, the most reliable quality figures are used (``best_qualities``). The signal levels are the latest
    ones (``latest_signal_levels``). Codec and packet counts come from the report with the most packets, because
    counters only grow during a call. As many documents of reports as fit are added to ``raw``, the shortest first.
    Raises FieldError for a part that is no report, or belongs to another call, dialog or leg (``may_belong_to_call``).
    """
    if not parts:
        return call
    qualities = list(call.qualities)
    counted = [call]
    for part in parts:
        if part.role is not PartRole.QUALITY:
            raise FieldError(
                "the document is not a quality report", where="role", expected="QUALITY", actual=part.role.name
            )
        _check_same_key(merge_key(call), part.join)
        if part.of_leg and part.of_leg not in call.legs:
            raise FieldError("the report belongs to another leg", where="of_leg", expected="one of this call's legs")
        turned = part.call and _align_parties(call, part.call)
        qualities += qualities_for(call, part) if turned is None else _align_observers(turned, part)
        if turned is not None:
            counted.append(turned)
    codec, caller_packets, caller_octets, callee_packets, callee_octets = max(map(_media_of, counted), key=_media_rank)
    levels, levels_stage = latest_signal_levels((_levels_of(call), *map(_levels_of, parts)))
    raw, left_out = _append_fitting_reports(call.raw, [part.raw for part in parts if part.raw])
    notes = (RAW_LEFT_OUT,) if left_out else ()
    return replace(
        call,
        codec=codec,
        caller_packets=caller_packets,
        caller_octets=caller_octets,
        callee_packets=callee_packets,
        callee_octets=callee_octets,
        relayed=max(counted, key=_relay_rank).relayed,
        qualities=best_qualities(qualities),
        levels=levels,
        levels_stage=levels_stage,
        raw=raw,
        # Sorted, so that the result does not depend on which report arrived first.
        notes=tuple(sorted({*call.notes, *(note for part in parts for note in part.notes), *notes})),
    )


def best_qualities(found: Iterable[SourceQuality]) -> tuple[SourceQuality, ...]:
    """Return the most reliable quality figures of each observer: what the caller heard, what the callee heard, or both.

    Two reports are compared by these criteria, and the first one in which they differ decides:

    1. The report has a MOS.
    2. It has a number of samples; others may cover only a part of the call.
    3. Its method has more inputs: G.107, then the endpoint's own (RFC 3611), rtpengine, FreeSWITCH, an external tool.
    4. The observer sent it itself.
    5. It is from a later stage of the call.
    6. It has round trip, jitter and loss.
    7. It has the receiver's packet counts.
    8. It has more samples.
    9. It has the lowest and highest reading.
    10. Its MOS is lower, or else its figures are larger. This makes the result independent of the order of arrival.

    Reports of different devices may describe different directions, although their observer is the same, or unknown. If
    they are equal in the first four criteria, each device's best is returned, so that the record gets the worse one.
    """
    by_observer: dict[Observer, list[SourceQuality]] = {}
    for quality in found:
        by_observer.setdefault(quality.observer, []).append(quality)
    best: list[SourceQuality] = []
    for _, qualities in sorted(by_observer.items()):
        reliability = max(map(_reliability, qualities))
        reliable = sorted((quality for quality in qualities if _reliability(quality) == reliability), key=_quality_rank)
        # Of several for one device, the last one remains.
        by_reporter = {quality.reporter: quality for quality in reliable}
        best += [by_reporter[reporter] for reporter in sorted(by_reporter)]
    return tuple(best)


LevelsWithStage = tuple[Levels | None, ReportStage]
"""Signal levels, and the stage of the call at which they were reported."""


def latest_signal_levels(found: Iterable[LevelsWithStage]) -> LevelsWithStage:
    """Return the signal levels from the latest stage of the call; of several from that stage, the most complete."""
    return max((each for each in found if each[0] is not None), key=_levels_rank, default=(None, UNSTAGED))


def _levels_of(source: SourceCall | SourcePart) -> LevelsWithStage:
    return source.levels, source.levels_stage if isinstance(source, SourceCall) else source.stage


def _reliability(quality: SourceQuality) -> tuple[bool, bool, int, bool]:
    has_mos = quality.average.mos_milli > 0
    return has_mos, quality.samples is not None, _METHOD_RANK[quality.method], not quality.is_relayed


def _quality_rank(quality: SourceQuality) -> tuple[object, ...]:
    mean = quality.average
    return (
        quality.stage,
        None not in (mean.rtt_us, mean.jitter_us, mean.loss_ppm),
        quality.packets_expected > 0,
        quality.samples or 0,
        (quality.lowest is not None) + (quality.highest is not None),
        -mean.mos_milli,
        # All remaining figures, so that two different qualities never have the same rank.
        *(_none_first(value) for value in _all_figures(quality)),
    )


def _levels_rank(staged: LevelsWithStage) -> tuple[object, ...]:
    levels, stage = staged
    values = [getattr(levels, name) for name in Levels.__struct_fields__]
    return (stage, sum(value is not None for value in values), *(_none_first(value) for value in values))


def _all_figures(quality: SourceQuality) -> list[int | None]:
    """Return every figure of ``quality`` in the order of its fields."""
    figures: list[int | None] = []
    for name in SourceQuality.__struct_fields__:
        value = getattr(quality, name)
        if name in {"average", "lowest", "highest"}:
            figures += [getattr(value, each, None) for each in SourceQualityReading.__struct_fields__]
        elif name != "stage":
            figures.append(value)
    return figures


def _none_first(value: int | None) -> tuple[bool, int]:
    return (value is not None, value or 0)


Media = tuple[str, int | None, int | None, int | None, int | None]
"""Codec, packets and octets from the caller, then packets and octets from the callee."""


def _media_of(call: SourceCall) -> Media:
    return (call.codec, call.caller_packets, call.caller_octets, call.callee_packets, call.callee_octets)


def _media_rank(media: Media) -> tuple[object, ...]:
    """Return a sort key that is greatest for the media data with the most packets from both sides together."""
    codec, *counters = media
    return ((counters[0] or 0) + (counters[2] or 0), codec != "", *(_none_first(each) for each in counters), codec)


def _relay_rank(call: SourceCall) -> tuple[object, ...]:
    """Return a sort key that is greatest for the relay's latest description of a call."""
    if call.relayed is None:
        return ()
    return (_media_rank(_media_of(call)), call.relayed.is_forked, msgspec.msgpack.encode(call.relayed))


def _align_parties(call: SourceCall, part: SourceCall) -> SourceCall:
    """Return ``part`` with caller and callee swapped if they are the other way round in ``call``.

    The From and To tags show whether they are. An unknown tag matches any other tag. Raises FieldError if the tags
    belong to another dialog.
    """
    straight = _count_equal_tags((call.from_tag, part.from_tag), (call.to_tag, part.to_tag))
    crossed = _count_equal_tags((call.from_tag, part.to_tag), (call.to_tag, part.from_tag))
    if straight is None and crossed is None:
        raise FieldError(
            "the document belongs to another dialog with the same Call-ID",
            where="from_tag, to_tag",
            expected="matching tags",
        )
    if crossed is not None and (straight is None or crossed > straight):
        return replace(
            part,
            from_tag=part.to_tag,
            to_tag=part.from_tag,
            caller=part.callee,
            callee=part.caller,
            released_by=_OPPOSITE_RELEASE.get(part.released_by, part.released_by),
            caller_packets=part.callee_packets,
            caller_octets=part.callee_octets,
            callee_packets=part.caller_packets,
            callee_octets=part.caller_octets,
            relayed=part.relayed and replace(part.relayed, caller=part.relayed.callee, callee=part.relayed.caller),
            qualities=tuple(_swap_observer(quality) for quality in part.qualities),
        )
    return part


def _count_equal_tags(*pairs: tuple[str, str]) -> int | None:
    """Return how many pairs of tags are equal; None if the tags of a pair are both known and differ."""
    if any(one and other and one != other for one, other in pairs):
        return None
    return sum(one != "" and one == other for one, other in pairs)


def _swap_observer(quality: SourceQuality) -> SourceQuality:
    """Return a quality with the callee as observer instead of the caller, or the other way round."""
    return replace(quality, observer=_OPPOSITE_OBSERVER.get(quality.observer, quality.observer))


def _align_observers(turned: SourceCall, part: SourcePart) -> list[SourceQuality]:
    """Return the qualities in a report, each with the right observer: caller or callee of the merged call.

    turned: the result of ``_align_parties`` for the report. If caller and callee were swapped there, the observers are
    swapped, too.
    """
    if turned is part.call:
        return list(part.qualities)
    return [_swap_observer(quality) for quality in part.qualities]


def _merge_field(name: str, first: object, last: object) -> object:
    if last in _UNKNOWN or first == last:
        return first
    if first in _UNKNOWN:
        return last
    # The error contains no values, because they may be private, and errors are logged.
    raise FieldError(
        "the start and end of the call contradict each other", where=name, expected="the same value in both"
    )


def _require_ordered_times(call: SourceCall) -> SourceCall:
    """Return ``call`` if its times are in order. Raises FieldError if not: a part probably belongs to another call."""
    since_ms = call.answer_ms or call.setup_ms
    if call.answer_ms and call.answer_ms < call.setup_ms:
        raise FieldError(
            "this time is earlier than the start of the call",
            where="answer_ms",
            expected=f"at least {call.setup_ms}",
            actual=call.answer_ms,
        )
    if call.end_ms < since_ms:
        raise FieldError(
            "this time is earlier than the start of the call",
            where="end_ms",
            expected=f"at least {since_ms}",
            actual=call.end_ms,
        )
    return call


def _check_same_key(expected: tuple[str, ...], actual: tuple[str, ...]) -> None:
    """Raise FieldError if two parts have different merge keys, because they then belong to different calls.

    The message contains neither key, because a Call-ID is private.
    """
    if expected != actual:
        raise FieldError("the document belongs to another call", where="join", expected="the same call identifier")


def _to_raw_json(text: str) -> msgspec.Raw:
    """Return a document in a form that can be embedded in JSON: itself if it is JSON, else a JSON string."""
    found = decode_or_none(text, msgspec.Raw)
    return msgspec.Raw(msgspec.json.encode(text)) if found is None else found


def split_documents(raw: bytes) -> list[bytes]:
    """Return the documents of the call itself in the private field ``raw``, without its quality reports."""
    if (documents := decode_or_none(raw, _RawDocuments)) is None:
        return [raw]
    texts = ((bytes(document), decode_or_none(bytes(document), str)) for document in documents.call)
    return [document if text is None else text.encode() for document, text in texts]


def has_several_documents(raw: str | bytes) -> bool:
    """Return whether the private field ``raw`` has several merged documents, which no adapter can parse as one."""
    return decode_or_none(raw, _RawDocuments) is not None


def first_document(raw: bytes) -> bytes:
    """Return the platform's first document about the call itself, from the private field ``raw``."""
    return call_documents(raw)[0]


def call_documents(raw: bytes) -> list[bytes]:
    """Return the documents about the call itself, without quality reports, from the private field ``raw``."""
    documents = decode_or_none(raw, _RawDocuments)
    if documents is None or not documents.call:
        return [raw]
    texts = [(bytes(each), decode_or_none(bytes(each), str)) for each in documents.call]
    return [document if text is None else text.encode() for document, text in texts]


def join_documents(documents: Sequence[str]) -> tuple[str, bool]:
    """Return a call's documents as one JSON text, and whether only the first is kept because it would be too long."""
    text = msgspec.json.encode(_RawDocuments(call=[_to_raw_json(document) for document in documents]))
    return (documents[0], True) if len(text) > PRIVATE_TEXT_MAX else (text.decode(), False)


def _append_fitting_reports(raw: str, added: list[str]) -> tuple[str, bool]:
    """Return ``raw`` with as many quality reports as fit, and whether some did not fit.

    The shortest are added first, until one does not fit. So the result is the same whether reports are added together
    or one by one.
    """
    documents = decode_or_none(raw, _RawDocuments) or _RawDocuments(call=[_to_raw_json(raw)])
    reports = {bytes(report) for report in documents.reports} | {bytes(_to_raw_json(text)) for text in added}
    size = len(msgspec.json.encode(_RawDocuments(call=documents.call))) + len(',"reports":[]')
    kept: list[msgspec.Raw] = []
    for report in sorted(reports, key=lambda report: (len(report), report)):
        size += len(report) + 1
        if size > PRIVATE_TEXT_MAX:
            break
        kept.append(msgspec.Raw(report))
    if not kept:
        return raw, bool(reports)
    return msgspec.json.encode(_RawDocuments(call=documents.call, reports=kept)).decode(), len(kept) < len(reports)
