"""Stores the answers about each partner's files, so that a question is asked only once."""

from collections.abc import Callable, Iterable
from typing import Final

import msgspec

from ledger.codec import MemberId
from ledger.errors import ConfigError
from ledger.storage.durable_files import is_present, locked
from ledger.texts import Setting
from ledgerd.base.runtime.keyfile import make_private_directory
from ledgerd.base.tables.guesses import Guess
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.file_checks.verdict.choices import Choices, add_options
from ledgerd.file_checks.verdict.profiles import (
    PROFILE_BYTES_MAX,
    DeckProfile,
    DeckQuestion,
    Profile,
    format_profile,
    parse_profile,
    read_profile,
)
from ledgerd.rating.decks.deck_guesses import INCREMENT
from ledgerd.rating.decks.workbook.origin_conditions import INVALID_CALLER_RATE
from ledgerd.records.vault.reference_secrets import replace_private_file

UNDECLARED_TERMS: Final = frozenset({INCREMENT, INVALID_CALLER_RATE})
"""The subjects of the questions about what a deck does not say. They neither refuse it nor stop a closing."""


class PartnerProfile:
    """A partner's profile in the carrier's directory. Any thread or process can use it. Raises LedgerError."""

    def __init__(self, carrier: Carrier, partner: str) -> None:
        try:
            self._path = carrier.profiles_path / f"{msgspec.convert(partner, MemberId)}.toml"
        except msgspec.ValidationError:
            expected = "1 to 32 lower-case letters, digits or hyphens"
            raise ConfigError("invalid name", Setting("partner", option="NAME"), expected, partner) from None

    def read(self) -> Profile:
        """Return the profile, which is empty until something is saved."""
        return read_profile(self._path) if is_present(self._path) else Profile()

    def update(self, change: Callable[[Profile], Profile]) -> None:
        """Change the profile atomically, unless the result could not be read back."""
        make_private_directory(self._path.parent)
        with locked(self._path.parent):
            data = format_profile(change(self.read())).encode()
            if len(data) > PROFILE_BYTES_MAX:
                raise ConfigError(f"the settings for this partner exceed {PROFILE_BYTES_MAX >> 10} KiB")
            parse_profile(data, self._path.name)
            replace_private_file(self._path, data)

    def deck_choices(self, direction: str, product: str = "") -> Choices:
        """Return the answers for the next deck. direction: ``outgoing`` for a supplier's, or ``incoming``."""
        return self.read().decks.get(deck_key(direction, product), DeckProfile()).choices

    def notice_days(self, direction: str, product: str = "") -> int:
        """Return the notice period for increases."""
        return self.read().decks.get(deck_key(direction, product), DeckProfile()).notice_days

    def save_deck(
        self,
        direction: str,
        product: str,
        choices: Choices,
        *,
        guesses: Iterable[Guess] = (),
        upload: str = "",
        notice_days: int | None = None,
    ) -> None:
        """Save the answers with which a deck was loaded. Its guesses without evidence become open questions."""
        key = deck_key(direction, product)
        questions = [_as_question(guess, upload) for guess in guesses if not guess.evidence]

        def change(profile: Profile) -> Profile:
            earlier = profile.decks.get(key, DeckProfile())
            days = earlier.notice_days if notice_days is None else notice_days
            of_other_uploads = [question for question in earlier.questions if question.upload != upload]
            return profile._replace(
                decks={**profile.decks, key: DeckProfile(choices, (*of_other_uploads, *questions), days)}
            )

        self.update(change)

    def confirm_deck(self, key: str, question: DeckQuestion) -> None:
        """Close the questions about one subject, and save the answer for the next deck. key: from ``deck_key``."""

        def change(profile: Profile) -> Profile:
            deck = profile.decks.get(key, DeckProfile())
            still_open = tuple(other for other in deck.questions if other.subject != question.subject)
            confirmed = DeckProfile(add_options(deck.choices, question.confirm), still_open, deck.notice_days)
            return profile._replace(decks={**profile.decks, key: confirmed})

        self.update(change)

    def forget_rounding(self) -> None:
        """Remove the saved rounding of all decks, so that the next one keeps that of the account."""

        def change(profile: Profile) -> Profile:
            decks = {
                key: msgspec.structs.replace(deck, choices=msgspec.structs.replace(deck.choices, call_rounding=""))
                for key, deck in profile.decks.items()
            }
            return profile._replace(decks=decks)

        if any(deck.choices.call_rounding for deck in self.read().decks.values()):
            self.update(change)


def deck_key(direction: str, product: str) -> str:
    """Return a key of ``Profile.decks``."""
    return f"{direction}-{product}" if product else direction


def _as_question(guess: Guess, upload: str) -> DeckQuestion:
    return DeckQuestion(
        subject=guess.subject,
        reading=guess.reading,
        confirm=dict(guess.confirm),
        alternatives={other.reading: dict(other.options) for other in guess.alternatives},
        upload=upload,
        stops_closing=not guess.is_default and guess.subject not in UNDECLARED_TERMS,
    )
