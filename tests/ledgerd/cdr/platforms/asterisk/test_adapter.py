"""The Asterisk adapters, with rows and objects in its modules' formats and with malformed ones."""

import csv
import io
import json
from datetime import UTC

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.cdr import AudioBand, MosKind, Observer, QualityMethod, ReleasedBy
from ledger.errors import ConfigError, EncodingError, FieldError
from ledgerd.cdr.platforms.asterisk.adapter import (
    COLUMNS,
    NEW_COLUMNS,
    asterisk_column_names,
    make_asterisk,
    make_asterisk_json,
)
from ledgerd.cdr.platforms.base import DOCUMENTS_PER_BODY_MAX
from ledgerd.cdr.platforms.local_times import choose_times, parse_time, possible_times
from ledgerd.cdr.platforms.parsed_calls import SourceCall, SourceQualityReading
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cdr.platforms.table_format import ASTERISK
from tests.ledgerd.cdr.documents import split_documents, split_rows
from tests.ledgerd.cdr.platforms.asterisk.kit import CSV, CUSTOM_COLUMNS, FIXTURES, LINES, MASTER, calls
from tests.ledgerd.cdr.platforms.fuzzing import ALMOST, ENDINGS, JSON_VALUES, damaged, outcome, outcomes

CUSTOM = (FIXTURES / "cdr_custom.csv").read_bytes()
CUSTOM_CSV = make_asterisk({"columns": CUSTOM_COLUMNS})
JSON = make_asterisk_json({})
VIENNA = {"timezone": "Europe/Vienna"}
EVERY_COLUMN = (*COLUMNS, "uniqueid", "userfield", *NEW_COLUMNS)


def row(adapter=CSV, columns: int = 21, **changes: str) -> SourceCall:
    """Return the call of the first row of Master.csv, cut to so many columns and with some changed."""
    return adapter.parse(row_bytes(columns, **changes))


def row_bytes(columns: int = 21, **changes: str) -> bytes:
    (values,) = csv.reader(io.StringIO(split_rows(ASTERISK, MASTER)[0].decode(), newline=""))
    merged = {**dict(zip(EVERY_COLUMN, values, strict=True)), **changes}
    text = io.StringIO(newline="")
    csv.writer(text, lineterminator="").writerow(list(merged.values())[:columns])
    return text.getvalue().encode()


def test_master_csv_columns_map_to_call_fields():
    """Every column of an answered call lands where it belongs."""
    call = calls(MASTER)[0]
    assert (call.call_id, call.invite_cseq) == ("pbx1-1795264200.26", 41)
    assert call.from_tag == "PJSIP/carrier-a-0000001a>PJSIP/carrier-b-0000001b@2026-11-21 12:30:00"
    assert (call.caller, call.callee) == ("+442071838750", "+4930901820")
    assert (call.setup_ms, call.answer_ms, call.end_ms) == (1795264200000, 1795264206000, 1795264271000)
    assert (call.sip_code, call.q850_cause, call.released_by) == (200, 16, ReleasedBy.UNKNOWN)
    assert (call.platform, call.time_step_ms, call.leg, call.qualities) == ("asterisk", 1000, None, ())
    assert list(json.loads(call.raw).values()) == next(csv.reader([MASTER.splitlines()[0].decode()]))


def test_rows_with_one_unique_id_become_separate_records():
    """Nobody answers and voicemail takes over: one unique id, two rows, two records."""
    rang, voicemail = calls(MASTER)[1:3]
    assert rang.call_id == voicemail.call_id
    assert (rang.from_tag, rang.invite_cseq) != (voicemail.from_tag, voicemail.invite_cseq)
    assert (rang.answer_ms, voicemail.answer_ms) == (0, voicemail.setup_ms)


