"""One command does each job, for a partner that runs ledgerd (beta) and for one that does not (gamma)."""

import json
import shlex
from datetime import timedelta
from pathlib import Path

import pytest
from typer.testing import CliRunner

from ledgerd.cli import ledgerctl
from tests.integration.service.whole_way_kit import TwoServices, until
from tests.virtual.dates import START

pytestmark = pytest.mark.usefixtures("virtual_machine")

DAY = str(START.date() - timedelta(3))
HEADER = "prefix,destination,rate,increment,currency\n"
DECK = f"{HEADER}44,UK,0.60,1/1,EUR\n33,France,0.30,1/1,EUR\n"


@pytest.fixture
def pair(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("first.csv").write_text(DECK)
    Path("new.csv").write_text(f"{HEADER}44,UK,0.50,1/1,EUR\n")
    with TwoServices(tmp_path, monkeypatch) as services:
        services.agree(DECK, first_day=DAY, notice_days=7)
        run(services.alpha, "partner add gamma --trunk 198.51.100.1 --prices first.csv")
        until(lambda: invoke(services.alpha, "account gamma").exit_code == 0)
        yield services


def invoke(service, line, program=ledgerctl):
    return CliRunner().invoke(program.app, [*shlex.split(line), "--home", str(service.carrier.path)])


def run(service, line):
    return service.command(*shlex.split(line))


def test_rates_are_uploaded_or_sent_as_a_notice(pair):
    alpha = pair.alpha
    assert "Nothing was stored" in run(alpha, f"rates change gamma --prices new.csv --from {DAY} --amend --preview")
    assert "Preview of a rate notice" in run(alpha, "rates change beta --prices new.csv --preview")
    assert "removed" in run(alpha, "rates change beta --prices new.csv --preview --replace")
    assert "new.csv" not in run(alpha, "rates list gamma")
    assert "no rate notices" in run(alpha, "rates list beta")

    run(alpha, f"rates change gamma --prices new.csv --from {DAY} --amend")
    run(alpha, "rates change beta --prices new.csv --from today")
    assert "new.csv" in run(alpha, "rates list gamma")
    (notice,) = until(lambda: json.loads(run(pair.beta, "rates list alpha --json")))
    assert (notice["decreases"], notice["removed"]) == (1, 0)

    for line, error in {
        "rates change beta --their-prices new.csv": "changes its own rates",
        "rates change beta": "--prices is required",
        "rates change beta --prices new.csv --increment 60/60": "only applies to a partner without ledgerd",
        "rates change beta --prices new.csv --amend --replace": "mutually exclusive",
        "rates change gamma --prices new.csv": "is required",
        f"rates change gamma --prices new.csv --from {DAY} --json": "only applies to a partner that runs ledgerd",
        "rates list --chain alpha-own": "a partner is required",
    }.items():
        assert error in str(invoke(alpha, line).exception), line


def test_notes_are_proposed_or_entered_in_the_books(pair):
    def booked(partner):
        currencies = json.loads(run(pair.alpha, f"books show {partner} --json"))["currencies"]
        return {line["reference"]: (line["debit"], line["credit"]) for sums in currencies for line in sums["lines"]}

    alpha = pair.alpha
    assert "by 5.00 EUR in gamma's favour" in run(alpha, f"note credit gamma {DAY} 5 --reason C1")
    assert "by 6.00 EUR in gamma's favour" in run(alpha, "note debit gamma none 6 --reason D1 --issued-by partner")
    assert "by 7.00 EUR in your favour" in run(alpha, f"note debit beta none 7 --reason D2 --books-only --date {DAY}")
    assert "by 8.00 EUR in your favour" in run(alpha, f"note credit beta {DAY} 8 --reason C2 --issued-by partner")
    assert "requires a period" in str(invoke(alpha, "note debit beta none 9 --reason D3").exception)
    assert "cannot be dated" in str(invoke(alpha, f"note debit beta {DAY} 9 --reason D3 --date today").exception)

    hint = run(alpha, f"note debit beta {DAY} 9 --reason D3").rpartition("ledgerctl ")[2]
    until(lambda: "D3" in run(pair.beta, "note list alpha"))
    assert "accepted" in run(pair.beta, hint)
    assert (booked("gamma").keys(), booked("beta").keys()) == ({"C1", "D1"}, {"D2", "C2"})


def test_an_account_is_shown_by_period_or_by_destination(pair):
    for partner in ("beta", "gamma"):
        assert run(pair.alpha, f"account {partner}").startswith(f"Account with {partner}")
        calls = run(pair.alpha, f"account {partner} {DAY}")
        assert calls.startswith(f"Calls with {partner} from {DAY}")
