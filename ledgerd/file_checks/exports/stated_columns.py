"""Finds and reads the columns in which a switch states its own charge or billed duration for each side of a call.

Source: docs/connect/import.md, "The switch's own charges".
"""

import re
from collections.abc import Mapping
from functools import partial
from typing import Final

from ledgerd.base.tables.amount_grammar import find_unit_letters
from ledgerd.base.tables.amounts import detect_decimal_separator, read_amount
from ledgerd.base.tables.column_names import split_column_name
from ledgerd.cdr.files.file_summary import StatedRow, StatedSample
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.call_sides import parse_cdr
from ledgerd.file_checks.calls.call_file import CallFile
from ledgerd.file_checks.calls.column_contents import Column
from ledgerd.file_checks.calls.supplier_charges import has_charges
from ledgerd.rating.decks.price_marks import ColumnMarks

PREVIEWED_ROWS_MAX: Final = 20_000
"""Of a larger file, every second or further call is compared, which keeps its preview short."""
CHECKED_ROWS_MAX: Final = 2_000
"""The same for a file that is stored."""
STATED_FIELDS: Final = ("charge", "billed", "supplier_charge", "supplier_billed")
PRESET_COLUMNS: Final = {
    "a2billing": {"charge": "sessionbill", "supplier_charge": "buycost"},
    "astpp": {"charge": "debit", "supplier_charge": "provider_cost"},
    "cgrates": {"charge": "cost"},
}
UNCOMPARED_PRESETS: Final = frozenset({"3cx", "avaya-ip-office", "kamailio-cdrs"})
"""Their charges are a PBX's prices for its extensions, or have no fixed unit."""
_SUPPLIER: Final = re.compile(r"\b(?:supplier|vendor|provider|carrier|trunk|egress|term\w*|out|buy\w*|agent\w*)\b")
_CUSTOMER: Final = re.compile(r"\b(?:customer|client|ingress|orig\w*|in|sell\w*|sale|retail|revenue|price)\b")
_CHARGE: Final = re.compile(r"(?:price|cost|charged?|amount|revenue|debit)\b")
_BILLED: Final = re.compile(r"\b(?:billed|billing|charged|rated|rounded|bill) (?:duration|time|sec\w*|min\w*)\b")
_NO_CHARGE: Final = re.compile(r"\b(?:rate|per|unit|tax|vat|connect\w*|setup|id|code|type|cent(?:er|re)|currency)\b")
_UNIT_PLACES: Final = {r"\bmicro ?cents?\b": 8, r"\bmilli ?cents?\b": 5, r"\bmicros?\b": 6, r"\b(?:cents?|pence)\b": 2}


def find_stated_columns(file: CallFile) -> dict[str, Column]:
    """Return the columns for ``STATED_FIELDS``: those that are declared, and else those that their names show."""
    declared = {field: file.roles.named(field)[0] for field in STATED_FIELDS if field in file.own.columns}
    if file.switch is not None:
        return declared
    used = {file.talk_sources[0].column, *file.columns.values(), *declared.values()}
    names = {column: split_column_name(column.name) for column in file.sample.columns if column not in used}
    billed = [
        column
        for column, name in names.items()
        if (column in file.roles.named("billed") or _BILLED.search(name)) and column.duration_formats
    ]
    charges = [
        column
        for column, name in names.items()
        if (column in file.roles.named("charge") or _CHARGE.search(name))
        and not (column in billed or _NO_CHARGE.search(name))
        and has_charges(file, column)
    ]
    found: dict[str, Column] = {}
    for field, columns in (("charge", charges), ("billed", billed)):
        for column in columns:
            found.setdefault(f"supplier_{field}" if _is_suppliers(names[column]) else field, column)
    return found | declared


def _is_suppliers(name: str) -> bool:
    """A cost is what the supplier charges, unless the name says whose it is."""
    return bool(_SUPPLIER.search(name) or ("cost" in name and not _CUSTOMER.search(name)))


def _unit_places(name: str) -> int:
    """Return by how many decimal places the unit in a column's name is smaller than the currency."""
    return next((places for unit, places in _UNIT_PLACES.items() if re.search(unit, split_column_name(name))), 0)


def _read_amount(separator: str, letters: str, places: int, marks: ColumnMarks, cell: str) -> str:
    amount = read_amount(cell, separator, letters)
    # Some switches write what they debit as negative.
    return "" if amount is None or marks.contradicts(cell) else f"{abs(amount).scaleb(-places):f}"


def _read_seconds(column: Column, cell: str) -> int | None:
    formats = column.duration_formats
    return None if not formats or (ms := formats[0].read(cell)) is None else (ms + 999) // 1000


def _is_other_charging_run(cells: Mapping[str, object]) -> bool:
    """Return whether a row of CGRateS is not that of the default run, or was not rated."""
    return cells.get("run_id") != "*default" or str(cells.get("cost")).startswith("-")


class StatedSampler:
    """Collects an even sample of a file's calls with their stated charges.

    Attributes:
        sample: the calls so far.
    """

    def __init__(self, names: dict[str, str], step: int, columns: Mapping[str, Column]) -> None:
        """names: of each field's column. columns: of an export; a platform's amounts are plain decimal numbers."""
        self.sample = StatedSample(names, step)
        self._columns = columns
        self._answered = 0
        samples = {field: columns[field].filled if columns else [] for field in names if field.endswith("charge")}
        self._amount_readers = {
            field: partial(
                _read_amount,
                detect_decimal_separator(cells) if cells else ".",
                find_unit_letters(cells),
                _unit_places(names[field]),
                ColumnMarks.of(names[field], cells),
            )
            for field, cells in samples.items()
        }

    def add(self, call: SourceCall) -> None:
        """Add a call. The row of a partial record may have the charge for either the part or the whole."""
        if not call.answer_ms or call.has_more_parts or call.has_earlier_parts or call.part_number > 1:
            return
        if not self._columns and '"run_id"' in call.raw and _is_other_charging_run(parse_cdr(call.raw)):
            return
        self._answered += 1
        if self._answered % self.sample.step:
            return
        row = StatedRow(call, {}, {})
        cells = parse_cdr(call.raw)
        for field, name in self.sample.columns.items():
            if not isinstance(cell := cells.get(name), str):
                continue
            if field in self._amount_readers:
                row.amounts[field] = self._amount_readers[field](cell)
            elif (seconds := _read_seconds(self._columns[field], cell)) is not None:
                row.billed_s[field] = seconds
        self.sample.rows.append(row)


def sampler_for(file: CallFile, rows: int, rows_max: int) -> StatedSampler | None:
    """Return a sampler for an export with some rows; None if it states neither a charge nor a billed duration."""
    columns = find_stated_columns(file)
    names = {field: column.name for field, column in columns.items()}
    return StatedSampler(names, -(-rows // rows_max), columns) if columns else None


def sampler_for_preset(preset: str, rows: int, rows_max: int) -> StatedSampler | None:
    """Return a sampler for a platform's file with about some rows; None if that platform states no charges."""
    names = PRESET_COLUMNS.get(preset)
    return StatedSampler(names, rows // rows_max + 1, {}) if names else None
