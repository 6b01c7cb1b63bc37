"""A Kamailio CDR with an unusable value is recorded, with a note of what was omitted."""

import json

import pytest
from hypothesis import given

from ledger.cdr import CallRecord, Observer, QualityMethod, ReleasedBy
from ledger.codec import decode, encode
from ledger.commitment import PRIVATE_TEXT_MAX
from ledger.errors import ConfigError, EncodingError, FieldError
from ledgerd.cdr.platforms.kamailio.adapter import KamailioAdapter, make_kamailio, parse_cdr
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.redundant_figures import TALK_DIFFERS
from ledgerd.records.builder import CarrierProfile, build_record
from tests.ledgerd.cdr.platforms.fuzzing import damaged
from tests.ledgerd.cdr.platforms.kamailio.kit import FIXTURES, START, minimal, outcome_of, recorded
from tests.ledgerd.records.builder_kit import KEY, SALTS

ADAPTER = KamailioAdapter()
CORE = {"call_id", "from_tag", "start_time", "end_time", "sip_code"}


def read(document: object) -> SourceCall:
    """Return the call of a document as it is posted; the door lets it in."""
    body = document if isinstance(document, bytes) else json.dumps(document).encode()
    ADAPTER.validate_or_parse(body)
    return ADAPTER.parse(body)


@pytest.mark.parametrize("value", [{"score": 12, "lists": ["eu"]}, [1, None], 12, 1e22, True, None, "INVALID_JSON"])
def test_other_fields_may_hold_anything(value):
    """What ``cdr_pre_encoded_prefix`` makes of them is kept in the raw record, and nothing is amiss."""
    call = read(minimal(json_fraud=value))
    assert json.loads(call.raw)["json_fraud"] == value
    assert (call.sip_code, call.notes) == (200, ())


def test_json_numbers_and_null_are_accepted_as_values():
    """Values that a script took over from its own variables: numbers where acc_json has text."""
    document = minimal(start_time=1795231128.494, end_time=1795231190, sip_code=200, cseq=7, packets_a=300)
    call = read({**document, "octets_a": 51_600, "from": 442071838750, "to": None, "mos_avg": 4.2, "loss_avg": None})
    assert (call.answer_ms, call.end_ms, call.sip_code) == (1795231128494, 1795231190000, 200)
    assert (call.invite_cseq, call.caller, call.callee) == (7, "442071838750", "")
    assert (call.caller_packets, call.caller_octets) == (300, 48_000)
    assert (call.qualities[0].average.mos_milli, call.notes) == (4200, ())


def test_identifiers_under_the_names_of_acc():
    """Who writes ``cdr_extra`` anew may call them as acc and its tables do."""
    names = {"call_id": "callid", "from_tag": "ftag", "to_tag": "ttag"}
    document = {names.get(name, name): value for name, value in minimal(to_tag="t").items()}
    call = read(document)
    assert (call.call_id, call.from_tag, call.to_tag, call.notes) == ("c", "f", "t", ())
    assert json.loads(call.raw) == minimal(to_tag="t")


@pytest.mark.parametrize(("mos", "milli"), [("4,2", 4200), ("4.199999809", 4200), ("4.1994", 4199)])
def test_mos_as_a_float_or_with_a_comma(mos, milli):
    assert read(minimal(mos_avg=mos)).qualities[0].average.mos_milli == milli


def test_blanks_around_a_number():
    call = read(minimal(start_time=f" {START}", cseq="7 ", mos_avg=" "))
    assert (call.answer_ms, call.invite_cseq, call.qualities, call.notes) == (1795231128500, 7, (), ())


