"""The FreeSWITCH adapters, with documents in its modules' formats and with malformed ones."""

import base64
import json
import re
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import structs

from ledger.cdr import Leg, MosKind, Observer, QualityMethod, ReleasedBy
from ledger.errors import ConfigError, EncodingError, FieldError
from ledgerd.cdr.platforms.freeswitch.adapter import make_freeswitch, make_freeswitch_xml
from ledgerd.cdr.platforms.freeswitch.hangup import CAUSES, SIP_OF_CAUSE
from ledgerd.cdr.platforms.parsed_calls import SourceCall, SourceQuality, SourceQualityReading
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.records.builder import private_fields
from tests.ledgerd.cdr.platforms.freeswitch.kit import url_encoded
from tests.ledgerd.cdr.platforms.fuzzing import ALMOST, ENDINGS, JSON_VALUES, damaged, outcome, outcomes

FIXTURES = Path(__file__).parents[3] / "fixtures" / "freeswitch"
JSON = make_freeswitch({})
XML = make_freeswitch_xml({})
A_LEG, B_LEG, BUSY, CANCELLED = (
    (FIXTURES / f"{name}.cdr.json").read_bytes() for name in ("a-leg", "b-leg", "busy", "cancelled")
)
A_LEG_PLAIN = (FIXTURES / "a-leg-plain-values.cdr.json").read_bytes()
A_LEG_XML, B_LEG_XML, BUSY_XML = ((FIXTURES / f"{name}.cdr.xml").read_bytes() for name in ("a-leg", "b-leg", "busy"))


def call_of(body: bytes) -> SourceCall:
    """Return the one call in a post or file of mod_json_cdr."""
    documents, is_array = JSON.split(body)
    assert (len(documents), is_array) == (1, False)
    return JSON.parse(documents[0])


def call_of_xml(body: bytes) -> SourceCall:
    """Return the one call in a post or file of mod_xml_cdr."""
    (document,), is_array = XML.split(body)
    assert not is_array
    return XML.parse(document)


def changed(**variables: object) -> bytes:
    """Return the A leg's CDR with plain values and some variables changed; None takes one away."""
    cdr = json.loads(A_LEG_PLAIN)
    merged = {**cdr["variables"], **variables}
    cdr["variables"] = {name: value for name, value in merged.items() if value is not None}
    return json.dumps(cdr).encode()


def test_a_leg_cdr_maps_to_call_fields():
    """Every figure of the caller's leg lands where it belongs; what comes from the caller is what the callee hears."""
    call = call_of(A_LEG)
    assert (call.call_id, call.from_tag, call.to_tag) == ("a84b4c76e66710@192.0.2.17", "1928301774", "Kg9X1pZr5vQaF")
    assert (call.caller, call.callee) == (
        "sip:+442071838750@carrier-a.example",
        "sip:+4930901820@fs1.example.net",
    )
    assert (call.invite_cseq, call.source_address, call.codec) == (103, "192.0.2.17", "PCMA")
    assert (call.setup_ms, call.answer_ms, call.end_ms) == (1795264200031, 1795264206487, 1795264271902)
    assert (call.sip_code, call.q850_cause, call.released_by) == (200, 16, ReleasedBy.CALLER)
    assert (call.caller_packets, call.caller_octets) == (3512, 3512 * 160)
    assert (call.callee_packets, call.callee_octets) == (3270, 3270 * 160)
    assert (call.platform, call.leg, call.time_step_ms, call.notes) == ("freeswitch", Leg.ORIGINATING, 1, ())
    assert call.qualities == (
        SourceQuality(
            observer=Observer.CALLEE,
            samples=1,
            average=SourceQualityReading(4480, None, None, 8_827, None),
            lowest=None,
            highest=None,
            method=QualityMethod.FREESWITCH,
            kind=MosKind.LQ,
            r_milli=98_000,
        ),
    )
    assert call.raw == A_LEG.decode().strip()


def test_b_leg_reverses_the_media_directions():
    """Its far end is the callee: what comes in is the callee's, and BYE was sent because the caller hung up."""
    call = call_of(B_LEG)
    assert (call.leg, call.released_by) == (Leg.TERMINATING, ReleasedBy.CALLER)
    assert (call.caller_packets, call.callee_packets) == (3511, 3268)
    assert [(quality.observer, quality.average.mos_milli) for quality in call.qualities] == [(Observer.CALLER, 4500)]
    assert call.call_id != call_of(A_LEG).call_id


