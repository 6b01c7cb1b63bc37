"""``today`` and ``yesterday`` stand for dates, in the time zone that applies to the command."""

from datetime import datetime
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from ledgerd.cli.common.day_names import resolve_days
from ledgerd.cli.ctl.records import Filters
from ledgerd.cli.ledgerctl import app
from ledgerd.cli.settle import agreement
from ledgerd.cli.settle.file_options import FileOptions
from ledgerd.rating.periods import format_day

NOW = datetime.fromisoformat("2027-03-01T02:00Z")
"""It is still February in New York."""


@pytest.fixture(autouse=True)
def _clock(monkeypatch):
    monkeypatch.setattr("ledgerd.cli.common.day_names.now_ms", lambda: int(NOW.timestamp()) * 1000)


@pytest.mark.parametrize(
    ("text", "dates"),
    [
        ("today", "2027-03-01"),
        ("Yesterday", "2027-02-28"),
        ("2027-02-10..yesterday", "2027-02-10..2027-02-28"),
        ("2027-02", "2027-02"),
        ("yesterdays", "yesterdays"),
    ],
)
def test_names_of_days_become_dates(text, dates):
    assert resolve_days(text) == dates


def test_a_search_takes_days_in_utc():
    assert Filters(from_="yesterday", until="today").query() == {"from": "2027-02-28", "until": "2027-03-01"}


def test_a_file_check_takes_days_in_the_time_zone_of_the_file():
    assert FileOptions(timezone="America/New_York").resolve_period("yesterday") == "2027-02-27"


@pytest.mark.parametrize(
    ("options", "day"), [("", "2027-02-28"), ("--billing-timezone America/New_York", "2027-02-27")]
)
def test_an_offer_begins_yesterday_in_its_billing_time_zone(options, day, tmp_path, monkeypatch):
    (deck := tmp_path / "deck.csv").write_text("prefix,rate,currency\n44,0.10,EUR\n")
    drafts = []
    monkeypatch.setattr(
        agreement.SettlementOptions, "open_shared", lambda *_, signs: SimpleNamespace(member_id="alpha")
    )
    monkeypatch.setattr(agreement, "_send_offer", lambda _at, _settlement, draft: drafts.append(draft))
    line = f"agreement propose beta --prices {deck} --from yesterday --submit-key a --member-secret b {options}"
    CliRunner().invoke(app, line, catch_exceptions=False)
    assert [format_day(draft.first_day) for draft in drafts] == [day]
