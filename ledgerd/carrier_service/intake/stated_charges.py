"""Collects what a switch says that it charged for each side of its calls, in the process that reads a file.

Source: docs/connect/import.md, "The switch's own charges".
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from ledgerd.agent.routing.examination import ReadCall
from ledgerd.agent.routing.table import RoutingTable
from ledgerd.agent.routing.trunks import trunks_of_call
from ledgerd.carrier_service.intake.source_messages import StatedCharge, StatedCharges
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.call_numbers import NumberReader
from ledgerd.cdr.trunks.call_sides import parse_cdr
from ledgerd.file_checks.calls.column_contents import Column
from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.exports.stated_columns import find_stated_columns
from ledgerd.tables.amount_grammar import find_unit_letters
from ledgerd.tables.amounts import detect_decimal_separator, read_amount

COMPARED_ROWS_MAX: Final = 20_000
"""Of a larger file, every second or further call is compared, which keeps its preview short."""
_FIELD_PREFIX: Final = {INCOMING: "", OUTGOING: "supplier_"}


def _amount_reader(column: Column) -> Callable[[str], str]:
    separator, letters = detect_decimal_separator(column.filled), find_unit_letters(column.filled)
    # Some switches write what they debit as negative.
    return lambda cell: "" if (amount := read_amount(cell, separator, letters)) is None else f"{abs(amount):f}"


def _seconds_reader(column: Column) -> Callable[[str], int | None]:
    formats = column.duration_formats
    return lambda cell: None if not formats or (ms := formats[0].read(cell)) is None else (ms + 999) // 1000


class ChargeCollector:
    """The sides of an export's calls with their stated charges."""

    def __init__(self, columns: Mapping[str, Column], rows: int, table: RoutingTable, region: str) -> None:
        """columns: from ``find_stated_columns``. rows: of the whole file."""
        self._columns, self._table, self._numbers = columns, table, NumberReader(region)
        self._readers: dict[str, Callable[[str], Any]] = {
            field: (_amount_reader if field.endswith("charge") else _seconds_reader)(column)
            for field, column in self._columns.items()
        }
        self._step = -(-rows // COMPARED_ROWS_MAX)
        self._charges, self._answered, self._unrouted = list[StatedCharge](), 0, 0

    def add(self, call: SourceCall) -> None:
        """Add a call. The row of a partial record may have the charge for either the part or the whole."""
        if not call.answer_ms or call.has_more_parts or call.has_earlier_parts or call.part_number > 1:
            return
        self._answered += 1
        if self._answered % self._step:
            return
        route = self._table.route(call, trunks_of_call(call), call.end_ms, (), ())
        read = ReadCall.of(call, route, self._numbers)
        sides = [(own, direction) for own, direction, called in read.sides() if called.number]
        self._unrouted += not sides
        for own, direction in sides:
            prefix = self._prefix_for(direction, is_only_side=len(route.routes) == 1 and not route.unknown_side)
            cells = parse_cdr(call.raw)
            amount, billed_s = (self._read(prefix + field, cells) for field in ("charge", "billed"))
            if amount or billed_s is not None:
                names = tuple(
                    self._columns[prefix + f].name for f in ("charge", "billed") if prefix + f in self._columns
                )
                self._charges.append(StatedCharge(read.to_price(own, direction)[0], amount or "", billed_s, names))

    def _prefix_for(self, direction: str, *, is_only_side: bool) -> str:
        """Return whose columns apply. If a file has those of one side, they are those of a call's only partner."""
        prefixes = {"supplier_" if field.startswith("supplier_") else "" for field in self._columns}
        return prefixes.pop() if is_only_side and len(prefixes) == 1 else _FIELD_PREFIX[direction]

    def _read(self, field: str, cells: Mapping[str, object]) -> Any:
        cell = cells.get(self._columns[field].name) if field in self._columns else None
        return self._readers[field](cell) if isinstance(cell, str) else None

    def message(self) -> StatedCharges:
        """Return what the service compares."""
        return StatedCharges(self._charges, self._unrouted, self._step)


def collector_for(export: ExportFile | None, table: RoutingTable, region: str) -> ChargeCollector | None:
    """Return a collector, if a file is an export that states any charge or billed duration."""
    if export is None or not (columns := find_stated_columns(export.file)):
        return None
    return ChargeCollector(columns, export.sides["ours"].rows, table, region)