@pytest.mark.parametrize(
    ("variables", "caller"),
    [
        ({"sip_P-Asserted-Identity": "+442079460101"}, "+442079460101"),
        ({"sip_P-Asserted-Identity": "205@pbx.example"}, "sip:205@pbx.example"),
        ({"sip_P-Asserted-Identity": '"Anna" <sip:+442079460101@a.test>'}, "+442079460101"),
        # A telephone with a password may assert what it likes.
        ({"sip_auth_username": "+442079460101", "sip_auth_realm": "a.test"}, "+442079460101"),
        ({"sip_P-Asserted-Identity": "+1", "sip_auth_username": "205", "sip_auth_realm": "a.test"}, "+442071838750"),
        (
            {
                "sip_from_uri": "anonymous@anonymous.invalid",
                "sip_auth_username": "205",
                "sip_auth_realm": "a.test",
            },
            "sip:205@a.test",
        ),
    ],
)
def test_caller_is_taken_from_the_asserted_or_authenticated_identity(variables, caller):
    assert private_fields(call_of(changed(**variables)))["caller"] == caller


def test_callee_is_taken_from_the_request_uri():
    call = call_of(changed(sip_req_uri="+882131234567@carrier-b.example"))
    assert private_fields(call)["callee"] == "+882131234567"


def test_leg_that_lost_the_race_to_another_phone_is_skipped():
    cdr = json.loads(CANCELLED)
    cdr["variables"]["hangup_cause"] = "LOSE_RACE"
    document = json.dumps(cdr).encode()
    with pytest.raises(FieldError, match="another phone"):
        JSON.validate_or_parse(document)
    assert "another phone" in JSON.skip_reason(document)
    assert JSON.skip_reason(CANCELLED) == ""


SILENT_AFTER_10_S = {"hangup_cause": "MEDIA_TIMEOUT", "rtp_audio_in_media_packet_count": "500"}


def test_media_timeout_is_subtracted_from_the_end_time():
    """FreeSWITCH ended it after 30 seconds without a packet, which nobody talked."""
    whole = call_of(changed())
    call = call_of(changed(**SILENT_AFTER_10_S, hangup_cause_q850="16", media_timeout="30000"))
    assert (call.q850_cause, whole.end_ms - call.end_ms) == (102, 30_000)


def test_busy_and_cancelled_calls_get_their_code_and_releasing_party():
    busy, cancelled = call_of(BUSY), call_of(CANCELLED)
    assert (busy.sip_code, busy.q850_cause, busy.released_by) == (486, 17, ReleasedBy.CALLEE)
    assert (busy.answer_ms, busy.end_ms - busy.setup_ms, busy.qualities) == (0, 3550, ())
    assert (cancelled.sip_code, cancelled.released_by, cancelled.answer_ms) == (487, ReleasedBy.CALLER, 0)


def test_nan_figures_in_json_are_tolerated():
    """FreeSWITCH writes ``"mos":nan`` then, as in spec/fixtures/files of somleng/somleng."""
    body, changes = re.subn(rb'"(mos|quality_percentage)": ?[0-9.]+', rb'"\1":nan', A_LEG_PLAIN)
    assert changes == 2
    call, whole = call_of(body), call_of(A_LEG_PLAIN)
    assert (call.call_id, call.setup_ms, call.end_ms) == (whole.call_id, whole.setup_ms, whole.end_ms)


def test_mos_is_ignored_with_ten_packets_or_fewer():
    """4.50 is what FreeSWITCH begins with: before it has seen some packets it says nothing of the call."""
    variables = json.loads(CANCELLED)["variables"]
    assert (variables["rtp_audio_in_mos"], variables["rtp_audio_in_packet_count"]) == ("4.50", "0")
    assert call_of(CANCELLED).qualities == ()
    for packets, is_measured in ((10, False), (11, True)):
        call = call_of(changed(rtp_audio_in_packet_count=str(packets)))
        assert bool(call.qualities) is is_measured


@pytest.mark.parametrize("name", ["a-leg", "b-leg", "busy"])
def test_xml_says_the_same_as_json(name):
    """Both modules write the same variables, so both adapters make the same call. Only JSON has the exact loss."""
    of_json = call_of(
        re.sub(rb'(jitter_loss_rate":)0\.0088\d*', rb"\g<1>0.01", (FIXTURES / f"{name}.cdr.json").read_bytes())
    )
    of_xml = call_of_xml((FIXTURES / f"{name}.cdr.xml").read_bytes())
    assert structs.replace(of_xml, platform="freeswitch", raw=of_json.raw) == of_json
    assert of_xml.platform == "freeswitch-xml"


