"""Notifies users of calls to their numbers, which they may refuse, and of calls that show their numbers as caller.

Proxies do not wait for users, but for programs that screen calls, which have some milliseconds to decide.

A subscriber gets either an event for each step of a call, or the call's whole state after each step. The latter begins
with a snapshot, so that a page needs no event from before a reload or a lost connection.

Source: docs/develop/api.md, "Calls to a user's own number".
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import msgspec

from ledger.util.time_units import HOUR_MS
from ledgerd.base.http.errors import Overloaded, TooManyRequests
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.call_verification.announcements import ID_BYTES
from ledgerd.call_verification.arrived_calls import FIRST_FAILURE, make_call_end
from ledgerd.call_verification.messages import CallAnnouncement, CallArrival, CallDecision, CallEnd, PlacedCall, Verdict
from ledgerd.call_verification.sent_calls import ANSWERED_CALL_TTL_MS
from ledgerd.call_verification.service.user_decisions import SCREENING_MS, UNDECIDED_MS, UserDecisions
from ledgerd.call_verification.ttl_cache import TTLCache
from p2p.rate_limit import RateLimit

SUBSCRIPTIONS_MAX: Final = 1_000
SAME_NUMBER_MAX: Final = 4
"""Maximum number of subscriptions for one phone number: enough for a telephone, a web page and a program."""
EVENTS_MAX: Final = 100
"""Events that wait for a slow reader. Further ones are dropped, and a stream of states ends."""
RESUME_MS: Final = 60_000
"""For so long after a stream of states has ended, new calls are kept for the next one."""
SNAPSHOT_CALLS_MAX: Final = 100
CALLS_MAX: Final = 20_000
FLOOD_CALLS: Final = 50
FLOOD_MS: Final = 10_000
"""Time within which a user is notified of at most ``FLOOD_CALLS`` calls.

Only ``CALLS_MAX`` calls are stored for all users. More calls to one user would displace those of others.
"""
CHECK_S: Final = 4.0
"""How soon a subscription ends after the user's registration has ended, or was replaced by one with another key."""
POLL_MS: Final = 2
"""How often a waiting request of a proxy checks for the decision of a program."""
RECORD_MS: Final = HOUR_MS
"""How long after the end of a call its user may submit a record (CDR) of it."""
END_MS: Final = 3_000
"""How long a user's record waits for the proxy's report that the call has ended: both are sent at the same moment."""
END_POLL_S: Final = 0.02
NUMBERS_MAX: Final = 100_000
RECORDS_BURST_MAX: Final = 200
RECORDS_REFILL_MS: Final = 10_000
"""After ``RECORDS_BURST_MAX`` records, the user of a number may submit one in this time.

That is more often than people make calls, and adds little to the records of the carrier itself."""

UserKey = Callable[[str], bytes | None]
"""Returns the key with which the user of a number is registered at this carrier, or None."""


class UserCall(msgspec.Struct, gc=False):
    """One end of a call, caller or callee, whose user was notified of the call."""

    number: str
    """The user's telephone number."""
    other: str
    """The number at the other end; empty if its caller withholds it."""
    public_key: bytes
    """The key with which the user is registered."""
    began_ms: int
    """When the user was notified, by the wall clock."""
    decide_until_ms: int = 0
    """Time by the monotonic clock until which a proxy waits for the decision of a program that screens calls."""
    carrier: str = ""
    """The member that announced the call to the called user."""
    answer_ms: int = 0
    """When a proxy of this node saw the answer."""
    is_refused: bool | None = None
    """None before the decision."""
    verdict: str = ""
    is_refused_on_arrival: bool = False
    """The carrier or the user refused the call before it rang."""
    has_arrived: bool = False
    """A proxy has asked for the verdict, or has sent the call straight to the user's phone."""
    is_direct: bool = False
    """Only the announcing member has reported the arrival; see ``direct_calls``."""
    is_rerouted: bool = False
    """The call was meant for the user's registered address, but took a default route. Anybody may have answered it."""
    end: CallEnd | None = None
    commitment: bytes = b""
    """The call's commitment in the record that the user has submitted; empty if there is none."""
    is_recorded: bool = False
    """Whether the user's record is stored."""


