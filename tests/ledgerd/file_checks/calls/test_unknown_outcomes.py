"""Calls with a duration whose cause says that they were not answered."""

import pytest

from ledgerd.file_checks.calls.call_file_pricing import rate_calls
from ledgerd.file_checks.invoices.invoice_check import check_invoice
from ledgerd.file_checks.verdict.choices import Choices, add_options


def rate(folder, name, cells, choices=None):
    """Return the charge in cents, at 0.10 for each call, and the doubts about which calls were answered."""
    rows = (
        f"2026-12-10 {place // 60:02}:{place % 60:02}:00;+442079460001;+49171392{place:04};{20 + place % 9};{cell}\n"
        for place, cell in enumerate(cells)
    )
    (folder / "ours.csv").write_text(f"date;caller;called;duration;{name}\n{''.join(rows)}")
    (folder / "deck.csv").write_text("prefix,rate (EUR/min),increment\n49,0.10,60/60\n")
    with rate_calls(folder / "ours.csv", folder / "deck.csv", choices or Choices(timezone="UTC")) as files:
        doubts = [guess for guess in files.guesses() if guess.subject == "answer status"]
        return files.first_row("SELECT sum(price) FROM ours_price")[0] // 100, doubts


@pytest.mark.parametrize(
    ("name", "answered", "failed"),
    [
        ("hangup_cause", ["NORMAL_CLEARING"] * 4, ["ORIGINATOR_CANCEL", "NO_USER_RESPONSE", "CALL_REJECTED"]),
        ("x7", ["NORMAL_CLEARING", "MEDIA_TIMEOUT"], ["NO_ANSWER", "NORMAL_CIRCUIT_CONGESTION"]),
        ("Ende", ["Normal call clearing (16)"] * 2, ["User busy (17)", "No answer from user (19)"]),
        ("Q850 cause", ["16", "16", "31", "41"], ["17", "19"]),
        ("info", ["NORMAL_CLEARING"] * 700, ["USER_BUSY"]),
    ],
)
def test_a_column_of_causes_is_recognised_by_its_values(tmp_path, name, answered, failed):
    """The answer that is offered leaves exactly the answered calls."""
    cells = answered + failed
    charge, (doubt,) = rate(tmp_path, name, cells)
    assert charge == 10 * len(cells)
    choices = Choices(timezone="UTC")
    assert rate(tmp_path, name, cells, add_options(choices, doubt.alternatives[0].options)) == (10 * len(answered), [])
    assert rate(tmp_path, name, cells, add_options(choices, doubt.confirm)) == (charge, [])


@pytest.mark.parametrize(
    ("name", "cells"),
    [
        ("hangup_cause", ["NORMAL_CLEARING", "MEDIA_TIMEOUT", "NORMAL_TEMPORARY_FAILURE", "ALLOTTED_TIMEOUT"]),
        ("customer name", ["Busy Bee Ltd", "No Answer Too Small", "Cancel Culture"]),
        ("channel", ["16", "17", "19"]),
        ("disposition;hangup_cause", ["ANSWERED;NORMAL_CLEARING", "ANSWERED;USER_BUSY"]),
    ],
)
def test_answered_calls_raise_no_doubt(tmp_path, name, cells):
    assert rate(tmp_path, name, cells) == (10 * len(cells), [])


def test_an_invoice_that_bills_the_unanswered_calls_does_not_settle_the_doubt(tmp_path):
    rate(tmp_path, "hangup_cause", ["NORMAL_CLEARING", "NO_ANSWER"] * 4)
    (tmp_path / "invoice.csv").write_text("Prefix,Calls,Minutes,Amount\n49,8,8,0.80\n")
    files = (tmp_path / name for name in ("invoice.csv", "ours.csv", "deck.csv"))
    with check_invoice(*files, Choices(timezone="UTC")) as check:
        doubts = [(each.guess.subject, each.other_amount) for each in check.assumptions if each.is_provisional]
    assert doubts == [("answer status", "0.40")]
