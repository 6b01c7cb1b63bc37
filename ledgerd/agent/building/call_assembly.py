"""Joins the documents of one call, which arrive separately, into a call.

No I/O. Times are UTC milliseconds.

Source: docs/connect/agent.md, "Multi-part calls".
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.errors import FieldError
from ledger.util.time_units import DAY_MS
from ledgerd.agent.building.pending_documents import DocumentRole, PendingDocument
from ledgerd.agent.dead_letters.waiting_cdrs import waiting_for
from ledgerd.cdr.emergency import is_emergency_call
from ledgerd.cdr.joining import (
    add_quality_reports,
    group_key,
    is_failed_attempt,
    may_belong_to_call,
    merge_call,
    merge_call_documents,
)
from ledgerd.cdr.platforms.asterisk_rows_of_call import ADAPTER_NAMES as ASTERISK
from ledgerd.cdr.platforms.asterisk_rows_of_call import mark_failed_dials
from ledgerd.cdr.platforms.base import TIME_MS_MAX
from ledgerd.cdr.platforms.parsed_calls import LEGS, PARTIAL, PartRole, Source, SourceCall, SourcePart
from ledgerd.cdr.platforms.streaming.logs import may_be_partial_session, merge_sessions
from ledgerd.cdr.rows.parts import MISSING_PART, group_partial_records, join_partial_records, part_of

CORRECTION_MS: Final = 300_000
"""How long a document with a probably mistyped field name waits for a corrected one before its record is signed."""
KEEP_MS: Final = DAY_MS
"""How long parts of an incomplete call are kept, unless the configuration sets another time."""

GROUP_MS: Final = 10_000
"""How long a document waits for others that its platform wrote for the same call."""

NO_CALL: Final = "the call for this quality report never arrived, or was already recorded without it"
NO_REST: Final = "incomplete call: the matching start or end never arrived"
DUPLICATE_EVENT: Final = "duplicate start or end event for a call that is already complete"


@dataclass(frozen=True, slots=True)
class JoinTimeouts:
    """How long documents wait for others of the same call."""

    keep_ms: int = KEEP_MS
    """How long parts of an incomplete call wait before they become dead letters."""
    wait_ms: Mapping[str, int] = field(default_factory=dict)
    """How long a complete call waits for quality reports, by platform."""
    region: str = ""
    """The country whose emergency numbers are recognised."""

    def report_wait_ms(self, platform: str) -> int:
        """Return how long a complete call of ``platform`` waits for quality reports."""
        return self.wait_ms.get(platform, 0)

    def call_wait_ms(self, call: SourceCall) -> int:
        """Return how long a complete call waits before its record is built.

        It may wait for quality reports, for a corrected document if a field name is probably mistyped, and for other
        documents that the platform writes for the same call. An emergency call waits for no report.
        """
        may_fail_over = not call.answer_ms and call.platform in ASTERISK
        wait_ms = self.wait_ms.get(call.platform, GROUP_MS if may_fail_over else 0)
        if wait_ms and is_emergency_call(call.callee, call.request_uri, self.region):
            wait_ms = 0
        return max(wait_ms, CORRECTION_MS if call.is_mistyped else 0, GROUP_MS if call.group else 0)


class AssembledCall(NamedTuple):
    """A call that was joined from its documents, because it is complete or has waited long enough."""

    call: SourceCall
    """The call with the data of its quality reports."""
    bare: SourceCall
    """The call without the data of quality reports. It identifies the record, so a late report makes no new one."""
    parts: list[PendingDocument]


@dataclass(slots=True)
class AssemblyResult:
    """The result of joining the documents of one call: calls, dead letters, and documents that still wait."""

    calls: list[AssembledCall] = field(default_factory=list)
    dead: list[tuple[PendingDocument, str]] = field(default_factory=list)
    postponed: list[tuple[int, int]] = field(default_factory=list)
    """The number of each document that still waits, with the time at which it is checked again."""


def document_role(source: Source) -> DocumentRole:
    """Return whether a document describes a whole call, its beginning, its end, or its quality."""
    return DocumentRole(int(source.role)) if isinstance(source, SourcePart) else DocumentRole.WHOLE


class _CompleteCall(NamedTuple):
    """A complete call, and the documents that it was read from."""

    call: SourceCall
    parts: list[PendingDocument]
    due_ms: int
    """The time until which the call waits for quality reports and other documents."""


def assemble_calls(
    found: Sequence[tuple[PendingDocument, Source]], *, times: JoinTimeouts, now_ms: int, expiry_ms: int = TIME_MS_MAX
) -> AssemblyResult:
    """Join waiting documents into calls; return these, the dead letters, and the documents that still wait.

    found: all waiting documents with the same key (``merge_key``), each with its parsed form. They may describe several
    calls, as after a transfer. expiry_ms: no incomplete call expires after this time, which the chain has confirmed.
    """
    expiry_ms = min(now_ms, expiry_ms)
    result = AssemblyResult()
    wholes = [
        _CompleteCall(source, [waiter], waiter.taken_ms + times.call_wait_ms(source))
        for waiter, source in found
        if isinstance(source, SourceCall)
    ]
    wholes = _join_partial_records(wholes, result, times, now_ms=now_ms, expiry_ms=expiry_ms)
    wholes = _merge_documents_of_same_call(_merge_streaming_sessions(wholes))
    wholes = _absorb_failed_attempts(wholes + _join_parts(found, result, times, expiry_ms))
    added: dict[int, list[SourcePart]] = {index: [] for index in range(len(wholes))}
    used: dict[int, list[PendingDocument]] = {index: [] for index in range(len(wholes))}
    unused = []
    for waiter, source in found:
        if isinstance(source, SourceCall) or source.role is not PartRole.QUALITY:
            continue
        its = _find_calls_of_report(source, wholes)
        for index in its:
            added[index].append(source)
        last = max(its, key=lambda index: wholes[index].due_ms, default=None)
        if last is None or wholes[last].due_ms > now_ms:
            unused.append(waiter)
        else:
            used[last].append(waiter)
    for index, (bare, parts, due_ms) in enumerate(wholes):
        if due_ms > now_ms:
            result.postponed += [(waiter.number, due_ms) for waiter in parts]
        else:
            result.calls.append(AssembledCall(add_quality_reports(bare, added[index]), bare, [*parts, *used[index]]))
    _postpone_or_reject(unused, NO_CALL, result, times, expiry_ms)
    return result


def make_joined_legs_wait(result: AssemblyResult) -> None:
    """Turn all legs of each call with an open question into waiting letters.

    They are then retried together. A leg that waited alone would come back after the other was recorded, as a second
    call. A call that has been routed already does not wait.
    """
    calls = result.calls
    result.calls = []
    for joined in calls:
        is_routed = any(part.slip for part in joined.parts)
        if joined.call.question and joined.call.group.startswith(LEGS) and not is_routed:
            result.dead += [(part, waiting_for(joined.call).sentence()) for part in joined.parts]
        else:
            result.calls.append(joined)


def _join_partial_records(
    wholes: list[_CompleteCall], result: AssemblyResult, times: JoinTimeouts, *, now_ms: int, expiry_ms: int
) -> list[_CompleteCall]:
    """Join the partial records of long calls. Incomplete ones keep waiting, and unclear ones are rejected."""
    records = [whole for whole in wholes if whole.call.group == PARTIAL]
    if not records:
        return wholes
    joined = [whole for whole in wholes if whole.call.group != PARTIAL]
    for indexes in group_partial_records([each.call for each in records]):
        calls = [records[at].call for at in indexes]
        due_ms = max(records[at].due_ms for at in indexes)
        waiters = [waiter for at in indexes for waiter in records[at].parts]
        is_whole = len(calls) == 1 and not part_of(calls[0]).is_partial
        call = replace(calls[0], group="") if is_whole else join_partial_records(calls)
        if isinstance(call, SourceCall):
            joined.append(_CompleteCall(call, waiters, due_ms))
            continue
        if call == MISSING_PART:
            due_ms = max(waiter.taken_ms for waiter in waiters) + times.keep_ms
        if due_ms > (expiry_ms if call == MISSING_PART else now_ms):
            result.postponed += [(waiter.number, due_ms) for waiter in waiters]
        else:
            result.dead += [(waiter, call) for waiter in waiters]
    return joined


def _merge_streaming_sessions(wholes: Sequence[_CompleteCall]) -> list[_CompleteCall]:
    """Merge the parts of each streaming session into one call, which is due when its last part is due."""
    session_parts = [whole for whole in wholes if may_be_partial_session(whole.call)]
    if len(session_parts) < 2:
        return list(wholes)
    session = _CompleteCall(
        merge_sessions([whole.call for whole in session_parts]),
        [part for whole in session_parts for part in whole.parts],
        max(whole.due_ms for whole in session_parts),
    )
    return [session, *(whole for whole in wholes if not may_be_partial_session(whole.call))]


def _merge_documents_of_same_call(wholes: Sequence[_CompleteCall]) -> list[_CompleteCall]:
    """Merge the documents that a platform wrote for the same call, such as one for each telephone that rang.

    A merged call is due when the last of its documents is due.
    """
    joined = list[_CompleteCall]()
    groups = dict[tuple[str, str], list[_CompleteCall]]()
    for whole in wholes:
        if whole.call.group:
            groups.setdefault(group_key(whole.call), []).append(whole)
        else:
            joined.append(whole)
    for group in groups.values():
        calls = merge_call_documents([whole.call for whole in group])
        due_ms = max(whole.due_ms for whole in group)
        rest = [part for whole, call in zip(group, calls, strict=True) if call is None for part in whole.parts]
        for whole, call in zip(group, calls, strict=True):
            if call is not None:
                joined.append(_CompleteCall(call, [*whole.parts, *rest], due_ms))
                rest = []
    return joined


def _absorb_failed_attempts(wholes: list[_CompleteCall]) -> list[_CompleteCall]:
    """Add the documents of failed attempts to the answered call, or to the last attempt if none was answered.

    An attempt with a destination of its own stays separate, as it counts against that supplier.
    """
    if len(wholes) < 2:
        return wholes
    marked = mark_failed_dials([whole.call for whole in wholes])
    # Only the later row shows that a row was an attempt, and that one may be recorded now.
    wholes = [
        whole if call is whole.call else whole._replace(call=call, due_ms=0)
        for whole, call in zip(wholes, marked, strict=True)
    ]
    kept: list[_CompleteCall] = []
    for whole in sorted(wholes, key=lambda each: (not each.call.answer_ms, -each.call.end_ms, -each.call.sip_code)):
        outcome = next((other for other in kept if is_failed_attempt(whole.call, other.call)), None)
        if outcome is None or whole.call.group:
            kept.append(whole)
        else:
            outcome.parts.extend(whole.parts)
    return [whole for whole in wholes if any(whole is other for other in kept)]


def _find_calls_of_report(report: SourcePart, wholes: Sequence[_CompleteCall]) -> list[int]:
    """Return the indexes of the calls to which a quality report may belong.

    If any of them was answered, only answered calls are returned.
    """
    fitting = [
        index
        for index, whole in enumerate(wholes)
        if not whole.call.is_attempt and may_belong_to_call(whole.call, report)
    ]
    return [index for index in fitting if wholes[index].call.answer_ms] or fitting


def _join_parts(
    found: Sequence[tuple[PendingDocument, Source]], result: AssemblyResult, times: JoinTimeouts, expiry_ms: int
) -> list[_CompleteCall]:
    """Join the begin and end documents of calls; those without a counterpart keep waiting.

    If a dialog has several end documents, as when both sides hung up at once, the earliest one counts.
    """
    begins, ends = (
        sorted(
            (
                (waiter, source)
                for waiter, source in found
                if isinstance(source, SourcePart) and source.role is role and source.call is not None
            ),
            key=_sort_key,
        )
        for role in (PartRole.BEGIN, PartRole.END)
    )
    wholes: list[_CompleteCall] = []
    taken: set[int] = set()
    dialogs: list[SourceCall] = []
    for begin, first in begins:
        matching = [(end, last) for end, last in ends if end.number not in taken and _are_of_one_dialog(first, last)]
        if any(may_belong_to_call(dialog, first) for dialog in dialogs):
            result.dead.append((begin, DUPLICATE_EVENT))
        elif not matching:
            _postpone_or_reject([begin], NO_REST, result, times, expiry_ms)
        else:
            taken.update(end.number for end, _ in matching)
            whole = _join_first_match(begin, first, matching, result, times)
            if whole is not None:
                wholes.append(whole)
                dialogs.append(whole.call)
    _postpone_or_reject([end for end, _ in ends if end.number not in taken], NO_REST, result, times, expiry_ms)
    return wholes


def _join_first_match(
    begin: PendingDocument,
    first: SourcePart,
    matching: Sequence[tuple[PendingDocument, SourcePart]],
    result: AssemblyResult,
    times: JoinTimeouts,
) -> _CompleteCall | None:
    """Join a begin document with the first end document that does not contradict it.

    Returns None if all end documents contradict it.
    """
    whole = None
    reason = ""
    for end, last in matching:
        if whole is not None:
            result.dead.append((end, DUPLICATE_EVENT))
            continue
        try:
            call = merge_call(first, last)
            is_urgent = is_emergency_call(call.callee, call.request_uri, times.region)
            due_ms = max(begin.taken_ms, end.taken_ms) + (0 if is_urgent else times.report_wait_ms(first.platform))
            whole = _CompleteCall(call, [begin, end], due_ms)
        except FieldError as error:
            reason = error.sentence()
            result.dead.append((end, reason))
    if whole is None:
        result.dead.append((begin, reason))
    return whole


def _are_of_one_dialog(begin: SourcePart, end: SourcePart) -> bool:
    return begin.call is not None and may_belong_to_call(begin.call, end)


def _sort_key(part: tuple[PendingDocument, SourcePart]) -> tuple[int, int, bytes]:
    """Return a sort key from a document's content, so that the order of arrival does not matter."""
    call = part[1].call
    return (call.end_ms, call.setup_ms, part[0].document) if call is not None else (0, 0, part[0].document)


def _postpone_or_reject(
    waiters: Sequence[PendingDocument], reason: str, result: AssemblyResult, times: JoinTimeouts, expiry_ms: int
) -> None:
    """Keep documents waiting, and reject those that have waited too long, with ``reason``."""
    for waiter in waiters:
        due_ms = waiter.taken_ms + times.keep_ms
        if due_ms > expiry_ms:
            result.postponed.append((waiter.number, due_ms))
        else:
            result.dead.append((waiter, reason))
