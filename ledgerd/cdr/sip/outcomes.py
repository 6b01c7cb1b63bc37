"""Decides from all the evidence about a leg which calls it carried, and how certain that is."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledgerd.cdr.sip import timers
from ledgerd.cdr.sip.calls import SIMULTANEOUS_MS, Call, Doubt, Side
from ledgerd.cdr.sip.hangups import CHALLENGES, Hangup, find_hangup, read_byes
from ledgerd.cdr.sip.legs import Dialog, Leg, party_key
from ledgerd.cdr.sip.messages import Audio, last_number_uri
from ledgerd.cdr.sip.receptions import find_receptions
from ledgerd.cdr.sip.reports import Reports
from ledgerd.cdr.sip.routes import Routes, is_same_host
from ledgerd.cdr.sip.timeline import Talk, find_pauses
from ledgerd.cdr.sip.transactions import Parties, Response, Transaction

CORRECTABLE: Final = frozenset({*range(300, 400), *CHALLENGES, 413, 415, 416, 420, 422, 494})
"""Responses after which the caller may send the INVITE again (RFC 3261, 8.1.3; RFC 4028; RFC 3329)."""
TIMED_OUT: Final = 408
"""The status of a call without a final response (RFC 3261, 8.1.3.1)."""
CANCELLED: Final = 487
_NOBODY: Final = Parties("", "")


class Outcome(NamedTuple):
    """What a leg amounts to if no further message arrives."""

    calls: list[Call]
    due_ms: int
    """When the leg is over, by the receiver's clock."""
    stray_responses: int = 0
    is_challenged: bool = False
    """The caller was asked for credentials and did not try again, so there is no call."""
    attempts: Sequence[Call] = ()
    """Failed calls that only reused the Call-ID and tag, at another time."""
    recordings: Sequence[Call] = ()
    """Sessions that only copy another call to a recorder, and get no record."""


@dataclass(slots=True)
class _Answer:
    """An answered dialog."""

    response: Response
    """The 2xx response nearest to the caller."""
    path: list[Transaction]
    tags: list[str]
    """The callee's tag, and those that servers replaced with it."""
    doubts: list[Doubt] = field(default_factory=list)


def decide(leg: Leg) -> Outcome:
    """Return the outcome of a leg."""
    routes = Routes(leg)
    answers = _find_answers(leg, routes) or list(_infer_answer(leg, routes))
    known_tags = {tag for answer in answers for tag in answer.tags}
    ended = [(answer, _find_end(leg, answer, known_tags)) for answer in answers]
    ended = [pair for pair in ended if not _is_absorbed(*pair)]
    outcome = _decide_answered(leg, routes, ended) if ended else _decide_unanswered(leg, routes)
    if leg.is_recording:
        return outcome._replace(calls=[], recordings=outcome.calls)
    if len(routes.heads()) > 1:
        return outcome._replace(attempts=list(_separate_attempts(leg, routes, outcome.calls)))
    return outcome


def _decide_answered(leg: Leg, routes: Routes, ended: list[tuple[_Answer, Hangup]]) -> Outcome:
    answers = [answer for answer, _ in ended]
    if len(ended) > 1:
        ended = [
            (answer, _before_reuse(answer, hangup, answers)) for answer, hangup in _without_surplus_forks(leg, ended)
        ]
    due_ms = 0
    for _, hangup in ended:
        # Reports only postpone an end that they could disprove.
        quiet_ms = leg.touched_ms if hangup.wait_ms == timers.LINGER_MS else max(leg.touched_ms, leg.heard_ms)
        due_ms = max(due_ms, quiet_ms + hangup.wait_ms)
    last_head = routes.heads()[-1]
    if last_head.is_open and last_head.has_request and all(answer.path[0] is not last_head for answer in answers):
        # The same Call-ID and tag were used for another call, which is still ringing.
        due_ms = max(due_ms, leg.touched_ms + timers.UNCONFIRMED_MS)
    calls = [_answered_call(leg, answer, hangup) for answer, hangup in ended]
    calls[0] = _with_failed_attempts(leg, routes, calls[0], [hop for answer in answers for hop in answer.path])
    return Outcome(calls, due_ms, routes.stray_responses)


