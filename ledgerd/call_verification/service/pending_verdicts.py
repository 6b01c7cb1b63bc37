"""Holds verdicts that are still open until the caller's carrier announces, confirms or denies the call.

A proxy waits some milliseconds. If the answer takes longer, the call rings, and the proxy asks again.

Source: docs/spec/protocol.md, "Calls".
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import msgspec
from msgspec.structs import replace

from ledgerd.base.runtime.clock import steady_ms
from ledgerd.call_verification.announcements import IncomingCall
from ledgerd.call_verification.messages import ConfirmationStatus, NumberAnswer, Verdict
from ledgerd.call_verification.numbers import NO_CALL_ID
from ledgerd.call_verification.question_batches import OnAnswer
from ledgerd.call_verification.ttl_cache import TTLCache
from ledgerd.call_verification.verdicts import Assessment

WAIT_S: Final = 0.030
"""How much later than the INVITE an announcement may arrive."""
WAIT_S_MIN: Final = 0.005
OPEN_MS: Final = 4_000
"""How long an answer is waited for: few phones are answered sooner."""
OPEN_MAX: Final = 20_000
LATE_MS: Final = 3_000
"""If a call is announced within this time after the verdict ``contradicted``, its announcement was late."""
DISTRUST_MS: Final = 10_000
"""For so long after a late announcement, denials of its carrier do not count, because its proxies are overloaded."""
RETRY_DELAY_MS_MIN: Final = 50
RETRY_DELAY_MS_MAX: Final = 400
"""A denial takes effect only when the proxy asks again, which must be while the call still rings."""


class _Inquiry(msgspec.Struct, gc=False):
    """A question to the carrier of the shown number, whether a call is genuine, and its answer."""

    began_ms: int
    on_answer: Callable[[], object] = int
    """Wakes the proxy's request, if one is waiting."""
    is_asked: bool = False
    statement: ConfirmationStatus | None = None
    """None before the answer."""


