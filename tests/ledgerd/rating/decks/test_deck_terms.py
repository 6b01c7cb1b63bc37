"""Increments, units, rounding, currencies and unknown columns in rate decks, and the remaining assumptions."""

import duckdb
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.errors import ConfigError
from ledgerd.base.tables.guesses import settings_text
from ledgerd.file_checks.calls.call_file_pricing import rate_calls
from ledgerd.file_checks.verdict.choices import Choices, add_options
from ledgerd.rating.decks.deck_choices import DeckChoices
from ledgerd.rating.decks.increments import Increment, read_increment
from ledgerd.rating.decks.prefix_ranges import expand_range
from ledgerd.rating.decks.price_list import load_price_list


def rate(folder, deck, seconds=61, **options):
    """Return the charge of a call to a UK mobile in 10^-4, and the options that the deck's guesses offer."""
    (folder / "deck.csv").write_text(deck)
    (folder / "ours.csv").write_text(f"answer,billsec,called\n2026-12-10T10:00:00Z,{seconds},+447700900123\n")
    with rate_calls(folder / "ours.csv", folder / "deck.csv", Choices(**options)) as calls:
        offered = [
            str(settings_text(other.options)) for guess in calls.price_list.guesses for other in guess.alternatives
        ]
        return calls.first_row("SELECT price FROM ours_price")[0], offered


def load(folder, deck, currency=""):
    (folder / "deck.csv").write_text(deck)
    with duckdb.connect() as db:
        return load_price_list(db, folder / "deck.csv", folder, DeckChoices(currency=currency))


def test_increments_are_parsed_in_all_common_notations():
    spellings = {
        (60, 1, 0): ("60/1", "60+1", "60-1", "0-60-1", "60 / 1 sec", "60s/1s", "1 min/1 s", "60:1", "60,1", "Jan-60"),
        (30, 6, 0): ("30/6", "30 6", "30x6", "2026-06-30", "30-Jun", "30 then 6"),
        (60, 60, 0): ("60", "60.0", "1 min", "per minute", "1/1 min", "Minute"),
        (1, 1, 0): ("1", "0", "per second", "1/1", "2026-01-01 00:00:00"),
        (30, 6, 3): ("3-30-6",),
    }
    for expected, texts in spellings.items():
        assert {text: read_increment("", text) for text in texts} == dict.fromkeys(texts, Increment(*expected))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("deck", "charge"),
    [
        ("Prefix,Cost,MCD,Pulse\n44,0.06,60,6\n", 660),
        ("Prefix,Interval 1,Interval N,Price 1,Price N,Forbidden\n44,60,1,0.12,0.06,0\n447,60,1,1,1,1\n", None),
        ("Prefix,Interval 1,Interval N,Price 1,Price N,Forbidden\n44,60,1,0.12,0.06,0\n", 1210),
        ("Prefix,Price per unit,Billing unit\n44,0.03,30\n", 900),
        ("Prefix,Rate,RateUnit,RateIncrement\n33,0.06,60s,1s\n44,0.006,6s,6s\n", 660),
        ("All prices in pence per minute\nCode,Rate,Step\n44,6.0,60/30\n", 900),
        ("Calls are rounded up to 2 decimals\nCode,Rate,Increment\n44,0.06,1\n", 700),
        ("Code,Rate,Increment,Grace time\n44,0.06,1,90\n", 0),
        ("Country code,Prefix,Rate,Increment\n44,44,0.01,1\n44,447,0.06,1\n", 610),
        ("Code,Rate,Step\n4400000000-4499999999,0.01,1\n4470000000-4479999999,0.06,1\n", 610),
        ("Nr;Maa;Suunta;Rate;Step\n1;France;33;0,01;1\n2;Germany;49;0,01;1\n3;United Kingdom;44;0,06;1\n", 610),
        ("Code;Name;Hinta;Laskutus\n33;France;0,01;1/1\n44;UK;0,06;60/60\n", 1200),
        ("0.01,33,France,1,1\n0.06,44,United Kingdom,6,30\n", 660),
    ],
)
def test_terms_are_read_without_a_doubt(deck, charge, tmp_path):
    assert rate(tmp_path, deck) == (charge, [])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("deck", "option", "choices", "charges"),
    [
        (
            "Code;Rate;Avaus;Jakso\n44;0,06;0,02;30+1\n",
            "--price-columns fee=Avaus",
            {"price_columns": {"fee": "Avaus"}},
            (610, 810),
        ),
        ("Billing 60/30\nCode,Rate\n44,0.06\n", "--increment 60/30", {"increment": "60/30"}, (610, 900)),
        ("Code,Rate\n44,0.06\n", "--increment 60/60", {"increment": "60/60"}, (610, 1200)),
        ("Code,Rate,Step\n44,6.0,1\n", "--rate-unit cents", {"rate_unit": "cents"}, (61_000, 610)),
        ("Code,Rate,Step\n44,0.0001,1\n", "--rate-unit second", {"rate_unit": "second"}, (1, 61)),
        (
            "Code,Rate,Step,Avaus\n44,0.06,1,0.02\n",
            "--price-columns fee=Avaus",
            {"price_columns": {"fee": "Avaus"}},
            (610, 810),
        ),
        (
            "44,UK,0.06,0.02,1/1\n33,FR,0.05,0.02,1/1\n",
            "--price-columns fee=none",
            {"price_columns": {"fee": "none"}},
            (810, 610),
        ),
        (
            "Code,Rate,Cost,Step\n44,0.06,0.12,1\n",
            "--price-columns rate=Cost",
            {"price_columns": {"rate": "Cost"}},
            (610, 1220),
        ),
    ],
)
def test_a_guess_offers_the_option_that_settles_it(deck, option, choices, charges, tmp_path):
    assert rate(tmp_path, deck) == (charges[0], [option])
    assert rate(tmp_path, deck, **choices) == (charges[1], [])


