"""A time or a duration is read from all of its cell and all of its columns, or its row is rejected."""

from datetime import UTC, datetime, timedelta
from random import Random

import pytest

from ledger.errors import InputError
from ledgerd.file_checks.calls.call_file_pricing import PricedFiles
from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.verdict.choices import Choices
from tests.ledgerd.file_checks.exports.kit import write

FIRST = datetime(2026, 12, 28, 9, 10, 30, tzinfo=UTC)
STARTS = [FIRST + timedelta(seconds=3701 * serial) for serial in range(6)]


def read(folder, rows, timezone="UTC", **choices):
    """Return the start, the ringing and the talk time of each row, or its fault; and the subjects of the doubts."""
    numbered = [row | {"Caller": "+33199001234", "Called": f"+44207946{at:04}"} for at, row in enumerate(rows)]
    with ExportFile(write(folder / "calls.csv", numbered), Choices(timezone=timezone, **choices)) as export:
        doubts = [doubt.subject for doubt in export.doubts()]
        return [row.fault or times_of(row.call) for row in export.rows("imported")], doubts


def times_of(call):
    answer_ms = call.answer_ms or call.end_ms
    start = datetime.fromtimestamp(call.setup_ms / 1000, UTC)
    return start, (answer_ms - call.setup_ms) / 1000, (call.end_ms - answer_ms) / 1000


@pytest.mark.parametrize(
    "columns",
    [
        {"Answer Date": "%Y%m%d", "Answer Time": "%H%M%S"},
        {"Date": "%d%m%Y", "Time": "%-H%M%S"},
        {"Call Date": "%m%d%Y", "Start Time": "%T"},
        {"Start": "%d%m%Y%H%M%S"},
        {"Date": "%F", "Hour": "%-H", "Minute": "%-M", "Second": "%-S"},
        {"Date": "%F", "Time": "%I:%M:%S", "AM/PM": "%p"},
        {"Date": "%F", "Time": "%H%M"},
        {"Date": "%m%d%y", "Time": "%H%M%S"},
        {"Start": "%m%d%y %H%M%S"},
    ],
    ids=lambda columns: " ".join(columns.values()),
)
def test_a_time_may_be_bare_digits_or_have_several_columns(columns, tmp_path):
    rows = [{name: f"{start:{form}}" for name, form in columns.items()} | {"Billsec": 75} for start in STARTS]
    starts = [start.replace(second=0) for start in STARTS] if "%H%M" in columns.values() else STARTS
    assert read(tmp_path, rows)[0] == [(start, 0, 75) for start in starts]


def test_bare_dates_with_two_readings_are_asked_about(tmp_path):
    rows = [{"Date": "05112026", "Time": "141030", "Billsec": 75, "Called": "+442079460001"}]
    with ExportFile(write(tmp_path / "calls.csv", rows), Choices(timezone="UTC")) as export:
        assert "date order" in [guess.subject for guess in export.guesses() if not guess.evidence]
    assert read(tmp_path, rows, dates="month-first")[0][0][0] == datetime(2026, 5, 11, 14, 10, 30, tzinfo=UTC)


@pytest.mark.parametrize(("cell", "order"), [("251226", "day-first"), ("261225", "year-first")])
def test_six_digit_dates_are_asked_about_and_read_in_the_chosen_order(cell, order, tmp_path):
    rows = [{"Date": cell, "Time": "141030", "Billsec": 75, "Called": "+442079460001"}]
    with ExportFile(write(tmp_path / "calls.csv", rows), Choices(timezone="UTC")) as export:
        assert "date order" in [guess.subject for guess in export.guesses() if not guess.evidence]
    assert read(tmp_path, rows, dates=order)[0][0][0] == datetime(2026, 12, 25, 14, 10, 30, tzinfo=UTC)


def test_an_unreadable_time_of_day_is_not_taken_for_midnight(tmp_path):
    rows = [{"Date": "2026-12-28", "Time": 51_090 + serial, "Billsec": 75} for serial in range(4)]
    with pytest.raises(InputError, match="invalid time of day"):
        read(tmp_path, rows)


