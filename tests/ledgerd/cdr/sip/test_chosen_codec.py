"""The record of a mirrored call has the codec of the SDP answer, whichever side made the offer."""

import pytest

from tests.ledgerd.cdr.sip.mirror_kit import CALLED, DESK, PHONE, PROXY, Mirror

OFFER = "18 0 8"
ANSWER = "8"
TAGS = ("near", "far")


def sdp(payload_types, port=4000):
    if not payload_types:
        return ""
    return f"v=0\r\nc=IN IP4 192.0.2.9\r\nm=audio {port} RTP/AVP {payload_types}\r\n"


def recorded_codec(*, invite="", progress="", prack="", ok="", ack="", later_acks=()):
    """Return the codec of a call whose messages list these payload types. later_acks: those of re-INVITEs."""
    mirror = Mirror()

    def request(method, at_s, cseq, body=""):
        way = (PHONE, PROXY)
        mirror.send(f"{method} {CALLED}", at_s, way, tags=TAGS, cseq=f"{cseq} {method}", branch=f"z{at_s}", body=body)

    mirror.send(f"INVITE {CALLED}", 0, (PHONE, PROXY), body=sdp(invite))
    mirror.send(f"INVITE {CALLED}", 0.01, (PROXY, DESK), branch="z9hG4bK-b", body=sdp(invite))
    mirror.send("SIP/2.0 183 Progress", 1, (PROXY, PHONE), tags=TAGS, body=sdp(progress, 5000))
    request("PRACK", 1.1, 2, sdp(prack))
    mirror.send("SIP/2.0 200 OK", 2, (PROXY, PHONE), tags=TAGS, body=sdp(ok, 5000))
    request("ACK", 2.1, 1, sdp(ack))
    for cseq, payload_types in enumerate(later_acks, 3):
        request("INVITE", cseq, cseq)
        request("ACK", cseq + 0.1, cseq, sdp(payload_types, 4000 + 2 * cseq))
    request("BYE", 30, 20)
    mirror.send("SIP/2.0 200 OK", 30.1, (PROXY, PHONE), tags=TAGS, cseq="20 BYE", branch="z30")
    (call,) = mirror.ended(200)
    return call.codec


@pytest.mark.parametrize(
    "messages",
    [
        {"invite": OFFER, "ok": ANSWER},
        {"invite": OFFER, "progress": ANSWER},
        {"invite": OFFER, "progress": ANSWER, "prack": OFFER, "ok": ANSWER},
        {"invite": OFFER, "ok": ANSWER, "ack": OFFER},
        {"ok": OFFER, "ack": ANSWER},
        {"progress": OFFER, "prack": ANSWER},
        {"progress": OFFER, "prack": ANSWER, "ok": OFFER},
        {"ok": OFFER, "ack": ANSWER, "later_acks": ["0"] * 6},
    ],
    ids=" ".join,
)
def test_codec_is_that_of_the_answer(messages):
    assert recorded_codec(**messages) == "PCMA"
