"""Finds a column that has the numbers of another one together with the country codes that those lack.

Source: docs/connect/import.md, "Questions".
"""

from __future__ import annotations

from typing import Final

from ledgerd.cdr.trunks.number_formats import VALID, fit_of
from ledgerd.file_checks.calls.column_contents import Column
from ledgerd.file_checks.calls.column_roles import have_same_numbers
from ledgerd.file_checks.calls.numbering import country_of
from ledgerd.tables.phone_numbers import EXTENSION_DIGITS_MAX, DialPlan, dialled_digits_sql

EXAMPLES_MAX: Final = 200


def find_completed(short: Column, full: Column) -> dict[str, int]:
    """Return examples of the numbers that one column completes, as dialled and with their country code."""
    if not full.long_number_share or full.cells == short.cells or not have_same_numbers(short, full):
        return {}
    rows = short.sample.db.execute(f"""
        SELECT min(short), arg_min(whole, short), left(ltrim(whole, '+0'), -length(ltrim(short, '0'))) AS lead
        FROM (SELECT {dialled_digits_sql(short.sql)} AS short, {dialled_digits_sql(full.sql)} AS whole
            FROM {short.sample.head})
        WHERE length(short) > {EXTENSION_DIGITS_MAX} AND ends_with(whole, ltrim(short, '0')) AND lead <> ''
        GROUP BY lead, length(short) ORDER BY count(*) DESC, 1 LIMIT {EXAMPLES_MAX}""").fetchall()
    # Other digits before a number are a tech prefix.
    return {
        digits: number
        for digits, whole, lead in rows
        if (number := DialPlan().read(whole)) > 0
        and (fit_of(str(number)) >= VALID or (whole.startswith("+") and country_of(number) == lead))
    }
