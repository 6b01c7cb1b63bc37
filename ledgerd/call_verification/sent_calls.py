"""Tracks the calls that this carrier sends, and detects false answer supervision (FAS) and other mismatches.

A call that is answered, and so billed, but never arrived at the callee's carrier was answered on the way, or ended
through a SIM box.

Source: docs/spec/protocol.md, "Calls".
"""

from collections import deque
from collections.abc import Iterator
from typing import Final, NamedTuple

import msgspec

from ledger.util.time_units import HOUR_MS
from ledgerd.call_verification.alarms import ALTERED, LONGER, NOT_ANSWERED, NOT_ARRIVED
from ledgerd.call_verification.announcements import ID_BYTES, RINGING_MS, split_ids
from ledgerd.call_verification.messages import (
    CallAnnouncement,
    CallArrival,
    CallConfirmation,
    CallEnd,
    ForwardedCall,
    Verdict,
)
from ledgerd.call_verification.numbers import call_id_hash_of, callee_tag_of
from ledgerd.call_verification.ttl_cache import TTLCache, join_time_and_key, key_of, time_of

ARRIVAL_MS: Final = 2_000
"""How long after the answer the report ``CallArrival`` may come."""
ANSWERED_CALL_TTL_MS: Final = 12 * HOUR_MS
ENDED_MS: Final = 60_000
"""How long after the end of a call the other carrier's report ``CallEnd`` may come."""
REPEAT_MS: Final = 20_000
"""Announcements are repeated this often until the call is answered: two of three may be lost."""
REPEAT_BATCH_SIZE: Final = 250
CHECK_BATCH_SIZE: Final = 5_000
CALLS_MAX: Final = 250_000
FORWARDED_MAX: Final = 4
"""How often one call may be forwarded: enough for several telephones that ring at once."""
SAME_NUMBER_MAX: Final = 32
"""Maximum number of calls that can be found by one number."""
TRANSIT_MS: Final = 3_000
"""How long a call takes to reach the callee's carrier on its first route."""
FAILOVER_MS: Final = 35_000
"""The same after one route has not responded (RFC 3261, Timer B)."""
EXTENSION_DIGITS: Final = 4
"""Numbers that differ only in so many last digits may belong to one company."""
DURATION_TOLERANCE_MS: Final = 5_000
"""By how much a call may be longer here than at the callee's carrier without an alarm."""


class SentCall(msgspec.Struct, gc=False):
    """A call that this carrier sends. Times are those of a monotonic clock; 0 if the event has not happened."""

    member_id: str
    """The member to which the call was announced first; empty if no member serves the callee's number."""
    caller: str
    callee: str
    """Empty if it could not be read."""
    call_id: str
    route: str
    """The trunk or carrier by which the proxy sent it, as the proxy calls it."""
    announced_ms: int
    arrived_ms: int = 0
    answered_ms: int = 0
    ended_ms: int = 0
    talked_ms: int = -1
    """Duration as reported by the callee's carrier, 0 if it was not answered there; -1 if unknown."""
    came_ms: int = 0
    """When it last arrived at the callee's carrier, by the clock there: a proxy may try one route after the other."""
    is_altered: bool = False
    """The call has also arrived with another caller or callee than announced."""
    forwarded: int = 0
    """How often it was forwarded."""
    also_id: str = ""
    """Another member that may get the call: the user is registered there, or the number is ported to it."""
    is_announced: bool = True
    """False if the call was not announced in time: then a missing report of its arrival proves nothing."""
    is_located: bool = False
    """The call goes straight to its user's address, so the callee's carrier may never see it."""
    is_rerouted: bool = False
    """The proxy asked for the user's address, but sent the call by its default route without one."""
    came_from: bytes = b""
    """For a forwarded call: the id under which it was announced before it was forwarded; empty for other calls."""

    def make_announcement(self, announcement_id: bytes, now_ms: int) -> CallAnnouncement | CallConfirmation:
        """Return the message that announces this call, or confirms a forwarded one; ``now_ms``: by the wall clock."""
        if self.came_from:
            # Whoever forwards it announces it.
            return CallConfirmation(announcement_id)
        return CallAnnouncement(announcement_id, self.caller, self.callee, call_id_hash_of(self.call_id), now_ms)

    def may_arrive_at(self, member_id: str) -> bool:
        """Return whether the call may arrive at a member, so that its reports on the call count."""
        return bool(member_id) and member_id in (self.member_id, self.also_id)

    def may_arrive_as(self, caller: str, member_id: str, at_ms: int) -> bool:
        """Return whether this may be the call that reaches a member at ``at_ms`` with another caller's number."""
        if self.arrived_ms:
            return False
        is_related_caller = not self.caller or self.caller[:-EXTENSION_DIGITS] == caller[:-EXTENSION_DIGITS]
        if is_related_caller:
            return True
        # A call that was meant for another carrier reaches this member only if the callee's number is ported.
        return at_ms - self.announced_ms <= (FAILOVER_MS if self.may_arrive_at(member_id) else TRANSIT_MS)