ENCODINGS = {
    "application/json, encode-values": A_LEG,
    "application/json": A_LEG_PLAIN,
    "form, URL-encoded": b"cdr=" + url_encoded(A_LEG_PLAIN.strip(), twice=False),
    "form, both encoded": b"cdr=" + url_encoded(A_LEG.strip(), twice=False),
    "form, base64, encode-values": b"cdr=" + base64.b64encode(A_LEG.strip()),
    "form, base64": b"cdr=" + base64.b64encode(A_LEG_PLAIN.strip()),
    "form, base64, as browsers encode": b"cdr=" + url_encoded(base64.b64encode(A_LEG.strip()), twice=True),
    "form with another field": b"cdr=" + url_encoded(A_LEG_PLAIN.strip(), twice=False) + b"&uuid=1",
    "failed post, URL-encoded": url_encoded(A_LEG_PLAIN.strip(), twice=False) + b"\n",
    "failed post, both encoded": url_encoded(A_LEG.strip(), twice=False) + b"\n",
    "failed post, base64": base64.b64encode(A_LEG.strip()) + b"\n",
    "with a byte order mark": b"\xef\xbb\xbf" + A_LEG,
}


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_every_json_encoding_yields_the_same_call(encoding):
    """However mod_json_cdr was told to encode, the call is the same."""
    assert structs.replace(call_of(ENCODINGS[encoding]), raw="") == structs.replace(call_of(A_LEG), raw="")


@pytest.mark.parametrize("encoded", [A_LEG.strip(), *(body for body in ENCODINGS.values() if body[:4] == b"cdr=")])
def test_a_failed_posts_file_is_the_same_document_as_the_post(encoded):
    """It has no ``cdr=``, but a line's end. Submitted too, it is known, not another content of the same call."""
    assert JSON.split(encoded.removeprefix(b"cdr=") + b"\n") == JSON.split(encoded)


@pytest.mark.parametrize(
    "body",
    [
        b"cdr=" + A_LEG_XML,
        b"cdr=" + url_encoded(A_LEG_XML, twice=True),
        b"cdr=" + base64.b64encode(A_LEG_XML),
        url_encoded(A_LEG_XML, twice=True),
        base64.b64encode(A_LEG_XML),
    ],
    ids=["form, plain", "form, URL-encoded", "form, base64", "failed post, URL-encoded", "failed post, base64"],
)
def test_every_xml_encoding_yields_the_same_call(body):
    assert call_of_xml(body) == call_of_xml(A_LEG_XML)


def test_encoded_and_plain_values_are_told_apart():
    """A percent sign that stands for itself stays one where the values are plain."""
    assert call_of(changed(sip_from_tag="100%41")).from_tag == "100%41"
    encoded = json.loads(A_LEG)
    encoded["variables"]["sip_from_tag"] = "a%2Bb%25"
    assert call_of(json.dumps(encoded).encode()).from_tag == "a+b%"


def test_invalid_utf8_loses_the_field_but_not_the_call():
    """The call is kept; what was no text is unknown, and a note says so."""
    spoilt = A_LEG_PLAIN.replace(b"+442071838750@carrier-a.example", b"\xfcber@carrier-a.example")
    call = call_of(spoilt)
    assert call.caller == "+442071838750"
    assert call.notes == ("variables.sip_from_uri left out: expected UTF-8",)
    assert "\ufffd" in call.raw
    spoilt_xml = A_LEG_XML.replace(b"%2B442071838750%40carrier-a.example", b"\xfcber%40carrier-a.example")
    assert call_of_xml(spoilt_xml).caller == "+442071838750"


@pytest.mark.parametrize("value", [None, ""])
def test_null_and_empty_variables_count_as_unset(value):
    call = call_of(changed(sip_to_tag=value, sip_cseq=value, read_codec=value, answer_uepoch=value))
    assert (call.to_tag, call.invite_cseq, call.codec, call.answer_ms) == ("", 0, "PCMA", 1795264206487)


def test_missing_time_variables_fall_back_to_the_call_flow():
    """A channel torn down early may lack the variables; its last profile has the times too."""
    call = call_of(changed(start_uepoch=None, answer_uepoch=None, end_uepoch="0"))
    assert (call.setup_ms, call.answer_ms, call.end_ms) == (1795264200031, 1795264206487, 1795264271902)


def test_answer_from_the_talk_time():
    cdr = json.loads(changed(answer_uepoch="0"))
    del cdr["callflow"]
    assert call_of(json.dumps(cdr).encode()).answer_ms == 1795264206487


def test_call_across_midnight_keeps_its_times():
    """Times are counted from 1970: a call over midnight is like any other."""
    midnight_us = 1795305600_000000
    call = call_of(
        changed(
            start_uepoch=str(midnight_us - 5_000_000),
            answer_uepoch=str(midnight_us - 1),
            end_uepoch=str(midnight_us + 1_999),
        )
    )
    assert (call.setup_ms, call.answer_ms, call.end_ms) == (1795305595000, 1795305599999, 1795305600001)