@pytest.mark.parametrize(
    ("disposition", "code", "cause", "released_by"),
    [
        ("NO ANSWER", 480, 19, ReleasedBy.UNKNOWN),
        ("BUSY", 486, 17, ReleasedBy.CALLEE),
        ("FAILED", 0, 0, ReleasedBy.UNKNOWN),
        ("CONGESTION", 503, 34, ReleasedBy.NETWORK),
        ("CANCEL", 487, 0, ReleasedBy.CALLER),
    ],
)
def test_disposition_determines_sip_code_cause_and_releasing_party(disposition, code, cause, released_by):
    call = row(disposition=disposition, answer="", billsec="0")
    assert (call.sip_code, call.q850_cause, call.released_by) == (code, cause, released_by)
    assert (call.answer_ms, call.notes) == (0, ())


def test_multiline_row_that_spans_midnight_is_parsed():
    """A quoted value may have line ends and commas; the last call begins before midnight and ends after."""
    call = calls(MASTER)[5]
    assert "first line\nsecond line" in json.loads(call.raw).values()
    assert (call.setup_ms, call.answer_ms, call.end_ms) == (1795305598000, 1795305601000, 1795305609000)
    assert call.end_ms - call.setup_ms == 11_000


def test_crlf_bom_and_empty_lines_are_ignored():
    """CRLF, a byte order mark and empty lines change nothing."""
    rows = split_rows(ASTERISK, MASTER)
    assert len(rows) == 6
    assert split_rows(ASTERISK, b"\xef\xbb\xbf\r\n" + MASTER.replace(b"\n", b"\r\n") + b"\r\n\r\n") == rows


def test_lost_quote_costs_its_own_row_only():
    """A row whose quotes never come out even is one bad row; the rows after it are as good as before."""
    broken = MASTER.replace(b'"carrier-a"', b'"carrier-a', 1)
    assert outcomes(CSV, broken * 20) == ["EncodingError", *["SourceCall"] * 5] * 20
    alone = outcomes(CSV, b'"cut off\n' + split_rows(ASTERISK, MASTER)[0])
    assert alone == ["EncodingError", "SourceCall"]


@pytest.mark.parametrize(
    ("columns", "optional"),
    [
        (16, ()),
        (18, ("uniqueid", "userfield")),
        (21, ("uniqueid", "userfield", *NEW_COLUMNS)),
    ],
)
def test_column_names_are_inferred_from_the_column_count(columns, optional):
    assert asterisk_column_names(["x"] * columns) == (*COLUMNS, *optional)


@pytest.mark.parametrize(
    ("value", "name"),
    [("1795264200.26", "uniqueid"), ("pbx-1-1795264200.26", "uniqueid"), ("gold", "userfield"), ("", "userfield")],
)
def test_single_optional_column_is_identified_by_its_value(value, name):
    """With one of the two switched on, the value tells which it is."""
    assert asterisk_column_names([*COLUMNS, value]) == (*COLUMNS, name)
    assert asterisk_column_names([*COLUMNS, value, "", "x", "7"]) == (*COLUMNS, name, *NEW_COLUMNS)


@pytest.mark.parametrize("columns", [16, 18, 21])
@pytest.mark.parametrize("commas", [b",", b",,,"])
def test_commas_at_the_end_of_a_row_change_nothing(columns, commas):
    """The identity was read from the column beside it."""
    bare, ended = CSV.parse(row_bytes(columns)), CSV.parse(row_bytes(columns) + commas)
    assert (ended.call_id, ended.from_tag, ended.invite_cseq) == (bare.call_id, bare.from_tag, bare.invite_cseq)


@pytest.mark.parametrize("columns", [1, 15, 22])
def test_row_with_an_invalid_column_count_is_refused(columns):
    with pytest.raises(FieldError, match="16 to 21 columns"):
        asterisk_column_names(["x"] * columns)


@pytest.mark.parametrize(("clid", "caller"), [('"Desk" <+442071838750>', "+442071838750"), ('"" <>', ""), ("Desk", "")])
def test_caller_falls_back_to_the_caller_id(clid, caller):
    assert row(src="", clid=clid).caller == caller