@pytest.mark.parametrize("null", ["<null>", "(null)"])
def test_null_is_unset_however_it_is_spelled(null):
    """A variable without a value prints so into a string."""
    spelled = dict.fromkeys(("cseq", "from", "src_ip", "reason", "bye_from", "codec_a", "mos_avg", "ruri"), null)
    call, expected = read(minimal(**spelled)), read(minimal(**dict.fromkeys(spelled, "")))
    assert [call.invite_cseq, call.caller, call.source_address, call.codec, call.request_uri] == [0, "", "", "", ""]
    assert (call.released_by, call.qualities, call.notes) == (expected.released_by, (), ())


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        ("mos_avg", "5.1", "1.0 to 5.0"),
        ("mos_avg", "good", "1.0 to 5.0"),
        ("cseq", "4294967296", "0 to 4294967295"),
        ("cseq", "INVITE", "0 to 4294967295"),
        ("packets_a", "1.5", "0 to 9223372036854775807"),
        ("octets_b", str(2**42), f"0 to {2**42 - 1}"),
        ("from", "NON-UTF8", "a string"),
        ("to", ["sip:a@b"], "a string"),
        ("codec_a", False, "a string"),
        ("setup_time", "yesterday", "seconds since 1970, e.g. 1795231128.494"),
        ("setup_time", "1795231130.0", "a time in the 24 hours before 179523112"),
        ("setup_time", "1795144728.0", "a time in the 24 hours before 179523112"),
        ("setup_time", "3.2", "seconds since 1970"),
        ("setup_ts", "1795231999", "a time in the 24 hours before 179523112"),
    ],
)
def test_unreadable_optional_field_loses_no_call(name, value, expected):
    """Setup is then the answer, a cseq 0, and what is left is read."""
    call = read(minimal(**{"to_tag": "t", "duration": "2.250", name: value}))
    assert (call.setup_ms, call.answer_ms, call.to_tag) == (1795231128500, 1795231128500, "t")
    (note,) = call.notes
    assert note.startswith(f"{name} left out: expected {expected}")


ODD = (
    *(
        "",
        " ",
        "-",
        "x",
        "<null>",
        "null",
        "NaN",
        "inf",
        "0",
        "0.0",
        "-1",
        "173",
        "1e99",
        "1,250",
        "4294967295",
        "9" * 400,
    ),
    *(
        "18446744073709551615",
        "x" * 5000,
        "\ufffd",
        "2026-11-21 10:00",
        None,
        True,
        0,
        -1,
        4.5,
        1e99,
        2**64,
        [],
        {"a": 1},
    ),
)


@pytest.mark.parametrize("name", sorted({*recorded("answered"), "mos_more", "json_fraud"} - CORE))
def test_invalid_optional_value_leaves_the_core_fields_unchanged(name):
    """Nor does it change who called, when, for how long and how it ended."""
    good = recorded("answered")
    expected = read(good)
    for value in ODD:
        call = read({**good, name: value})
        assert (call.call_id, call.from_tag, call.sip_code) == (expected.call_id, expected.from_tag, 200)
        assert (call.answer_ms, call.end_ms) == (expected.answer_ms, expected.end_ms)
        assert expected.setup_ms <= call.setup_ms <= call.answer_ms
        notes = [note for note in call.notes if (name, note) != ("duration", TALK_DIFFERS)]
        assert all(note.startswith(name) and " left out: expected " in note for note in notes)
        record, _, _ = build_record(call, CarrierProfile(KEY), SALTS)
        assert decode(encode(record), CallRecord) == record


def test_a_final_time_that_is_none_leaves_the_end_as_it_is():
    call = read(minimal(end_time=START, sip_code="486", final_time="x"))
    assert (call.answer_ms, call.end_ms) == (0, 1795231128500)
    assert call.notes == ("final_time left out: expected seconds since 1970, e.g. 1795231128.494",)


def test_octet_count_too_small_for_the_rtp_headers_is_left_out():
    """A telephone on hold sends one octet now and then: packets were counted, speech there was none."""
    call = read(minimal(packets_a="3000", octets_a="516000", packets_b="41", octets_b="41"))
    assert (call.caller_packets, call.caller_octets) == (3000, 480_000)
    assert (call.callee_packets, call.callee_octets) == (41, None)
    assert call.notes == ("octets_b left out: expected at least 12 for each of 41 packets",)


FIGURES = {"mos_avg": "4.3", "loss_avg": "1", "jitter_avg": "4", "rtt_avg": "9000", "mos_samples": "5"}


@pytest.mark.parametrize(
    ("name", "value", "figure"),
    [("loss_avg", "101", "loss_ppm"), ("jitter_avg", "4294968", "jitter_us"), ("rtt_avg", "x", "rtt_us")],
)
def test_mean_mos_is_kept_when_another_figure_is_invalid(name, value, figure):
    call = read(minimal(**{**FIGURES, name: value}))
    average = call.qualities[0].average
    assert (average.mos_milli, getattr(average, figure)) == (4300, 0)
    assert [note.partition(":")[0] for note in call.notes] == [f"{name} left out"]