@pytest.mark.parametrize(
    ("variables", "released_by"),
    [
        ({"sip_hangup_disposition": "send_bye"}, ReleasedBy.CALLEE),
        ({"sip_hangup_disposition": "send_bye", "bridge_uepoch": "0"}, ReleasedBy.NETWORK),
        ({"sip_hangup_disposition": "send_bye", "hangup_cause": "ALLOTTED_TIMEOUT"}, ReleasedBy.NETWORK),
        ({"sip_hangup_disposition": None}, ReleasedBy.UNKNOWN),
    ],
)
def test_releasing_party_of_an_answered_a_leg_follows_from_its_variables(variables, released_by):
    assert call_of(changed(**variables)).released_by == released_by


def failed(**variables: object) -> SourceCall:
    """Return the A leg as if it had never been answered."""
    cdr = json.loads(changed(**{"answer_uepoch": "0", "billmsec": "0", "sip_term_status": None, **variables}))
    cdr["callflow"][0]["times"]["answered_time"] = "0"
    return call_of(json.dumps(cdr).encode())


@pytest.mark.parametrize(
    ("cause", "code", "released_by"),
    [
        ("USER_BUSY", 486, ReleasedBy.CALLEE),
        ("NO_ROUTE_DESTINATION", 404, ReleasedBy.NETWORK),
        ("NO_ANSWER", 480, ReleasedBy.CALLEE),
        ("CALL_REJECTED", 603, ReleasedBy.CALLEE),
        ("NO_IDENTITY", 428, ReleasedBy.NETWORK),
        ("BAD_IDENTITY_INFO", 429, ReleasedBy.NETWORK),
        ("UNSUPPORTED_CERTIFICATE", 437, ReleasedBy.NETWORK),
        ("INVALID_IDENTITY", 438, ReleasedBy.NETWORK),
        ("STALE_DATE", 403, ReleasedBy.NETWORK),
        ("UNWANTED", 607, ReleasedBy.CALLEE),
        ("A_CAUSE_OF_TOMORROW", 480, ReleasedBy.CALLEE),
    ],
)
def test_sip_code_of_a_local_refusal_follows_from_the_cause(cause, code, released_by):
    """Where no response was received, the one that FreeSWITCH sent follows from the cause."""
    call = failed(hangup_cause=cause, sip_hangup_disposition="send_refuse", proto_specific_hangup_cause=None)
    assert (call.sip_code, call.released_by, call.answer_ms) == (code, released_by, 0)


@pytest.mark.parametrize(
    ("variables", "code"),
    [
        ({"last_app": "respond", "last_arg": "436 Bad Identity Info"}, 436),
        ({"last_app": "respond", "last_arg": "608"}, 608),
        ({"last_app": "respond", "last_arg": "because"}, 488),
        ({"last_app": "redirect", "last_arg": "sip:2001@192.0.2.9"}, 302),
        ({"last_app": "redirect", "last_arg": "sip:2001@192.0.2.9,sip:2002@192.0.2.9"}, 300),
        ({"last_bridge_proto_specific_hangup_cause": "sip:608"}, 608),
        ({"last_bridge_proto_specific_hangup_cause": "sips:437", "sip_ignore_remote_cause": "false"}, 437),
        ({"last_bridge_proto_specific_hangup_cause": "sip:437", "sip_ignore_remote_cause": "true"}, 603),
        ({"last_bridge_proto_specific_hangup_cause": "sip:200"}, 603),
        ({"sip_invite_failure_status": "436"}, 436),
        ({"sip_term_status": "408", "last_bridge_proto_specific_hangup_cause": "sip:486"}, 408),
    ],
)
def test_sent_sip_code_comes_from_the_dialplan_other_leg_or_cause(variables, code):
    """That of the dialplan, else the other leg's, else by the cause."""
    sent = {"hangup_cause": "CALL_REJECTED", "sip_hangup_disposition": "send_refuse", "last_app": "set"}
    assert failed(proto_specific_hangup_cause=None, **{**sent, **variables}).sip_code == code


@pytest.mark.parametrize(
    ("cause", "number", "code", "q850_cause"),
    [
        ("USER_BUSY", "17", "486", 17),
        ("USER_BUSY", None, "486", 17),
        ("NO_IDENTITY", "16", "428", 0),
        ("NO_IDENTITY", "820", "428", 0),
        ("NO_IDENTITY", None, "428", 0),
        ("ORIGINATOR_CANCEL", "16", "487", 16),
        ("NORMAL_CLEARING", "16", "480", 16),
        ("USER_BUSY", "busy", "486", 17),
    ],
)
def test_q850_cause_is_dropped_for_sip_only_refusals(cause, number, code, q850_cause):
    """Beside its own causes FreeSWITCH writes 16, which no refusal is."""
    call = failed(hangup_cause=cause, hangup_cause_q850=number, proto_specific_hangup_cause=f"sip:{code}")
    assert (call.q850_cause, call.sip_code) == (q850_cause, int(code))


