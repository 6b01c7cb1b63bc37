"""Converts the rows of a database's table of calls to CDR documents, as if the platform had sent them.

``preview_database`` shows what a database contains, and stores nothing.

Source: docs/connect/databases.md.
"""

import csv
import io
from collections.abc import Mapping, Sequence
from contextlib import closing
from datetime import datetime, tzinfo
from typing import Final, NamedTuple

from ledger.errors import ConfigError, EncodingError
from ledgerd.cdr.databases.address import DatabaseAddress
from ledgerd.cdr.databases.call_table import CallTable, TableReader, find_table
from ledgerd.cdr.databases.session import Row, Session
from ledgerd.cdr.files.document_reader import read_documents
from ledgerd.cdr.platforms import opensips
from ledgerd.cdr.platforms.base import Adapter, FoundDocument, NonCallRow
from ledgerd.cdr.platforms.kamailio import acc as kamailio_acc
from ledgerd.cdr.platforms.local_times import parse_zone
from ledgerd.cdr.platforms.mapping.adapter import MappedAdapter, preset_adapter
from ledgerd.cdr.platforms.party_fields import CALLEE, CALLER, SENT_TO
from ledgerd.cdr.platforms.row_documents import encode_row

UTC: Final = "UTC"


class RowDocuments(NamedTuple):
    """The documents of some rows, and the adapter that reads them."""

    adapter: Adapter
    found: list[FoundDocument]
    left_out: list[NonCallRow]


class DatabasePreview(NamedTuple):
    """The table of calls that a database has, and its newest rows."""

    table: str
    platform: str
    """The platform that created the table; empty if the user's own mapping describes it."""
    documents: list[RowDocuments]
    """The documents of the newest rows. A call of Kamailio or OpenSIPS may have two: its begin and its end."""


def preview_database(
    address: DatabaseAddress, by_name: Mapping[str, Adapter], source: str = "", *, rows: int = 10
) -> DatabasePreview:
    """Return which table of calls a database has, and its newest rows as documents.

    by_name: the agent's adapters. source: the mapping that explains the table, if it is not a known one. Raises
    ConfigError that says what is missing, or DatabaseFailed.
    """
    mapping = adapter_for_mapping(source, by_name, where=str(address))
    with closing(Session(address)) as session:
        table = find_table(session, mapping.mapping if mapping is not None else None)
        newest = [row.cells for row in TableReader(session, table).last_rows(rows)]
    return DatabasePreview(table.name, table.platform, rows_to_documents(table, newest, address, by_name, mapping))


def adapter_for_mapping(source: str, by_name: Mapping[str, Adapter], *, where: str) -> MappedAdapter | None:
    """Return the adapter for a table that the user has described by a mapping; None if ``source`` is empty.

    source: the name of the mapping in the configuration. Raises ConfigError if there is no such mapping.
    """
    if not source:
        return None
    adapter = by_name.get(source)
    if not isinstance(adapter, MappedAdapter):
        expected = ", ".join(sorted(name for name, each in by_name.items() if isinstance(each, MappedAdapter)))
        hint = "For a supported platform's table, omit the source option: see docs/connect/databases.md"
        raise ConfigError(
            "unknown mapping",
            where=where,
            expected=expected or "[sources.mapped.NAME]",
            actual=source,
            hint=hint,
        )
    return adapter


def rows_to_documents(
    table: CallTable,
    rows: Sequence[Row],
    address: DatabaseAddress,
    by_name: Mapping[str, Adapter],
    mapping: MappedAdapter | None = None,
) -> list[RowDocuments]:
    """Convert rows of a table of calls to CDR documents, grouped by the adapter that reads them.

    Raises ConfigError if the table lacks a column that its mapping needs.
    """
    zone = UTC if table.known is not None and table.known.is_utc else address.timezone or UTC
    if table.known is not None and not table.known.has_whole_calls:
        texts = rows_to_acc_lines(table.columns, rows, parse_zone(zone, "timezone"))
        return [_text_to_documents(by_name[name], text, table) for name, text in texts.items()]
    adapter = mapping or preset_adapter(f"{table.known.source if table.known is not None else ''}@{zone}")
    write = rows_to_json if adapter.mapping.is_json else rows_to_csv
    return [_text_to_documents(adapter, write(table.columns, rows), table)] if rows else []


