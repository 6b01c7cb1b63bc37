"""Finds the values of a row by column name, regardless of letter case and blanks."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

import msgspec

from ledgerd.base.tables.column_names import normalize_name, remove_name_separators
from ledgerd.cdr.platforms.base import decode_if_json


class ExactNumber(str):
    """A number with its original digits: as an identifier, 1795524000.10 is not 1795524000.1."""

    __slots__ = ()


_DECODER: Final = msgspec.json.Decoder(Any, float_hook=ExactNumber)


def decode_exact(document: bytes | str) -> Any:
    """Decode JSON without rounding: integers of any length, and other numbers with their digits as ``ExactNumber``."""
    return _DECODER.decode(document)


def column_keys(names: Iterable[str]) -> frozenset[str]:
    """Return column names in the form in which they are compared, without blanks and letter case."""
    return frozenset(normalize_name(name) for name in names)


class NamedRow:
    """A decoded row, whose values are found by column name or, in JSON, also by a path such as ``legs.0.uri``."""

    def __init__(self, row: object, *, is_json: bool = False) -> None:
        """is_json: names may also differ in hyphens and underscores; in tables, the header was corrected."""
        self._row: Mapping[str, object] = row if isinstance(row, dict) else {}
        self._by_key: dict[str, object] | None = None
        self._by_loose_key: dict[str, object] | None = None if is_json else {}

    def find(self, name: str) -> object:
        """Return the value of a column, None if it is null or missing."""
        row = self._row
        if name in row:
            return row[name]
        if self._by_key is None:
            self._by_key = _by_key(row)
        key = normalize_name(name)
        if key in self._by_key:
            return self._by_key[key]
        if self._by_loose_key is None:
            self._by_loose_key = _by_key(row, remove_name_separators)
        if remove_name_separators(name) in self._by_loose_key:
            return self._by_loose_key[remove_name_separators(name)]
        return _at_path(self._by_key, key) if "." in key else None

    def contains_column(self, name: str) -> bool:
        """Return whether the row has this column, even if its value is null."""
        if self.find(name) is not None or name in self._row:
            return True
        return normalize_name(name) in (self._by_key or {}) or remove_name_separators(name) in (
            self._by_loose_key or {}
        )


def _by_key(members: Mapping[str, object], key_of: Callable[[str], str] = normalize_name) -> dict[str, object]:
    """Return a row's values by normalized column name; the first one counts if two names become the same."""
    found: dict[str, object] = {}
    for name, value in members.items():
        found.setdefault(key_of(name), value)
    return found


def _at_path(members: Mapping[str, object], path: str) -> object:
    """Return the value at a path of field names and list positions, such as ``legs.0.uri``; None if there is none."""
    value: object = members
    for step in path.split("."):
        value = decode_if_json(value, _DECODER)
        if isinstance(value, dict):
            value = NamedRow(value, is_json=True).find(step)
        elif isinstance(value, list) and step.isascii() and step.isdecimal() and len(step) < 5:
            value = value[int(step)] if int(step) < len(value) else None
        else:
            return None
    return value
