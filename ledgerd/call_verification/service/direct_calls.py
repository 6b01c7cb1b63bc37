"""Follows calls that a proxy takes straight to a user's phone, so that no proxy asks for a verdict on them.

Without a verdict, the user could not refuse such a call, and would never hear of its end. So the sending carrier
reports arrival and end to the user's carrier, which answers with a refusal. Both may be the same carrier. If a proxy of
the user's carrier does see the call, its reports count instead.

Messages are lost while two nodes reconnect, and nobody acknowledges these, so the sending carrier repeats its own.

Source: docs/spec/protocol.md, "Calls".
"""

from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

import msgspec

from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.call_verification.arrived_calls import FIRST_FAILURE, make_call_end
from ledgerd.call_verification.messages import (
    CallAnnouncement,
    CallArrival,
    CallDecision,
    CallEnd,
    CallMessage,
    UserDecision,
    Verdict,
)
from ledgerd.call_verification.sent_calls import ANSWERED_CALL_TTL_MS
from ledgerd.call_verification.service.user_decisions import UNDECIDED_MS
from ledgerd.call_verification.service.user_subscriptions import CALLS_MAX, UserSubscriptions
from ledgerd.call_verification.ttl_cache import TTLCache

POLL_MS_MIN: Final = 50
POLL_MS_MAX: Final = 500
"""A proxy asks often at first, when block lists answer, and then as often as suits a person who declines."""
REPEAT_INTERVAL_MS: Final = 3_000
END_REPEATS: Final = 10


class _RepeatedEnd(NamedTuple):
    due_ms: int
    repeats_left: int
    member_id: str
    end: CallEnd


class _DirectCall(msgspec.Struct, gc=False):
    member_id: str
    """The user's carrier."""
    announcement: CallAnnouncement
    began_ms: int
    """By the monotonic clock."""
    answer_ms: int = 0
    """By the wall clock; 0 before the answer."""
    report_due_ms: int = 0
    """When to report the arrival next, by the monotonic clock. A refusal is repeated in reply."""
    is_refused: bool = False


class DirectCalls:
    """Both carriers' part in calls that go straight to a user's phone."""

    def __init__(
        self,
        subscriptions: UserSubscriptions,
        send: Callable[[str, CallMessage], object],
        carrier_of: Callable[[str], str | None],
    ) -> None:
        """send: sends a message to a member, which may be this node's. carrier_of: returns who serves a number."""
        self._subscriptions = subscriptions
        self._send = send
        self._carrier_of = carrier_of
        self._calls: TTLCache[_DirectCall] = TTLCache(CALLS_MAX)
        self._ends: deque[_RepeatedEnd] = deque(maxlen=CALLS_MAX)
        subscriptions.on_direct_refusal = self._report_refusal

    # -- the sending carrier -------------------------------------------------------------------------------------------

    def add(self, member_id: str, announcement: CallAnnouncement) -> int:
        """Follow a call to a user of a member; return after how many milliseconds the proxy should ask about it."""
        announcement_id = announcement.announcement_id
        time_ms = steady_ms()
        self._calls.expire(time_ms)
        if self._calls.get(announcement_id) is None:
            self._calls.put(
                announcement_id, _DirectCall(member_id, announcement, time_ms), time_ms + ANSWERED_CALL_TTL_MS
            )
        return POLL_MS_MIN

    def on_call_ringing(self, announcement_id: bytes) -> tuple[bool, int]:
        """Return whether the user has refused a call, and when to ask again: 0 if that cannot change any more."""
        call = self._calls.get(announcement_id)
        if call is None:
            return False, 0
        if steady_ms() >= call.report_due_ms:
            if call.report_due_ms and not call.answer_ms:
                self._send(call.member_id, msgspec.structs.replace(call.announcement, sent_ms=now_ms()))
            call.report_due_ms = steady_ms() + REPEAT_INTERVAL_MS
            self._send(call.member_id, CallArrival(announcement_id, Verdict.ANNOUNCED, now_ms()))
        if call.answer_ms:
            return False, 0
        if call.is_refused or self._subscriptions.decisions.is_refused(announcement_id, call.announcement.callee):
            return True, 0
        rung_ms = steady_ms() - call.began_ms
        if rung_ms > UNDECIDED_MS + POLL_MS_MAX:
            return False, 0
        return False, min(max(rung_ms // 2, POLL_MS_MIN), POLL_MS_MAX)

    def on_decision(self, member_id: str, message: UserDecision) -> None:
        """Process the decision of another carrier's user, if the call was sent to that carrier."""
        call = self._calls.get(message.announcement_id)
        if call is not None and call.member_id == member_id and message.answer is CallDecision.REFUSED:
            call.is_refused = True

    def on_call_answered(self, announcement_id: bytes) -> None:
        """Record that this carrier's proxy has seen an answer."""
        call = self._calls.get(announcement_id)
        if call is not None and not call.answer_ms:
            call.answer_ms = now_ms()

    def on_call_ended(self, announcement_id: bytes, sip_code: int, duration_ms: int = 0) -> None:
        """Report to the user's carrier that a call has ended, unless it was answered on another route and goes on."""
        call = self._calls.get(announcement_id)
        if call is None or (call.answer_ms and sip_code >= FIRST_FAILURE):
            return
        self._calls.pop(announcement_id)
        end = make_call_end(
            announcement_id, sip_code, answer_ms=call.answer_ms, end_ms=now_ms(), duration_ms=duration_ms
        )
        self._report_end(call.member_id, end, END_REPEATS)

    def repeat_ends(self) -> None:
        """Send the reports of ended calls that are due again."""
        while self._ends and self._ends[0].due_ms <= steady_ms():
            repeated = self._ends.popleft()
            self._report_end(repeated.member_id, repeated.end, repeated.repeats_left - 1)

    def _report_end(self, member_id: str, end: CallEnd, repeats: int) -> None:
        self._send(member_id, end)
        if repeats:
            self._ends.append(_RepeatedEnd(steady_ms() + REPEAT_INTERVAL_MS, repeats, member_id, end))

    # -- the user's carrier --------------------------------------------------------------------------------------------

    def on_report(self, member_id: str, report: CallArrival | CallEnd) -> bool:
        """Notify the user of a report by the member that announced the call; return False for any other report."""
        announcement_id = report.announcement_id
        call = self._subscriptions.find_call(announcement_id, is_caller=False)
        if call is None or call.carrier != member_id or (call.has_arrived and not call.is_direct):
            return False
        if isinstance(report, CallEnd):
            self._subscriptions.on_call_ended(report)
            return True
        if report.verdict is not Verdict.ANNOUNCED:
            return False
        # A member's word counts only for its own numbers.
        is_confirmed = bool(call.other) and self._carrier_of(call.other) == member_id
        verdict = Verdict.ANNOUNCED if is_confirmed else Verdict.UNKNOWN
        if self._subscriptions.on_call_arrived(announcement_id, call.number, verdict, is_refused=False, is_direct=True):
            self._report_refusal(announcement_id, member_id, call.number)
        return True

    def _report_refusal(self, announcement_id: bytes, member_id: str, callee: str) -> None:
        self._send(member_id, UserDecision(announcement_id, callee, CallDecision.REFUSED))
