"""A month's end by command and route: from calls to the closing balance, on the start page and in the exports."""

import csv
import json
import shlex
from decimal import Decimal

import pytest
from typer.testing import CliRunner

from ledgerd.cli import ledgerctl
from tests.integration.service.books_kit import carrier_with_open_periods, check_invoice, periods_before
from tests.integration.service.whole_way_kit import RefusedError, until, until_equal
from tests.virtual.dates import START

FIRST, SECOND, LAST_MONTH = periods_before(START)
pytestmark = pytest.mark.usefixtures("virtual_machine")


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    with carrier_with_open_periods(tmp_path, monkeypatch) as service:
        yield service


def close_all(alpha):
    result = CliRunner().invoke(ledgerctl.app, ["books", "close", SECOND, "--home", str(alpha.carrier.path)])
    assert result.exit_code == 1
    return result.output


def test_damaged_books_are_not_reported_as_having_no_open_periods(alpha):
    log = alpha.carrier.path / "books.log"
    log.write_bytes(log.read_bytes().replace(b'"time_ms":', b'"time_ms": ', 1))
    output = close_all(alpha)
    assert "line 1 was changed" in output
    assert "no open periods" not in output


def start_page(alpha, column):
    positions = alpha.request("GET", "/v1/money")["partners"]
    return {
        each["partner"]: Decimal(each[column]["receivable"]) - Decimal(each[column]["payable"]) for each in positions
    }


def test_all_views_have_the_same_closing_balance(alpha, tmp_path):
    def run(line):
        return alpha.command(*shlex.split(line))

    def read(name):
        return list(csv.DictReader((tmp_path / name).read_text().splitlines()))

    assert alpha.request("GET", "/v1/payments")["periods"] == []
    output = close_all(alpha)
    assert len(alpha.request("GET", "/v1/payments")["periods"]) == 4
    assert f"beta {FIRST} closed: beta pays alpha 111 JPY" in output
    assert f"delta {SECOND} blocked:" in output
    assert "Obstacle for delta: Some calls with delta have no rate" in output
    assert (output.count(" closed:"), close_all(alpha).count(" closed:")) == (4, 0)

    assert "of which 8 is on account" in run(
        f"payments record beta {FIRST},{SECOND} --amount 230 --date today --reference T1"
    )
    run("books write-off beta --amount 3 --reference Rounding")
    run("books opening-balance beta 1000 --owed-to us --date 2020-01-01")
    run(f"books monthly-fee beta 500 --issued-by us --from {LAST_MONTH} --reference Trunk")
    run("note debit beta none 40 --reason D1")
    run("payments record beta --direction received --amount 100 --date today --reference T2")
    wrong = run("books fee beta 9 --issued-by partner --reference Wrong").split()[2].rstrip(":")
    run(f"books reverse {wrong} --reason Mistake")
    run(f"books end-fee {json.loads(run('books show beta --json'))['monthly_fees'][0]['id']} {LAST_MONTH}")
    assert "1000 + charges 722 + notes 43 - payments 330 = closing balance 1435" in run("books show beta")

    assert "0.02 EUR in gamma's favour" in run(f"books accept-invoice gamma {FIRST} 10.02 --reference I1")
    check_invoice(alpha, SECOND)
    assert start_page(alpha, "in_doubt")["gamma"] == 4
    run(f"books accept-invoice gamma {SECOND} 14 --hold-back difference --reference I2")
    run(f"note credit gamma {SECOND} 2.50 --issued-by partner --reason C1")
    run(f"books release gamma {SECOND} --amount 1 --reference Agreed")
    assert "10.02 EUR sent" in run(f"payments record gamma {FIRST} --date today --reference T3")

    expected = {"beta": 1435, "gamma": -11}
    until_equal(lambda: start_page(alpha, "balance"), expected | {"delta": 0})
    assert start_page(alpha, "in_doubt")["gamma"] == Decimal("-0.50")
    run("books accounts --set partner=debtors:{partner}")
    for arguments in ("plain.csv", "balanced.csv --balanced", "books.journal"):
        run(f"payments journal 2020-01..2099-12 {tmp_path}/{arguments}")
    assert f"\n{FIRST} (" in (tmp_path / "books.journal").read_text()
    for name, balance in expected.items():
        run(f"books show {name} --out {tmp_path}/{name}.csv")
        assert Decimal(read(f"{name}.csv")[-1]["balance"]) == balance
        for file, column, value in (("plain.csv", "partner", name), ("balanced.csv", "account", f"debtors:{name}")):
            rows = [row for row in read(file) if row[column] == value]
            assert sum(Decimal(row["debit"]) - Decimal(row["credit"]) for row in rows) == balance
    assert all(row["recorded_by"].endswith("(admin)") for row in read("plain.csv"))

    words = run("token new auditor --role settle-read").split()
    token = max((word for word in words if "/" not in word), key=len)
    until(lambda: alpha.request("GET", "/v1/books/accounts/beta", token=token))
    for path in ("entries", f"entries/{wrong}/reversal", "monthly-fees", "monthly-fees/1/end", "closing"):
        with pytest.raises(RefusedError, match=r"^403"):
            alpha.request("POST", f"/v1/books/{path}", {}, token=token)
    with pytest.raises(RefusedError, match=r"^404"):
        alpha.request("GET", "/v1/books/accounts/nobody")


def test_a_credit_note_for_a_disputed_invoice_outside_the_books_gets_a_warning(alpha):
    close_all(alpha)
    check_invoice(alpha, SECOND)
    note = {"partner": "gamma", "kind": "credit_note", "creditor": "partner", "amount": "4", "date": SECOND}
    assert alpha.request("POST", "/v1/books/entries", note | {"period": FIRST, "reference": "C1"})["warnings"] == []
    (warning,) = alpha.request("POST", "/v1/books/entries", note | {"period": SECOND, "reference": "C2"})["warnings"]
    assert "accept the invoice in full: 14.00 EUR" in warning
    alpha.command("books", "accept-invoice", "gamma", SECOND, "14", "--reference", "I1")
    second = ["books", "accept-invoice", "gamma", SECOND, "15", "--reference", "I2", "--home", str(alpha.carrier.path)]
    refused = CliRunner().invoke(ledgerctl.app, second)
    assert refused.exception.hint == "Use --replaces I1, or --additional if both are owed"
    assert start_page(alpha, "balance")["gamma"] == -(10 - 4) - (14 - 4)
