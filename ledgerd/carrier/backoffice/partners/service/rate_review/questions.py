"""Words a deck's guesses and refusals as questions whose answers a page can offer as buttons."""

from collections.abc import Mapping

import msgspec

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.base.tables.guesses import Guess
from ledgerd.carrier.backoffice.partners.service.rate_review.views import DeckAnswer, OpenDeckQuestion
from ledgerd.file_checks.web.controls import capitalise, page_controls
from ledgerd.file_checks.web.wording import as_sentence
from ledgerd.rating.decks.deck_choices import DeckChoices


def question_of_guess(guess: Guess) -> OpenDeckQuestion:
    """Return a guess with its confirmation and its alternatives."""
    others = [_answer(capitalise(other.reading), other.options) for other in guess.alternatives]
    return OpenDeckQuestion(as_sentence(guess.reading), [_answer("That is correct", guess.confirm), *others])


def question_of_refusal(error: ConfigError) -> OpenDeckQuestion:
    """Return why a deck cannot be read, with the values that the error's hint suggests."""
    labels = {control.field: control.label for control in page_controls()}
    suggested = error.hint_text.without_terminal(lambda setting: setting.name in DeckChoices.__struct_fields__)
    answers = [
        _answer(f"{labels[part.name]}: {part.value.replace('-', ' ')}", {part.name: part.value})
        for part in suggested
        if isinstance(part, Setting) and part.value and not part.key
    ]
    problem = ": ".join(filter(None, (error.where, error.summary())))
    hint = "" if answers else error.hint_text.plain()
    return OpenDeckQuestion(f"{as_sentence(problem)} {as_sentence(hint)}".strip(), answers)


def _answer(label: str, settings: Mapping[str, object]) -> DeckAnswer:
    return DeckAnswer(label, msgspec.convert(dict(settings), DeckChoices))