def test_causes_with_a_sip_code_are_q850_or_known_exceptions():
    """Causes that are Q.850's keep their number; those that stand for a response alone have none."""
    assert set(SIP_OF_CAUSE) - set(CAUSES) == {
        *("INVALID_PROFILE", "INVALID_URL", "INVALID_GATEWAY", "GATEWAY_DOWN", "ORIGINATOR_CANCEL"),
        *("BUSY_EVERYWHERE", "DECLINE", "REJECT_ALL", "DOES_NOT_EXIST_ANYWHERE", "NOT_ACCEPTABLE", "UNWANTED"),
        *("NO_IDENTITY", "BAD_IDENTITY_INFO", "UNSUPPORTED_CERTIFICATE", "INVALID_IDENTITY", "STALE_DATE"),
    }
    assert all(1 <= number <= 127 for number in CAUSES.values())


def test_failure_code_is_taken_from_the_response_or_the_cancel():
    assert failed(proto_specific_hangup_cause="sip:503", sip_hangup_disposition="recv_refuse").sip_code == 503
    assert failed(proto_specific_hangup_cause="sip:200", sip_hangup_disposition=None).sip_code == 0
    call = failed(proto_specific_hangup_cause=None, sip_hangup_disposition="send_cancel", hangup_cause="LOSE_RACE")
    assert (call.sip_code, call.released_by) == (487, ReleasedBy.NETWORK)


def test_non_sip_channel_uses_its_uuid_as_the_call_id():
    """A loopback or WebRTC channel has no Call-ID: its own identifier stands in."""
    call = call_of(changed(sip_call_id=None, sip_from_tag=None, sip_from_uri=None, sip_to_uri=None))
    assert (call.call_id, call.from_tag) == ("6b8e3c0a-52c5-4f6c-9a51-2a0f6a4b1c10", "")
    assert (call.caller, call.callee) == ("+442071838750", "+4930901820")


def test_call_originated_by_freeswitch_has_no_leg():
    """Neither A leg nor B leg: the profile says what the carrier calls it."""
    cdr = json.loads(B_LEG)
    del cdr["callflow"][0]["caller_profile"]["originator"], cdr["variables"]["originator"]
    assert call_of(json.dumps(cdr).encode()).leg is None


def test_leg_is_left_unset_with_the_profile_option():
    adapter = make_freeswitch({"leg": "profile"})
    assert adapter.parse(A_LEG).leg is None
    assert make_freeswitch_xml({"leg": "profile"}).parse(B_LEG_XML).leg is None


@pytest.mark.parametrize(
    ("options", "where"),
    [({"legs": "x"}, "sources.freeswitch.legs"), ({"leg": "a"}, "sources.freeswitch.leg")],
)
def test_invalid_option_is_refused_by_name(options, where):
    with pytest.raises(ConfigError) as caught:
        Adapters({"freeswitch": options})
    assert caught.value.where == where


@pytest.mark.parametrize(
    ("name", "value", "note"),
    [
        ("rtp_audio_in_mos", "5.01", "0 to 5"),
        ("rtp_audio_in_quality_percentage", "101.00", "0 to 100"),
        ("rtp_audio_in_jitter_loss_rate", "much", "0 to 1000000"),
        ("rtp_audio_in_media_packet_count", "-5", f"0 to {2**63 - 1}"),
        ("sip_cseq", "4294967296", "0 to 4294967295"),
        ("sip_from_tag", ["a"], "text"),
        ("read_codec", {"a": 1}, "text"),
        ("hangup_cause", "x" * 5000, "at most 4096 bytes"),
    ],
)
def test_invalid_optional_variable_is_left_out_with_a_note(name, value, note):
    """The note names the variable, and has nothing of its value; the statistics may still have the figure."""
    cdr = json.loads(changed(**{name: value}))
    call = JSON.parse(json.dumps(cdr).encode())
    assert (call.notes, call.caller_packets) == ((f"variables.{name} left out: expected {note}",), 3512)
    del cdr["callStats"]
    call = JSON.parse(json.dumps(cdr).encode())
    assert bool(call.qualities) is (name != "rtp_audio_in_mos")


@pytest.mark.parametrize("value", ["-nan", "0.00", "", "-1"])
def test_placeholder_mos_yields_no_quality_and_no_note(value):
    cdr = json.loads(changed(rtp_audio_in_mos=value))
    del cdr["callStats"]
    call = JSON.parse(json.dumps(cdr).encode())
    assert (call.qualities, call.notes) == ((), ())


def test_octet_count_too_small_for_the_rtp_headers_is_left_out():
    call = call_of(changed(rtp_audio_in_media_bytes="100"))
    assert (call.caller_packets, call.caller_octets) == (3512, None)
    assert call.notes == ("variables.rtp_audio_in_media_bytes left out: expected at least 12 for each of 3512 packets",)


