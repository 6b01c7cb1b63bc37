"""RADIUS accounting of each kind of device; times and causes as its documentation writes them."""

import json
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from ledger.cdr import ReleasedBy
from ledger.errors import ConfigError, FieldError
from ledgerd.cdr.joining import add_quality_reports, merge_call
from ledgerd.cdr.platforms.parsed_calls import PartRole, SourceCall, SourcePart
from ledgerd.cdr.platforms.radius import make_radius
from ledgerd.cdr.redundant_figures import TALK_DIFFERS

FIXTURE = Path(__file__).parents[2] / "fixtures" / "radius" / "accounting.jsonl"
START, STOP, BUSY, CISCO, RIBBON, ORACLE = (json.loads(line) for line in FIXTURE.read_text().splitlines())
RADIUS = make_radius({})


def ms(clock: str) -> int:
    return int(datetime.fromisoformat(f"2026-12-24T{clock}+00:00").astimezone(UTC).timestamp() * 1000)


def read(attributes: dict[str, Any], **more: Any) -> Any:
    return RADIUS.parse(
        json.dumps(attributes | {name.replace("_", "-"): value for name, value in more.items()}).encode()
    )


def times_of(call: SourceCall) -> tuple[int, int, int]:
    return call.setup_ms, call.answer_ms, call.end_ms


def why_left_out(attributes: dict[str, Any], **more: Any) -> str:
    document = attributes | {name.replace("_", "-"): value for name, value in more.items()}
    return RADIUS.skip_reason(json.dumps(document).encode())


def test_a_gateways_stop_is_a_whole_call() -> None:
    call = read(CISCO)
    assert times_of(call) == (ms("02:03:51"), ms("02:03:56"), ms("02:04:36"))
    assert (call.call_id, call.caller, call.callee) == ("a@cisco", "+442079460101", "+12125550142")
    assert (call.sip_code, call.q850_cause) == (200, 0x10)


def test_call_with_connect_time_equal_to_its_end_is_unanswered() -> None:
    end = "02:04:36.000 UTC Thu Dec 24 2026"
    busy = read(CISCO, h323_connect_time=end, Acct_Session_Time=0, h323_disconnect_cause="11")
    assert (busy.answer_ms, busy.sip_code, busy.q850_cause, busy.released_by) == (0, 486, 17, ReleasedBy.CALLEE)
    cancelled = read(CISCO, h323_connect_time=end, Acct_Session_Time=0)
    assert (cancelled.sip_code, cancelled.released_by) == (487, ReleasedBy.CALLER)


def test_a_zone_that_has_several_meanings_must_be_configured() -> None:
    local = {name: value.replace("UTC", "EET") if isinstance(value, str) else value for name, value in CISCO.items()}
    with pytest.raises(FieldError, match=r"unexpected time zone EET .* Set timezone in \[sources.radius\]"):
        read(local)
    call = make_radius({"timezone": "Europe/Kyiv"}).parse(json.dumps(local).encode())
    assert isinstance(call, SourceCall)
    assert times_of(call) == (ms("00:03:51"), ms("00:03:56"), ms("00:04:36"))


def test_ribbon_and_oracle_sbc_packets_are_parsed() -> None:
    ribbon, oracle = read(RIBBON), read(ORACLE)
    assert times_of(ribbon) == (1798077900_000, 1798077904_000, 1798077964_000)
    assert (ribbon.caller, ribbon.callee) == ("4009", "6239")
    assert times_of(oracle) == (ms("02:05:00"), ms("02:05:04"), ms("02:06:04"))
    assert (oracle.call_id, oracle.q850_cause, oracle.qualities[0].average.mos_milli) == ("in-1@192.0.2.1", 0, 4200)
    failed = {name: value for name, value in ORACLE.items() if name != "h323-connect-time"}
    assert read(failed, Acme_SIP_Status=503).sip_code == 503


