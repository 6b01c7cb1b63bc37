"""Kamailio's accounting by transaction: recorded lines, put together to calls, and lines nobody should write."""

import io
import json
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import structs

from ledger.cdr import ReleasedBy
from ledger.errors import ConfigError, EncodingError, FieldError
from ledgerd.cdr.files.document_reader import read_documents
from ledgerd.cdr.joining import add_quality_reports, may_belong_to_call, merge_call
from ledgerd.cdr.platforms.kamailio.acc import KamailioAccAdapter, make_kamailio_acc
from ledgerd.cdr.platforms.parsed_calls import PartRole, SourceCall, SourcePart, merge_key
from ledgerd.cdr.platforms.registry import Adapters

FIXTURES = Path(__file__).parents[3] / "fixtures"
LINES = (FIXTURES / "kamailio-5.6.3-acc_json-transactions.jsonl").read_bytes().splitlines()
ADAPTER = KamailioAccAdapter()


def parsed(line: bytes) -> Any:
    return ADAPTER.parse(line)


def recorded(method: str, **members: str) -> list[bytes]:
    """Return the recorded lines of a method that have these members."""
    documents = [(line, json.loads(line)) for line in LINES]
    return [
        line for line, document in documents if document["method"] == method and members.items() <= document.items()
    ]


def minimal(**changes: object) -> bytes:
    """Return the shortest line of an answered INVITE, with changes; None takes a member away."""
    document = {"time": 12, "method": "INVITE", "callid": "c", "from_tag": "f", "sip_code": "200", **changes}
    return json.dumps({name: value for name, value in document.items() if value is not None}).encode()


@pytest.mark.parametrize(
    ("call_id", "times", "released_by"),
    [
        ("lab-ddd5127819a4@127.0.0.1", (1795265079592, 1795265079899, 1795265083105), ReleasedBy.CALLER),
        ("lab-a7905e7954ff@127.0.0.1", (1795265079589, 1795265079896, 1795265086104), ReleasedBy.CALLER),
        ("lab-61b28f53c550@127.0.0.1", (1795265079591, 1795265079899, 1795265086105), ReleasedBy.CALLEE),
    ],
)
def test_recorded_invite_and_bye_merge_into_one_call(call_id, times, released_by):
    """INVITE and BYE of one call: its times, its tags, and who hung up, in whatever order they come."""
    begin, end = parsed(recorded("INVITE", callid=call_id)[0]), parsed(recorded("BYE", callid=call_id)[0])
    assert (begin.role, end.role) == (PartRole.BEGIN, PartRole.END)
    call = merge_call(end, begin)
    assert (call.setup_ms, call.answer_ms, call.end_ms) == times
    assert (call.call_id, call.sip_code, call.q850_cause, call.released_by) == (call_id, 200, 16, released_by)
    assert (call.caller, call.callee) == ("sip:+442071838750@lab.test", "sip:+12025550123@lab.test")
    invite = json.loads(begin.raw)
    assert (call.from_tag, call.to_tag) == (invite["from_tag"], invite["to_tag"])
    assert (call.invite_cseq, call.source_address, call.platform) == (1, "127.0.0.1", "kamailio-acc")
    assert call.time_step_ms == 1
    assert json.loads(call.raw) == {"call": [invite, json.loads(end.raw)]}


@pytest.mark.parametrize(
    ("code", "released_by", "lasted_ms"), [("486", ReleasedBy.CALLEE, 308), ("487", ReleasedBy.CALLER, 608)]
)
def test_recorded_failures_are_whole_calls(code, released_by, lasted_ms):
    call = parsed(recorded("INVITE", sip_code=code)[0])
    assert isinstance(call, SourceCall)
    assert (call.sip_code, call.answer_ms, call.released_by) == (int(code), 0, released_by)
    assert call.end_ms - call.setup_ms == lasted_ms


