"""Reconstructing calls from copies of their SIP messages."""

import json
import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.cdr import ReleasedBy
from ledgerd.cdr.platforms.hep_cdrs import make_cdr
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.sip import tracker
from ledgerd.cdr.sip.messages import Endpoint
from ledgerd.cdr.sip.tracker import CallTracker
from tests.ledgerd.cdr.sip.mirror_kit import CALLED, DESK, MOBILE, NUMBER, PHONE, PROXY, START_MS, Mirror, seconds

REPORT = {"ssrc": 7, "report_blocks": [{"source_ssrc": 9, "highest_seq_no": 50}]}


def doubts(call: SourceCall) -> str:
    return json.loads(call.raw).get("uncertain", "")


def exchange(mirror: Mirror, request: str, at_s: float, code: int = 200, **headers: str) -> None:
    """Mirror a request of the caller within the call, such as ``2 BYE``, and the proxy's response."""
    common = {"tags": ("near", "far"), "cseq": request, "branch": f"z9hG4bK-{request[0]}"}
    mirror.send(f"{request.split()[1]} {CALLED}", at_s, (PHONE, PROXY), **common)
    mirror.send(f"SIP/2.0 {code} Status", at_s, (PROXY, PHONE), **common, **headers)


def begin(mirror: Mirror) -> None:
    """Call, and ring at the desk."""
    mirror.send(f"INVITE {CALLED}", 0, (PHONE, PROXY))
    mirror.invite(0.01)


@given(copies=st.integers(1, 3), by=st.sampled_from(["near", "far"]))
def test_call_seen_on_both_sides_is_one(copies: int, by: str) -> None:
    mirror = Mirror(copies=copies)
    begin(mirror)
    mirror.answer(5)
    mirror.send(f"ACK {CALLED}", 5.01, (PHONE, PROXY), tags=("near", "far"), cseq="1 ACK", branch="z9hG4bK-c")
    tags = ("near", "far") if by == "near" else ("far", "near")
    way = (PHONE, PROXY) if by == "near" else (DESK, PROXY)
    mirror.send(f"BYE {CALLED}", 65, way, tags=tags, cseq="2 BYE", Reason="Q.850;cause=16")
    mirror.send(f"BYE {CALLED}", 65.01, (PROXY, DESK), tags=tags, cseq="2 BYE", branch="z9hG4bK-d")
    assert mirror.ended(66) == []
    (call,) = mirror.ended(68)
    assert seconds(call) == (0, 5.001, 65)
    assert (call.caller, call.callee, call.source_address) == (NUMBER, CALLED, "192.0.2.10")
    assert (call.sip_code, call.q850_cause) == (200, 16)
    assert call.released_by is (ReleasedBy.CALLER if by == "near" else ReleasedBy.CALLEE)
    # A copy that comes after that begins no other call.
    begin(mirror)
    assert mirror.ended(1000) == []


def test_forked_call_is_recorded_for_the_branch_that_answered() -> None:
    mirror = Mirror()
    begin(mirror)
    mirror.invite(0.02, to=MOBILE, uri="sip:+12025550199@mobile.example", branch="z9hG4bK-m")
    mirror.answer(4, by=MOBILE, branch="z9hG4bK-m")
    mirror.send(f"CANCEL {CALLED}", 4, (PROXY, DESK), cseq="1 CANCEL", branch="z9hG4bK-b")
    mirror.send("SIP/2.0 487 Request Terminated", 4.1, (DESK, PROXY), tags=("near", "x"), branch="z9hG4bK-b")
    mirror.send("BYE sip:b", 9, (PHONE, PROXY), tags=("near", "far"), cseq="2 BYE")
    (call,) = mirror.ended(20)
    assert call.request_uri == "sip:+12025550199@mobile.example"
    assert json.loads(call.raw)["dst_ip"] == "192.0.2.32"
    assert (seconds(call), call.sip_code) == ((0, 4.001, 9), 200)


def test_redirected_call_is_recorded_once_with_the_new_target() -> None:
    """The caller is told to try another number, and does."""
    mirror = Mirror()
    begin(mirror)
    mirror.send("SIP/2.0 302 Moved Temporarily", 1, (PROXY, PHONE), tags=("near", "p"))
    mirror.send("INVITE sip:+12025550777@c.example", 2, (PHONE, PROXY), cseq="2 INVITE", branch="z9hG4bK-2")
    mirror.send("SIP/2.0 200 OK", 3, (PROXY, PHONE), tags=("near", "q"), cseq="2 INVITE", branch="z9hG4bK-2")
    mirror.send("BYE sip:c", 9, (PHONE, PROXY), tags=("near", "q"), cseq="3 BYE")
    (call,) = mirror.ended(100)
    assert (call.request_uri, call.invite_cseq) == ("sip:+12025550777@c.example", 2)
    assert seconds(call) == (2, 3, 9)


