"""A further column of rates, and a column that the user names, is applied, asked about or refused."""

import duckdb
import pytest

from ledger.errors import ConfigError
from ledgerd.carrier.backoffice.partners.rate_drafts import can_stay_open
from ledgerd.rating.decks.deck_choices import DeckChoices
from ledgerd.rating.decks.price_list import read_deck

SIPWISE = "destination,zone," + ",".join(
    f"{band}_{part}_{term}"
    for band in ("onpeak", "offpeak")
    for part in ("init", "follow")
    for term in ("rate", "interval")
)
FOLLOWING = f"{SIPWISE}\n44,UK,0.4,60,0.2,30,0.3,60,0.1,30\n33,France,0.2,60,0.2,30,0.1,60,0.1,30\n"
BANDS = "Prefix,Peak,Off-peak,Increment,{}\n44,0.06,0.02,60/1,{}\n33,0.05,0.01,60/1,{}\n"
PLAIN = "Prefix,Rate,Increment,{}\n44,0.06,60/1,{}\n33,0.05,60/1,{}\n"


def read(folder, text, **choices):
    """Return a deck, and the first and the later rate of 44 by condition, in hundredths."""
    (folder / "deck.csv").write_text(text)
    with duckdb.connect() as db:
        given = DeckChoices(**{"peak_hours": "08:00-18:00", "rate_unit": "minute"} | choices)
        deck = read_deck(db, folder / "deck.csv", folder, given)
        rows = db.execute("SELECT condition, coalesce(first_rate, rate), rate FROM deck_row WHERE prefix = '44'")
        return deck, {condition: (first // 10**6, rate // 10**6) for condition, first, rate in rows.fetchall()}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "rates"),
    [
        (FOLLOWING, {"": (40, 20), "evening": (30, 10)}),
        (PLAIN.format("Follow rate", "0.03", "0.01"), {"": (6, 3)}),
        (PLAIN.format("Follow rate", "0", "0"), {"": (6, 0)}),
        (BANDS.format("Off-peak subsequent rate", "0.06", "0.05"), {"day": (6, 6), "evening": (2, 6)}),
    ],
)
def test_the_answers_apply_the_rates_after_the_first_interval(tmp_path, text, rates):
    questions = read(tmp_path, text)[0].questions
    assert not any(map(can_stay_open, questions))
    columns = {k: v for question in questions for k, v in question.alternatives[0].options["price_columns"].items()}
    deck, applied = read(tmp_path, text, price_columns=columns)
    assert (deck.questions, deck.notes, applied) == ((), (), rates)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "name"),
    [
        (BANDS.format("Holiday rate", "0.01", "0.005"), "Holiday rate"),
        (BANDS.format("New rate", "0.07", "0.08"), "New rate"),
        (f"{SIPWISE}\n44,UK,0.4,60,0.4,30,0.3,60,0.3,60\n", "offpeak_follow_interval"),
        (
            "Prefix,Rate,Follow rate,Increment\n"
            + "".join(f"{44000 + code},0.0{code % 9 + 1},0.0{code % 9 + 1}0,60/1\n" for code in range(600))
            + "33,0.05,0.01,60/1\n",
            "Follow rate",
        ),
    ],
    ids=["holiday", "new", "interval", "far down"],
)
def test_a_differing_column_is_asked_about_until_it_is_confirmed(tmp_path, text, name):
    (question,) = read(tmp_path, text)[0].questions
    assert name in question.reading
    assert read(tmp_path, text, **question.confirm)[0].questions == ()


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        f"{SIPWISE}\n44,UK,0.4,60,0.40,30,0.3,60,0.3,30\n33,France,0.2,60,0.2,30,0.1,60,0.1,30\n",
        BANDS.format("Previous peak rate", "0.07", "0.08"),
        BANDS.format("Weekend,Peak rate USD", "0.01,0.07", "0.01,0.08").replace("Peak,Off", "Peak EUR,Off"),
    ],
    ids=["equal", "previous", "currency"],
)
def test_equal_and_unrelated_rates_raise_no_question(tmp_path, text):
    assert read(tmp_path, text)[0].questions == ()