def test_combined_figures_give_a_quality_without_per_side_figures():
    """Kamailio up to 6.0 does not find the sides in the answers of rtpengine mr12.4 and later."""
    run = json.loads((FIXTURES / "sip-lab-run-debian-13.json").read_text())
    measured = [cdr for cdr in run["cdrs"] if cdr["mos_avg"]]
    assert len(measured) == 3
    for cdr in measured:
        without_sides = {
            name: "" if name.endswith(("_a", "_b")) and name.startswith(("mos", "loss", "jitter", "rtt")) else value
            for name, value in cdr.items()
        }
        record, _, warnings = build_record(read(without_sides), CarrierProfile(KEY), SALTS)
        assert (record.quality.observer, record.quality.method) == (Observer.BOTH, QualityMethod.RTPENGINE_10)
        assert record.quality.mean.mos_milli == int(1000 * float(cdr["mos_avg"]))
        assert warnings == []


def test_figures_named_after_the_parameters_of_the_module():
    """As a proxy of one's own may have them, of both sides together and of each."""
    parameters = {"mos": "", "loss": "_packetloss", "jitter": "_jitter", "rtt": "_roundtrip"}
    named, usual = {}, {}
    for side, label in (("", ""), ("_a", "_A"), ("_b", "_b")):
        for which, long in (("avg", "average"), ("min", "min"), ("max", "max")):
            for (figure, parameter), value in zip(parameters.items(), ("4.1", "2", "7", "900"), strict=True):
                usual[f"{figure}_{which}{side}"] = named[f"mos_{long}{parameter}{label}"] = value
        usual[f"mos_samples{side}"] = named[f"mos_average_samples{label}"] = "5"
        usual[f"mos_min_at{side}"] = named[f"mos_min_at{label}"] = "0:10"
    expected = read(minimal(**usual)).qualities
    assert len(expected) == 3
    assert read(minimal(**named)).qualities == expected
    odd = read(minimal(**{**named, "mos_min_jitter": "x", "score": [1]}))
    assert odd.qualities[0].lowest.jitter_us is None
    assert odd.notes == ("mos_min_jitter left out: expected 0 to 4294967",)


@pytest.mark.parametrize("mos", ["0.0", "0.1", "0"])
def test_placeholder_mos_counts_as_missing(mos):
    """rtpengine has 0.0 for a report without a round trip; Kamailio makes 0.1 of one that is missing."""
    lowest_only = read(minimal(**FIGURES, mos_min=mos, mos_min_at="0:05"))
    assert (lowest_only.qualities[0].lowest, lowest_only.notes) == (None, ())
    assert read(minimal(**{**FIGURES, "mos_avg": mos})).qualities == ()


@pytest.mark.parametrize("moment", ["-299205", "-1:05"])
def test_negative_time_of_an_extreme_is_read_as_zero(moment):
    """It has room for seven characters, and less than nothing for a report that names no time."""
    call = read(minimal(**FIGURES, mos_min="4.1", mos_min_at=moment))
    assert (call.qualities[0].lowest.at_ms, call.notes) == (0, ())


def test_bytes_that_are_no_utf8():
    """acc_json writes none, but a script that builds the document itself may."""
    spoilt = json.dumps(minimal(sip_reason="?", **{"from": "sip:m?ller@host.test"})).encode().replace(b"?", b"\xfc")
    call = read(spoilt)
    assert (call.caller, call.sip_code) == ("sip:m\ufffdller@host.test", 200)
    assert json.loads(call.raw)["sip_reason"] == "\ufffd"


def test_unreadable_party_is_removed_from_the_raw_record():
    """Nobody could find it to forget it."""
    call = read(minimal(**{"from": ["sip:anna@host.test"], "note": ["kept"]}))
    assert (call.caller, json.loads(call.raw)) == ("", minimal(note=["kept"]))


def test_out_of_range_json_numbers_are_tolerated():
    document = json.dumps(minimal(score="?", cseq="!")).replace('"?"', "1e999").replace('"!"', "9" * 5000).encode()
    call = read(document)
    assert (call.invite_cseq, "1e999" in call.raw) == (0, True)