def provisional_calls(leg: Leg) -> list[Call]:
    """Return the calls of an open leg, and a placeholder for each further party in it, so that erasure finds all."""
    calls = decide(leg).calls
    known = {uri for call in calls for uri in (call.caller, call.shown, call.callee, call.request_uri)}
    for invite in leg.invites:
        call = _call_on(leg, [invite], Response(TIMED_OUT, invite.time_ms, ""))
        for uri in sorted({call.caller, call.shown, call.callee, call.request_uri} - known - {""}):
            calls.append(replace(call, caller=uri, shown=uri, callee=uri, request_uri=uri))
            known.add(uri)
    return calls


# -- answered calls ----------------------------------------------------------------------------------------------------


def _find_answers(leg: Leg, routes: Routes) -> list[_Answer]:
    """Return the dialogs for which a credible 2xx response was seen."""
    answers: list[_Answer] = []
    responses = [(routes.path_to(hop), response) for hop in routes.hops for response in hop.answers]
    for path, response in sorted(responses, key=lambda pair: (len(pair[0]), pair[1].time_ms)):
        # A response further down the same route is the same answer if it has the same tag. If it has a tag that never
        # reached the caller, a server replaced it.
        upstream = [answer for answer in answers if _continues(path, answer.path)]
        same = next((answer for answer in upstream if response.tag in answer.tags), None)
        same = same or next((answer for answer in answers if _is_same_dialog(answer, path, response)), None)
        if same is None and _may_be_replaced(leg, response, upstream):
            same = next((answer for answer in upstream if _has_no_source(answer, responses)), None)
        if same is None:
            answers.append(_Answer(response, path, [response.tag]))
            continue
        if _continues(path, same.path):
            same.path = path
        if response.tag not in same.tags:
            same.tags.append(response.tag)
    answers = [answer for answer in answers if _is_credible(leg, routes, answer)]
    for answer in answers:
        _follow_open_hops(leg, routes, answer)
    return answers


def _follow_open_hops(leg: Leg, routes: Routes, answer: _Answer) -> None:
    """Extend an answer's path to the callee if the copies of the 2xx response on the last hops were lost."""
    ringing = [hop for hop in routes.hops if hop.is_open and hop.responses and _cancel_of(leg, hop) is None]
    paths = [routes.path_to(hop) for hop in ringing]
    paths = [path for path in paths if _continues(path, answer.path) and path[-1].time_ms <= answer.response.time_ms]
    paths = [path for path in paths if not any(_continues(other, path) for other in paths)]
    if paths:
        answer.path = paths[-1]
        if len({path[-1].uri for path in paths}) > 1:
            answer.doubts.append(Doubt.NO_ANSWER)


def _continues(path: list[Transaction], upstream: list[Transaction]) -> bool:
    return len(path) > len(upstream) and path[len(upstream) - 1] is upstream[-1]


def _is_same_dialog(answer: _Answer, path: list[Transaction], response: Response) -> bool:
    """Return whether a response repeats an answer on a hop whose place in the route is not known."""
    if response.tag not in answer.tags:
        return False
    is_new_request = path[0].has_request and path[0].time_ms > answer.response.time_ms + SIMULTANEOUS_MS
    return not is_new_request


def _may_be_replaced(leg: Leg, response: Response, upstream: list[_Answer]) -> bool:
    """Return whether a response's tag may have been replaced: it was not hung up while the other dialog went on."""
    dialog = leg.dialog(response.tag)
    byes = [bye.time_ms for bye in dialog.caller_byes] if dialog else []
    return bool(upstream) and not any(
        bye_ms <= response.time_ms + SIMULTANEOUS_MS and not _has_bye_near(leg, answer, bye_ms)
        for bye_ms in byes
        for answer in upstream
    )


def _has_bye_near(leg: Leg, answer: _Answer, time_ms: int) -> bool:
    return any(
        abs(bye.time_ms - time_ms) <= SIMULTANEOUS_MS for each in _dialogs(leg, answer) for bye in each.caller_byes
    )


def _has_no_source(answer: _Answer, responses: list[tuple[list[Transaction], Response]]) -> bool:
    """Return whether no hop further down the route has a 2xx response with the answer's tag."""
    return not any(response.tag in answer.tags and _continues(path, answer.path) for path, response in responses)


