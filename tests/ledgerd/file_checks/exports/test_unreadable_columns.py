"""A named column is used or refused, and a cell that cannot be read is never replaced by a guess."""

from datetime import UTC, datetime

import pytest

from ledger.errors import InputError
from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.exports.worker import to_documents
from ledgerd.file_checks.verdict.choices import Choices
from tests.ledgerd.file_checks.exports.kit import at, calls_of, documents_of, row, write

NOON_MS = int(datetime(2026, 12, 30, 12, tzinfo=UTC).timestamp()) * 1000


def table(folder, header, *rows):
    (folder / "calls.csv").write_text("\n".join([header, *rows]) + "\n")
    return folder / "calls.csv"


@pytest.mark.parametrize(
    "start",
    [
        "04:00:00 PST 2026-12-30",
        "12:00:00 UTC 2026-12-30",
        "1:00:00 PM CET 30.12.2026",
        "13:00:00 +01:00 2026-12-30",
        "13:00:00 GMT+1, 30 Dec 2026",
        "12:00:00Z 2026-12-30",
    ],
)
def test_the_time_of_day_and_its_zone_may_precede_the_date(tmp_path, start):
    path = table(
        tmp_path, "Start Time,From,To,Duration,Invoice Date", f"{start},+33199001234,+12025550141,65,2027-01-04"
    )
    assert [call.setup_ms for call in calls_of(path)] == [NOON_MS]


@pytest.mark.parametrize("other", ["Invoice Date", "Date", "Billing Date", "Processed"])
@pytest.mark.parametrize("columns", [{}, {"start": "Start Time"}])
def test_no_other_date_replaces_an_unreadable_start(tmp_path, other, columns):
    rows = (f"kl 13h1{n}m 2026.12.30 local,+33199001234,+1202555014{n},65,2027-01-04" for n in range(3))
    with pytest.raises(InputError, match="column Start Time"):
        calls_of(table(tmp_path, f"Start Time,From,To,Duration,{other}", *rows), columns=columns)


@pytest.mark.parametrize("other", ["Date", "Timestamp", "End Time", "Invoice Date"])
@pytest.mark.parametrize("start", ["wk53 d3 13h1{}", "30XII26 1{}h", "D364T1{}"])
def test_no_other_time_replaces_a_start_that_does_not_even_look_like_a_date(tmp_path, other, start):
    rows = (f"{start.format(n)},+33199001234,+1202555014{n},65,2027-01-04 03:0{n}:00" for n in range(3))
    with pytest.raises(InputError, match="column Start Time"):
        calls_of(table(tmp_path, f"Start Time,From,To,Duration,{other}", *rows))


@pytest.mark.parametrize(
    ("cells", "columns"),
    [
        ({"End Time": "2026-11-20 at teatime"}, {}),
        ({"Called Number": "hidden", "CLD": None, "Forwarded by": "+442079460999"}, {}),
        ({"Billsec": "12 ticks"}, {}),
        ({"Kind": "123"}, {"status": "Kind"}),
        ({"Batch": "batch-of-november"}, {"call_id": "Batch"}),
        ({"Ported": "unknown"}, {"lrn": "Ported"}),
    ],
)
def test_an_unreadable_column_of_any_field_is_refused_by_its_name(tmp_path, cells, columns):
    path = write(tmp_path / "calls.csv", [row(serial, **cells) for serial in range(12)])
    with pytest.raises(InputError, match=f"column {next(iter(cells))}"):
        calls_of(path, columns=columns)


def test_a_call_with_only_an_invite_time_is_kept_and_the_others_keep_their_start(tmp_path):
    path = table(
        tmp_path,
        "Caller number,Callee number,Invite time (UTC),Start time (UTC),Duration",
        "+33199001234,+12025550141,2026-12-30 11:59:55,2026-12-30 12:00:00,65",
        "+33199001234,+12025550142,2026-12-30 12:00:07,,0",
    )
    for columns in ({}, {"start": "Start time (UTC)"}):
        calls = calls_of(path, columns=columns)
        assert [(call.setup_ms - NOON_MS, bool(call.answer_ms)) for call in calls] == [(0, True), (7000, False)]


@pytest.mark.parametrize("provisional", [100, 180, 183])
def test_a_provisional_response_leaves_the_other_statuses_in_use(tmp_path, provisional):
    statuses = [(200, 60), (provisional, 0), (486, 9), (503, 0)]
    rows = [row(serial, seconds=seconds, Disposition=status) for serial, (status, seconds) in enumerate(statuses)]
    assert [call.sip_code for call in calls_of(write(tmp_path / "calls.csv", rows))] == [200, 0, 486, 503]


@pytest.mark.parametrize(
    ("cells", "fault"),
    [
        ({"Duration (sec)": -60}, "invalid duration"),
        ({"CLD": "+44207946O001"}, "letter in the called number"),
        ({"CLD": "O2079460001"}, "letter in the called number"),
        ({"CLD": "sip:+4420794g0001@example.com"}, "letter in the called number"),
        ({"CLD": "+44207946000l"}, "letter in the called number"),
    ],
)
def test_a_damaged_cell_rejects_its_row_and_no_other(tmp_path, cells, fault):
    rows = [row(serial, **(cells if serial == 3 else {})) for serial in range(8)]
    documents = documents_of_any(write(tmp_path / "calls.csv", rows))
    assert [fault in str(found.fault) for found in documents] == [serial == 3 for serial in range(8)]


def test_an_end_before_the_answer_is_rejected_outside_the_change_of_summer_time(tmp_path):
    ends = [{"End Time": at(97 * serial + (-20 if serial == 3 else 60)), "Duration (sec)": None} for serial in range(8)]
    documents = documents_of_any(write(tmp_path / "calls.csv", [row(n, **cells) for n, cells in enumerate(ends)]))
    assert ["ends before" in str(found.fault) for found in documents] == [serial == 3 for serial in range(8)]


def test_a_failed_call_may_have_a_negative_duration(tmp_path):
    rows = [row(0, Status="ANSWERED"), row(1, seconds=-1, Status="BUSY")]
    assert [bool(found.source.answer_ms) for found in documents_of(write(tmp_path / "calls.csv", rows))] == [
        True,
        False,
    ]


def documents_of_any(path):
    with ExportFile(path, Choices(timezone="UTC")) as export:
        return to_documents(list(export.rows("imported")))