def test_oversized_cdr_drops_its_longest_optional_field():
    """A raw record has room for 64 KiB; what is longest and no part of the core is left out."""
    call = read(minimal(sdp="x" * PRIVATE_TEXT_MAX, note="short"))
    assert json.loads(call.raw) == minimal(note="short")
    assert call.notes == ("1 of the longest fields left out: the CDR exceeds 65536 bytes",)
    with pytest.raises(FieldError, match="the CDR is too long"):
        read(minimal(call_id="x" * PRIVATE_TEXT_MAX))


def test_raw_record_of_many_short_fields_stays_within_the_limit():
    call = read({**{f"x{number}": "y" * 20 for number in range(20_000)}, **minimal()})
    assert len(call.raw) <= PRIVATE_TEXT_MAX


@pytest.mark.parametrize(
    ("changes", "answered", "released_by"),
    [
        # A gateway was busy, and another answered: the configuration kept the code of the first.
        ({"sip_code": "486", "bye_from": "f", "to_tag": "t"}, True, ReleasedBy.CALLER),
        # The CANCEL crossed the answer.
        ({"sip_code": "487", "bye_from": "f", "duration": "2.250"}, True, ReleasedBy.CALLER),
        # The dialog ran out: nobody sent BYE.
        ({"sip_code": "408", "duration": "2.250"}, True, ReleasedBy.NETWORK),
        ({"sip_code": "487", "duration": "0"}, False, ReleasedBy.CALLER),
        ({"sip_code": "487", "duration": "0", "end_time": START}, False, ReleasedBy.CALLER),
        ({"sip_code": "486", "bye_from": "f", "end_time": START}, False, ReleasedBy.CALLER),
        ({"sip_code": "", "duration": "2.250"}, True, ReleasedBy.UNKNOWN),
    ],
)
def test_call_with_a_duration_counts_as_answered_despite_its_code(changes, answered, released_by):
    """The code may be of another gateway, of a re-INVITE or of a CANCEL: the times and the BYE are of the call."""
    call = read(minimal(**changes))
    assert (call.answer_ms > 0, call.released_by) == (answered, released_by)
    assert call.sip_code == int(changes["sip_code"] or 0)


@pytest.mark.parametrize("code", ["428", "436", "437", "438", "608"])
def test_identity_refusals_count_as_released_by_the_network(code):
    """STIR (RFC 8224, 6.2.2) and RFC 8688: no person refused."""
    call = read(minimal(end_time=START, sip_code=code))
    assert (call.sip_code, call.released_by, call.answer_ms) == (int(code), ReleasedBy.NETWORK, 0)


def test_generation_option_selects_the_method_and_is_validated():
    (quality,) = make_kamailio({"generation": 13}).parse(json.dumps(minimal(**FIGURES)).encode()).qualities
    assert (quality.method, quality.observer) == (QualityMethod.RTPENGINE_13, Observer.BOTH)
    for options, where in (({"generation": 12}, "generation"), ({"generation": True}, "generation"), ({"x": 1}, "x")):
        with pytest.raises(ConfigError) as caught:
            make_kamailio(options)
        assert caught.value.where == f"sources.kamailio.{where}"


def test_non_object_is_refused():
    for body in (b"[]", b"7", b"{", b'{"a":1}}', b'{"a":' * 5000):
        with pytest.raises(EncodingError):
            ADAPTER.parse(body)


@given(damaged([json.dumps(recorded("answered")).encode(), json.dumps(minimal(x=[1], y=None)).encode()]))
def test_accepted_input_parses_however_damaged(document):
    """Cut, joined and overwritten bytes: the door and the whole reading agree."""
    checked, parsed = outcome_of(ADAPTER.validate_or_parse, document), outcome_of(ADAPTER.parse, document)
    # A CDR without a caller or callee is read at once.
    assert checked == parsed or (checked is None and isinstance(parsed, SourceCall))
    if isinstance(parsed, SourceCall):
        assert parsed.setup_ms <= (parsed.answer_ms or parsed.setup_ms) <= parsed.end_ms
        assert parsed == parse_cdr(json.loads(parsed.raw)) or parsed.notes


def test_sip_code_may_include_its_reason_phrase():
    call = read(minimal(sip_code="486 Busy Here"))
    assert (call.sip_code, call.answer_ms, call.notes) == (486, 0, ())
