"""Corrects called numbers and Call-IDs of one call file with the help of the other one.

If a file has numbers in national format, the other file has the same calls with complete numbers, which shows the
country code. A column called ``id`` may be a row counter, which must not be used as a Call-ID.
"""

from typing import TYPE_CHECKING, Final

from ledgerd.base.tables.phone_numbers import LAST_DIGITS
from ledgerd.base.tables.sql import render_sql

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

SAMPLE_CALLS: Final = 20_000
LOCAL_MIN: Final = 10**6
LOCAL_END: Final = 10**8
"""Numbers from LOCAL_MIN to below LOCAL_END have seven or eight digits, as dialled within an area."""
CODE_DIGITS: Final = 6
"""Largest number of digits of a country code, or of a code that a carrier puts before numbers."""
DIGITS_MAX: Final = 13
"""Largest number of digits of a number with country code, nearly everywhere."""
IS_SAME_NUMBER: Final = f"""CASE WHEN a.number = b.number THEN TRUE
    WHEN least(a.number, b.number) < {LOCAL_MIN} OR a.number % {LAST_DIGITS} <> b.number % {LAST_DIGITS} THEN FALSE
    ELSE left(a.number::VARCHAR, 2) = left(b.number::VARCHAR, 2)
        OR ends_with(greatest(a.number, b.number)::VARCHAR, least(a.number, b.number)::VARCHAR) END"""
"""SQL condition: the calls ``a`` and ``b`` went to the same number, with or without a code before it."""
USUAL_SHARE: Final = 0.9
"""If this share of the paired calls lacks the same code, it is added to the unmatched calls as well."""


def drop_row_counters(db: DuckDBPyConnection, ours: str, theirs: str) -> None:
    """Delete the Call-IDs of both files if they are only row counters.

    Call-IDs are row counters if most calls with the same id in both files went to different numbers.
    """
    sample = f"(SELECT call_key, number FROM {{}} WHERE call_key IS NOT NULL LIMIT {SAMPLE_CALLS})"
    found = db.execute(f"""SELECT count(*), count(*) FILTER (a.number % {LAST_DIGITS} = b.number % {LAST_DIGITS})
        FROM {sample.format(ours)} a JOIN {theirs} b USING (call_key)""").fetchone()
    common, same = found or (0, 0)
    if same * 2 < common:
        for side in (ours, theirs):
            db.execute(f"UPDATE {side} SET call_key = NULL")


def complete_called_numbers(db: DuckDBPyConnection) -> None:
    """Correct called numbers that begin with a code, such as a country code, in only one of the files.

    The two numbers of a matched call show the code. The longer number is right, unless it has too many digits for a
    telephone number: then the code is an internal one of the carrier that wrote it.

    Unmatched calls get the most frequent correction: all of them if nearly all matched calls need it, otherwise only
    those whose number lacks the country code.
    """
    db.execute(f"""
        CREATE OR REPLACE TEMP TABLE spelled AS
        WITH two AS (
            SELECT ours, theirs, greatest(a.number, b.number)::VARCHAR AS longer,
                least(a.number, b.number)::VARCHAR AS shorter
            FROM (FROM pair WHERE is_odd) odd JOIN ours a ON a.row = ours JOIN theirs b ON b.row = theirs
            WHERE a.number <> b.number AND least(a.number, b.number) >= {LOCAL_MIN}
        )
        SELECT ours, theirs, left(longer, -length(shorter)) AS code,
            CASE WHEN length(longer) <= {DIGITS_MAX} THEN longer ELSE shorter END::BIGINT AS number
        FROM two WHERE ends_with(longer, shorter) AND length(code) <= {CODE_DIGITS}
    """)
    for side in ("ours", "theirs"):
        db.execute(f"""
            CREATE OR REPLACE TEMP TABLE corrected AS
            SELECT side.row, code, spelled.number, spelled.number > side.number AS is_longer
            FROM spelled JOIN {side} side ON side.row = spelled.{side} WHERE spelled.number <> side.number
        """)
        usual = db.execute("""SELECT code, is_longer, count(*), (SELECT count(*) FROM pair) FROM corrected
            GROUP BY code, is_longer ORDER BY count(*) DESC, code LIMIT 1""").fetchone()
        if usual is None:
            continue
        code, is_longer, count, pairs = usual
        if count < USUAL_SHARE * pairs:
            _complete_local_numbers(db, side)
        db.execute(
            f"""UPDATE {side} SET number = corrected.number,
            is_national = FALSE FROM corrected WHERE corrected.row = {side}.row"""
        )
        with_code = render_sql(
            t"{code} || number" if is_longer else t"regexp_replace(number::VARCHAR, {f'^{code}'}, '')"
        )
        is_so = "TRUE" if count >= USUAL_SHARE * pairs else f"is_national AND number >= {LOCAL_END}"
        db.execute(f"""UPDATE {side} SET number = coalesce(try_cast({with_code} AS BIGINT), number),
            is_national = FALSE
            WHERE {is_so} AND row IN (SELECT row FROM alone_{side})""")


def _complete_local_numbers(db: DuckDBPyConnection, side: str) -> None:
    """Add country and area code to the local numbers of unmatched calls.

    This is only done if nearly all local numbers of matched calls lack the same code. Without the code, a call would be
    priced as a call to another country.
    """
    is_local = f"number BETWEEN {LOCAL_MIN} AND {LOCAL_END - 1}"
    db.execute(f"""
        WITH local AS (
            SELECT length(number::VARCHAR) AS digits, code, count(*) AS calls
            FROM (SELECT row, number FROM {side} SEMI JOIN pair ON pair.{side} = row WHERE {is_local})
            LEFT JOIN (SELECT row, code FROM corrected WHERE is_longer) USING (row) GROUP BY ALL
        ),
        usual AS (
            SELECT digits, arg_max(code, calls) AS code FROM local GROUP BY digits
            HAVING max(calls) FILTER (code IS NOT NULL) >= {USUAL_SHARE} * sum(calls)
        )
        UPDATE {side} SET number = (usual.code || number)::BIGINT, is_national = FALSE FROM usual
        WHERE {is_local} AND length(number::VARCHAR) = usual.digits
            AND row IN (SELECT row FROM alone_{side})
    """)