def test_a_named_next_rate_applies_to_its_time_band(tmp_path):
    deck, rates = read(tmp_path, FOLLOWING, price_columns={"next_rate": "onpeak_follow_rate"})
    assert rates[""] == (40, 20)
    assert ["offpeak_follow_rate" in question.reading for question in deck.questions] == [True]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("layout", "field", "cell"),
    [
        *((BANDS, field, "0.03") for field in ("rate", "next_rate", "surcharge", "follow_weekend", "next_fee")),
        (BANDS, "origin_prefix", "33"),
        (PLAIN, "next_rate", "0.03"),
        (PLAIN, "follow_day", "0.03"),
        (PLAIN, "next_increment", "6"),
        (PLAIN, "from_time", "08:00"),
        (PLAIN, "timezone", "CET"),
        (PLAIN, "grace", "short"),
        (PLAIN, "unit", "60"),
    ],
    ids=lambda value: value[:14],
)
def test_a_named_column_that_cannot_be_applied_is_refused(tmp_path, layout, field, cell):
    with pytest.raises(ConfigError, match=f"column Extra cannot be used as {field}"):
        read(tmp_path, layout.format("Extra", cell, cell), price_columns={field: "Extra"})


def test_the_unit_of_a_sipwise_fee_list_must_be_stated(tmp_path):
    text = f"{SIPWISE}\n44,UK,0.1,60,0.1,30,0.1,60,0.1,30\n"
    (question,) = read(tmp_path, text, rate_unit="")[0].questions
    assert not can_stay_open(question)
    deck, rates = read(tmp_path, text, **question.alternatives[0].options)
    assert (deck.questions, rates[""]) == ((), (6, 6))


@pytest.mark.parametrize(("name", "is_assumed"), [("Rate", True), ("Rate per minute", False), ("Rate (cents)", False)])
def test_a_deck_says_whether_its_unit_is_assumed(tmp_path, name, is_assumed):
    deck, _ = read(tmp_path, f"Prefix,{name},Increment\n44,0.06,1/1\n", rate_unit="")
    assert deck.is_unit_assumed == is_assumed


@pytest.mark.slow
@pytest.mark.parametrize("other", ["Off-peak", "Weekend rate", "Rate non-EEA", "Night price"])
def test_naming_the_rate_column_does_not_drop_the_rates_for_some_calls(tmp_path, other):
    text = f"Prefix,Main,Increment,{other}\n44,0.06,60/1,0.02\n33,0.05,60/1,0.01\n"
    deck, rates = read(tmp_path, text, price_columns={"rate": "Main"})
    assert (2, 2) in rates.values() or any(other in each.reading and not can_stay_open(each) for each in deck.questions)


@pytest.mark.slow
@pytest.mark.parametrize("other", ["Connection fee", "Setup", "Call charge"])
def test_naming_the_rate_column_does_not_drop_a_fee(tmp_path, other):
    text = f"Prefix,Main,Increment,{other}\n44,0.06,60/1,0.02\n33,0.05,60/1,0.01\n"
    deck, _ = read(tmp_path, text, price_columns={"rate": "Main"})
    is_applied = any(column.column == other for column in deck.readings[0].columns)
    assert is_applied or any(other in each.reading and not can_stay_open(each) for each in deck.questions)


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        "Prefix,Rate\n44,0.06\n33,0.05\n",
        "Prefix,Rate,Class\n44,0.06,60\n33,0.05,60\n",
        "Prefix,Rate,Comment\n44,0.06,30 second minimum\n33,0.05,\n",
        "Calls last at least 30 seconds\nPrefix,Rate\n44,0.06\n33,0.05\n",
        "Prefix,Rate,Increment\n44,0.06,60/60\n33,0.05,\n",
    ],
)
def test_a_missing_increment_is_always_asked_about_and_only_an_unused_column_needs_an_answer(tmp_path, text):
    questions = read(tmp_path, text)[0].questions
    assert questions
    assert all(question.is_default for question in questions) == ("Class" not in text)
