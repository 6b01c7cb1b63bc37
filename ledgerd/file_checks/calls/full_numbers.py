"""Finds a column that has the numbers of another one together with the country codes that those lack.

Source: docs/reference/exports.md, "Questions".
"""

from typing import Final

from ledgerd.base.tables.phone_numbers import EXTENSION_DIGITS_MAX, DialPlan, dialled_digits_sql
from ledgerd.cdr.trunks.number_formats import VALID, fit_of
from ledgerd.file_checks.calls.column_contents import Column
from ledgerd.file_checks.calls.column_roles import have_same_numbers
from ledgerd.file_checks.calls.numbering import country_of

EXAMPLES_MAX: Final = 200
COMPLETED_SHARE: Final = 0.5


def find_completed(short: Column, full: Column) -> dict[str, int]:
    """Return examples of the numbers that one column completes, as dialled and with their country code.

    There are none unless it completes most, because a few trunks of a transit switch may have national numbers.
    """
    if not full.long_number_share or full.cells == short.cells or not have_same_numbers(short, full):
        return {}
    rows = short.sample.db.execute(f"""
        SELECT min(short), arg_min(whole, short), left(ltrim(whole, '+0'), -length(ltrim(short, '0'))) AS lead,
            count(*) / sum(count(*)) OVER () AS share
        FROM (SELECT {dialled_digits_sql(short.sql)} AS short, {dialled_digits_sql(full.sql)} AS whole
            FROM {short.sample.head})
        WHERE length(short) > {EXTENSION_DIGITS_MAX}
        GROUP BY lead, length(short), ends_with(whole, ltrim(short, '0'))
        QUALIFY ends_with(arg_min(whole, short), ltrim(min(short), '0')) AND lead <> ''
        ORDER BY share DESC, 1 LIMIT {EXAMPLES_MAX}""").fetchall()
    # Other digits before a number are a tech prefix.
    completed = [
        (digits, number, share)
        for digits, whole, lead, share in rows
        if (number := DialPlan().read(whole)) > 0
        and (fit_of(str(number)) >= VALID or (whole.startswith("+") and country_of(number) == lead))
    ]
    is_most = sum(share for _, _, share in completed) > COMPLETED_SHARE
    return {digits: number for digits, number, _ in completed} if is_most else {}
