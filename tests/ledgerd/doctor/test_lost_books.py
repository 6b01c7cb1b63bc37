"""Lost books must not look like new ones, in which every paid period is unpaid."""

import shutil
from datetime import date

import pytest
from msgspec.structs import replace

from ledger.errors import StoreError
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.books.facts import BilledPeriod
from ledgerd.carrier.billing.books.requests import PaymentRequest
from ledgerd.carrier.upgrades.steps import convert_directory
from ledgerd.doctor.file_findings import examine_files
from ledgerd.rating.periods import parse_period_days
from tests.kits.carrier_kit import make_carrier
from tests.ledgerd.carrier.billing.books.kit import Books
from tests.ledgerd.carrier.billing.books.test_entries import RELEASED


@pytest.mark.parametrize("damage", [lambda file: file.unlink(), lambda file: file.write_text("{")])
def test_lost_payments_are_reported(tmp_path, damage):
    carrier, days = make_carrier(tmp_path, "alpha"), parse_period_days("2027-01")
    books = Books(carrier.path)
    books.add_periods([BilledPeriod("beta", days, "ab", "EUR", revenue=10_000, cost=0, booked_day=days[1] + 1)])
    books.record(
        PaymentRequest(partner="beta", period="2027-01", date=date(2027, 2, 1), reference="TR-1"),
        "ann",
        (days[1] + 1) * DAY_MS,
    )
    assert list(examine_files(carrier)) == []

    damage(carrier.books)
    with pytest.raises(StoreError, match="the books are missing or damaged"):
        Books(carrier.path).read()
    (finding,) = examine_files(carrier)
    assert str(carrier.books) in str(finding)

    carrier.books.unlink(missing_ok=True)
    carrier.books.with_name("books.head").unlink()
    assert Books(carrier.path).read().log == ()


@pytest.mark.parametrize("has_copy", [True, False])
def test_books_that_lost_their_conversion_are_repaired_with_or_without_the_earlier_file(tmp_path, has_copy):
    carrier = make_carrier(tmp_path, "alpha")
    file, marker = carrier.path / "books.json", carrier.path / "books.payments"
    shutil.copy(RELEASED / "books.json", file)
    marker.touch()
    convert_directory(carrier)
    earlier = Books(carrier.path).read()
    Books(carrier.path).pay("2027-01", "1")
    # The log is damaged from its first line on, and there is no backup of it.
    carrier.books.write_bytes(b"")
    carrier.books.with_name("books.head").unlink()
    (finding,) = examine_files(carrier)
    assert "books.json" in finding.what

    if has_copy:
        shutil.copy(RELEASED / "books.json", file)
    else:
        file.unlink()
        (finding,) = examine_files(carrier)
        assert "books.json" in finding.what
        marker.unlink()
    assert list(examine_files(carrier)) == []
    convert_directory(carrier)
    books = Books(carrier.path)
    if not has_copy:
        assert books.read().log == ()
        books.add_periods(earlier.periods)
    payment = books.pay("2027-01", "1")
    repaired = Books(carrier.path).read()
    # Periods that are booked again count as new ones.
    periods = tuple(replace(period, has_accrual_account=not has_copy) for period in earlier.periods)
    assert (repaired.periods, repaired.log) == (periods, (*(earlier.log if has_copy else ()), payment))
