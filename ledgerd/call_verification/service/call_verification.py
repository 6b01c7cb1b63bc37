"""Answers the carrier's proxies: announces calls that they send to other members, and verifies calls that arrive.

Nothing here waits for a disk. A verdict waits some milliseconds if an announcement may still arrive.

Source: docs/develop/api.md, "Call verification".
"""

import asyncio
import secrets
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.base.runtime.ticks import poll_until
from ledgerd.call_verification.alarms import Alarm
from ledgerd.call_verification.announcements import Announcements, IncomingCall
from ledgerd.call_verification.arrived_calls import ArrivedCalls, ReportQueue
from ledgerd.call_verification.impairments import Impairment
from ledgerd.call_verification.messages import (
    REROUTED,
    CallAnnouncement,
    CallArrival,
    CallConfirmation,
    CallEnd,
    CallMessage,
    ConfirmationStatus,
    ForwardedCall,
    NumberAnswer,
    NumberAnswers,
    NumberQuestion,
    NumberQuestions,
    PlacedCall,
    Reports,
    UserDecision,
    Verdict,
)
from ledgerd.call_verification.numbering import CallWarning, Numbering, warnings_of_call
from ledgerd.call_verification.numbers import WITHHELD, call_id_hash_of, callee_tag_of
from ledgerd.call_verification.question_batches import OnAnswer, stronger_answer
from ledgerd.call_verification.registrations import UserLocation
from ledgerd.call_verification.sent_calls import SentCall, SentCalls
from ledgerd.call_verification.service.call_messenger import CallMessenger
from ledgerd.call_verification.service.call_results import (
    VERDICT_NAMES,
    AnnouncementResult,
    CallCounters,
    VerdictResult,
)
from ledgerd.call_verification.service.direct_calls import DirectCalls
from ledgerd.call_verification.service.fraud_monitor import FraudMonitor
from ledgerd.call_verification.service.mismatch_alarms import MismatchAlarms
from ledgerd.call_verification.service.number_lookup import NumberReader
from ledgerd.call_verification.service.number_responder import NumberResponder
from ledgerd.call_verification.service.pending_verdicts import PendingVerdicts
from ledgerd.call_verification.service.protection import ProtectionWatch
from ledgerd.call_verification.service.proxy_monitor import ProxyMonitor
from ledgerd.call_verification.service.user_subscriptions import UserSubscriptions
from ledgerd.call_verification.ttl_cache import TTLCache
from ledgerd.call_verification.verdicts import Assessment, assess
from ledgerd.records.sensitive_calls import NO_LIST

if TYPE_CHECKING:
    from ledgerd.call_verification.service.stir_service import StirService

CHECK_S: Final = 0.25
"""How often ``do_periodic_work`` runs."""
PAUSED_MS: Final = 500
"""After a longer pause of this process, alarms wait until the messages that have arrived meanwhile are processed."""
COUNTED_MS: Final = 32_000
"""Requests for a verdict on the same call count as one call in the metrics if they come within this time."""
COUNTED_MAX: Final = 100_000
EXPIRY_BATCH_SIZE: Final = 2_000
USER_POLL_INTERVAL_MS: Final = 500
"""How often a proxy asks again while a user may refuse the ringing call."""
PAUSE_S: Final = 0.010
"""How often pauses of this process are looked for while proxies use the API."""
TEXT_MAX: Final = 128
"""Stored characters of a Call-ID or route."""


