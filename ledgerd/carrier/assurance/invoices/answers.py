"""Keeps a user's answers in the partner's profile, and asks the questions that its rate decks have left open."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from ledger.errors import FieldError
from ledgerd.base.tables.guesses import Guess
from ledgerd.carrier.backoffice.partners.partner_profiles import PartnerProfile
from ledgerd.file_checks.calls.products import PRODUCT_COLUMN
from ledgerd.file_checks.verdict.choices import Choices, add_options, parse_condition
from ledgerd.file_checks.verdict.profiles import DeckProfile, DeckQuestion, Profile
from ledgerd.file_checks.web.messages import Answer, Question
from ledgerd.file_checks.web.wording import as_sentence
from ledgerd.rating.decks.deck_guesses import INCREMENT
from ledgerd.rating.periods import Calendar, format_day
from ledgerd.rating.schedule.rates import Upload

_EARLIER_DECK: Final = Guess(
    INCREMENT,
    "the account rates calls per second, which earlier versions assumed if a deck specified no billing increments",
    confirm={"increment": "1/1"},
    is_default=True,
)


def with_saved_choices(profile: PartnerProfile, given: Mapping[str, Any]) -> Choices:
    """Return the saved choices, with the fields of a request in their place. Null clears a field."""
    fields = {**msgspec.to_builtins(profile.read().choices), **given}
    try:
        return msgspec.convert({name: value for name, value in fields.items() if value is not None}, Choices)
    except msgspec.ValidationError as error:
        raise FieldError(f"invalid request: {error}", where="body") from None


def save_choices(profile: PartnerProfile, choices: Choices, account_zone: str) -> None:
    """Save the choices for the partner's next file, which may be for another product."""
    lasting = msgspec.structs.replace(
        choices,
        period="",
        timezone="" if choices.timezone == account_zone else choices.timezone,
        where=tuple(text for text in choices.where if parse_condition(text).column != PRODUCT_COLUMN),
    )
    if lasting != profile.read().choices:
        profile.update(lambda saved: saved._replace(choices=lasting))


def question_earlier_decks(profile: PartnerProfile, uploads: Sequence[Upload]) -> None:
    """Open the question of the increment for decks that are stored without a file name."""
    for upload in uploads:
        _, direction, product = upload.tariff
        choices = profile.deck_choices(direction, product)
        if not upload.file and not choices.increment:
            profile.save_deck(direction, product, choices, guesses=[_EARLIER_DECK], upload=str(upload.number))


def deck_questions(
    profile: PartnerProfile, uploads: Sequence[Upload], choices: Choices, zone: str, *, settled: Collection[str] = ()
) -> Iterator[Question]:
    """Yield the open questions about the decks that price the checked calls, one for each product and subject.

    settled: the subjects that the checked file decides.
    """
    calendar = Calendar(((0, zone),))
    first_days = {str(upload.number): format_day(calendar.day_of(upload.from_ms)) for upload in uploads}
    for key, deck in profile.read().decks.items():
        questions = {question.subject: question for question in deck.questions if question.upload in first_days}
        for question in (question for subject, question in questions.items() if subject not in settled):
            reload = f"upload the deck again with {first_days[question.upload]} as its first day"
            others = question.alternatives
            chosen = next((text for text in others if add_options(deck.choices, others[text]) == deck.choices), "")
            answers = [Answer("Confirm as read", choices, _answer_id(key, question))]
            if chosen:
                advice = f"You answered that {chosen}. To apply this, {reload}."
            else:
                advice = "Check this against your contract." if others else f"If that is wrong, {reload}."
                answers += [Answer(as_sentence(text)[:-1], choices, _answer_id(key, question, text)) for text in others]
            yield Question(f"{as_sentence(question.reading)} {advice}", answers)


def answer_deck_questions(profile: PartnerProfile, answer_ids: Collection[str]) -> None:
    """Save answers for the next deck. Only a confirmation closes a question: the stored rates do not change."""

    def answer(key: str, deck: DeckProfile) -> DeckProfile:
        choices = deck.choices
        still_open = []
        for question in deck.questions:
            if _answer_id(key, question) in answer_ids:
                choices = add_options(choices, question.confirm)
                continue
            still_open.append(question)
            for text, options in question.alternatives.items():
                if _answer_id(key, question, text) in answer_ids:
                    choices = add_options(choices, options)
        return DeckProfile(choices, tuple(still_open), deck.notice_days)

    def change(saved: Profile) -> Profile:
        return saved._replace(decks={key: answer(key, deck) for key, deck in saved.decks.items()})

    if answer_ids:
        profile.update(change)


def _answer_id(key: str, question: DeckQuestion, reading: str = "as read") -> str:
    return f"{key}: {question.subject}: {reading}"
