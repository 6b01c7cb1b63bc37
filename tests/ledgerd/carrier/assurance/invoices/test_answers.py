"""Release 1.2.0 did not keep whether a deck had increments."""

from ledgerd.carrier.assurance.invoices.answers import answer_deck_questions, deck_questions, question_earlier_decks
from ledgerd.carrier.backoffice.partners.partner_profiles import PartnerProfile
from ledgerd.carrier.installation.directory import Carrier, CarrierSettings
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.rating.schedule.rates import Tariff, Upload


def test_the_increment_of_a_migrated_deck_is_asked_once(tmp_path):
    profile = PartnerProfile(Carrier(tmp_path, CarrierSettings(name="alpha")), "beta")

    def ask(file):
        tariff = Tariff("beta", "outgoing")
        uploads = [
            Upload(number=1, tariff=tariff, mode="replace", from_ms=0, terms=None, lengths=(2,), rates=1, file=file)
        ]
        question_earlier_decks(profile, uploads)
        return list(deck_questions(profile, uploads, Choices(), "UTC"))

    assert ask("rates.csv") == []
    (question,) = ask("")
    answer_deck_questions(profile, [question.answers[0].id])
    assert ask("") == []
