"""Tracks calls from other carriers that have arrived here, and queues reports on them for these carriers.

Source: docs/spec/protocol.md, "Calls".
"""

from typing import Final

import msgspec

from ledgerd.call_verification.announcements import ID_BYTES, RINGING_MS, split_ids
from ledgerd.call_verification.messages import REPORTS_MAX, CallArrival, CallEnd, Reports
from ledgerd.call_verification.sent_calls import ANSWERED_CALL_TTL_MS, CALLS_MAX
from ledgerd.call_verification.ttl_cache import TTLCache

SAME_CALLER_MAX: Final = 32
"""Maximum number of calls that can be found by one caller's number."""
FIRST_SUCCESS: Final = 200
FIRST_FAILURE: Final = 300
"""The lowest SIP response code that means that a call was not answered."""


def make_call_end(announcement_id: bytes, sip_code: int, *, answer_ms: int, end_ms: int, duration_ms: int) -> CallEnd:
    """Return the report on a call's end.

    answer_ms, end_ms: when this node read the proxy's reports; ``answer_ms`` is 0 if there was none.
    duration_ms: as the proxy measured it; 0 if it does not say.
    """
    if not answer_ms and FIRST_SUCCESS <= sip_code < FIRST_FAILURE:
        # A proxy reports from several processes, so the end of a very short call can overtake its answer.
        answer_ms = end_ms
    if answer_ms and duration_ms:
        # A report can be late but never early, so the one that implies the earlier answer is the more exact.
        answer_ms = min(answer_ms, end_ms - duration_ms)
        end_ms = answer_ms + duration_ms
    return CallEnd(announcement_id, answer_ms, end_ms, sip_code)


class ArrivedCall(msgspec.Struct, gc=False):
    """A call that another carrier announced in advance, and that has arrived and rings or was answered."""

    member_id: str
    """The member that announced the call."""
    answer_ms: int = 0
    """Time of the answer by the wall clock; 0 before it."""
    answered_ms: int = 0
    """Time of the answer by the monotonic clock."""
    is_altered: bool = False
    """So far, the call has arrived only with another caller or callee than announced."""


class ArrivedCalls:
    """Calls of other carriers that have arrived, by the id under which they were announced.

    now_ms: time by the monotonic clock. wall_ms: time by the wall clock.
    """

    def __init__(self, calls_max: int = CALLS_MAX) -> None:
        self._calls: TTLCache[ArrivedCall] = TTLCache(calls_max)
        self._by_caller: TTLCache[bytes] = TTLCache(calls_max)
        """Digits of a caller -> concatenated ids, the newest first; some of the calls may have ended."""

    def __len__(self) -> int:
        return len(self._calls)

    def __contains__(self, announcement_id: bytes) -> bool:
        return self._calls.get(announcement_id) is not None

    def is_ringing(self, announcement_id: bytes) -> bool:
        """Return whether a call has arrived and was not answered yet."""
        call = self._calls.get(announcement_id)
        return call is not None and not call.answer_ms

    def latest_call_from(self, caller: str, member_id: str) -> bytes:
        """Return the announcement id of the newest call from ``caller`` that a member announced; empty if none."""
        for one in split_ids(self._by_caller.get(caller.encode()) or b""):
            call = self._calls.get(one)
            if call is not None and call.member_id == member_id and not call.is_altered:
                return one
        return b""

    def add(self, announcement_id: bytes, member_id: str, *, is_altered: bool, now_ms: int, caller: str = "") -> bool:
        """Add a call that has arrived; return whether its arrival still has to be reported to the caller's carrier."""
        call = self._calls.get(announcement_id)
        if call is not None and (is_altered or not call.is_altered):
            return False
        self._calls.put(announcement_id, ArrivedCall(member_id, is_altered=is_altered), now_ms + RINGING_MS)
        if caller:
            key = caller.encode()
            ids = announcement_id
            before = self._by_caller.get(key)
            if before:
                present = [one for one in split_ids(before) if one in self and one != announcement_id]
                ids = b"".join([announcement_id, *present])[: SAME_CALLER_MAX * ID_BYTES]
            self._by_caller.put(key, ids, now_ms + ANSWERED_CALL_TTL_MS)
        return True

    def on_call_answered(self, announcement_id: bytes, *, now_ms: int, wall_ms: int) -> bool:
        """Record an answer; return False if the call is unknown."""
        call = self._calls.get(announcement_id)
        if call is None:
            return False
        if not call.answer_ms:
            call.answer_ms = wall_ms
            call.answered_ms = now_ms
        self._calls.set_expiry(announcement_id, now_ms + ANSWERED_CALL_TTL_MS)
        return True

    def on_call_ended(
        self, announcement_id: bytes, sip_code: int, *, now_ms: int, wall_ms: int, duration_ms: int = 0
    ) -> tuple[str, CallEnd] | None:
        """Remove a call that has ended; return the member that announced it, and the report on its end for that member.

        Returns None if the call is unknown, or if it was answered on another route and goes on there.
        """
        call = self._calls.get(announcement_id)
        if call is None or (call.answer_ms and sip_code >= FIRST_FAILURE):
            # It arrived on several routes at once, and was answered on another one.
            return None
        self._calls.pop(announcement_id)
        end_ms = call.answer_ms + now_ms - call.answered_ms if call.answer_ms else wall_ms
        end = make_call_end(announcement_id, sip_code, answer_ms=call.answer_ms, end_ms=end_ms, duration_ms=duration_ms)
        return call.member_id, end

    def expire(self, now_ms: int) -> None:
        """Remove calls that are too old to be still going on."""
        self._calls.expire(now_ms)
        self._by_caller.expire(now_ms)


class ReportQueue:
    """Reports on arrived calls that wait until several can be sent to a member in one message."""

    def __init__(self) -> None:
        self._reports: dict[str, tuple[list[CallArrival], list[CallEnd]]] = {}

    def add(self, member_id: str, report: CallArrival | CallEnd) -> None:
        """Queue a report for a member."""
        arrived, ended = self._reports.setdefault(member_id, ([], []))
        if isinstance(report, CallArrival):
            arrived.append(report)
        else:
            ended.append(report)

    def drain(self) -> list[tuple[str, Reports]]:
        """Empty the queue; return its reports in as few messages as possible, each with the member to send it to."""
        reports = self._reports
        self._reports = {}
        return [
            (member_id, Reports(arrived[at : at + REPORTS_MAX], ended[at : at + REPORTS_MAX]))
            for member_id, (arrived, ended) in reports.items()
            for at in range(0, max(len(arrived), len(ended)), REPORTS_MAX)
        ]
