"""Sheets of codes and of changes are applied, and any other sheet with codes or prices is a question."""

import duckdb
import pytest

from ledger.errors import InputError
from ledgerd.rating.decks.price_list import load_price_list
from tests.ledgerd.rating.decks.workbook.kit import USA, Account, Call, cents, workbook

pytestmark = pytest.mark.slow

HEADER = "Destination|Code|Rate (EUR)|Increment"
RATES = f"{HEADER}\nGermany|49|0.01|1/1\nGermany Mobile|4917|0.02|1/1\nGermany Special|49180|0.30|1/1"
NEW, MOVED, CLOSED = "491511234567", "491801234567", "491711234567"


def before_and_after(*numbers, caller=USA):
    return [Call(number, caller, day) for number in numbers for day in (5, 15)]


@pytest.mark.parametrize(
    "changes",
    [
        {
            "Code Changes": "Destination|Code|Action|Effective Date\nGermany Mobile|4915|Added|2027-03-10\n"
            "Germany Special|49180|Deleted|2027-03-10\nGermany Mobile|49180|Added|2027-03-10\n"
            "Germany Mobile|4917|Deleted|2027-03-10"
        },
        {
            "Code changes": "Code|Old Destination|New Destination|Valid from\n4915||Germany Mobile|2027-03-10\n"
            "49180|Germany Special|Germany Mobile|2027-03-10",
            "Deleted codes": "Effective 10 March 2027\nDestination|Code\nGermany Mobile|4917",
        },
    ],
)
def test_codes_are_added_moved_and_closed_on_their_date(changes, tmp_path):
    calls = before_and_after(NEW, MOVED, CLOSED)
    assert cents(tmp_path, {"Rates": RATES} | changes, calls) == ([1, 2, 30, 2, 2, 1], ())
    surcharges = {"OBR": "Destination|Origin|Surcharge\nGermany Mobile|Non-EEA|0.10"}
    assert cents(tmp_path, {"Rates": RATES} | changes | surcharges, calls) == ([1, 12, 30, 12, 12, 1], ())


def test_a_new_code_that_the_rates_already_list_waits_for_its_date(tmp_path):
    sheets = {"Rates": RATES, "New codes": "Destination|Code|Effective\nGermany Special|49180|2027-03-10"}
    assert cents(tmp_path, sheets, before_and_after(MOVED)) == ([1, 30], ())


def test_an_amendment_closes_a_code_that_only_an_earlier_deck_has(tmp_path):
    account = Account(tmp_path)
    account.upload({"Rates": RATES})
    amendment = {
        "Rates": f"{HEADER}\nEgypt|20|0.12|1/1",
        "Code Changes": "Destination|Code|Modification|Effective\nGermany Special|49180|Removed|2027-03-10",
    }
    assert account.upload(amendment, mode="amend", day=2).questions == ()
    assert account.charges(before_and_after(MOVED)) == [3000, 100]


def test_a_sheet_of_codes_may_date_them_and_split_them_into_country_and_area(tmp_path):
    sheets = {
        "Codes": "Destination|Country Code|Area Code|Effective\nGermany|49||\nGermany Mobile|49|17|\n"
        "|49|15|2027-03-10\nGermany Special|49|180|\nGermany Mobile|49|180|2027-03-10",
        "Prices": "Destination|Price (EUR)|Increment\nGermany|0.01|1/1\nGermany Mobile|0.02|1/1\n"
        "Germany Special|0.30|1/1",
    }
    assert cents(tmp_path, sheets, before_and_after(NEW, MOVED, CLOSED)) == ([1, 2, 30, 2, 2, 2], ())


def test_destinations_that_lack_codes_or_a_rate_are_asked_about(tmp_path):
    sheets = {
        "Prices": "Destination|Price (EUR)|Increment\nGermany|0.01|1/1\nEgypt|0.12|1/1",
        "Codes": "Destination|Code\nGermany|49\nGermany Mobile|4917",
    }
    _, (no_rate, no_codes) = cents(tmp_path, sheets, [Call(CLOSED)])
    assert ("Germany Mobile" in no_rate.reading, "Egypt" in no_codes.reading) == (True, True)


def test_a_sheet_of_rate_changes_applies_from_its_dates_with_the_codes_other_terms(tmp_path):
    sheets = {
        "Rates": RATES.replace("0.02|1/1", "0.02|60/60"),
        "Rate changes": "Destination|Code|Old Rate|New Rate|Effective\nGermany Mobile|4917|0.02|0.05|2027-03-10\n"
        "Germany Special|49180|0.20|0.30|2027-03-10",
    }
    calls = [call._replace(seconds=30) for call in before_and_after(CLOSED, MOVED)]
    assert cents(tmp_path, sheets, calls) == ([2, 5, 10, 15], ())


