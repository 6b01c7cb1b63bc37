"""Rate decks with conditions other than the called number, or with their own names and units."""

from collections.abc import Sequence
from pathlib import Path

import phonenumbers
import pytest

from ledger.errors import ConfigError
from ledgerd.file_checks.calls.call_file_pricing import PricedFiles
from ledgerd.file_checks.calls.comparison import Comparison
from ledgerd.file_checks.calls.notes import comparison_notes
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.rating.decks.place_names import north_american_places
from ledgerd.rating.decks.price_conditions import states_by_area_code

UK, GERMANY, NEW_YORK, BUFFALO, TEXAS = "+442079460101", "+493023125102", "+12125550103", "+17165550104", "+12145550105"

Call = tuple[str, str, str]
"""Caller, called number, and when it was answered."""


def compare(tmp_path: Path, decks: Sequence[str], calls: Sequence[Call], options: Choices | None = None) -> Comparison:
    """Compare calls of a minute with themselves."""
    rows = [f"{answered},60,{called},{caller}\n" for caller, called, answered in calls]
    for name in ("a", "b"):
        (tmp_path / f"{name}.csv").write_text("answer,duration,called,caller\n" + "".join(rows))
    files = [tmp_path / f"deck{at}.csv" for at in range(len(decks))]
    for file, text in zip(files, decks, strict=True):
        file.write_text(text)
    return Comparison(tmp_path / "a.csv", tmp_path / "b.csv", files, options)


def prices(tmp_path: Path, deck: str, *calls: Call, holidays: tuple[str, ...] = ()) -> list[int | None]:
    """Return what calls of a minute cost, in 10^-4."""
    rows = [f"{answered},60,{called},{caller}\n" for caller, called, answered in calls]
    (tmp_path / "a.csv").write_text("answer,duration,called,caller\n" + "".join(rows))
    (tmp_path / "deck.csv").write_text(deck)
    options = Choices(holiday=holidays)
    with PricedFiles({"ours": tmp_path / "a.csv"}, tmp_path / "deck.csv", options) as priced:
        found = priced.db.execute("SELECT price FROM ours_price ORDER BY row").fetchall()
    return [price for (price,) in found]


def at(caller: str, called: str, answered: str = "2026-12-10 10:00:00") -> Call:
    return caller, called, answered


@pytest.mark.slow
@pytest.mark.parametrize(
    ("deck", "from_the_uk"),
    [
        ("prefix,rate,surcharge\n49,0.02,0.25\n", 200),
        ("prefix,rate,non-EEA surcharge per minute,surcharge\n49,0.02,,0.25\n", 2700),
        ("prefix,Rate EEA,Rate non-EEA\n49,0.02,0.27\n", 2700),
        ("prefix,rate,category\n49,0.02,\n49,0.27,calls from outside Europe\n", 200),
        ("prefix,rate,origin\n49,0.02,EEA\n49,0.27,Rest of World\n49,0.27,Invalid CLI\n", 2700),
    ],
)
def test_prices_by_the_origin_of_the_caller(deck: str, from_the_uk: int, tmp_path: Path) -> None:
    """The UK is in Europe, and not in the EEA. A telephone number has up to 15 digits (E.164)."""
    numbers = ("+33123456789", "+493012345678901", UK, NEW_YORK, "", "anonymous", "123", "+3312345678901234")
    found = prices(tmp_path, deck, *(at(caller, GERMANY) for caller in numbers))
    assert found == [200, 200, from_the_uk, 2700, 2700, 2700, 2700, 2700]


def test_a_price_by_origin_counts_only_while_it_is_valid(tmp_path: Path) -> None:
    deck = "prefix,rate,origin,effective,end\n49,0.02,,,\n49,0.25,Rest of World,2026-12-11,2026-12-12\n"
    calls = [at(TEXAS, GERMANY, f"2026-12-{day} 10:00:00") for day in (10, 11, 12, 13)]
    assert prices(tmp_path, deck, *calls, at(UK, GERMANY, "2026-12-11 10:00:00")) == [200, 2500, 2500, 200, 200]


def test_price_depends_on_the_prefix_of_the_caller(tmp_path: Path) -> None:
    """As Telnyx and Twilio list them: for a country's own callers, for listed ones, and for the rest of the world."""
    deck = (
        "ISO,Country,Origination Prefixes,Destination Prefixes,Interval 1,Interval N,Rate,Price Per Call\n"
        'DE,Germany,local,"4930,4940",1,1,0.01,\nDE,Germany,"31,32,33","4930,4940",1,1,0.02,\n'
        'DE,Germany,336,"4930,4940",1,1,0.03,\nDE,Germany,ROW,"4930,4940",1,1,0.25,0.05\n'
    )
    callers = [at(caller, GERMANY) for caller in ("+498912345678", "+33123456789", "+33612345678", TEXAS, "")]
    assert prices(tmp_path, deck, *callers) == [100, 200, 300, 3000, 3000]