def test_authentication_challenge_is_not_a_call() -> None:
    mirror = Mirror()
    mirror.send(f"INVITE {CALLED}", 0, (PHONE, PROXY))
    mirror.send("SIP/2.0 407 Proxy Authentication Required", 0.1, (PROXY, PHONE), tags=("near", "p"))
    assert mirror.ended(1000) == []
    assert len(mirror.calls) == 0


@pytest.mark.parametrize(
    ("cancelled", "code", "released_by"),
    [("z9hG4bK-a", 487, ReleasedBy.CALLER), ("z9hG4bK-b", 487, ReleasedBy.NETWORK), ("", 486, ReleasedBy.CALLEE)],
    ids=["caller gives up", "proxy gives up", "busy"],
)
def test_unanswered_call_records_its_code_and_releasing_party(
    cancelled: str, code: int, released_by: ReleasedBy
) -> None:
    mirror = Mirror()
    begin(mirror)
    if cancelled:
        way = (PHONE, PROXY) if released_by is ReleasedBy.CALLER else (PROXY, DESK)
        mirror.send(f"CANCEL {CALLED}", 7.9, way, cseq="1 CANCEL", branch=cancelled)
    mirror.send(f"SIP/2.0 {code} No", 8, (DESK, PROXY), tags=("near", "far"), branch="z9hG4bK-b")
    mirror.send(f"SIP/2.0 {code} No", 8.1, (PROXY, PHONE), tags=("near", "far"))
    (call,) = mirror.ended(11)
    assert (call.sip_code, call.released_by, seconds(call)) == (code, released_by, (0, 0, 8.1))


def test_lost_bye_ends_the_call_with_the_last_report() -> None:
    mirror = Mirror()
    begin(mirror)
    mirror.answer(5)
    for at_s in range(10, 100, 5):
        mirror.report(at_s, PHONE, REPORT)
    assert mirror.ended(3690) == []
    (call,) = mirror.ended(3700)
    assert (seconds(call), doubts(call)) == ((0, 5.001, 95), "no_bye")
    assert (call.q850_cause, call.released_by) == (102, ReleasedBy.NETWORK)
    exchange(mirror, "2 BYE", 4000)
    exchange(mirror, "2 BYE", 4001)
    counts = mirror.calls.counts
    assert (counts.guessed_ends, counts.uncertain, counts.late_byes, counts.late) == (1, 1, 1, 4)


@pytest.mark.parametrize(
    ("guess", "talk_s"), [("silent", 720), ("media moved", 20_000), ("timer expired", 240), ("timer off", 20_000)]
)
def test_guessed_end_yields_to_the_real_bye(guess: str, talk_s: int) -> None:
    mirror = Mirror()
    begin(mirror)
    mirror.answer(5)
    if guess.startswith("timer"):
        exchange(mirror, "2 UPDATE", 10, Session_Expires="90;refresher=uac")
    else:
        mirror.report(22, PHONE, REPORT)
    if guess in {"media moved", "timer off"}:
        exchange(mirror, "3 INVITE", 24)
    assert [call for at_s in range(30, talk_s, 30) for call in mirror.ended(at_s)] == []
    exchange(mirror, "4 BYE", talk_s)
    (call,) = mirror.ended(talk_s + 3)
    assert (seconds(call), doubts(call)) == ((0, 5.001, talk_s), "")


@pytest.mark.parametrize("is_alive", [False, True])
def test_undeliverable_bye_ends_the_call_unless_media_continues(is_alive: bool) -> None:
    mirror = Mirror()
    begin(mirror)
    mirror.answer(5)
    exchange(mirror, "2 BYE", 60, 477)
    if is_alive:
        mirror.report(65, PHONE, REPORT)
    ended = [(seconds(call), doubts(call)) for call in mirror.ended(90)]
    assert ended == ([] if is_alive else [((0, 5.001, 60), "unconfirmed_bye")])


def test_answer_after_the_record_of_a_failure_gets_its_own_key() -> None:
    mirror = Mirror()
    mirror.send(f"INVITE {CALLED}", 0, (PHONE, PROXY), branch="z9hG4bK-first")
    mirror.send("SIP/2.0 503 Busy", 1, (PROXY, PHONE), tags=("near", "p"), branch="z9hG4bK-first")
    (failed,) = mirror.ended(10)
    mirror.send(f"INVITE {CALLED}", 20, (PHONE, PROXY))
    mirror.send("SIP/2.0 200 OK", 21, (PROXY, PHONE), tags=("near", "far"))
    assert mirror.ended(400) + mirror.ended(800) == []
    exchange(mirror, "2 BYE", 981)
    (paid,) = mirror.ended(990)
    assert (seconds(paid), paid.released_by) == ((20, 21, 981), ReleasedBy.CALLER)
    assert (paid.call_id, paid.invite_cseq) == (failed.call_id, failed.invite_cseq)
    assert paid.from_tag != failed.from_tag


