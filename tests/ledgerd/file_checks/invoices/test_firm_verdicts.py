"""A verdict is firm only if the invoice is for our traffic and agrees with itself; otherwise it names the cause."""

import json
from contextlib import closing
from datetime import UTC, datetime

import pytest

from ledger.errors import ConfigError, LedgerError
from ledgerd.file_checks.invoices.call_sums import CallGroup, CallSums
from ledgerd.file_checks.invoices.invoice_check import check_invoice
from ledgerd.file_checks.invoices.invoice_table import InvoiceLine
from ledgerd.file_checks.invoices.line_groups import LineGroup
from ledgerd.file_checks.invoices.period_choice import HourSums, choose_period
from ledgerd.file_checks.invoices.report import invoice_json
from ledgerd.file_checks.invoices.traffic import traffic_guesses
from ledgerd.file_checks.verdict.choices import Choices, add_options
from ledgerd.file_checks.web.messages import RunCheck, WritePackage
from ledgerd.file_checks.web.worker import Worker

DECK = "prefix,destination,rate,increment\n49,Germany,0.10,1/1\n94,Sri Lanka,0.20,1/1\n1,United States,0.30,1/1\n"
HEADER = "Destination,Calls,Minutes,Rate,Amount\n"
GERMAN = [f"+49302312510{at}" for at in range(6)]
LINE = InvoiceLine(1, "calls", "Germany", "", None, None, None, 10_000, "")


def write(folder, lines, numbers):
    """Write an invoice, calls of ten minutes and the deck. Numbers of seven digits were not answered."""
    calls = [f"2026-11-10 10:{at:02}:00,{number},{600 * (len(number) > 7)}\n" for at, number in enumerate(numbers)]
    texts = {"invoice.csv": HEADER + lines, "ours.csv": "start,called,billsec\n" + "".join(calls), "deck.csv": DECK}
    for name, text in texts.items():
        (folder / name).write_text(text)
    return [folder / name for name in texts]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "numbers"),
    [
        ("Sri Lanka,6,60,0.20,12.00\n", [f"011255019{at}" for at in range(6)]),
        ("United States,6,60,0.30,18.00\n", [*(f"415555017{at}" for at in range(6)), "5550100", "5550101"]),
    ],
    ids=["rare country", "local numbers"],
)
def test_the_invoice_shows_the_country_of_national_numbers(line, numbers, tmp_path):
    with check_invoice(*write(tmp_path, line, numbers), Choices()) as check:
        result = json.loads(json.dumps(invoice_json(check)))
    assert (result["amount_ours"], result["provisional"]) == (line.split(",")[-1].strip(), False)


@pytest.mark.slow
def test_an_agreeing_rate_does_not_show_the_country_of_national_numbers(tmp_path):
    """These numbers are valid in Brazil and in Germany, and neither reading gives the invoice's minutes."""
    numbers = [f"49{32 + at % 2}2216{at:02}" for at in range(12)]
    with check_invoice(
        *write(tmp_path, "Germany,6,60,0.10,6.00\nSri Lanka,6,60,0.20,12.00\n", numbers), Choices()
    ) as check:
        assert invoice_json(check)["provisional"]


@pytest.mark.slow
@pytest.mark.parametrize("currency", ["USD", "RUB", "VND", "NZD"])
def test_a_deck_in_another_currency_is_refused(currency, tmp_path):
    invoice, ours, deck = write(tmp_path, "Germany,6,60,0.10,6.00\n", GERMAN)
    invoice.write_text(invoice.read_text().replace("Amount", f"Amount {currency}"))
    deck.write_text(DECK.replace("rate", "rate EUR"))
    with pytest.raises(LedgerError, match="currenc"):
        check_invoice(invoice, ours, deck, Choices())


@pytest.mark.slow
def test_no_letter_is_written_for_an_invoice_of_other_traffic(tmp_path, monkeypatch):
    write(tmp_path, "Sri Lanka,6,60,0.20,12.00\n", GERMAN)
    monkeypatch.chdir(tmp_path)
    with closing(Worker(tmp_path / "dispute.zip")) as worker:
        files = {"invoice": ["invoice.csv"], "ours": ["ours.csv"], "price": ["deck.csv"]}
        findings = worker.answer(RunCheck(files, Choices())).findings
        assert "no line for your calls to Germany" in findings.questions[0].text
        assert findings.package_note.startswith("No letter")
        assert not findings.has_package
        with pytest.raises(ConfigError, match="no letter can be written"):
            worker.answer(WritePackage())
    assert not (tmp_path / "dispute.zip").exists()


@pytest.mark.parametrize(
    ("invoiced", "ours", "last_day", "confirmed", "advice"),
    [
        (100, 90, 30, (), None),
        (400, 100, 30, (), None),
        (400, 100, 7, (), "cover only"),
        (2000, 100, 30, (), "--include-lines Germany"),
        (2000, 100, 30, ("Germany",), None),
        (100, 400, 30, (), "--where"),
    ],
)
def test_enough_of_each_side_must_have_a_counterpart(invoiced, ours, last_day, confirmed, advice):
    group = LineGroup([LINE._replace(calls=invoiced)], [CallGroup("ours", "", "Germany", 1, None, "", CallSums(ours))])
    first, last, end = (datetime(2026, 11, day, tzinfo=UTC).date() for day in (1, last_day, 30))
    doubts = traffic_guesses([group], confirmed, period=(first, end), days=(first, last))
    assert [advice in str(doubt.statement()) for doubt in doubts] == ([True] if advice else [])


@pytest.mark.slow
def test_a_line_that_contradicts_itself_is_provisional_until_confirmed(tmp_path):
    files = write(tmp_path, "Germany,6,60,0.10,7.00\n", GERMAN)
    with check_invoice(*files, Choices()) as check:
        (doubt,) = (assumption.guess for assumption in check.assumptions if assumption.is_provisional)
    assert doubt.reading == "invoice.csv, line 2: the amount does not equal the minutes times the rate"
    with check_invoice(*files, add_options(Choices(), doubt.confirm)) as check:
        assert (check.difference, check.is_provisional) == (10_000, False)


@pytest.mark.slow
def test_swapped_invoice_and_deck_are_named_as_such(tmp_path):
    invoice, ours, deck = write(tmp_path, "Germany,6,60,0.10,6.00\n", GERMAN)
    with pytest.raises(ConfigError, match="the invoice and the rate deck appear to be swapped"):
        check_invoice(deck, ours, invoice, Choices())


def test_only_likely_time_zones_are_suggested():
    start_ms = int(datetime(2026, 10, 31, tzinfo=UTC).timestamp()) * 1000
    # Calls of one minute in each hour of 31 October and of November. The invoice has far more.
    hours = [HourSums(start_ms + hour * 3_600_000, 1, 60, 100) for hour in range(31 * 24 - 20)]
    choice = choose_period(["Period: November 2026"], [LINE._replace(calls=900)], hours, Choices(), currency="EUR")
    assert [other.reading for guess in choice.guesses for other in guess.alternatives] == ["they are in UTC+3"]
