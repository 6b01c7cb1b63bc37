"""The questions that a deck leaves open, and the settings that answer them."""

from collections.abc import Sequence
from hashlib import sha256
from typing import Final

from ledger.errors import ConfigError
from ledger.texts import Setting, Text
from ledgerd.base.tables.guesses import Guess, settings_text

DECK_NOTE: Final = "rate deck note"
"""The subject of the questions about titles and notes."""


def note_key(text: str) -> str:
    """Return the key that confirms a note. It changes with the wording, so that a new term is asked about again."""
    return sha256(" ".join(text.lower().split()).encode()).hexdigest()[:8]


def note_question(reading: str, note: str, subject: str = DECK_NOTE) -> Guess:
    """Return the question about a text that is not applied."""
    confirm = {"confirm_note": (note_key(note),)}
    or_confirm = Text(", or confirm with ", *settings_text(confirm).parts)
    advice = Text("if this affects your calls, edit the deck accordingly", or_confirm)
    return Guess(subject, reading, confirm=confirm, advice=advice)


def describe_answers(questions: Sequence[Guess]) -> Text:
    """Return the settings that answer some questions."""
    answers = list[Text]()
    for question in questions:
        answers += [
            Text(f"If {other.reading}, use ", *settings_text(other.options).parts, ". ")
            for other in question.alternatives
        ]
        named = [part for part in question.advice.parts if isinstance(part, Setting)] if question.advice else []
        if corrections := [setting for setting in named if setting.name != "confirm_note"]:
            answers.append(Text("To correct it, use ", *Text.join(" or ", corrections).parts, ". "))
    confirmations = [part for question in questions for part in (" ", *settings_text(question.confirm).parts)]
    return Text(*dict.fromkeys(answers), Text("To confirm this reading, use", *confirmations))


def refuse_open_questions(questions: Sequence[Guess]) -> None:
    """Raise ConfigError, with the settings that answer them, if there are open questions."""
    if questions:
        readings = "; ".join(question.reading for question in questions)
        raise ConfigError(
            f"the rate deck is ambiguous: {readings}", hint=describe_answers(questions), reason="required"
        )
