"""Imports and file checks agree on which calls were answered, and on where they went."""

import json

import pytest

from ledgerd.file_checks.calls.call_file_pricing import rate_calls
from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.exports.questions import open_questions
from ledgerd.file_checks.verdict.choices import Choices, add_options
from tests.ledgerd.file_checks.exports.kit import at, calls_of, write

IN_UTC = Choices(timezone="UTC")


def call(serial, seconds=100, **cells):
    times = {"setup_time": 0, "connect_time": 9, "disconnect_time": 9 + seconds}
    usual = {"cli": f"+49309018{100 + serial}", "cld": f"+5255123410{serial:02}", "duration": seconds}
    return {name: at(400 * serial + after) for name, after in times.items()} | usual | cells


def check(path):
    """Return the amount of a file check in cents, and the subjects of its open guesses."""
    (deck := path.with_name("deck.csv")).write_text("prefix,rate (USD),increment\n52,0.30,60/60\n")
    with rate_calls(path, deck, IN_UTC) as files:
        return files.totals().amounts["our amount"] // 100, [g.subject for g in files.guesses() if not g.evidence]


def doubts_of(path):
    with ExportFile(path, IN_UTC) as export:
        return [(doubt.subject, doubt.calls) for doubt in export.doubts()]


@pytest.mark.parametrize(
    ("name", "success", "failure"),
    [("result", 0, 487), ("result", "", 408), ("Release cause", 16, 17), ("Reason", "NORMAL_CLEARING", "USER_BUSY")],
)
def test_a_failure_overrides_a_connect_time(tmp_path, name, success, failure):
    rows = [call(n, 100 * (n % 2), **{name: success if n % 2 else failure}) for n in range(20)]
    path = write(tmp_path / "calls.csv", rows)
    assert [bool(each.answer_ms) for each in calls_of(path)] == [False, True] * 10
    assert (doubts_of(path), check(path)) == ([], (600, []))


@pytest.mark.parametrize("columns", [{}, {"status": "result"}])
def test_zero_is_no_failure_among_many_failures(tmp_path, columns):
    rows = [call(n, 20, duration="", result=487 * (n > 1)) for n in range(20)]
    calls = calls_of(write(tmp_path / "calls.csv", rows), columns=columns)
    assert [bool(each.answer_ms) for each in calls] == [True] * 2 + [False] * 18


def test_a_call_that_a_timeout_ended_stays_answered(tmp_path):
    rows = [call(n, result=408 * (n == 3)) for n in range(10)]
    assert all(each.answer_ms for each in calls_of(write(tmp_path / "calls.csv", rows)))


def test_a_failed_row_keeps_the_identity_that_it_had_as_an_answered_one(tmp_path):
    paths = (write(tmp_path / f"{code}.csv", [call(0, result=0), call(1, 0, result=code)]) for code in (0, 487))
    answered, failed = ([each.from_tag for each in calls_of(path)] for path in paths)
    assert answered == failed


@pytest.mark.parametrize(
    ("empty", "cells", "is_doubted"), [(10, {}, True), (1, {}, False), (10, {"status": "ANSWERED"}, False)]
)
def test_many_answers_without_a_duration_are_in_doubt(tmp_path, empty, cells, is_doubted):
    path = write(tmp_path / "calls.csv", [call(n, 100 * (n >= empty), **cells) for n in range(20)])
    assert doubts_of(path) == [("zero_durations", 10)] * is_doubted
    assert check(path)[1] == ["answer status"] * is_doubted


@pytest.mark.parametrize(
    ("answered", "others"), [("NORMAL_CLEARING", ["NO_ANSWER", "USER_BUSY"]), ("OK", ["KO"]), ("16", ["Besetzt"])]
)
def test_a_status_that_sets_rows_with_a_duration_apart_is_asked_about_everywhere(tmp_path, answered, others):
    statuses = [answered, *others] * 4
    rows = [
        {"start": at(400 * n), "called": f"+5255123410{n:02}", "duration": 30 + n, "status": status}
        for n, status in enumerate(statuses)
    ]
    path = write(tmp_path / "calls.csv", rows)
    assert ("outcomes", 4 * len(others)) in doubts_of(path)
    assert check(path) == (30 * len(rows), ["answer status"])
    with rate_calls(path, path.with_name("deck.csv"), IN_UTC) as files:
        (guess,) = (each for each in files.guesses() if not each.evidence)
    for options, calls in ((guess.confirm, len(rows)), (guess.alternatives[0].options, 4)):
        with rate_calls(path, path.with_name("deck.csv"), add_options(IN_UTC, options)) as files:
            assert files.totals().amounts["our amount"] == 3000 * calls
            assert "answer status" not in {each.subject for each in files.guesses()}