@pytest.mark.parametrize("by_callee", [False, True])
@pytest.mark.parametrize("code", ["488", "491"])
def test_a_refused_re_invite_is_no_second_call(code, by_callee):
    """The call went on as it was; whoever asked for the change, the line stays in the record of its call."""
    invite, bye = recorded("INVITE", sip_code="200")[0], recorded("BYE")[1]
    document = json.loads(invite)
    assert json.loads(bye)["callid"] == document["callid"]
    tags = {"from_tag": document["to_tag"], "to_tag": document["from_tag"]} if by_callee else {}
    again = json.dumps({**document, "time": document["time"] + 2, "sip_code": code, "setup_time": "", **tags}).encode()
    part = parsed(again)
    call = merge_call(parsed(invite), parsed(bye))
    assert (part.role, part.join) == (PartRole.QUALITY, merge_key(call))
    assert may_belong_to_call(call, part)
    joined = add_quality_reports(call, [part])
    assert structs.replace(joined, raw=call.raw) == call
    assert json.loads(joined.raw)["reports"] == [json.loads(again)]


def test_refusal_is_a_separate_call_unless_it_is_a_re_invite():
    """A configuration without setup_time; and a new INVITE has one."""
    for line in (minimal(sip_code="488"), minimal(sip_code="488", setup_time="11.5")):
        assert isinstance(parsed(line), SourceCall)


@pytest.mark.parametrize(
    ("changes", "note"),
    [
        ({"cseq": "x"}, "cseq left out: expected 0 to 4294967295"),
        ({"cseq": 1.5e30}, "cseq left out: expected 0 to 4294967295"),
        ({"setup_time": "yesterday"}, "setup_time left out: expected seconds since 1970, e.g. 1795231128.494"),
        (
            {"setup_time": "12", "time": 1795265079},
            "setup_time left out: expected a time less than a day before the answer",
        ),
        ({"from": ["a"]}, "from left out: expected text"),
        ({"to": "NON-UTF8"}, "to left out: expected UTF-8"),
    ],
)
def test_unreadable_optional_field_loses_no_call(changes, note):
    call = parsed(minimal(**changes)).call
    assert (call.call_id, call.invite_cseq, call.caller, call.callee, call.notes) == ("c", 0, "", "", (note,))
    assert call.setup_ms == call.answer_ms


@pytest.mark.parametrize("code", ["428", "436", "437", "438", "608"])
def test_identity_refusals_count_as_released_by_the_network(code):
    call = parsed(minimal(sip_code=code))
    assert (call.sip_code, call.released_by) == (int(code), ReleasedBy.NETWORK)


def test_request_uri_is_taken_from_the_ruri_field():
    assert parsed(minimal(to="sip:112@host.test", ruri="urn:service:sos")).call.request_uri == "urn:service:sos"


def test_parts_of_a_call_share_their_key():
    begin, end = parsed(minimal()), parsed(minimal(method="BYE"))
    assert merge_key(begin) == merge_key(end) == merge_key(merge_call(begin, end)) == ("call-id", "c")


def test_call_id_alias_and_code_with_a_reason_phrase_are_accepted():
    part = parsed(minimal(callid=None, call_id="c", sip_code="200 OK"))
    assert (part.join, part.call.sip_code) == (("call-id", "c"), 200)


def test_date_without_a_time_zone_is_refused():
    with pytest.raises(FieldError, match="Set acc_time_mode to 2"):
        parsed(minimal(time="2026-11-24 10:03:06"))


def test_whole_seconds_are_marked():
    """acc_time_mode 0 writes whole seconds; without setup_time the answer is all there is."""
    call = parsed(minimal()).call
    assert (call.setup_ms, call.answer_ms, call.time_step_ms) == (12_000, 12_000, 1000)
    assert parsed(minimal(time=12.5)).call.time_step_ms == 1


def test_setup_is_never_after_the_answer():
    assert parsed(minimal(setup_time="12.5")).call.setup_ms == 12_000


def test_empty_and_non_utf8_placeholder_values_count_as_unset():
    call = parsed(minimal(**{"to_tag": "", "from": "NON-UTF8", "cseq": "", "reason": ""})).call
    assert (call.to_tag, call.caller, call.invite_cseq) == ("", "", 0)