def test_minutes_and_seconds_in_two_columns_are_one_duration(tmp_path):
    rows = [{"Answer": f"{start:%F %T}", "Minutes": at, "Seconds": 9 * at} for at, start in enumerate(STARTS, 1)]
    assert [talk for _, _, talk in read(tmp_path, rows)[0]] == [69 * at for at in range(1, 7)]


@pytest.mark.parametrize(
    ("cells", "talk_s"),
    [
        ({"Duration (HHMMSS)": "000105"}, 65),
        ({"Duration (hhmmss)": "105"}, 65),
        ({"Duration": "2", "Unit": "min"}, 120),
        ({"Duration": "65000", "Duration Unit": "ms"}, 65),
        ({"Duration": "65", "Rate": "0.02", "Unit": "min"}, 65),
    ],
)
def test_a_duration_has_the_format_in_its_header_or_the_unit_beside_it(cells, talk_s, tmp_path):
    rows = [{"Answer": f"{start:%F %T}"} | cells for start in STARTS]
    assert read(tmp_path, rows)[0] == [(start, 0, talk_s) for start in STARTS]


def test_a_few_durations_that_may_be_hours_minutes_and_seconds_are_asked_about(tmp_path):
    rows = [
        {"Answer": f"{start:%F %T}", "Duration": f"000{at}15", "Called": "+442079460001"}
        for at, start in enumerate(STARTS)
    ]
    with ExportFile(write(tmp_path / "calls.csv", rows), Choices(timezone="UTC")) as export:
        assert {"duration_unit": "hhmmss"} in [
            other.options for each in export.guesses() for other in each.alternatives
        ]


def test_a_time_of_day_without_seconds_is_no_duration(tmp_path):
    rows = [{"Answer": f"{start:%F %T}", "Billsec": "0:01:15"} for start in STARTS]
    rows[0]["Billsec"] = "1:30 PM"
    assert read(tmp_path, rows)[0][0] == "a row with an invalid duration"


@pytest.mark.parametrize("has_end", [False, True])
def test_an_answered_row_without_a_duration_takes_it_from_its_times_or_is_rejected(has_end, tmp_path):
    rows = [
        {"Answer": f"{start:%F %T}", "Duration": cell, "Status": "ANSWERED"}
        | ({"End": f"{start + timedelta(seconds=75):%F %T}"} if has_end else {})
        for start, cell in zip(STARTS, ["75", "", "n/a", "#N/A", "NULL", ""], strict=True)
    ]
    rows[-1]["Status"] = "BUSY"
    calls, _ = read(tmp_path, rows, columns={"talk": "Duration"})
    rejected = "a row that is answered, but has no duration"
    assert calls[1:5] == [(start, 0, 75) if has_end else rejected for start in STARTS[1:5]]
    assert calls[5][2] == 0


def test_without_a_status_only_a_lost_duration_is_rejected(tmp_path):
    cells = ["75", "80", "85", "", "-", "#N/A"]
    rows = [{"Start": f"{start:%F %T}", "Billsec": cell} for start, cell in zip(STARTS, cells, strict=True)]
    talks = [call if isinstance(call, str) else call[2] for call in read(tmp_path, rows)[0]]
    assert talks == [75, 80, 85, 0, 0, "a row that is answered, but has no duration"]


