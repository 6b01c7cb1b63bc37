"""One day of calls in different export formats is read identically, or raises a question."""

import gzip
import zipfile
from contextlib import closing
from pathlib import Path

import pytest
import xlsxwriter

from ledger.errors import ConfigError
from ledgerd.file_checks.calls.comparison import Comparison
from ledgerd.file_checks.calls.notes import comparison_notes
from ledgerd.file_checks.calls.report import ComparisonReport
from ledgerd.file_checks.verdict.choices import Choices
from tests.ledgerd.file_checks.calls.file_forms import FORMS, PLAIN

TALK = 60 + 30 + 600


def rows_of(text: str) -> list[list[str]]:
    return [line.split(",") for line in text.splitlines()]


def assert_alike(tmp_path: Path, other: Path, options: Choices | None = None) -> None:
    plain = tmp_path / "plain.csv"
    plain.write_text(PLAIN)
    for files in ((plain, other), (other, plain)):
        with Comparison(*files, choices=options) as comparison:
            assert comparison.summary[:8] == (4, 0, 0, 0, 0, 0, TALK, TALK)


@pytest.mark.slow
@pytest.mark.parametrize("form", FORMS)
def test_each_file_format_gives_the_same_calls(form: str, tmp_path: Path) -> None:
    other = tmp_path / "other.csv"
    other.write_bytes(FORMS[form](PLAIN))
    assert_alike(tmp_path, other)


@pytest.mark.slow
def test_calls_are_read_from_gzip_zip_and_xlsx_files(tmp_path: Path) -> None:
    packed, archive, workbook = tmp_path / "calls.csv.gz", tmp_path / "calls.zip", tmp_path / "calls.xlsx"
    packed.write_bytes(gzip.compress(PLAIN.encode()))
    with zipfile.ZipFile(archive, "w") as file:
        file.writestr("december/calls.csv", PLAIN)
    with xlsxwriter.Workbook(str(workbook)) as book:
        book.add_worksheet("Notes").write(0, 0, "sent by hand")
        sheet = book.add_worksheet("Calls")
        for place, row in enumerate([["Calls of December"], *rows_of(PLAIN)]):
            sheet.write_row(place, 0, row)
    for other in (packed, archive, workbook):
        assert_alike(tmp_path, other)


@pytest.mark.slow
def test_start_duration_and_called_number_suffice_for_matching(tmp_path: Path) -> None:
    other = tmp_path / "other.csv"
    other.write_text(
        "Date;Time;Duration;B-Number\n10.12.2026;10:00:05;00:01:00;442079460001\n10.12.2026;11:00:00;00:00:00;442079460002\n"
        "10.12.2026;12:00:05;00:00:30;33123456789\n13.12.2026;13:00:05;00:10:00;12125550142\n"
    )
    assert_alike(tmp_path, other)
    other.write_text(other.read_text().replace("Date;Time", "start date;start time"))
    assert_alike(tmp_path, other)


@pytest.mark.slow
def test_zero_answer_time_is_unanswered_but_zero_duration_may_be_billed(tmp_path: Path) -> None:
    """A zero for the time of the answer; a call that was answered and ended at once."""
    other = tmp_path / "other.csv"
    other.write_text(
        "dateTimeOrigination,dateTimeConnect,dateTimeDisconnect,finalCalledPartyNumber\n"
        "1796896800,1796896805,1796896865,442079460001\n1796900400,0,1796900420,442079460002\n"
        "1796904000,1796904005,1796904035,33123456789\n1797166800,1797166805,1797167405,12125550142\n"
    )
    assert_alike(tmp_path, other)
    other.write_text("calldate,dst,billsec,disposition\n2026-12-10 10:00:00,442079460001,0,ANSWERED\n")
    (tmp_path / "deck.csv").write_text("prefix,rate,minimum\n44,0.6,30\n")
    with Comparison(tmp_path / "plain.csv", other, tmp_path / "deck.csv") as comparison:
        assert comparison.summary.amount_theirs == "0.30"