def test_other_members_of_any_type_are_kept_in_raw_only():
    line = minimal(json_extra={"a": [1]})
    assert json.loads(parsed(line).raw) == json.loads(line)


@pytest.mark.parametrize(
    ("line", "where"),
    [
        (minimal(time=None), "time"),
        (minimal(time=""), "time"),
        (minimal(time=True), "time"),
        (minimal(time=-1), "time"),
        (minimal(time=1e300), "time"),
        (minimal(time="2026-11-21 12:00:00"), "time"),
        (minimal(method=None), "method"),
        (minimal(method="ACK"), "method"),
        (minimal(method="NON-UTF8"), "method"),
        (minimal(callid=""), "callid"),
        (minimal(callid=[7]), "callid"),
        (minimal(from_tag=None), "from_tag"),
        (minimal(sip_code=None), "sip_code"),
        (minimal(sip_code="183"), "sip_code"),
        (minimal(sip_code="700"), "sip_code"),
        (minimal(method="BYE", sip_code="407"), "sip_code"),
        (minimal(extra="x" * 65_536), "document"),
        (b"[]", "document"),
        (b"7", "document"),
    ],
)
def test_invalid_line_is_refused_with_the_field_name(line, where):
    """The error names the member at fault."""
    with pytest.raises(FieldError) as caught:
        ADAPTER.validate_or_parse(line)
    assert caught.value.where == where


@pytest.mark.parametrize("document", [b"", b"{", b'{"a":"\xff"}', b"[" * 30_000])
def test_invalid_json_is_refused(document):
    with pytest.raises(EncodingError):
        parsed(document)


def test_adapter_refuses_any_option():
    assert make_kamailio_acc({}).name == "kamailio-acc"
    with pytest.raises(ConfigError) as caught:
        make_kamailio_acc({"generation": 13})
    assert caught.value.where == "sources.kamailio-acc.generation"


VALUES = (
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats()
    | st.text(max_size=5)
    | st.sampled_from(["NON-UTF8", "\ud800"])
)
NAMES = st.sampled_from(sorted(json.loads(LINES[0])))


def outcome(document: bytes) -> str:
    """Return how parsing ended; anything but what the adapter promises gets out."""
    try:
        return type(parsed(document)).__name__
    except EncodingError:
        return "refused"


@given(st.sampled_from(LINES), st.dictionaries(NAMES, VALUES, max_size=4))
def test_damaged_line_never_crashes(line, changes):
    damaged = json.dumps({**json.loads(line), **changes}).encode()
    assert outcome(damaged) in {SourceCall.__name__, SourcePart.__name__, "refused"}


@given(st.binary(max_size=100))
def test_arbitrary_bytes_are_refused(document):
    assert outcome(document) == "refused"


@pytest.mark.parametrize(
    ("line", "why"),
    [
        (minimal(method="CANCEL"), "CANCEL does not start or end a call"),
        (minimal(method="ACK"), "ACK does not start or end a call"),
        (minimal(sip_code="407"), "INVITE will be repeated with credentials"),
        (minimal(method="BYE", sip_code=401), "BYE will be repeated with credentials"),
        (minimal(), ""),
        (minimal(sip_code="403"), ""),
        (minimal(method="NON-UTF8"), ""),
        (b"no JSON", ""),
    ],
)
def test_non_call_lines_are_skipped_with_a_reason(line, why):
    """They are left out, and no dead letter; nor is a challenge a call that failed."""
    assert ADAPTER.skip_reason(line) == why
    if why:
        with pytest.raises(FieldError):
            ADAPTER.validate_or_parse(line)
        (piece,) = read_documents(Adapters({}).by_name["kamailio-acc"], io.BytesIO(line).read)
        assert (piece.found, [one.why for one in piece.left_out]) == ([], [why])


def test_auth_challenge_accepted_by_an_earlier_release_still_parses():
    assert parsed(minimal(sip_code="407")).sip_code == 407