def _is_credible(leg: Leg, routes: Routes, answer: _Answer) -> bool:
    """Return whether an answer makes a call, and note the doubts about it."""
    head = answer.path[0]
    has_request = any(hop.has_request for hop in answer.path)
    if answer.response.tag in routes.stray_tags and answer.path[-1].to_server:
        # A proxy forwards a response that matches no transaction of its own (RFC 3261, 16.7), whoever sent it.
        if not has_request or (head.failure is not None and head.failure.time_ms <= answer.response.time_ms):
            return False
        answer.doubts.append(Doubt.STRAY_ANSWER)
    if not has_request:
        answer.doubts.append(Doubt.NO_INVITE)
        return head.responses > 1 or bool(_dialogs(leg, answer))
    if head.failure is not None and not head.answers:
        # The caller was refused before a branch answered. That is only a call if the dialog was used.
        return bool(_dialogs(leg, answer))
    return True


def _infer_answer(leg: Leg, routes: Routes) -> Iterator[_Answer]:
    """Yield the answer of a call whose 2xx response was not seen, if later messages prove it."""
    heads = routes.heads()
    if not heads or heads[-1].failure is not None:
        return
    head = heads[-1]
    branches = {hop.branch for hop in routes.hops}
    open_hops = [hop for hop in routes.below(head) if hop.failure is None]
    path = routes.path_to(open_hops[-1] if open_hops else head)
    proven = []
    for dialog in leg.dialogs:
        byes = read_byes(leg, dialog, path)
        is_acknowledged = (
            bool(dialog.ack_ms) and dialog.ack_branch not in branches and dialog.tag not in routes.false_tags
        )
        # A caller can send ACK and BYE without any answer, so someone else must have taken part.
        is_confirmed = any(bye.answers for bye in dialog.caller_byes if bye.has_request or bye.to_server)
        if is_acknowledged and (is_confirmed or (dialog.is_ack_from_server and not leg.cancels)):
            proven.append((dialog.ack_ms, dialog.tag))
        elif callee_ms := [
            bye.time_ms for bye in byes if bye.side is Side.CALLEE and (bye.is_accepted or is_acknowledged)
        ]:
            # Only the caller may send a BYE before the answer (RFC 3261, 15).
            proven.append((dialog.ack_ms or min(callee_ms), dialog.tag))
    for time_ms, tag in proven:
        yield _Answer(Response(200, time_ms, tag), path, [tag], [Doubt.NO_ANSWER])


def _dialogs(leg: Leg, answer: _Answer) -> list[Dialog]:
    return [dialog for dialog in leg.dialogs if dialog.tag in answer.tags]


def _find_end(leg: Leg, answer: _Answer, known_tags: set[str]) -> Hangup:
    response = answer.response
    hangup = find_hangup(
        leg, _dialogs(leg, answer), answer.path, answer_ms=response.time_ms, session_s=response.session_s
    )
    if hangup.doubt is not Doubt.NO_BYE:
        return hangup
    # A BYE with a tag that no answer has. Right after the answer, it would be for another branch of a fork.
    earliest_ms = max(response.time_ms + SIMULTANEOUS_MS, hangup.time_ms - SIMULTANEOUS_MS)
    for dialog in leg.dialogs:
        for bye in read_byes(leg, dialog, answer.path) if dialog.tag not in known_tags else ():
            is_confirmed = any(hop.answers for hop in (*dialog.caller_byes, *dialog.callee_byes))
            if bye.is_accepted and is_confirmed and bye.time_ms > earliest_ms:
                return bye._replace(wait_ms=timers.FAILOVER_MS, doubt=Doubt.UNCONFIRMED_BYE)
    return hangup


def _before_reuse(answer: _Answer, hangup: Hangup, answers: list[_Answer]) -> Hangup:
    """Return the end of a call, which is no later than the next call with the same Call-ID and tags."""
    setups = [other.path[0].time_ms for other in answers if other.response.tag in answer.tags]
    next_ms = min((time_ms for time_ms in setups if answer.response.time_ms < time_ms < hangup.time_ms), default=0)
    return Hangup(next_ms, Side.UNKNOWN, timers.LINGER_MS, Doubt.NO_BYE) if next_ms else hangup