@pytest.mark.parametrize(
    ("name", "unit"), [("Duration (sec)", 1), ("billmsec", 1_000), ("duration_ms", 1_000), ("Call Minutes", 1 / 60)]
)
def test_duration_unit_is_taken_from_the_column_name(name: str, unit: float, tmp_path: Path) -> None:
    for side, column, factor in (("a", name, unit), ("b", "talk", 1)):
        text = f"start;{column};Number dialled\n2026-12-10 10:00:00;{90 * factor:g};+44 20 7946 0101\n"
        (tmp_path / f"{side}.csv").write_text(text)
    with Comparison(tmp_path / "a.csv", tmp_path / "b.csv") as comparison:
        assert comparison.summary[:8] == (1, 0, 0, 0, 0, 0, 90, 90)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("talk", "seconds"),
    [
        (["1,234", "61", "0"], 1234 + 61),
        (["1.234", "61", "0"], 1234 + 61),
        (["1,234", "61,500", "0"], 2 + 62),
        (["1.234", "61.5", "3"], 2 + 62 + 3),
        (["1234", "61.500", "3"], 1234 + 62 + 3),
    ],
)
def test_thousands_and_decimal_separators_in_durations_are_inferred(
    talk: list[str], seconds: int, tmp_path: Path
) -> None:
    """A spreadsheet sets thousands apart, and programs write decimals."""
    for name in ("a", "b"):
        rows = "".join(f"2026-12-10 1{n}:00:00;{one};442,079,460,10{n}\n" for n, one in enumerate(talk))
        (tmp_path / f"{name}.csv").write_text(f"start;duration;called\n{rows}")
    with Comparison(tmp_path / "a.csv", tmp_path / "b.csv") as comparison:
        assert comparison.summary.seconds_ours == seconds
        assert comparison.db.execute("SELECT min(number) FROM ours").fetchone() == (442_079_460_100,)


@pytest.mark.slow
def test_local_times_and_national_numbers(tmp_path: Path) -> None:
    other = tmp_path / "other.csv"
    text = PLAIN.replace("+4420", "020").replace("+", "00")
    for hour in (13, 12, 11, 10):
        text = text.replace(f" {hour}:", f" {hour + 1}:")
    other.write_text(text)
    assert_alike(tmp_path, other, Choices(country="44"))


SWITCHES = {
    "Asterisk": '"","{caller}","{called}","out","Ann <1>","SIP/a-1","SIP/b-1","Dial","SIP/b/1,60","{start}","{answer}",'
    '"{end}",99,{talk},"{status}","DOCUMENTATION","1765360800.7",""',
    "Asterisk with all options": '"","{caller}","{called}","out","Ann <1>","SIP/a-1","SIP/b-1","Dial","SIP/b/1,60",'
    '"{start}","{answer}","{end}",99,{talk},"{status}","DOCUMENTATION","1765360800.7","","","1765360800.7",5',
    "FreeSWITCH": '"Ann","{caller}","{called}","default","{start}","{answer}","{end}","99","{talk}","NORMAL_CLEARING",'
    '"f3b1","9c2d","","PCMA","PCMA"',
}


@pytest.mark.slow
@pytest.mark.parametrize("switch", SWITCHES)
def test_headerless_switch_exports_are_read(switch: str, tmp_path: Path) -> None:
    rows = []
    for start, answer, end, called, _ in rows_of(PLAIN)[1:]:
        status = "ANSWERED" if answer else "NO ANSWER"
        rows.append(
            SWITCHES[switch].format(
                caller="442079460200", called=called, start=start, answer=answer, end=end, talk=0, status=status
            )
        )
    other = tmp_path / "Master.csv"
    other.write_text("\n".join(rows))
    assert_alike(tmp_path, other)


@pytest.mark.parametrize(
    ("names", "cells"),
    [
        ("clid,src", '"""Ann 2"" <442079460200>",442079460200'),
        ("caller,x", "sip:+442079460200@gw.example;user=phone,"),
        ("caller,x", "+44 20 7946-0200,"),
    ],
)
def test_caller_number_is_normalised_from_each_notation(names: str, cells: str, tmp_path: Path) -> None:
    plain, other = tmp_path / "plain.csv", tmp_path / "other.csv"
    plain.write_text(PLAIN)
    other.write_text(f"start,duration,called,{names}\n2026-12-10 10:00:00,60,+442079460001,{cells}\n")
    with Comparison(other, plain) as comparison:
        assert comparison.db.execute("SELECT caller FROM ours").fetchone() == ("79460200",)