@pytest.mark.parametrize(
    ("codecs", "codec"),
    [(("PROXY", "PROXY", "PCMA"), "PCMA"), (("PROXY", None, None), ""), ((None, "G722", "x"), "G722")],
)
def test_codec_is_the_first_one_that_is_not_proxy(codecs, codec):
    names = ("read_codec", "write_codec", "rtp_use_codec_name")
    assert call_of(changed(**dict(zip(names, codecs, strict=True)))).codec == codec


@pytest.mark.parametrize(
    ("variables", "where"),
    [
        ({"sip_call_id": None, "uuid": ""}, "variables.sip_call_id"),
        ({"start_uepoch": "yesterday"}, "variables.start_uepoch"),
        ({"answer_uepoch": "1795264271903000"}, "variables.end_uepoch"),
        ({"end_uepoch": "1795264100000000"}, "variables.end_uepoch"),
        ({"sip_call_id": "x" * 4097}, "variables.sip_call_id"),
    ],
)
def test_invalid_required_field_is_refused_by_name(variables, where):
    """What must not be guessed is refused by name."""
    with pytest.raises(FieldError) as caught:
        call_of(changed(**variables))
    assert caught.value.where == where


@pytest.mark.parametrize(
    ("cdr", "where"),
    [
        (b"[[]]", "cdr"),
        (b"{}", "variables"),
        (b'{"variables":{}}', "variables.start_uepoch"),
        (
            b'{"variables":{},"channel_data":{"direction":"inbound"},"callflow":7,"callStats":[]}',
            "variables.start_uepoch",
        ),
    ],
)
def test_json_that_is_not_a_cdr_is_refused(cdr, where):
    (document,), _ = JSON.split(cdr)
    with pytest.raises(FieldError) as caught:
        JSON.validate_or_parse(document)
    assert caught.value.where == where


@pytest.mark.parametrize(
    "body",
    [b"", b"cdr=", b"hello", b"cdr=%7B", b"<cdr/>", b"cdr=eyJh", b'{"a":"b', base64.b64encode(b"hello"), b"[" * 90_000],
)
def test_invalid_body_is_refused(body):
    with pytest.raises(EncodingError):
        JSON.split(body)


BILLION_LAUGHS = b"""<?xml version="1.0"?><!DOCTYPE cdr [<!ENTITY a "ha"><!ENTITY b "&a;&a;">]><cdr>&b;</cdr>"""


@pytest.mark.parametrize(
    ("document", "what"),
    [
        (BILLION_LAUGHS, "document type declarations are not allowed"),
        (b'<!DOCTYPE cdr SYSTEM "file:///etc/passwd"><cdr/>', "document type declarations are not allowed"),
        (b"<cdr>&undeclared;</cdr>", "invalid XML"),
        (b"<cdr><variables>", "invalid XML"),
        (b"<cdr/><cdr/>", "invalid XML"),
        (b"", "invalid XML"),
        (b"<a>" * 100_000, "invalid XML"),
        (b"<a>" * 50_000 + b"</a>" * 50_000, "missing value"),
        (b"<cdr>" + b"<a/>" * 90_000 + b"</cdr>", "missing value"),
        (b"<cdr>" + b" " * 2**20 + b"</cdr>", "the CDR is too long"),
        (b"<cdr/>", "missing value"),
        (b'<?xml version="1.0" encoding="utf-16"?><cdr/>', "missing value"),
    ],
)
def test_invalid_xml_and_doctypes_are_refused(document, what):
    with pytest.raises(EncodingError) as caught:
        XML.parse(document)
    assert caught.value.what == what


@pytest.mark.parametrize("odd", [b"Alice\x01", b"Ali&#x1;ce", b"&#xD83D;&#xDE00;", b"\xff"])
def test_characters_that_are_illegal_in_xml_are_tolerated(odd):
    """What people type stands in call flows as it is; it costs no call."""
    document = A_LEG_XML.replace(b"<caller_id_name>", b"<caller_id_name>" + odd, 1)
    assert document != A_LEG_XML
    assert structs.replace(call_of_xml(document), raw="") == structs.replace(call_of_xml(A_LEG_XML), raw="")


@pytest.mark.parametrize(
    "odd", [b"<1>support</1>", b"<2/>", b"<my queue>a%20b</my queue>", b"<a/b>1</a/b>", b"<a&b>1</a&b>", b"<-x></-x>"]
)
def test_variable_names_that_are_illegal_in_xml_are_tolerated(odd):
    """FreeSWITCH makes an element of each variable, whatever a dialplan calls it; the others stand."""
    document = A_LEG_XML.replace(b"<variables>", b"<variables>" + odd, 1)
    assert structs.replace(call_of_xml(document), raw="") == structs.replace(call_of_xml(A_LEG_XML), raw="")


