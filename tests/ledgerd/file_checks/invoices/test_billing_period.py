"""The billing period and its time zone, as people write them."""

from datetime import UTC, datetime, timedelta

import pytest

from ledgerd.file_checks.invoices.billing_period import Period, find_periods, find_zone
from ledgerd.file_checks.invoices.invoice_table import InvoiceLine
from ledgerd.file_checks.invoices.period_choice import HourSums, choose_period
from ledgerd.file_checks.verdict.choices import Choices

LINE = InvoiceLine(1, "calls", "Germany", "", None, None, None, 0, "")
HOURS = [
    HourSums(int(datetime(2026, 10, 29, 12, tzinfo=UTC).timestamp() + day * 86_400) * 1000, 1, 60, 100)
    for day in range(40)
]
NOVEMBER = """Period: 2026-11-01 to 2026-11-30
Issued: 02 Dec 2026   Payment due: 16 Dec 2026 | Period: 01 Nov 2026 - 30 Nov 2026
Invoice date 02/12/2026 | Service month: November 2026
Billing period: 2026-11-01 00:00:00 - 2026-12-01 00:00:00 (GMT)
From: 2026-11-01 00:00:00 | To: 2026-11-30 23:59:59
Period start  2026-11-01 00:00:00 | Period end  2026-11-30 00:00:00
2026-11-01T00:00:00Z - 2026-11-30T23:59:59Z
Start date: 11/01/2026 12:00 AM  End date: 11/30/2026 11:59 PM
Usage 01/11/2026-01/12/2026
November 1st - 30th, 2026
Nov 1 - Dec 1, 2026
1 - 30 November 2026
01-Nov-26 to 30-Nov-26
1 Nov 2026 - 30 Nov
01.11. - 30.11.26
Sun 1 Nov 2026 to Mon 30 Nov 2026
Abrechnungszeitraum 01.-30.11.2026 | Rechnungsdatum 02.12.2026
Leistungszeitraum vom 1. November 2026 bis 30. November 2026
Periodo: del 1 al 30 de noviembre de 2026
Billing month 11/2026
Period 2026-11
Nov-26
Rental period: 01/12/2026 - 31/12/2026 | Call period: 01/11/2026 - 30/11/2026"""


@pytest.mark.parametrize("text", NOVEMBER.splitlines())
def test_billing_period_is_parsed_from_each_spelling(text):
    assert choose_period(text.split(" | "), [LINE], HOURS, Choices()).period == Period.from_option("2026-11")


@pytest.mark.parametrize(
    "text",
    [
        "Issued: 02 Dec 2026 - Due: 16 Dec 2026",
        "Invoice date: 2026-12-02 | Due date: 2026-12-16",
        "Invoice no. 2026/12",
        "Date 02.12.2026",
        "France 1 Nov - 15 Nov 54 259.1 44.04",
    ],
)
def test_issue_and_due_dates_are_not_taken_for_the_billing_period(text):
    period, _, (guess,) = choose_period(text.split(" | "), [LINE], HOURS, Choices())
    assert (period, guess.alternatives[0].options) == (None, {"period": "2026-11"})


@pytest.mark.parametrize(
    ("text", "hours"),
    [
        ("2026-11-01 - 2026-11-30 (GMT-5)", -5),
        ("Time zone: Asia/Kolkata", 5.5),
        ("All times are CET", 1),
        ("2026-11-01 00:00 +02:00", 2),
    ],
)
def test_time_zone_is_detected_from_the_invoice_text(text, hours):
    assert datetime(2026, 11, 20, tzinfo=find_zone(["EST Telecom Ltd", text])).utcoffset() == timedelta(hours=hours)


@pytest.mark.parametrize(
    "text",
    [
        "28 Dec - 3 Jan 2027",
        "28th December to 3rd January, 2027",
        "Dec 28 - Jan 3, 2027",
        "28.12. - 03.01.2027",
        "28/12-03/01/2027",
        "12/28 - 01/03/2027",
        "28-Dec - 03-Jan-2027",
        "28. Dezember bis 3. Januar 2027",
        "del 28 de diciembre al 3 de enero de 2027",
        "Mon 28 Dec \u2013 Sun 3 Jan 2027",
        "Monday, December 28 to Sunday, January 3, 2027",
        "Montag, 28.12.2026 bis Sonntag, 03.01.2027",
        "28 Dec - 3 Jan 27",
        "28 Dec 2026 - 3 Jan",
        "Dec 28, 2026 - Jan 3 (week 53)",
        "28 Dec. 2026 - 3 Jan. 2027",
        "December 28, 2026 - January 3rd, 2027",
    ],
)
def test_a_range_with_one_year_may_cross_new_year(text):
    assert {str(stated.period) for stated in find_periods([f"Period: {text}"])} == {"2026-12-28 to 2027-01-03"}


def test_a_range_within_a_year_gains_no_reading_across_new_year():
    """With the month first, these would be May 2026 to April 2027."""
    assert {str(stated.period) for stated in find_periods(["05.01. - 04.02.2027"])} == {"2027-01-05 to 2027-02-04"}
