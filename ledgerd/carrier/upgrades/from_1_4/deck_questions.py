"""Makes the questions about what a deck does not say stop no closing. Release 1.4.0 stored that they do."""

from contextlib import suppress

from msgspec.structs import replace

from ledger.errors import ConfigError
from ledgerd.carrier.backoffice.partners.partner_profiles import UNDECLARED_TERMS, PartnerProfile
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.file_checks.verdict.profiles import DeckQuestion, Profile


def convert_questions(carrier: Carrier) -> None:
    """Rewrite each profile that has such a question. Raises StoreError, OSError."""
    for file in sorted(carrier.profiles_path.glob("*.toml")):
        # A file that is invalid, or is not a partner's, is reported wherever it is used.
        with suppress(ConfigError):
            stored = PartnerProfile(carrier, file.stem)
            if _converted(profile := stored.read()) != profile:
                stored.update(_converted)


def _converted(profile: Profile) -> Profile:
    decks = {
        key: replace(deck, questions=tuple(map(_as_notice, deck.questions))) for key, deck in profile.decks.items()
    }
    return profile._replace(decks=decks)


def _as_notice(question: DeckQuestion) -> DeckQuestion:
    return replace(question, stops_closing=False) if question.subject in UNDECLARED_TERMS else question
