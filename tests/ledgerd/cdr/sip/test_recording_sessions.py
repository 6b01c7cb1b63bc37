"""A session that copies a call to a recorder (SIPREC) is not a call."""

import pytest

from tests.ledgerd.cdr.sip.mirror_kit import CALLED, DESK, MOBILE, PHONE, PROXY, Mirror

MARKS = pytest.mark.parametrize(
    "marks",
    [
        {"Require": "siprec"},
        {"require": "timer,SIPREC"},
        {"Contact": "<sip:src@192.0.2.20>;+sip.src"},
        {"m": "<sip:src@192.0.2.20>; +sip.srs;expires=60"},
        {"body": "--b\r\nContent-Type: application/rs-metadata+xml\r\n\r\n<recording/>\r\n--b--"},
    ],
    ids=" ".join,
)


def session(mirror, call_id, way, *, status="200 OK", **marks):
    mirror.call_id = call_id
    mirror.send(f"INVITE {CALLED}", 0 if way[0] == PHONE else 0.1, way, **marks)
    mirror.send(f"SIP/2.0 {status}", 1, way[::-1], tags=("near", "far"))
    if status == "200 OK":
        mirror.send(f"BYE {CALLED}", 30, way, tags=("near", "far"), cseq="2 BYE", branch="bye")
        mirror.send("SIP/2.0 200 OK", 30, way[::-1], tags=("near", "far"), cseq="2 BYE", branch="bye")


@MARKS
@pytest.mark.parametrize("status", ["200 OK", "503 Service Unavailable"])
def test_recording_is_neither_a_call_nor_a_leg_of_one(marks, status):
    mirror = Mirror()
    session(mirror, "call", (PHONE, PROXY))
    session(mirror, "onward", (PROXY, DESK))
    before = mirror.calls.counts.messages
    session(mirror, "recording", (PROXY, MOBILE), status=status, X_cid="call", **marks)
    (call,) = mirror.calls.finish()
    assert (call.call_id, call.destination, call.failed_attempts) == ("call", DESK, ())
    counts = mirror.calls.counts
    assert (counts.in_calls, counts.outside_calls) == (before, counts.messages - before)


def test_late_copy_of_a_recorders_answer_is_no_call():
    mirror = Mirror()
    session(mirror, "recording", (PROXY, MOBILE), Require="siprec")
    assert mirror.ended(60) == []
    for at_s in (61, 62):
        mirror.send("SIP/2.0 200 OK", at_s, (MOBILE, PROXY), tags=("near", "far"))
    assert mirror.calls.finish() == []


@MARKS
def test_a_customer_cannot_hide_a_call_as_a_recording(marks):
    mirror = Mirror()
    session(mirror, "call", (PHONE, PROXY), **marks)
    mirror.send(f"INVITE {CALLED}", 0.1, (PROXY, DESK), branch="onward", **marks)
    assert [call.call_id for call in mirror.calls.finish()] == ["call"]


@pytest.mark.parametrize(
    "marks",
    [{"Supported": "siprec, record-aware"}, {"Require": "record-aware"}, {"Contact": "<sip:siprec@a>;+sip.srcx"}],
)
def test_a_recorded_call_is_still_a_call(marks):
    mirror = Mirror()
    session(mirror, "call", (PROXY, DESK), **marks)
    assert [call.call_id for call in mirror.calls.finish()] == ["call"]


@pytest.mark.parametrize(
    ("first", "later", "is_call"),
    [("sendonly", "inactive", False), ("sendrecv", "sendonly", True), ("sendonly", "sendrecv", True)],
)
def test_a_session_with_audio_in_both_directions_is_a_call(first, later, is_call):
    sdp = "v=0\r\nc=IN IP4 192.0.2.9\r\nm=audio 4000 RTP/AVP 0\r\na={}\r\n".format
    mirror = Mirror()
    session(mirror, "marked", (PROXY, DESK), Require="siprec", body=sdp(first))
    reinvite = {"tags": ("near", "far"), "cseq": "3 INVITE", "branch": "again", "body": sdp(later)}
    mirror.send(f"INVITE {CALLED}", 5, (PROXY, DESK), **reinvite)
    mirror.send("SIP/2.0 200 OK", 5, (DESK, PROXY), **reinvite)
    assert len(mirror.calls.finish()) == is_call