def test_a_hint_names_the_option_of_the_file_that_it_is_about(tmp_path: Path) -> None:
    plain, other, deck = tmp_path / "plain.csv", tmp_path / "other.csv", tmp_path / "deck.csv"
    same = tmp_path / "same.csv"
    plain.write_text(PLAIN)
    same.write_text(PLAIN)
    other.write_text(PLAIN.replace("+", "room "))
    deck.write_text("name,rate\nUK,0.01\n")
    for files, option in (
        ((plain, other), "--theirs-columns called="),
        ((other, plain), "--ours-columns called="),
        ((plain, same, deck), "--price-columns prefix="),
    ):
        with pytest.raises(ConfigError) as caught:
            Comparison(*files)
        assert option in caught.value.hint


@pytest.mark.slow
def test_call_answered_on_one_side_only_is_paired_as_a_difference(tmp_path: Path) -> None:
    """Their file has the time of the answer alone, and ours that of the beginning; one of their times is late.

    All calls rang for 20 s, but the one that only they saw answered rang for 40 s.
    """
    ours, theirs = tmp_path / "a.csv", tmp_path / "b.csv"
    hours = range(10, 20)
    ours.write_text(
        "start,answer,end,called\n"
        + "".join(
            f"2026-12-10 {hour}:00:07,{f'2026-12-10 {hour}:00:27' if hour > 10 else ''},"
            f"2026-12-10 {hour}:{'00:57' if hour == 10 else f'{hour}:27'},+4420794600{hour}\n"
            for hour in hours
        )
    )
    theirs.write_text(
        "date,seconds,called\n"
        + "".join(
            f"2026-12-10 {hour}:00:{ {10: 47, 19: 37}.get(hour, 27) },{hour * 60},+4420794600{hour}\n" for hour in hours
        )
    )
    for files in ((ours, theirs), (theirs, ours)):
        with Comparison(*files) as comparison:
            assert comparison.summary[:4] == (9, 1, 0, 0)
            assert [one.why for one in comparison.differences()] == ["answered"]


def test_duration_column_resolves_an_ambiguous_time_at_the_end_of_dst(tmp_path: Path) -> None:
    """02:59:50 is there twice, and 03:00:40 is not."""
    ours, theirs = tmp_path / "a.csv", tmp_path / "b.csv"
    header = "start,answer,end,duration,called\n"
    ours.write_text(f"{header}2026-10-25 01:59:40,2026-10-25 01:59:50,2026-10-25 02:00:40,50,+442079460001\n")
    theirs.write_text(f"{header}2026-10-25 02:59:40,2026-10-25 02:59:50,2026-10-25 03:00:40,50,+442079460001\n")
    with Comparison(ours, theirs, choices=Choices(theirs_timezone="Europe/Vienna")) as comparison:
        assert comparison.summary[:8] == (1, 0, 0, 0, 0, 0, 50, 50)


@pytest.mark.slow
def test_a_date_that_may_be_two_is_provisional_if_the_rate_depends_on_it(tmp_path: Path) -> None:
    ours, theirs, deck = tmp_path / "a.csv", tmp_path / "b.csv", tmp_path / "deck.csv"
    for file in (ours, theirs):
        file.write_text("start,seconds,called\n10/12/2026 10:00,60,+442079460001\n")
    for later_rate, is_provisional in (("0.10", False), ("0.20", True)):
        deck.write_text(f"prefix,rate,increment,from\n44,0.10,60,2026-01-01\n44,{later_rate},60,2026-11-01\n")
        with closing(ComparisonReport(ours, theirs, deck, Choices())) as result:
            assert result.verdict.startswith("Provisional (check: date order)") == is_provisional
            hint = "our amount is 0.10 instead of 0.20: use --dates month-first, or confirm with --dates day-first"
            assert any(str(note).endswith(hint) for note in result.notes) == is_provisional


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("", "no header row"),
        ("who,when\nAnna,today\n", "no header row"),
        ("start,duration,called\n2026-12-10 10:00,60,Anna\n", "no telephone numbers"),
        ("start,duration\n2026-12-10 10:00,60\n", "no called number column found"),
        ("start,duration,called\n", "the file contains no calls"),
        ("<!DOCTYPE html>\n<p>Your session has ended", "the file is a web page"),
        ("%PDF-1.7\n", "the file is a PDF"),
    ],
)
def test_non_call_file_gets_a_readable_error(text: str, words: str, tmp_path: Path) -> None:
    ours, theirs = tmp_path / "a.csv", tmp_path / "b.csv"
    ours.write_text(PLAIN)
    theirs.write_text(text)
    with pytest.raises(ConfigError, match=words):
        Comparison(ours, theirs)


