"""Converts a switch's records, which have no header and several layouts, to one table with named columns.

Source: docs/connect/switches.md.
"""

import csv
import re
from collections.abc import Iterable, Sequence
from fnmatch import translate
from pathlib import Path
from typing import Final, NamedTuple

from ledger.errors import InputError
from ledgerd.base.tables.csv_rows import RowFormat, read_row_at, split_row
from ledgerd.file_checks.verdict.layouts import CellReference, Layout, RecordType, parse_template

UNREAD_COLUMN: Final = "Unread record"
"""Has the beginning of a line that fits no record type."""
ZONE_COLUMN: Final = "Minutes west of UTC"
"""Is not stored with a row, so that a row that is imported again stays the same."""
MINUTES_WEST_MAX: Final = 14 * 60
UNREAD_CHARACTERS: Final = 400
UNFIT_SHARE_MAX: Final = 0.1
"""With more records that fit no type, the profile is wrong for the file."""
_PLACEHOLDER_NUMBER: Final = "+" + "9" * 10
"""Together with an invalid time, it makes a row count as unreadable rather than as a title or a total."""


def _compile(patterns: Iterable[str]) -> re.Pattern[str]:
    return re.compile("|".join(map(translate, patterns)) or "(?!)")


class _RecordReader:
    """Recognises and converts the rows of one record type."""

    def __init__(self, layout: Layout, record: RecordType) -> None:
        self._widths = record.widths
        cells = layout.cells | record.cells
        self._tests = [(int(position) - 1, text, _compile([text])) for position, text in record.matches.items()]
        self._templates = [parse_template(cells.get(name, "")) for name in layout.column_names()]

    def fits(self, cells: Sequence[str]) -> bool:
        least, most = self._widths
        return least <= len(cells) <= most and all(test.match(cells[place]) for place, _, test in self._tests)

    def misfit(self, cells: Sequence[str]) -> tuple[int, str]:
        """Return how many conditions a row meets before it fails one, and what that one expects."""
        for passed, (place, text, test) in enumerate(self._tests):
            if place >= len(cells) or not test.match(cells[place]):
                return passed, f"{text} in cell {place + 1}"
        least, most = self._widths
        return len(self._tests), f"at least {least} cells" if len(cells) < least else f"at most {most} cells"

    def convert(self, cells: Sequence[str]) -> list[str]:
        return [_fill(template, cells) for template in self._templates]


def _fill(template: Iterable[str | tuple[CellReference, ...]], cells: Sequence[str]) -> str:
    return "".join([piece if isinstance(piece, str) else _first_value(cells, piece) for piece in template]).strip()


def _first_value(cells: Sequence[str], references: Iterable[CellReference]) -> str:
    for cell, separator, part in references:
        value = cells[cell] if cell < len(cells) else ""
        if separator:
            value = "".join(value.split(separator)[part : part + 1])
        if value:
            return value
    return ""


class RecordCounts(NamedTuple):
    """What became of the lines of some files."""

    calls: int
    ignored: int
    unfit: int
    minutes_west: int | None
    """Of the first record that states its time zone."""


class RecordConverter:
    """Reads the lines of one layout."""

    def __init__(self, layout: Layout) -> None:
        """layout: has ``records``."""
        self._layout = layout
        self._ignored = _compile(layout.ignored)
        self._readers = [_RecordReader(layout, record) for record in layout.records]
        self._names = layout.column_names()
        self._minutes_west = parse_template(layout.minutes_west)
        self._words = [
            (self._names.index(name), _compile([pattern]), word)
            for name, words in layout.words.items()
            if name in self._names
            for pattern, word in words.items()
        ]
        self._rows = RowFormat(layout.delimiter, lambda cells: self._reader_for(cells) is not None, is_known=True)

    def recognises(self, lines: Iterable[str]) -> bool:
        """Return whether most of the lines that are not ignored are records of calls."""
        fits = [self._reader_for(self._split(line)) is not None for line in lines if not self._is_ignored(line)]
        return 2 * sum(fits) > len(fits)

    def convert(self, name: str, parts: Sequence[Path], table: Path, *, called_column: str) -> RecordCounts:
        """Write the records in some UTF-8 files as CSV. Raises InputError if too many fit no record type.

        name: of the user's file. called_column: a line that fits no type gets a number there, but no time.
        """
        calls = 0
        ignored = 0
        unfit = 0
        first_misfit = (0, "")
        unread = [_PLACEHOLDER_NUMBER if column == called_column else "" for column in self._names]
        first_west = None
        with table.open("w", encoding="utf-8", newline="") as out:
            writer = csv.writer(out)
            writer.writerow([*self._names, UNREAD_COLUMN, ZONE_COLUMN])
            for number, line in _filled_lines(parts):
                if self._is_ignored(line):
                    ignored += 1
                elif (reader := self._reader_for(cells := self._split(line))) is not None:
                    calls += 1
                    west = self._read_minutes_west(cells)
                    first_west = west if first_west is None else first_west
                    writer.writerow([*self._translate(reader.convert(cells)), "", west])
                else:
                    first_misfit = first_misfit if unfit else (number, self._expected(cells))
                    unfit += 1
                    writer.writerow([*unread, line[:UNREAD_CHARACTERS].replace("\r", " "), ""])
        if unfit > max(UNFIT_SHARE_MAX * (calls + unfit), 1 if calls else 0):
            number, expected = first_misfit
            problem = f"{unfit:,} of {calls + unfit:,} records do not fit the profile for {self._layout.title}"
            raise InputError(f"{problem}: line {number} should have {expected}", where=name)
        return RecordCounts(calls, ignored, unfit, first_west)

    def _read_minutes_west(self, cells: Sequence[str]) -> int | None:
        text = _fill(self._minutes_west, cells)
        if text.upper() in {"GMT", "UTC"}:
            return 0
        return int(text) if re.fullmatch("[-+]?[0-9]{1,4}", text) and abs(int(text)) <= MINUTES_WEST_MAX else None

    def _is_ignored(self, line: str) -> bool:
        return self._ignored.match(line.replace('"', "")) is not None

    def _split(self, line: str) -> Sequence[str]:
        """Return the cells of a line, which may have unescaped quotes within quotes, as in a SIP display name."""
        delimiter = self._layout.delimiter
        cells = split_row(line, delimiter) or read_row_at([line], 0, self._rows, is_end=True).cells
        return cells or line.split(delimiter)

    def _reader_for(self, cells: Sequence[str]) -> _RecordReader | None:
        return next((reader for reader in self._readers if reader.fits(cells)), None)

    def _expected(self, cells: Sequence[str]) -> str:
        return max((reader.misfit(cells) for reader in self._readers), key=lambda misfit: misfit[0])[1]

    def _translate(self, values: list[str]) -> list[str]:
        for place, pattern, word in self._words:
            if pattern.match(values[place]):
                values[place] = word
        return values


def _filled_lines(parts: Iterable[Path]) -> Iterable[tuple[int, str]]:
    for part in parts:
        with part.open(encoding="utf-8-sig", errors="replace", newline="\n") as stream:
            yield from ((number, text) for number, line in enumerate(stream, 1) if (text := line.strip("\r\n \0")))
