"""Raises alarms about sent calls that did not arrive, or that differ from what the callee's carrier reports.

Source: docs/develop/api.md, "Call verification".
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.call_verification.alarms import NOT_ARRIVED, Alarm
from ledgerd.call_verification.messages import ConfirmationStatus, NumberAnswer, NumberQuestion
from ledgerd.call_verification.numbers import callee_tag_of
from ledgerd.call_verification.question_batches import OnAnswer
from ledgerd.call_verification.sent_calls import CallMismatch, SentCall

REPORT_S: Final = 0.5
"""How long the report of an arrival may follow a member's answer: reports are sent in batches, four times a second."""
SILENT_MS: Final = 60_000
"""The least time between two alarms about a member that has never reported an arrival.

Perhaps its proxies do not verify calls, and so it has nothing to report.
"""


class MismatchAlarms:
    """Raises alarms for mismatches between calls as sent and as they arrived, unless there is a harmless reason."""

    def __init__(
        self,
        raise_alarm: Callable[[Alarm], object],
        has_all_reports: Callable[[str], bool],
        ask: Callable[[str, NumberQuestion, OnAnswer], None],
    ) -> None:
        """has_all_reports: returns whether no report of a member was lost. ask: asks a member about a number."""
        self._raise_alarm = raise_alarm
        self._has_all_reports = has_all_reports
        self._ask = ask
        self._reporting: set[str] = set()
        """Members that have reported an arrival."""
        self._silent_ms: dict[str, int] = {}
        """By member that has never reported an arrival: when the last alarm was raised."""

    def on_arrival_report(self, member_id: str) -> None:
        """Record that a member reports arrivals: from now on, a missing report means that a call did not arrive."""
        self._reporting.add(member_id)

    def process_mismatch(self, mismatch: CallMismatch | None) -> None:
        """Raise an alarm for a mismatch; do nothing for None.

        No alarm is raised for a call that seems not to have arrived if reports of the callee's carrier may be lost.
        """
        if mismatch is None:
            return
        call = mismatch.call
        is_lost = mismatch.kind == NOT_ARRIVED
        if is_lost and not self._is_missing(call):
            return
        alarm = Alarm(
            mismatch.kind,
            now_ms(),
            member_id=call.member_id,
            route=call.route,
            id=mismatch.announcement_id.hex(),
            caller=call.caller,
            callee=call.callee,
            call_id=call.call_id,
        )
        if is_lost:
            self._ask_before_alarm(alarm, call)
        else:
            self._log_and_raise(alarm)

    def _is_missing(self, call: SentCall) -> bool:
        """Return whether no member has reported a call's arrival, and no such report can have been lost."""
        return not call.arrived_ms and self._has_all_reports(call.member_id) and self._has_all_reports(call.also_id)

    def _ask_before_alarm(self, alarm: Alarm, call: SentCall) -> None:
        """Raise an alarm once each member that may get a call has answered, and none says that the number is ported.

        A stalled node reports no arrivals either, so silence proves nothing. A node answers only after it has read its
        proxies' requests.
        """
        members = {call.member_id, call.also_id} - {""}
        awaited = set(members)

        def on_answer(member_id: str, answer: NumberAnswer) -> None:
            if answer.statement is ConfirmationStatus.ELSEWHERE:
                return
            awaited.remove(member_id)
            if not awaited:
                asyncio.get_running_loop().call_later(REPORT_S, self._raise_not_arrived, alarm, call)

        for member_id in members:
            self._ask(member_id, NumberQuestion(call.callee, callee_tag_of(""), None), partial(on_answer, member_id))

    def _raise_not_arrived(self, alarm: Alarm, call: SentCall) -> None:
        """Raise an alarm for a call that is still missing.

        If the callee's carrier has never reported any arrival, there is at most one such alarm a minute.
        """
        if not self._is_missing(call):
            return
        member_id = alarm.member_id
        time_ms = steady_ms()
        if member_id not in self._reporting:
            if time_ms < self._silent_ms.get(member_id, -SILENT_MS) + SILENT_MS:
                return
            self._silent_ms[member_id] = time_ms
            why = f"{member_id} has never reported an incoming call: check that its proxies request verdicts"
            alarm = replace(alarm, why=why)
        self._log_and_raise(alarm)

    def _log_and_raise(self, alarm: Alarm) -> None:
        get_log("calls").warning(alarm.kind, member=alarm.member_id, route=alarm.route, id=alarm.id, why=alarm.why)
        self._raise_alarm(alarm)