@pytest.mark.parametrize(
    "data",
    [gzip.compress(PLAIN.encode())[:60], b"PK\x03\x04" + bytes(300), b"\xd0\xcf\x11\xe0" + bytes(300)],
    ids=["gzip cut off", "zip", "legacy Excel"],
)
def test_damaged_file_gets_a_readable_error(data: bytes, tmp_path: Path) -> None:
    ours, theirs = tmp_path / "a.csv", tmp_path / "b.bin"
    ours.write_text(PLAIN)
    theirs.write_bytes(data)
    with pytest.raises(ConfigError, match=r"cannot (decompress the file|read the file as a spreadsheet)") as caught:
        Comparison(ours, theirs)
    assert caught.value.where == str(theirs)


def test_overlong_row_is_refused_with_its_line_number(tmp_path: Path) -> None:
    (tmp_path / "ours.csv").write_text(PLAIN)
    (tmp_path / "theirs.csv").write_text(PLAIN + "x" * 3_000_000 + "\n" + PLAIN)
    with pytest.raises(ConfigError, match="the row is too long") as caught:
        Comparison(tmp_path / "ours.csv", tmp_path / "theirs.csv")
    assert caught.value.where == "theirs.csv, line 6"


def test_unrecognised_columns_can_be_mapped_by_the_user(tmp_path: Path) -> None:
    other = tmp_path / "other.csv"
    other.write_text("Calls of December\n" + PLAIN.replace("start,answer,end,called,call_id", "k1,k2,k3,k4,k5"))
    columns = {"start": "K1", "answer": "K2", "end": "K3", "called": "K4", "call_id": "K5"}
    plain = tmp_path / "plain.csv"
    plain.write_text(PLAIN)
    with Comparison(plain, other, choices=Choices(theirs_columns=columns)) as comparison:
        assert comparison.summary.matched == 4


@pytest.mark.slow
def test_file_of_answered_calls_only_is_reported(tmp_path: Path) -> None:
    ours, theirs = tmp_path / "a.csv", tmp_path / "b.csv"
    ours.write_text("".join(line for line in PLAIN.splitlines(keepends=True) if ",a2" not in line))
    theirs.write_text(PLAIN)
    for files in ((ours, theirs), (theirs, ours)):
        with Comparison(*files) as comparison:
            (note,) = (one for one in comparison_notes(comparison) if "only answered calls" in one)
        assert note == "a.csv contains only answered calls; b.csv also contains 1 unanswered call"


def test_file_that_ends_early_is_reported(tmp_path: Path) -> None:
    ours, theirs = tmp_path / "a.csv", tmp_path / "b.csv"
    rows = [f"2026-12-10 {hour:02}:00:00,60,+4420794600{hour:02}\n" for hour in range(24)]
    for file, some in ((ours, rows), (theirs, rows[:13])):
        file.write_text("start,duration,called\n" + "".join(some))
    with Comparison(ours, theirs) as comparison:
        (note,) = comparison_notes(comparison)
    assert note == "b.csv ends at 2026-12-10T12:00:00Z, and 11 calls in the other file are later"


@pytest.mark.slow
def test_file_of_another_day_is_reported(tmp_path: Path) -> None:
    ours, theirs = tmp_path / "a.csv", tmp_path / "b.csv"
    ours.write_text(PLAIN)
    theirs.write_text(PLAIN.replace("2026-12", "2026-11").replace(",a", ",b"))
    with Comparison(ours, theirs) as comparison:
        (doubt,) = comparison.guesses()
        assert "almost no calls in common" in doubt.reading
        assert "2026-11-10" in doubt.reading
        assert "clock offset could not be measured" in comparison_notes(comparison)[-1]
    theirs.write_text(PLAIN)
    with Comparison(ours, theirs) as comparison:
        assert "the same contents" in comparison_notes(comparison)[0]
    with pytest.raises(ConfigError, match="the same file was specified twice"):
        Comparison(ours, ours)
