"""Finds the file, row and bad value of each rejected CDR, and settles a rejection once its corrected row is imported.

Source: docs/connect/import.md, "Rejected calls".
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from ledger.storage.durable_files import is_present
from ledgerd.agent.dead_letters.queue import DeadLetterQueue, QueueEvent, letters_file
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.mediation.sources.source_log import source_in
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.rows.export_ids import export_number
from ledgerd.file_checks.exports.export_file import named_cells_of
from ledgerd.file_checks.exports.rejections import REJECTION_FIELD, Rejection, traits_of

_FILE_NOTE: Final = re.compile(r"\. Import ([0-9a-f]{12})\Z")
_POSITION: Final = re.compile(r"\b(?:line|row) ([0-9,]+): ")
_FOUND: Final = re.compile(r"[(,] ?found (.*?)\)(?:\. |\Z)")
_REJECTION_MARK: Final = f'"{REJECTION_FIELD}":'.encode()


class _RejectedDocument(msgspec.Struct, rename={"rejection": REJECTION_FIELD}):
    rejection: Rejection


def with_file_note(fault: str, file: int) -> str:
    """Return the fault of an imported row with its file, which only the rows of an export name themselves."""
    return f"{fault.removesuffix('.')}. Import {file:012x}"


def file_of(letter: QueueEvent) -> int:
    """Return the number of the file that a dead letter is from; 0 if it is unknown."""
    note = _FILE_NOTE.search(letter.reason)
    return int(note[1], 16) if note else source_in(letter.kind, letter.data).export


def rejection_of(letter: QueueEvent) -> Rejection:
    """Return where a dead letter is in its file, and its bad value, as far as these are known."""
    if (rejection := _stated_rejection(letter.data)) is not None:
        return rejection
    position = _POSITION.search(letter.reason)
    found = _FOUND.search(letter.reason)
    return Rejection(row=int(position[1].replace(",", "")) if position else 0, value=found[1] if found else "")


def cells_in(document: bytes) -> dict[str, str]:
    """Return the cells of an export's row; none for any other document."""
    # Anyone who may post CDRs can send a text that only resembles a row.
    with suppress(msgspec.DecodeError, UnicodeDecodeError, AttributeError):
        _, row = msgspec.json.decode(document, type=tuple[str, msgspec.Raw])
        if export_number(text := bytes(row).decode()):
            return {name: str(cell) for name, cell in named_cells_of(text).items()}
    return {}


def _stated_rejection(document: bytes) -> Rejection | None:
    with suppress(msgspec.DecodeError, UnicodeDecodeError):
        if _REJECTION_MARK in document:
            return msgspec.json.decode(document, type=tuple[str, _RejectedDocument])[1].rejection
    return None


class _OpenRow(NamedTuple):
    letter_id: str
    file: int
    is_recognisable: bool
    """It has a Call-ID or a time. Otherwise a call of another day may have the same cells."""


class OpenRejections:
    """The rejected rows of exports in a spool, and which of them some further rows settle. Methods block."""

    def __init__(self, spool: Path) -> None:
        """Read the dead letters. Raises StoreError."""
        self._spool = spool
        self._by_trait = defaultdict[str, list[_OpenRow]](list)
        self._bad_columns = set[str]()
        self._matched = dict[str, _OpenRow]()
        self._has_known_rows = False
        self._has_other_rows = False
        if not is_present(letters_file(spool)):
            return
        with closing(DeadLetterQueue(spool)) as letters:
            for letter in letters:
                if (rejection := _stated_rejection(letter.data)) is not None:
                    cells = cells_in(letter.data)
                    row = _OpenRow(letter.id, file_of(letter), bool(rejection.traits))
                    self._bad_columns.add(rejection.column)
                    for trait in (*rejection.traits, _cells_trait(cells, rejection.column), _cells_trait(cells, "")):
                        self._by_trait[trait].append(row)

    def __bool__(self) -> bool:
        return bool(self._by_trait)

    @property
    def count(self) -> int:
        """The number of rejected rows."""
        return len({row.letter_id for rows in self._by_trait.values() for row in rows})

    @property
    def corrected_files(self) -> set[int]:
        """The files whose rows the noted ones correct, if they do nothing else."""
        is_only_corrections = not (self._has_known_rows or self._has_other_rows)
        return {row.file for row in self._matched.values()} if is_only_corrections else set()

    def note_call(self, call: SourceCall, *, is_new: bool) -> None:
        """Note a readable row that has been stored. is_new: no earlier file had it."""
        file = export_number(call.raw)
        if file is None:
            return
        if not is_new:
            self._has_known_rows = True
            return
        cells = named_cells_of(call.raw)
        traits = [*traits_of(call), *(_cells_trait(cells, column) for column in self._bad_columns)]
        if self._take(traits, file) is None:
            self._has_other_rows = True

    def note_rejected(self, document: bytes) -> None:
        """Note an unreadable row that has been stored. Its dead letter replaces one with the same cells."""
        if _stated_rejection(document) is None:
            return
        if row := self._take([_cells_trait(cells_in(document), "")], export_number(document.decode()) or 0):
            self._matched[row.letter_id] = row._replace(is_recognisable=True)

    def _take(self, traits: Iterable[str], file: int) -> _OpenRow | None:
        """Match the first rejected row of another file that has one of some traits, and has no match yet."""
        for trait in traits:
            for row in self._by_trait.get(trait, ()):
                if row.file != file and row.letter_id not in self._matched:
                    self._matched[row.letter_id] = row
                    return row
        return None

    def settle(self) -> int:
        """Close the dead letters that the noted rows replace, and return their number. Raises StoreError."""
        # Such a file repeats the one with the rejected rows, or has nothing but their corrections.
        is_correction = self._has_known_rows or not self._has_other_rows
        settled = [row.letter_id for row in self._matched.values() if row.is_recognisable or is_correction]
        if not settled:
            return 0
        with closing(DeadLetterQueue(self._spool)) as letters:
            return letters.add([QueueEvent("retried", id_, now_ms()) for id_ in settled if id_ in letters])


def _cells_trait(cells: Mapping[str, str], left_out: str) -> str:
    # A date and a time of day may have a column each.
    names = {left_out, *left_out.split(" and ")}
    return repr((left_out, sorted(item for item in cells.items() if item[0] not in names)))