@pytest.mark.parametrize(("rounding", "charge"), [("2", 600), ("2-up", 700), ("3", 610)])
def test_each_call_is_rounded(rounding, charge, tmp_path):
    assert rate(tmp_path, "Code,Rate,Step\n44,0.06,1\n", call_rounding=rounding)[0] == charge


@pytest.mark.parametrize(
    ("deck", "what"),
    [("Code,Rate,Step\n33,0.1,1\n44,0.1,ask\n", "invalid increment"), ("Code,Rate\n33,0.1\n4479-4470,0.1\n", "range")],
)
def test_unreadable_terms_are_refused_by_line(deck, what, tmp_path):
    with pytest.raises(ConfigError, match=f"line 3: .*{what}"):
        load(tmp_path, deck)


@pytest.mark.parametrize(
    "deck",
    ["Code,Rate (GBP)\n44,0.1\n", "Code,Rate\n44,£0.1\n", "Rates in GBP\nCode,Rate\n44,0.1\n", "Code,Pence\n44,1\n"],
)
def test_deck_currency_is_detected_and_cannot_be_overridden(deck, tmp_path):
    assert load(tmp_path, deck).currency == "GBP"
    with pytest.raises(ConfigError, match="the rate deck contains no rates in this currency"):
        load(tmp_path, deck, "EUR")


def test_lrn_deck_is_detected_from_its_header_or_title(tmp_path):
    decks = ("LRN Prefix,Rate\n", "LRN deck, December\nCode,Rate\n", "Non-LRN deck\nCode,Rate\n", "Code,Rate\n")
    assert [load(tmp_path, f"{deck}1212,0.1\n").is_by_lrn for deck in decks] == [True, True, False, False]


def test_every_row_is_accounted_for(tmp_path):
    deck = load(tmp_path, "Code,Rate,Status\n44,0.1,\n33,,\n,0.2,\n49,0,Blocked\n1,0.1,\n")
    assert deck.read[0].endswith("5 rows = 2 with a rate + 1 blocked + 1 without a prefix + 1 without a rate")
    assert "deck.csv: ignored 1 row without a rate, starting at line 3" in deck.notes


