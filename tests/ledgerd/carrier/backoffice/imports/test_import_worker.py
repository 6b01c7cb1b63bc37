"""A dropped file is read without guessing, and its calls go to the partner that the user names."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random

import pytest

from ledgerd.agent.building.call_assembly import JoinTimeouts
from ledgerd.agent.dead_letters.causes import cause_of
from ledgerd.carrier.backoffice.imports.import_messages import Batch, ImportJob, ImportRequest, NewTrunks
from ledgerd.carrier.backoffice.imports.import_worker import run_job
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.carrier.mediation.router.recorded_cdrs import CdrRecovery
from ledgerd.carrier.mediation.router.sorter import CallSorter
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cdr.trunks.assigned import trunks_of_call
from ledgerd.cdr.trunks.declarations import TrunkDeclaration
from ledgerd.file_checks.verdict.choices import Choices

FIXTURES = Path(__file__).parents[3] / "fixtures"
SORTER = CallSorter(Adapters().by_kind, None, JoinTimeouts())
IN_UTC = Choices(timezone="UTC")


def read(file, choices=IN_UTC, declared=None, saved=None, **request):
    """Return the report, the calls as the router reads them, and the new trunks."""
    job = ImportJob(
        file=str(file),
        request=ImportRequest(**request),
        choices=choices,
        sources={},
        region="GB",
        carrier="alpha",
        assigned={},
        declared=declared or {},
        oldest_end_ms=0,
        saved_profiles=saved or {},
    )
    *messages, report = run_job(job)
    batches = [message for message in messages if isinstance(message, Batch)]
    calls = [SORTER.parse(batch.kind, data) for batch in batches for data, _, fault, _ in batch.documents if not fault]
    trunks = [item for message in messages if isinstance(message, NewTrunks) for item in message.trunks.items()]
    return report, calls, dict(trunks)


@pytest.mark.slow
def test_ambiguous_dates_are_asked_about_before_anything_is_stored(tmp_path):
    (file := tmp_path / "calls.csv").write_text("Start,Called,Billsec\n03/04/2025 10:00:00,+442079460123,60\n")
    report, calls, trunks = read(file, partner="beta")
    assert (report.is_imported, calls, trunks) == (False, [], {})
    (question,) = report.questions
    starts_ms = [read(file, answer.choices, partner="beta")[1][0].setup_ms for answer in question.answers]
    assert {datetime.fromtimestamp(ms / 1000, UTC).month for ms in starts_ms} == {3, 4}


@pytest.mark.parametrize("direction", ["outgoing", "incoming"])
def test_calls_without_trunks_get_the_named_partner_and_direction(tmp_path, direction):
    kinds = enumerate(["outbound", "inbound", "outbound"])
    rows = "".join(f"2025-03-2{day} 10:00:00,+442079460123,60,{kind}\n" for day, kind in kinds)
    (file := tmp_path / "calls.csv").write_text(f"Start,Called,Billsec,Direction\n{rows}")
    corrected = {
        "imported_to_beta": TrunkDeclaration(
            partner="gamma", direction="outgoing", fields={"trunk": "imported_to_beta"}
        )
    }
    before_ms = int(datetime(2025, 3, 22, tzinfo=UTC).timestamp()) * 1000
    report, calls, trunks = read(file, declared=corrected, partner="beta", direction=direction, before_ms=before_ms)
    assert (report.refusal, report.questions, report.too_new) == ("", [], 1)
    routes = [RoutingTable("alpha", {}, declared=trunks | corrected).route(call, (), 0, (), ()) for call in calls]
    assert [(*route.waits_for, *route.directions) for route in routes] == [("beta", direction), ("beta", "incoming")]


NUMBERS = ["442079461", "447400123", "33612345", "491711234", "2348031234", "923001234", "525551234", "254712345"]


def transit_export(folder, header, cells):
    """Write calls that were dialled with two similar tech prefixes or none; return the file and their numbers."""
    numbers = [f"{NUMBERS[index % 8]}{100 + 7 * index}" for index in range(120)]
    rows = (
        f"2025-03-20 10:00:07,{('7701', '7702', '')[index % 3]}{number},{60 + index},{cells}\n"
        for index, number in enumerate(numbers)
    )
    (file := folder / "calls.csv").write_text(f"Start,Called,Billsec,{header}\n{''.join(rows)}")
    return file, numbers


@pytest.mark.parametrize(
    ("header", "cells", "columns"),
    [
        ("Orig IP,Term IP,Orig media IP", "192.0.2.1,192.0.2.2,192.0.2.3", {}),
        ("callerip,calleeip", "192.0.2.1,192.0.2.2", {}),
        ("Customer,Vendor name", "Beta Ltd,Gamma Inc", {}),
        ("Peer 1,Peer 2", "Beta Ltd,192.0.2.2", {"customer": "Peer 1", "supplier": "Peer 2"}),
    ],
)
def test_transit_calls_get_both_sides_and_lose_their_whole_prefix(tmp_path, header, cells, columns):
    file, numbers = transit_export(tmp_path, header, cells)
    report, calls, _ = read(file, Choices(timezone="UTC", ours_columns=columns))
    assert (report.refusal, report.questions) == ("", [])
    assert [call.callee for call in calls] == [f"+{number}" for number in numbers]
    customer, supplier, *_ = cells.split(",")
    sides = {(trunk.direction, trunk.value) for call in calls for trunk in trunks_of_call(call)}
    assert sides - {("", supplier)} == {("incoming", customer), ("outgoing", supplier)}


def test_one_of_several_addresses_is_not_guessed(tmp_path):
    file, _ = transit_export(tmp_path, "Orig IP,Source IP,Term IP", "192.0.2.1,192.0.2.2,192.0.2.3")
    report, calls, _ = read(file)
    assert (report.names_no_trunks, calls) == (True, [])


def test_preset_needs_a_zone_and_its_calls_can_be_recovered():
    file = FIXTURES / "freeswitch-1.10.12" / "Master.csv"
    assert read(file, Choices())[1] == []
    report, (call, *_), _ = read(file, Choices(timezone="Asia/Kolkata"))
    assert report.platform
    assert read(file)[1][0].raw == call.raw
    assert read(file)[1][0].setup_ms - call.setup_ms == 330 * 60_000
    recovery = CdrRecovery(Adapters(), SORTER)
    assert recovery.recover(call.raw.encode(), lambda other: other.end_ms == call.end_ms, call.setup_ms)


@pytest.mark.parametrize("data", [b"\x00\xff" * 99, b"\x1f\x8b\x08", b"PK\x03\x04", b"a,b\n1,2\n", b"{"])
def test_file_without_calls_is_refused(tmp_path, data):
    (file := tmp_path / "calls.csv").write_bytes(data)
    report, calls, _ = read(file)
    assert (bool(report.refusal), calls) == (True, [])


@pytest.mark.parametrize(("column", "questions", "directions"), [("CallType", 1, []), ("Leg", 0, ["outgoing"])])
def test_a_saved_direction_also_applies_to_a_file_with_only_inbound_calls(tmp_path, column, questions, directions):
    file = tmp_path / "calls.csv"
    file.write_text(f"Start time,B number,Billsec,{column}\n2026-11-13 12:00:07,+442079460001,61,DID\n")
    report, _, trunks = read(file, partner="beta")
    assert (len(report.questions), [trunk.direction for trunk in trunks.values()]) == (questions, directions)
    saved = {report.source.layout: Choices(inbound=(f"{column}=DID", f"{column}!=PSTN"))}
    _, _, trunks = read(file, saved=saved, partner="beta")
    assert [trunk.direction for trunk in trunks.values()] == ["incoming"]


def test_cause_has_no_position_or_personal_data():
    assert cause_of("line 12: to: invalid number (expected digits, found Ann). Fix it") == "to: invalid number"
    assert cause_of("row 7: 'Ann Lee' at sip:ann@example.com called +442079460123") == "… at … called …"


def test_filtered_and_internal_rows_are_counted_with_their_minutes(tmp_path):
    calls = ["+442079460123,60,a", "+442079460124,90,b", "+442079460125,30,b", "118118,300,a", "+442079460126,6,a"]
    rows = "".join(f"2025-03-2{day} 10:00:00,{call}\n" for day, call in enumerate(calls))
    (file := tmp_path / "calls.csv").write_text(f"Start,Called,Billsec,Site\n{rows}")
    report, _, _ = read(file, Choices(timezone="UTC", where=("Site=a",)), partner="beta")
    assert (report.calls, report.seconds, report.excluded) == (2, 66, 3)
    assert report.source.notes[-2:] == [
        "Skipped: 1 call (5.0 minutes), internal, or to an extension, a name or a short code.",
        "Skipped: 2 calls (2.0 minutes), excluded by the filter.",
    ]


def test_durations_that_include_ringing_are_imported_only_after_a_confirmation(tmp_path):
    calls = ["70,ANSWERED", "12,NO ANSWER", "95,ANSWERED", "20,NO ANSWER"]
    rows = "".join(f"2025-03-2{day} 10:00:00,+44207946012{day},{call}\n" for day, call in enumerate(calls))
    (file := tmp_path / "calls.csv").write_text(f"Start,Called,Duration (s),Result\n{rows}")
    report, calls, _ = read(file, partner="beta")
    (question,) = report.questions
    assert ("include ringing" in question.text, calls) == (True, [])
    (answer,) = question.answers
    report, _, _ = read(file, answer.choices, partner="beta")
    assert (report.is_imported, report.answered, report.seconds) == (True, 2, 165)
    assert report.doubts == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("columns", "talk", "seconds"),
    [
        ("Start,Total,Result", "Total", 180),
        ("Start,Answer,Total", "Total", 180),
        ("Start,Answer,End,Total", "Total", 180),
        ("Start,End", "", 200),
        ("Start,Answer,End,Total,Billsec,Result", "Billsec", 0),
        ("Answer,End", "", 0),
    ],
)
def test_ringing_is_a_doubt_even_if_the_column_is_named(tmp_path, columns, talk, seconds):
    def row(day, talk_s):
        start, answer, end = (f"2025-03-2{day} 10:0{s // 60}:{s % 60:02}" for s in (0, 10, 10 + talk_s))
        cells = {"Start": start, "Answer": answer if talk_s else "", "End": end, "Total": 10 + talk_s}
        cells |= {"Billsec": talk_s, "Result": "ANSWERED" if talk_s else "NO ANSWER"}
        return ",".join(str(cells[name]) for name in columns.split(",")) + f",+44207946012{day}\n"

    # With both times, the answered calls alone show it.
    talks_s = (70, 90) if "Answer,End" in columns else (70, 0, 90, 0)
    (file := tmp_path / "calls.csv").write_text(
        f"{columns},Called\n" + "".join(map(row, range(4), talks_s, strict=False))
    )
    choices = Choices(timezone="UTC", duration_unit="seconds", columns={"talk": talk} if talk else {})
    report, _, _ = read(file, choices, partner="beta")
    assert report.is_imported
    assert [(doubt.subject, doubt.seconds) for doubt in report.doubts] == [("ringing", seconds)] * bool(seconds)
    assert any("ringing is billed" in note for note in report.source.notes) == bool(seconds)


def talk_time(draw):
    return 1 + int(draw.expovariate(1 / 120))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("columns", "duration", "finding"),
    [
        pytest.param("Start,Duration", lambda draw: talk_time(draw) + draw.randint(4, 25), "note", id="ringing"),
        pytest.param("Setup Time,End,Duration", talk_time, "doubt", id="from a setup"),
        pytest.param("Start,Duration", talk_time, "note", id="plain"),
        pytest.param("Start,End,Duration", talk_time, "note", id="from a start"),
        pytest.param("Start,Duration", lambda draw: draw.randint(20, 200), "note", id="a filter"),
        pytest.param("Start,Duration", lambda draw: max(talk_time(draw), 30), "note", id="a minimum"),
        pytest.param("Start,Duration", lambda draw: 6 * (talk_time(draw) // 6 + 1), "note", id="increments"),
        pytest.param("Start,Billsec", lambda draw: talk_time(draw) + draw.randint(4, 25), "", id="named as talk time"),
        pytest.param("Start,Duration", lambda draw: draw.randrange(2) * talk_time(draw), "", id="unanswered calls"),
        pytest.param("Start,End,Duration", lambda draw: draw.randrange(2) * talk_time(draw), "note", id="acc_cdrs"),
        pytest.param("Setup Time,Release,Duration", talk_time, "", id="shorter than the call"),
        pytest.param("Start,Answer,Duration", talk_time, "", id="shorter than the ringing"),
        pytest.param("Answer,Duration", talk_time, "", id="from the answer"),
    ],
)
def test_ringing_in_a_file_without_answer_times_is_told_from_assumed_talk_time(tmp_path, columns, duration, finding):
    def row(serial):
        seconds, start = duration(draw), datetime(2025, 3, 20, tzinfo=UTC) + timedelta(seconds=67 * serial)
        offsets = {"Answer": 9, "End": seconds, "Release": 9 + seconds}
        times = (f"{start + timedelta(seconds=offsets.get(name, 0)):%F %T}" for name in columns.split(",")[:-1])
        return f"{','.join(times)},{seconds},+33199001234,+44207946{serial:04}\n"

    draw = Random(1)
    (file := tmp_path / "calls.csv").write_text(f"{columns},Caller,Called\n" + "".join(map(row, range(600))))
    report, _, _ = read(file, Choices(timezone="UTC", duration_unit="seconds"), partner="beta")
    assert report.is_imported
    assert [doubt.subject for doubt in report.doubts] == {"doubt": ["ringing"], "note": ["talk_time"], "": []}[finding]
    assert any("taken for talk time" in note for note in report.source.notes) == (finding == "note")


@pytest.mark.parametrize("country", ["49", "44"])
@pytest.mark.parametrize("written", ["7702+{}", "7702{}", "sip:7702+{}@sbc.example"])
def test_a_tech_prefix_is_removed_whole(tmp_path, written, country):
    numbers = [f"4420794601{last:02}" for last in range(10)]
    rows = "".join(f"2025-03-20 10:{row:02}:00,{written.format(number)},60\n" for row, number in enumerate(numbers))
    (file := tmp_path / "calls.csv").write_text(f"Start,Called,Billsec\n{rows}")
    report, _, _ = read(file, Choices(timezone="UTC", country=country), partner="beta")
    assert [call.called for call in report.sample] == [f"+{number}" for number in numbers]


def master_row(serial, leg, cause="NORMAL_CLEARING"):
    hour, minute = divmod(serial % 1_440, 60)
    times = ",".join(f"2025-03-20 {hour:02}:{minute:02}:{second}" for second in ("00", "05", "45"))
    caller, callee = (f"11111111-0000-4000-8000-0000000{serial:04}{side}" for side in "ab")
    ids = f"{caller},{callee}" if leg == "a" else f"{callee},"
    return f"Desk,+442079460101,+1202555{serial:04},default,{times},45,40,{cause},{ids},,PCMA,PCMA\n"


@pytest.mark.parametrize(("legs", "earlier"), [("a", 0), ("ab", 0), ("ba", 0), ("ba", 1_400)])
def test_master_csv_of_freeswitch_has_each_call_once_with_either_or_both_legs(tmp_path, legs, earlier):
    """earlier: the number of calls from before the second leg was logged."""
    lines = [master_row(serial, leg) for serial in range(earlier + 30) for leg in ("a" if serial < earlier else legs)]
    (file := tmp_path / "Master.csv").write_text("".join(lines))
    report, rows, _ = read(file, Choices(timezone="UTC"), partner="beta")
    assert (report.is_imported, report.doubts, len(rows)) == (True, [], earlier + 30)


@pytest.mark.parametrize(("legs", "silent"), [("a", "a"), ("ab", "a"), ("ba", "b"), ("ab", "ab")])
def test_a_media_timeout_of_either_leg_puts_its_call_in_doubt(tmp_path, legs, silent):
    lines = [
        master_row(serial, leg, "MEDIA_TIMEOUT" if serial in {7, 20} and leg in silent else "NORMAL_CLEARING")
        for serial in range(30)
        for leg in legs
    ]
    (file := tmp_path / "Master.csv").write_text("".join(lines))
    report, rows, _ = read(file, Choices(timezone="UTC"), partner="beta")
    doubts = [(doubt.subject, doubt.calls, doubt.seconds) for doubt in report.doubts]
    assert (doubts, len(rows)) == ([("uncertain_durations", 2, 80)], 30)