def _is_absorbed(answer: _Answer, hangup: Hangup) -> bool:
    """Return whether a server hung up on an answer that came after it had refused the caller."""
    head = answer.path[0]
    is_brief = hangup.doubt is not Doubt.NO_BYE and hangup.time_ms - answer.response.time_ms <= SIMULTANEOUS_MS
    return is_brief and head.failure is not None and not head.answers


def _without_surplus_forks(leg: Leg, ended: list[tuple[_Answer, Hangup]]) -> list[tuple[_Answer, Hangup]]:
    """Leave out the answers that the caller dropped or ignored because another branch answered (RFC 3261, 13.2.2.4)."""

    def usage(pair: tuple[_Answer, Hangup]) -> int:
        answer, hangup = pair
        talk_ms = hangup.time_ms - answer.response.time_ms
        if hangup.doubt is not Doubt.NO_BYE and talk_ms <= SIMULTANEOUS_MS:
            return 0
        is_acknowledged = any(dialog.ack_ms for dialog in _dialogs(leg, answer))
        # A callee that gets no ACK hangs up after 32 s.
        is_ignored = not is_acknowledged and hangup.side is not Side.CALLER and talk_ms < timers.RETRY_MS + 5_000
        return 1 if is_ignored else 2

    kept = []
    for pair in ended:
        time_ms = pair[0].response.time_ms
        rivals = [other for other in ended if abs(other[0].response.time_ms - time_ms) < timers.RETRY_MS]
        if usage(pair) == 2 or max(rivals, key=lambda other: (usage(other), other[1].time_ms)) is pair:
            kept.append(pair)
    return kept


def _answered_call(leg: Leg, answer: _Answer, hangup: Hangup) -> Call:
    response = answer.response
    path = answer.path
    dialogs = _dialogs(leg, answer)
    reports = leg.reports
    call = _call_on(leg, path, response)
    caller_audio = _distinct([*(hop.offer for hop in path), *(each for d in dialogs for each in d.caller_audio)])
    answered = [each.audio for hop in reversed(path) for each in hop.answers if each.tag in answer.tags]
    early = [hop.early_audio for hop in reversed(path)]
    callee_audio = _distinct([*answered, *early, *(each for dialog in dialogs for each in dialog.callee_audio)])
    changes = [change for dialog in dialogs for change in dialog.media_changes]
    begins_paused = any(hop.is_paused for hop in path)
    call = replace(
        call,
        setup_ms=min(call.setup_ms, response.time_ms),
        answer_ms=response.time_ms,
        end_ms=max(hangup.time_ms, response.time_ms),
        reason=hangup.reason,
        ended_by=hangup.side,
        headers=call.headers + tuple(("Refer-To", dialog.refer_to) for dialog in dialogs if dialog.refer_to),
        caller_audio=caller_audio,
        callee_audio=callee_audio,
        late_codec=next((dialog.late_codec for dialog in dialogs if dialog.late_codec), ""),
        payload_types=leg.payload_types,
        fax_streams=leg.fax_streams,
        pauses=find_pauses(changes, begins_paused=begins_paused) if changes or begins_paused else (),
        moves_ms=tuple([change.time_ms for change in changes if change.is_moved]),
        silence=hangup.silence,
        doubts=(*answer.doubts, hangup.doubt) if hangup.doubt else tuple(answer.doubts),
    )
    return _with_reports(call, reports) if reports else call


def _with_reports(call: Call, reports: Reports) -> Call:
    own_audio = [audio[0] if audio else None for audio in (call.caller_audio, call.callee_audio)]
    ssrcs = reports.caller_ssrcs(call.source, *own_audio)
    return replace(
        call,
        reports=tuple(reports.packets),
        report_count=reports.count,
        caller_ssrc=int.from_bytes(ssrcs[0]) if ssrcs else None,
        receptions=find_receptions(reports.listeners, set(ssrcs), Talk(call.answer_ms, call.end_ms, call.pauses)),
    )


def _distinct(streams: Iterable[Audio | None]) -> tuple[Audio, ...]:
    return tuple(dict.fromkeys(audio for audio in streams if audio is not None))


# -- unanswered calls --------------------------------------------------------------------------------------------------