@pytest.mark.slow
def test_the_other_file_names_the_caller(tmp_path: Path) -> None:
    (tmp_path / "a.csv").write_text(f"answer,duration,called\n2026-12-10 10:00:00,60,{GERMANY}\n")
    (tmp_path / "b.csv").write_text(f"answer,duration,called,caller\n2026-12-10 10:00:00,60,{GERMANY},{TEXAS}\n")
    (tmp_path / "deck.csv").write_text("prefix,rate,surcharge\n49,0.02,0.25\n")
    with Comparison(tmp_path / "a.csv", tmp_path / "b.csv", tmp_path / "deck.csv") as comparison:
        assert comparison.summary.amount_ours == "0.27"
        assert any("is a surcharge per minute" in guess.reading for guess in comparison.guesses())


@pytest.mark.slow
@pytest.mark.parametrize("prefix", ["1212", "212"])
def test_us_calls_are_priced_as_interstate_intrastate_or_indeterminate(prefix: str, tmp_path: Path) -> None:
    deck = f"npanxx,Interstate,Intrastate,Indeterminate,Effective\n{prefix},0.01,0.03,0.05,11/1/2026\n"
    callers = [at(caller, NEW_YORK) for caller in (BUFFALO, TEXAS, UK, "")]
    assert prices(tmp_path, deck, *callers) == [300, 100, 500, 500]


@pytest.mark.slow
def test_price_depends_on_the_local_time_weekday_and_holidays(tmp_path: Path) -> None:
    deck = "prefix,Day,Evening,Weekend,Currency\n44,0.03,0.02,0.01,GBP\n"
    days = ("2026-12-10 07:59:59", "2026-12-10 08:00:00", "2026-12-10 18:00:00", "2026-12-12 10:00:00")
    summer = ("2026-07-09 07:30:00", "2026-07-09 17:30:00")  # an hour later in London
    calls = [at(UK, UK, moment) for moment in (*days, *summer, "2026-12-25 10:00:00")]
    assert prices(tmp_path, deck, *calls, holidays=("2026-12-25",)) == [200, 300, 200, 100, 300, 200, 100]
    with compare(tmp_path, [deck], calls) as comparison:
        assert any("holidays: none; specify them with --holiday" in str(note) for note in comparison_notes(comparison))


@pytest.mark.parametrize(
    ("deck", "expected"),
    [
        ("prefix,Rate,Evening,Weekend\n49,0.03,0.02,0.01\n", [300, 200, 100]),
        ("prefix,Rate,Day,Weekend\n49,0.02,0.03,0.01\n", [300, 200, 100]),
        ("prefix,Rate,Weekend\n49,0.02,0.01\n", [200, 200, 100]),
    ],
)
def test_unqualified_rate_applies_to_all_remaining_hours(deck: str, expected: list[int], tmp_path: Path) -> None:
    times = "2026-12-10 10:00:00", "2026-12-10 20:00:00", "2026-12-12 10:00:00"  # a Thursday, and a Saturday
    assert prices(tmp_path, deck, *(at(UK, GERMANY, time) for time in times)) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    "deck",
    [
        "prefix,Rate (US cents)\n49,2.00\n",
        "prefix,Pence per minute\n49,2.00\n",
        "prefix,rate\n49,2.0c\n",
        "prefix,Rate per second\n49,0.00033333\n",
        "prefix,Price per 6 sec\n49,0.002\n",
        "prefix,USD/s\n49,0.00033333\n",
        "prefix,Rate per 60 sec\n49,0.02\n",
        "prefix,Price (1/1 sec)\n49,0.02\n",
        "prefix,Price p.m.\n49,0.02\n",
        "Code,Cost / Min (USD)\n49,0.02\n",
        "dialprefix;buyrate;rateinitial;initblock;billingblock\n49;0.001;0.02;30;6\n",
        "# Rates of December\n#\n# Code, Price\n49, 0.02\n",
        "49;Germany;0.0200;1;1\n",
        'Germany,"+49 30,+49 89",0.0200\n',
        "Code,Rate\n49-30,0.02\n1-876,0.19\n",
        "Code,Rate\n4930-39,0.02\n",
        "Country,Code,Rate,Change\nGermany,49,0.02,Increase\nBerlin,4930,0.05,Deleted\n",
        "prefix,enabled,reject_calls,rate\n49,,false,0.02\n4930,false,false,0.05\n",
        "prefix,Rate,Next rate,Effective date\n49,0.02,0.05,2026-12-11\n",
        "prefix,Rate,Next rate,Effective date\n49,0.05,0.02,2026-12-10\n",
        "prefix,Rate,Next rate,Effective date\n44,0.01,0.03,2027-01-01\n49,0.02,,2026-12-01\n",
        "prefix,Rate,Next rate,Effective date\n44,0.01,0.03,2027-01-01\n49,0.02,0.05,\n",
        "prefix,Current Price,New Price,Effective\n49,0.02,0.05,2027-01-01\n",
        "prefix,initial_rate,next_rate,initial_interval,next_interval\n49,0.03,0.01,30,30\n",
        "prefix,rate,minimum charge\n49,0.001,0.02\n",
        "Destination,Dialled prefix,Rate\nGermany,49,0.02\n",
        "prefix,rate,effective\n49,0.02,01/02/2026\n",
        "Code,Rate,Minimum,Increment\n49,0.01,2 min,1 sec\n",
        "Code,Old Rate,New Rate,Effective Date\n49,0.02,0.05,2027-01-01\n",
        "Prefix,Day PPM,Evening PPM,Weekend PPM,Set Up (pence)\n49,1,5,5,1\n",
    ],
)
def test_rates_in_other_units_are_converted_to_a_price_per_minute(deck: str, tmp_path: Path) -> None:
    assert prices(tmp_path, deck, at(UK, GERMANY)) == [200]