@pytest.mark.parametrize(
    ("title", "rows", "words"),
    [
        ("Premium", "Destination|Prefix|Premium price\nGermany|49|0.03", "sheet Premium has codes or prices"),
        ("Blocked ranges", "Country|Range\nGermany|49900\nGermany|49137", "is not used"),
        ("Sheet2", "Germany|49900\nEgypt|20900", "is not used"),
        ("Extras", "Operator assistance|1.50\nDirectory enquiries|0.90", "is not used"),
        ("Origins", "Origin|Code\nZone 1|1\nZone 2|234", "is not used"),
        ("EEA", "Code\n33\n49", "is not used"),
        ("Code changes", "Destination|Code\nGermany Mobile|4915", "added or closed"),
        ("Code changes", "Destination|Code|Action\nGermany Satellite|4915|New", "no single price for 4915"),
        ("Code changes", "Destination|Code|Action\nGermany Mobile|49180|Deleted", "list it for Germany Special"),
        ("Rate changes", "Destination|Code|New Rate\nGermany|49|0.05", "has no later date"),
        ("Summary", "Destination|Old|New\nGermany|0.01|0.05", "is not used"),
        ("Inbound toll-free", f"{HEADER}\nGermany Freephone|49800|0.05|1/1", "reverse charging"),
    ],
)
def test_a_sheet_that_is_not_used_is_a_question_until_it_is_confirmed(title, rows, words, tmp_path):
    sheets, calls = {"Rates": RATES, title: rows}, [Call(number) for number in (NEW, MOVED, "498001234567")]
    charges, (question,) = cents(tmp_path, sheets, calls)
    assert charges == [1, 30, 1]
    assert title in question.reading
    assert words in question.reading
    account = Account(tmp_path)
    assert account.upload(sheets).unapplied == (question.reading,)
    assert account.upload(sheets, question.confirm).questions == ()


@pytest.mark.parametrize(
    ("title", "rows"),
    [
        ("Cover", "Example Carrier GmbH\nTelephone|+49 30 1234567\nAccount|4711\nIssued|2027-02-20\nVersion|3"),
        ("Contacts", "Team|Country|Telephone\nNOC|Germany|+49 30 12345678\nBilling|France|+33 1 99 00 12 34"),
        ("Codes", "Destination|Code\nGermany|49\nGermany Mobile|4917"),
        ("Changes", "Destination|Previous Rate|New Rate\nGermany|0.015|0.01"),
        ("SMS", "Country|Code|Price\nGermany|49|0.07\nEgypt|20|0.09"),
    ],
)
def test_a_sheet_without_new_codes_or_prices_for_calls_is_no_question(title, rows, tmp_path):
    assert cents(tmp_path, {title: rows, "Rates": RATES}, [Call(CLOSED)]) == ([2], ())


def test_a_workbook_amends_an_earlier_file_in_a_file_check(tmp_path):
    (tmp_path / "first.csv").write_text("Code,Rate (EUR),Increment\n33,0.01,1/1\n")
    surcharges = "Destination|Origin|Surcharge\nGermany Mobile|Non-EEA|0.10"
    (tmp_path / "second.xlsx").write_bytes(workbook({"Rates": RATES, "OBR": surcharges}))
    with duckdb.connect() as db:
        load_price_list(db, [tmp_path / "first.csv", tmp_path / "second.xlsx"], tmp_path)
        rows = db.execute("SELECT prefix, condition, rate // 1000000 FROM price_list ORDER BY ALL").fetchall()
    assert rows == [("33", "", 1), ("49", "", 1), ("4917", "", 2), ("4917", "outside", 12), ("49180", "", 30)]


@pytest.mark.parametrize(
    "rows",
    [
        f"{RATES}\nGermany Freephone (reverse charge)|49800|0.03|1/1",
        f"{RATES}\nUSA Toll Free|1800|-0.002|1/1",
        f"{RATES}\nITFS inbound Germany|49800|0.03|1/1",
        f"Toll-free origination rates\n{HEADER}\nUSA|1800|0.01|1/1\nUSA|1888|0.01|1/1",
        f"{HEADER}\nUK|44800|0.01|1/1\nUK|44808|0.01|1/1\nThe called party pays",
    ],
)
def test_reverse_charging_is_refused_by_name(rows, tmp_path):
    with pytest.raises(InputError, match="reverse charging for toll-free numbers is not supported"):
        Account(tmp_path).upload({"Rates": rows})


@pytest.mark.parametrize(
    ("rows", "is_asked"),
    [
        (f"{HEADER}\nUSA|1800|0.01|1/1\nUSA|1888|0.01|1/1", True),
        (f"{RATES}\nGermany Freephone|49800|0.03|1/1\nFreephone calls are reverse charged", True),
        (f"{HEADER}|Remark\nGermany|49|0.01|1/1|\nGermany|49800|0.03|1/1|Reverse charge", True),
        (f"{RATES}\nGermany Freephone|49800|0.03|1/1\nVAT: reverse charge applies", False),
        (f"{RATES}\nUSA Toll Free|1800|0|1/1", False),
        (f"{HEADER}\nUK|44800|0.08|1/1\nGermany|49800|0.15|1/1\nUSA|1800|0.02|1/1\nGermany|491801|0.03|1/1", True),
        (f"{HEADER}\nAustralia|611800|0.08|1/1\nJapan|81120|0.15|1/1\nGermany|491801|0.03|1/1\nUK|44|0.01|1/1", True),
        (f"{HEADER}\nFrance Shared Cost|3381|0.08|1/1\nUIFN|800|0.15|1/1\nUK|44|0.01|1/1", True),
        (f"{RATES}\nFrance|33|0.01|1/1\nUSA|1|0.01|1/1\nUSA|1800|0.01|1/1\nUK|44800|0.01|1/1", False),
    ],
)
def test_toll_free_rates_that_may_be_reverse_charged_are_a_question(rows, is_asked, tmp_path):
    questions = Account(tmp_path).upload({"Rates": rows}).questions
    assert ["reverse charging" in question.reading for question in questions] == [True] * is_asked
