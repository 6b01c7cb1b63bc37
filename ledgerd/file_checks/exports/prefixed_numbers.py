"""Finds a further column that has the called numbers of an export with a tech prefix, which may select other rates.

Source: docs/reference/exports.md, "Questions".
"""

from collections.abc import Collection, Iterator
from typing import Final

from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.cdr.trunks.number_formats import EXIT_CODES, VALID, dial_string, fit_of
from ledgerd.file_checks.calls.call_file import CallFile
from ledgerd.file_checks.calls.column_contents import Column
from ledgerd.file_checks.calls.column_roles import have_same_numbers

PREFIX_COLUMN: Final = "tech prefix column"
PREFIX_CHARACTERS_MIN: Final = 2
"""A single digit is for an outside line."""
PREFIXES_MAX: Final = 50


def prefix_column_guesses(file: CallFile, used: Collection[Column]) -> Iterator[Guess]:
    """Yield a doubt about a column that is not ``used``, and has a prefix that the called number lacks."""
    called = file.columns["called"]
    if "called" in file.own.columns:
        return
    for column in file.sample.columns:
        if column is called or column in used or not (column.long_number_share and have_same_numbers(column, called)):
            continue
        if prefixes := _count_prefixes(file, column):
            calls = format_count(sum(prefixes.values()), "call")
            reading = (
                f"called numbers in {file.file} are taken from {called.name}, and {column.name} is ignored, "
                f"although it has them with a tech prefix such as {next(iter(prefixes))} ({calls})"
            )
            alternatives = (
                Alternative(f"the customer dials {column.name}", file.column_option("incoming_called", column)),
                Alternative(f"the supplier is sent {column.name}", file.column_option("outgoing_called", column)),
            )
            yield Guess(PREFIX_COLUMN, reading, alternatives, confirm=file.column_option("called", called))


def _count_prefixes(file: CallFile, column: Column) -> dict[str, int]:
    """Return what a column has before the called number, unless that is a country or exit code; the usual first."""
    longer, shorter = (
        f"ltrim(regexp_replace({each.sql}, '^.*?(?:sips?|tel):|[@;>].*$|[ ()-]', '', 'g'), '+')"
        for each in (column, file.columns["called"])
    )
    rows = file.sample.db.execute(f"""SELECT left(longer, -length(shorter)) AS lead, count(*), min(longer)
        FROM (SELECT {longer} AS longer, ltrim({shorter}, '0') AS shorter FROM {file.sheet.rows_sql()})
        WHERE shorter <> '' AND ends_with(longer, shorter) AND length(lead) >= {PREFIX_CHARACTERS_MIN}
        GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT {PREFIXES_MAX}""").fetchall()
    return {lead: count for lead, count, example in rows if _has_prefix(dial_string(example), lead)}


def _has_prefix(dialled: str, lead: str) -> bool:
    if not dialled or lead in EXIT_CODES:
        return False
    spellings = (dialled, *(dialled.removeprefix(code) for code in EXIT_CODES))
    return not dialled.isdecimal() or all(fit_of(digits) < VALID for digits in spellings)
