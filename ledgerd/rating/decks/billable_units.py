"""Recognises the decks of Yeastar's PBXs, whose rate is the price of one "Billable Unit" and not of a minute.

A call there costs the "Initial Cost" for its "Initial Time", and the rate for each unit that it begins after that.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from ledgerd.base.tables.column_names import normalize_column_name


def is_billable_unit(name: str) -> bool:
    """Return whether the name of the increments' column says that the rate is the price of an increment."""
    return normalize_column_name(name).startswith("billableunit")


def with_initial_columns(names: Sequence[str], given: Mapping[str, str]) -> Mapping[str, str]:
    """Return the user's columns, with the initial cost of such a deck as a fee, and the seconds that it includes."""
    by_plain_name = {normalize_column_name(name).removesuffix("s"): name for name in names}
    initial = {"fee": by_plain_name.get("initialcost", ""), "included": by_plain_name.get("initialtime", "")}
    has_layout = any(map(is_billable_unit, names)) and all(initial.values())
    is_chosen_by_user = given.keys() & initial.keys() or set(given.values()) & set(initial.values())
    return {**given, **initial} if has_layout and not is_chosen_by_user else given