def _call_end_key(announcement_id: bytes, is_caller: bool) -> bytes:
    """Return the key of one end of a call; each end has its own, as both may be users of this carrier."""
    return announcement_id + b"caller" if is_caller else announcement_id


def _split_call_end_key(key: bytes) -> tuple[bytes, bool]:
    """Return the arguments from which ``_call_end_key`` has made a key."""
    return key[:ID_BYTES], len(key) > ID_BYTES


class _Subscription:
    """One stream of events for the user of a number."""

    def __init__(self, digits: str, public_key: bytes, *, is_screening: bool, rings: bool, wants_states: bool) -> None:
        self.rings = rings
        self.wants_states = wants_states
        self.digits = digits
        self.public_key = public_key
        self.is_screening = is_screening
        self.is_open = True
        self.events: asyncio.Queue[dict[str, Any]] = asyncio.Queue(EVENTS_MAX)
        self._calls_ms: deque[int] = deque(maxlen=FLOOD_CALLS)

    def is_flooded(self, time_ms: int) -> bool:
        """Count a call; return whether there were too many within ``FLOOD_MS``."""
        if len(self._calls_ms) == FLOOD_CALLS and time_ms < self._calls_ms[0] + FLOOD_MS:
            return True
        self._calls_ms.append(time_ms)
        return False

    def notify(self, event: dict[str, Any]) -> None:
        """Queue an event."""
        try:
            self.events.put_nowait(event)
        except asyncio.QueueFull:
            if self.wants_states:
                # The reader subscribes again, and gets a snapshot.
                self.is_open = False


