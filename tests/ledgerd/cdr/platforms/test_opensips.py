"""The OpenSIPS adapter, on events laid out as the event interface does and on ones that nobody should write."""

import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import structs

from ledger.cdr import MosKind, Observer, QualityMethod, ReleasedBy
from ledger.errors import ConfigError, EncodingError, FieldError
from ledgerd.cdr.platforms.opensips import make_opensips
from ledgerd.cdr.platforms.parsed_calls import SourceCall, SourceQualityReading
from ledgerd.cdr.platforms.registry import Adapters
from tests.ledgerd.cdr.platforms.fuzzing import ENDINGS, JSON_VALUES, damaged, outcome, outcomes

EVENTS = (Path(__file__).parents[2] / "fixtures" / "opensips" / "events.jsonl").read_bytes()
CDR, MISSED = EVENTS.splitlines()
ADAPTER = make_opensips({})


def call_of(document: object, adapter=ADAPTER) -> SourceCall:
    (found,), is_array = adapter.split(json.dumps(document).encode())
    assert not is_array
    return adapter.parse(found)


def plain(event: bytes = CDR, **changes: object) -> dict[str, object]:
    """Return the parameters alone, as a script makes an object of them, with changes; None takes one away."""
    merged = {**json.loads(event)["params"], **changes}
    return {name: value for name, value in merged.items() if value is not None}


def test_cdr_event_is_parsed_into_a_complete_call():
    """Every parameter lands where it belongs."""
    call = ADAPTER.parse(CDR)
    assert (call.call_id, call.from_tag, call.to_tag) == ("a84b4c76e66710@192.0.2.17", "1928301774", "as4f2b6c11")
    assert (call.caller, call.callee) == (
        "sip:+442071838750@carrier-a.example",
        "sip:+4930901820@carrier-b.example",
    )
    assert (call.invite_cseq, call.source_address, call.codec) == (103, "192.0.2.17", "PCMA")
    # The answer's second is all that the event says; the talk time has milliseconds.
    assert (call.setup_ms, call.answer_ms, call.end_ms) == (1795264200000, 1795264206000, 1795264271415)
    assert (call.sip_code, call.q850_cause, call.released_by) == (200, 16, ReleasedBy.CALLER)
    assert (call.platform, call.time_step_ms, call.leg, call.notes) == ("opensips", 1000, None, ())
    assert call.raw.encode() == CDR
    (quality,) = call.qualities
    assert (quality.observer, quality.samples, quality.kind) == (Observer.BOTH, 1, MosKind.CQ)
    assert quality.method == QualityMethod.RTPENGINE_10
    assert quality.average == SourceQualityReading(4300, 24184, 2000, 10_000, None)
    assert quality.lowest == SourceQualityReading(4100, None, None, None, 15_000)
    assert quality.highest == SourceQualityReading(4400, None, None, None, 40_000)


def test_missed_event_is_parsed_as_an_unanswered_call():
    call = ADAPTER.parse(MISSED)
    assert (call.sip_code, call.released_by, call.answer_ms) == (486, ReleasedBy.CALLEE, 0)
    assert (call.setup_ms, call.end_ms) == (1795264300000, 1795264304000)
    assert (call.qualities, call.caller_packets, call.q850_cause) == ((), None, 0)


@pytest.mark.parametrize("event", [CDR, MISSED])
def test_script_built_object_gives_the_same_call_as_the_event(event):
    """Without the JSON-RPC around it, and with every number as a string, as a script's variables are."""
    texts = {name: "" if value is None else str(value) for name, value in json.loads(event)["params"].items()}
    for document in (plain(event), texts):
        assert structs.replace(call_of(document), raw="") == structs.replace(ADAPTER.parse(event), raw="")


def test_event_name_among_the_parameters():
    """As event_stream sends it when its event_param is set: the method is a command of the receiver's."""
    event = json.loads(CDR)
    event["method"] = "take_cdr"
    event["params"]["opensips_event"] = "E_ACC_CDR"
    event["id"] = 7
    assert structs.replace(call_of(event), raw="") == structs.replace(ADAPTER.parse(CDR), raw="")