class CallVerification:
    """Announces the calls that one carrier sends, and verifies the calls that arrive there.

    Attributes:
        messenger: sends messages to other members.
        numbering: returns who serves which numbers now.
        numbers: reads numbers as proxies write them.
        fraud: watches the carrier's outgoing calls; None if the carrier's country is unknown.
        sensitive: numbers whose calls are not passed to ``fraud``.
        subscriptions: users who are notified of calls to them.
        direct: calls that proxies take straight to users' phones.
        refused: verdicts and reasons of warnings for which proxies are told to refuse a call.
        proxies: knows whether proxies may have sent calls without announcing them.
        protection: knows why forged calls may currently pass.
        responder: answers other members' questions about this carrier's numbers.
        signatures: signs calls for other networks and verifies theirs; None if neither is wanted.
    """

    def __init__(
        self,
        messenger: CallMessenger,
        member_id: Callable[[], str | None],
        numbering: Callable[[], Numbering],
        *,
        locate_user: Callable[[str], UserLocation | None] = lambda _digits: None,
        raise_alarm: Callable[[Alarm], object] = lambda _alarm: None,
        on_arrival: Callable[[str, str], object] = lambda _member_id, _callee: None,
        subscriptions: UserSubscriptions | None = None,
    ) -> None:
        """member_id: returns this node's member. locate_user: returns where the user of a number is registered.

        on_arrival: called with the announcing member and the callee, once for each call that arrives as announced.
        """
        self.messenger = messenger
        self.numbering = numbering
        self.numbers = NumberReader(member_id, self._current_numbering)
        self.refused: frozenset[str] = frozenset()
        self.fraud: FraudMonitor | None = None
        self.sensitive = NO_LIST
        self.subscriptions = subscriptions or UserSubscriptions()
        self.direct = DirectCalls(self.subscriptions, self._send, self._carrier_of)
        self.counters = CallCounters()
        self.announcements = Announcements()
        self.sent = SentCalls()
        self.arrived = ArrivedCalls()
        self.proxies = ProxyMonitor()
        self.protection = ProtectionWatch()
        self.responder = NumberResponder(self.sent, self.may_lack_calls, self.serves, member_id)
        self.signatures: StirService | None = None
        self.pending = PendingVerdicts(self._assess, messenger.expected_answer_ms, self._ask_caller_carrier)
        self._member_id = member_id
        self._locate_user = locate_user
        self._on_arrival = on_arrival
        self._alarms = MismatchAlarms(raise_alarm, self._has_all_reports, self._ask_member)
        self._counted: TTLCache[bool] = TTLCache(COUNTED_MAX)
        self._reports = ReportQueue()
        self._is_leaving = self._was_paused = False

    def _current_numbering(self) -> Numbering:
        return self.numbering()

    # -- the carrier's own calls ---------------------------------------------------------------------------------------

    def announce(
        self,
        caller: str,
        callee: str,
        call_id: str,
        route: str = "",
        came_by: bytes = b"",
        *,
        identity: str = "",
        is_withheld: bool = False,
        to_header: str = "",
        is_located: bool = False,
        is_late: bool = False,
        is_rerouted: bool = False,
    ) -> AnnouncementResult:
        """Announce a call to the callee's carrier, before the proxy sends it.

        came_by: the announcement id of a call that another carrier sent and that is now forwarded.
        identity: the headers ``Identity`` that the call has. is_withheld: no other carrier is told the caller's number.
        to_header: the URI in ``To``, which the signature names; empty if it is the callee.
        is_located: the proxy is given the address of the called user.
        is_late: the proxy has sent the call without a response, although this node may have got its request.
        is_rerouted: the proxy asked for the user's address, but has none for this call.
        """
        to = self.numbers.digits(callee)
        by = self.numbers.digits(caller)
        known_as = self.sent.find_by_call_id(call_id[:TEXT_MAX], to or "") if is_late else b""
        name = known_as or secrets.token_bytes(16)
        if to is None and self.numbers.is_emergency(callee):
            return AnnouncementResult(b"", why="emergency calls are not announced")
        # What the fraud detection learns is on the disk.
        is_sensitive = any(self.sensitive.is_listed_party(f"+{digits}") for digits in (by, to) if digits)
        if self.fraud is not None and to and not is_sensitive and not known_as:
            self.fraud.on_call_started(name, by or WITHHELD, to, call_id[:TEXT_MAX])
        numbering = self.numbering()
        call_id_hash = call_id_hash_of(call_id)
        if by and to and not came_by:
            self._notify_user_shown_as_caller(name, by, to, numbering)
        by = WITHHELD if is_withheld else by
        if by and to:
            self._request_confirmation_to_next_carrier(
                IncomingCall(by, None, call_id_hash, came_by), name, to, numbering
            )
        signed = ""
        if self.signatures is not None and by and to:
            signed = self.signatures.sign(by, to, identity, self.numbers.digits(to_header) if to_header else None)
        result = AnnouncementResult(name, "", "", *self._warnings(numbering, by, to), signed)
        member_id, also_id = self._carriers_of(to, numbering) if to else ("", "")
        # Of a SIP URI only the host: a route is shown to people who must not see phone numbers.
        route = route.rpartition("@")[2][:TEXT_MAX]
        call = self.sent.get(known_as) or SentCall(
            member_id, by or WITHHELD, to or "", call_id[:TEXT_MAX], route, steady_ms(), also_id=also_id
        )
        call.is_located = is_located
        call.is_rerouted = is_rerouted
        # [order] First: its CallArrival may be here before ``_send_to_either`` returns.
        if not known_as:
            self.sent.add(name, call)
        if is_late:
            self.sent.on_announcement_failed(name)
        if (delay_ms := self.responder.on_call_sent(call.caller, call.callee)) is not None:
            self.proxies.add_late_announcement(delay_ms)
        if not to or not member_id:
            # It is kept all the same: it may come to a member, forwarded or with its number written in another way.
            self.sent.on_announcement_failed(name)
            unread = "the called number is not in international format: check the node's region option"
            return replace(result, why="no member serves the callee's number" if to else unread)
        # Even if it is to be refused: a proxy that sends it all the same does not send a forged call.
        message = CallAnnouncement(name, by or WITHHELD, to, call_id_hash, now_ms())
        reached = self._send_to_either(member_id, also_id, message)
        if reached:
            self.counters.announced += 1
            is_direct = is_located or (reached == self._member_id() and self._locate_user(to) is not None)
            return replace(result, member_id=reached, again_ms=self.direct.add(reached, message) if is_direct else 0)
        self.counters.not_announced += 1
        self.sent.on_announcement_failed(name)
        # After a stall, the nodes may be reconnecting.
        again_ms = self.direct.add(member_id, message) if is_late and is_located else 0
        return replace(result, why=f"no node of {member_id} can be reached", again_ms=again_ms)

    def _notify_user_shown_as_caller(
        self, announcement_id: bytes, caller: str, callee: str, numbering: Numbering
    ) -> None:
        """Tell the user with the number ``caller`` that a call shows it, also at this carrier's other nodes.

        Does nothing if a call from ``caller`` has just arrived at another customer of this carrier. That customer may
        be forwarding it to ``callee``, a number that the caller must not learn.
        """
        own = self._member_id() or ""
        if not self.serves(caller) or self.arrived.latest_call_from(caller, own):
            return
        holder = numbering.holder_of(callee)
        placed = PlacedCall(announcement_id, caller, callee, holder.member_id if holder is not None else None)
        if self.subscriptions.on_call_placed(placed):
            self.messenger.send(own, placed)

    def _warnings(
        self, numbering: Numbering, caller: str | None, callee: str | None
    ) -> tuple[Sequence[CallWarning], bool]:
        """Return the warnings that apply to a call, and whether this carrier refuses it because of them."""
        if not numbering.has_warnings:
            return (), False
        warnings = warnings_of_call(numbering, caller, callee, now_ms())
        return warnings, bool(callee) and any(one.reason_name in self.refused for one in warnings)

    def _request_confirmation_to_next_carrier(
        self, call: IncomingCall, announcement_id: bytes, callee: str, numbering: Numbering
    ) -> None:
        """Ask the carrier that serves the caller's number to confirm a forwarded call to the next carrier."""
        holder = numbering.holder_of(call.caller or "")
        if holder is None or holder.member_id == self._member_id():
            return
        match = self.announcements.find(
            call, now_ms=steady_ms(), may_confirm=lambda member_id, _caller: member_id == holder.member_id
        )
        if match is not None and not match.is_altered and holder.member_id in (match.member_id, *match.confirmed_by):
            before = match.announcement_id
        else:
            # A customer's PBX begins a new call, and may keep nothing but the caller's number.
            before = self.arrived.latest_call_from(call.caller or "", holder.member_id)
        if before:
            self._send(holder.member_id, ForwardedCall(before, announcement_id, callee))

    def _carriers_of(self, callee: str, numbering: Numbering) -> tuple[str, str]:
        """Return the members at which a call to ``callee`` may arrive: usually one, followed by an empty string.

        If the user has registered at a member that does not serve the number, that member comes first, and the member
        that serves the number second. Both are empty if no member serves the number.
        """
        holder = numbering.holder_of(callee)
        user = self._locate_user(callee)
        if holder is None:
            return "", ""
        if user is None or user.member_id == holder.member_id:
            return holder.member_id, ""
        return user.member_id, holder.member_id

    # -- calls that arrive ---------------------------------------------------------------------------------------------

    def incoming_call(
        self,
        caller: str,
        callee: str,
        call_id: str,
        announcement_id: bytes = b"",
        asserted: str = "",
        identity: str = "",
    ) -> IncomingCall:
        """Convert a proxy's description of a call that arrives to an ``IncomingCall``, the argument of ``verdict``.

        asserted: the caller's number as the networks on the way assert it, if the phone shows another one.
        """
        by = self.numbers.digits(caller)
        to = self.numbers.digits(callee)
        is_emergency = to is None and self.numbers.is_emergency(callee)
        other = self.numbers.digits(asserted) if asserted else None
        other = other if other and other != by else ""
        return IncomingCall(
            caller=by,
            callee=to,
            call_id_hash=call_id_hash_of(call_id),
            announcement_id=announcement_id,
            is_emergency=is_emergency,
            asserted=other,
            identity=identity,
        )

    def immediate_verdict(self, call: IncomingCall) -> VerdictResult | None:
        """Return the verdict on a call that arrives, or None if ``verdict`` has to wait for a message or a user."""
        found = self._assess(call)
        match = found.match
        if (
            found.pending_member
            or self._needs_signature(call, found)
            or (match is not None and self.subscriptions.is_deciding(match.announcement_id))
        ):
            return None
        return self._apply_verdict(call, found)

    async def verdict(self, call: IncomingCall) -> VerdictResult:
        """Return the verdict on an incoming call. Waits some milliseconds if the verdict may still change."""
        found = self._assess(call)
        again_ms = 0
        if found.pending_member:
            found, again_ms = await self.pending.wait_for_verdict(call)
        if self.signatures is not None and self._needs_signature(call, found):
            found = await self._with_signature(call, found, self.signatures)
        if found.match is not None:
            await self.subscriptions.wait_for_decision(found.match.announcement_id)
        return self._apply_verdict(call, found, again_ms)

    def _needs_signature(self, call: IncomingCall, found: Assessment) -> bool:
        """Return whether a signature of another network may change a verdict."""
        may_change = found.verdict in {Verdict.UNKNOWN, Verdict.CONTRADICTED}
        return may_change and self.signatures is not None and self.signatures.may_have_signature(call)

    @staticmethod
    async def _with_signature(call: IncomingCall, found: Assessment, signatures: StirService) -> Assessment:
        """Return a better verdict if a carrier has signed that the caller may use the number, else ``found``."""
        if not await signatures.is_attested(call):
            return found
        if found.verdict is Verdict.CONTRADICTED:
            why = f"{found.pending_member} denies sending this call, but another carrier has signed it"
            return Assessment(Verdict.UNKNOWN, found.match, why)
        return Assessment(Verdict.ANNOUNCED, found.match, "signed by the caller's carrier (STIR)")

    def _apply_verdict(self, call: IncomingCall, found: Assessment, again_ms: int = 0) -> VerdictResult:
        """Count a verdict, report the arrival to the caller's carrier, and decide whether to refuse the call.

        The operator's options, warnings or the called user may refuse it.
        """
        if not call.is_emergency:
            self._report_arrival(call, found)
        # A callee that is no number may be an emergency number of an unknown country, and is never refused.
        warnings, is_refused = self._warnings(self.numbering(), call.caller, call.callee)
        is_refused |= bool(call.callee) and VERDICT_NAMES[found.verdict] in self.refused
        if found.match is not None:
            one = found.match.announcement_id
            decisions = self.subscriptions.decisions
            if decisions.is_notified_elsewhere(one):
                self._send_to_own_nodes(CallArrival(one, found.verdict, now_ms()))
            if self.subscriptions.on_call_arrived(one, call.callee, found.verdict, is_refused=is_refused):
                is_refused = True
                found = replace(found, why="the user rejected the call")
            elif decisions.may_refuse(one) and self.arrived.is_ringing(one):
                again_ms = again_ms or USER_POLL_INTERVAL_MS
        return VerdictResult(found, is_refused, warnings, again_ms)

    def _assess(self, call: IncomingCall) -> Assessment:
        if call.is_emergency:
            return Assessment(Verdict.UNKNOWN, why="emergency calls are not verified")
        return assess(call, self.announcements, self.numbering(), now_ms=steady_ms())

    def serves(self, digits: str) -> bool:
        """Return whether a number is this carrier's."""
        member_id = self._carrier_of(digits)
        return member_id is not None and member_id == self._member_id()

    def _carrier_of(self, digits: str) -> str | None:
        held = self.numbering().holder_of(digits)
        return None if held is None else held.member_id

    def _ask_caller_carrier(self, call: IncomingCall, found: Assessment, on_answer: OnAnswer) -> None:
        """Ask the caller's carrier about a call. If it confirms the call, that counts like an announcement."""
        match = found.match
        member_id = found.pending_member

        def process(answer: NumberAnswer) -> None:
            if answer.announcement_id is not None and call.caller and call.callee:
                own = CallAnnouncement(answer.announcement_id, call.caller, call.callee, call.call_id_hash, now_ms())
                self.on_message(member_id, own)
            elif answer.statement is ConfirmationStatus.CONFIRMED and match is not None:
                self.on_message(member_id, CallConfirmation(match.announcement_id))
            on_answer(answer)

        announced_by = match.member_id if match is not None and match.member_id != member_id else None
        number = call.caller or (match.caller if match is not None else "")
        self._ask_member(member_id, NumberQuestion(number, callee_tag_of(call.callee or ""), announced_by), process)

    def _ask_member(self, member_id: str, question: NumberQuestion, on_answer: OnAnswer) -> None:
        """Ask all nodes of a member about a call, including this node if it belongs to that member."""
        if member_id != self._member_id():
            self.messenger.ask(member_id, question, on_answer)
            return

        def ask_others(own: NumberAnswers) -> None:
            self.messenger.ask(member_id, question, lambda other: on_answer(stronger_answer(own.answers[0], other)))

        self.responder.receive(member_id, NumberQuestions(0, [question]), ask_others)

    def _report_arrival(self, call: IncomingCall, found: Assessment) -> None:
        """Report to the caller's carrier that its call has arrived, and count the verdict for the metrics.

        Both are done once for each call, however often a proxy asks about it.
        """
        match = found.match
        time_ms = steady_ms()
        key = call.call_id_hash + f"{found.verdict:d}{call.caller}>{call.callee}".encode()
        if self._counted.get(key) is None:
            self._counted.put(key, True, time_ms + COUNTED_MS)
            self.counters.verdicts[VERDICT_NAMES[found.verdict]] += 1
        if match is None:
            return
        if not match.is_altered:
            self.announcements.mark_arrived(match.announcement_id, call.call_id_hash)
        if self.arrived.add(
            match.announcement_id, match.member_id, is_altered=match.is_altered, now_ms=time_ms, caller=match.caller
        ):
            how = Verdict.ALTERED if match.is_altered else Verdict.ANNOUNCED
            self._reports.add(match.member_id, CallArrival(match.announcement_id, how, now_ms()))
            if call.callee and not match.is_altered:
                self._on_arrival(match.member_id, call.callee)

    # -- both ----------------------------------------------------------------------------------------------------------

    def on_call_answered(self, announcement_id: bytes) -> bool:
        """Record that a call was answered; return False if it is unknown."""
        time_ms = steady_ms()
        is_here = self.arrived.on_call_answered(announcement_id, now_ms=time_ms, wall_ms=now_ms())
        if is_here:
            self.announcements.mark_answered(announcement_id)
        is_sent = self.sent.get(announcement_id) is not None
        mismatch = self.sent.on_call_answered(announcement_id, now_ms=time_ms)
        self.subscriptions.decisions.on_call_answered(announcement_id)
        self.subscriptions.on_call_answered(announcement_id)
        self.direct.on_call_answered(announcement_id)
        self._alarms.process_mismatch(mismatch)
        is_watched = self.fraud is not None and self.fraud.on_call_answered(announcement_id)
        return is_here or is_sent or is_watched

    def on_call_ended(self, announcement_id: bytes, sip_code: int, duration_ms: int = 0) -> bool:
        """Record that a call has ended, and report it to the caller's carrier; return False if it is unknown.

        duration_ms: as the proxy measured it; 0 if it does not say.
        """
        time_ms = steady_ms()
        is_sent = self.sent.get(announcement_id) is not None
        is_here = announcement_id in self.arrived
        mismatch = self.sent.on_call_ended(announcement_id, now_ms=time_ms, duration_ms=duration_ms)
        report = self.arrived.on_call_ended(
            announcement_id, sip_code, now_ms=time_ms, wall_ms=now_ms(), duration_ms=duration_ms
        )
        if report is not None:
            self._reports.add(*report)
        placed = self.subscriptions.end_of_placed_call(announcement_id, sip_code, duration_ms)
        end = report[1] if report is not None else placed
        if end is not None:
            self.subscriptions.on_call_ended(end)
            if placed is not None or self.subscriptions.decisions.is_notified_elsewhere(announcement_id):
                self._send_to_own_nodes(end)
        self.direct.on_call_ended(announcement_id, sip_code, duration_ms)
        if not (is_sent or is_here):
            self.subscriptions.on_unknown_call_ended(announcement_id, sip_code)
        self._alarms.process_mismatch(mismatch)
        is_watched = self.fraud is not None and self.fraud.on_call_ended(announcement_id)
        return is_sent or is_here or is_watched

    # -- in the background ---------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Call ``do_periodic_work`` regularly, and detect pauses of this process, until cancelled."""
        while True:
            if not self.proxies.is_api_used():
                await self._work_until_api_is_used()
            due_ms = steady_ms() + int(1000 * CHECK_S)
            while self.proxies.is_api_used() and steady_ms() < due_ms:
                back_ms = steady_ms() + int(1000 * PAUSE_S)
                await asyncio.sleep(PAUSE_S)
                self.proxies.add_process_pause(steady_ms() - back_ms)
            await asyncio.sleep((due_ms - steady_ms()) / 1000)
            self.do_periodic_work(steady_ms() - due_ms)

    async def _work_until_api_is_used(self) -> None:
        due_ms = steady_ms() + int(1000 * CHECK_S)

        def work() -> bool:
            nonlocal due_ms
            time_ms = steady_ms()
            # After a pause, the messages that have arrived meanwhile get a whole interval.
            if not self._was_paused or time_ms >= due_ms:
                self.do_periodic_work(time_ms - due_ms)
                due_ms = time_ms + int(1000 * CHECK_S)
            return self.proxies.is_api_used()

        await poll_until(work, CHECK_S)

    def do_periodic_work(self, late_ms: int = 0) -> None:
        """Raise alarms, repeat announcements, send reports and remove expired calls.

        late_ms: by how much this check is late; if that is more than ``PAUSED_MS``, no alarm for missing arrivals is
        raised yet.
        """
        time_ms = steady_ms()
        self._was_paused = late_ms > PAUSED_MS and not self._was_paused
        overdue = [] if self._was_paused else self.sent.take_missing_arrivals(now_ms=time_ms)
        self.arrived.expire(time_ms)
        self._counted.expire(time_ms)
        self.announcements.expire(time_ms, EXPIRY_BATCH_SIZE)
        reports = self._reports.drain()
        for member_id, announcement_id, call in self.sent.take_due_announcements(now_ms=time_ms):
            self._send(member_id, call.make_announcement(announcement_id, now_ms()))
        for addressee, message in reports:
            self._send(addressee, message)
        self.direct.repeat_ends()
        for mismatch in overdue:
            self._alarms.process_mismatch(mismatch)
        if self.signatures is not None:
            self.signatures.expire()
        if self.fraud is not None:
            self.fraud.process_events()
        self.protection.update(self._impairments(), now_ms=time_ms)

    def _impairments(self) -> Iterator[Impairment]:
        """Yield the reasons for which forged calls may pass now."""
        if self.responder.has_statuses:
            if steady_ms() < self.responder.denies_from_ms:
                yield Impairment.RESTART
            if reason := self.proxies.impairment():
                yield reason
        if self.pending.take_missed_denial():
            yield Impairment.PARTNER

    def on_message(self, member_id: str, message: CallMessage) -> None:
        """Process a message of another node, whose member was verified."""
        if isinstance(message, CallAnnouncement):
            self.subscriptions.on_call_announced(member_id, message)
            is_new = message.announcement_id not in self.announcements
            self.counters.over_limit += not self.announcements.add(member_id, message, now_ms=steady_ms())
            if is_new:
                self.pending.on_call_announced(member_id, message.caller, message.callee)
        elif isinstance(message, Reports):
            reports: list[CallArrival | CallEnd] = [*message.arrived, *message.ended]
            for report in reports:
                self._process_report(member_id, report)
        elif isinstance(message, (CallArrival, CallEnd)):
            self._process_report(member_id, message)
        elif isinstance(message, ForwardedCall):
            self._confirm_to_next_carrier(member_id, message)
        elif isinstance(message, CallConfirmation):
            self.announcements.add_confirmation(member_id, message.announcement_id, now_ms=steady_ms())
            self.pending.wake_all_requests()
        elif isinstance(message, UserDecision) and member_id == self._member_id():
            self.subscriptions.decisions.receive(message)
        elif isinstance(message, UserDecision):
            self.direct.on_decision(member_id, message)
        elif isinstance(message, PlacedCall) and member_id == self._member_id():
            self.subscriptions.on_call_placed(message)

    def _process_report(self, member_id: str, report: CallArrival | CallEnd) -> None:
        """Process another carrier's report that a call which this carrier has sent has arrived there, or has ended."""
        if isinstance(report, CallArrival) and report.arrived_ms == REROUTED:
            self.subscriptions.on_call_rerouted(member_id, report.announcement_id)
            return
        if not self.direct.on_report(member_id, report) and member_id == self._member_id():
            self.subscriptions.on_report(report)
        if isinstance(report, CallArrival):
            self._alarms.on_arrival_report(member_id)
            if member_id != self._member_id() and self.sent.get(report.announcement_id) is not None:
                self.proxies.add_verified_call()
            mismatch = self.sent.on_arrival_report(member_id, report, now_ms=steady_ms())
        else:
            mismatch = self.sent.on_end_report(member_id, report, now_ms=steady_ms())
        self._alarms.process_mismatch(mismatch)

    def _confirm_to_next_carrier(self, member_id: str, message: ForwardedCall) -> None:
        """If a member forwards a call that this carrier has sent to it, confirm the call to the next carrier."""
        to, also = self._carriers_of(message.callee, self.numbering())
        if self.sent.on_call_forwarded(member_id, message, to, now_ms=steady_ms(), also=also):
            self._send_to_either(to, also, CallConfirmation(message.onward_id))

    # -- the node and others -------------------------------------------------------------------------------------------

    def stop_reporting_forged_calls(self) -> None:
        """Stop telling other carriers that calls are forged, because this node is about to shut down.

        While the node is down, its proxies send calls that nobody announces in advance. These calls are not forged.
        """
        self._is_leaving = True

    async def may_lack_calls(self) -> bool:
        """Return whether this carrier's proxies may have sent calls that this node does not know.

        If this process is paused or busy, proxies first get time to announce the calls that they have sent.
        """
        return not await self.proxies.wait_for_announcements() or self._is_leaving

    def on_node_restarted(self, member_id: str) -> None:
        """Announce all ringing calls again to a member whose node has restarted.

        Announcements that were received here are kept longer: the restarted node does not repeat those that it sent.
        """
        self.announcements.extend_expiry()
        self.sent.on_node_restarted(member_id, now_ms=steady_ms())

    def _send(self, member_id: str, message: CallMessage) -> bool:
        is_sent = self.messenger.send(member_id, message)
        if member_id == self._member_id():
            # The messenger has sent it to the other nodes of this member; the call may come to proxies of any.
            self.on_message(member_id, message)
            is_sent = True
        # This follows every repetition too, because any of them may be the first that the user hears of the call.
        if isinstance(message, CallAnnouncement) and self.sent.is_rerouted(message.announcement_id):
            self._send(member_id, CallArrival(message.announcement_id, Verdict.ANNOUNCED, REROUTED))
        return is_sent

    def _send_to_own_nodes(self, message: CallArrival | CallEnd) -> None:
        """Report the arrival or end of a call to this carrier's other nodes, because one of them notifies its user."""
        self.messenger.send(self._member_id() or "", message)

    def _send_to_either(self, member_id: str, also_id: str, message: CallMessage) -> str:
        """Send a message to one or two members; return the first that is reached, empty if none is."""
        return next(iter([one for one in (member_id, also_id) if one and self._send(one, message)]), "")

    def _has_all_reports(self, member_id: str) -> bool:
        return member_id in ("", self._member_id()) or self.messenger.has_all_messages(member_id)