def test_row_without_an_id_is_identified_by_channel_and_start():
    """Channel and start identify it: Asterisk gives no two channels one name in a second."""
    call = row(columns=16)
    assert call.call_id == "PJSIP/carrier-a-0000001a@2026-11-21 12:30:00"


def test_custom_columns_provide_sip_identity_and_quality():
    """The SIP identity, the cause, the codec and both directions' scores, from a row of cdr_custom."""
    (call,) = calls(CUSTOM, CUSTOM_CSV)
    assert (call.call_id, call.from_tag, call.to_tag) == ("a84b4c76e66710@192.0.2.17", "1928301774", "as4f2b6c11")
    assert (call.codec, call.q850_cause, call.caller_packets, call.callee_packets) == ("PCMA", 16, 3219, 3270)
    caller, callee = call.qualities
    assert (caller.observer, caller.method, caller.kind) == (Observer.CALLER, QualityMethod.MEASURED, MosKind.CQ)
    # What the far end reports of the 3270 packets sent to it: 12 lost, jitter 4.125 ms, and so no usable score.
    assert caller.average == SourceQualityReading(0, 81_250, 4125, 3670, None)
    assert (caller.lowest, caller.highest) == (None, None)
    # What Asterisk received from the caller: 31 lost of 3250, jitter 2.25 ms.
    assert callee.observer == Observer.CALLEE
    assert callee.average == SourceQualityReading(4355, 81_250, 2250, 9538, None)
    assert call.notes == ()


def test_quality_is_read_from_the_user_field_when_configured():
    adapter = make_asterisk({"quality_column": "userfield"})
    call = row(adapter, userfield="ssrc=1;lp=0;rxcount=100;rxmes=80.0;txmes=0.000000")
    assert [(quality.observer, quality.average.mos_milli) for quality in call.qualities] == [(Observer.CALLER, 4000)]
    assert row(adapter, userfield="87.3").qualities[0].average.mos_milli == 4365
    assert row(adapter, userfield="gold customer").qualities == ()
    assert row(userfield="rxmes=80.0").qualities == ()


@pytest.mark.parametrize(
    ("lost", "mos_milli", "loss_ppm", "extremes"),
    [(0, 4300, 0, [3100, 4380]), (9, 0, 3000, []), (2**24 - 1, 0, 0, [])],
)
def test_far_ends_score_counts_only_without_reported_loss(lost, mos_milli, loss_ppm, extremes):
    """A loss of -1 comes from a duplicate."""
    statistics = f"rxjitter=0.002;txcount=3000;rlp={lost};rtt=0.08;avgtxmes=86;mintxmes=62;maxtxmes=87.6"
    (caller,) = row(make_asterisk({"quality_column": "userfield"}), userfield=statistics).qualities
    assert caller.average == SourceQualityReading(mos_milli, 80_000, 2_000, loss_ppm, None)
    assert [each.mos_milli for each in (caller.lowest, caller.highest) if each] == extremes


def test_statistics_without_a_mos_yield_delay_jitter_and_loss():
    statistics = "ssrc=1;lp=0;rxjitter=0.002;txcount=3000;rlp=30;txjitter=0.003;rxcount=3000;rtt=0.08"
    caller, callee = row(make_asterisk({"quality_column": "userfield"}), userfield=statistics).qualities
    assert caller.average == SourceQualityReading(0, 80_000, 2_000, 10_000, None)
    assert callee.average == SourceQualityReading(0, 80_000, 3_000, 0, None)


@pytest.mark.parametrize(
    ("statistics", "name"), [("rxmes=7.5", "rxmes"), ("rxmes=101", "rxmes"), ("rxmes=80;rxjitter=160.5", "rxjitter")]
)
def test_invalid_statistic_is_left_out_with_a_note(statistics, name):
    call = row(make_asterisk({"quality_column": "userfield"}), userfield=statistics)
    assert [note.partition(" left out: ")[0] for note in call.notes] == [name]