@pytest.mark.parametrize("has_invite", [False, True])
def test_spoofed_answer_relayed_by_the_proxy_creates_no_answered_call(has_invite: bool) -> None:
    """A proxy forwards a response that matches none of its transactions to the next Via."""
    mirror = Mirror()
    if has_invite:
        mirror.send(f"INVITE {CALLED}", 0, (PHONE, PROXY))
        mirror.send("SIP/2.0 403 Forbidden", 0.1, (PROXY, PHONE), tags=("near", "p"))
    via = f"SIP/2.0/UDP proxy;branch=z9hG4bK-x, SIP/2.0/UDP phone;branch=z9hG4bK-a-{mirror.call_id}"
    mirror.send("SIP/2.0 200 OK", 1, (MOBILE, PROXY), tags=("near", "far"), Via=via)
    mirror.send("SIP/2.0 200 OK", 1.001, (PROXY, PHONE), tags=("near", "far"))
    exchange(mirror, "2 BYE", 60, 481)
    assert [call.sip_code for call in mirror.ended(1000)] == [403] * has_invite
    assert mirror.calls.counts.unmatched >= 1


@pytest.mark.parametrize("source", [PHONE, MOBILE], ids=["the caller's", "a stranger's"])
def test_refused_invite_does_not_change_the_caller(source: Endpoint) -> None:
    mirror = Mirror()
    begin(mirror)
    victim = {"P_Asserted_Identity": "<tel:+4930123456>", "branch": "z9hG4bK-x"}
    mirror.send("INVITE sip:+1800@free.example", 1, (source, PROXY), **victim)
    mirror.send("SIP/2.0 403 Forbidden", 1.1, (PROXY, source), tags=("near", "p"), branch="z9hG4bK-x")
    mirror.answer(5)
    exchange(mirror, "2 BYE", 65)
    (call,) = mirror.ended(100)
    assert (call.caller, call.request_uri, call.source_address) == (NUMBER, CALLED, PHONE.host())


def test_messages_of_a_call_that_began_earlier_are_unmatched() -> None:
    mirror = Mirror()
    exchange(mirror, "7 INVITE", 0)
    exchange(mirror, "8 BYE", 1)
    mirror.send("OPTIONS sip:proxy", 2, (PHONE, PROXY), cseq="1 OPTIONS")
    assert mirror.ended(1000) == []
    counts = mirror.calls.counts
    assert (counts.messages, counts.unmatched, counts.outside_calls, len(mirror.calls)) == (5, 4, 1, 0)


def bridge(mirror: Mirror, ring_s: float = 3, **headers: str) -> Mirror:
    """Answer a call to an extension on both sides of a PBX; return the outbound leg."""
    mirror.send(f"INVITE {CALLED}", 0, (PHONE, PROXY), **headers)
    behind = Mirror(mirror.calls, "behind")
    behind.send("INVITE sip:200@pbx", ring_s, (PROXY, DESK), To="<sip:200@pbx>", **headers)
    behind.send("SIP/2.0 200 OK", 4, (DESK, PROXY), tags=("near", "far"), To="<sip:200@pbx>;tag=far")
    mirror.send("SIP/2.0 200 OK", 4, (PROXY, PHONE), tags=("near", "far"))
    return behind


@pytest.mark.parametrize(("configured", "records"), [(["X-Ref"], 1), ([], 2)])
def test_legs_are_joined_by_the_configured_header(configured: list[str], records: int) -> None:
    mirror = Mirror(CallTracker(is_server=PROXY.__eq__, correlation_headers=configured))
    behind = bridge(mirror, x_ref="17")
    exchange(mirror, "2 BYE", 64)
    behind.send("BYE sip:200@pbx", 65.5, (PROXY, DESK), tags=("near", "far"), cseq="2 BYE")
    assert len(mirror.ended(100)) == records


def test_legs_around_an_unlisted_server_are_counted_as_twins() -> None:
    mirror = Mirror()
    for call_id, source in (("in", PHONE), ("out", DESK)):
        leg = Mirror(mirror.calls, call_id)
        leg.send(f"INVITE {CALLED}", 0, (source, PROXY))
        leg.send("SIP/2.0 200 OK", 4, (PROXY, source), tags=("near", "far"))
        leg.send("BYE sip:b", 64, (source, PROXY), tags=("near", "far"), cseq="2 BYE")
    assert [doubts(call) for call in mirror.ended(100)] == ["", "twin"]
    assert mirror.calls.counts.twins == 1


@pytest.mark.parametrize("is_backlog", [False, True])
def test_calls_that_reuse_all_identifiers_stay_apart(is_backlog: bool) -> None:
    """The records do not depend on whether the first call ends before the next one arrives."""
    mirror, calls = Mirror(), []
    for number, code in enumerate([486, 200, 200]):
        at_s, branch = 100 * number, f"z9hG4bK-{number}"
        mirror.send(f"INVITE {CALLED}", at_s, (PHONE, PROXY), branch=branch)
        mirror.send(f"SIP/2.0 {code} X", at_s + 1, (PROXY, PHONE), tags=("near", "far"), branch=branch)
        if code == 200:
            exchange(mirror, f"{number + 1} BYE", at_s + 61)
        calls += [] if is_backlog else mirror.ended(at_s + 99)
    calls += mirror.ended(1000)
    assert sorted(map(seconds, calls)) == [(0, 0, 1), (100, 101, 161), (200, 201, 261)]
    assert len({call.from_tag for call in calls}) == 3