@given(st.lists(st.integers(0, 9_999), min_size=2, max_size=2).map(sorted))
def test_a_range_covers_each_of_its_numbers_once(ends):
    prefixes = expand_range(*(f"{end:04}" for end in ends))
    covered = [number for p in prefixes for number in range(int(p.ljust(4, "0")), int(p.ljust(4, "9")) + 1)]
    assert covered == list(range(ends[0], ends[1] + 1))
    assert len(prefixes) <= 100


def test_the_narrowest_list_of_callers_wins(tmp_path):
    deck = 'Prefix,Origination Prefixes,Rate,Step\n44,,0.09,60\n44,"33, 44",0.02,60\n44,local,0.01,60\n'
    (tmp_path / "deck.csv").write_text(deck)
    calls = [
        f"2026-12-10T1{at}:00:00Z,60,+447700900123,{caller}"
        for at, caller in enumerate(("+442079460991", "+33199001001"))
    ]
    (tmp_path / "ours.csv").write_text("\n".join(["answer,billsec,called,caller", *calls]))
    with rate_calls(tmp_path / "ours.csv", tmp_path / "deck.csv", Choices()) as rated:
        assert rated.db.execute("SELECT price FROM ours_price ORDER BY row").fetchall() == [(100,), (200,)]
    # An agreement has no such rule, so whoever offers the deck is told.
    assert any("several rates for callers from 44" in note for note in load(tmp_path, deck).unapplied)
    assert not any("several rates" in note for note in load(tmp_path, deck.replace("33, 44", "33, 49")).unapplied)


@pytest.mark.parametrize(("sign", "currency"), [("R$", "BRL"), ("A$", "AUD"), ("CA$", "CAD"), ("US$", "USD")])
def test_dollar_sign_prefix_determines_the_currency(sign, currency, tmp_path):
    assert load(tmp_path, f"Prefix,Rate ({sign})\n44,0.06\n").currency == currency


@pytest.mark.parametrize(
    ("column", "cell", "seconds", "charge"),
    [
        ("Included Seconds", "30", 90, 3_100),
        ("Included Seconds", "30", 30, 100),
        ("Minimum Call Cost", "0.50", 6, 5_000),
        ("Minimum Call Cost", "0.50", 120, 6_100),
    ],
)
def test_terms_in_further_columns_are_applied(tmp_path, column, cell, seconds, charge):
    deck = f"Prefix,Rate (EUR),Increment,Connection Cost,{column}\n44,0.30,6/6,0.01,{cell}\n"
    assert rate(tmp_path, deck, seconds) == (charge, [])


def test_a_base_cost_in_pence_is_a_connection_fee(tmp_path):
    assert rate(tmp_path, "Prefix,Rate (GBP),Increment,Base cost (pence)\n44,0.06,1/1,5\n", 60) == (1_100, [])


def test_rounding_decimals_are_offered_until_the_rounding_is_stated(tmp_path):
    deck = "Prefix,Rate (EUR),Increment,RoundingDecimals\n44,0.012,1/1,2\n"
    assert rate(tmp_path, deck) == (122, ["--call-rounding 2", "--call-rounding 2-up"])
    assert rate(tmp_path, deck, call_rounding="2-up") == (200, [])


@pytest.mark.parametrize(
    ("column", "cells", "is_doubted"),
    [
        ("Factor", ("3", "3", "4"), True),
        ("Factor", ("0", "0", "0"), False),
        ("Tariff ID", ("3", "3", "4"), False),
        ("Position", ("17", "4", "9"), False),
        ("Copy", ("44", "49", "33"), False),
    ],
)
def test_a_column_of_numbers_is_in_doubt_unless_it_is_shown_to_be_irrelevant(tmp_path, column, cells, is_doubted):
    rows = [f"{prefix},0.05,1/1,{cell}\n" for prefix, cell in zip((44, 49, 33), cells, strict=True)]
    deck = load(tmp_path, f"Prefix,Rate (EUR),Increment,{column}\n{''.join(rows)}")
    assert [guess.subject for guess in deck.guesses] == ["rate deck column"] * is_doubted


