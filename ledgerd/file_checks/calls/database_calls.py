"""Writes the calls of a month or day from a database to a CSV file, which can then be compared like any other.

Tables of known platforms are read as the agent reads them, so that units and time zones are right, and a call with
several rows becomes one. Any other table is written unchanged.

Source: docs/connect/databases.md, "Compare with a partner".
"""

import csv
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from pathlib import Path
from typing import Final, NamedTuple

from ledger.errors import ConfigError, FieldError, LedgerError
from ledgerd.base.runtime.clock import format_time
from ledgerd.cdr.channels.counting import count_channels_in_table
from ledgerd.cdr.databases.address import DatabaseAddress
from ledgerd.cdr.databases.call_table import CallTable, KeyedRow, TableReader, find_table
from ledgerd.cdr.databases.session import Session
from ledgerd.cdr.files.database_cdrs import rows_to_documents
from ledgerd.cdr.joining import may_belong_to_call, merge_call, merge_groups
from ledgerd.cdr.platforms.local_times import parse_zone
from ledgerd.cdr.platforms.parsed_calls import PartRole, Source, SourceCall, SourcePart
from ledgerd.cdr.platforms.registry import Adapters

COLUMN_NAMES: Final = ("start", "answer", "caller", "called", "seconds", "status", "call_id")
TIME_MARGIN: Final = timedelta(days=1)
"""How much more than the wanted period is read.

Rows may not be sorted exactly by time, and the last row of a call may be much later than its first one.
"""


class ExportedCalls(NamedTuple):
    """The file with a database's calls, and notes about rows that were left out."""

    file: Path
    notes: list[str]


def export_database_calls(address: DatabaseAddress, days: tuple[date, date], folder: Path) -> ExportedCalls:
    """Write the calls that began on certain days to a CSV file in ``folder``.

    days: the first and the last day, in the time zone of ``address``, or in UTC if it has none.
    Raises ConfigError or DatabaseFailed.
    """
    skipped = _SkippedRows()
    with closing(Session(address)) as session:
        table = find_table(session, is_any=True)
        path = folder / f"{address.database}.{table.name}.csv"
        pages = _read_pages(TableReader(session, table), table, days)
        with path.open("w", encoding="utf-8", newline="") as file:
            writer = csv.writer(file)
            if table.known is None:
                writer.writerow(table.columns)
                place = table.columns.index(table.time)
                within = days[0].isoformat(), (days[1] + TIME_MARGIN).isoformat()
                for page in pages:
                    writer.writerows(row.cells for row in page if within[0] <= (row.cells[place] or "") < within[1])
            else:
                writer.writerow(COLUMN_NAMES)
                zone = parse_zone(address.timezone or "UTC", "timezone")
                calls = _join_call_parts(_parse_rows(pages, table, address, skipped), skipped)
                for call in merge_groups(count_channels_in_table(calls)):
                    if days[0] <= datetime.fromtimestamp(call.setup_ms / 1000, zone).date() <= days[1]:
                        writer.writerow(csv_row(call))
    return ExportedCalls(path, skipped.notes())


@dataclass(slots=True)
class _SkippedRows:
    """Counts the database rows that are left out of the CSV file."""

    unreadable: int = 0
    reason: str = ""
    """Why the first unreadable row could not be read."""
    half_calls: int = 0
    """Calls of which only the first or the last row was found, including calls outside the wanted period."""

    def add(self, fault: LedgerError) -> None:
        self.unreadable += 1
        self.reason = self.reason or fault.sentence()

    def notes(self) -> list[str]:
        found = [f"{self.unreadable:,} rows cannot be read. First error: {self.reason}"] if self.unreadable else []
        return found + ([f"{self.half_calls:,} calls are missing a start row or an end row"] if self.half_calls else [])


def _read_pages(reader: TableReader, table: CallTable, days: tuple[date, date]) -> Iterator[list[KeyedRow]]:
    """Yield the rows of a period, extended by TIME_MARGIN on both sides."""
    if not table.time:
        raise ConfigError("no call time column found", where=table.name, expected="a date and time column")
    yield from reader.pages_of_days((days[0] - TIME_MARGIN).isoformat(), (days[1] + 2 * TIME_MARGIN).isoformat())


def _parse_rows(
    pages: Iterator[list[KeyedRow]], table: CallTable, address: DatabaseAddress, skipped: _SkippedRows
) -> Iterator[Source]:
    """Yield the parsed rows: whole calls, and parts of calls."""
    by_name = Adapters().by_name
    for page in pages:
        for adapter, found, _ in rows_to_documents(table, [row.cells for row in page], address, by_name):
            for one in found:
                try:
                    yield adapter.parse(one.document)
                except LedgerError as error:
                    skipped.add(error)


def _join_call_parts(sources: Iterator[Source], skipped: _SkippedRows) -> Iterator[SourceCall]:
    """Yield whole calls. A call may have one row for its begin and one for its end, in either order."""
    waiting: dict[object, list[SourcePart]] = {}
    for source in sources:
        if isinstance(source, SourceCall):
            yield source
        elif source.role in {PartRole.BEGIN, PartRole.END}:
            waiting_parts = waiting.setdefault(source.join, [])
            other_part = next(
                (
                    other
                    for other in waiting_parts
                    if other.role is not source.role
                    and other.call is not None
                    and may_belong_to_call(other.call, source)
                ),
                None,
            )
            if other_part is None:
                waiting_parts.append(source)
                continue
            waiting_parts.remove(other_part)
            try:
                yield merge_call(other_part, source)
            except FieldError as error:
                skipped.add(error)
    skipped.half_calls = sum(map(len, waiting.values()))


def csv_row(call: SourceCall) -> Sequence[str]:
    """Return the values of a call in the order of COLUMN_NAMES."""
    talk_ms = call.end_ms - call.answer_ms if call.answer_ms else 0
    return (
        format_time(call.setup_ms),
        format_time(call.answer_ms) if call.answer_ms else "",
        call.caller,
        call.callee,
        f"{talk_ms / 1000:g}" if talk_ms < 1_000_000 else f"{talk_ms / 1000:.3f}",
        "answered" if call.answer_ms else "failed",
        call.call_id,
    )
