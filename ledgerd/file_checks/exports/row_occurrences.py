"""Numbers the rows of an export that have the same times and numbers, so that each has an identity of its own.

Release 1.3 recorded only some of these rows. Those come first, in its order, so that their records are recognised.

Terms:

- An *export* is a switch's file of calls. Its rows are *similar* if they agree in ``_IDENTITY`` and their leg.
- A *copy* only repeats an earlier row, its *original*. Any other row is its own original.
- A row's *occurrence* is the place of its original among similar originals, from 1.

Steps, each of which is a common table expression:

1. ``copies`` finds the first row with the same cells, and marks the rows that release 1.3 dropped.
2. ``compared`` decides on each row's original.
3. ``originals`` numbers the similar originals that have the same answer time (``in_1_3``).
4. ``claimed`` leaves each such number to one row, preferably an answered one. Other rows and dropped ones are new.
5. ``numbered`` assigns the occurrences, with the new rows last.

Example. Two rows of complete, answered calls are equal in every cell. With a call ID, the second is a copy, and both
have occurrence 1. With no ID and times in whole seconds, they may be two calls, and have occurrences 1 and 2.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

_IDENTITY: Final = "setup_ms, end_ms, called, caller, call_id"
_LENGTH: Final = "CASE WHEN call_key IS NULL THEN talk_ms + coalesce(rang_ms, 0) END"
_START_IN_1_3: Final = f"number, start_ms, ours.answer_ms, call_key, ours.caller, {_LENGTH}"
"""Of the rows that agree in this, release 1.3 recorded the longest."""


def number_similar_rows(db: DuckDBPyConnection) -> None:
    """Create the table ``export_occurrence``, with the ``occurrence`` of each ``row`` in the view ``export_call``.

    A row shares the number of another only if it repeats every cell, and these include an identifier or fractions of
    a second. Even then, equal rows are successive ones if ``export_part`` lists them as unnumbered, or if
    ``export_attempt`` lists them and the file repeats no other row: a supplier can fail twice in one second.
    ``is_repeat`` marks the rows that the file checks take for repeats, whatever their other cells.
    """
    query = "SELECT bool_or(coalesce(start_ms, answer_ms) % 1000 <> 0) FROM ours"
    is_precise = "TRUE" if db.execute(query).fetchone() == (True,) else "call_key IS NOT NULL"
    db.execute(f"""CREATE OR REPLACE TEMP TABLE export_occurrence AS
        WITH copies AS MATERIALIZED (
            SELECT call.*, row IN (FROM export_attempt) AS is_attempt,
                CASE WHEN {is_precise} AND row NOT IN (SELECT row FROM export_part WHERE is_unnumbered)
                    THEN min(row) OVER (PARTITION BY cells_hash, call.setup_ms, number) ELSE row END AS first_copy,
                {is_precise} AND row_number() OVER (PARTITION BY {_START_IN_1_3} ORDER BY talk_ms DESC, row) > 1
                    AS was_dropped,
                was_dropped AND row NOT IN (FROM export_attempt) AND row_number() OVER (
                    PARTITION BY {_START_IN_1_3}, trunks, row IN (FROM export_attempt) ORDER BY talk_ms DESC, row
                ) > 1 AS is_repeat
            FROM export_call call JOIN ours USING (row)
                JOIN (SELECT rowid AS row, hash(cells) AS cells_hash FROM ours_text) USING (row)
        ),
        compared AS (
            SELECT *, CASE WHEN is_attempt AND NOT EXISTS (FROM copies WHERE row <> first_copy AND NOT is_attempt)
                THEN row ELSE first_copy END AS original
            FROM copies
        ),
        originals AS (
            SELECT *, row_number() OVER (PARTITION BY {_IDENTITY}, answer_ms, leg, was_dropped ORDER BY row) AS in_1_3
            FROM compared WHERE row = original
        ),
        claimed AS (
            SELECT *, was_dropped OR row_number() OVER (
                PARTITION BY {_IDENTITY}, leg, was_dropped, in_1_3 ORDER BY answer_ms IS NULL, row) > 1 AS is_new
            FROM originals
        ),
        numbered AS (
            SELECT original,
                row_number() OVER (PARTITION BY {_IDENTITY}, leg ORDER BY is_new, in_1_3, row) AS occurrence
            FROM claimed
        )
        SELECT row, occurrence, is_attempt, is_repeat FROM compared JOIN numbered USING (original)""")
