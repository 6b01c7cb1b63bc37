"""Reads a column of amounts in SQL, by the grammar in ``amount_grammar``."""

from typing import Final

from ledgerd.base.tables.amount_grammar import (
    ABBREVIATION_POINT,
    GROUP_BLANK,
    NEGATIVE_AFTER,
    NEGATIVE_BEFORE,
    amount_pattern,
    number_pattern,
)
from ledgerd.base.tables.sql import render_sql

AMOUNT_TYPE: Final = "DECIMAL(18, 8)"


def amount_sql(cell: str, *, separator: str = "", letters: str = "") -> str:
    """Return the SQL of the amount in a cell; null if it is none. A percentage is none.

    Args:
        cell: the SQL of the text.
        separator: the column's decimal separator. If empty, each cell has its own, and ``1,234`` is a fraction.
        letters: see ``find_unit_letters``.
    """
    parts = t"regexp_extract({cell:sql}, {amount_pattern(letters)}, ['before', 'number', 'after'])"
    plain = f"[0-9]+([{separator or '.,'}][0-9]+)?"
    digits = render_sql(t"regexp_replace(part.number, {GROUP_BLANK}, '', 'g')")
    # Each form of the number, with the SQL that writes it with a decimal point and nothing else.
    forms = {plain: "replace(part.number, ',', '.')"}
    if separator != ",":
        forms[number_pattern(".")] = f"replace({digits}, ',', '')"
    if separator != ".":
        forms[number_pattern(",")] = f"replace(replace({digits}, '.', ''), ',', '.')"
    cases = " ".join(
        render_sql(t"WHEN regexp_full_match(part.number, {form}) THEN {sql:sql}") for form, sql in forms.items()
    )
    sign = t"""CASE WHEN contains(part.before || part.after, '%') THEN NULL
        WHEN regexp_matches(part.before, {NEGATIVE_BEFORE})
            OR regexp_matches(part.after, {NEGATIVE_AFTER}) THEN '-' ELSE '' END"""
    # Most cells are plain numbers, which are much faster to read.
    return render_sql(t"""try_cast(CASE
        WHEN regexp_full_match({cell:sql}, {"-?" + plain}) THEN replace({cell:sql}, ',', '.')
        WHEN NOT regexp_matches({cell:sql}, {ABBREVIATION_POINT})
            THEN list_transform([{parts}], lambda part: {sign} || CASE {cases:sql} END)[1]
        END AS {AMOUNT_TYPE:sql})""")
