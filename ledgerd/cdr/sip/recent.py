"""Remembers recent records, to recognise late messages, reused identifiers and twins."""

from collections.abc import Iterable, Iterator
from typing import Final

from ledgerd.cdr.sip import timers
from ledgerd.cdr.sip.calls import Call, Doubt
from ledgerd.cdr.sip.legs import Leg, party_key
from ledgerd.cdr.sip.messages import digest
from ledgerd.cdr.sip.traces import Trace, leg_key

RECENT_MS: Final = 300_000
RECENT_MAX: Final = 100_000
TWIN_MS: Final = 1_000
"""Two records whose answers and ends are at most this far apart may be twins."""


class Generations[Key, Value]:
    """A mapping whose entries expire after one to two periods, or sooner if there are too many."""

    def __init__(self, period_ms: int, size_max: int) -> None:
        self._period_ms = period_ms
        self._size_max = size_max
        self._young: dict[Key, Value] = {}
        self._old: dict[Key, Value] = {}
        self._since_ms = 0

    def get(self, key: Key) -> Value | None:
        """Return the value of a key."""
        value = self._young.get(key)
        return self._old.get(key) if value is None else value

    def put(self, key: Key, value: Value) -> None:
        """Set the value of a key."""
        if len(self._young) >= self._size_max:
            self._old = self._young
            self._young = {}
        self._young[key] = value

    def values(self) -> Iterator[Value]:
        """Yield all values, the older ones first."""
        yield from self._old.values()
        yield from self._young.values()

    def expire(self, now_ms: int) -> None:
        """Drop the older entries if a period has passed."""
        if now_ms - self._since_ms >= self._period_ms:
            self._old = self._young
            self._young = {}
            self._since_ms = now_ms


class RecentRecords:
    """The traces of recently ended legs, and the times of recent records."""

    def __init__(self, traces: Iterable[Trace]) -> None:
        self._traces: Generations[int, Trace] = Generations(RECENT_MS, RECENT_MAX)
        self._guesses: Generations[int, Trace] = Generations(timers.LOST_MS, RECENT_MAX)
        self._answers: Generations[int, tuple[int, int, int, bytes, bytes]] = Generations(timers.RETRY_MS, RECENT_MAX)
        for trace in traces:
            self._put(trace)

    def find(self, call_id: str, tag: str) -> Trace | None:
        """Return the trace of a leg; None if it has no recent record."""
        key = leg_key(call_id, tag)
        return self._traces.get(key) or self._guesses.get(key)

    def traces(self) -> list[Trace]:
        """Return all traces."""
        return list({trace.key: trace for trace in (*self._guesses.values(), *self._traces.values())}.values())

    def add_leg(self, leg: Leg, calls: list[Call]) -> Trace:
        """Remember an ended leg and its calls."""
        earlier = leg.earlier or Trace(leg_key(leg.call_id, leg.tag), 0)
        tags = {call.to_tag for call in calls if call.answer_ms}
        if tags:
            tags.update(answer.tag for invite in leg.invites for answer in invite.answers)
        trace = Trace(
            key=earlier.key,
            until_ms=max(leg.last_ms, earlier.until_ms),
            branches=tuple(invite.branch for invite in leg.invites),
            answered=(*earlier.answered[-8:], *(digest(tag.encode()) for tag in tags)),
            cseqs=(*earlier.cseqs[-8:], *(call.cseq for call in calls)),
            lacks_bye=any(Doubt.NO_BYE in call.doubts or Doubt.UNCONFIRMED_BYE in call.doubts for call in calls),
        )
        self._put(trace)
        return trace

    def add_record(self, call: Call) -> bool:
        """Remember the times of a record; return whether it looks like another leg of a recent one.

        That is so if the times agree, the sources differ, and either both numbers are equal, or one is and one call
        begins where the other ends.
        """
        if not call.answer_ms or not call.has_end or call.is_brief:
            return False
        numbers = party_key(call.caller), party_key(call.request_uri or call.callee)
        source = call.source.address
        destination = call.destination.address
        second = call.answer_ms // TWIN_MS
        is_twin = False
        for role, number in enumerate(numbers):
            if not number:
                continue
            for near in (second - 1, second, second + 1):
                other = self._answers.get(hash((role, number, near)))
                if other is not None and max(abs(other[0] - call.answer_ms), abs(other[1] - call.end_ms)) <= TWIN_MS:
                    is_adjacent = source == other[4] or destination == other[3]
                    is_twin |= source != other[3] and (other[2] == hash(numbers) or is_adjacent)
            self._answers.put(
                hash((role, number, second)), (call.answer_ms, call.end_ms, hash(numbers), source, destination)
            )
        return is_twin

    def expire(self, now_ms: int) -> None:
        """Forget what is no longer recent."""
        self._traces.expire(now_ms)
        self._guesses.expire(now_ms)
        self._answers.expire(now_ms)

    def _put(self, trace: Trace) -> None:
        self._traces.put(trace.key, trace)
        if trace.lacks_bye:
            self._guesses.put(trace.key, trace)
