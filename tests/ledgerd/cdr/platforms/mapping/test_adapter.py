"""Bundled and custom mappings, with typical PBX rows and damaged ones."""

import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.cdr import AudioBand, Leg, MosKind, Observer, QualityMethod, ReleasedBy, Service
from ledger.errors import ConfigError, EncodingError, FieldError, LedgerError
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.cdr.platforms.cucm.adapter import make_cucm_cdr
from ledgerd.cdr.platforms.identifier_times import OTHER_ZONE
from ledgerd.cdr.platforms.mapping.adapter import MappedAdapter, MappingAdapters, make_mapped, read_mapping
from ledgerd.cdr.platforms.mapping.column_formats import date_order_of
from ledgerd.cdr.platforms.mapping.mapped_call import is_skipped
from ledgerd.cdr.platforms.mapping.mapped_times import RINGING_UNKNOWN, SKIPPED
from ledgerd.cdr.platforms.mapping.mapping_file import preset_names
from ledgerd.cdr.platforms.parsed_calls import SourceQuality, SourceQualityReading
from ledgerd.cdr.platforms.registry import Adapters
from tests.ledgerd.cdr.documents import split_documents
from tests.ledgerd.cdr.platforms.fuzzing import outcomes
from tests.ledgerd.cdr.platforms.mapping.kit import SMALL, mapped, small

FIXTURES = Path(__file__).parents[3] / "fixtures"
ASTERISK_FILE = (FIXTURES / "mapped" / "Master.csv").read_bytes()
THREE_CX_FILE = (FIXTURES / "mapped" / "3cx-cdr.log").read_bytes()
CUCM_FILE = (FIXTURES / "cucm" / "cdr_StandAloneCluster_01_202611211506_17").read_bytes()


def preset(name: str, timezone: str | None = None) -> MappedAdapter:
    return MappedAdapter(read_mapping("pbx", None, name, timezone))


def calls(adapter: MappedAdapter, body: bytes):
    return [adapter.parse(row) for row in split_documents(adapter, body)[0]]


def test_presets_are_the_ones_documented():
    names = ["3cx", "a2billing", "asterisk", "astpp", "avaya-ip-office", "cgrates", "cucm", "export", "freepbx"]
    names += ["freeswitch-csv", "fusionpbx", "kamailio-cdrs", "teams-direct-routing", "yeastar"]
    assert preset_names() == names