def test_arrays_and_json_lines_are_split_into_events():
    """One event, an array, or one on each line, as the script's file of what it could not deliver has them."""
    assert ADAPTER.split(CDR) == ([CDR], False)
    assert ADAPTER.split(EVENTS) == ([CDR, MISSED], True)
    assert ADAPTER.split(b"[" + CDR + b", " + MISSED + b"]") == ([CDR, MISSED], True)
    assert outcomes(ADAPTER, CDR + b"\n" + CDR[:50] + b"\n" + MISSED) == ["SourceCall", "EncodingError", "SourceCall"]


@pytest.mark.parametrize(
    ("bye_from", "released_by"),
    [("1928301774", ReleasedBy.CALLER), ("as4f2b6c11", ReleasedBy.CALLEE), (None, ReleasedBy.UNKNOWN),
     ("other", ReleasedBy.UNKNOWN)],
)  # fmt: skip
def test_bye_from_tag_determines_the_releasing_party(bye_from, released_by):
    assert call_of(plain(bye_from=bye_from)).released_by == released_by


def test_call_without_a_bye_was_ended_by_a_timer():
    """The field is there and empty; other configurations do not have it."""
    call = call_of(plain(bye_from=""))
    assert (call.q850_cause, call.released_by) == (102, ReleasedBy.NETWORK)


def test_duration_in_seconds_is_used_without_ms_duration():
    """Before ms_duration the duration is in whole seconds."""
    call = call_of(plain(ms_duration=None))
    assert call.end_ms - call.answer_ms == 66_000


STALE = {"duration": 41, "ms_duration": 40679, "setuptime": 10, "created": 1795264222}


@pytest.mark.parametrize("is_named", [True, False])
def test_missed_call_ignores_stale_times_of_the_previous_call(is_named):
    """OpenSIPS up to 2.4.6: nobody answered, and nobody may be billed; nor are the other times of this call."""
    parameters = {**json.loads(MISSED)["params"], **STALE}
    event = {"jsonrpc": "2.0", "method": "E_ACC_MISSED_EVENT", "params": parameters} if is_named else parameters
    call = call_of(event)
    assert (call.sip_code, call.answer_ms, call.released_by) == (486, 0, ReleasedBy.CALLEE)
    assert (call.setup_ms, call.end_ms) == (1795264300000, 1795264300000)
    assert len(call.notes) == 4


def test_cdr_event_with_a_failure_code_keeps_its_answer_time():
    """Of a gateway that failed before another answered: somebody hung up, so somebody had answered."""
    call = call_of(plain(sip_code="486"))
    assert (call.sip_code, call.answer_ms, call.released_by) == (486, 1795264206000, ReleasedBy.CALLER)


def test_sip_code_with_a_reason_phrase_is_accepted():
    assert call_of(plain(sip_code="200 OK")).sip_code == 200


def test_inconsistent_times_never_put_setup_after_the_answer():
    """A clock set back between INVITE and answer: never a setup after the answer, and no wrapped difference."""
    wrapped = 2**64 - 3
    assert call_of(plain(created=1795264209, setuptime=wrapped)).setup_ms == 1795264206000
    assert call_of(plain(created=0, setuptime=wrapped)).setup_ms == 1795264206000
    assert call_of(plain(created=None, setuptime=6)).setup_ms == 1795264200000
    assert call_of(plain(MISSED, setuptime=wrapped)).end_ms == 1795264300000


def test_zero_duration_call_is_answered():
    """Answered and ended at once is a call all the same."""
    call = call_of(plain(duration=0, ms_duration=0))
    assert call.answer_ms == call.end_ms == 1795264206000


def test_call_across_midnight_keeps_its_times():
    call = call_of(plain(created=1795305598, time=1795305599, ms_duration=2_000))
    assert (call.setup_ms, call.end_ms) == (1795305598000, 1795305601000)


def test_missing_or_zero_mos_gives_no_quality():
    for mos in (None, "", "0"):
        assert call_of(plain(mos_avg=mos)).qualities == ()


def test_null_placeholders_are_treated_as_missing_fields():
    """OpenSIPS prints <null> for a variable without a value."""
    names = set(json.loads(CDR)["params"]) - {"callid", "from_tag", "sip_code", "time", "ms_duration", "bye_from"}
    call = call_of(plain(**dict.fromkeys(names, "<null>")))
    expected = call_of(plain(**dict.fromkeys(names, None)))
    assert structs.replace(call, raw="") == structs.replace(expected, raw="")
    assert (call.invite_cseq, call.qualities, call.notes) == (0, (), ())