def test_call_without_bye_ends_before_its_identifiers_are_reused() -> None:
    mirror = Mirror()
    for at_s in (0, 100):
        mirror.send(f"INVITE {CALLED}", at_s, (PHONE, PROXY), branch=f"b{at_s}")
        mirror.send("SIP/2.0 200 OK", at_s + 1, (PROXY, PHONE), tags=("near", "far"), branch=f"b{at_s}")
    exchange(mirror, "2 BYE", 161)
    assert {seconds(call): doubts(call) for call in mirror.ended(200)} == {(0, 1, 100): "no_bye", (100, 101, 161): ""}


def test_many_simultaneous_calls_with_one_call_id_all_get_records() -> None:
    mirror = Mirror()
    for number in range(50):
        mirror.send(f"INVITE {CALLED}", 3 * number, (PHONE, PROXY), branch=f"b{number}")
        mirror.send("SIP/2.0 200 OK", 3 * number + 1, (PROXY, PHONE), tags=("near", f"t{number}"), branch=f"b{number}")
        mirror.send("ACK sip:b", 3 * number + 1, (PHONE, PROXY), tags=("near", f"t{number}"), cseq="1 ACK", branch="a")
    assert len({call.from_tag for call in mirror.ended(100_000)}) == 50


def test_retransmitted_bye_does_not_delay_the_record() -> None:
    mirror = Mirror()
    begin(mirror)
    mirror.answer(5)
    for at_s in (65, 65.5, 66.5):
        mirror.send("BYE sip:b", at_s, (PHONE, PROXY), tags=("near", "far"), cseq="2 BYE")
    assert [seconds(call) for call in mirror.ended(67.1)] == [(0, 5.001, 65)]


def test_messages_after_bye_cannot_delay_the_record_indefinitely() -> None:
    mirror, calls = Mirror(), []
    begin(mirror)
    mirror.answer(5)
    exchange(mirror, "2 BYE", 65)
    for at_s in range(66, 400):
        exchange(mirror, "3 INFO", at_s, 481)
        calls += mirror.ended(at_s)
    assert [seconds(call) for call in calls] == [(0, 5.001, 65)]


def test_duration_is_measured_by_one_clock() -> None:
    """The clock of the second proxy is five seconds slow."""
    mirror = Mirror(CallTracker(is_server=lambda endpoint: endpoint in {PROXY, MOBILE}))
    mirror.send(f"INVITE {CALLED}", 10, (PHONE, PROXY))
    mirror.send("SIP/2.0 200 OK", 15, (PROXY, PHONE), tags=("near", "far"))
    exchange(mirror, "2 BYE", 75)
    mirror.send("BYE sip:b", 70, (MOBILE, DESK), tags=("near", "far"), cseq="2 BYE", branch="z9hG4bK-d")
    assert [seconds(call) for call in mirror.ended(100)] == [(10, 15, 75)]


@pytest.mark.parametrize(("mirrors_both_ways", "answered"), [(False, [(0, 5, 65)]), (True, [])])
def test_via_proves_an_answer_only_if_outbound_traffic_is_not_mirrored(mirrors_both_ways: bool, answered: list) -> None:
    mirror = Mirror()
    if mirrors_both_ways:
        Mirror(mirror.calls, "ping").send("SIP/2.0 200 OK", 0, (PROXY, PHONE), cseq="1 OPTIONS")
    mirror.send(f"INVITE {CALLED}", 0, (PHONE, PROXY))
    via = f"SIP/2.0/UDP proxy;branch=z9hG4bK-x, SIP/2.0/UDP phone;branch=z9hG4bK-a-{mirror.call_id}"
    mirror.send("SIP/2.0 200 OK", 5, (DESK, PROXY), tags=("near", "far"), Via=via)
    mirror.send("BYE sip:b", 65, (PHONE, PROXY), tags=("near", "far"), cseq="2 BYE")
    assert [seconds(call) for call in mirror.ended(1000) if call.answer_ms] == answered


def test_refresh_of_a_forgotten_dialog_ends_the_call() -> None:
    mirror = Mirror()
    begin(mirror)
    mirror.answer(5)
    exchange(mirror, "2 INVITE", 900, 481)
    assert [(seconds(call)[2], doubts(call)) for call in mirror.ended(930)] == [(900, "no_bye")]


def test_answer_after_the_proxy_timed_out_leaves_the_call_unanswered() -> None:
    mirror = Mirror()
    begin(mirror)
    mirror.send("SIP/2.0 408 Timeout", 30, (PROXY, PHONE), tags=("near", "p"))
    mirror.send("SIP/2.0 200 OK", 30.1, (DESK, PROXY), tags=("near", "far"), branch="z9hG4bK-b")
    mirror.send("BYE sip:b", 30.2, (PROXY, DESK), tags=("near", "far"), cseq="2 BYE", branch="z9hG4bK-d")
    assert [(call.sip_code, doubts(call)) for call in mirror.ended(100)] == [(408, "")]


