"""The questions that a deck leaves open, and the settings that answer them."""

from __future__ import annotations

from hashlib import sha256
from typing import TYPE_CHECKING, Final

from ledger.errors import ConfigError
from ledger.texts import Text
from ledgerd.tables.guesses import Guess, settings_text

if TYPE_CHECKING:
    from ledgerd.rating.decks.price_list import PriceList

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


def refuse_open_questions(deck: PriceList) -> None:
    """Raise ConfigError, with the settings that answer them, if a deck has open questions."""
    if not deck.questions:
        return
    answers = list[Text]()
    for question in deck.questions:
        answers += [
            Text(f"If {other.reading}, use ", *settings_text(other.options).parts, ". ")
            for other in question.alternatives
        ]
    confirmations = [part for question in deck.questions for part in (" ", *settings_text(question.confirm).parts)]
    raise ConfigError(
        f"the rate deck is ambiguous: {'; '.join(question.reading for question in deck.questions)}",
        hint=Text(*answers, Text("To confirm this reading, use", *confirmations)),
        reason="required",
    )
