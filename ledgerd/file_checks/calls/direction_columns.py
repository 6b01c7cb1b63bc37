"""Finds the columns of our call file that may give the direction in unknown words, and applies ``--inbound``.

Source: docs/settle/call-files.md, "Direction".
"""

import re
from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.base.tables.column_names import normalize_column_name, split_column_name
from ledgerd.base.tables.sql import render_sql
from ledgerd.file_checks.calls.call_labels import OUTBOUND, direction_of, direction_sql
from ledgerd.file_checks.calls.side_columns import columns_by_side
from ledgerd.file_checks.verdict.choices import Condition, parse_condition
from ledgerd.file_checks.verdict.reconciliation import INBOUND
from ledgerd.rating.decks.destination_names import parse_destination_name

if TYPE_CHECKING:
    from ledgerd.file_checks.calls.call_file import CallFile
    from ledgerd.file_checks.calls.column_contents import Column

COLUMNS_MAX: Final = 3
VALUES_MAX: Final = 100
"""A column with more values does not classify calls."""
_NAME: Final = re.compile(r"\b(?:(?:call|traffic|service)?(?:type?|kind)|dir|\w*direction|tipo|anrufart|тип)\b")
_OTHER_NAME: Final = re.compile(
    r"\b(?:num\w*|codec|media|payload|device|phone|line|rate|rating|price|charge|bill\w*|payment|dest\w*|dst|caller|"
    r"called|callee|calling|hangup|release|disconnect|end|cause|transport|protocol|account|user|customer|plan)\b"
)
"""Words that make a type that of something other than the call."""
_ORIGINATION: Final = re.compile("origination|termination", re.IGNORECASE)
"""Carriers use these words for opposite directions."""
_INBOUND_WORD: Final = re.compile(r"\b(?:in|inbound|incoming|ingress|orig\w*|term\w*|did|ddi|from|received)\b")
"""A value with one of these may be a direction, although it also names a country."""
_CLASS_WORD: Final = (
    r"mobile?|cell(?:ular)?|wireless|fixed|fix|land|line|landline|wireline|(?:non ?)?geo(?:graphic)?|"
    r"(?:inter)?national|intl|domestic|local|regional|long|distance|ld|(?:inter|intra) ?(?:state|lata)|indeterminate|"
    r"premium|special|toll|free|freephone|tollfree|shared|cost|rate|emergency|satellite|service|(?:on|off) ?net|"
    r"(?:off ?)?peak|weekend|evening|daytime|uk|us|eu|eea|row|mobilfunk|festnetz|ausland|inland|fixe|fijo|m[oó]vil|"
    r"voice|audio|video|fax|calls?|to|other|standard|normal|start|stop|interim|update|partial|final"
)
_CLASS: Final = re.compile(rf"(?:(?:{_CLASS_WORD})(?: |$))*")
"""Values that classify the destination, the service or the record."""


def find_direction_columns(file: CallFile) -> tuple[Column, ...]:
    """Return the columns whose values may mark inbound calls in words that are not known."""
    if file.name != "ours" or file.switch or file.is_from_platform or len(columns_by_side(file)) > 1:
        return ()
    chosen = file.columns.get("direction")
    if chosen and (_stated_columns(file).get(chosen) or {INBOUND, OUTBOUND} & set(map(direction_of, chosen.values))):
        return (chosen,)
    if "direction" in file.own.columns:
        return tuple(file.roles.named("direction"))
    used = {file.talk_sources[0].column, *file.columns.values()} - {chosen}
    free = [column for column in file.sample.columns if column not in used and 0 < len(column.values) <= VALUES_MAX]
    likely = [column for column in free if _suggests_direction(file, column)][:COLUMNS_MAX]
    # Any other column is asked about once, when a second value appears beside the one that was confirmed.
    stated = _stated_columns(file)
    return (*likely, *(column for column in free if column not in likely and len(stated.get(column, ())) == 1))


def _suggests_direction(file: CallFile, column: Column) -> bool:
    name = split_column_name(column.name)
    is_named = column in file.roles.named_columns("direction") or (_NAME.search(name) and not _OTHER_NAME.search(name))
    return bool(is_named) or any(map(_ORIGINATION.fullmatch, column.values))


def find_open_values(file: CallFile, column: Column, values: Collection[str]) -> list[str]:
    """Return those of a column's values whose direction neither their words nor the user has stated."""
    conditions = _stated_columns(file).get(column, [])
    stated = {condition.value.lower() for condition in conditions}
    is_pair_decided = len(values) <= 2 and conditions and not any(each.is_negated for each in conditions)
    is_understood = column is file.columns.get("direction")
    # Such a column may name the batch or the site, which differs from file to file.
    is_file_label = len(values) == 1 and not (is_understood or _suggests_direction(file, column))
    if is_pair_decided or (is_file_label and direction_of(next(iter(values))) != INBOUND):
        return []
    return [
        value
        for value in values
        if not (value.lower() in stated or (is_understood and direction_of(value)) or is_class(value))
    ]


def is_class(value: str) -> bool:
    """Return whether a value is empty, or classifies the destination, the service or the record."""
    words = split_column_name(value)
    if _CLASS.fullmatch(words):
        return bool(re.search(r"\w|^$", value))
    return bool(parse_destination_name(value).countries) and not _INBOUND_WORD.search(words)


def apply_stated_directions(file: CallFile) -> str:
    """Return the SQL of a row's direction, and take a column with inbound values for it. Raises ConfigError."""
    stated = _stated_columns(file)
    cases = list[str]()
    # An inbound value in one column overrides an outbound one in another.
    for direction in (INBOUND, OUTBOUND):
        for column, conditions in stated.items():
            values = [each.value.lower() for each in conditions if each.is_negated == (direction == OUTBOUND)]
            if values:
                cases.append(
                    render_sql(t"WHEN lower(coalesce(trim({column.sql:sql}), '')) IN ({values}) THEN {direction}")
                )
            if values and direction == INBOUND:
                file.columns.setdefault("direction", column)
    if "direction" not in file.columns:
        return "NULL::VARCHAR"
    by_words = direction_sql(file.columns["direction"])
    return f"CASE {' '.join(cases)} ELSE coalesce({by_words}, '{OUTBOUND}') END" if cases else by_words


def _stated_columns(file: CallFile) -> dict[Column, list[Condition]]:
    """Return the user's ``--inbound`` options by column. Raises ConfigError."""
    columns = {normalize_column_name(column.name): column for column in reversed(file.sample.columns)}
    stated: dict[Column, list[Condition]] = {}
    for text in file.choices.inbound if file.name == "ours" else ():
        condition = parse_condition(text, "inbound")
        if column := columns.get(normalize_column_name(condition.column)):
            stated.setdefault(column, []).append(condition)
        elif not condition.is_negated:
            names = ", ".join(file.sheet.names)[:400]
            raise ConfigError("no such column", where=Setting("inbound"), expected=names, actual=condition.column)
    return stated