def test_json_of_cdr_custom_and_of_beanstalk():
    """Names in either fashion; times as seconds with decimals, or as text."""
    exact, rang = calls(LINES, JSON)
    assert (exact.setup_ms, exact.answer_ms, exact.end_ms) == (1795264200031, 1795264206487, 1795264271902)
    assert (exact.call_id, exact.invite_cseq, exact.time_step_ms) == ("1795264200.26", 41, 1)
    assert (rang.call_id, rang.caller, rang.callee) == ("1795264500.28", "1001", "1002")
    assert (rang.setup_ms, rang.answer_ms, rang.end_ms) == (1795264500000, 0, 1795264530000)
    assert (rang.sip_code, rang.platform, rang.time_step_ms) == (480, "asterisk-json", 1000)


def test_invalid_json_line_does_not_affect_other_lines():
    """A line cut off by a crash costs itself; the good ones before and after it stay."""
    first, second = LINES.splitlines()
    assert outcomes(JSON, first + b"\n" + second[:40] + b"\n\n" + second) == [
        "SourceCall",
        "EncodingError",
        "SourceCall",
    ]
    pretty = json.dumps(json.loads(first), indent=2).encode()
    assert split_documents(JSON, pretty) == ([pretty], False)
    assert split_documents(JSON, b"[" + first + b",\n" + second + b"]") == ([first, second], True)


def json_call(**changes: object) -> SourceCall:
    cdr = {**json.loads(LINES.splitlines()[1]), **changes}
    return JSON.parse(json.dumps(cdr).encode())


@pytest.mark.parametrize("answer", [None, "", 0, "0.000000", "0000-00-00 00:00:00"])
def test_every_spelling_of_a_null_answer_time_means_unanswered(answer):
    """Null in every spelling."""
    assert json_call(AnswerTime=answer).answer_ms == 0


def test_answer_from_the_talk_time():
    """A row that lacks the answer is not lost: the talk time counts back from the end, and a note says so."""
    call = json_call(Disposition="ANSWERED", Billsec=8)
    assert (call.answer_ms, call.end_ms) == (1795264522000, 1795264530000)
    assert call.notes == ("the answered call has no answer time: it was calculated from the end time and talk time",)


def test_answer_time_of_an_unanswered_call_is_dropped_with_a_note():
    call = json_call(AnswerTime="2026-11-21 12:35:10")
    assert (call.answer_ms, len(call.notes)) == (0, 1)


# On 25 October 2026 clocks in Vienna went from 3:00 back to 2:00: 2:30 is 00:30 and 01:30 UTC.
FIRST_0230_MS = 1792888200000
READ_AS = "the call ID shows that the times are not in the configured time zone: they were read as UTC"