@pytest.mark.parametrize(("end_s", "records"), [(64.2, 1), (70, 2)])
def test_legs_that_share_only_the_caller_are_joined_if_all_times_agree(end_s: float, records: int) -> None:
    mirror = Mirror()
    behind = bridge(mirror, ring_s=0.1)
    exchange(mirror, "2 BYE", 64)
    behind.send("BYE sip:200@pbx", end_s, (PROXY, DESK), tags=("near", "far"), cseq="2 BYE")
    assert len(mirror.ended(100)) == records


def test_call_ends_with_a_failed_bye_if_the_other_party_hangs_up_soon_after() -> None:
    mirror = Mirror()
    begin(mirror)
    mirror.answer(5)
    exchange(mirror, "2 BYE", 60, 503)
    mirror.send("BYE sip:a", 65, (DESK, PROXY), tags=("far", "near"), cseq="1 BYE")
    (call,) = mirror.ended(100)
    assert (seconds(call)[2], call.released_by, doubts(call)) == (60, ReleasedBy.CALLER, "unconfirmed_bye")


@pytest.mark.parametrize("is_ringing", [True, False], ids=["its 200 was lost", "it is down"])
def test_callee_is_the_branch_that_rang(is_ringing: bool) -> None:
    mirror, mobile = Mirror(), "sip:+12025550199@mobile.example"
    mirror.send(f"INVITE {CALLED}", 0, (PHONE, PROXY))
    mirror.invite(0.01, uri=mobile)
    if is_ringing:
        mirror.send("SIP/2.0 180 Ringing", 1, (DESK, PROXY), tags=("near", "far"), branch="z9hG4bK-b")
    mirror.send("SIP/2.0 200 OK", 5, (PROXY, PHONE), tags=("near", "far"))
    exchange(mirror, "2 BYE", 60)
    assert [call.request_uri for call in mirror.ended(100)] == [mobile if is_ringing else CALLED]


@pytest.mark.parametrize("goes_on", [False, True], ids=["BYE lost", "transferred"])
def test_outbound_leg_that_outlives_the_caller_is_billed_once(goes_on: bool) -> None:
    mirror = Mirror()
    behind = bridge(mirror, X_cid="17")
    exchange(mirror, "2 BYE", 64)
    assert [seconds(call) for call in mirror.ended(100)] == [(0, 4, 64)]
    if goes_on:
        behind.send("BYE sip:pbx", 600, (DESK, PROXY), tags=("far", "near"), cseq="1 BYE")
    assert [(seconds(call), doubts(call)) for call in mirror.ended(100_000)] == [((64, 64, 600), "continued")] * goes_on
    assert len(mirror.calls) == 0


def test_media_timeout_bye_ends_the_call_at_the_last_report() -> None:
    """It sends a BYE to both sides."""
    mirror = Mirror()
    begin(mirror)
    mirror.answer(5)
    mirror.report(30, PHONE, REPORT)
    mirror.send("BYE sip:a", 90, (PROXY, PHONE), tags=("far", "near"), cseq="1 BYE")
    mirror.send("BYE sip:b", 90, (PROXY, DESK), tags=("near", "far"), cseq="2 BYE", branch="z9hG4bK-d")
    (call,) = mirror.ended(93)
    assert (seconds(call), call.q850_cause, call.released_by) == ((0, 5.001, 30), 102, ReleasedBy.NETWORK)


def test_lost_answer_is_inferred_from_its_ack() -> None:
    mirror = Mirror()
    begin(mirror)
    mirror.send("ACK sip:b", 5, (PHONE, PROXY), tags=("near", "far"), cseq="1 ACK", branch="z9hG4bK-c")
    exchange(mirror, "2 BYE", 9)
    (call,) = mirror.ended(20)
    assert (seconds(call), call.sip_code, doubts(call)) == ((0, 5, 9), 200, "no_answer")


@pytest.mark.parametrize("by", ["session", "numbers", "call-id"])
def test_legs_of_one_call_on_both_sides_of_a_server_are_joined(by: str) -> None:
    """A server that is no proxy begins a dialog of its own towards the callee."""
    mirror = Mirror()
    session = {"Session_ID": "ab30317f1a784dc48ff824d0d3715d86;remote=0"} if by == "session" else {}
    mirror.send(f"INVITE {CALLED}", 0, (PHONE, PROXY), **session)
    behind = Mirror(mirror.calls, mirror.call_id if by == "call-id" else "other")
    uri = "sip:0012025550123@gateway.example" if by == "numbers" else "sip:desk@gateway.example"
    behind.send(f"INVITE {uri}", 0.1, (PROXY, DESK), tags=("own", ""), branch="z9hG4bK-o", **session)
    behind.send("SIP/2.0 200 OK", 4, (DESK, PROXY), tags=("own", "far"), branch="z9hG4bK-o")
    mirror.send("SIP/2.0 200 OK", 4.1, (PROXY, PHONE), tags=("near", "server"))
    behind.send("BYE sip:x", 9, (DESK, PROXY), tags=("far", "own"), cseq="1 BYE")
    mirror.send("BYE sip:a", 9.1, (PROXY, PHONE), tags=("server", "near"), cseq="1 BYE")
    (call,) = mirror.ended(100)
    assert (call.call_id, call.request_uri, call.released_by) == (mirror.call_id, uri, ReleasedBy.CALLEE)
    assert seconds(call) == (0, 4.1, 9.1)