def test_a_mos_with_its_point():
    assert call_of(plain(mos_avg="4.3")).qualities[0].average.mos_milli == 4300


def test_mos_method_option_and_sample_count_are_applied():
    adapter = make_opensips({"mos_method": "rtpengine-13"})
    assert adapter.parse(CDR).qualities[0].method == QualityMethod.RTPENGINE_13
    assert call_of(plain(mos_samples="14")).qualities[0].samples == 14


def test_latin_1_text_is_decoded():
    spoilt = CDR.replace(b"sip:+442071838750@", b"sip:\xfcber@")
    ((document,), _) = ADAPTER.split(spoilt)
    call = ADAPTER.parse(document)
    assert (call.caller, call.notes) == ("sip:über@carrier-a.example", ())
    assert "über" in call.raw


@pytest.mark.parametrize(
    ("document", "where"),
    [
        (plain(callid=None), "callid"),
        (plain(from_tag=""), "from_tag"),
        (plain(time=None), "time"),
        (plain(time="now"), "time"),
        (plain(sip_code="99"), "sip_code"),
        (plain(sip_code="700"), "sip_code"),
        (plain(ms_duration="x", duration=None), "ms_duration"),
        (plain(ms_duration=[1], duration=None), "ms_duration"),
        (plain(time=66), "time"),
        (plain(MISSED, created=44, time=None), "time"),
        (plain(time=4102444799), "ms_duration"),
        (plain(MISSED, created=None, time=0), "time"),
        (plain(MISSED, sip_code="200"), "ms_duration"),
        ({"jsonrpc": "2.0", "method": "E_ACC_CDR"}, "params"),
        ({"jsonrpc": "2.0", "method": "E_ACC_CDR", "params": [1]}, "params"),
        ({"jsonrpc": "2.0", "method": "E_PIKE_BLOCKED", "params": {"ip": "192.0.2.1"}}, "method"),
        ({"params": {"method": "E_ACC_EVENT", "x": []}, "method": 7}, "method"),
        (plain(more="x" * 65_536), "cdr"),
    ],
)
def test_invalid_field_is_named_in_the_error(document, where):
    with pytest.raises(FieldError) as caught:
        call_of(document)
    assert caught.value.where == where


def test_event_without_a_duration_is_rejected_with_a_cdr_flag_hint():
    """E_ACC_EVENT has no duration; the error says what to switch on."""
    event = json.loads(CDR)["params"]
    with pytest.raises(FieldError, match="cdr flag of do_accounting"):
        call_of({name: value for name, value in event.items() if "duration" not in name})


@pytest.mark.parametrize(
    ("options", "where"),
    [({"x": 1}, "x"), ({"mos_method": "guess"}, "mos_method"), ({"mos_method": ["a"]}, "mos_method")],
)
def test_invalid_options_are_rejected(options, where):
    with pytest.raises(ConfigError) as caught:
        Adapters({"opensips": options})
    assert caught.value.where == f"sources.opensips.{where}"


@pytest.mark.parametrize("body", [b"", b"[]", b"{", b"\xff\xff", b"[" * 100_000])
def test_empty_or_malformed_body_is_rejected(body):
    with pytest.raises(EncodingError):
        ADAPTER.split(body)


@given(st.binary(max_size=300))
def test_arbitrary_bytes_never_crash(body):
    assert {outcome(ADAPTER, body), *outcomes(ADAPTER, body)} <= {"EncodingError", "FieldError"}


@given(damaged([CDR, MISSED, EVENTS]))
def test_damaged_events_never_crash(body):
    assert set(outcomes(ADAPTER, body)) <= ENDINGS


@given(st.dictionaries(st.sampled_from(sorted(json.loads(CDR)["params"])), JSON_VALUES, max_size=5), st.booleans())
def test_changed_parameters_never_crash(changes, is_missed):
    document = {**json.loads(MISSED if is_missed else CDR)["params"], **changes}
    assert outcome(ADAPTER, json.dumps(document).encode()) in ENDINGS


def test_request_uri_is_read_from_ruri():
    """By it a call for help is known, whoever took it."""
    assert call_of(plain(ruri="urn:service:sos")).request_uri == "urn:service:sos"
    assert ADAPTER.parse(CDR).request_uri in {"", json.loads(CDR)["params"].get("ruri")}
