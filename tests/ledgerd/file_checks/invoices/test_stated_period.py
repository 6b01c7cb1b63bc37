"""An invoice is checked against the calls of the period that it states, also if another month suits its rates."""

from datetime import date, timedelta

import pytest

from ledgerd.file_checks.invoices.invoice_check import check_invoice
from ledgerd.file_checks.verdict.choices import Choices

DECK = """Prefix,Destination,Rate EUR,Increment,Effective date
49,Germany,0.10,1/1,2026-01-01
49,Germany,0.14,1/1,2026-12-01
"""
NOVEMBER = (date(2026, 11, 1), date(2026, 11, 30))
DECEMBER = (date(2026, 12, 1), date(2026, 12, 31))


def check(folder, heading, *, minutes, rate, december_s=600):
    """Check an invoice against one call a day from 19 November to 12 December, which has 120 minutes in November."""
    days = [date(2026, 11, 19) + timedelta(days=count) for count in range(24)]
    calls = "".join(f"{day}T12:00:00Z,{600 if day.month == 11 else december_s},+493012345678\n" for day in days)
    (folder / "ours.csv").write_text(f"answer,billsec,called\n{calls}")
    (folder / "deck.csv").write_text(DECK)
    line = f"Germany,12,{minutes},{rate:.2f},{minutes * rate:.2f}"
    (folder / "invoice.csv").write_text(f"{heading}\nDestination,Calls,Minutes,Rate,Amount EUR\n{line}\n")
    with check_invoice(folder / "invoice.csv", folder / "ours.csv", folder / "deck.csv", Choices()) as result:
        return result.period, result.difference, result.is_provisional


@pytest.mark.parametrize("heading", ["Billing period: November 2026", "1 - 30 November 2026"])
def test_an_early_increase_does_not_move_the_invoice_to_the_next_month(tmp_path, heading):
    assert check(tmp_path, heading, minutes=120, rate=0.14)[:2] == (NOVEMBER, 48_000)


@pytest.mark.parametrize("heading", ["Invoice for November 2026", "Invoice"])
def test_rates_do_not_choose_between_months_with_the_same_minutes(tmp_path, heading):
    *_, is_provisional = check(tmp_path, heading, minutes=120, rate=0.14)
    assert is_provisional


def test_the_minutes_of_another_month_raise_a_question(tmp_path):
    period, _, is_provisional = check(tmp_path, "Billing period: November 2026", minutes=180, rate=0.14, december_s=900)
    assert (period, is_provisional) == (NOVEMBER, True)


@pytest.mark.parametrize(
    ("heading", "december_s"),
    [
        ("Billing period: November 2026", 600),
        ("Billing period: November 2026", 900),
        ("Invoice for November 2026", 900),
    ],
)
def test_an_honest_invoice_for_a_part_of_a_month_is_firm(tmp_path, heading, december_s):
    assert check(tmp_path, heading, minutes=120, rate=0.10, december_s=december_s) == (NOVEMBER, 0, False)


def test_the_minutes_show_the_month_of_an_invoice_that_states_none(tmp_path):
    assert check(tmp_path, "Invoice", minutes=180, rate=0.14, december_s=900) == (DECEMBER, 0, False)
