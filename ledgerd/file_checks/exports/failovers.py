"""Finds the rows of an export that are failed attempts, after which the switch tried another route.

Source: docs/reference/exports.md, "Failover".
"""

from collections.abc import Iterator
from itertools import chain, groupby
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from ledgerd.cdr.rows.attempts import Attempt, find_failed_attempts
from ledgerd.file_checks.calls.part_columns import last_attempt_sql
from ledgerd.file_checks.calls.side_columns import columns_by_side, trunks_sql
from ledgerd.file_checks.calls.talk_sources import other_columns

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.file_checks.calls.call_file import CallFile
    from ledgerd.file_checks.exports.detail_columns import DetailColumns

BATCH_ROWS: Final = 2_000
_CALLS: Final = "export_call call JOIN ours_text texts ON texts.rowid = row WHERE leg IS NULL"


def failover_columns(file: CallFile) -> dict[str, str]:
    """Return the SQL of the columns that ``failed_attempt_rows`` needs in ``ours_text``."""
    sides = columns_by_side(file)
    suppliers = [sides["supplier"]] if "supplier" in sides else file.roles.named_columns("trunk")[:1]
    return {
        "longest_duration_ms": _longest_duration_sql(file),
        "is_last_attempt": last_attempt_sql(file),
        "customer_key": trunks_sql([sides["customer"]] if "customer" in sides else []),
        "supplier_key": trunks_sql(suppliers) if suppliers else "NULL::UBIGINT",
    }


def _longest_duration_sql(file: CallFile) -> str:
    """Without an end time, only a duration that includes the ringing shows when an attempt failed."""
    if "end" in file.columns or file.talk_sources[0].column is None:
        return "0"
    sources = [file.talk_sources[0], *(source for source, _ in other_columns(file.talk_sources) if source.column)]
    return f"greatest(0, {', '.join(map(file.talk_sql, sources))})"


def failed_attempt_rows(db: DuckDBPyConnection, details: DetailColumns) -> Iterator[int]:
    """Yield the failed attempts in the view ``export_call``: by their flag, or else by the rows that follow them."""
    flagged = db.execute(f"SELECT row FROM {_CALLS} AND answer_ms IS NULL AND NOT is_last_attempt")
    yield from (row for (row,) in chain.from_iterable(iter(lambda: flagged.fetchmany(BATCH_ROWS), [])))
    for numbers, attempts, have_call_id in _similar_rows(db, details):
        yield from (numbers[index] for index in find_failed_attempts(attempts, have_call_id=have_call_id))


def _similar_rows(db: DuckDBPyConnection, details: DetailColumns) -> Iterator[tuple[list[int], list[Attempt], bool]]:
    """Yield the unflagged rows that may be one call: their numbers, their attempts, and whether they have a Call-ID."""
    # Each attempt may have the number as it was sent to its supplier.
    cursor = db.execute(f"""SELECT
            hash(customer_key, CASE WHEN call.call_id = '' THEN caller || ' ' || called ELSE call.call_id END) AS key,
            call.call_id <> '', row, cells, setup_ms,
            CASE WHEN answer_ms IS NULL THEN greatest(end_ms, setup_ms + longest_duration_ms) ELSE end_ms END,
            answer_ms IS NOT NULL, supplier_key
        FROM {_CALLS} AND is_last_attempt IS NULL AND supplier_key IS NOT NULL AND (call.call_id <> '' OR caller <> '')
        QUALIFY count(*) OVER (PARTITION BY key) > 1 AND bool_or(answer_ms IS NULL) OVER (PARTITION BY key)
        ORDER BY key, row""")
    rows = chain.from_iterable(iter(lambda: cursor.fetchmany(BATCH_ROWS), []))
    for (_, have_call_id), group in groupby(rows, itemgetter(0, 1)):
        similar = list(group)
        attempts = [
            Attempt(*row[4:], sip_code=own.get("sip_code", 0), sent_number=own.get("outgoing_callee", ""))  # type: ignore[misc]
            for row, own in ((row, details.read(row[3])) for row in similar)
        ]
        yield [row[2] for row in similar], attempts, have_call_id