def test_generic_stop_is_timed_by_its_timestamp_and_session_time() -> None:
    """RFC 2866, 5.2: the delay is taken from the time of arrival."""
    plain = {"Acct-Status-Type": 2, "Acct-Session-Id": "17", "Calling-Station-Id": "1", "Called-Station-Id": "2"}
    call = read(plain, Acct_Session_Time=65, Acct_Delay_Time=3, Timestamp=1798077964)
    assert times_of(call) == (1798077896_000, 1798077896_000, 1798077961_000)
    assert read(plain, Acct_Session_Time=65, Event_Timestamp=1798077000).end_ms == 1798077000_000
    later = read(plain, Acct_Session_Time=65, Timestamp=1798077964 + 7200)
    assert (call.call_id, later.call_id, call.from_tag != later.from_tag) == ("/17", "/17", True), (
        "restarted, it counts anew"
    )
    with pytest.raises(FieldError, match="a caller or callee"):
        read({"Acct-Status-Type": 2, "Acct-Session-Id": "17"}, Acct_Session_Time=65, Timestamp=1798077964)


def test_start_packet_joins_its_stop_without_changing_the_call() -> None:
    start = read(CISCO, Acct_Status_Type=1)
    assert isinstance(start, SourcePart)
    assert start.role is PartRole.QUALITY
    call = read(CISCO)
    assert add_quality_reports(call, [start]) == call


def test_proxy_start_and_stop_are_merged_into_a_call() -> None:
    call = merge_call(read(START), read(STOP))
    assert (call.call_id, call.from_tag, call.to_tag) == ("lab-90a31804104c@127.0.0.1", "7016b33c.a", "b.90a31804")
    assert (call.caller, call.callee) == ("sip:+442079460101@lab.test", "sip:+12125550142@lab.test")
    assert (call.sip_code, call.released_by, call.answer_ms) == (200, ReleasedBy.CALLER, 1798077883_000)
    busy = read(BUSY)
    assert (busy.sip_code, busy.answer_ms) == (486, 0)


def test_the_stop_of_an_opensips_dialog_has_the_time_of_its_answer() -> None:
    """acc_aaa_cdrs sends Event-Timestamp as it was when the call began, with what it lasted."""
    call = read(START, Acct_Status_Type=2, Sip_Call_Duration=65, Sip_Call_Setuptime=4, Sip_Call_MSDuration=64987)
    assert times_of(call) == (1798077879_000, 1798077883_000, 1798077948_000)


def test_packet_that_ends_no_call_is_skipped() -> None:
    assert why_left_out(CISCO, Acct_Status_Type=3) == "an Interim-Update does not end a call"
    assert why_left_out(CISCO, h323_call_origin="originate") == "the other leg of a call"
    assert why_left_out(CISCO, Service_Type=2) == "a data session is not a call"
    assert "credentials" in why_left_out(BUSY, Sip_Response_Code=407)
    for more in ({"Sip_Method": 2, "Acct_Status_Type": 2}, {"Sip_Method": 256}, {"Sip_Method": 128}):
        assert why_left_out(BUSY, **more), more
    assert [why_left_out(one) for one in (START, STOP, BUSY, CISCO, RIBBON, ORACLE)] == [""] * 6
    outgoing = make_radius({"call_origin": "originate"})
    assert outgoing.skip_reason(json.dumps(CISCO).encode())
    with pytest.raises(ConfigError, match="answer or originate"):
        make_radius({"call_origin": "both"})


def test_sbc_authentication_challenge_is_skipped() -> None:
    assert "credentials" in why_left_out(ORACLE, Acme_SIP_Status=407, Acct_Session_Time=0)


def test_a_failed_route_and_the_answered_call_have_different_identities() -> None:
    """They may be reported to different agents, which know nothing of each other."""
    failed = read({name: value for name, value in ORACLE.items() if name != "h323-connect-time"}, Acme_SIP_Status=503)
    assert failed.invite_cseq != read(ORACLE).invite_cseq
    missed = read(START, Acct_Status_Type=15, Sip_Response_Code=503)
    assert missed.invite_cseq != read(START, Acct_Status_Type=2, Sip_Call_Duration=65).invite_cseq


def test_a_session_time_that_fits_neither_duration_is_noted() -> None:
    notes = [read(CISCO, Acct_Session_Time=seconds).notes for seconds in (40, 45, 400)]
    assert notes == [(), (), (TALK_DIFFERS,)]
