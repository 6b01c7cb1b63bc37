"""Guesses are priced, choices are checked, and reconciliations add up."""

import pytest

from ledger.errors import ConfigError
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.file_checks.verdict.assumptions import Totals, mark_provisional, price_guesses
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.verdict.reconciliation import Part, Reconciliation


def price(*amounts, evidence=""):
    """Price a guess about 100.00 EUR whose alternatives cost ``amounts``; None cannot be read."""

    def evaluate(choices):
        if (amount := amounts[int(choices.country)]) is None:
            raise ConfigError("unreadable")
        return Totals({"our amount": amount}, "EUR")

    alternatives = tuple(Alternative(f"it is {at}", {"country": str(at)}) for at in range(len(amounts)))
    guess = Guess("number format", "a guess", alternatives, evidence)
    (assumption,) = price_guesses([guess], Choices(), Totals({"our amount": 1_000_000}, "EUR"), evaluate)
    return assumption


@pytest.mark.parametrize(
    ("amounts", "is_provisional"),
    [((1_005_000, 995_000), False), ((1_005_001,), True), ((1_000_000, 994_999), True), ((None,), False), ((), True)],
)
def test_more_than_half_a_percent_is_provisional(amounts, is_provisional):
    assert price(*amounts).is_provisional == is_provisional


def test_the_note_names_the_first_alternative_that_matters_and_its_option():
    assumption = price(1_001_000, None, 500_000, 100_000)
    assert (
        str(assumption.sentence()) == "a guess. If it is 2, our amount is 50.00 EUR instead of 100.00: use --country 2"
    )
    assert mark_provisional("Correct.", [assumption]) == "Provisional (check: number format). Correct."


def test_evidence_settles_a_guess():
    assumption = price(0, evidence="the file says so")
    assert (assumption.is_provisional, str(assumption.sentence())) == (False, "a guess, because the file says so")


@pytest.mark.parametrize(
    ("field", "value"),
    [("country", "999"), ("dates", "us"), ("timezone", "Mars"), ("strip_prefix", ("4'",)), ("where", ("alpha",))],
)
def test_an_invalid_choice_names_its_option(field, value):
    with pytest.raises(ConfigError) as caught:
        Choices(**{field: value}).checked()
    assert caught.value.where == "--" + field.replace("_", "-")


def test_a_reconciliation_must_add_up():
    with pytest.raises(AssertionError, match="3 rows were read"):
        Reconciliation("ours.csv", 3, (Part("rated", 2, 60),))
