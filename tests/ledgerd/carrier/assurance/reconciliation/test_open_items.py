"""The remedy for calls that are in no account names days that cover them, in the agreement's time zone."""

from datetime import datetime

import pytest

from ledger.util.time_units import DAY_MS, QUARTER_HOUR_MS
from ledgerd.carrier.assurance.reconciliation.open_items import make_open_items
from ledgerd.carrier.billing.findings import Finding
from ledgerd.carrier.installation.reconciliation import Size


def item_for(kind, start, length_ms, zone=None, seconds=60):
    from_ms = 1000 * int(datetime.fromisoformat(f"{start}+00:00").timestamp())
    calls = Finding(kind, "beta", from_ms, from_ms + length_ms, Size(1, seconds))
    (item,) = make_open_items([calls], [], "alpha", {"beta": zone} if zone else {})
    return item


@pytest.mark.parametrize(
    ("start", "zone", "ending"),
    [
        ("2027-01-05T03:00", "America/New_York", "--from 2027-01-04"),
        ("2027-01-05T05:00", "America/New_York", "--from 2027-01-05"),
        ("2027-01-05T18:00", "Asia/Singapore", "--from 2027-01-05"),
        ("2027-01-05T03:00", None, "--prices FILE"),
    ],
)
def test_the_suggested_agreement_covers_the_oldest_call(start, zone, ending):
    assert item_for("no_agreement", start, QUARTER_HOUR_MS, zone).command.endswith(ending)


@pytest.mark.parametrize(
    ("zone", "days", "period"),
    [("UTC", 1, "2027-01-05"), ("Asia/Singapore", 1, "2027-01-05..2027-01-06"), ("UTC", 35, "2027-01-05..2027-02-04")],
)
def test_the_suggested_correction_covers_the_calls_as_far_as_one_period_can(zone, days, period):
    assert f" beta {period} " in item_for("unreferenced", "2027-01-05T00:00", days * DAY_MS, zone).command


def test_an_unknown_duration_is_not_shown_as_zero():
    assert item_for("dead_letters", "2027-01-05T00:00", 1, seconds=0).text.startswith("1 call with beta that")