@pytest.mark.parametrize("trick", ["link", "same Call-ID", "same dialog"])
def test_telephone_cannot_hide_a_call_behind_another_one(trick: str) -> None:
    """It says that its second call belongs to the first, which only the carrier's servers can say."""
    calls = CallTracker(is_server=PROXY.__eq__)
    first = Mirror(calls)
    begin(first)
    first.answer(5)
    second = Mirror(calls, "second" if trick == "link" else first.call_id)
    tag = "near" if trick == "same dialog" else "other"
    headers = {"X_cid": first.call_id} if trick == "link" else {}
    dear = "sip:+8835100012345@far.example"
    second.send(f"INVITE {dear}", 10, (PHONE, PROXY), tags=(tag, ""), cseq="2 INVITE", branch="z9hG4bK-2", **headers)
    second.send("SIP/2.0 200 OK", 11, (PROXY, PHONE), tags=(tag, "dear"), cseq="2 INVITE", branch="z9hG4bK-2")
    second.send("BYE sip:dear", 600, (PHONE, PROXY), tags=(tag, "dear"), cseq="3 BYE")
    first.send("BYE sip:b", 700, (PHONE, PROXY), tags=("near", "far"), cseq="4 BYE")
    ended = {call.request_uri: seconds(call) for call in first.ended(800)}
    assert ended == {CALLED: (0, 5.001, 700), dear: (10, 11, 600)}


def test_refused_bye_does_not_end_the_call() -> None:
    mirror = Mirror()
    begin(mirror)
    mirror.answer(5)
    mirror.send("BYE sip:nobody", 6, (PHONE, PROXY), tags=("near", "far"), cseq="2 BYE", branch="z9hG4bK-x")
    mirror.send("SIP/2.0 404 Not Found", 6.1, (PROXY, PHONE), tags=("near", "far"), cseq="2 BYE", branch="z9hG4bK-x")
    assert mirror.ended(60) == []
    mirror.send("BYE sip:b", 65, (PHONE, PROXY), tags=("near", "far"), cseq="3 BYE")
    (call,) = mirror.ended(70)
    assert seconds(call) == (0, 5.001, 65)


def test_transfer_headers_are_kept_in_the_raw_record() -> None:
    mirror = Mirror()
    begin(mirror)
    mirror.answer(5)
    refer = {"Refer_To": "<sip:+12025550777@b>", "Referred_By": "<sip:b>"}
    mirror.send("REFER sip:a", 20, (DESK, PROXY), tags=("far", "near"), cseq="1 REFER", branch="z9hG4bK-r", **refer)
    mirror.send("BYE sip:a", 21, (DESK, PROXY), tags=("far", "near"), cseq="2 BYE")
    other = Mirror(mirror.calls, "other")
    replaces = {"Replaces": f"{mirror.call_id};to-tag=far;from-tag=near"}
    other.send("INVITE sip:+12025550777@b", 20.5, (PHONE, PROXY), tags=("x", ""), **replaces)
    other.send("SIP/2.0 486 Busy", 21, (PROXY, PHONE), tags=("x", "y"))
    raws = [json.loads(call.raw)["headers"] for call in mirror.ended(60)]
    assert sorted(raws) == ["Refer-To: <sip:+12025550777@b>\n", f"Replaces: {replaces['Replaces']}\n"]


def test_caller_is_the_network_asserted_identity() -> None:
    mirror = Mirror()
    hidden = {"From": "<sip:anonymous@anonymous.invalid>;tag=near", "Privacy": "id"}
    mirror.send(f"INVITE {CALLED}", 0, (PHONE, PROXY), P_Asserted_Identity=f'"A" <{NUMBER}>, <tel:+1>', **hidden)
    # The telephone does not get to know it.
    mirror.send(f"INVITE {CALLED}", 0, (PROXY, DESK), branch="z9hG4bK-b", Diversion="<sip:100@b>", **hidden)
    mirror.send("SIP/2.0 404 Not Found", 1, (PROXY, PHONE), tags=("near", "far"))
    (call,) = mirror.ended(100)
    assert call.caller == NUMBER
    headers = json.loads(call.raw)["headers"].splitlines()
    assert headers == ["From: <sip:anonymous@anonymous.invalid>", "Privacy: id", "Diversion: <sip:100@b>"]