def test_invalid_xml_after_the_variables_is_left_out_with_a_note():
    """FreeSWITCH leaves all that follows ``<!`` as it is; what it had encoded before that stands."""
    document = A_LEG_XML.replace(b"<caller_id_name>", b"<caller_id_name><!- Tom & Jerry", 1)
    call, expected = call_of_xml(document), call_of_xml(A_LEG_XML)
    assert call.notes == ("content after <variables> left out: invalid XML",)
    assert structs.replace(call, raw="", notes=()) == structs.replace(expected, raw="")


@pytest.mark.parametrize("until", [b"</cdr>", b"<callflow", b"</variables>", b"<app_log>"])
def test_xml_that_was_cut_off_is_refused(until):
    """The rest may still come: a file that is being written is whole a moment later."""
    with pytest.raises(EncodingError, match="invalid XML"):
        XML.parse(A_LEG_XML[: A_LEG_XML.index(until)])


def test_only_the_latest_call_flow_counts():
    """After a transfer there are several; the first is the one the channel ended with."""
    profile, times = b"<caller_profile><originator/></caller_profile>", b"<times><hangup_time>1</hangup_time></times>"
    document = A_LEG_XML.replace(b"</cdr>", b"<callflow>" + profile + times + b"</callflow></cdr>")
    assert structs.replace(call_of_xml(document), raw="") == structs.replace(call_of_xml(A_LEG_XML), raw="")


def test_oversized_document_keeps_only_its_short_variables():
    """The call is taken over all the same; of the raw record the short variables stay."""
    call = call_of(changed(sip_long="y" * 70_000))
    assert call.notes == (
        "the document is too long to store in full: the raw record contains only its short variables",
    )
    kept = json.loads(call.raw)["variables"]
    assert kept["sip_call_id"] == "a84b4c76e66710@192.0.2.17"
    assert "sip_long" not in kept


def test_document_is_refused_if_its_short_variables_are_too_long():
    variables = {f"v{number}": "y" * 200 for number in range(400)}
    with pytest.raises(EncodingError, match="too long"):
        call_of(changed(**variables))


DOCUMENTS = [A_LEG.strip(), A_LEG_PLAIN.strip(), B_LEG.strip(), BUSY.strip(), CANCELLED.strip()]
BODIES = [*DOCUMENTS, *ENCODINGS.values(), A_LEG_XML, BUSY_XML, b"cdr=" + url_encoded(A_LEG_XML, twice=True)]
VARIABLES = st.sampled_from(sorted(json.loads(A_LEG)["variables"]))


@given(st.binary(max_size=300))
def test_arbitrary_bytes_never_crash(body):
    """No bytes are a CDR by chance, whichever way they come in, and none raise anything but an EncodingError."""
    found = {outcome(JSON, body), outcome(XML, body), *outcomes(JSON, body), *outcomes(XML, body)}
    assert found <= {"EncodingError", "FieldError"}


@given(damaged(BODIES))
def test_damaged_bodies_never_crash(body):
    assert {*outcomes(JSON, body), *outcomes(XML, body)} <= ENDINGS


@given(damaged([*DOCUMENTS, A_LEG_XML, B_LEG_XML, BUSY_XML]))
def test_damaged_documents_never_crash(document):
    assert {outcome(JSON, document), outcome(XML, document)} <= ENDINGS


@given(st.dictionaries(VARIABLES, JSON_VALUES, max_size=5))
def test_changed_variables_never_crash(variables):
    assert outcome(JSON, changed(**variables)) in ENDINGS


@given(st.dictionaries(st.text(max_size=8), ALMOST, max_size=4))
def test_unknown_variables_change_nothing(variables):
    """A variable that the adapter does not know is kept in the raw record and otherwise ignored."""
    known = json.loads(A_LEG_PLAIN)["variables"]
    added = {name: value for name, value in variables.items() if name not in known and name != "originator"}
    assert structs.replace(call_of(changed(**added)), raw="") == structs.replace(call_of(changed()), raw="")


@pytest.mark.parametrize(
    ("variables", "request_uri"),
    [
        ({"sip_to_uri": "nobody@service:sos"}, "urn:service:sos"),
        ({"sip_req_uri": "nobody@service:sos.fire"}, "urn:service:sos.fire"),
        ({"sip_req_uri": "urn:service:sos"}, "urn:service:sos"),
        ({"sip_to_uri": "sos@service.example"}, "sip:+4930901820@fs1.example.net"),
    ],
)
def test_emergency_service_urn_is_reconstructed(variables, request_uri):
    """mod_sofia knows hosts and ports only: of ``urn:service:sos`` it makes those."""
    assert call_of(changed(**variables)).request_uri == request_uri