class CallMismatch(NamedTuple):
    """A difference between a call as it was sent and as it arrived; ``kind`` is one of ``call_verification.alarms``."""

    kind: str
    announcement_id: bytes
    call: SentCall


class SentCalls:
    """The calls that this carrier sends, until they have ended. All times are those of a monotonic clock."""

    def __init__(self, *, arrival_ms: int = ARRIVAL_MS, calls_max: int = CALLS_MAX) -> None:
        self._arrival_ms = arrival_ms
        self._calls: TTLCache[SentCall] = TTLCache(calls_max)
        self._by_caller: TTLCache[bytes] = TTLCache(calls_max)
        """Digits of a caller -> concatenated ids, the newest last; some of the calls may have ended."""
        self._by_callee: TTLCache[bytes] = TTLCache(calls_max)
        """Tag of a callee -> concatenated ids, the newest last; some of the calls are answered or have ended."""
        self._unconfirmed: deque[bytes] = deque()
        """Ids of the calls that were answered here and are not known to have arrived, in the order of their answers."""
        self._ringing: dict[str, deque[bytes]] = {}
        """By member: ids of the calls to announce again, each with the time of its last announcement, in that order."""
        self._restarted_ms: dict[str, int] = {}
        """When a node of a member restarted last, and so knew of no calls."""

    def __len__(self) -> int:
        return len(self._calls)

    def get(self, announcement_id: bytes) -> SentCall | None:
        """Return a call, or None."""
        return self._calls.get(announcement_id)

    def is_rerouted(self, announcement_id: bytes) -> bool:
        """Return whether a call is known, and took a default route instead of going to its user's address."""
        call = self._calls.get(announcement_id)
        return call is not None and call.is_rerouted

    def add(self, announcement_id: bytes, call: SentCall) -> None:
        """Add a call that is about to be announced."""
        self._calls.put(announcement_id, call, call.announced_ms + RINGING_MS)
        _add_to_index(self._by_callee, _callee_key(call.callee), announcement_id, call.announced_ms + RINGING_MS)
        if call.caller:
            _add_to_index(
                self._by_caller, call.caller.encode(), announcement_id, call.announced_ms + ANSWERED_CALL_TTL_MS
            )
        for member_id in filter(None, (call.member_id, call.also_id)):
            self._ringing.setdefault(member_id, deque()).append(join_time_and_key(call.announced_ms, announcement_id))

    def find_ringing_call(self, caller: str, callee_tag: int) -> bytes:
        """Return the announcement id of a ringing call from ``caller`` to the callee with this tag; empty if none.

        callee_tag: short hash of the called number, see ``callee_tag_of``.
        """
        return next((one for one, call in self._ringing_calls_to(callee_tag) if call.caller == caller), b"")

    def find_by_call_id(self, call_id: str, callee: str) -> bytes:
        """Return the announcement id of the latest ringing call to ``callee`` with this Call-ID; empty if none."""
        ringing = self._ringing_calls_to(callee_tag_of(callee))
        matches = [one for one, call in ringing if call.call_id == call_id and call.callee == callee]
        return matches[-1] if matches and call_id else b""

    def add_arrival_member(self, announcement_id: bytes, member_id: str) -> None:
        """Record another member at which a call has arrived, for example because the callee's number is ported."""
        call = self._calls.get(announcement_id)
        if call is not None and not (call.may_arrive_at(member_id) or call.also_id or call.arrived_ms):
            call.also_id = member_id

    def may_have_sent(self, caller: str, callee_tag: int, *, member_id: str, arrived_ms: int) -> bool:
        """Return whether this carrier may have sent a call that arrived at a member with the number ``caller``.

        That is so if ``caller`` is in a call with somebody else, who may have forwarded that call. It is also so if
        a call to the callee is on its way there: that call may show another number than was announced. Many callees
        share a tag, so a call that merely rings somewhere is not enough.

        callee_tag: short hash of the called number, see ``callee_tag_of``.
        """
        for one in split_ids(self._by_caller.get(caller.encode()) or b""):
            call = self._calls.get(one)
            if call is not None and not call.ended_ms and callee_tag_of(call.callee) != callee_tag:
                return True
        if any(call.may_arrive_as(caller, member_id, arrived_ms) for _, call in self._ringing_calls_to(callee_tag)):
            return True
        # Neither number could be read: it may be any call.
        return any(not call.caller for _, call in self._ringing_calls_to(callee_tag_of("")))

    def _ringing_calls_to(self, callee_tag: int) -> Iterator[tuple[bytes, SentCall]]:
        for one in split_ids(self._by_callee.get(callee_tag.to_bytes(2)) or b""):
            call = self._calls.get(one)
            if call is not None and not (call.answered_ms or call.ended_ms):
                yield one, call

    def on_announcement_failed(self, announcement_id: bytes) -> None:
        """Record that a call could not be announced; ``take_due_announcements`` returns it when it is time to retry."""
        call = self._calls.get(announcement_id)
        if call is not None:
            call.is_announced = False

    def on_node_restarted(self, member_id: str, *, now_ms: int) -> None:
        """Have all ringing calls announced again to a member whose node has restarted."""
        self._restarted_ms[member_id] = now_ms

    def take_due_announcements(self, *, now_ms: int) -> list[tuple[str, bytes, SentCall]]:
        """Return the calls to announce again now, each as member to notify, announcement id and call."""
        found: list[tuple[str, bytes, SentCall]] = []
        for member_id, ringing in self._ringing.items():
            due_ms = max(now_ms - REPEAT_MS, self._restarted_ms.get(member_id, -1))
            self._drop_finished(ringing, due_ms)
            while ringing and time_of(ringing[0]) <= due_ms and len(found) < REPEAT_BATCH_SIZE:
                announcement_id = key_of(ringing.popleft())
                call = self._calls.get(announcement_id)
                if call is not None and self._is_ringing(call):
                    ringing.append(join_time_and_key(now_ms, announcement_id))
                    found.append((member_id, announcement_id, call))
        return found

    def _drop_finished(self, ringing: deque[bytes] | None, until_ms: int) -> None:
        """Remove answered and ended calls from the beginning of a queue, up to the first call that still rings.

        until_ms: calls whose last announcement was later than this stay in the queue.
        """
        for _ in range(CHECK_BATCH_SIZE):
            if not ringing or time_of(ringing[0]) > until_ms:
                return
            call = self._calls.get(key_of(ringing[0]))
            if call is not None and self._is_ringing(call):
                return
            ringing.popleft()

    def _is_ringing(self, call: SentCall) -> bool:
        """Return whether a call is neither answered nor ended.

        A forwarded call counts as ringing for as long as the original call rings.
        """
        while call.came_from:
            before = self._calls.get(call.came_from)
            if before is None:
                return False
            call = before
        return not (call.answered_ms or call.ended_ms)

    def on_arrival_report(self, member_id: str, message: CallArrival, *, now_ms: int) -> CallMismatch | None:
        """Process a report that a call has arrived; return a mismatch if caller or callee were altered on the way."""
        call = self._calls.get(message.announcement_id)
        if call is None or not call.may_arrive_at(member_id):
            return None
        if message.verdict is Verdict.ALTERED:
            is_new = not call.is_altered
            call.is_altered = True
            return CallMismatch(ALTERED, message.announcement_id, call) if is_new else None
        call.arrived_ms = call.arrived_ms or now_ms
        call.came_ms = max(call.came_ms, message.arrived_ms)
        if not call.talked_ms:
            # It failed on one route, and arrives on another.
            call.talked_ms = -1
        return None

    def on_call_forwarded(
        self, member_id: str, message: ForwardedCall, to: str, *, now_ms: int, also: str = ""
    ) -> bool:
        """Add a call that the callee's carrier forwards; return False if it is unknown or forwarded too often.

        to, also: the members at which the forwarded call may arrive.
        """
        call = self._calls.get(message.announcement_id)
        if call is None or not call.may_arrive_at(member_id) or not to or call.forwarded >= FORWARDED_MAX:
            return False
        if self._calls.get(message.onward_id) is not None:
            return False
        call.forwarded += 1
        onward = SentCall(
            to,
            call.caller,
            message.callee,
            call.call_id,
            "",
            now_ms,
            forwarded=call.forwarded,
            also_id=also,
            came_from=message.announcement_id,
        )
        self.add(message.onward_id, onward)
        return True

    def on_call_answered(self, announcement_id: bytes, *, now_ms: int) -> CallMismatch | None:
        """Record that this carrier's proxy saw an answer; return a mismatch with the other carrier's report if any."""
        call = self._calls.get(announcement_id)
        if call is None or call.answered_ms:
            return None
        call.answered_ms = now_ms
        self._calls.set_expiry(announcement_id, now_ms + ANSWERED_CALL_TTL_MS)
        if not call.arrived_ms or not call.talked_ms:
            # It may have arrived a moment ago, for the first time or after it failed on another route.
            self._unconfirmed.append(announcement_id)
            return None
        return self._compare(announcement_id, call)

    def on_call_ended(self, announcement_id: bytes, *, now_ms: int, duration_ms: int = 0) -> CallMismatch | None:
        """Record that this carrier's proxy saw a call end; return a mismatch with the other carrier's report if any.

        duration_ms: as the proxy measured it; 0 if it does not say.
        """
        call = self._calls.get(announcement_id)
        if call is None or call.ended_ms:
            return None
        call.ended_ms = call.answered_ms + duration_ms if call.answered_ms and duration_ms else now_ms
        if self._by_caller.get(call.caller.encode()) == announcement_id:
            self._by_caller.pop(call.caller.encode())
        self._calls.set_expiry(announcement_id, now_ms + ENDED_MS)
        return self._compare(announcement_id, call)

    def on_end_report(self, member_id: str, message: CallEnd, *, now_ms: int) -> CallMismatch | None:
        """Process the other carrier's report that a call ended; return a mismatch with what was seen here if any."""
        call = self._calls.get(message.announcement_id)
        if call is None or not call.may_arrive_at(member_id) or call.talked_ms >= 0:
            return None
        if not message.answer_ms and message.end_ms < call.came_ms:
            # It failed on one route, and has arrived on another since.
            return None
        call.arrived_ms = call.arrived_ms or now_ms
        call.talked_ms = max(1, message.end_ms - message.answer_ms) if message.answer_ms else 0
        return self._compare(message.announcement_id, call)

    def take_missing_arrivals(self, *, now_ms: int) -> list[CallMismatch]:
        """Return mismatches for calls that were answered here, but not at the callee's carrier, or never arrived there.

        Also removes expired calls.
        """
        found = []
        while self._unconfirmed:
            call = self._calls.get(self._unconfirmed[0])
            if call is not None and now_ms < call.answered_ms + self._arrival_ms:
                break
            announcement_id = self._unconfirmed.popleft()
            if call is None:
                continue
            if not call.arrived_ms:
                if call.is_announced and not call.is_located:
                    found.append(CallMismatch(NOT_ARRIVED, announcement_id, call))
            elif not call.talked_ms:
                self._calls.pop(announcement_id)
                found.append(CallMismatch(NOT_ANSWERED, announcement_id, call))
        self._calls.expire(now_ms)
        self._by_caller.expire(now_ms)
        self._by_callee.expire(now_ms)
        return found

    def _compare(self, announcement_id: bytes, call: SentCall) -> CallMismatch | None:
        """Return a mismatch if the other carrier has reported that a call was not answered there, or was shorter.

        Returns None if there is no mismatch, or as long as something is still unknown.
        """
        if call.talked_ms < 0 or not call.answered_ms:
            return None
        if not call.talked_ms:
            self._calls.pop(announcement_id)
            return CallMismatch(NOT_ANSWERED, announcement_id, call)
        if not call.ended_ms:
            return None
        self._calls.pop(announcement_id)
        is_longer = call.ended_ms - call.answered_ms > call.talked_ms + DURATION_TOLERANCE_MS
        return CallMismatch(LONGER, announcement_id, call) if is_longer else None


def _callee_key(callee: str) -> bytes:
    return callee_tag_of(callee).to_bytes(2)


def _add_to_index(index: TTLCache[bytes], key: bytes, announcement_id: bytes, until_ms: int) -> None:
    ids = (index.get(key) or b"") + announcement_id
    index.put(key, ids[-SAME_NUMBER_MAX * ID_BYTES :], until_ms)