@pytest.mark.parametrize(
    ("options", "unique", "times", "notes"),
    [
        ({}, "1795260600.26", ("12:30:00", "12:30:06", "12:31:11"), (f"{READ_AS}+01:00",)),
        (VIENNA, "1795260600.26", ("12:30:00", "12:30:06", "12:31:11"), ()),
        (VIENNA, "pbx-2-1795260600.26", ("11:30:01", "11:30:07", "11:31:12"), (READ_AS,)),
        ({}, "1795260600.26", ("17:00:00", "17:00:06", "17:01:11"), (f"{READ_AS}+05:30",)),
        ({}, "1795260570.26", ("12:30:00", "12:30:06", "12:31:11"), (f"{READ_AS}+01:00",)),
        (VIENNA, "1795260570.26", ("11:30:00", "11:30:06", "11:31:11"), (READ_AS,)),
        (VIENNA, "1795259000.26", ("11:30:00", "11:30:06", "11:31:11"), (READ_AS,)),
        (VIENNA, "1795250000.26", ("12:30:00", "12:30:06", "12:31:11"), ()),
        (VIENNA, "1695260600.26", ("12:30:00", "12:30:06", "12:31:11"), ()),
    ],
    ids=[
        "no zone set",
        "right zone",
        "UTC after all",
        "in India",
        "voicemail",
        "voicemail in UTC",
        "a queue in UTC",
        "later row of a long call",
        "no time in the id",
    ],
)
def test_unique_id_tells_the_time_zone(options, unique, times, notes):
    """A row of 11:30 UTC, by whatever clock."""
    start, answer, end = (f"2026-11-21 {time}" for time in times)
    call = row(make_asterisk(options), uniqueid=unique, start=start, answer=answer, end=end)
    assert (call.setup_ms // 60_000, call.notes) == (1795260600 // 60, notes)
    assert (call.answer_ms - call.setup_ms, call.end_ms - call.answer_ms) == (6000, 65_000)


@pytest.mark.parametrize("start", ["11/5/2026 10:00:05 AM", "05/11/2026 10:00:05", "5.11.26 10:00:05"])
def test_unique_id_resolves_the_order_of_day_and_month(start):
    """A spreadsheet of whatever country saved the file."""
    times = {"start": start, "answer": "", "end": start, "disposition": "BUSY", "duration": "0", "billsec": "0"}
    assert row(uniqueid="1793872805.26", **times).setup_ms == 1_793_872_805_000


def test_unique_id_resolves_the_repeated_dst_hour():
    day = "2026-10-25 02:30:"
    times = {"start": day + "00", "answer": day + "05", "end": day + "20", "duration": "20", "billsec": "15"}
    for unique_s in (FIRST_0230_MS // 1000, FIRST_0230_MS // 1000 + 3600):
        call = row(make_asterisk(VIENNA), uniqueid=f"{unique_s}.7", **times)
        assert (call.setup_ms, call.end_ms, call.notes) == (unique_s * 1000, unique_s * 1000 + 20_000, ())


def test_row_before_its_own_id_is_refused():
    """The zone is wrong, and two others fit: of India, or of Pakistan, where the call had waited for half an hour."""
    times = {"start": "2026-11-21 17:04:00", "answer": "2026-11-21 17:04:06", "end": "2026-11-21 17:05:11"}
    with pytest.raises(FieldError, match="configured time zone matches the file") as caught:
        row(make_asterisk({"timezone": "Asia/Tokyo"}), uniqueid="1795260600.1", **times)
    assert caught.value.where == "start"


def test_call_across_a_dst_change_in_an_unconfigured_zone_keeps_its_times():
    """02:55 to 02:05, by a clock that was set back, of a zone that is not configured."""
    unique_s = FIRST_0230_MS // 1000 + 1500
    day = "2026-10-25 02:"
    times = {"start": day + "55:00", "answer": day + "55:05", "end": day + "05:00", "duration": "600", "billsec": "595"}
    call = row(uniqueid=f"{unique_s}.7", **times)
    assert (call.setup_ms, call.end_ms) == (unique_s * 1000, unique_s * 1000 + 600_000)


@pytest.mark.parametrize("word", ["No answer", "NO_ANSWER", "noanswer", " no  answer "])
def test_disposition_in_any_spelling(word):
    assert row(disposition=word, answer="", billsec="0").sip_code == 480


def test_unknown_disposition_is_shown():
    with pytest.raises(FieldError, match='unknown disposition "Maybe"'):
        row(disposition="Maybe")


def test_invalid_optional_values_are_left_out_with_notes():
    changes = {"duration": "soon", "sequence": "x", "src_ip": "sbc", "hangupcause": "900", "codec": "G.722"}
    call = json_call(**{name: value for name, value in changes.items() if name != "duration"}, Duration="soon")
    assert (call.invite_cseq, call.source_address, call.q850_cause, call.codec) == (0, "", 19, "G722")
    assert {note.partition(" ")[0] for note in call.notes} == set(changes) - {"codec"}


def test_wideband_codec_marks_the_quality_as_wideband():
    call = json_call(Codec="g722", Quality="rxmes=92")
    assert [(quality.band, quality.average.mos_milli) for quality in call.qualities] == [(AudioBand.WIDEBAND, 4600)]


def test_spreadsheet_formats_are_read_unless_digits_were_lost():
    """Numbers, times and lengths in its spelling are those that Asterisk wrote."""
    changes = {"src": "442071838750.0", "dst": '="+4930901820"', "start": "21.11.2026 12:30", "duration": "0:01:11"}
    call = row(**changes, answer="11/21/2026 12:30:06 PM", end="46347.5216550926", billsec="65.0")
    assert (call.caller, call.callee) == ("442071838750", "+4930901820")
    assert (call.setup_ms, call.answer_ms, call.end_ms) == (1795264200000, 1795264206000, 1795264271000)
    with pytest.raises(FieldError, match="dropped digits") as caught:
        row(src="4.42E+11")
    assert caught.value.where == "src"


def test_invalid_utf8_loses_the_field_but_not_the_call():
    """A caller's name in Latin-1 costs the name, not the call."""
    spoilt = MASTER.replace("Müller".encode(), b"M\xfcller").replace(b"+4930901820", b"\xfcber")
    call = calls(spoilt)[0]
    assert (call.caller, call.callee) == ("+442071838750", "")
    assert call.notes == ("dst left out: expected UTF-8",)
    assert "M\ufffdller" in call.raw
    assert calls(LINES.replace(b"Alice", b"Al\xefce"), JSON)[0].caller == "+442071838750"


def test_times_use_the_configured_zone_or_their_own_offset():
    """12:30 in Vienna in November is 11:30 UTC."""
    assert row(make_asterisk(VIENNA), uniqueid="", linkedid="").setup_ms == 1795264200000 - 3_600_000
    assert row(start="2026-11-21T13:30:00+01:00").setup_ms == 1795264200000
    assert row(start="2026-11-21 12:30:00Z").setup_ms == 1795264200000


@pytest.mark.parametrize(
    ("start", "answer", "end", "duration", "billsec", "setup_ms", "end_ms"),
    [
        ("01:59:50", "01:59:55", "02:10:00", 610, 605, FIRST_0230_MS - 1_810_000, FIRST_0230_MS - 1_200_000),
        ("01:59:50", "01:59:55", "02:10:00", 4210, 4205, FIRST_0230_MS - 1_810_000, FIRST_0230_MS + 2_400_000),
        ("02:50:00", "02:50:05", "03:10:00", 1200, 1195, FIRST_0230_MS + 4_800_000, FIRST_0230_MS + 6_000_000),
        ("02:50:00", "02:50:05", "03:10:00", 4800, 4795, FIRST_0230_MS + 1_200_000, FIRST_0230_MS + 6_000_000),
        ("02:50:00", "02:50:05", "02:10:00", 1200, 1195, FIRST_0230_MS + 1_200_000, FIRST_0230_MS + 2_400_000),
    ],
)
def test_durations_resolve_the_repeated_dst_hour(start, answer, end, duration, billsec, setup_ms, end_ms):
    """Whether a time is the first or the second of its name follows from the durations."""
    day = "2026-10-25 "
    call = row(
        make_asterisk(VIENNA),
        start=day + start,
        answer=day + answer,
        end=day + end,
        duration=str(duration),
        billsec=str(billsec),
    )
    assert (call.setup_ms, call.end_ms, call.end_ms - call.answer_ms) == (setup_ms, end_ms, billsec * 1000)
    assert call.notes == ()


def test_ambiguous_dst_time_uses_the_first_occurrence_with_a_note():
    """A call wholly within it: the first is taken, and a note says so."""
    day = "2026-10-25 02:30:"
    call = row(make_asterisk(VIENNA), start=day + "00", answer=day + "05", end=day + "20", duration="20", billsec="15")
    assert (call.setup_ms, call.answer_ms, call.end_ms) == (
        FIRST_0230_MS,
        FIRST_0230_MS + 5000,
        FIRST_0230_MS + 20_000,
    )
    assert call.notes == ("the local time is ambiguous because summer time ended: the first occurrence was used",)


def test_time_in_the_skipped_dst_hour_is_refused():
    """2:30 on 29 March is on no clock in Vienna: the zone is not the platform's, and no time is guessed."""
    with pytest.raises(FieldError, match="Set the timezone option") as caught:
        row(make_asterisk(VIENNA), start="2026-03-29 02:30:00")
    assert caught.value.where == "start"


def test_times_in_whole_minutes_are_refined_by_the_durations():
    """The durations are better than the times, and the record says how exact it is."""
    call = row(start="2026-11-21 12:30", answer="2026-11-21 12:30", end="2026-11-21 12:31", duration="71", billsec="65")
    assert (call.setup_ms, call.answer_ms, call.end_ms) == (1795264200000, 1795264206000, 1795264271000)
    assert call.time_step_ms == 60_000
    short = row(start="2026-11-21 12:30", answer="", end="2026-11-21 12:30", duration="5", disposition="BUSY")
    assert (short.end_ms - short.setup_ms, short.answer_ms, short.time_step_ms) == (5000, 0, 60_000)


@given(st.integers(0, 4_102_444_799), st.sampled_from(["UTC", "Europe/Vienna", "America/St_Johns", "Asia/Kolkata"]))
def test_every_second_is_among_the_readings_of_its_clock(time_s, zone):
    """Whatever the zone, what its clock shows is read as that second, or as one of two."""
    from datetime import datetime
    from zoneinfo import ZoneInfo

    shown = datetime.fromtimestamp(time_s, ZoneInfo(zone)).strftime("%Y-%m-%d %H:%M:%S")
    if shown[:4] in ("1969", "2100"):
        return
    written = parse_time(shown, "start")
    times_ms, is_skipped = possible_times(written.time, ZoneInfo(zone), "start")
    assert time_s * 1000 in times_ms
    assert (len(times_ms), written.step_ms, is_skipped) in {(1, 1000, False), (2, 1000, False)}


@pytest.mark.parametrize(
    "text",
    ["", "yesterday", "2026-13-01 00:00:00", "2026-02-30 00:00:00", "2026-11-21", "1969-12-31 23:59:59",
     "2100-01-01 00:00:00", "2026-11-21 24:00:00", "2026-11-21 12:30:60", "\u0662026-11-21 12:30:00", "12:30:00",
     "2026-11-21 12:30:00+99:99", "9999999999"],
)  # fmt: skip
def test_invalid_time_is_refused(text):
    with pytest.raises(FieldError) as caught:
        possible_times(parse_time(text, "answer").time, UTC, "answer")
    assert caught.value.where == "answer"


def test_times_out_of_order():
    one, two = [1000], [2000]
    assert choose_times(one, [], two, (None, None), 1) == ((1000, 0, 2000), False)
    assert choose_times(one, two, two, (99, 99), 1) == ((1000, 2000, 2000), False)
    for start, answer, end in ((two, [], one), (one, two, one), (two, one, two)):
        with pytest.raises(FieldError, match="out of order"):
            choose_times(start, answer, end, (None, None), 1)


@pytest.mark.parametrize(
    ("changes", "where"),
    [
        ({"start": ""}, "start"),
        ({"end": ""}, "end"),
        ({"end": "2026-11-21 12:29:59"}, "end"),
        ({"disposition": "MAYBE"}, "disposition"),
        ({"answer": "", "billsec": "999"}, "answer"),
        ({"userfield": "x" * 65_600}, "cdr"),
    ],
)
def test_invalid_required_field_is_refused_by_name(changes, where):
    with pytest.raises(FieldError) as caught:
        row(**changes)
    assert caught.value.where == where


@pytest.mark.parametrize(
    ("options", "where"),
    [
        ({"zone": "UTC"}, "sources.asterisk.zone"),
        ({"timezone": "Mars/Base"}, "sources.asterisk.timezone"),
        ({"timezone": "../../etc/passwd"}, "sources.asterisk.timezone"),
        ({"timezone": 7}, "sources.asterisk.timezone"),
        ({"columns": "start,end"}, "sources.asterisk.columns"),
        ({"columns": ["start", "end", 3]}, "sources.asterisk.columns"),
        ({"columns": ["start", "end", "end"]}, "sources.asterisk.columns"),
        ({"columns": ["start"]}, "sources.asterisk.columns"),
        ({"columns": ["start", "end"], "quality_column": "mes"}, "sources.asterisk.quality_column"),
        ({"call_id_column": ""}, "sources.asterisk.call_id_column"),
    ],
)
def test_invalid_option_is_refused_by_name(options, where):
    with pytest.raises(ConfigError) as caught:
        Adapters({"asterisk": options})
    assert caught.value.where == where


def test_json_adapter_refuses_the_columns_option():
    with pytest.raises(ConfigError):
        make_asterisk_json({"columns": ["start", "end"]})


@pytest.mark.parametrize(
    "body", [b"", b"\n\n", b"[]", b"{", b'{"a":1}\n{' * (DOCUMENTS_PER_BODY_MAX + 1), b"\n".join([b"x"] * 1001)]
)
def test_invalid_body_is_refused(body):
    with pytest.raises(EncodingError):
        split_documents(JSON, body)
    if not body.startswith((b"[", b"{")):
        with pytest.raises(EncodingError):
            split_documents(CSV, body)


ROWS = split_rows(ASTERISK, MASTER)


@given(st.binary(max_size=300))
def test_arbitrary_bytes_never_crash(body):
    """No bytes are a CDR by chance, and none raise anything but an EncodingError."""
    found = {outcome(CSV, body), outcome(JSON, body), *outcomes(CSV, body), *outcomes(JSON, body)}
    assert found <= {"EncodingError", "FieldError"}


@given(damaged([MASTER, CUSTOM, LINES, *ROWS]))
def test_damaged_files_never_crash(body):
    adapters = (CSV, CUSTOM_CSV, JSON, make_asterisk(VIENNA))
    assert {ending for adapter in adapters for ending in outcomes(adapter, body)} <= ENDINGS


@given(st.dictionaries(st.sampled_from(EVERY_COLUMN), ALMOST, max_size=5))
def test_changed_columns_never_crash(changes):
    assert outcome(make_asterisk({"quality_column": "userfield"}), row_bytes(**changes)) in ENDINGS


@given(st.dictionaries(st.sampled_from(sorted(json.loads(LINES.splitlines()[1]))), JSON_VALUES, max_size=5))
def test_changed_members_never_crash(changes):
    cdr = {**json.loads(LINES.splitlines()[1]), **changes}
    assert outcome(JSON, json.dumps(cdr).encode()) in ENDINGS


@pytest.mark.parametrize(("number", "code"), [(8, 200), (4, 486), (0, 480), (16, 503), (2, 0)])
def test_numeric_disposition_maps_to_a_sip_code(number, code):
    """So it stands in a database whose column is for numbers."""
    row = {
        "channel": "PJSIP/a-1", "start": "2026-11-24 10:00:00", "end": "2026-11-24 10:01:05", "duration": 65,
        "billsec": 60 if number == 8 else 0, "disposition": number, "uniqueid": "1795514400.1",
    }  # fmt: skip
    assert make_asterisk_json({}).parse(json.dumps(row).encode()).sip_code == code
