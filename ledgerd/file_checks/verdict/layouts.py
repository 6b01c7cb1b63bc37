"""The part of a profile that says how a switch writes its files. No I/O.

Source: docs/connect/switches.md, "Change a profile".
"""

import re
from typing import Annotated, Final, NamedTuple

import msgspec
from msgspec import Meta

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.base.tables.headers import CELLS_MAX

_REFERENCE: Final = re.compile(r"([1-9][0-9]{0,3})(?:([,:;/])([1-9][0-9]?))?")
_PLACEHOLDER: Final = re.compile(r"\{([^{}]*)\}")


class RecordType(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """A kind of row that describes a call, in a file without a header."""

    matches: dict[str, str]
    """A pattern with `*` and `?` for some cells, by their position from 1."""
    widths: tuple[int, int]
    """The least and the greatest number of cells."""
    cells: dict[str, str] = {}
    """The contents of each column, such as `{6} {7}`."""


class Layout(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """How a switch writes its files: with `required` columns in a header, or as `records` without one."""

    title: str
    required: tuple[str, ...] = ()
    """Column names; `|` separates alternatives."""
    delimiter: Annotated[str, Meta(min_length=1, max_length=1)] = ","
    ignored: tuple[str, ...] = ()
    """Patterns for the lines that describe no finished call."""
    records: tuple[RecordType, ...] = ()
    """The first that fits a row applies."""
    cells: dict[str, str] = {}
    """The columns that are the same for all `records`."""
    words: dict[str, dict[str, str]] = {}
    """For some columns, what replaces the values that match a pattern."""
    minutes_west: str = ""
    """By how many minutes a record's times are behind UTC, such as `{10}`; `GMT` is 0. A chosen zone overrides it."""

    def column_names(self) -> list[str]:
        """Return the columns of the table that the records become."""
        return list(dict.fromkeys([*self.cells, *(name for record in self.records for name in record.cells)]))

    def check(self) -> None:
        """Raise ConfigError if the layout is incomplete, or has an invalid position."""
        if bool(self.required) == bool(self.records):
            raise ConfigError("exactly one of required and records must be set", where=Setting("layout"))
        for record in self.records:
            for template in (self.minutes_west, *self.cells.values(), *record.cells.values()):
                parse_template(template)
            for position in record.matches:
                if not (position.isascii() and position.isdecimal() and 1 <= int(position[:9]) <= record.widths[0]):
                    expected = f"1 to {record.widths[0]}"
                    raise ConfigError("invalid position", where=Setting("layout"), expected=expected, actual=position)


class CellReference(NamedTuple):
    """A cell of a record, or a part of one. Both count from 0."""

    cell: int
    separator: str
    part: int


def parse_template(template: str) -> list[str | tuple[CellReference, ...]]:
    """Return the texts of a template, and for each placeholder the cells to try. Raises ConfigError."""
    pieces = enumerate(_PLACEHOLDER.split(template))
    return [tuple(map(_parse_reference, text.split("|"))) if at % 2 else text for at, text in pieces if text or at % 2]


def _parse_reference(text: str) -> CellReference:
    match = _REFERENCE.fullmatch(text)
    if match is None or int(match[1]) > CELLS_MAX:
        expected = "e.g. {14}, {60|21} or {52,2}"
        raise ConfigError("invalid position", where=Setting("layout"), expected=expected, actual=text)
    return CellReference(int(match[1]) - 1, match[2] or "", int(match[3] or 1) - 1)
