"""What the supplier's rate deck says about the words on its invoice: which dollar is meant, and what is a place."""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple, Self

from ledgerd.file_checks.invoices.line_kinds import kind_by_words
from ledgerd.rating.decks.destination_names import DestinationWords, parse_destination_name

_DOLLARS: Final = frozenset({"AUD", "CAD", "NZD", "SGD", "HKD", "MXN"})
"""These currencies are also written with ``$``, which is otherwise read as USD."""
_US: Final = re.compile(r"(?<![a-z])(?:usd|(?-i:US))(?![a-z])", re.IGNORECASE)
"""Matches "Amount USD" and "US$", but not "USAGE" or "STATUS"."""


class DeckFacts(NamedTuple):
    """The facts of a rate deck. The default is for an invoice that is read without one."""

    currency: str = ""
    misleading_names: frozenset[DestinationWords] = frozenset()
    """The destinations whose names have a word for another charge: "Pago Pago" has the Spanish for a payment."""

    @classmethod
    def from_deck(cls, currency: str, destinations: Iterable[str]) -> Self:
        """Return the facts of a deck with these names of destinations."""
        parsed = map(parse_destination_name, filter(kind_by_words, destinations))
        # A deck may also list services, such as "Call recording", which have no country.
        return cls(currency, frozenset(name for name in parsed if name.countries))

    def dollar_under(self, headings: Iterable[str]) -> str:
        """Return the currency that a plain ``$`` stands for in a table with these headings."""
        is_other_dollar = self.currency in _DOLLARS and not any(map(_US.search, headings))
        return self.currency if is_other_dollar else "USD"

    def has_misleading_name(self, name: str) -> bool:
        """Return whether a line's name is that of a destination, although its words suggest another charge."""
        return parse_destination_name(name) in self.misleading_names


NO_DECK: Final = DeckFacts()
