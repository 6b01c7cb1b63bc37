"""Rejected and repeated rows can be found and decided, and each call is then billed once."""

import csv
import io
from datetime import timedelta
from decimal import Decimal

import pytest

from tests.integration.carrier.backoffice.imports.sources_kit import HEADER, carrier, export, list_sources, review
from tests.integration.legs.kit import DAY, Carrier, amounts_of, make_calls
from tests.integration.service.virtual_kit import virtual_carrier

CALLS = make_calls(40)
UTC = {"timezone": "UTC"}
PATH = "/v1/rejected-calls"


@pytest.fixture
def alpha(tmp_path):
    with carrier(tmp_path) as running:
        yield running


def load(alpha, text, name="calls.csv"):
    report = alpha.import_file(text, name, choices=UTC)
    assert report["is_imported"], report
    alpha.wait_until_idle()


def act(alpha, action, **more):
    (group,) = alpha.request("GET", PATH)["groups"]
    alpha.request("POST", PATH, {"action": action, "cause": group["cause"], "last_ms": group["last_ms"], **more})
    alpha.wait_until_idle()


def amounts(alpha):
    return {name: Decimal(review(alpha, partner=name)["payments"][0]["amount"]) for name in ("beta", "gamma")}


def damaged(call, place, value):
    cells = call.row().split(",")
    cells[place] = value
    return ",".join(cells)


def test_rows_are_listed_as_a_spreadsheet_numbers_them_and_settled_by_their_corrections(alpha):
    rows = [call.row() for call in CALLS]
    rows[3] = damaged(CALLS[3], 3, "+44207946O003")
    rows[5] = damaged(CALLS[5], 4, "-60")
    rows[7] = damaged(CALLS[7], 1, "=yesterday")
    load(alpha, f"Calls of the day\n\n{HEADER}{''.join(rows[:4])}\n,,,,,,\n{''.join(rows[4:])}")

    def listed():
        return [
            (row["file"], row["row"], row["column"], row["value"])
            for row in alpha.request("GET", f"{PATH}/rows")["rows"]
        ]

    assert listed() == [
        ("calls.csv", 7, "Called Number", "+44207946O003"),
        ("calls.csv", 11, "Billsec", "-60"),
        ("calls.csv", 13, "Answer Time", "=yesterday"),
    ]
    download = list(csv.DictReader(io.StringIO(alpha.request("GET", f"{PATH}/export"))))
    assert [(row["Row"], row["Value"]) for row in download][2] == ("13", "'=yesterday")

    rows[3] = CALLS[3].row()
    rows[7] = CALLS[7].row()
    load(alpha, HEADER + "".join(rows), "second.csv")
    assert listed() == [("second.csv", 7, "Billsec", "-60")]
    load(alpha, export(CALLS[5:6]), "third.csv")
    assert listed() == []
    assert amounts(alpha) == amounts_of(CALLS)


@pytest.mark.parametrize("is_download", [False, True])
def test_a_file_of_corrected_rows_gets_no_warning_about_the_calls_of_its_hours(alpha, is_download):
    rows = [damaged(call, 4, "long") if at in {3, 20} else call.row() for at, call in enumerate(CALLS)]
    load(alpha, HEADER + "".join(rows))
    corrected = export([CALLS[3], CALLS[20]])
    if is_download:
        header, *lines = csv.reader(io.StringIO(alpha.request("GET", f"{PATH}/export")))
        for line, call in zip(lines, (CALLS[3], CALLS[20]), strict=True):
            line[header.index("Billsec")] = call.row().split(",")[4]
        csv.writer(text := io.StringIO()).writerows([header, *lines])
        corrected = text.getvalue()
    previews = [alpha.import_file(text, choices=UTC, is_preview=True) for text in (corrected, export(CALLS))]
    assert [bool(report["already_received"]) for report in previews] == [False, True]
    load(alpha, corrected, "corrected.csv")
    assert [each["text"] for each in list_sources(alpha)["questions"] if each["kind"] == "parallel_sources"] == []
    assert (review(alpha)["obstacles"], amounts(alpha)) == ([], amounts_of(CALLS))


def test_discarding_one_file_leaves_the_rows_of_another(alpha):
    for name, calls in (("one.csv", CALLS[:20]), ("two.csv", CALLS[20:])):
        load(alpha, export(calls[1:]) + damaged(calls[0], 4, "long"), name)
    (group,) = alpha.request("GET", PATH)["groups"]
    act(alpha, "discard", file=next(file["id"] for file in group["files"] if file["name"] == "one.csv"))
    assert [row["file"] for row in alpha.request("GET", f"{PATH}/rows")["rows"]] == ["two.csv"]


def test_a_corrected_row_replaces_its_recorded_call(alpha):
    wrong = export([*CALLS[:9], CALLS[9]._replace(talk_s=CALLS[9].talk_s + 600), *CALLS[10:]])
    load(alpha, wrong)
    load(alpha, export(CALLS), "corrected.csv")
    act(alpha, "replace")
    assert amounts(alpha) == amounts_of(CALLS)
    for text in (wrong, export(CALLS)):
        load(alpha, text, "again.csv")
        assert (amounts(alpha), alpha.request("GET", PATH)["groups"]) == (amounts_of(CALLS), [])


def test_a_repeated_page_is_held_until_it_is_discarded(alpha):
    load(alpha, export(CALLS[:25] + CALLS[20:]))
    assert amounts(alpha) == amounts_of(CALLS)
    assert [group["cdrs"] for group in alpha.request("GET", PATH)["groups"]] == [5]
    act(alpha, "discard")
    assert amounts(alpha) == amounts_of(CALLS)


def test_one_confirmation_records_the_identical_rows_of_a_source(alpha):
    first, second = [*CALLS[:20], CALLS[3]], [*CALLS[20:], CALLS[23]]
    load(alpha, export(first))
    act(alpha, "record", always=True)
    load(alpha, export(second), "second.csv")
    assert amounts(alpha) == amounts_of(first + second)


def test_a_closing_right_after_the_import_of_an_old_month_does_not_overlook_it(tmp_path):
    day = DAY - timedelta(70)
    with virtual_carrier(tmp_path, kind=Carrier) as alpha:
        alpha.add_partners(first_day=day)
        alpha.deliver(CALLS[:1], "live")
        alpha.import_file(export(make_calls(40, day)), choices=UTC)
        report = alpha.request("POST", "/v1/books/closing", {"last_day": str(day), "is_preview": True})
    assert report["periods"] or report["problems"]