@pytest.mark.parametrize(
    ("column", "form"), [("Answer", "%F %T"), ("Answer", "%d.%m.%Y %T"), ("Billsec", "75"), ("Billsec", "0:01:15")]
)
def test_a_decorated_cell_gives_its_own_value_or_a_rejection(column, form, tmp_path):
    """No mark, word or further value around a time or a duration turns it into another."""
    draw = Random(form)
    marks = [*"!#$%&()*,/:;<=>?@[]^_`{|}~ \u00b2\u00a0", " IST", " WIB", " approx", " (2)", "/30", " + 5", "_0", " x2"]
    starts = [FIRST + timedelta(seconds=61 * serial) for serial in range(500)]
    rows = [{"Answer": f"{start:%F %T}", "Billsec": "75"} | {column: f"{start:{form}}"} for start in starts]
    for row, mark in zip(rows[20::6], marks * 2, strict=False):
        is_before = draw.randrange(2) and len(mark) == 1 and mark not in ",:"
        row[column] = mark + row[column] if is_before else row[column] + mark
    calls, _ = read(tmp_path, rows)
    wrong = [
        row[column]
        for row, start, call in zip(rows, starts, calls, strict=True)
        if not isinstance(call, str) and call != (start, 0, 75)
    ]
    assert wrong == []
    assert 0 < sum(isinstance(call, str) for call in calls) <= 2 * len(marks)


def test_an_ambiguous_abbreviation_is_read_in_the_zone_that_has_it(tmp_path):
    rows = [{"Answer": "2026-12-28 14:40:30 IST", "Billsec": 75}]
    assert read(tmp_path, rows, timezone="Asia/Kolkata")[0] == [(FIRST, 0, 75)]


def ringing_rows(talks, *, has_end, is_included=True):
    return [
        {"Start Time": f"{start:%F %T}", "Ring Time": 12, "Duration": talk + 12 * is_included}
        | ({"End Time": f"{start + timedelta(seconds=12 + talk):%F %T}"} if has_end else {})
        for start, talk in zip(STARTS, talks, strict=False)
    ]


@pytest.mark.parametrize(
    ("talks", "has_end", "is_included"),
    [((70, 0, 90), True, True), ((70, 0, 90, 0), False, True), ((70, 90), True, False)],
)
def test_a_ring_column_moves_only_the_answer(talks, has_end, is_included, tmp_path):
    calls, doubts = read(tmp_path, ringing_rows(talks, has_end=has_end, is_included=is_included))
    assert (calls, doubts) == ([(start, 12, talk) for start, talk in zip(STARTS, talks, strict=False)], [])


@pytest.mark.parametrize(
    ("talks", "is_included", "choices", "doubts"),
    [((70, 5, 3), False, {}, []), ((70, 90), True, {}, ["ringing"]), ((70, 0, 0), True, {"ringing": "billed"}, [])],
)
def test_ringing_is_subtracted_only_on_evidence(talks, is_included, choices, doubts, tmp_path):
    rows = ringing_rows(talks, has_end=False, is_included=is_included)
    calls, found = read(tmp_path, rows, **choices)
    assert ([talk for _, _, talk in calls], found) == ([row["Duration"] for row in rows], doubts)


def test_a_class_of_destinations_is_no_direction_even_without_a_known_caller(tmp_path):
    rows = [
        {"Subscriber": "+33199001234", "Destination": f"+44207946{at:04}", "Class": ("landline", "mobile")[at % 2]}
        | {"Start Time": f"{start:%F %T}", "Billsec": 75}
        for at, start in enumerate(STARTS)
    ]
    with ExportFile(write(tmp_path / "calls.csv", rows), Choices(timezone="UTC")) as export:
        assert "direction" not in [guess.subject for guess in export.guesses()]


@pytest.mark.parametrize(("country", "is_doubted"), [("Cuba", False), ("France", True)])
def test_a_note_below_the_deck_is_doubted_only_if_its_destination_was_called(country, is_doubted, tmp_path):
    (deck := tmp_path / "deck.csv").write_text(f"Prefix,Rate (EUR)\n33,0.01\n\nCalls to {country} cost 0.85 EUR\n")
    calls = write(tmp_path / "calls.csv", [{"Answer": f"{FIRST:%F %T}", "Billsec": 75, "Called": "+33199001234"}])
    with PricedFiles({"ours": calls}, deck, Choices()) as files:
        assert any(country in guess.reading for guess in files.guesses()) == is_doubted
