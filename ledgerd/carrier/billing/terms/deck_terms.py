"""Makes sure that an agreement applies every term that its rate decks state, or refuses the deck.

Source: docs/settle/rate-decks.md, "In an agreement".
"""

from collections.abc import Mapping
from pathlib import Path

from ledger.errors import ConfigError
from ledger.texts import Setting, Text
from ledgerd.rating.decks.increments import CallRounding, parse_rounding_option
from ledgerd.rating.decks.price_list import PriceList


def check_terms_apply(deck: PriceList, path: Path) -> None:
    """Raise ConfigError if a deck states a term that an agreement would not apply."""
    if deck.unapplied:
        raise ConfigError(
            "the rate deck has terms that an agreement would not apply",
            where=str(path),
            actual="; ".join(deck.unapplied),
            hint="Move each term into a supported column, or remove it if you both agree that it does not apply",
        )


def describe_rounding(rounding: CallRounding) -> str:
    """Return how calls are rounded, to follow "calls are"."""
    return f"rounded {'up' if rounding.is_up else 'half up'} to {rounding.places} decimal places"


def choose_rounding(decks: Mapping[str, PriceList], chosen: str) -> tuple[CallRounding, list[Text]]:
    """Return the rounding of an agreement, and notes on the decks that state another or none. Raises ConfigError.

    decks: by a description of each. chosen: the rounding that the user entered; empty: that of the decks.
    """
    stated = {name: deck.stated_rounding for name, deck in decks.items() if deck.stated_rounding is not None}
    if not chosen:
        hint = Text("Choose the rounding for both directions with ", Setting("call_rounding"))
        if len(set(stated.values())) > 1:
            actual = " and ".join(f"{describe_rounding(rounding)} in {name}" for name, rounding in stated.items())
            text = "the rate decks round calls differently, but an agreement has one rule"
            raise ConfigError(text, where=Setting("call_rounding"), actual=actual, hint=hint, reason="required")
        for name, deck in decks.items():
            if deck.has_rounding_column:
                text = f"{name} has a column for the rounding of calls, but an agreement has one rule"
                raise ConfigError(text, where=Setting("call_rounding"), hint=hint, reason="required")
    rounding = parse_rounding_option(chosen) if chosen else next(iter(stated.values()), CallRounding())
    applied = f"calls in both directions are {describe_rounding(rounding)}"
    notes = [
        Text(
            f"{applied}, as {name} states"
            if own == rounding
            else f"{applied}, not {describe_rounding(own)} as in {name}"
        )
        for name, own in stated.items()
    ]
    return rounding, notes
