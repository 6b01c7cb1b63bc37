"""Turns SIP traffic into calls, and accounts for every message.

``time_ms`` is the time at which a message was captured, and goes into records. ``now_ms`` is the receiver's clock,
which is only used for timeouts; for a capture file, both are the same.

Source: docs/connect/hep.md, "How calls are reconstructed".
"""

import heapq
from collections import deque
from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from ledgerd.cdr.sip import timers
from ledgerd.cdr.sip.calls import GUESSED_ENDS, SIMULTANEOUS_MS, Call, Doubt
from ledgerd.cdr.sip.framing import Framer, is_keep_alive
from ledgerd.cdr.sip.joining import Link, find_link, join, was_referred
from ledgerd.cdr.sip.legs import Leg
from ledgerd.cdr.sip.messages import BRANCH_BYTES, NAME_MAX, Endpoint, Envelope, Message, MessageParser, digest
from ledgerd.cdr.sip.open_legs import CHAIN_MAX, OpenLeg, OpenLegs
from ledgerd.cdr.sip.recent import RECENT_MAX, Generations, RecentRecords
from ledgerd.cdr.sip.reports import Reports
from ledgerd.cdr.sip.traces import Trace
from ledgerd.cdr.sip.transactions import Transaction

LEGS_MAX: Final = 200_000
"""The maximum number of open legs. Beyond it, the oldest ends as if its BYE were lost."""
RINGING_MAX: Final = LEGS_MAX // 4
"""The maximum number of unanswered legs from one address, so that one sender cannot displace the calls of others."""
EARLY_MAX: Final = 10_000
"""The maximum number of messages that wait for an INVITE that they may have overtaken."""
EARLY_PER_CALL_MAX: Final = 32
SERVERS_MAX: Final = 10_000
CHECK_BATCH_SIZE: Final = 5_000
"""The maximum number of legs that one call of ``pop_ended`` checks."""

_NEVER_IN_CALLS: Final = (b"REGISTER ", b"PUBLISH ")
_CALL_METHODS: Final = frozenset({"INVITE", "ACK", "BYE", "CANCEL", "PRACK", "UPDATE"})
_FOREVER_MS: Final = 1 << 62


@dataclass(slots=True)
class MessageCounts:
    """What became of the SIP messages and calls since the start. Source: hep.md, "Every message is counted".

    ``messages`` is the sum of the five counts after it and the messages that are still pending.
    """

    messages: int = 0
    in_calls: int = 0
    outside_calls: int = 0
    """Registrations, keep-alives, recording sessions and the like, and challenged INVITEs that were not repeated."""
    unmatched: int = 0
    """Messages of calls whose beginning was not seen, and responses that did not come from where a request went."""
    late: int = 0
    """Messages of calls that already had a record."""
    flooded: int = 0
    """Messages that were dropped because too many calls from the same address were ringing."""
    invalid: int = 0
    """Datagrams and parts of streams that are not SIP messages."""
    late_byes: int = 0
    """Records with a guessed end for which a BYE arrived later: they are too short."""
    guessed_ends: int = 0
    uncertain: int = 0
    """Records with any doubt."""
    twins: int = 0