class PendingVerdicts:
    """Waits briefly for other carriers' messages while they may still change the verdict on a call.

    Attributes:
        lateness_s: by how much timers of this process are late on average; the waiting time is shortened accordingly.
    """

    def __init__(
        self,
        assess: Callable[[IncomingCall], Assessment],
        expected_ms: Callable[[str], int],
        ask: Callable[[IncomingCall, Assessment, OnAnswer], None],
    ) -> None:
        """assess: returns the verdict by what is known now. ask: asks the verdict's ``pending_member`` about a call.

        expected_ms: returns how long a member takes to answer, 0 if it cannot.
        """
        self._assess = assess
        self._expected_ms = expected_ms
        self._ask = ask
        self.lateness_s = 0.0
        self._inquiries: TTLCache[_Inquiry] = TTLCache(OPEN_MAX)
        self._waiting: dict[str, set[asyncio.Event]] = {}
        """By callee: requests to be woken by an announcement."""
        self._contradicted: TTLCache[int] = TTLCache(OPEN_MAX)
        """Caller and callee of calls that their carrier has denied, and when they arrived."""
        self._late_ms: dict[str, int] = {}
        """By member: when an announcement was late for the last time."""
        self._has_missed_denial = False

    def take_missed_denial(self) -> bool:
        """Return whether a call has passed since the last check because an answer was missing or not credible."""
        has_missed = self._has_missed_denial
        self._has_missed_denial = False
        return has_missed

    def __len__(self) -> int:
        return len(self._waiting)

    def on_call_announced(self, member_id: str, caller: str, callee: str) -> None:
        """Wake the requests that wait for the announcement of a call to ``callee``; record whether it came too late."""
        arrived_ms = self._contradicted.pop(f"{caller}>{callee}".encode()) if len(self._contradicted) else None
        if arrived_ms is not None and steady_ms() - arrived_ms > 1000 * WAIT_S:
            self._late_ms[member_id] = steady_ms()
        for event in self._waiting.get(callee, ()):
            event.set()

    def wake_all_requests(self) -> None:
        """Wake all waiting requests, because a call was confirmed."""
        for waiting in self._waiting.values():
            for event in waiting:
                event.set()

    async def wait_for_verdict(self, call: IncomingCall) -> tuple[Assessment, int]:
        """Wait briefly for a final verdict; return the present one, and after how many milliseconds to ask again.

        0 means that the verdict is final, and the proxy need not ask again.
        """
        inquiry = self._get_inquiry(call)
        event = asyncio.Event()
        inquiry.on_answer = wake = event.set
        with self._register_waiting(call.callee or "", event):
            try:
                async with asyncio.timeout(max(WAIT_S - 2 * self.lateness_s, WAIT_S_MIN)):
                    found = await self._wait_for_answers(call, inquiry, event)
            except TimeoutError:
                found = self._assess(call)
        if inquiry.on_answer is wake:
            inquiry.on_answer = int
        if not found.may_be_denied:
            return found, 0
        member_id = found.pending_member
        waited_ms = steady_ms() - inquiry.began_ms
        if inquiry.statement is None:
            expected_ms = self._expected_ms(member_id) if waited_ms < OPEN_MS else 0
            self._has_missed_denial |= not expected_ms
            found = replace(found, why=f"{member_id} did not confirm in time whether it sent this call")
            # The longer it takes, the less often a proxy asks.
            return found, expected_ms and min(max(expected_ms, waited_ms, RETRY_DELAY_MS_MIN), RETRY_DELAY_MS_MAX)
        if inquiry.statement is ConfirmationStatus.DENIED and self._is_denial_credible(
            call, inquiry.began_ms, member_id
        ):
            why = f"{member_id} did not send this call, and states that it is the number's only carrier"
            return Assessment(Verdict.CONTRADICTED, found.match, why, member_id), 0
        self._has_missed_denial |= inquiry.statement is ConfirmationStatus.DENIED
        return found, 0

    def _is_denial_credible(self, call: IncomingCall, began_ms: int, member_id: str) -> bool:
        """Return whether a member's denial of a call counts.

        The denial does not count if the member has lately denied another call, and announced that call afterwards.
        """
        time_ms = steady_ms()
        self._contradicted.expire(time_ms)
        self._contradicted.put(f"{call.caller}>{call.callee}".encode(), began_ms, time_ms + LATE_MS)
        return time_ms >= self._late_ms.get(member_id, -DISTRUST_MS) + DISTRUST_MS

    def _get_inquiry(self, call: IncomingCall) -> _Inquiry:
        """Return the inquiry to the caller's carrier that an earlier request began about this call, or a new one."""
        time_ms = steady_ms()
        if call.call_id_hash == NO_CALL_ID:
            return _Inquiry(time_ms)
        key = call.call_id_hash + f"{call.caller}>{call.callee}".encode()
        self._inquiries.expire(time_ms)
        inquiry = self._inquiries.get(key)
        if inquiry is None:
            inquiry = _Inquiry(time_ms)
            # Longer than anybody asks: a proxy that came a moment too late would begin again, and again.
            self._inquiries.put(key, inquiry, time_ms + OPEN_MS + 5 * RETRY_DELAY_MS_MAX)
        return inquiry

    async def _wait_for_answers(self, call: IncomingCall, inquiry: _Inquiry, event: asyncio.Event) -> Assessment:
        """Wait until no message can change the verdict any more, and return it."""
        while True:
            found = self._assess(call)
            if not found.pending_member or inquiry.statement is not None:
                return found
            if not inquiry.is_asked:
                inquiry.is_asked = True

                def on_answer(answer: NumberAnswer) -> None:
                    inquiry.statement = answer.statement
                    inquiry.on_answer()

                self._ask(call, found, on_answer)
                continue
            await event.wait()
            event.clear()

    @contextmanager
    def _register_waiting(self, callee: str, event: asyncio.Event) -> Iterator[None]:
        self._waiting.setdefault(callee, set()).add(event)
        try:
            yield
        finally:
            waiting = self._waiting[callee]
            waiting.discard(event)
            if not waiting:
                del self._waiting[callee]