@pytest.mark.parametrize(
    ("title", "column", "rate_by"),
    [
        ("US termination", "Prefix", ""),
        ("US termination", "LRN Prefix", "lrn"),
        ("All calls are rated by LRN", "Prefix", "lrn"),
        ("Rated by LRN and not by dialled number", "Prefix", "lrn"),
        ("US non-LRN", "Prefix", "number"),
        ("Calls are not rated by LRN", "Prefix", "number"),
        ("Billed on the dialed number regardless of LRN", "Prefix", "number"),
        ("LRN: no", "Prefix", "number"),
        ("LRN dips are included", "Prefix", ""),
        ("Rated by dialled number", "LRN Prefix", ""),
    ],
)
def test_a_deck_may_say_which_number_it_rates(tmp_path, title, column, rate_by):
    assert load(tmp_path, f"{title}\n{column},Rate (USD),Increment\n1712,0.01,6/6\n").rate_by == rate_by


@pytest.mark.parametrize("code", ["*4477", "#4477", "4477#", "*44*77", "VM4477", "Ext 4477", '"33;*4477"'])
def test_a_service_code_prices_no_number_and_its_row_is_listed(tmp_path, code):
    deck = f"Destination,Code,Rate,Increment\nUK,44,0.06,1\nGermany,49*,0.06,1\nUS,+1,0.06,1\nVoicemail,{code},0,1\n"
    assert rate(tmp_path, deck)[0] == 610
    assert any("left out" in str(note) and "(line 5)" in str(note) for note in load(tmp_path, deck).notes)


@pytest.mark.parametrize(
    "note",
    ["Daytime is 8am to 8pm on weekdays.", "Peak hours: 8 to 20", "Day from 08:00 until 20:00, Monday to Friday"],
)
def test_peak_hours_are_read_from_a_note_below_the_deck(tmp_path, note):
    deck = f'Prefix,Day,Evening,Weekend,Increment\n44,0.02,0.01,0.01,1\n49,0.04,0.02,0.02,1\n\n"{note}"\n'
    assert str(load(tmp_path, deck).peak_hours) == "Monday to Friday, 8:00 to 20:00"


@pytest.mark.parametrize(("initial", "charge"), [("0,0", 110), ("30,0.02", 260)])
def test_a_rate_beside_a_billable_unit_is_the_price_of_that_unit(tmp_path, initial, charge):
    deck = f"Name,Match Prefix,Rate,Billable Unit(s),Initial Time(s),Initial Cost\nUK,44,0.001,6,{initial}\n"
    assert rate(tmp_path, deck) == (charge, [])


@pytest.mark.parametrize(("name", "cell"), [("Discount", "0.05"), ("Next rate", "0.05"), ("Review", "2026-12-01")])
def test_an_unused_column_is_asked_about_once(tmp_path, name, cell):
    deck = f"Prefix,Rate,Increment,{name}\n44,0.03,60/1,{cell}\n49,0.04,60/1,{cell}\n33,0.06,60/1,{cell}\n"
    (question,) = load(tmp_path, deck).questions
    with duckdb.connect() as db:
        answered = load_price_list(db, tmp_path / "deck.csv", tmp_path, add_options(Choices(), question.confirm))
    assert (answered.questions, answered.warnings) == ((), ())


@pytest.mark.parametrize("name", ["Cost", "Price", "Tariff"])
@pytest.mark.parametrize("cells", [(60, 30, 60), (6, 6, 30), (60, 60, 60)])
def test_a_rival_column_of_rates_that_look_like_seconds_is_asked_about_once(tmp_path, name, cells):
    deck = "Prefix,Rate,Increment,{}\n44,0.03,1/1,{}\n49,0.04,1/1,{}\n33,0.06,1/1,{}\n".format(name, *cells)
    (question,) = load(tmp_path, deck).questions
    assert name in repr(question)
    with duckdb.connect() as db:
        answered = load_price_list(db, tmp_path / "deck.csv", tmp_path, add_options(Choices(), question.confirm))
    assert (answered.questions, answered.warnings) == ((), ())