def facts(name: str, body: bytes, timezone: str | None = None) -> list[tuple[object, ...]]:
    """Return parties, seconds to the answer and to the end, and the response, of each call."""
    found = calls(preset(name, timezone), body)
    assert len({(call.call_id, call.from_tag) for call in found}) == len(found)
    after_s = [[(ms and ms - call.setup_ms) // 1000 for ms in (call.answer_ms, call.end_ms)] for call in found]
    return [(call.caller, call.callee, *times, call.sip_code) for call, times in zip(found, after_s, strict=True)]


def test_freepbx_preset_reads_answered_missed_and_voicemail_calls():
    """An answered call, and one that rang and went to voicemail; the unique id tells the zone."""
    body = (
        b"calldate,clid,src,dst,dcontext,channel,dstchannel,lastapp,lastdata,duration,billsec,disposition,uniqueid,"
        b"cnum\n"
        b'"2026-11-24 12:10:00",x,+442079460101,101,i,PJSIP/a-1,PJSIP/b-2,Dial,x,65,60,ANSWERED,1795518600.3,\n'
        b'"2026-11-24 12:12:00",x,,101,i,PJSIP/a-3,PJSIP/b-4,Dial,x,30,0,"NO ANSWER",1795518720.5,102\n'
        b'"2026-11-24 12:12:30",x,,101,i,PJSIP/a-3,,VoiceMail,x,9,9,ANSWERED,1795518720.5,102\n'
    )
    assert facts("freepbx", body) == [
        ("+442079460101", "101", 5, 65, 200),
        ("102", "101", 0, 30, 480),
        ("102", "101", 0, 9, 200),
    ]
    assert [call.setup_ms for call in calls(preset("freepbx"), body)][::2] == [1795518600000, 1795518750000]


def test_yeastar_preset_reads_answered_and_abandoned_calls():
    body = (
        b"ID,Time,Call From,Call To,Call Duration,Ring Duration,Talk Duration,Status,Reason\n"
        b"1795515600.31,24/11/2026 11:20:00,+442079460101,101,00:01:08,00:00:08,00:01:00,ANSWERED,\n"
        b"1795515720.32,24/11/2026 11:22:00,+442079460102,101,00:00:25,00:00:25,00:00:00,ABANDONED,\n"
    )
    assert facts("yeastar", body) == [("+442079460101", "101", 8, 68, 200), ("+442079460102", "101", 0, 25, 487)]


def test_avaya_preset_reads_missed_held_and_continued_calls():
    """A call that nobody took, one with eleven seconds on hold, and its second part."""
    body = (
        b"2026/11/24 09:28:41,00:00:00,9,02079460101,I,4324,4324,,0,1000014155,0,E4324,Anna,T9161,LINE 5.1,0,0,,,\n"
        b"2026/11/24 09:30:57,00:00:13,7,02079460102,I,299,299,,0,1000014160,1,E4750,Bert,T9002,LINE 1.2,11,0,,,\n"
        b"2026/11/24 09:30:57,00:00:21,0,02079460102,I,299,299,,0,1000014160,0,V9502,VM,T9002,LINE 1.2,0,0,,,\n"
    )
    assert facts("avaya-ip-office", body) == [
        ("02079460101", "4324", 0, 9, 480),
        ("02079460102", "299", 7, 31, 200),
        ("02079460102", "299", 0, 21, 200),
    ]
    legs = [call.leg for call in calls(preset("avaya-ip-office"), body.replace(b",I,4324", b",O,4324"))]
    assert legs == [None, Leg.TERMINATING, Leg.TERMINATING]


def test_teams_preset_reads_answered_and_failed_calls():
    """An answered call, and one that failed, whose end never was."""
    good = {"id": "a", "callerNumber": "+44207946***", "calleeNumber": "+12125550142", "successfulCall": True}
    good |= {"inviteDateTime": "2026-11-24T10:00:00.2Z", "endDateTime": "2026-11-24T10:01:05.2Z", "duration": 60}
    failed = {**good, "id": "b", "successfulCall": False, "duration": 0, "finalSipCode": 486}
    failed |= {"endDateTime": "0001-01-01T00:00:00Z", "failureDateTime": "2026-11-24T10:00:03.2Z"}
    assert facts("teams-direct-routing", json.dumps([good, failed]).encode()) == [
        ("+44207946***", "+12125550142", 5, 65, 200),
        ("+44207946***", "+12125550142", 0, 3, 486),
    ]
    body = json.dumps([good | {"callType": "ByotIn"}, failed | {"callType": "ByotOut"}]).encode()
    assert [call.leg for call in calls(preset("teams-direct-routing"), body)] == [Leg.TERMINATING, None]


def test_asterisk_preset_reads_master_csv_in_local_time():
    """Master.csv in Vienna: answered, unanswered, and a row without the optional columns, over midnight."""
    answered, silent, busy = calls(preset("asterisk", "Europe/Vienna"), ASTERISK_FILE)
    assert (answered.call_id, answered.from_tag) == ("1795248311.5212", "2026-11-21 09:05:11/3101")
    assert (answered.caller, answered.callee) == ("+442071838750", "+12025550123")
    assert (answered.setup_ms, answered.answer_ms, answered.end_ms) == (1795248311000, 1795248319000, 1795248460000)
    assert (answered.sip_code, answered.q850_cause, answered.platform) == (200, 16, "pbx")
    assert (silent.answer_ms, silent.sip_code, silent.q850_cause) == (0, 480, 19)
    assert (busy.call_id, busy.sip_code, busy.end_ms - busy.setup_ms) == ("PJSIP/1002-00000a22", 486, 12_000)
    assert json.loads(answered.raw)["clid"] == '"Alice" <+442071838750>'


def test_3cx_preset_reads_transfers_missed_calls_and_unescaped_quotes():
    """A transferred call, one with a quote in a name, which 3CX does not escape, and one nobody answered."""
    transferred, quoted, silent = calls(preset("3cx"), THREE_CX_FILE)
    assert (transferred.call_id, transferred.from_tag) == ("00000C21DE5C2470_6531", "Call 612504")
    assert (transferred.caller, transferred.callee) == ("+353861777149", "Ext.504")
    assert (transferred.sip_code, transferred.released_by) == (200, ReleasedBy.CALLER)
    assert transferred.end_ms - transferred.answer_ms == 337_000
    assert (quoted.answer_ms - quoted.setup_ms, quoted.released_by) == (3000, ReleasedBy.CALLEE)
    assert json.loads(quoted.raw)["from-dispname"] == '"Marcel" Cruz'
    assert (silent.answer_ms, silent.sip_code, silent.released_by) == (0, 487, ReleasedBy.CALLER)


def test_cucm_agrees_with_the_adapter_on_what_identifies_and_times():
    """Whoever changes over from the preset to the adapter reports no call a second time."""
    ours, theirs = (
        calls(preset("cucm"), CUCM_FILE),
        [make_cucm_cdr({}).parse(row) for row in split_documents(make_cucm_cdr({}), CUCM_FILE)[0]],
    )
    facts = [
        [(c.call_id, c.from_tag, c.to_tag, c.caller, c.callee, c.setup_ms, c.answer_ms, c.end_ms) for c in found]
        for found in (ours, theirs)
    ]
    assert facts[0] == facts[1]


def test_paths_joins_alternatives_constants_and_maps_are_applied():
    """Paths, joined and alternative columns, constants, maps with defaults and words kept."""
    more = """
    from_tag = { column = ["a.0", "a.1"], join = "/" }
    caller = { column = ["from.uri", "from.number"] }
    callee = { column = "to", null = ["anonymous"], default = "unknown" }
    codec = { column = "codec", map = { "8" = "PCMA" }, keep = true }
    leg = { constant = "terminating" }
    service = { column = "kind", map = { "conf" = "conference" }, default = "voice" }
    released_by = { column = "by" }
    sip_code = { column = "code" }
    caller_octets = "bytes"
    """
    row = {"a": ["x", 7], "from": {"uri": "", "number": 17}, "to": "anonymous", "codec": 8, "kind": "CONF"}
    call = small(**row, by="Callee", code=486, bytes=1000, more=more)
    assert (call.from_tag, call.caller, call.callee, call.codec) == ("x/7", "17", "unknown", "PCMA")
    assert (call.leg, call.service, call.released_by) == (Leg.TERMINATING, Service.CONFERENCE, ReleasedBy.CALLEE)
    assert (call.sip_code, call.caller_octets, call.caller_packets) == (486, 1000, None)
    # What stands behind the first that is not empty is not read, nor can it cost the call.
    assert small(**{**row, "from": {"uri": "sip:17@a.example", "number": [17]}}, more=more).caller == "sip:17@a.example"
    assert small(codec="opus", kind=True, more=more).service is Service.VOICE
    assert small(codec="opus", more=more).codec == "opus"


def test_path_reaches_into_json_embedded_in_a_string():
    """As in Yeastar's events, and behind Kafka Connect; ids keep their last nought."""
    text = """
    format = "json"
    [call]
    call_id = "msg.call_id"
    caller = "msg.call_from"
    setup = { column = "msg.time_start", time = "iso" }
    duration = "msg.call_duration"
    """
    msg = '{"call_id": 1795514400.10, "time_start": "2026-11-24 10:00:00", "call_from": "101", "call_duration": 24}'
    (call,) = calls(mapped(text), json.dumps({"type": 30012, "msg": msg}).encode())
    assert (call.call_id, call.caller) == ("1795514400.10", "101")
    assert (call.setup_ms, call.end_ms) == (1795514400000, 1795514424000)
    with pytest.raises(FieldError, match=r"caller \(msg.call_from\).*not valid JSON"):
        calls(mapped(f'{text}callee = "msg.call_to"'), json.dumps({"type": 30012, "msg": msg[:-9]}).encode())


def test_times_of_every_form():
    forms = {
        "epoch": "1795231128.494",
        "epoch-ms": 1795231128494,
        "epoch-us": "1795231128494999",
        "iso": "2026-11-21T03:18:48.494Z",
        "%d.%m.%y %H:%M:%S,%f %z": "21.11.26 06:18:48,494 +0300",
    }
    for form, value in forms.items():
        text = f'format = "json"\n[call]\ncall_id = "i"\nsetup = {{ column = "s", time = "{form}" }}\nduration = "d"'
        row = {"i": "1", "s": value, "d": 1}
        assert mapped(text).parse(json.dumps(["pbx", row]).encode()).setup_ms == 1795231128494, form


@pytest.mark.parametrize(
    ("unit", "value", "span_ms"),
    [
        ("s", "2.5", 2500),
        ("ds", "1265", 126_500),
        ("cs", "12654", 126_540),
        ("ms", "250", 250),
        ("us", "2999", 2),
        ("ns", "126000000000", 126_000),
        ("min", "1.5", 90_000),
        ("h:m:s", "1:02:03", 3_723_000),
        ("h:m:s", "2:03", 123_000),
    ],
)
def test_durations_are_converted_from_every_unit(unit, value, span_ms):
    text = 'format = "json"\n[call]\ncall_id = "i"\nsetup = { column = "s", time = "epoch" }\n'
    adapter = mapped(text + f'duration = {{ column = "d", unit = "{unit}" }}')
    call = adapter.parse(json.dumps(["pbx", {"i": "1", "s": 10, "d": value}]).encode())
    assert call.end_ms - call.setup_ms == span_ms


@pytest.mark.parametrize(
    ("top", "value", "loss_ppm"),
    [
        ("", 0.00005, 50),
        ("", "5E-05", 50),
        ("decimal_comma = true", "5,5E-05", 55),
        ("decimal_comma = true", 0.125, 125_000),
    ],
)
def test_numbers_in_scientific_notation_are_parsed(top, value, loss_ppm):
    """One packet lost of twenty thousand cost the call."""
    more = '[[quality]]\nmos = "mos"\nloss = { column = "loss", unit = "ratio" }'
    adapter = mapped(f'format = "json"\n{top}\n{SMALL}{more}')
    row = {"id": "c", "start": 10, "secs": 5, "mos": 4, "loss": value}
    (quality,) = adapter.parse(json.dumps(["pbx", row]).encode()).qualities
    assert quality.average.loss_ppm == loss_ppm


@pytest.mark.parametrize(
    ("value", "span_ms"), [("1.234", None), ("1.234.567", 1234567000), ("1,234", 1234), ("1234,5", 1_234_500)]
)
def test_points_between_thousands_are_not_taken_for_decimals(value, span_ms):
    """A call of twenty minutes was on record with a second."""
    adapter = mapped(f'delimiter = ";"\ndecimal_comma = true\n{SMALL}')
    body = f"id;start;secs\nc;10;{value}\n".encode()
    if span_ms is None:
        with pytest.raises(FieldError, match=r"secs.*4,25"):
            calls(adapter, body)
    else:
        (call,) = calls(adapter, body)
        assert call.end_ms - call.setup_ms == span_ms


def test_separate_date_and_time_columns_handle_midnight_and_dst():
    """A PBX with one date, times of day in minutes, over midnight and the hour that comes twice."""
    adapter = mapped("""
    delimiter = ";"
    timezone = "Europe/Vienna"
    time_step_ms = 60000
    [call]
    call_id = { column = ["Date", "Begin", "Line"], join = " " }
    setup = { column = ["Date", "Begin"], join = " ", time = "%d.%m.%Y %H:%M" }
    end = { column = ["Date", "End"], join = " ", time = "%d.%m.%Y %H:%M", next_day = true }
    """)
    body = (
        b"Date;Begin;End;Line\r\n24.10.2026;23:58;00:03;1\r\n25.10.2026;02:55;02:05;1\r\n29.03.2026;02:30;03:45;2\r\n"
    )
    midnight, fold, gap = calls(adapter, body)
    assert [c.end_ms - c.setup_ms for c in (midnight, fold, gap)] == [300_000, 600_000, 900_000]
    assert (midnight.time_step_ms, fold.notes, gap.notes) == (60_000, (), (SKIPPED,))


def test_quality_figures_are_converted_from_their_scales_and_units():
    """Scores of another scale, delays and loss in their units, a null word of its own, a decimal comma."""
    more = """
    [[quality]]
    observer = "callee"
    kind = "lq"
    band = "wideband"
    mos = { column = "mes", scale = 20, null = ["0"] }
    mos_min = "low"
    rtt = { column = "rtt", unit = "s" }
    jitter = "jit"
    loss = { column = "loss", unit = "n/256" }
    r = "r"
    packets_lost = "lost"
    """
    row = {"mes": "87,5", "low": "3,2", "rtt": "0,12", "jit": 7, "loss": 64, "r": "88,1", "lost": 3}
    adapter = mapped(f'format = "json"\ndecimal_comma = true\n{SMALL}{more}')
    call = adapter.parse(json.dumps(["pbx", {"id": "c", "start": "10", "secs": "5", **row}]).encode())
    assert call.qualities == (
        SourceQuality(
            Observer.CALLEE,
            1,
            SourceQualityReading(4375, 120_000, 7000, 250_000, None),
            SourceQualityReading(3200, None, None, None, None),
            None,
            method=QualityMethod.MEASURED,
            band=AudioBand.WIDEBAND,
            kind=MosKind.LQ,
            r_milli=88_100,
            packets_lost=3,
        ),
    )
    assert small(mes=0, more=more).qualities == ()


@pytest.mark.parametrize(
    ("row", "where"),
    [
        ({"id": ""}, "call_id (id)"),
        ({"start": "x"}, "setup (start)"),
        ({"start": None}, "setup, end"),
        ({"secs": "-1"}, "duration (secs)"),
        ({"secs": "1e3"}, "duration (secs)"),
        ({"secs": [1]}, "duration (secs)"),
        ({"code": "OK"}, "sip_code (code)"),
        ({"code": "99"}, "sip_code (code)"),
        ({"code": "486.5"}, "sip_code (code)"),
        # Python reads no number of so many digits.
        ({"code": "9" * 5_000}, "sip_code (code)"),
        ({"secs": "9" * 5_000}, "duration (secs)"),
        ({"secs": "9" * 5_000 + " s"}, "duration (secs)"),
        ({"secs": "5:36"}, "duration (secs)"),
        ({"way": "up"}, "leg (way)"),
        ({"who": "4.42E+11"}, "caller (who)"),
        ({"id": "4.42E+11"}, "call_id (id)"),
    ],
)
def test_row_refused_by_field_and_column(row, where):
    more = 'sip_code = "code"\ncaller = "who"\nleg = { column = "way", map = { in = "terminating" } }'
    with pytest.raises(FieldError) as caught:
        small(**row, more=more)
    assert caught.value.where == where


def test_errors_do_not_repeat_what_may_be_private():
    """A mapping of the wrong column must not write numbers and names into logs."""
    more = 'answered = { column = "word", map = { up = true } }'
    with pytest.raises(FieldError) as caught:
        small(word="Alice +442071838750", more=more)
    assert (caught.value.what, caught.value.actual) == ("unknown value", "xxxxx +000000000000")


@pytest.mark.parametrize(
    ("word", "is_shown"),
    [
        ("Abandoned", True),
        ("NO AGENT", True),
        ("No Answer", True),
        ("Nicht Angenommen", True),
        ("src_participant_terminated", True),
        ("Alice Smith", False),
        ("Anna-Maria Gruber", False),
        ("alice.smith", False),
        ("a1", False),
    ],
)
def test_states_are_shown_and_names_are_not(word, is_shown):
    with pytest.raises(FieldError) as caught:
        small(word=word, more='answered = { column = "word", map = { up = true } }')
    assert (word in str(caught.value)) == is_shown


def test_unmapped_state_is_shown_with_the_expected_values():
    """A state is nobody's: whoever wrote the mapping sees at once what to add."""
    more = 'answered = { column = "word", map = { "Up  and running" = true, down = false } }'
    assert small(word="UP AND RUNNING", talk=1, more=f'{more}\ntalk = "talk"').answer_ms == 14_000
    with pytest.raises(FieldError, match='unknown value "Nicht erreicht"') as caught:
        small(word="Nicht erreicht", more=more)
    assert (caught.value.where, caught.value.expected) == ("answered (word)", "up and running, down")


ASIDE = """
codec = { column = "codec", map = { a = "PCMA" } }
source_address = "from"
caller_packets = "packets"
q850_cause = "cause"
released_by = { column = "by", map = { A = "caller" } }
[[quality]]
mos = "mos"
mos_min = "low"
r = "r"
jitter = "jitter"
loss = "loss"
packets_lost = "lost"
"""


@pytest.mark.parametrize(
    ("row", "name"),
    [
        ({"codec": "z"}, "codec (codec)"),
        ({"codec": ["z"]}, "codec (codec)"),
        ({"from": "sbc-1"}, "source_address (from)"),
        ({"packets": "many"}, "caller_packets (packets)"),
        ({"packets": "3.000"}, "caller_packets (packets)"),
        ({"by": "operator"}, "released_by (by)"),
        ({"cause": 393216}, "q850_cause (cause)"),
        ({"mos": "0.9"}, "mos (mos)"),
        ({"mos": 127}, "mos (mos)"),
        ({"low": {}}, "mos_min (low)"),
        ({"r": 173}, "r (r)"),
        ({"jitter": "-3"}, "jitter (jitter)"),
        ({"loss": "250%"}, "loss (loss)"),
        ({"lost": "few"}, "packets_lost (lost)"),
    ],
)
def test_invalid_optional_value_is_left_out_with_a_note(row, name):
    """It is left out, and a note names it, without what stood there."""
    call = small(**{"mos": 4, **row}, more=ASIDE)
    assert [note.partition(" left out: expected ")[0] for note in call.notes] == [name]
    assert len(call.qualities) == (not name.startswith("mos (") or row["mos"] == 4)


@pytest.mark.parametrize("none", [0, "0.0", "-", "n/a", 4294967295, "NULL", r"\N", None])
def test_placeholder_values_yield_no_quality_and_no_note(none):
    """Nothing was measured, and there is nothing to tell."""
    call = small(mos=none, packets=none, codec=None, more=ASIDE)
    assert (call.qualities, call.notes) == ((), ())
    assert call.caller_packets in (None, 0)


def test_address_and_codec_are_normalised():
    more = ASIDE.replace(', map = { a = "PCMA" }', "")
    call = small(**{"from": "[2001:db8::1]:5060"}, codec="G.722", mos="4,6", more=more)
    assert (call.source_address, call.codec, call.notes) == ("2001:db8::1", "G722", ())
    assert (call.qualities[0].band, call.qualities[0].average.mos_milli) == (AudioBand.WIDEBAND, 4600)


def test_answered_column_decides_whether_a_call_was_answered():
    """Without a time of answer ``talk`` gives it, one of no length is at the end; not knowing is an error."""
    more = 'talk = "talk"\nanswered = { column = "state", map = { up = true, no = false } }'
    assert small(state="up", talk=3, more=more).answer_ms == 12_000
    assert small(state="no", talk=3, more=more).answer_ms == 0
    assert small(state="up", talk=0, more=more).answer_ms == 15_000
    with pytest.raises(FieldError, match="an answered call"):
        small(state="up", more=more)


def test_refused_call_is_unanswered_despite_a_talk_time():
    """Some platforms leave there what the call before had: a final response of 300 and more answers nothing."""
    more = 'sip_code = "code"\ntalk = "talk"'
    assert small(code="486 Busy Here", talk=4, more=more).answer_ms == 0
    assert small(code="200", talk=4, more=more).answer_ms == 11_000


def test_call_with_code_200_and_no_talk_time_is_answered():
    """A final response of 200 is an answer, though nobody talked."""
    assert small(code="SIP/2.0 200 OK", talk=0, more='sip_code = "code"\ntalk = "talk"').answer_ms == 15_000


MISSED = """talk = "talk"
answer = { column = "up", time = "epoch" }
answered = { column = "state", map = { up = true, no-answer = false } }
"""


@pytest.mark.parametrize(
    ("row", "end_ms", "notes"),
    [
        ({"up": "N/A", "talk": "-"}, 15_000, []),
        ({"up": "never", "talk": "none at all"}, 15_000, ["answer (up)", "talk (talk)"]),
        ({"secs": ""}, 10_000, []),
        ({"secs": "-1"}, 10_000, ["duration (secs)"]),
    ],
)
def test_missed_call_tolerates_invalid_answer_talk_and_duration_values(row, end_ms, notes):
    """None of it is billed; without its length it is over as it begins."""
    call = small(**{"state": "No Answer", "up": None, "talk": None, **row}, more=MISSED)
    assert (call.setup_ms, call.answer_ms, call.end_ms) == (10_000, 0, end_ms)
    told = [note.partition(" left out: ")[0] for note in call.notes]
    assert told == [*notes, *[RINGING_UNKNOWN] * (end_ms == 10_000)]


@pytest.mark.parametrize(
    ("state", "answer_ms"), [("ANSWERED", 12_000), ("NO ANSWER", 0), ("no-answer", 0), ("Busy", 0)]
)
def test_common_states_are_understood_without_a_map(state, answer_ms):
    assert small(state=state, talk=3, more='talk = "talk"\nanswered = "state"').answer_ms == answer_ms


def test_an_answered_call_needs_its_length():
    with pytest.raises(FieldError, match="two of setup, end and duration"):
        small(state="up", up=12, secs=None, talk=None, more=MISSED)


def test_talk_in_seconds_beside_times_in_minutes():
    form = "%Y-%m-%d %H:%M:%S"
    more = f'answer = {{ column = "up", time = "{form}" }}\nend = {{ column = "down", time = "{form}" }}\ntalk = "talk"'
    call = small(secs=None, up="2026-11-24 10:00", down="2026-11-24 10:02", talk=85, start="1795514400", more=more)
    assert call.end_ms - call.answer_ms == 85_000


def test_talk_time_rounded_up_by_one_second_is_tolerated():
    """Of 5.9 s with 5.2 s of talk: one length is cut off, the other rounded up; whole minutes are what is billed."""
    assert small(talk=6, more='talk = "talk"').answer_ms == 10_000
    with pytest.raises(FieldError, match="talk time exceeds the call's duration"):
        small(talk=60, more='talk = "talk"')


def test_sip_response_in_words_wants_a_map():
    with pytest.raises(FieldError, match="or a map from words to codes"):
        small(code="Busy", more='sip_code = "code"')


@pytest.mark.parametrize("loss", ["1.5%", "1,5 %", "1.5"])
def test_percentage_may_have_a_percent_sign_or_decimal_comma(loss):
    assert small(mos=4, loss=loss, more=ASIDE).qualities[0].average.loss_ppm == 15_000


@pytest.mark.parametrize(
    ("row", "times"),
    [
        ({"ring": 3, "talk": 4}, (10, 13, 17)),
        ({"ring": 3, "secs": 7}, (10, 13, 17)),
        ({"ring": 3, "secs": 3}, (10, 0, 13)),
        ({"ring": 3, "state": "no"}, (10, 0, 13)),
        ({"ring": 3, "end": 17, "state": "yes"}, (10, 13, 17)),
        ({"ring": 3, "start": None, "pick": 13, "talk": 4}, (10, 13, 17)),
    ],
)
def test_ringing_time_is_used_to_derive_the_missing_times(row, times):
    """From setup to the answer, or to the end of a call that nobody answered."""
    more = """
    talk = "talk"
    ringing = "ring"
    answered = { column = "state" }
    answer = { column = "pick", time = "epoch" }
    end = { column = "end", time = "epoch" }
    """
    call = small(**{"secs": None, "state": None, **row}, more=more)
    assert (call.setup_ms, call.answer_ms, call.end_ms) == tuple(second * 1000 for second in times)


def test_missing_json_state_is_refused_unless_optional():
    """Without the member a busy call would count as answered; null says that nobody knows."""
    more = 'answered = "state"'
    with pytest.raises(FieldError, match="missing JSON field"):
        small(more=more)
    assert small(state=None, more=more).answer_ms == 0
    assert small(more='answered = { column = "state", optional = true }').answer_ms == 0


PARTIES = """caller = "fromNumber"
callee = "to_number"
sip_code = "code"
answer = { column = "answered_at", time = "epoch" }"""


def test_json_names_match_regardless_of_case_and_separators():
    """A program that was written anew has ``answeredAt``: the call would count as missed."""
    call = small(**{"from-number": "1", "TO_NUMBER": "2"}, code=200, answeredAt=12, more=PARTIES)
    assert (call.caller, call.callee, call.answer_ms, call.notes) == ("1", "2", 12_000, ())


def test_missing_json_field_is_refused_only_if_essential():
    """What is null or empty may be left out, but an answered call has its answer, and a call has somebody in it."""
    call = small(to_number="2", code=486, more=PARTIES)
    assert (call.caller, call.notes) == ("", ("caller (fromNumber) left out: missing JSON field",))
    for row, where in (
        ({"to_number": "2", "code": 200}, "answer (answered_at)"),
        ({"code": 486}, "caller (fromNumber) and callee (to_number)"),
    ):
        with pytest.raises(FieldError, match="missing JSON field") as caught:
            small(**row, more=PARTIES)
        assert caught.value.where == where


def dated(form: str) -> MappedAdapter:
    return mapped(f'''[call]
    call_id = "id"
    setup = {{ column = "start", time = "{form}" }}
    duration = "secs"''')


def test_order_of_day_and_month_by_the_whole_column():
    """A spreadsheet in America saved the table anew: the 24th tells which month the 5th is of."""
    body = b"id,start,secs\na,11/5/2026 11:00,1\nb,11/24/2026 11:00,1\n"
    found = calls(dated("%Y-%m-%d %H:%M:%S"), body)
    assert [call.setup_ms for call in found] == [1793876400000, 1795518000000]
    assert [date_order_of(json.loads(row)[1]) for row in split_documents(dated("%Y-%m-%d"), body)[0]] == ["mdy", "mdy"]
    first, second = split_documents(dated("%Y-%m-%d %H:%M:%S"), body.replace(b"24", b"6"))[0]
    assert {outcome(dated("%Y-%m-%d %H:%M:%S"), row) for row in (first, second)} == {"FieldError"}


@pytest.mark.parametrize("top", ["", "decimal_comma = true\n"])
@pytest.mark.parametrize("cell", ["1.265", "1,265"])
def test_thousands_by_the_whole_column(top, cell):
    """Beside whole numbers it is a call of twenty minutes; beside decimals it is what the mapping says, or refused."""
    adapter = mapped(f'delimiter = ";"\n{top}{SMALL}')
    body = f"id;start;secs\na;10;65\nb;10;{cell}\n".encode()
    assert [call.end_ms - call.setup_ms for call in calls(adapter, body)] == [65_000, 1_265_000]
    second = split_documents(adapter, body.replace(b"65\nb", b"6.5\nb"))[0][1]
    is_decimal = cell[1] == ("," if top else ".")
    assert outcome(adapter, second) == ("SourceCall" if is_decimal else "FieldError")


LONG_CALLS = f"""delimiter = ";"
{SMALL}
talk = "talk"
caller_packets = "sent"
[[quality]]
mos = "mos"
"""


@pytest.mark.parametrize(
    ("rows", "talk_ms", "sent"),
    [
        ("a;10;1.265;1.201;3.100;4,2\nb;10;20;0;;", 1_201_000, 3100),
        ("a;10;1,265;1,201;3,100;4.2\nb;10;20;0;;", 1_201_000, 3100),
        ("a;10;1.265;1.200;;\nb;10;2.004;0;;", 1_200_000, None),
        ("a;10;5.265;1.201;;\nb;10;2.004;0.000;;", 1_201, None),
        ("a;10;5.26;1.201;;4.2\nb;10;2.004;0;;", 1_201, None),
    ],
)
def test_thousands_by_the_other_columns(rows, talk_ms, sent):
    """All long calls have their thousands apart: the marks of other numbers tell, or a 0 without decimals."""
    first, _ = calls(mapped(LONG_CALLS), f"id;start;secs;talk;sent;mos\n{rows}\n".encode())
    assert (first.end_ms - first.answer_ms, first.caller_packets) == (talk_ms, sent)


@pytest.mark.parametrize("time", ["10.35.14", "10:35:14"])
def test_time_with_dots_is_not_mistaken_for_a_date(time):
    """Danes have one: it would tell that the month stands first."""
    columns = '{ column = ["day", "time"], join = " ", time = "%d/%m/%Y %H:%M:%S" }'
    adapter = mapped(SMALL.replace('{ column = "start", time = "epoch" }', columns))
    (call,) = calls(adapter, f"id;day;time;secs\na;05-11-2026;{time};5\nb;13-11-2026;{time};5\n".encode())[:1]
    assert call.setup_ms == 1_793_874_914_000


def test_identifier_resolves_the_order_of_day_and_month():
    """The mapping has the other order, with the same mark."""
    adapter = mapped(SMALL.replace('time = "epoch"', 'time = "%d/%m/%Y %H:%M:%S", epoch_in = "id"'))
    (call,) = calls(adapter, b"id,start,secs\n1793872805.26,11/05/2026 10:00:05,5\n")
    assert (call.setup_ms, call.notes) == (1_793_872_805_000, ())


def test_durations_in_fractions_of_a_day_are_inferred_from_the_column():
    """Of 39 minutes and 36 seconds no more than four digits are left; alone they may as well be of a second."""
    body = b"id,start,secs\na,10,0.0275\nb,10,0.0013541666666666667\nc,10,0\n"
    assert [call.end_ms - call.setup_ms for call in calls(mapped(SMALL), body)] == [2_376_000, 117_000, 0]
    assert calls(mapped(SMALL), b"id,start,secs\na,10,0.0275\nb,10,12.5\n")[0].end_ms == 10_027


def test_file_is_refused_if_the_mapping_swaps_day_and_month():
    """No row is taken: those of the first twelve days would be of another month, and nobody would know."""
    body = b"id,start,secs\na,11/05/2026 11:00:00,1\nb,11/24/2026 11:00:00,1\n"
    with pytest.raises(EncodingError, match="day and month are swapped") as caught:
        split_documents(dated("%d/%m/%Y %H:%M:%S"), body)
    assert (caught.value.where, caught.value.expected) == ("setup (start)", "d/m/y")
    assert len(calls(dated("%m/%d/%Y %H:%M:%S"), body)) == 2


def test_mapping_saved_as_utf_16(tmp_path):
    (tmp_path / "pbx.toml").write_bytes(SMALL.replace("\n", "\r\n").encode("utf-16"))
    assert read_mapping("pbx", str(tmp_path / "pbx.toml"), None).sources["call_id"].columns == ("id",)


def test_rows_that_match_a_skip_rule_are_skipped():
    """By a word, by one of several, by all but some."""
    mapping = mapped(f"""{SMALL}
    [skip]
    app = ["Queue", "VoiceMail"]
    kind = {{ except = ["call"], optional = true }}
    who = ""
    """).mapping
    row = {"app": "Dial", "kind": "CALL", "who": "Anna"}
    changes = ({}, {"app": "voicemail"}, {"kind": "event"}, {"who": " "})
    assert [is_skipped(mapping, row | change) for change in changes] == [False, True, True, True]


def test_time_zone_that_the_identifier_tells():
    adapter = mapped(
        'timezone = "Europe/Vienna"\n[call]\ncall_id = "id"\nduration = "secs"\n'
        'setup = { column = "start", time = "%Y-%m-%d %H:%M:%S", epoch_in = "id" }'
    )
    body = "id,start,secs\n1795514400.1,2026-11-24 11:00:00,5\n1795514400.2,2026-11-24 10:00:00,5\n"
    right, wrong = calls(adapter, body.encode())
    assert (right.setup_ms, right.notes) == (1795514400000, ())
    assert (wrong.setup_ms, wrong.notes) == (1795514400000, (f"{OTHER_ZONE}UTC",))


@pytest.mark.parametrize(
    "text",
    [
        "2026-11-24 11:00:00",
        "24.11.2026 11:00",
        "11/24/2026 11:00 AM",
        "46350.4583333333",
        "2026-11-24T10:00:00Z",
        "1795514400",
        "1795514400000",
    ],
)
@pytest.mark.parametrize("form", ["%d.%m.%Y %H:%M:%S", "iso", "epoch", "epoch-ms"])
def test_unambiguous_time_is_read_whatever_the_configured_format(form, text):
    """One form in the mapping does not cost the file where another can be read in one way only."""
    adapter = mapped(
        'timezone = "Europe/Vienna"\n[call]\ncall_id = "id"\nduration = "secs"\n'
        f'setup = {{ column = "start", time = "{form}" }}'
    )
    (call,) = calls(adapter, f"id,start,secs\na,{text},5\n".encode())
    assert (call.setup_ms, call.end_ms) == (1795514400000, 1795514405000)


def test_json_rows_may_be_an_array_an_object_or_one_per_line():
    """An array, one object, an object a line; the row stays as it came."""
    adapter = mapped(f'format = "json"\n{SMALL}')
    rows = [b'{"id": "a", "start": 1.50, "secs": 2}', b'{"id":"b","start":3,"secs":4}']
    documents = [b'["pbx",' + row + b"]" for row in rows]
    assert split_documents(adapter, b"[" + b",".join(rows) + b"]") == (documents, True)
    assert split_documents(adapter, rows[0])[0] == documents[:1]
    assert split_documents(adapter, b"\r\n".join(rows) + b"\r\n\r\n") == (documents, True)
    assert adapter.parse(documents[0]).raw == rows[0].decode()


@pytest.mark.parametrize("body", [b"", b"x", b"[]", b"\xff"])
def test_body_without_json_rows_is_refused(body):
    with pytest.raises(EncodingError):
        split_documents(mapped(f'format = "json"\n{SMALL}'), body)


def test_csv_tolerates_bom_crlf_quoted_line_breaks_and_latin_1():
    """Order mark, Windows' line ends, a line break in quotes, an odd byte, an empty line, a duplicate."""
    adapter = mapped(f'{SMALL}caller = "who"')
    body = b'\xef\xbb\xbfid,start,secs,who\r\na,1,2,"M\xfcller\r\nWien"\r\n\r\na,1,2,"M\xc3\xbcller"\r\n'
    first, second = calls(adapter, body)
    assert (first.caller, second.caller) == ("Müller\r\nWien", "Müller")
    assert (first.call_id, first.from_tag) == (second.call_id, second.from_tag)


def test_configured_encoding_is_applied():
    body = b"id,start,secs,who\na,1,2,\x80\n"
    assert calls(mapped(f'encoding = "cp1252"\n{SMALL}caller = "who"'), body)[0].caller == "€"
    assert calls(mapped(f'encoding = "latin-1"\n{SMALL}caller = "who"'), body)[0].caller == "\x80"


@pytest.mark.parametrize(("encoding", "name"), [("cp1250", "Číslo"), ("cp1251", "Номер"), ("gb18030", "号码")])
def test_non_ascii_column_names_are_read_in_the_configured_encoding(encoding, name):
    """As a spreadsheet there saves them."""
    body = f"id,start,secs,{name}\nc-1,2026-11-24T10:00:00Z,5,+442079460101\n".encode(encoding)
    (call,) = calls(mapped(f'encoding = "{encoding}"\n{SMALL}caller = "{name}"'), body)
    assert (call.call_id, call.caller) == ("c-1", "+442079460101")


def test_row_of_the_wrong_length_is_refused_unless_ragged_or_numbered():
    """With names, such a row is refused alone; numbered columns and ``ragged`` take what there is."""
    body = b"id,start,secs\na,1\nb,1,2\nc,1,2,3\n"
    documents = split_documents(mapped(SMALL), body)[0]
    assert [outcome(mapped(SMALL), document) for document in documents] == ["FieldError", "SourceCall", "FieldError"]
    assert [c.call_id for c in calls(mapped(f"ragged = true\n{SMALL}"), body.replace(b"a,1\n", b""))] == ["b", "c"]
    numbered = 'header = false\n[call]\ncall_id = 1\nsetup = { column = 2, time = "epoch" }\nduration = 3'
    assert [c.call_id for c in calls(mapped(numbered), b"b,1,2\nc,1,2,3\n")] == ["b", "c"]


@pytest.mark.parametrize("body", [b"", b"id\n", b"a,b\n1,2\n", b"id,ID\n1,2\n", b"*,id\n1,2\n"])
def test_file_that_does_not_match_the_mapping_is_refused(body):
    with pytest.raises(EncodingError):
        split_documents(mapped(SMALL), body)


@pytest.mark.parametrize(
    ("text", "where"),
    [
        ("x", "pbx.toml"),
        ("[call]\n", "pbx.toml: call.call_id"),
        ('[call]\ncall_id = "i"', "pbx.toml: call"),
        (f"{SMALL}other = 1", "pbx.toml: call.other"),
        ("when = 1", "pbx.toml: when"),
        (f"{SMALL}codec = {{ column = 'a', constant = 'b' }}", "pbx.toml: call.codec"),
        (f"{SMALL}codec = {{ columns = 'a' }}", "pbx.toml: call.codec.columns"),
        (f"{SMALL}codec = 1.5", "pbx.toml: call.codec"),
        (f"{SMALL}sip_code = {{ constant = 700 }}", "pbx.toml: call.sip_code"),
        (f"{SMALL}sip_code = 200", "pbx.toml: call.sip_code"),
        (f"{SMALL}leg = {{ column = 'a', map = {{ x = 'up' }} }}", "pbx.toml: call.leg"),
        (f"{SMALL}answered = {{ constant = 'yes' }}", "pbx.toml: call.answered"),
        (f"{SMALL}end = 'end'", "pbx.toml: call.end"),
        (f"{SMALL}end = {{ column = 'e', time = 'utc' }}", "pbx.toml: call.end.time"),
        (f"{SMALL}end = {{ column = 'e', time = 'iso', timezone = 'Wien' }}", "pbx.toml: call.end.timezone"),
        (f"{SMALL}talk = {{ column = 't', unit = 'h' }}", "pbx.toml: call.talk.unit"),
        (f"{SMALL}talk = {{ column = 't', sum = true }}", "pbx.toml: call.talk.sum"),
        (f"timezone = '../x'\n{SMALL}", "pbx.toml: timezone"),
        (f"delimiter = ';;'\n{SMALL}", "pbx.toml: delimiter"),
        (f"columns = ['a']\n{SMALL}", "pbx.toml: call_id (id)"),
        (f"columns = ['a', 'A']\n{SMALL}", "pbx.toml: columns"),
        (f"{SMALL}[unanswered]\ncaller = 'a'", "pbx.toml: unanswered.caller"),
        (f"{SMALL}[quality]\nmos = 'a'", "pbx.toml: quality"),
        (f"{SMALL}[[quality]]\nrtt = 'a'", "pbx.toml: quality.1.mos"),
        (f"{SMALL}[[quality]]\nmos = {{ column = 'a', scale = 0 }}", "pbx.toml: quality.1.mos.scale"),
        (f"{SMALL}[[quality]]\nmos = 'a'\nmethod = 'pesq'", "pbx.toml: quality.1.method"),
        (f"{SMALL}[[quality]]\nmos = 'a'\n[[quality]]\nmos = 'b'", "pbx.toml: quality"),
        ("setup = 1\ntime_step_ms = 0", "pbx.toml: setup"),
        (f"time_step_ms = 0\n{SMALL}", "pbx.toml: time_step_ms"),
    ],
)
def test_mistakes_in_a_mapping_are_named(text, where):
    with pytest.raises(ConfigError) as caught:
        mapped(text)
    assert caught.value.where == where


def test_each_mapping_is_an_adapter_and_one_reads_them_all(tmp_path):
    (tmp_path / "our.toml").write_text(f'format = "json"\n{SMALL}')
    options = {
        "mapped": {
            "our-pbx": {"file": str(tmp_path / "our.toml")},
            "ast": {"preset": "asterisk", "timezone": "Europe/Vienna"},
        }
    }
    adapters = Adapters(options)
    assert {adapters.by_name[name].kind for name in ("our-pbx", "ast", "mapped")} == {DocumentKind.MAPPED}
    document = split_documents(adapters.by_name["our-pbx"], b'{"id":"a","start":1,"secs":2}')[0][0]
    adapters.by_kind[DocumentKind.MAPPED].validate_or_parse(document)
    assert adapters.by_kind[DocumentKind.MAPPED].parse(document) == adapters.by_name["our-pbx"].parse(document)
    for again in (document, b"[" + document + b"]"):
        assert split_documents(adapters.by_name["mapped"], again)[0] == [document]
    with pytest.raises(FieldError) as caught:
        adapters.by_kind[DocumentKind.MAPPED].validate_or_parse(b'["other",{}]')
    assert (caught.value.where, caught.value.expected) == ("mapping", "ast, our-pbx")


@pytest.mark.parametrize(
    ("options", "where"),
    [
        ({"a": 1}, "sources.mapped.a"),
        ({"a": {}}, "sources.mapped.a"),
        ({"a": {"file": "x", "preset": "3cx"}}, "sources.mapped.a"),
        ({"a": {"fil": "x"}}, "sources.mapped.a.fil"),
        ({"a": {"preset": "4cx"}}, "4cx"),
        ({"a": {"file": "/no/such"}}, "/no/such"),
        ({"A b": {"preset": "3cx"}}, "preset 3cx"),
    ],
)
def test_invalid_option_is_refused_by_name(options, where):
    with pytest.raises(ConfigError) as caught:
        make_mapped(options)
    assert caught.value.where == where


def test_oversized_document_is_refused():
    with pytest.raises(FieldError, match="too long"):
        small(x="x" * 65_536)


PRESETS = [(preset("asterisk"), ASTERISK_FILE), (preset("3cx"), THREE_CX_FILE), (preset("cucm"), CUCM_FILE)]
ROWS = [split_documents(adapter, body)[0] for adapter, body in PRESETS]
JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=8,
)


def outcome(adapter, document: bytes) -> str:
    """Return how parsing ended; anything but a LedgerError gets out."""
    try:
        return type(adapter.parse(document)).__name__
    except LedgerError as error:
        return type(error).__name__


def test_invalid_json_line_does_not_affect_other_lines():
    """Cut off by a crash: the good ones before and after it stay, also two in one line."""
    adapter = mapped(f'format = "json"\n{SMALL}')
    good = json.dumps({"id": "c", "start": "10", "secs": "5"}).encode()
    body = b"\n".join([good, good[:9], good + b"," + good, b"\xff", good])
    found = outcomes(adapter, body)
    assert found == ["SourceCall", "EncodingError", "SourceCall", "SourceCall", "EncodingError", "SourceCall"]


@given(st.sampled_from(PRESETS), st.binary(max_size=60), st.integers(0, 5000))
def test_corrupted_files_never_crash(of, noise, place):
    """Whatever is written into a file, each row is parsed or refused, or the file is."""
    adapter, body = of
    place %= len(body)
    try:
        rows = split_documents(adapter, body[:place] + noise + body[place + len(noise) :])[0]
    except EncodingError:
        rows = [noise]
    assert {outcome(adapter, row) for row in rows} <= {"SourceCall", "FieldError", "EncodingError"}


@pytest.mark.slow
@given(st.sampled_from([0, 1, 2]), st.data())
def test_damaged_rows_never_crash(index, data):
    row = json.loads(data.draw(st.sampled_from(ROWS[index])))[1]
    changes = data.draw(st.dictionaries(st.sampled_from(sorted(row)), JSON, max_size=5))
    document = json.dumps(["pbx", {**row, **changes}]).encode("utf-8", "surrogatepass")
    assert outcome(PRESETS[index][0], document) in {"SourceCall", "FieldError", "EncodingError"}


@given(st.binary(max_size=100))
def test_arbitrary_bytes_never_crash(document):
    assert outcome(PRESETS[0][0], document) == "EncodingError"
    assert outcome(MappingAdapters(), document) == "EncodingError"


@given(JSON)
def test_arbitrary_rows_are_refused(row):
    document = json.dumps(["pbx", row]).encode("utf-8", "surrogatepass")
    assert outcome(PRESETS[1][0], document) in {"FieldError", "EncodingError"}


@pytest.mark.parametrize("word", ["-", "N/A", "nan", "None", "null", "unknown", "?", "<unknown>", "0000-0000-0000"])
def test_placeholder_call_id_is_refused_without_another_identifier(word):
    """All calls of a file would count as one. What else tells them apart will do, and 0 may be the first of a list."""
    with pytest.raises(FieldError, match="missing") as caught:
        small(id=word)
    assert caught.value.where == "call_id (id)"
    assert small(id=word, channel="7", more='from_tag = "channel"').call_id == word
    assert small(id="0").call_id == "0"


@pytest.mark.parametrize("secs", ["-1", "-1.0"])
def test_talk_of_minus_one_is_none(secs):
    """So carriers say that nobody answered; a call that lasted so long is a mistake."""
    assert small(talked=secs, more='talk = "talked"').answer_ms == 0
    with pytest.raises(FieldError):
        small(secs=secs)


def test_more_talk_than_call_is_refused_by_name():
    """What is billed, in whole minutes, is no talk."""
    with pytest.raises(FieldError, match="talk time exceeds the call's duration") as caught:
        small(talked="60", more='talk = "talked"')
    assert (caught.value.where, caught.value.expected) == ("talk (talked)", "at most 5 s")


@pytest.mark.parametrize("at", [{"$date": "2026-11-24T10:00:00Z"}, {"$date": {"$numberLong": "1795514400000"}}])
def test_mongodb_extended_json_values_are_unwrapped(at):
    call = small(start=at, secs={"$numberInt": "5"}, _id={"$oid": "5f0c"})
    assert (call.setup_ms, call.end_ms) == (1795514400000, 1795514405000)


def test_hint_suggests_the_thousands_separator_found_in_the_value():
    with pytest.raises(FieldError) as caught:
        small(secs="3,725")
    assert caught.value.hint.endswith('thousands = ","')


@pytest.mark.parametrize(
    ("reason", "code"),
    [("busy", 486), ("Failed_Cancelled", 487), ("declined", 603), ("not_found", 404), ("timeout", 480), ("Failed", 0)],
)
def test_3cx_reason_determines_the_sip_code_of_an_unanswered_call(reason, code):
    row = THREE_CX_FILE.splitlines()[0].split(b",")
    row[2], row[4], row[6] = b"", b"", reason.encode()
    (call,) = calls(preset("3cx"), b",".join(row))
    assert (call.answer_ms, call.sip_code) == (0, code)
