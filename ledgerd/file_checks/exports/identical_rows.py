"""Finds the answered rows of an export that repeat an earlier row in every cell, but have no Call-ID to prove it.

They are probably copies, as when two pages of a report overlap, so the router holds them for a person to decide. Only
a conference bridge or a dialler makes such calls honestly, and it also makes overlapping calls that are not identical.

Source: docs/operate/duplicates.md, "Identical rows".
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection


def find_identical_rows(db: DuckDBPyConnection) -> set[int]:
    """Return the rows to hold. This reads the tables that ``number_similar_rows`` reads and creates."""
    if db.execute("SELECT count(*) FROM export_occurrence WHERE occurrence > 1").fetchone() == (0,):
        return set()
    rows = db.execute("""
        WITH answered AS (
            SELECT row, called, caller, setup_ms, end_ms, occurrence, hash(cells) AS cells
            FROM export_call JOIN export_occurrence USING (row) JOIN ours_text ON ours_text.rowid = row
            WHERE end_ms > answer_ms AND row NOT IN (SELECT row FROM export_part WHERE is_unnumbered)
        ),
        placed AS MATERIALIZED (
            SELECT *, lag(cells) OVER in_file AS cells_before, lead(cells) OVER in_file AS cells_after,
                -- Copies that share their occurrence are recorded once in any case.
                occurrence > min(occurrence) OVER (PARTITION BY cells) AS is_copy,
                row = min(row) OVER (PARTITION BY cells) AS is_first
            FROM answered WINDOW in_file AS (ORDER BY row)
        ),
        bridged AS (
            SELECT DISTINCT called, caller FROM placed WHERE is_first
            QUALIFY setup_ms + 1000 < max(end_ms) OVER (
                PARTITION BY called, caller ORDER BY setup_ms, row ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING)
        )
        SELECT row FROM (
            SELECT *, (cells_before <> cells AND row > min(row) OVER (PARTITION BY cells_before, cells))
                OR (cells_after <> cells AND row > min(row) OVER (PARTITION BY cells, cells_after)) AS is_in_run
            FROM placed
        ) copy
        WHERE is_copy AND (is_in_run OR NOT EXISTS (
            FROM bridged WHERE bridged.called = copy.called AND bridged.caller = copy.caller))""").fetchall()
    return {row for (row,) in rows}
