"""Refuses a column that the user has named for a rate deck if it would have no effect."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from ledger.errors import InputError
from ledger.texts import Setting, Text
from ledgerd.rating.decks.column_names import FOLLOW_FIELDS
from ledgerd.rating.decks.deck_choices import DeckChoices
from ledgerd.rating.decks.deck_columns import NO_COLUMN
from ledgerd.rating.decks.increments import parse_durations
from ledgerd.rating.decks.price_conditions import CONDITION_KINDS

if TYPE_CHECKING:
    from ledgerd.rating.decks.price_list_reader import PriceListReader

_CONDITIONS: Final = frozenset(name for kind in CONDITION_KINDS for name in kind)
_FOLLOWED: Final = {follow: field for field, follow in FOLLOW_FIELDS.items()}
_DATES: Final = {"from_time": ("valid_from",), "to_time": ("valid_to",), "timezone": ("valid_from", "valid_to")}
"""The fields that complete a date, with those that they complete."""


def find_idle_columns(reader: PriceListReader, choices: DeckChoices) -> dict[str, str]:
    """Return the fields whose named columns have no effect, each with the cause. Needs ``price_list_text``."""
    named = (field for field, name in choices.price_columns.items() if name.lower() != NO_COLUMN)
    causes = {field: _rate_cause(reader, field) or _term_cause(reader, field, choices) for field in named}
    return {field: cause for field, cause in causes.items() if cause}


def refuse_idle_columns(causes: dict[str, str], choices: DeckChoices, where: str) -> None:
    """Raise InputError if the user has named one of the fields that ``find_idle_columns`` returned."""
    for field in (field for field in causes if field in choices.price_columns):
        hint = Text("Name it for another field, or use ", Setting("price_columns", NO_COLUMN, key=field))
        what = f"column {choices.price_columns[field]} cannot be used as {field}, because {causes[field]}"
        raise InputError(what, where=where, hint=hint)


def _rate_cause(reader: PriceListReader, field: str) -> str:
    """Return why a field of rates is not applied; empty if it is, or if it is another kind of field."""
    applied = reader.rate_fields()
    columns = " and ".join(map(reader.column_name, applied))
    if field in applied or field in map(reader.follow_field, applied):
        return ""
    if field in _FOLLOWED:
        if _FOLLOWED[field] in applied:
            return f"the deck also has rates in {reader.column_name('next_rate')}"
        return f"the deck has no {_FOLLOWED[field]} column; its rates are those of {' and '.join(applied)}"
    if field == "next_rate" and (reader.undated_next_rate or reader.column_name(field)):
        follow = " or ".join(FOLLOW_FIELDS[name] for name in applied if name in FOLLOW_FIELDS)
        cause = "the deck has no effective dates" if reader.undated_next_rate else f"the rates are in {columns}"
        return f"{cause}; the rate after the minimum duration is {follow}" if follow else cause
    if field == "surcharge" and (reader.has_surcharge or not _has_figures(reader, field)):
        return ""
    has_conditions = not _CONDITIONS.isdisjoint(applied)
    if field in {"rate", "surcharge", *_CONDITIONS} or (field in {"origin", "origin_prefix"} and has_conditions):
        return f"it cannot be combined with the rates in {columns}"
    return ""


def _term_cause(reader: PriceListReader, field: str, choices: DeckChoices) -> str:
    """Return why a field other than a rate is not applied; empty if it is."""
    if field in {"next_fee", "next_minimum", "next_increment"} and "next_rate" not in reader.rate_fields():
        return "the deck has no column of new rates"
    if field in _DATES and not any(map(reader.column_name, _DATES[field])):
        return f"the deck has no {' or '.join(_DATES[field])} column"
    if field == "unit" and choices.rate_unit:
        return "the unit of all rates is specified too"
    if field == "grace" and (cells := reader.cells_of(field)) and not any(map(parse_durations, cells)):
        return f"it contains no durations (found {cells[0][:40]})"
    if field == "minimum_charge" and reader.column_name("minimum") and reader.has_minimum_seconds():
        return "its whole numbers may be seconds; write amounts with decimals" if _has_figures(reader, field) else ""
    return ""


def _has_figures(reader: PriceListReader, field: str) -> bool:
    return any(re.search("[1-9]", cell) for cell in reader.cells_of(field))