def test_calls_to_a_blocked_prefix_have_no_price(tmp_path: Path) -> None:
    deck = "prefix,rate,status\n49,0.02,\n4930,0,Blocked\n"
    assert prices(tmp_path, deck, at(UK, GERMANY), at(UK, "+498912345678")) == [None, 200]


@pytest.mark.slow
def test_a_later_list_amends_an_earlier_one(tmp_path: Path) -> None:
    whole = "prefix,rate,effective\n49,0.02,2026-01-01\n44,0.01,2026-01-01\n"
    calls = at(UK, GERMANY, "2026-12-10 10:00:00"), at(UK, GERMANY, "2026-12-12 10:00:00"), at(GERMANY, UK)
    for amendment, expected in (
        ("Code;Price;Valid from\n49;0,05;11.12.2026\n", [(200,), (500,), (100,)]),
        ("prefix,rate\n49,0.05\n", [(500,), (500,), (100,)]),
        ("prefix,rate,effective,change\n49,0.02,2026-12-11,Deleted\n", [(200,), (None,), (100,)]),
    ):
        with compare(tmp_path, [whole, amendment], calls) as comparison:
            assert comparison.db.execute("SELECT price FROM ours_price ORDER BY row").fetchall() == expected


def test_ambiguous_effective_date_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="ambiguous date"):
        compare(tmp_path, ["prefix,rate,effective\n49,0.02,11/12/2026\n"], [at(UK, GERMANY)])


def test_explicitly_mapped_column_is_not_read_as_a_condition(tmp_path: Path) -> None:
    options = Choices(price_columns={"fee": "surcharge"})
    with compare(tmp_path, ["prefix,rate,surcharge\n49,0.02,0.25\n"], [at(TEXAS, GERMANY)], options) as comparison:
        assert comparison.summary.amount_ours == "0.27"
        assert comparison.conditions.names == ()


def test_a_list_whose_prices_are_words_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="no rate column found") as caught:
        compare(tmp_path, ["prefix,day,evening\n49,cheap,cheaper\n"], [at(UK, GERMANY)])
    assert caught.value.hint == "Specify it with --price-columns rate=NAME"


def test_caller_origin_that_changes_the_price_is_reported_as_a_difference(tmp_path: Path) -> None:
    """A surcharge because the caller's number was lost on the way; another number of the same region costs the same."""
    rows = "answer,duration,called,caller\n" + "".join(
        f"2026-12-10 1{hour}:00:00,60,+49302312510{hour},{{{hour}}}\n" for hour in range(5)
    )
    (tmp_path / "a.csv").write_text(rows.format(*["+33123456789"] * 4, NEW_YORK))
    (tmp_path / "b.csv").write_text(rows.format("+33123456789", "anonymous", "+390612345678", NEW_YORK, "anonymous"))
    (tmp_path / "deck.csv").write_text("prefix,Rate EEA,Rate non-EEA\n49,0.02,0.27\n")
    with Comparison(tmp_path / "a.csv", tmp_path / "b.csv", tmp_path / "deck.csv") as comparison:
        assert [(one.why, one.called[-1], one.price_difference) for one in comparison.differences()] == [
            ("origin", "1", 2500),
            ("origin", "3", 2500),
        ]
        assert (comparison.summary.matched, comparison.summary.differs) == (3, 2)


@pytest.mark.slow
def test_every_geographic_area_code_has_its_state():
    states = states_by_area_code()
    assert [states[area] for area in ("718", "713", "310", "203", "905", "787")] == ["NY", "TX", "CA", "CT", "ON", "PR"]
    for area in range(200, 1000):
        number = phonenumbers.parse(f"+1{area}2345678")
        if phonenumbers.is_number_geographical(number) and phonenumbers.region_code_for_number(number) in {"US", "CA"}:
            assert str(area) in states


@pytest.mark.slow
def test_north_american_places_equal_those_of_the_whole_library():
    from phonenumbers.geodata import GEOCODE_DATA

    expected = {prefix: names["en"] for prefix, names in GEOCODE_DATA.items() if prefix[0] == "1" and "en" in names}

    assert expected == dict(north_american_places())