class UserSubscriptions:
    """The subscriptions of users to events about their calls, and the calls of which users were notified.

    Attributes:
        on_direct_refusal: called with a call's id, announcing member and callee if the user refuses a direct call.
    """

    def __init__(self, user_key: UserKey = lambda _digits: None) -> None:
        self.decisions = UserDecisions()
        self.on_direct_refusal: Callable[[bytes, str, str], None] = lambda _id, _member_id, _callee: None
        self._user_key = user_key
        self._subscriptions: dict[int, _Subscription] = {}
        self._by_number: dict[str, list[_Subscription]] = {}
        self._calls: TTLCache[UserCall] = TTLCache(CALLS_MAX)
        """Ends of calls, by ``_call_end_key``."""
        self._latest_calls: TTLCache[tuple[bytes, ...]] = TTLCache(CALLS_MAX)
        """By number: the ``_call_end_key`` of each call. The garbage collector ignores a tuple of bytes."""
        self._interrupted: TTLCache[_Subscription] = TTLCache(SUBSCRIPTIONS_MAX)
        """By number: the stream of states that has ended last, within ``RESUME_MS``."""
        self._unclaimed_ends: TTLCache[CallEnd] = TTLCache(CALLS_MAX)
        """Ends of calls that began before this node restarted."""
        self._limits: TTLCache[RateLimit] = TTLCache(NUMBERS_MAX)

    # -- for the API ---------------------------------------------------------------------------------------------------

    def subscribe(
        self,
        number: int,
        digits: str,
        public_key: bytes,
        is_screening: bool,
        rings: bool = False,
        wants_states: bool = False,
    ) -> None:
        """Add a subscription of the user with the phone number ``digits`` to calls to and from it. Raises Overloaded.

        public_key: the user's key, which was already checked.
        number: an id for the subscription, for ``next_event`` and ``unsubscribe``.
        is_screening: the subscriber is a program that decides about each call within milliseconds.
        rings: the subscriber is a browser phone. The proxy rings only the latest one, so earlier ones are told.
        wants_states: the subscriber gets the events ``snapshot`` and ``state`` instead of those for each step.
        """
        same = self._by_number.get(digits, [])
        if len(same) >= SAME_NUMBER_MAX or len(self._subscriptions) >= SUBSCRIPTIONS_MAX:
            expected = f"at most {SAME_NUMBER_MAX} per number and {SUBSCRIPTIONS_MAX} in total"
            raise Overloaded(
                "too many subscriptions", where="number", expected=expected, hint="Close a subscription, or retry later"
            )
        for earlier in same:
            # The user of another key gets the graver event "replaced".
            if rings and earlier.rings and earlier.public_key == public_key:
                earlier.notify({"event": "moved"})
        subscription = self._subscriptions[number] = _Subscription(
            digits, public_key, is_screening=is_screening, rings=rings, wants_states=wants_states
        )
        self._by_number.setdefault(digits, []).append(subscription)
        if wants_states:
            subscription.notify({"event": "snapshot", "now_ms": now_ms(), "calls": self._snapshot(digits, public_key)})

    def _snapshot(self, digits: str, public_key: bytes) -> list[dict[str, Any]]:
        """Return the states of a user's latest calls, without those of an earlier user of the number."""
        self._calls.expire(steady_ms())
        return [
            self._state(announcement_id, is_caller, call)
            for announcement_id, is_caller in map(_split_call_end_key, self._latest_calls.get(digits.encode()) or ())
            if (call := self.find_call(announcement_id, is_caller)) is not None and call.public_key == public_key
        ]

    def _state(self, announcement_id: bytes, is_caller: bool, call: UserCall) -> dict[str, Any]:
        may_refuse = not is_caller and call.end is None and self.decisions.may_refuse(announcement_id)
        return {
            "id": announcement_id.hex(),
            "direction": "out" if is_caller else "in",
            "other": f"+{call.other}" if call.other else "",
            "carrier": call.carrier,
            "at_ms": call.began_ms,
            "verdict": call.verdict,
            "refused": call.is_refused_on_arrival,
            "rerouted": call.is_rerouted,
            "declined": bool(call.is_refused),
            "decline_until_ms": call.began_ms + UNDECIDED_MS if may_refuse else 0,
            "answer_ms": call.end.answer_ms if call.end else call.answer_ms,
            "end_ms": call.end.end_ms if call.end else 0,
            "sip_code": call.end.sip_code if call.end else 0,
        }

    async def next_event(self, number: int) -> dict[str, Any] | None:
        """Return the next event of a subscription; an empty one if there is none for seconds; None after its end."""
        subscription = self._subscriptions.get(number)
        if subscription is None or not subscription.is_open:
            return None
        if not self._is_still_registered(subscription):
            subscription.is_open = False
            # If the new key is not this user's, somebody else has a number certificate.
            return {"event": "replaced"} if self._user_key(subscription.digits) is not None else None
        with suppress(TimeoutError):
            async with asyncio.timeout(CHECK_S):
                event = await subscription.events.get()
                return event or None
        return {}

    def unsubscribe(self, number: int) -> None:
        """End a subscription; a second time does nothing."""
        subscription = self._subscriptions.pop(number, None)
        if subscription is None:
            return
        subscription.is_open = False
        subscription.notify({})
        if subscription.wants_states:
            self._interrupted.put(subscription.digits.encode(), subscription, steady_ms() + RESUME_MS)
        same = self._by_number[subscription.digits]
        same.remove(subscription)
        if not same:
            del self._by_number[subscription.digits]

    def find_call(self, announcement_id: bytes, is_caller: bool) -> UserCall | None:
        """Return one end of a call, or None if no user was notified there."""
        return self._calls.get(_call_end_key(announcement_id, is_caller))

    def on_unknown_call_ended(self, announcement_id: bytes, sip_code: int) -> None:
        """Keep the end of a call that this node does not know, for ``restore_call``."""
        if self.find_call(announcement_id, is_caller=False) or self.find_call(announcement_id, is_caller=True):
            return
        time_ms = steady_ms()
        self._unclaimed_ends.expire(time_ms)
        self._unclaimed_ends.put(announcement_id, CallEnd(announcement_id, 0, now_ms(), sip_code), time_ms + RECORD_MS)

    def restore_call(self, announcement_id: bytes, is_caller: bool, call: UserCall) -> bool:
        """Know again one end of a call from before a restart; return False if no proxy has reported its end since."""
        if self.find_call(announcement_id, is_caller) is not None:
            return True
        self._unclaimed_ends.expire(steady_ms())
        call.end = self._unclaimed_ends.get(announcement_id)
        if call.end is not None:
            self._calls.put(_call_end_key(announcement_id, is_caller), call, steady_ms() + RECORD_MS)
        return call.end is not None

    async def wait_for_end(self, announcement_id: bytes, is_caller: bool) -> UserCall | None:
        """Return one end of a call as soon as the call has ended, or None if it goes on for more than ``END_MS``."""
        until_ms = steady_ms() + END_MS
        while (call := self.find_call(announcement_id, is_caller)) is not None and call.end is None:
            if steady_ms() > until_ms:
                return None
            await asyncio.sleep(END_POLL_S)
        return call

    def record_decision(self, announcement_id: bytes, is_refused: bool) -> bool:
        """Record a user's decision about a call, unless there is one already.

        Returns False, and records nothing, if the call is unknown or can no longer be refused.
        """
        may_refuse = self.decisions.may_refuse(announcement_id)
        call = self._calls.get(announcement_id)
        if call is None or call.end is not None or (call.has_arrived and not may_refuse):
            return False
        if call.is_refused is None:
            call.is_refused = is_refused
            self.decisions.add(announcement_id, call.number, CallDecision.REFUSED if is_refused else CallDecision.TAKEN)
            if is_refused and call.is_direct:
                self.on_direct_refusal(announcement_id, call.carrier, call.number)
            self._notify_state(announcement_id, is_caller=False, call=call)
        return True

    def reserve_record(self, announcement_id: bytes, is_caller: bool, commitment: bytes) -> bool:
        """Reserve the only record (CDR) that a user may submit of a call; return False if there is another one.

        Also returns False if the user was not notified of the call. Raises TooManyRequests.
        """
        call = self.find_call(announcement_id, is_caller)
        if call is None or call.commitment not in {b"", commitment}:
            return False
        if not call.commitment and not self._count_against_limit(
            "record", call.number, RECORDS_BURST_MAX, 1, RECORDS_REFILL_MS
        ):
            raise TooManyRequests("too many CDRs submitted for this number", where="record", hint="Retry in a minute")
        call.commitment = commitment
        return True

    def end_record_reservation(self, announcement_id: bytes, is_caller: bool, is_stored: bool) -> None:
        """End the reservation by ``reserve_record``; if no record was stored, the user may submit another one."""
        call = self.find_call(announcement_id, is_caller)
        if call is not None:
            call.is_recorded |= is_stored
            call.commitment = call.commitment if call.is_recorded else b""

    def _count_against_limit(self, what: str, digits: str, at_once: int, count: int, per_ms: int) -> bool:
        """Count an action of the user of a number; return False if there were too many.

        what: the kind of action. at_once: how many may come at once; after that, ``count`` in ``per_ms``.
        """
        time_ms = steady_ms()
        key = f"{what} {digits}".encode()
        self._limits.expire(time_ms)
        limit = self._limits.get(key) or RateLimit(at_once, count, per_ms)
        self._limits.put(key, limit, time_ms + at_once * per_ms // count)
        return limit.take(now_ms=time_ms)

    def _is_still_registered(self, subscription: _Subscription) -> bool:
        """Return whether the user is still registered with the same key."""
        return self._user_key(subscription.digits) == subscription.public_key

    # -- calls ---------------------------------------------------------------------------------------------------------

    def on_call_announced(self, member_id: str, message: CallAnnouncement) -> None:
        """Notify the callee of a call that another carrier is about to send."""
        subscriptions = [one for one in self._by_number.get(message.callee, ()) if self._is_still_registered(one)]
        listener = subscriptions[0] if subscriptions else self._interrupted_subscription(message.callee)
        if listener is None:
            return
        until_ms = steady_ms() + SCREENING_MS if any(one.is_screening for one in subscriptions) else 0
        self._calls.expire(steady_ms())
        if self._calls.get(message.announcement_id) is not None or listener.is_flooded(steady_ms()):
            return
        call = UserCall(message.callee, message.caller, listener.public_key, now_ms(), until_ms, member_id)
        self._add_call(message.announcement_id, is_caller=False, call=call)
        self.decisions.add(
            message.announcement_id, message.callee, CallDecision.ASKED if until_ms else CallDecision.TOLD
        )
        event = {
            "event": "call",
            "caller": f"+{message.caller}" if message.caller else "",
            "carrier": member_id,
            "at_ms": call.began_ms,
        }
        self._notify_step(call.number, message.announcement_id, event)
        self._notify_state(message.announcement_id, is_caller=False, call=call)

    def _interrupted_subscription(self, digits: str) -> _Subscription | None:
        """Return a stream of states that has just ended, as when its page is being reloaded."""
        if not len(self._interrupted):
            return None
        self._interrupted.expire(steady_ms())
        subscription = self._interrupted.get(digits.encode())
        return subscription if subscription is not None and self._is_still_registered(subscription) else None

    def _add_call(self, announcement_id: bytes, is_caller: bool, call: UserCall) -> None:
        time_ms = steady_ms()
        key = _call_end_key(announcement_id, is_caller)
        self._calls.put(key, call, time_ms + ANSWERED_CALL_TTL_MS)
        self._latest_calls.expire(time_ms)
        latest = (*(self._latest_calls.get(call.number.encode()) or ()), key)[-SNAPSHOT_CALLS_MAX:]
        self._latest_calls.put(call.number.encode(), latest, time_ms + ANSWERED_CALL_TTL_MS)

    def on_call_placed(self, message: PlacedCall) -> bool:
        """Notify the user whose number a call shows as the caller.

        Returns False if nobody has registered with this number, if the user was notified of the call before, or if too
        many calls show the number.
        """
        public_key = self._user_key(message.caller)
        one = _call_end_key(message.announcement_id, is_caller=True)
        self._calls.expire(steady_ms())
        if public_key is None or self._calls.get(one) is not None:
            return False
        if not self._count_against_limit("call", message.caller, FLOOD_CALLS, FLOOD_CALLS, FLOOD_MS):
            return False
        call = UserCall(message.caller, message.callee, public_key, now_ms())
        self._add_call(message.announcement_id, is_caller=True, call=call)
        event = {"event": "placed", "callee": f"+{message.callee}", "carrier": message.carrier, "at_ms": call.began_ms}
        self._notify_step(call.number, message.announcement_id, event)
        self._notify_state(message.announcement_id, is_caller=True, call=call)
        return True

    def on_call_answered(self, announcement_id: bytes) -> None:
        """Record that a proxy has seen an answer to a call."""
        for is_caller in (False, True):
            call = self.find_call(announcement_id, is_caller)
            if call is not None and not call.answer_ms and call.end is None:
                call.answer_ms = now_ms()
                self._notify_state(announcement_id, is_caller, call)

    def on_call_rerouted(self, member_id: str, announcement_id: bytes) -> None:
        """Record that the member that announced a call could not send it to the user's registered address."""
        call = self._calls.get(announcement_id)
        if call is not None and call.carrier == member_id and not call.is_rerouted:
            call.is_rerouted = True
            self._notify_state(announcement_id, is_caller=False, call=call)

    def end_of_placed_call(self, announcement_id: bytes, sip_code: int, duration_ms: int = 0) -> CallEnd | None:
        """Return the report that a call which a user placed has ended.

        Returns None if the call is unknown or has ended before, or if it was answered on another route and goes on.
        """
        call = self.find_call(announcement_id, is_caller=True)
        if call is None or call.end is not None or (call.answer_ms and sip_code >= FIRST_FAILURE):
            return None
        return make_call_end(
            announcement_id, sip_code, answer_ms=call.answer_ms, end_ms=now_ms(), duration_ms=duration_ms
        )

    def is_deciding(self, announcement_id: bytes) -> bool:
        """Return whether a subscribed program that screens calls may still decide about a call."""
        call = self._calls.get(announcement_id)
        if call is None:
            return self.decisions.is_deciding(announcement_id)
        return call.is_refused is None and steady_ms() < call.decide_until_ms

    async def wait_for_decision(self, announcement_id: bytes) -> None:
        """Wait until a program that screens calls has decided, for ``SCREENING_MS`` at most."""
        for _ in range(SCREENING_MS // POLL_MS):
            if not self.is_deciding(announcement_id):
                return
            await asyncio.sleep(POLL_MS / 1000)

    def on_call_arrived(
        self, announcement_id: bytes, callee: str | None, verdict: Verdict, *, is_refused: bool, is_direct: bool = False
    ) -> bool:
        """Notify the called user that a call has arrived, and of its verdict; return whether the user refuses it.

        is_refused: the carrier refuses it anyway.
        is_direct: see ``UserCall``. A proxy's verdict supersedes such a report.
        """
        is_refused_by_user = self.decisions.is_refused(announcement_id, callee)
        call = self._calls.get(announcement_id)
        if call is not None and (not call.has_arrived or (call.is_direct and not is_direct)):
            call.has_arrived = True
            call.is_direct = is_direct
            call.verdict = verdict.name.lower()
            call.is_refused_on_arrival = is_refused or is_refused_by_user
            event = {"event": "arrived", "verdict": call.verdict, "refused": call.is_refused_on_arrival}
            self._notify_step(call.number, announcement_id, event)
            if call.end is None:
                self._notify_state(announcement_id, is_caller=False, call=call)
        return is_refused_by_user

    def on_call_ended(self, message: CallEnd) -> None:
        """Notify the users at both ends that a call has ended."""
        times = {"answer_ms": message.answer_ms, "end_ms": message.end_ms, "sip_code": message.sip_code}
        for is_caller in (False, True):
            call = self.find_call(message.announcement_id, is_caller)
            if call is not None and call.end is None:
                call.end = message
                self._calls.set_expiry(_call_end_key(message.announcement_id, is_caller), steady_ms() + RECORD_MS)
                rerouted = {"rerouted": True} if call.is_rerouted else {}
                self._notify_step(call.number, message.announcement_id, {"event": "ended", **times, **rerouted})
                self._notify_state(message.announcement_id, is_caller, call)

    def on_report(self, message: CallArrival | CallEnd) -> None:
        """Notify users of the arrival or end of a call that another node of this carrier has reported."""
        if isinstance(message, CallEnd):
            self.on_call_ended(message)
            return
        call = self._calls.get(message.announcement_id)
        if call is not None:
            callee = None if message.verdict is Verdict.ALTERED else call.number
            self.on_call_arrived(message.announcement_id, callee, message.verdict, is_refused=False)

    def _notify_step(self, digits: str, announcement_id: bytes, event: dict[str, Any]) -> None:
        for subscription in self._by_number.get(digits, ()):
            if not subscription.wants_states and self._is_still_registered(subscription):
                subscription.notify({**event, "id": announcement_id.hex()})

    def _notify_state(self, announcement_id: bytes, is_caller: bool, call: UserCall) -> None:
        for subscription in self._by_number.get(call.number, ()):
            is_calls_user = subscription.public_key == call.public_key and self._is_still_registered(subscription)
            if subscription.wants_states and is_calls_user:
                subscription.notify({"event": "state", "call": self._state(announcement_id, is_caller, call)})
