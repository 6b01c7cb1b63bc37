"""Exports the table of records as Parquet files, one part after the other.

A part contains whole blocks. Its metadata names the last one, so that a client can continue after it at any time.

Source: docs/settle/records.md, "Take records out".
"""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING, Final, NamedTuple

from ledger.errors import FieldError
from ledgerd.api.records.columns import BLOCK_BITS, EXPORTED_COLUMNS
from ledgerd.api.records.duckdb_import import escape_path_for_sql
from ledgerd.api.records.filters import Condition, Filters
from ledgerd.api.records.record_table import RecordTable

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

PART_RECORDS: Final = 200_000
"""Maximum number of records in a part before filtering, unless a single block has more. They make some 10 MB."""

_COLUMNS_SQL: Final = ", ".join(f'{value} AS "{name}"' for name, value in EXPORTED_COLUMNS.items())


class Part(NamedTuple):
    """The range of records in one part of an export.

    Attributes:
        height: height of its last block.
        to_height: height of the export's last block.
        records, all_records: number of records on the chain up to ``height``, and up to ``to_height``.
    """

    height: int
    to_height: int
    records: int
    all_records: int

    def condition(self, after: int) -> Condition:
        """Return the condition for the records of this part, which are above height ``after``."""
        return Condition("position >= ? AND position < ?", ((after + 1) << BLOCK_BITS, (self.height + 1) << BLOCK_BITS))


def find_part(cursor: DuckDBPyConnection, after: int, last: int, records_max: int) -> Part:
    """Return the next part of an export, with whole blocks above height ``after``.

    It has at most ``records_max`` records, unless its only block has more.

    last: height at which the export ends.
    """
    ((before, total),) = cursor.execute(
        """SELECT coalesce(max(records) FILTER (height <= ?), 0), coalesce(max(records), 0)
            FROM block WHERE height <= ?""",
        [after, last],
    ).fetchall()
    ((height, records),) = cursor.execute(
        """SELECT max(height), max(records) FROM block WHERE height > ? AND height <= ?
            AND records <= greatest(? + ?, (SELECT min(records) FROM block WHERE height > ?))""",
        [after, last, before, records_max, after],
    ).fetchall()
    if height is None or records == total:
        height, records = last, total
    return Part(height, last, records, total)


def make_parquet_part(table: RecordTable, filters: Filters, *, after: int, to_height: int | None) -> bytes:
    """Return the next part after height ``after`` as a Parquet file; it has no records if nothing is left.

    to_height: where the export ends; None: at the end of the table.
    The file's metadata has the attributes of ``Part`` and ``chain_id``. Raises FieldError for a height that the
    table does not have, StoreError.
    """
    last = table.height if to_height is None else to_height
    if last > table.height:
        what = "this node has not come so far"
        raise FieldError(what, where="to_height", expected=f"at most {table.height}", actual=last)
    with table.cursor() as cursor:
        assert table.scratch is not None
        part = find_part(cursor, after, last, PART_RECORDS)
        facts = {**part._asdict(), "chain_id": table.chain_id.hex()}
        where, parameters = filters.where(part.condition(after))
        path = table.scratch / f"{secrets.token_hex(8)}.parquet"
        try:
            cursor.execute(
                f"""COPY (SELECT {_COLUMNS_SQL} FROM record LEFT JOIN codec USING (codec) WHERE {where})
                    TO '{escape_path_for_sql(path)}'
                    (FORMAT parquet, ROW_GROUP_SIZE 40960, KV_METADATA {{{_metadata(facts)}}})""",
                parameters,
            )
            return path.read_bytes()
        finally:
            path.unlink(missing_ok=True)


def _metadata(facts: dict[str, int | str]) -> str:
    return ", ".join(f"{name}: '{value}'" for name, value in facts.items())