def _text_to_documents(adapter: Adapter, text: bytes, table: CallTable) -> RowDocuments:
    try:
        chunks = list(read_documents(adapter, io.BytesIO(text).read))
    except EncodingError as error:
        # The error concerns the whole table: it lacks columns that the mapping names.
        raise ConfigError.from_error(error, where=table.name) from None
    # Line numbers are removed, because the user never sees this text.
    return RowDocuments(
        adapter,
        [one._replace(line=0) for chunk in chunks for one in chunk.found],
        [one for chunk in chunks for one in chunk.left_out],
    )


ADDRESSES: Final = ("src_ip", "source_ip")


def rows_to_csv(names: Sequence[str], rows: Sequence[Row]) -> bytes:
    """Return rows as CSV below the names of their columns; null is an empty cell."""
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow(names)
    writer.writerows([cell or "" for cell in row] for row in rows)
    return text.getvalue().encode("utf-8", "replace")


def rows_to_json(names: Sequence[str], rows: Sequence[Row]) -> bytes:
    """Return rows as JSON, one object on each line, without null values."""
    objects = [{name: cell for name, cell in zip(names, row, strict=True) if cell is not None} for row in rows]
    return b"".join(encode_row(each) + b"\n" for each in objects)


def rows_to_acc_lines(names: Sequence[str], rows: Sequence[Row], zone: tzinfo) -> dict[str, bytes]:
    """Return rows of ``acc`` or ``missed_calls``, tables of Kamailio and OpenSIPS, as JSON lines.

    The result has the lines for each adapter, by the adapter's name. zone: the time zone of the times in the rows.
    """
    lines: dict[str, list[bytes]] = {}
    for row in rows:
        cells = {name.lower(): cell for name, cell in zip(names, row, strict=True) if cell}
        source, line = _acc_line(cells, zone)
        lines.setdefault(source, []).append(encode_row(line) + b"\n")
    return {source: b"".join(found) for source, found in lines.items()}


def _acc_line(cells: Mapping[str, str], zone: tzinfo) -> tuple[str, dict[str, str]]:
    """Return the name of the adapter for a row, and the JSON object that the platform's module would write for it."""
    same = ("method", "callid", "from_tag", "to_tag", "sip_code", "sip_reason", "cseq", "reason", "codec", "leg")
    line = {name: cells[name] for name in same if name in cells}
    line |= {
        "time": _to_epoch_seconds(cells.get("time", ""), zone),
        "from": CALLER.read(cells.get),
        "to": CALLEE.read(cells.get),
        "ruri": SENT_TO.read(cells.get),
        "src_ip": next((cells[name] for name in ADDRESSES if name in cells), ""),
    }
    created = _to_epoch_seconds(cells.get("created", ""), zone)
    is_failed = cells.get("sip_code", "")[:1] not in {"1", "2"}
    has_length = any(cells.get(name, "0") != "0" for name in ("duration", "ms_duration"))
    if "created" not in cells or cells.get("method") != "INVITE" or not (is_failed or has_length):
        return kamailio_acc.NAME, {name: text for name, text in (line | {"setup_time": created}).items() if text}
    # With the flag ``cdr``, OpenSIPS writes a row with the duration when the call has ended.
    line |= {"created": created, "setuptime": cells.get("setuptime", "")}
    if not is_failed:
        line |= {name: cells[name] for name in ("duration", "ms_duration") if cells.get(name, "0") != "0"}
    return opensips.NAME, {name: text for name, text in line.items() if text}


def _to_epoch_seconds(text: str, zone: tzinfo) -> str:
    """Return a time as seconds since 1970; ``text`` itself if it is no time.

    When summer time ends, an hour occurs twice. A time in this hour is taken as summer time.
    """
    try:
        time = datetime.fromisoformat(text)
    except ValueError:
        return text
    return f"{(time if time.tzinfo else time.replace(tzinfo=zone)).timestamp():.6f}".rstrip("0").rstrip(".")
