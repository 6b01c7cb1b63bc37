"""Mirrored traffic shows each destination that a proxy or a back-to-back user agent tried."""

import json

import pytest

from ledgerd.cdr.platforms.hep_cdrs import make_attempt_cdrs, make_cdr, read_call
from tests.ledgerd.cdr.sip.mirror_kit import CALLED, DESK, MOBILE, PHONE, PROXY, Mirror


@pytest.mark.parametrize("is_proxy", [True, False], ids=["proxy", "back to back"])
@pytest.mark.parametrize("last_code", [200, 486])
@pytest.mark.parametrize("first_code", [503, None])
def test_failover_gives_one_call_and_one_attempt(is_proxy, first_code, last_code):
    inbound = Mirror()
    first, second = (inbound if is_proxy else Mirror(inbound.calls, name) for name in ("first", "second"))
    inbound.send(f"INVITE {CALLED}", 0, (PHONE, PROXY))
    first.invite(0.1, to=DESK, uri="sip:990112025550123@b.example", branch="z9hG4bK-b")
    if first_code:
        first.send(f"SIP/2.0 {first_code} Status", 0.4, (DESK, PROXY), tags=("near", "x"), branch="z9hG4bK-b")
    second.invite(0.5, to=MOBILE, uri="sip:990212025550123@b.example", branch="z9hG4bK-c")
    for code, at_s in ((100, 0.6), (180, 1.5), (last_code, 3)):
        second.send(f"SIP/2.0 {code} Status", at_s, (MOBILE, PROXY), tags=("near", "far"), branch="z9hG4bK-c")
    inbound.send(f"SIP/2.0 {last_code} Status", 3.001, (PROXY, PHONE), tags=("near", "far"))

    (call,) = inbound.calls.finish()
    documents = [*make_attempt_cdrs(call), make_cdr(call)]
    assert [(cdr["dst_ip"], cdr["ruri"][:8], cdr.get("pdd_ms")) for cdr in map(json.loads, documents)] == [
        (DESK.host(), "sip:9901", "300" if first_code else None),
        (MOBILE.host(), "sip:9902", "1000"),
    ]
    if is_proxy:
        assert read_call(documents[-1]).caller_post_dial_ms == 1_500
    assert [(parsed.is_attempt, parsed.sip_code, parsed.source_address) for parsed in map(read_call, documents)] == [
        (True, first_code or 408, ""),
        (False, last_code, PHONE.host()),
    ]