@pytest.mark.parametrize(
    ("way", "user", "headers", "caller"),
    [
        ((PROXY, DESK), "trunk", {"Remote_Party_ID": f'"A, B" <{NUMBER}>;party=calling;privacy=full'}, NUMBER),
        ((PROXY, DESK), "trunk", {"Remote_Party_ID": f"<{CALLED}>;party=called, <{NUMBER}>"}, NUMBER),
        ((PROXY, DESK), "trunk", {"P_Asserted_Identity": "<sip:trunk@a>", "Remote_Party_ID": f"<{NUMBER}>"}, NUMBER),
        ((PROXY, DESK), "trunk", {"P_Asserted_Identity": f"<{NUMBER}>", "Remote_Party_ID": f"<{CALLED}>"}, NUMBER),
        ((PROXY, DESK), "trunk", {"P_Preferred_Identity": f"<{NUMBER}>"}, NUMBER),
        ((PROXY, DESK), "trunk", {"Remote_Party_ID": "<sip:0000000000@a>"}, "sip:trunk@a"),
        ((PROXY, DESK), "5551234567", {"Remote_Party_ID": f"<{NUMBER}>"}, NUMBER),
        ((PROXY, DESK), "5551234567", {"Remote_Party_ID": "<sip:1000@a>"}, "sip:5551234567@a"),
        ((PHONE, PROXY), "trunk", {"Remote_Party_ID": f"<{NUMBER}>"}, NUMBER),
        ((PHONE, PROXY), "5551234567", {"Remote_Party_ID": f"<{NUMBER}>"}, "sip:5551234567@a"),
    ],
)
def test_gateways_user_name_gives_way_to_the_number_in_another_header(way, user, headers, caller) -> None:
    mirror = Mirror(CallTracker(is_server=PROXY.__eq__))
    mirror.send(f"INVITE {CALLED}", 0, way, From=f"<sip:{user}@a>;tag=near", **headers)
    mirror.send("SIP/2.0 404 Not Found", 1, way[::-1], tags=("near", "far"))
    assert [call.caller for call in mirror.ended(100)] == [caller]


def test_proxy_does_not_vouch_for_the_remote_party_id_that_it_forwards() -> None:
    mirror, forged = Mirror(CallTracker(is_server=PROXY.__eq__)), {"Remote_Party_ID": "<tel:+4930123456>"}
    mirror.send(f"INVITE {CALLED}", 0, (PHONE, PROXY), **forged)
    via = f"SIP/2.0/UDP proxy;branch=z9hG4bK-x, SIP/2.0/UDP phone;branch=z9hG4bK-a-{mirror.call_id}"
    mirror.send(f"INVITE {CALLED}", 0.01, (PROXY, DESK), Via=via, **forged)
    mirror.send("SIP/2.0 404 Not Found", 1, (DESK, PROXY), tags=("near", "far"), Via=via)
    mirror.send("SIP/2.0 404 Not Found", 1, (PROXY, PHONE), tags=("near", "far"))
    assert [call.caller for call in mirror.ended(100)] == [NUMBER]


def test_user_name_gives_way_to_the_number_that_the_server_asserts_on_the_next_leg() -> None:
    mirror = Mirror(CallTracker(is_server=PROXY.__eq__))
    onward, named = Mirror(mirror.calls, "onward"), {"From": "<sip:trunk@a>;tag=near"}
    mirror.send(f"INVITE {CALLED}", 0, (PHONE, PROXY), **named)
    onward.send(f"INVITE {CALLED}", 0.01, (PROXY, DESK), P_Asserted_Identity=f"<{NUMBER}>", **named)
    onward.send("SIP/2.0 404 Not Found", 1, (DESK, PROXY), tags=("near", "far"))
    mirror.send("SIP/2.0 404 Not Found", 1, (PROXY, PHONE), tags=("near", "far"))
    assert [call.caller for call in mirror.ended(100)] == [NUMBER]


def test_asserted_identity_stripped_by_the_proxy_is_ignored() -> None:
    mirror = Mirror()
    mirror.send(f"INVITE {CALLED}", 0, (PHONE, PROXY), P_Asserted_Identity="<sip:+4930112@police.example>")
    mirror.invite(0.01)
    mirror.send("SIP/2.0 404 Not Found", 1, (PROXY, PHONE), tags=("near", "far"))
    (call,) = mirror.ended(100)
    assert call.caller == NUMBER


def test_flood_of_one_sender_leaves_room_for_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tracker, "RINGING_MAX", 5)
    monkeypatch.setattr(tracker, "LEGS_MAX", 6)
    calls = CallTracker()
    for number in range(20):
        Mirror(calls, f"flood-{number}").send(f"INVITE {CALLED}", 0, (PHONE, PROXY))
    other = Mirror(calls, "other")
    other.send("INVITE sip:x", 1, (MOBILE, PROXY))
    assert (len(calls), calls.counts.flooded) == (6, 15)
    Mirror(calls, "more").send("INVITE sip:y", 1, (DESK, PROXY))
    assert len(calls) == 6
    assert len(calls.pop_ended(START_MS + 10_000_000)) + len(calls.pop_ended(START_MS + 10_000_000)) == 7
    assert len(calls) == 0


