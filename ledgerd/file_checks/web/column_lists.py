"""Describes the drop-down lists with which the user corrects the columns of each file."""

import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from ledger.errors import ConfigError
from ledgerd.base.tables.file_reading import FileReading
from ledgerd.base.tables.table_file import open_table
from ledgerd.file_checks.calls.call_columns import CALL_COLUMNS
from ledgerd.file_checks.invoices.contents import read_invoice
from ledgerd.file_checks.invoices.document import Document
from ledgerd.file_checks.web.controls import FIELDS, capitalise
from ledgerd.file_checks.web.messages import ColumnChoice, FileColumns
from ledgerd.file_checks.web.wording import page_text
from ledgerd.rating.decks.column_names import DECK_COLUMNS

MAIN_FIELDS: Final = 3
_WITH_NONE: Final = frozenset({"invoice", "price"})


def column_lists(readings: Sequence[FileReading]) -> dict[str, FileColumns]:
    """Return the lists for files that were read, by role."""
    lists = {}
    for role, labels in FIELDS.items():
        if not (files := [reading for reading in readings if reading.role == role]):
            continue
        if not any(file.names for file in files):
            # An electronic invoice has no columns to choose.
            lists[role] = FileColumns(
                [], [], [page_text(text) for file in files for text in file.remarks], allows_none=False
            )
            continue
        columns: dict[str, ColumnChoice] = {}
        for used in (column for file in files for column in file.columns):
            label = labels.get(used.field) or capitalise(used.label)
            columns.setdefault(used.field, ColumnChoice(used.field, label, used.column, used.format, is_used=True))
        unused = [ColumnChoice(field, label) for field, label in labels.items() if field not in columns]
        remarks = [
            page_text(f"{file.file}: {remark}" if len(files) > 1 else remark)
            for file in files
            for remark in file.remarks
        ]
        names = [name for file in files for name in file.names]
        lists[role] = FileColumns(_distinct(names), [*columns.values(), *unused], remarks, role in _WITH_NONE)
    return lists


def unread_column_lists(files: Mapping[str, list[Path]]) -> dict[str, FileColumns]:
    """Return the lists for files that were refused, with the column names as far as they can be read."""
    lists = {}
    for role, paths in files.items():
        names = _distinct(_column_names(role, paths))
        fields = enumerate(FIELDS[role].items() if names else ())
        columns = [ColumnChoice(field, label, is_used=at < MAIN_FIELDS) for at, (field, label) in fields]
        lists[role] = FileColumns(names, columns, [], role in _WITH_NONE)
    return lists


def _column_names(role: str, paths: list[Path]) -> Sequence[str]:
    try:
        if role == "invoice":
            document = read_invoice(paths)
            sections = document.sections if isinstance(document, Document) else []
            return [name for section in sections for name in section.names]
        vocabulary = (DECK_COLUMNS if role == "price" else CALL_COLUMNS)._replace(by_content=True)
        with tempfile.TemporaryDirectory() as folder:
            return open_table(paths[0], vocabulary, Path(folder)).names
    except ConfigError:
        return ()


def _distinct(names: Sequence[str]) -> list[str]:
    return list(dict.fromkeys(filter(None, names)))
