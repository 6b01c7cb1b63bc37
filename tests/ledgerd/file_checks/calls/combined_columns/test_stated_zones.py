"""A time zone in a column, a header or brackets applies to the times of a call file."""

from datetime import timedelta

import pytest

from ledger.errors import InputError
from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.verdict.choices import Choices
from tests.ledgerd.file_checks.calls.combined_columns.test_whole_cells import STARTS, read
from tests.ledgerd.file_checks.exports.kit import write


def local(start, hours):
    return f"{start + timedelta(hours=hours):%F %T}"


def starts_of(folder, rows, **choices):
    calls, _ = read(folder, [row | {"Billsec": 75} for row in rows], **choices)
    return [call if isinstance(call, str) else call[0] for call in calls]


@pytest.mark.parametrize(
    ("name", "hours_by_cell"),
    [
        ("Time Zone", {"Europe/Athens": 2, "America/New_York": -5}),
        ("TZ", {"+02:00": 2, "-0500": -5, "+05:30": 5.5}),
        ("timeZone", {"EET": 2, "UTC": 0, "GMT-3": -3}),
        ("UTC Offset", {"2": 2, "-5": -5, "0": 0}),
    ],
)
def test_each_row_is_read_in_the_zone_of_its_column(name, hours_by_cell, tmp_path):
    zones = [*hours_by_cell.items()] * 3
    rows = [{"Answer": local(start, hours), name: cell} for start, (cell, hours) in zip(STARTS, zones, strict=False)]
    assert starts_of(tmp_path, rows, timezone="") == STARTS


def test_a_row_may_have_its_own_offset_no_zone_or_an_unknown_one(tmp_path):
    rows = [{"Answer": local(start, 2), "Time Zone": "Europe/Athens"} for start in STARTS]
    rows[0]["Answer"] = local(STARTS[0], 1) + "+01:00"
    rows[1] = {"Answer": local(STARTS[1], 9), "Time Zone": "NULL"}
    rows[2]["Time Zone"] = "Europe/Atlantis"
    expected = [*STARTS[:2], "a row without a valid time", *STARTS[3:]]
    assert starts_of(tmp_path, rows, timezone="Asia/Tokyo") == expected


@pytest.mark.parametrize(
    ("name", "suffix", "hours"),
    [
        ("Answer (UTC+2)", "", 2),
        ("Answer Time GMT-05:00", "", -5),
        ("Answer Time (EET)", "", 2),
        ("Answer (UTC)", "", 0),
        ("Answer Time", "[Europe/Athens]", 2),
    ],
)
def test_a_header_or_brackets_may_state_the_zone(name, suffix, hours, tmp_path):
    rows = [{name: local(start, hours) + suffix} for start in STARTS]
    assert starts_of(tmp_path, rows, timezone="Asia/Tokyo") == STARTS


@pytest.mark.parametrize(
    ("time", "name", "cell"),
    [
        ("Answer (UTC)", "Time Zone", "Europe/Athens"),
        ("Answer", "Caller Time Zone", "Europe/Athens"),
        ("Answer", "Zone", "2"),
        ("Answer", "Time Zone", "(UTC+02:00) Athens"),
    ],
)
def test_other_zones_move_no_time(time, name, cell, tmp_path):
    assert starts_of(tmp_path, [{time: local(start, 0), name: cell} for start in STARTS]) == STARTS


def test_a_column_that_contradicts_the_chosen_zone_is_asked_about(tmp_path):
    rows = [{"Answer": local(start, 2), "Time Zone": "EET", "Called": "+442079460001"} for start in STARTS]
    path = write(tmp_path / "calls.csv", [row | {"Billsec": 75} for row in rows])

    def questions(**choices):
        with ExportFile(path, Choices(**choices)) as export:
            assert export.file.is_zoned or choices["ours_columns"] == {"timezone": "none"}
            return [guess for guess in export.guesses() if guess.subject == "time zone" and not guess.evidence]

    assert questions() == questions(timezone="Europe/Helsinki") == []
    (question,) = questions(timezone="UTC")
    answers = question.confirm, question.alternatives[0].options
    assert [questions(timezone="UTC", **answer) for answer in answers] == [[], []]
    firsts = [starts_of(tmp_path, rows, **answer)[0] for answer in answers]
    assert firsts == [STARTS[0], STARTS[0] + timedelta(hours=2)]


def test_a_named_column_without_zones_is_refused(tmp_path):
    rows = [{"Answer": local(start, 0), "Region": "North"} for start in STARTS]
    with pytest.raises(InputError, match="unknown time zone"):
        starts_of(tmp_path, rows, columns={"timezone": "Region"})


@pytest.mark.parametrize(
    ("name", "cell", "is_settled_by_zone"),
    [
        ("UTC Offset (min)", "120", True),
        ("timezoneOffset", "-120", True),
        ("tz_offset_seconds", "7200", True),
        ("Time Zone", "(UTC+02:00) Athens, Bucharest", True),
        ("Time Zone", "GTB Standard Time", False),
    ],
)
def test_a_column_of_zones_that_cannot_be_used_is_asked_about(name, cell, is_settled_by_zone, tmp_path):
    rows = [{"Answer": local(start, 2), name: cell, "Called": "+442079460001", "Billsec": 75} for start in STARTS]
    path = write(tmp_path / "calls.csv", rows)

    def questions(**choices):
        with ExportFile(path, Choices(**choices)) as export:
            return [guess for guess in export.guesses() if name in guess.reading and not guess.evidence]

    (question,) = questions(timezone="UTC")
    assert questions(timezone="UTC", **question.confirm) == []
    assert (questions(timezone="Europe/Athens") == []) == is_settled_by_zone
