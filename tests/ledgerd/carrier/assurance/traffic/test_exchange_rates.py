"""Exchange rates, and the layouts of the ECB's files."""

import io
import zipfile
from datetime import date

import pytest

from ledger.errors import LedgerError
from ledgerd.carrier.assurance.traffic.exchange_rate_files import read_reference_rates
from ledgerd.carrier.assurance.traffic.exchange_rates import ExchangeRate, ExchangeRates

HISTORY = "Date,USD,JPY,CYP,\n2020-12-24,1.2193,126.38,N/A,\n1999-01-04,1.1789,133.73,0.58231,\n"
SINCE = date(2020, 1, 1)


def zipped(text):
    with zipfile.ZipFile(file := io.BytesIO(), "w") as archive:
        archive.writestr("eurofxref-hist.csv", text)
    return file.getvalue()


FILES = {
    "history.csv": HISTORY.encode(),
    "history.zip": zipped(HISTORY),
    "daily.csv": b"Date, USD, JPY, \n24 December 2020, 1.2193, 126.38, \n",
    "unicode.txt": HISTORY.replace(",", "\t").encode("utf-16"),
    "german.csv": b"Kurse\r\n\r\ndate;usd;jpy\r\n;;\r\n24.12.2020;1,2193;126,38\r\n",
}


@pytest.mark.parametrize("name", FILES)
def test_each_layout_gives_the_same_rates(name):
    day = date(2020, 12, 24)
    expected = [ExchangeRate(day, "EUR", "USD", "1.2193"), ExchangeRate(day, "EUR", "JPY", "126.38")]
    assert read_reference_rates(name, FILES[name], SINCE) == expected


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("Date,USD\n2020-12-24,1,2193\n", "number of columns"),
        ("Date,USD\n2020-12-24,0\n", "invalid exchange rate"),
        ("Date;USD;IDR\n2020-12-24;1,2;17.300\n", "invalid exchange rate"),
        ("Date,USD\n03/04/2020,1.1\n", "line 2"),
        ("Date,USD\n2020-12-24,1.1\n2020-12-24,1.2\n", "two different rates"),
        ("Date,EUR\n2020-12-24,0.8\n", "for one euro"),
        ("Date,USD\n2019-12-24,1.1\n", "no exchange rates since"),
        ("prefix,rate\n44,0.1\n", "unknown layout"),
    ],
)
def test_a_doubtful_file_is_refused(text, cause):
    with pytest.raises(LedgerError, match=cause):
        read_reference_rates("rates.csv", text.encode(), SINCE)


def test_a_rate_applies_from_its_day_for_a_month():
    rates = ExchangeRates(
        ExchangeRate(date(1970, 1, 1 + day), *rest)
        for day, *rest in [
            (1, "EUR", "USD", "2"),
            (5, "EUR", "USD", "3"),
            (5, "USD", "EUR", "0.25"),
            (1, "EUR", "GBP", "0.5"),
        ]
    )
    assert [rates.factor("EUR", "USD", day) for day in (0, 1, 4, 5, 36, 37)] == [None, 2, 2, 4, 4, None]
    assert [rates.factor("GBP", "USD", day) for day in (4, 32, 33)] == [4, 8, None]
