"""Leaves out the rows in which a spreadsheet has added up a deck's columns. The sum of the codes is no prefix."""

from pathlib import Path
from typing import TYPE_CHECKING, Final

from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.table_file import TableFile
from ledgerd.rating.decks.codes.code_cells import list_rows

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

SUMMED_ROWS_MIN: Final = 3
_LABEL: Final = (
    r"\W*(?:(?:grand|sub)[ -]?)?(?:totals?|totale|totaal|sum|summe|somme|suma|gesamt(?:summe|ergebnis)?|"
    r"zwischensumme|total g[eé]n[eé]ral|average|count|итого|合计)[\s:.]*"
)


def remove_total_rows(db: DuckDBPyConnection, sheet: TableFile, *, column: str, destination: str) -> list[str]:
    """Empty the codes of such rows in ``price_list_text``, and return a note that lists them.

    A total is labelled as one in any cell before its code or in its destination, or it is the last row with a code and
    has the sum of the others but no destination. destination: the SQL of that name.
    """
    code = f"try_cast(replace({column}, ',', '') AS HUGEINT)"
    before = ", ".join(f"c{place}" for place in range(int(column[1:])))
    labelled = f"""SELECT place FROM (SELECT row_number() OVER () - 1 AS place, * FROM {sheet.rows_sql()})
        WHERE regexp_full_match(concat('', {before}), '{_LABEL}', 'i')"""
    # The file is read again only if a row may have its label in a column that is not loaded.
    unnamed = f"SELECT count(*) FROM price_list_text WHERE {destination} IS NULL AND {column} IS NOT NULL"
    has_unnamed = bool(before) and db.execute(unnamed).fetchone() != (0,)
    rows = db.execute(f"""
        WITH codes AS (SELECT max(rowid) AS last, sum({code}) AS total, count(*) AS codes
            FROM price_list_text WHERE {code} IS NOT NULL)
        SELECT rowid, trim({column}) FROM price_list_text, codes WHERE regexp_matches({column}, '[0-9]') AND (
            regexp_full_match({destination}, '{_LABEL}', 'i') {f"OR rowid IN ({labelled})" if has_unnamed else ""}
            OR rowid = last AND 2 * {code} = total AND codes > {SUMMED_ROWS_MIN}
                AND (coalesce(trim({destination}), '') = '' OR regexp_matches({destination}, 'total|sum', 'i')))
        ORDER BY rowid""").fetchall()
    if not rows:
        return []
    # An empty cell would stand for the whole country, if that has a column of its own.
    db.execute(f"UPDATE price_list_text SET {column} = ';' WHERE rowid IN {[row for row, _ in rows]}")
    return [
        f"{Path(sheet.name).name}: left out {format_count(len(rows), 'row')} with totals: {list_rows(db, sheet, rows)}"
    ]
