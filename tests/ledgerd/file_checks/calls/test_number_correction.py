"""One file resolves the other's missing country codes, counters used as Call-IDs, and dates."""

from collections.abc import Callable
from pathlib import Path

import pytest

from ledgerd.file_checks.calls.comparison import Comparison, ComparisonSummary

NUMBERS = ("442079460001", "442079460002", "12125550142", "33123456789")
PRICES = "prefix,rate\n44,0.01\n1,0.02\n33,0.03\n"


def compared(tmp_path: Path, theirs: str, ours: str = "") -> ComparisonSummary:
    (tmp_path / "ours.csv").write_text(ours or calls(lambda number: f"+{number}", "2026-12-{:02}"))
    (tmp_path / "theirs.csv").write_text(theirs)
    (tmp_path / "deck.csv").write_text(PRICES)
    with Comparison(tmp_path / "ours.csv", tmp_path / "theirs.csv", tmp_path / "deck.csv") as comparison:
        return comparison.summary


def calls(spelled: Callable[[str], str], day: str, *, ids: str = "", more: str = "") -> str:
    """Return a table of one call a minute to each of the numbers."""
    rows = [
        f"{day.format(10)} 10:{minute:02}:00,{60 + minute},{spelled(number)},{ids and minute}"
        for minute, number in enumerate(NUMBERS)
    ]
    return "\n".join(["start,duration,called,id", *rows, more])


@pytest.mark.parametrize(
    "spelled",
    [
        lambda number: number.replace("44", "0", 1) if number.startswith("44") else f"00{number}",
        lambda number: number.replace("44", "", 1) if number.startswith("44") else number,
        lambda number: f"9910{number}",
    ],
    ids=["national", "without code", "a code of their own"],
)
def test_number_formats_are_corrected_from_the_other_file(spelled: Callable[[str], str], tmp_path: Path) -> None:
    summary = compared(tmp_path, calls(spelled, "2026-12-{:02}"))
    assert summary[:6] == (4, 0, 0, 0, 0, 0)
    assert (summary.amount_ours, summary.amount_theirs) == ("0.07", "0.07")


def test_unmatched_national_number_gets_the_country_of_matched_calls(tmp_path: Path) -> None:
    alone = "2026-12-10 12:00:00,6000,02079460009,"
    summary = compared(tmp_path, calls(lambda number: number.replace("44", "0", 1), "2026-12-{:02}", more=alone))
    assert summary.only_theirs == 1
    assert summary.amount_theirs == "1.07"


def test_the_same_last_digits_in_another_country_are_another_number(tmp_path: Path) -> None:
    header, *rows = calls(lambda number: f"+{number}", "2026-12-{:02}", ids="yes").splitlines()
    elsewhere = [row.replace("+442079460001", "+332079460001") for row in rows]
    summary = compared(tmp_path, "\n".join([header, *elsewhere]), "\n".join([header, *rows]))
    assert summary[:6] == (3, 1, 0, 0, 0, 0)
    assert (summary.amount_ours, summary.amount_theirs) == ("0.07", "0.09")


def test_row_counter_is_not_taken_for_a_call_id(tmp_path: Path) -> None:
    header, *rows = calls(lambda number: f"+{number}", "2026-12-{:02}", ids="yes").splitlines()
    numbered = [f"{row.rpartition(',')[0]},{place}" for place, row in enumerate(reversed(rows))]
    summary = compared(tmp_path, "\n".join([header, *numbered]), "\n".join([header, *rows]))
    assert summary[:6] == (4, 0, 0, 0, 0, 0)


@pytest.mark.slow
def test_ambiguous_date_order_is_resolved_from_the_other_file(tmp_path: Path) -> None:
    theirs = calls(lambda number: f"+{number}", "{}/12/2026")
    assert compared(tmp_path, theirs)[:6] == (4, 0, 0, 0, 0, 0)
    american = compared(tmp_path, calls(lambda number: f"+{number}", "12/{}/2026"))
    assert american[:6] == (4, 0, 0, 0, 0, 0)


def test_local_numbers_are_of_the_area_that_the_other_file_names(tmp_path: Path) -> None:
    """Of seven digits, 4412345 would be priced as one in Britain."""
    local = [f"18764{place}12345" for place in range(5)]
    header = "start,duration,called"
    ours = [f"2026-12-10 11:0{place}:00,{60 + place},+{number}" for place, number in enumerate((*local, "33123456789"))]
    theirs = [row.replace("+1876", "").replace("+", "") for row in ours]
    alone = "2026-12-10 12:00:00,6000,4499999"
    summary = compared(tmp_path, "\n".join([header, *theirs, alone]), "\n".join([header, *ours]))
    assert summary[:6] == (6, 0, 0, 1, 0, 0)
    assert (summary.amount_ours, summary.amount_theirs) == ("0.14", "2.14")
