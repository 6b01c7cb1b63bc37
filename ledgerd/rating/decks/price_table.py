"""Turns the rows of one or several decks into the table ``price_list``, by the rule in ``rate_layers``."""

from collections.abc import Iterator, Mapping
from itertools import groupby
from typing import TYPE_CHECKING, NamedTuple

from ledgerd.rating.decks.deck_rows import are_rows_unique
from ledgerd.rating.rate_layers import Layer, Span, visible_spans

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection


class _Row(NamedTuple):
    code: str
    part: int
    from_ms: int
    until_ms: int
    is_prior: bool
    row_id: int


def create_price_list_table(db: DuckDBPyConnection, full_decks: Mapping[int, int]) -> None:
    """Create the table ``price_list`` from ``deck_row``. A file amends those before it, unless it is a full deck.

    full_decks: for each later file that says it is one, the effective time that it states, or 0.
    """
    create = """CREATE TABLE price_list AS SELECT prefix, CAST(length(prefix) AS INTEGER) AS length, from_ms, until_ms,
        rate, fee, minimum_s, increment_s, destination, first_rate, least, condition, grace_s, included_s"""
    if not full_decks and are_rows_unique(db, "prefix, condition"):
        db.execute(f"{create} FROM deck_row WHERE action <> 'close' AND until_ms > from_ms")
        return
    closing_ms = {part: stated_ms or _first_new_date(db, part) for part, stated_ms in full_decks.items()}
    # DuckDB reads one text much faster than a list.
    spans = ",".join(f"{span.row.row_id} {span.from_ms} {span.until_ms}" for span in _combine(db, closing_ms))
    db.execute(
        f"""{create} FROM (SELECT deck_row.* REPLACE (span[2] AS from_ms, span[3] AS until_ms)
            FROM (SELECT try_cast(string_split(unnest(string_split(?, ',')), ' ') AS BIGINT[]) AS span)
            JOIN deck_row ON deck_row.rowid = span[1])""",
        [spans],
    )


def _first_new_date(db: DuckDBPyConnection, part: int) -> int:
    """Return the first date of a file's rows, except unchanged ones, which may keep their old dates."""
    is_unchanged = """EXISTS (FROM deck_row old WHERE old.part < own.part AND old.prefix = own.prefix
        AND old.condition = own.condition AND old.rate IS NOT DISTINCT FROM own.rate
        AND old.from_ms IN (0, own.from_ms))"""
    query = f"""SELECT coalesce(min(from_ms) FILTER (from_ms > 0 AND NOT is_unchanged), max(from_ms), 0)
        FROM (SELECT from_ms, {is_unchanged} AS is_unchanged FROM deck_row own WHERE part = ?)"""
    return int(db.execute(query, [part]).fetchall()[0][0])


def _combine(db: DuckDBPyConnection, closing_ms: Mapping[int, int]) -> Iterator[Span[_Row]]:
    """Yield when each row applies. closing_ms: when each full deck closes the codes that it does not list."""
    result = db.execute("""SELECT prefix || ' ' || condition AS code, part, from_ms,
            CASE WHEN action = 'close' THEN 0 ELSE until_ms END, action = 'prior', rowid
        FROM deck_row ORDER BY code, part, from_ms""")
    all_rows = (_Row(*row) for row in iter(result.fetchone, None))
    for _, of_code in groupby(all_rows, lambda row: row.code):
        layers: dict[int, Layer[_Row]] = {part: Layer(ms, is_complete=True, rows=()) for part, ms in closing_ms.items()}
        for part, of_file in groupby(of_code, lambda row: row.part):
            listed = list(of_file)
            rows = [row for row in listed if not row.is_prior]
            prior_rows = [row for row in listed if row.is_prior]
            layers[part] = Layer(0, is_complete=False, rows=rows, prior_rows=prior_rows)
        yield from visible_spans(layers[part] for part in sorted(layers, reverse=True))
