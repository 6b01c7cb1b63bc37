"""Decides whether a deck amends or replaces a tariff's rates, if the user has not said which.

Source: docs/settle/rates.md, "Change the rates".
"""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from ledgerd.base.runtime.count_format import format_count
from ledgerd.rating.decks.stated_terms import AMENDMENT
from ledgerd.rating.schedule.deck_files import STAGED, Series
from ledgerd.rating.schedule.rates import Mode
from ledgerd.rating.schedule.staging import StagedDeck
from ledgerd.rating.schedule.tariff_rates import TariffRates, in_batches

OMITTED_PERCENT_MAX: Final = 10
"""A complete deck rarely drops more of the codes than this."""
_AMENDMENT_NAME: Final = re.compile(r"amend|partial|(?<![a-z])changes", re.IGNORECASE)


class ModeChoice(NamedTuple):
    """How a deck is applied."""

    mode: Mode
    question: str = ""
    """If the user has to decide, the reason."""


def choose_mode(before: TariffRates, deck: StagedDeck, file_name: str) -> ModeChoice:
    """Follow what the file states. Otherwise it replaces the rates, unless it looks like an amendment."""
    if deck.price_list.scope:
        return ModeChoice("amend" if deck.price_list.scope == AMENDMENT else "replace")
    omitted = 0
    example = ""
    start_ms = deck.file.from_ms
    for batch in in_batches(_unlisted(before, deck)):
        in_force = before.read(batch, start_ms, start_ms + 1)
        omitted += len(in_force)
        example = example or min(in_force, default="")
    omits_many = 100 * omitted > OMITTED_PERCENT_MAX * (omitted + deck.file.prefixes)
    # A complete deck that marks its closed codes would have marked the omitted ones too.
    has_other_signs = deck.has_closings or _AMENDMENT_NAME.search(file_name) is not None
    if omits_many or (omitted and has_other_signs):
        listed = format_count(deck.file.prefixes, "code")
        closed = format_count(omitted, "other")
        reason = f"it lists {listed}, and as a full deck it would close {closed}, e.g. {example}"
        return ModeChoice("replace", f"{file_name} looks like an amendment: {reason}")
    return ModeChoice("replace")


def _unlisted(before: TariffRates, deck: StagedDeck) -> Iterator[str]:
    listed = Series(deck.file.path, STAGED).prefixes()
    next_listed = next(listed, None)
    for prefix in before.prefixes():
        while next_listed is not None and next_listed < prefix:
            next_listed = next(listed, None)
        if prefix != next_listed:
            yield prefix
