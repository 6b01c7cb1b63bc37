"""The rate deck decides which dollar an invoice means, and which of its lines name a destination."""

import pytest

from ledger.errors import InputError
from ledgerd.file_checks.invoices.invoice_check import check_invoice
from ledgerd.file_checks.invoices.report import invoice_json
from ledgerd.file_checks.verdict.choices import Choices

# Ten calls of 90 s, which cost 4.50 at 0.30 a minute.
CALLS = "start,called,billsec\n" + "".join(f"2026-11-10 10:{at:02}:00,+49302312510{at},90\n" for at in range(10))
HEADER = "Destination,Minutes,Rate,Amount\n"
GERMANY = "Germany,15,0.30,4.50\n"


def check(folder, invoice, *, currency="EUR", destination="France"):
    deck = f"prefix,destination,rate {currency},increment\n49,Germany,0.30,1/1\n7723,{destination},0.20,1/1\n"
    texts = {"invoice.csv": invoice, "ours.csv": CALLS, "deck.csv": deck}
    for name, text in texts.items():
        (folder / name).write_text(text)
    with check_invoice(*(folder / name for name in texts), Choices()) as result:
        return invoice_json(result)


@pytest.mark.slow
@pytest.mark.parametrize(
    "invoice",
    [
        "Destination,Minutes,Rate,Amount,Currency\nGermany,15,0.30,4.50,USD\n",
        HEADER + "Germany,15,0.30,US$4.50\n",
        HEADER + "Germany,15,0.30,4.50 usd\n",
        HEADER + GERMANY + "Total,,,USD 4.50\n",
        "Destination,Minutes,Rate,Amount (usd)\nGermany,15,0.30,$4.50\n",
        "Destination,Minutes,Rate US$,Amount\nGermany,15,0.30,$4.50\n",
    ],
)
def test_us_dollars_are_not_compared_with_a_deck_in_another_dollar(invoice, tmp_path):
    with pytest.raises(InputError, match="different currencies"):
        check(tmp_path, invoice, currency="AUD")


@pytest.mark.slow
@pytest.mark.parametrize("currency", ["CAD", "AUD", "USD"])
@pytest.mark.parametrize("minutes", ["USAGE MINUTES", "Minutes"])
def test_a_plain_dollar_sign_is_the_dollar_of_the_deck(minutes, currency, tmp_path):
    invoice = f"Destination,{minutes},Rate,Amount\nGermany,15,0.30,$4.50\n\nTotal due: $4.50\n"
    result = check(tmp_path, invoice, currency=currency)
    assert (currency, "4.50", "4.50") == (result["currency"], result["amount"], result["amount_ours"])
    assert not result["provisional"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "destination", ["Kazakhstan Ust-Kamenogorsk Fixed", "American Samoa Pago Pago Fixed", "USA PCS Mobile"]
)
def test_a_destination_with_a_word_for_another_charge_is_checked(destination, tmp_path):
    """We made no calls there, so the line is an overcharge."""
    result = check(tmp_path, f"{HEADER}{GERMANY}{destination},40.5,0.20,8.10\n", destination=destination)
    assert (result["amount"], result["amount_ours"]) == ("12.60", "4.50")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("destination", "lines"),
    [
        ("USA DID", "USA DID,,,8.10\n"),
        ("USA PCS Mobile", "Germany Mobile call recording,40.5,0.20,8.10\n"),
        ("USA PCS Mobile", "Incoming calls,,,\nUSA PCS Mobile,40.5,0.20,8.10\n"),
    ],
    ids=["rental without minutes", "service that the deck lacks", "heading"],
)
def test_other_charges_stay_out_of_the_comparison(destination, lines, tmp_path):
    result = check(tmp_path, HEADER + GERMANY + lines, destination=destination)
    assert (result["amount"], result["amount_ours"]) == ("4.50", "4.50")