@pytest.mark.parametrize(("invites", "bytes_max"), [(1, 12_000), (80, 100_000)])
def test_memory_of_a_call_is_bounded(invites: int, bytes_max: int) -> None:
    mirror, long = Mirror(call_id="c" * 50_000), "x" * 3_000
    Mirror(mirror.calls, "warm-up").send(f"INVITE {CALLED}", 0, (PHONE, PROXY))
    tracemalloc.start()
    try:
        for number in range(invites):
            headers = dict.fromkeys(["Diversion", "History_Info", "X_cid", "P_Asserted_Identity"], f"{number}{long}")
            branch = f"{number}{long}"
            mirror.send(f"INVITE sip:{number}{long}", 0, (PHONE, PROXY), tags=(long, ""), branch=branch, **headers)
            mirror.send("BYE sip:x", 1, (PHONE, PROXY), tags=(long, branch), cseq=f"{number} BYE", Reason=long)
        snapshot = tracemalloc.take_snapshot().filter_traces(
            [
                tracemalloc.Filter(inclusive=True, filename_pattern="*/ledgerd/cdr/sip/*"),
                tracemalloc.Filter(inclusive=False, filename_pattern="*/tests/*"),
            ]
        )
    finally:
        tracemalloc.stop()
    assert 1_000 < sum(trace.size for trace in snapshot.traces) < bytes_max
    assert len(mirror.calls) == 2


def test_cdr_size_is_bounded_for_non_ascii_and_oversized_headers() -> None:
    mirror = Mirror(call_id="\x7f\udc80".encode("utf-8", "replace").decode() + "ü" * 3)
    mirror.send("INVITE sip:ö", 0, (PHONE, PROXY), Privacy="x" * 5000)
    (call,) = calls = mirror.calls.pop_ended(START_MS + 400_000) or mirror.calls.pop_ended(START_MS + 400_000)
    assert len(make_cdr(call)) < 4000
    assert len(calls) == 1


@pytest.mark.parametrize(
    ("last_report_s", "update_code", "is_over"),
    [(0, 0, False), (20, 0, False), (60, 0, True), (90, 0, False), (0, 481, True), (0, 200, False)],
)
def test_rejected_bye_ends_the_call_if_other_evidence_agrees(
    last_report_s: int, update_code: int, is_over: bool
) -> None:
    mirror = Mirror()
    begin(mirror)
    mirror.answer(5)
    for at_s in range(10, last_report_s + 1, 5):
        mirror.report(at_s, DESK, REPORT)
    exchange(mirror, "2 BYE", 62, 403)
    if update_code:
        exchange(mirror, "3 UPDATE", 70, update_code)
    ended = [(seconds(call)[2], doubts(call)) for call in mirror.ended(120)]
    assert ended == ([(62, "unconfirmed_bye")] if is_over else [])


@pytest.mark.parametrize(("mobile_s", "failure"), [(0.001, "500 Server Error"), (5, "486 Busy Here")])
def test_failed_branch_does_not_end_a_fork_of_which_only_the_outgoing_side_is_seen(
    mobile_s: float, failure: str
) -> None:
    mirror = Mirror()
    mirror.invite()
    mirror.send("SIP/2.0 180 Ringing", 0.1, (DESK, PROXY), tags=("near", "far"), branch="z9hG4bK-b")
    mirror.invite(mobile_s, to=MOBILE, branch="z9hG4bK-c")
    mirror.send(f"SIP/2.0 {failure}", mobile_s + 0.2, (MOBILE, PROXY), tags=("near", "mobile"), branch="z9hG4bK-c")
    assert mirror.ended(15) == []
    mirror.send(f"CANCEL {CALLED}", 20, (PROXY, DESK), cseq="1 CANCEL", branch="z9hG4bK-b")
    mirror.send("SIP/2.0 487 Terminated", 20.1, (DESK, PROXY), tags=("near", "far"), branch="z9hG4bK-b")
    (call,) = mirror.ended(30)
    assert (call.sip_code, seconds(call)) == (487, (0, 0, 20.1))


@pytest.mark.parametrize("contact", ["sip:192.0.2.31:5060", "sip:[2001:db8::1]", "sip:001011234567893@192.0.2.31"])
def test_dialled_number_is_not_replaced_by_the_contact_of_a_mobile_phone(contact: str) -> None:
    mirror, dialled = Mirror(), "sip:+12125550142@b.example"
    mirror.send(f"INVITE {dialled}", 0, (PHONE, PROXY))
    mirror.invite(0.001, uri=contact)
    mirror.answer(5)
    exchange(mirror, "2 BYE", 60)
    (call,) = mirror.ended(70)
    assert call.request_uri == dialled