def _decide_unanswered(leg: Leg, routes: Routes) -> Outcome:
    """Return the outcome of the caller's last INVITE."""
    heads = _callers_heads(routes)
    if not heads:
        return Outcome([], leg.touched_ms + timers.RINGING_MS, routes.stray_responses)
    last = max(heads, key=lambda hop: (hop.cseq, hop.time_ms))
    # If only the outgoing side of a fork is seen, each branch is a head, and the call lasts as long as any rings.
    ringing = [head for head in heads if head is not last and _rings_longer(leg, head, last)]
    last = max(ringing, key=lambda hop: hop.failure.time_ms if hop.failure else leg.last_ms + 1, default=last)
    return _decide_attempt(leg, routes, last)


def _rings_longer(leg: Leg, branch: Transaction, other: Transaction) -> bool:
    """Return whether a server's INVITE was still ringing when another branch of the same request failed."""
    if other.failure is None or not branch.from_server or branch.cseq != other.cseq or not branch.responses:
        return False
    cancel = _cancel_of(leg, branch)
    ends = [end.time_ms for end in (cancel, branch.failure) if end is not None]
    return branch.has_request and all(end_ms > other.failure.time_ms for end_ms in ends)


def _callers_heads(routes: Routes) -> list[Transaction]:
    """Return the caller's INVITEs. A stranger's INVITE with the same Call-ID does not change the call."""
    heads = routes.heads()
    return [head for head in heads if head.from_server or is_same_host(heads[0], head.client)]


def _separate_attempts(leg: Leg, routes: Routes, calls: list[Call]) -> Iterator[Call]:
    """Yield the failed INVITEs that the caller did not follow up at once, and that are not part of ``calls``."""
    heads = _callers_heads(routes)
    for head in heads:
        if head.failure is None or head.answers or not head.has_request:
            continue
        until_ms = head.failure.time_ms + _find_failure(leg, head, [])[1]
        is_retried = any(other is not head and head.time_ms <= other.time_ms <= until_ms for other in heads)
        is_within = any(
            call.setup_ms <= head.time_ms and (head.time_ms <= call.end_ms or not call.has_end) for call in calls
        )
        if not is_retried and not is_within:
            yield from _decide_attempt(leg, routes, head).calls


def _decide_attempt(leg: Leg, routes: Routes, head: Transaction) -> Outcome:
    below = routes.below(head)
    response, wait_ms, doubts = _find_failure(leg, head, below)
    refusers = [hop for hop in below if hop.failure and hop.failure.code == response.code]
    path = routes.path_to((refusers or below or [head])[-1])
    if not any(hop.has_request for hop in path):
        if head.failure is None and (routes.stray_tags or not leg.dialogs):
            return Outcome([], leg.touched_ms + timers.RINGING_MS, routes.stray_responses)
        doubts.append(Doubt.NO_INVITE)
    explained = routes.false_tags | {answer.tag for hop in routes.hops for answer in hop.answers}
    dialogs = [dialog for dialog in leg.dialogs if dialog.tag not in explained]
    if any(dialog.is_ack_from_server or dialog.callee_byes for dialog in dialogs):
        # A dialog was in use, so an answer may have been missed.
        doubts.append(Doubt.NO_ANSWER)
        wait_ms = max(wait_ms, timers.UNCONFIRMED_MS)
    if response.code in CHALLENGES:
        return Outcome([], leg.touched_ms + wait_ms, routes.stray_responses, is_challenged=True)
    own_cancel = _cancel_of(leg, head)
    cancel = own_cancel or next(filter(None, (_cancel_of(leg, hop) for hop in below)), None)
    is_given_up = response.code == CANCELLED and cancel is not None and own_cancel is None
    call = _call_on(leg, path, response)
    call = replace(
        call,
        reason=response.reason or (cancel.reason if cancel else ""),
        ended_by=Side.NETWORK if is_given_up else Side.UNKNOWN,
        is_sent=call.is_sent or bool(below),
        doubts=tuple(doubts),
    )
    return Outcome([_with_failed_attempts(leg, routes, call, path)], leg.touched_ms + wait_ms, routes.stray_responses)