@pytest.mark.parametrize(
    ("cells", "apart_s", "doubted"), [({}, 0, 3), ({}, 30, 0), ({"egress_trunk": "BETA"}, 0, 0)], ids=str
)
def test_both_legs_of_a_call_without_trunks_are_in_doubt(tmp_path, cells, apart_s, doubted):
    """The columns are those of Yate, whose duration includes ringing."""
    rows = [
        {"time": at(400 * n + later_s), "billid": f"77-{n}", "caller": f"+4930901810{n}", "called": f"+52551234100{n}"}
        | {"duration": talk + 7, "billtime": talk, "ringtime": 6, "direction": direction, "status": "answered"}
        | cells
        for n, talk in enumerate((60, 120, 180))
        for direction, later_s in (("incoming", 0), ("outgoing", apart_s))
    ]
    path = write(tmp_path / "calls.csv", rows)
    assert dict(doubts_of(path)).get("both_legs", 0) == doubted
    assert sorted(each.end_ms - each.answer_ms for each in calls_of(path))[::2] == [60_000, 120_000, 180_000]


def with_numbers(folder, names, numbers):
    rows = [call(n) | dict(zip(names, own, strict=True)) for n, own in enumerate(numbers)]
    return write(folder / "calls.csv", [{name: row[name] for name in row if name != "cld"} for row in rows])


def questions_of(path):
    with ExportFile(path, IN_UTC) as export:
        return open_questions(path, export)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "plus"), [("Full Terminating number", "+"), ("International", "")])
def test_a_column_with_other_country_codes_is_offered(tmp_path, name, plus):
    numbers = [f"5255123410{n:02}" if n % 2 else f"336123410{n:02}" for n in range(20)]
    path = with_numbers(tmp_path, ("Terminating number", name), [(own[2:], plus + own) for own in numbers])
    (question,) = questions_of(path)
    chosen = add_options(Choices(), question.alternatives[0].options)
    calls = calls_of(path, ours_columns=chosen.ours_columns)
    assert [each.callee for each in calls] == [f"+{own}" for own in numbers]
    assert not any(each.outgoing and each.outgoing.callee for each in calls)
    assert "column" in check(path)[1]


def test_a_column_that_confirms_the_country_is_no_question(tmp_path):
    numbers = [(f"030901820{n:02}", f"+4930901820{n:02}") for n in range(20)]
    assert questions_of(with_numbers(tmp_path, ("Terminating number", "Full Terminating number"), numbers)) == []


def test_called_from_is_the_caller(tmp_path):
    numbers = [(f'"John" <49309018{100 + n}>', f"336123410{n:02}", f"7701336123410{n:02}") for n in range(20)]
    (question,) = questions_of(with_numbers(tmp_path, ("Called From", "Called To", "Destination Number"), numbers))
    assert question.confirm == {"ours_columns": {"called": "Called To"}}
    assert question.alternatives[0].options == {"ours_columns": {"incoming_called": "Destination Number"}}


@pytest.mark.parametrize(
    ("fields", "doubted"),
    [({}, 0), ({"bye_from": ""}, 3), ({"bye_from": "", "final_time": "1742464830"}, 0), ({"setup_time": ""}, 3)],
    ids=["hung up", "lost BYE", "ended by the relay", "of acc"],
)
def test_a_proxys_cdrs_with_uncertain_durations_are_in_doubt(tmp_path, fields, doubted):
    times = {"setup_time": "1742464795", "start_time": "1742464800", "end_time": "1742464860", "duration": "60"}
    cdr = times | {"from_tag": "a", "bye_from": "a", "sip_code": "200", "from": "sip:+442079460101@a.test"} | fields
    lines = [json.dumps(cdr | {"call_id": f"call-{n}@a.test", "to": f"sip:+1202555014{n}@b.test"}) for n in range(3)]
    (path := tmp_path / "cdrs.jsonl").write_text("\n".join(lines))
    assert dict(doubts_of(path)).get("uncertain_durations", 0) == doubted