class CallTracker:
    """Follows the calls in SIP traffic.

    Attributes:
        counts: what became of the messages.
    """

    def __init__(
        self,
        *,
        is_server: Callable[[Endpoint], bool] = lambda _endpoint: True,
        legs: str = "all",
        correlation_headers: Iterable[str] = (),
        saved: tuple[Iterable[Leg], Iterable[Trace]] | None = None,
    ) -> None:
        """Create a tracker.

        Args:
            is_server: returns whether an endpoint is one of the carrier's servers. By default, any may be.
            legs: which calls to return: ``all``, those that the servers ``received``, or those that they ``sent``.
            correlation_headers: further headers that have the same value in all legs of a call.
            saved: the open legs and the traces of ended ones from before a restart. If given, even empty, the tracker
                keeps a list of changes, which ``pop_changes`` must collect.
        """
        self.counts = MessageCounts()
        self._is_server = is_server
        self._legs = legs
        self._link_headers = [name.lower().encode() for name in correlation_headers]
        self._parse = MessageParser(self._link_headers).parse
        self._framer: Framer[Envelope] = Framer()
        self._open = OpenLegs()
        self._recent = RecentRecords(saved[1] if saved else ())
        self._checks: list[tuple[int, int]] = []
        self._early: dict[str, list[tuple[Message, Envelope]]] = {}
        self._early_order: deque[tuple[int, str, Message]] = deque()
        self._reinvites: Generations[int, bool] = Generations(timers.RETRY_MS, RECENT_MAX)
        self._ended: list[Call] = []
        self._sending_servers: set[bytes] = set()
        self._changes: dict[int, Leg | Trace] | None = None if saved is None else {}
        for leg in saved[0] if saved else ():
            entry = self._open.add(leg, None)
            self._open.update_links(entry)
            for invite in leg.invites:
                for answer in invite.answers:
                    self._open.mark_answered(entry, answer.tag)
            self._check_at(entry, leg.touched_ms)

    def __len__(self) -> int:
        """Return the number of legs that have no record yet."""
        return len(self._open.by_number)

    # -- input ---------------------------------------------------------------------------------------------------------

    def add_datagram(
        self,
        payload: bytes,
        source: Endpoint,
        destination: Endpoint,
        *,
        time_ms: int,
        now_ms: int,
        correlation: bytes = b"",
    ) -> None:
        """Add a datagram, which holds one message. correlation: an identifier that the capturing host attached."""
        is_server = self._is_server
        envelope = Envelope(source, destination, time_ms, is_server(source), is_server(destination), correlation)
        self._add_message(payload, envelope, now_ms)

    def add_segment(
        self,
        payload: bytes,
        source: Endpoint,
        destination: Endpoint,
        *,
        time_ms: int,
        now_ms: int,
        correlation: bytes = b"",
        observer: Hashable = None,
    ) -> None:
        """Add the next bytes of a TCP stream. observer: tells apart the hosts that capture the same stream."""
        is_server = self._is_server
        envelope = Envelope(source, destination, time_ms, is_server(source), is_server(destination), correlation)
        self._add_framed(self._framer.feed((source, destination, observer), payload, envelope, now_ms), now_ms)

    def end_stream(self, source: Endpoint, destination: Endpoint, *, now_ms: int) -> None:
        """Note that a TCP stream was closed, or that bytes are missing from it."""
        self._add_framed(self._framer.flush((source, destination, None)), now_ms)

    def add_report(
        self, call_id: bytes, packet: bytes, source: Endpoint, destination: Endpoint, *, time_ms: int, now_ms: int
    ) -> None:
        """Add an RTCP sender or receiver report to the answered call with this Call-ID."""
        entry = self._open.find_answered(call_id)
        if entry is not None:
            leg = entry.leg
            leg.reports = leg.reports or Reports()
            leg.reports.add(packet, source, destination, time_ms)
            leg.heard_ms = now_ms
            entry.cached = None

    def _add_framed(self, messages: list[tuple[bytes, Envelope]], now_ms: int) -> None:
        self.counts.invalid += self._framer.invalid
        self._framer.invalid = 0
        for data, envelope in messages:
            self._add_message(data, envelope, now_ms)

    def _add_message(self, data: bytes, envelope: Envelope, now_ms: int) -> None:
        counts = self.counts
        if data.startswith(_NEVER_IN_CALLS):
            counts.messages += 1
            counts.outside_calls += 1
            return
        if envelope.from_server and len(self._sending_servers) < SERVERS_MAX:
            self._sending_servers.add(envelope.source.address)
        message = self._parse(data)
        if message is None:
            counts.invalid += not is_keep_alive(data)
            return
        counts.messages += 1
        entry = self._open.find(message)
        if entry is not None and message.method == "INVITE" and entry.is_full:
            # Many calls share one Call-ID and tag. They get records now, marked as uncertain, rather than none.
            self._end_call(entry, _FOREVER_MS)
            entry = None
        if entry is not None:
            self._add_to_leg(entry, message, envelope, now_ms)
        elif message.method not in _CALL_METHODS:
            counts.outside_calls += 1
        else:
            self._add_without_leg(message, envelope, now_ms)

    def _add_to_leg(self, entry: OpenLeg, message: Message, envelope: Envelope, now_ms: int) -> None:
        leg = entry.leg
        links = leg.ids, leg.numbers
        if message.method != "BYE" or not leg.has_bye(message):
            # A BYE to a telephone that is gone is retransmitted for half a minute, which need not delay the record.
            leg.touched_ms = now_ms
        invite = leg.add_message(message, envelope, self._link_headers)
        entry.cached = None
        entry.messages += 1
        if links != (leg.ids, leg.numbers):
            self._open.update_links(entry)
        if invite is not None and not invite.has_request:
            self._vouch_for_responder(leg, invite, envelope)
        if invite is not None and 200 <= message.code <= 299:
            is_credible = invite.has_request or invite.to_server or invite.server.address in leg.contacted
            if is_credible:
                self._open.mark_answered(entry, message.to_tag)
                self._note_change(entry, leg)
        elif message.method in {"BYE", "CANCEL"} or message.code >= 300:
            self._check_at(entry, now_ms + timers.LINGER_MS)
        elif message.method == "ACK" and envelope.from_server and entry.ringing_from and leg.dialog(message.to_tag):
            self._open.mark_answered(entry, message.to_tag)
            self._note_change(entry, leg)

    def _vouch_for_responder(self, leg: Leg, invite: Transaction, envelope: Envelope) -> None:
        """Accept a response by its Via headers alone if it goes to a proxy that only mirrors what it receives."""
        is_receive_only = envelope.to_server and envelope.destination.address not in self._sending_servers
        if is_receive_only and any(hop.has_request and hop.via == invite.via[BRANCH_BYTES:] for hop in leg.invites):
            leg.add_contact(envelope.source)

    def _add_without_leg(self, message: Message, envelope: Envelope, now_ms: int) -> None:
        """Handle a message that begins a leg, comes after its record, or has overtaken its INVITE."""
        call_id = message.call_id
        own_trace = self._recent.find(call_id, message.from_tag)
        trace = own_trace or (self._recent.find(call_id, message.to_tag) if message.to_tag else None)
        if trace is not None and not (own_trace and trace.is_new_call(message, envelope.time_ms)):
            self.counts.late += 1
            if message.method == "BYE" and trace.lacks_bye and envelope.time_ms > trace.until_ms + SIMULTANEOUS_MS:
                self.counts.late_byes += 1
                trace.lacks_bye = False
            return
        if message.method == "INVITE":
            transaction = hash((call_id, message.from_tag, message.cseq))
            if message.to_tag and not message.code:
                # The responses to this re-INVITE must not be mistaken for the beginning of a call.
                self._reinvites.put(transaction, value=True)
            elif not (message.code and self._reinvites.get(transaction)):
                self._begin_leg(message, envelope, own_trace, now_ms)
                return
        if len(self._early_order) >= EARLY_MAX or len(self._early.get(call_id, ())) >= EARLY_PER_CALL_MAX:
            self.counts.unmatched += 1
            return
        message = replace(
            message, uri=b"", headers={b"reason": message.headers.get(b"reason", b"")[:NAME_MAX]}, body=b""
        )
        self._early.setdefault(call_id, []).append((message, replace(envelope, correlation=b"")))
        self._early_order.append((now_ms + timers.LINGER_MS, call_id, message))

    def _begin_leg(self, message: Message, envelope: Envelope, earlier: Trace | None, now_ms: int) -> None:
        # The quota is the caller's, unless a stranger sends responses that nobody asked for.
        caller = envelope.destination if message.code and envelope.from_server else envelope.source
        if self._open.ringing[caller.address] >= RINGING_MAX:
            self.counts.flooded += 1
            return
        if len(self) >= LEGS_MAX:
            self._end_call(next(iter(self._open.by_number.values())), _FOREVER_MS)
        entry = self._open.add(Leg(message.call_id, message.from_tag, earlier=earlier), caller.address)
        self._check_at(entry, now_ms + timers.CHECK_MS)
        self._add_to_leg(entry, message, envelope, now_ms)
        for early in self._early.pop(message.call_id, ()):
            if self._open.find(early[0]) is entry:
                self._add_to_leg(entry, *early, now_ms)
            else:
                self._early.setdefault(message.call_id, []).append(early)

    # -- output --------------------------------------------------------------------------------------------------------

    def pop_ended(self, now_ms: int) -> list[Call]:
        """Return the calls that are over. Call this about once a second."""
        self._add_framed(self._framer.flush_expired(now_ms), now_ms)
        self._expire_early(now_ms)
        self._recent.expire(now_ms)
        self._reinvites.expire(now_ms)
        for _ in range(CHECK_BATCH_SIZE):
            if not self._checks or self._checks[0][0] > now_ms:
                break
            check_ms, number = heapq.heappop(self._checks)
            entry = self._open.by_number.get(number)
            if entry is not None and entry.check_ms == check_ms:
                entry.check_ms = 0
                self._check(entry, now_ms)
        if len(self._checks) > 4 * len(self) + 1_000:
            self._checks = sorted((entry.check_ms, number) for number, entry in self._open.by_number.items())
        ended = self._ended
        self._ended = []
        return ended

    def finish(self) -> list[Call]:
        """Return all remaining calls, as at the end of a capture."""
        self._add_framed(self._framer.flush_expired(_FOREVER_MS), 0)
        self._expire_early(_FOREVER_MS)
        for entry in list(self._open.by_number.values()):
            while entry.number in self._open.by_number:
                self._end_call(self._open.first_leg(entry), _FOREVER_MS)
        ended = self._ended
        self._ended = []
        return ended

    def pending_messages(self) -> int:
        """Return the number of messages that are not in any other count yet."""
        return sum(entry.messages for entry in self._open.by_number.values()) + sum(map(len, self._early.values()))

    def snapshot(self) -> tuple[list[Leg], list[Trace]]:
        """Return what another tracker needs to continue after a restart."""
        return [entry.leg for entry in self._open.by_number.values()], self._recent.traces()

    def pop_changes(self) -> list[Leg | Trace]:
        """Return the legs that were answered, and the traces of those that ended, since the last call."""
        if not self._changes:
            return []
        changes = self._changes
        self._changes = {}
        return list(changes.values())

    def _note_change(self, entry: OpenLeg, change: Leg | Trace) -> None:
        if self._changes is not None:
            self._changes[entry.number] = change

    def _expire_early(self, now_ms: int) -> None:
        while self._early_order and self._early_order[0][0] <= now_ms:
            _, call_id, message = self._early_order.popleft()
            waiting = self._early.pop(call_id, [])
            remaining = [early for early in waiting if early[0] is not message]
            self.counts.unmatched += len(waiting) - len(remaining)
            if remaining:
                self._early[call_id] = remaining

    def _check_at(self, entry: OpenLeg, check_ms: int) -> None:
        """Check a leg at this time, unless an earlier check is scheduled."""
        if not entry.check_ms or check_ms < entry.check_ms:
            entry.check_ms = max(check_ms, 1)
            heapq.heappush(self._checks, (entry.check_ms, entry.number))

    def _check(self, entry: OpenLeg, now_ms: int) -> None:
        """End the call of a leg if it is over, and otherwise schedule the next check."""
        due_ms = entry.outcome.due_ms
        is_ending = due_ms <= max(entry.leg.touched_ms, entry.leg.heard_ms) + timers.RETRY_MS and due_ms > now_ms
        entry.ending_since_ms = (entry.ending_since_ms or now_ms) if is_ending else 0
        if is_ending and now_ms - entry.ending_since_ms > timers.RINGING_MS:
            # A party cannot put off its record by sending messages for ever.
            self._end_call(entry, now_ms)
        elif due_ms <= now_ms:
            first = self._open.first_leg(entry)
            first_due_ms = first.outcome.due_ms
            # The other legs get some time to end as well.
            if first_due_ms <= now_ms and (
                first_due_ms + timers.UNCONFIRMED_MS <= now_ms
                or all(other.outcome.due_ms <= now_ms for other in self._later_legs(first))
            ):
                self._end_call(first, now_ms)
            elif first_due_ms > now_ms and (end_ms := self._end_by_other_legs(first, now_ms)):
                self._publish(self._end_legs(first, now_ms, 0, end_ms))
            due_ms = now_ms + max((now_ms - due_ms) // 4, 1_000)
        if entry.number in self._open.by_number:
            entry.cached = None
            # A report or a refresh can shorten the wait, and does not schedule a check itself.
            self._check_at(entry, min(due_ms, now_ms + timers.CHECK_MS))

    def _end_by_other_legs(self, first: OpenLeg, now_ms: int) -> int:
        """Return when a call ended whose first leg lacks a BYE; 0 unless its other legs have all been over a while.

        If the first leg does go on, as in a menu, its remainder becomes another record.
        """
        call = first.joinable_call
        later = self._later_legs(first)
        if call is None or call.has_end or not call.answer_ms or self._legs == "received":
            return 0
        quiet_since_ms = now_ms - timers.OTHER_LEG_MS
        if any(leg.outcome.due_ms > now_ms or leg.leg.touched_ms > quiet_since_ms for leg in later):
            return 0
        # After a transfer, the caller talks on, perhaps on a leg whose INVITE was missed.
        if any(leg.joinable_call and was_referred(leg.joinable_call) for leg in later):
            return 0
        # Legs that only their numbers link may be separate calls.
        linked = (leg.joinable_call for leg in later if find_link(first.leg, leg.leg) is Link.IDENTIFIER)
        end_ms = max((other.end_ms for other in linked if other and other.answer_ms and other.has_end), default=0)
        is_silent = call.end_ms <= end_ms and max(first.leg.touched_ms, first.leg.heard_ms) <= quiet_since_ms
        return end_ms if is_silent else 0

    def _later_legs(self, entry: OpenLeg, depth: int = 0) -> list[OpenLeg]:
        outbound = self._open.outbound_legs(entry) if entry.neighbours and depth < CHAIN_MAX else []
        return [*outbound, *(leg for other in outbound for leg in self._later_legs(other, depth + 1))]

    def _end_call(self, first: OpenLeg, now_ms: int) -> None:
        """Make the records of a leg and of the legs that continue it."""
        self._publish(self._end_legs(first, now_ms, 0))

    def _publish(self, calls: list[Call]) -> None:
        for joined in calls:
            if (self._legs == "received" and not joined.is_received) or (self._legs == "sent" and not joined.is_sent):
                continue
            call = joined
            if self._recent.add_record(call):
                call = replace(call, doubts=(*call.doubts, Doubt.TWIN))
                self.counts.twins += 1
            self.counts.uncertain += bool(call.doubts)
            self.counts.guessed_ends += not GUESSED_ENDS.isdisjoint(call.doubts)
            self._ended.append(call)

    def _end_legs(self, entry: OpenLeg, now_ms: int, depth: int, until_ms: int = 0) -> list[Call]:
        """Remove a leg and its outbound legs; return their calls. until_ms: the end of the call, if it is known."""
        outcome = entry.outcome
        outbound = self._open.outbound_legs(entry) if entry.neighbours and depth < CHAIN_MAX else []
        calls = outcome.calls
        if (depth or until_ms) and outcome.due_ms > now_ms and calls[0].answer_ms and not calls[0].has_end:
            # Either its BYE was lost, or it goes on without the caller. Then the remainder becomes another record.
            entry.leg.recorded_until_ms = until_ms
            self._note_change(entry, entry.leg)
        else:
            calls = self._remove(entry)
        later: list[Call] = []
        for other in outbound:
            if other.number in self._open.by_number and other.joinable_call is not None:
                later += self._end_legs(other, now_ms, depth + 1, until_ms or outcome.calls[0].end_ms)
        return join(calls[0], later, self._legs) if later and calls else calls + later

    def _remove(self, entry: OpenLeg) -> list[Call]:
        """Remove a leg and count its messages; return those of its calls that have no record yet."""
        leg = entry.leg
        outcome = entry.outcome
        counts = self.counts
        self._open.remove(entry)
        stray = min(outcome.stray_responses, entry.messages)
        if outcome.calls or outcome.attempts:
            counts.in_calls += entry.messages - stray
        elif outcome.is_challenged or outcome.recordings:
            counts.outside_calls += entry.messages - stray
        else:
            stray = entry.messages
        counts.unmatched += stray
        calls = _remainders(outcome.calls, leg.recorded_until_ms)
        earlier = leg.earlier
        used = set(earlier.cseqs if earlier else ())
        if leg.recorded_until_ms:
            used.update(call.cseq for call in calls)
        # The trace also tells the journal that the leg has ended.
        self._note_change(entry, self._recent.add_leg(leg, [*outcome.calls, *outcome.attempts, *outcome.recordings]))
        calls = _unrecorded(calls, earlier, used)
        self._publish(_unrecorded(outcome.attempts, earlier, used))
        return calls


def _unrecorded(calls: Iterable[Call], earlier: Trace | None, used_cseqs: set[int]) -> list[Call]:
    """Return the calls of a leg that have no record yet, each with a key of its own; adds to ``used_cseqs``."""
    result = []
    for call in calls:
        if earlier is None or not earlier.covers(call):
            # Call-ID, tag and CSeq identify a record, so a second call with the same three needs another tag.
            suffix = digest(f"{call.to_tag} {call.setup_ms} {call.answer_ms}".encode())
            result.append(replace(call, from_tag=f"{call.from_tag};{suffix:x}") if call.cseq in used_cseqs else call)
            used_cseqs.add(call.cseq)
    return result


def _remainders(calls: list[Call], recorded_until_ms: int) -> list[Call]:
    """Return the parts of calls that come after an existing record."""
    if not recorded_until_ms:
        return calls
    return [
        replace(
            call,
            setup_ms=recorded_until_ms,
            answer_ms=recorded_until_ms,
            failed_attempts=(),
            doubts=(*call.doubts, Doubt.CONTINUED),
        )
        for call in calls
        if call.answer_ms and call.end_ms > recorded_until_ms + SIMULTANEOUS_MS
    ]