def _with_failed_attempts(leg: Leg, routes: Routes, call: Call, used: list[Transaction]) -> Call:
    """Return a call with the other INVITEs that servers forwarded for it. used: the hops that led to its outcome."""
    if len(routes.hops) == len(used):
        return call
    paths = [routes.path_to(hop) for hop in routes.below(used[0])]
    passed = {id(hop) for path in paths for hop in path[:-1]} | set(map(id, used))
    attempts = []
    for path in paths:
        hop = path[-1]
        if id(hop) in passed or hop.answers or not (hop.has_request and hop.from_server):
            continue
        cancel = _cancel_of(leg, hop)
        given_up = Response(CANCELLED, cancel.time_ms, "") if cancel else Response(TIMED_OUT, hop.time_ms, "")
        response = hop.failure or given_up
        if response.code not in CHALLENGES:
            attempts.append(replace(_call_on(leg, path, response), setup_ms=min(hop.time_ms, response.time_ms)))
    return replace(call, failed_attempts=tuple(attempts))


def _find_failure(leg: Leg, head: Transaction, below: list[Transaction]) -> tuple[Response, int, list[Doubt]]:
    """Return the final response to an INVITE or a substitute, the time to wait for more, and the doubts."""
    is_ringing = any(hop.is_open for hop in below)
    if head.failure is not None:
        code = head.failure.code
        if code in CORRECTABLE:
            return head.failure, timers.RETRY_MS, []
        may_continue = is_ringing or code == TIMED_OUT or 500 <= code <= 599
        return head.failure, timers.FAILOVER_MS if may_continue else timers.LINGER_MS, []
    doubts = [Doubt.NO_FINAL_RESPONSE]
    failures = [hop.failure for hop in below if hop.failure]
    if failures and not is_ringing:
        last = max(failures, key=lambda failure: failure.time_ms)
        return last, timers.RETRY_MS if last.code in CORRECTABLE else timers.UNCONFIRMED_MS, doubts
    cancel = _cancel_of(leg, head)
    endings = [bye.time_ms for dialog in leg.dialogs for bye in dialog.caller_byes] + (
        [cancel.time_ms] if cancel else []
    )
    if endings:
        return Response(CANCELLED, min(endings), ""), timers.UNCONFIRMED_MS, doubts
    # After an ACK, the response to the BYE may yet prove that the call was answered.
    is_acknowledged = any(dialog.ack_ms for dialog in leg.dialogs)
    return Response(TIMED_OUT, head.time_ms, ""), timers.GUESS_MS if is_acknowledged else timers.RINGING_MS, doubts


def _cancel_of(leg: Leg, invite: Transaction) -> Transaction | None:
    for cancel in leg.cancels:
        if cancel.branch == invite.branch and cancel.client.address == invite.client.address:
            return cancel
    return None


def _call_on(leg: Leg, path: list[Transaction], response: Response) -> Call:
    """Return the call that took this path, as if it ended with the response."""
    head = path[0]
    tail = path[-1]
    described = [hop.parties or _NOBODY for hop in [hop for hop in path if hop.has_request] or [head]]
    caller = ""
    headers: dict[str, str] = {}
    for parties in described:
        headers.update(parties.headers)
        # Towards an untrusted party, servers only remove the asserted identity if the caller wants privacy (RFC 3325,
        # 7). Otherwise they removed it because it was not true.
        if parties.asserted or "id" not in headers.get("Privacy", "").lower():
            caller = parties.asserted or (parties.shown if party_key(parties.shown) else described[0].shown)
    return Call(
        call_id=leg.call_id,
        from_tag=leg.tag,
        to_tag=response.tag,
        cseq=head.cseq,
        caller=caller or described[0].shown,
        shown=described[0].shown,
        callee=described[0].callee,
        request_uri=last_number_uri([hop.uri for hop in path if hop.uri]),
        dialled=head.uri,
        post_dial_ms=tail.post_dial_ms,
        progress_ms=min(filter(None, (head.progress_ms, tail.progress_ms)), default=0),
        headers=tuple(headers.items()),
        source=head.client,
        server=head.server,
        destination=tail.server,
        is_received=not head.from_server,
        is_sent=any(hop.from_server for hop in path),
        ends_at_server=tail.to_server,
        setup_ms=min(hop.time_ms for hop in path) if not head.has_request else head.time_ms,
        end_ms=max(response.time_ms, head.time_ms),
        sip_code=response.code,
        sip_reason=response.phrase,
        reason=response.reason,
    )