def test_small_clock_step_back_while_ringing_is_tolerated():
    """By some milliseconds; an hour is another matter."""
    start, answer = 1_795_514_400_100_000, 1_795_514_400_060_000
    call = call_of(changed(start_uepoch=str(start), answer_uepoch=str(answer), end_uepoch=str(answer + 60_000_000)))
    assert (call.setup_ms, call.answer_ms, len(call.notes)) == (answer // 1000, answer // 1000, 1)
    with pytest.raises(FieldError):
        call_of(changed(start_uepoch=str(start + 3_600_000_000), answer_uepoch=str(answer)))


def test_cancelled_call_with_a_negative_talk_time_is_unanswered():
    """Its lengths are counted from 1970, backwards."""
    cdr = json.loads(changed(answer_uepoch="0", billmsec="-1795511160000", sip_hangup_disposition="recv_cancel"))
    call = call_of(json.dumps({**cdr, "callflow": []}).encode())
    assert (call.answer_ms, call.sip_code) == (0, 487)


def test_missing_channel_direction_falls_back_to_the_variables():
    document = json.loads(changed())
    document["channel_data"]["direction"] = None
    assert call_of(json.dumps(document).encode()).caller == call_of(changed()).caller


def test_leg_without_a_direction_or_originator_counts_as_inbound():
    """A leg that no other gave rise to came in."""
    document = json.loads(changed(direction="sideways"))
    document["channel_data"]["direction"] = None
    call, whole = call_of(json.dumps(document).encode()), call_of(changed())
    assert (call.leg, call.caller_packets) == (whole.leg, whole.caller_packets)
    assert call.notes == ("direction left out: expected inbound or outbound",)


def test_times_fall_back_to_whole_seconds():
    document = json.loads(changed(start_epoch="1795514880", answer_epoch="1795514884", end_epoch="1795514944"))
    document.pop("callflow")
    for name in ("start", "answer", "end"):
        del document["variables"][f"{name}_uepoch"]
    call = call_of(json.dumps(document).encode())
    assert (call.setup_ms, call.answer_ms, call.end_ms) == (1795514880000, 1795514884000, 1795514944000)


@pytest.mark.parametrize(
    ("variables", "waited_ms"),
    [
        ({"media_timeout_audio": "20000", "media_timeout": "30000"}, 20_000),
        ({"rtp_timeout_sec": "25"}, 25_000),
        ({"media_timeout": "30000", "media_hold_timeout": "40000", "hold_events": "{{1795264210000000,0}}"}, 40_000),
        ({"media_timeout": "30000", "media_hold_timeout": "40000", "hold_events": "{{1,1795264215000000}}"}, 30_000),
        ({"ledger_timed_out": "full"}, 0),
    ],
)
def test_the_timeout_that_applied_is_subtracted(variables, waited_ms):
    call = call_of(changed(**SILENT_AFTER_10_S, **variables))
    assert (call_of(changed()).end_ms - call.end_ms, call.question) == (waited_ms, "")


@given(
    st.integers(0, 4000), *[st.sampled_from([0, 30, 300, 1800])] * 2, st.sampled_from([30, 300, 1800]), st.booleans()
)
def test_no_timeout_erases_audio_that_was_received(audio_s, timeout_s, hold_timeout_s, waited_s, is_on_hold):
    answer_ms = call_of(changed()).answer_ms
    variables = {
        "hangup_cause": "MEDIA_TIMEOUT",
        "progress_media_uepoch": f"{answer_ms}000",
        "end_uepoch": f"{answer_ms + 1000 * (audio_s + waited_s)}000",
        "rtp_audio_in_media_packet_count": str(50 * audio_s),
        "media_timeout": str(1000 * timeout_s),
        "media_hold_timeout": str(1000 * hold_timeout_s),
        "hold_events": f"{{{{{answer_ms + 1000 * audio_s}000,0}}}}" * is_on_hold,
    }
    call = call_of(changed(**variables))
    talk_s = (call.end_ms - call.answer_ms) / 1000
    assert audio_s <= talk_s <= audio_s + waited_s
    fitting = [wait for wait in (hold_timeout_s * is_on_hold, timeout_s) if 0 < wait <= waited_s]
    assert (talk_s, call.question) == (audio_s + waited_s - sum(fitting[:1]), "" if fitting else "timed-out")


def test_the_timeout_of_a_sip_profile_is_a_question():
    """The CDR shows a minute of audio, but not how long FreeSWITCH then waited."""
    whole = call_of(changed())
    silent = {
        "hangup_cause": "MEDIA_TIMEOUT",
        "end_uepoch": f"{whole.answer_ms + 360_000}000",
        "progress_media_uepoch": f"{whole.answer_ms}000",
        "rtp_audio_in_media_packet_count": "3000",
    }
    assert call_of(changed(**silent)).question == "timed-out"
    call = call_of(changed(**silent, ledger_timed_out="last-sign"))
    assert (call.end_ms - call.answer_ms, call.question) == (60_000, "")
