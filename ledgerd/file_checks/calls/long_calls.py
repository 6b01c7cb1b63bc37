"""Replaces the partial records in a table of calls by the long calls that they make, as an account does.

Source: docs/settle/call-files.md, "Partial records".
"""

from typing import TYPE_CHECKING

from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.guesses import Guess
from ledgerd.cdr.platforms.parsed_calls import CUMULATIVE
from ledgerd.file_checks.calls.partial_records import PARTIAL_RECORDS, PartialRecords, insert_integers
from ledgerd.file_checks.verdict.reconciliation import JOINED

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.file_checks.calls.call_table import CallTable


def join_long_calls(db: DuckDBPyConnection, side: CallTable) -> list[Guess]:
    """Give one row of each long call its whole duration, and exclude the others; return the guesses and doubts."""
    records = PartialRecords(db, side)
    name = side.file.name
    if not records.calls or (not records.is_marked and records.durations == CUMULATIVE):
        # Unmarked rows of which the longest counts are repeats.
        return records.guesses
    members = list[tuple[int, int, int, bool]]()
    doubtful = 0
    for call in records.calls:
        reading = records.read(call)
        doubtful += bool(reading.fault)
        kept = next((index for index in reading.used if call.parts[index].talk_ms), reading.used[0])
        charged = reading.used
        if reading.durations == CUMULATIVE:
            kept = max(reading.used, key=lambda index: call.parts[index].talk_ms)
            charged = [kept]
        members += [(row, call.rows[kept], reading.talk_ms, at in charged) for at, row in enumerate(call.rows)]
    insert_integers(db, "joined_part", ("row", "kept", "talk_ms", "is_charged"), members)
    db.execute(f"""UPDATE {name} SET talk_ms = part.talk_ms FROM joined_part part WHERE part.row = {name}.row;
        INSERT INTO {name}_excluded (row, kind, seconds) SELECT row, '{JOINED}', 0 FROM joined_part WHERE row <> kept;
        DELETE FROM {name} WHERE row IN (SELECT row FROM joined_part WHERE row <> kept)""")
    if "charge" in db.table(f"{name}_text").columns:
        _add_up_charges(db, f"{name}_text")
    doubt = (
        f"the partial records of {format_count(doubtful, 'call')} in {side.file.file} are incomplete or inconsistent"
    )
    return [*records.guesses, *([Guess(PARTIAL_RECORDS, doubt)] if doubtful else [])]


def _add_up_charges(db: DuckDBPyConnection, texts: str) -> None:
    """Move the charges of a call's parts to its row. A repeated or superseded part keeps its own."""
    db.execute(f"""UPDATE {texts} SET charge = total.charge, billed_ms = total.billed_ms
        FROM (SELECT row, CASE WHEN row = kept THEN sum(charge) OVER call END AS charge,
                CASE WHEN row = kept THEN sum(billed_ms) OVER call END AS billed_ms
            FROM joined_part JOIN {texts} ON {texts}.rowid = row WHERE is_charged WINDOW call AS (PARTITION BY kept)
        ) total WHERE total.row = {texts}.rowid""")
