"""A partner's profile keeps the answers about its files."""

import pytest

from ledger.errors import ConfigError
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.carrier.backoffice.partners.partner_profiles import PartnerProfile
from ledgerd.carrier.installation.directory import Carrier, CarrierSettings
from ledgerd.carrier.upgrades.steps import convert_directory
from ledgerd.file_checks.verdict.choices import Choices


@pytest.fixture
def carrier(tmp_path):
    return Carrier(tmp_path, CarrierSettings(name="alpha"))


def test_each_partner_direction_and_product_has_its_own_answers(carrier) -> None:
    choices = Choices(increment="60/60", price_columns={"rate": 'New "Price"'}, strip_prefix=("011",))
    guess = Guess("column", "A is the fee", (Alternative("it is B", {"price_columns": {"fee": "B"}}),))
    PartnerProfile(carrier, "beta").save_deck(
        "outgoing", "gold", choices, guesses=[guess, guess._replace(evidence="x")]
    )
    beta = PartnerProfile(carrier, "beta")
    beta.save_deck("incoming", "gold", Choices(increment="6/6"))
    assert beta.deck_choices("outgoing", "gold") == choices
    assert (
        beta.deck_choices("outgoing") == PartnerProfile(carrier, "gamma").deck_choices("outgoing", "gold") == Choices()
    )
    [question] = beta.read().decks["outgoing-gold"].questions
    assert question.alternatives == {"it is B": {"price_columns": {"fee": "B"}}}


@pytest.mark.parametrize("choices", [Choices(increment="often"), Choices(price_columns={"rate": "x" * 70_000})])
def test_invalid_answers_leave_the_profile_unchanged(carrier, choices) -> None:
    beta = PartnerProfile(carrier, "beta")
    beta.save_deck("outgoing", "", Choices(increment="6/6"))
    with pytest.raises(ConfigError):
        beta.save_deck("outgoing", "", choices)
    assert beta.deck_choices("outgoing") == Choices(increment="6/6")


def test_a_path_is_not_a_partner_name(carrier) -> None:
    with pytest.raises(ConfigError, match="invalid name"):
        PartnerProfile(carrier, "../carrier")


def test_undeclared_terms_that_release_1_4_stored_stop_no_closing(carrier) -> None:
    expected = {"increment": False, "rate for invalid callers": False, "rate unit": True}
    tables = (
        f'[[decks.outgoing.questions]]\nsubject = "{subject}"\nreading = "assumed"\nstops_closing = true\n'
        for subject in expected
    )
    carrier.profiles_path.mkdir(parents=True)
    (carrier.profiles_path / "beta.toml").write_text("".join(tables))
    convert_directory(carrier)
    questions = PartnerProfile(carrier, "beta").read().decks["outgoing"].questions
    assert {question.subject: question.stops_closing for question in questions} == expected
