"""Exports the table of records as Parquet files, one part after the other.

A part contains whole blocks. Its metadata names the last one, so that a client can continue after it at any time.

Source: docs/settle/records.md, "Take records out".
"""

from collections.abc import Iterator, Mapping
from itertools import takewhile
from pathlib import Path
from typing import Any, Final, NamedTuple

from ledger.errors import FieldError
from ledger.models.tables import CODECS
from ledgerd.base.tables.sql import BoundSql, bind_sql, render_sql
from ledgerd.node.api.records.columns import BLOCK_BITS, EXPORTED_COLUMNS
from ledgerd.node.api.records.filters import Filters
from ledgerd.node.api.records.table.connections import Session
from ledgerd.node.api.records.table.short_links import complete_source
from ledgerd.node.api.records.table.snapshot import RecordFile

PART_RECORDS: Final = 200_000
"""Maximum number of records in a part before filtering, unless a single block has more. They make some 10 MB."""

_CODEC_NAMES: Final = ", ".join(f"'{CODECS[row].name}'" if row in CODECS else "NULL" for row in range(max(CODECS) + 1))
_CODEC_NAME: Final = f"[{_CODEC_NAMES}][codec::INTEGER + 1] AS codec_name"
"""Not a join, which would not keep the order of the records."""


class Part(NamedTuple):
    """The range of records in one part of an export.

    Attributes:
        height: height of its last block.
        to_height: height of the export's last block.
        records, all_records: number of records in the table up to ``height``, and up to ``to_height``.
    """

    height: int
    to_height: int
    records: int
    all_records: int


def find_part(session: Session, after: int, last: int, records_max: int) -> Part:
    """Return the next part of an export, with whole blocks above height ``after``.

    It has at most ``records_max`` records, unless its only block has more. Raises FieldError if retention has dropped
    blocks since the export began.

    last: height at which the export ends.
    """
    dropped_height = session.snapshot.progress.dropped_height
    if 0 < after < dropped_height:
        what = f"the records up to block {dropped_height} are past the retention period"
        raise FieldError(what, where="after", hint="Delete the incomplete export and start again")
    height = last
    rows = 0
    for block_height, count in _block_sizes(session, after, last):
        if rows and rows + count > records_max:
            break
        height = block_height
        rows = rows + count
    else:
        height = last
    total = _records_up_to(session, last)
    return Part(height, last, total if height == last else _records_up_to(session, height), total)


def _block_sizes(session: Session, after: int, last: int) -> Iterator[tuple[Any, ...]]:
    """Yield the height and the number of records of each block in a range that has records."""
    for file in _files_between(session, after, last):
        yield from session.rows(
            render_sql(
                t"SELECT position >> {BLOCK_BITS}, count(*) FROM {session.source([file]):sql} "
                t"WHERE {_heights_sql(after, last):sql} GROUP BY 1 ORDER BY 1"
            )
        )


def _records_up_to(session: Session, height: int) -> int:
    rows = sum(file.rows for file in session.snapshot.records if file.last_height <= height)
    for file in _files_between(session, height, height):
        rows += session.rows(
            render_sql(t"SELECT count(*) FROM {session.source([file]):sql} WHERE {_heights_sql(0, height):sql}")
        )[0][0]
    return rows


def _files_between(session: Session, after: int, last: int) -> Iterator[RecordFile]:
    return takewhile(lambda file: file.first_height <= last, session.snapshot.above(after))


def _heights_sql(after: int, last: int) -> str:
    return f"position >= {(after + 1) << BLOCK_BITS} AND position < {(last + 1) << BLOCK_BITS}"


def write_part(
    session: Session, filters: Filters, *, after: int, last: int, columns: Mapping[str, str], options: str
) -> Path:
    """Write the matching records of a range of blocks to a temporary file, in the order in which they became final."""
    files = [
        file
        for file in _files_between(session, after, last)
        if file.first_ms < filters.until_ms and file.last_ms >= filters.from_ms
    ]
    source = session.source(files)
    where = filters.where(BoundSql(_heights_sql(after, last), ()))
    listed = [t"{value:sql} AS {name:name}" for name, value in columns.items()]
    # A closed partition has its late records at the end; segments are in order.
    order = "ORDER BY position" if any(file.is_closed for file in files) else ""
    if session.snapshot.progress.has_short_links:
        source = complete_source(session, source, where)
        order = ""
    select = bind_sql(t"SELECT {listed} FROM (SELECT *, {_CODEC_NAME:sql} FROM {source:sql} WHERE {where}) {order:sql}")
    return session.copy(select.sql, options, select.parameters)


def make_parquet_part(session: Session, filters: Filters, *, after: int, to_height: int | None) -> bytes:
    """Return the next part after height ``after`` as a Parquet file; it has no records if nothing is left.

    to_height: where the export ends; None: at the end of the table.
    The file's metadata has the attributes of ``Part`` and ``chain_id``. Raises FieldError for a height that the
    table does not have, StoreError.
    """
    progress = session.snapshot.progress
    last = progress.height if to_height is None else to_height
    if last > progress.height:
        what = "this node has not reached this height"
        raise FieldError(what, where="to_height", expected=f"at most {progress.height}", actual=last)
    part = find_part(session, after, last, PART_RECORDS)
    facts = {**part._asdict(), "chain_id": progress.chain_id.hex()}
    metadata = ", ".join(f"{name}: '{value}'" for name, value in facts.items())
    options = f"FORMAT parquet, ROW_GROUP_SIZE 40960, KV_METADATA {{{metadata}}}"
    path = write_part(session, filters, after=after, last=part.height, columns=EXPORTED_COLUMNS, options=options)
    return path.read_bytes()
