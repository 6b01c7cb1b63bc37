"""Finds the columns of a call file that number or flag partial records and the last attempt of a call.

Source: docs/settle/call-files.md, "Partial records".
"""

import re
from typing import TYPE_CHECKING, Final, NamedTuple

from ledgerd.base.tables.column_names import split_column_name

if TYPE_CHECKING:
    from ledgerd.file_checks.calls.call_file import CallFile
    from ledgerd.file_checks.calls.column_contents import Column

FIRST: Final = "first"
MIDDLE: Final = "middle"
MORE: Final = "more"
NOT_LAST: Final = "not last"
"""From a column of yes and no. An unanswered row with this flag is an attempt, not a part."""
LAST: Final = "last"
COMPLETE: Final = "complete"
"""A whole call if its file also has LAST, and otherwise either."""
STOP: Final = "stop"
WHOLE: Final = "whole"
_FLAG_WORDS: Final = {
    FIRST: "first|initial",
    MIDDLE: "middle|intermediate|intermed|continuation|subsequent",
    MORE: "partial|part|interim|interimupdate|alive|start|continued|ongoing|inprogress|longcall|longduration|timelimit",
    LAST: "last|final",
    COMPLETE: "complete|completed|full|normal|normalrelease",
    STOP: "stop|end|attempt",
    WHOLE: "single|whole|only",
}
_SUFFIX: Final = "(?:part|partial)?(?:record|cdr)?"
_SHOWS_PARTS: Final = re.compile(f"(?:partial|interim|interimupdate|intermediate|continuation|final){_SUFFIX}")
_ANY_FLAG: Final = re.compile(f"(?:{'|'.join(_FLAG_WORDS.values())}){_SUFFIX}")
_YES: Final = "1|y|yes|t|true"
_YES_OR_NO: Final = re.compile(f"{_YES}|0|n|no|f|false", re.IGNORECASE)

_FLAG_NAME: Final = re.compile(r"^record$|\b(?:(?:record|rec|cdr) (?:type|kind)|part|partial|acct status|closing)\b")
_MORE_NAME: Final = re.compile(
    r"(?:is |has )?(?:partial|interim|intermediate|more|continues|continued)(?: records?| parts?| cdrs?)?"
    r"(?: flag| indicator)?"
)
_LAST_NAME: Final = re.compile(r"(?:is )?(?:last|final)(?: record| part| partial| segment)?(?: flag| indicator)?")
_LAST_ATTEMPT_NAME: Final = re.compile(r"(?:is )?(?:last|final)(?: record| cdr| attempt| route| try| leg)?(?: flag)?")
_NUMBER: Final = r"(?: (?:seq|sequence))?(?: (?:number|num|no|nr|index|count|counter))?"
_NUMBER_NAME: Final = re.compile(f"(?:call |cdr |record )?(?:part|partial|segment)(?: record| cdr)?{_NUMBER}")
_SEQUENCE_NAME: Final = re.compile(
    f"(?:call |cdr |rec |record )?(?:seq|sequence|seqno|seqnum){_NUMBER}|(?:rec|record) (?:number|num|no|nr|index)"
)


class PartColumns(NamedTuple):
    """The columns that describe partial records, as SQL; null for one that is missing."""

    number_sql: str
    flag_sql: str
    """One of the constants such as ``MORE``; null for any other word."""
    has_number: bool
    is_number_certain: bool
    """The name says that it numbers parts. A column such as ``Sequence`` may also number rows or attempts."""
    has_flag: bool


def find_part_columns(file: CallFile) -> PartColumns:
    """Return the columns with the number and the flag of a partial record."""
    free = [column for column in file.sample.columns if column not in file.columns.values()]
    names = {column: split_column_name(column.name) for column in free}
    given = _given(file, "part_flag")
    flags = ((column, _flag_sql(column, names[column], is_given=column in given)) for column in given or free)
    flag, flag_sql = next((each for each in flags if each[1]), (None, "NULL::VARCHAR"))
    integers = [column for column in free if column is not flag and all(map(str.isdecimal, column.values))]
    certain = _given(file, "part_number") or [column for column in integers if _NUMBER_NAME.fullmatch(names[column])]
    numbers = certain or [column for column in integers if _SEQUENCE_NAME.fullmatch(names[column])]
    return PartColumns(
        number_sql=f"try_cast(trim({numbers[0].sql}) AS UINTEGER)" if numbers else "NULL::UINTEGER",
        flag_sql=flag_sql,
        has_number=bool(numbers),
        is_number_certain=bool(certain),
        has_flag=flag is not None,
    )


def last_attempt_sql(file: CallFile) -> str:
    """Return SQL that says whether a row is the last attempt of its call; null if the file does not say."""
    named = (
        column
        for column in file.sample.columns
        if _LAST_ATTEMPT_NAME.fullmatch(split_column_name(column.name)) and _is_yes_or_no(column)
    )
    column = next(iter(_given(file, "last_attempt") or named), None)
    return f"CASE WHEN trim({column.sql}) <> '' THEN {_is_yes_sql(column)} END" if column else "NULL::BOOLEAN"


def _given(file: CallFile, field: str) -> list[Column]:
    return file.roles.named(field)[:1] if field in file.own.columns else []


def _flag_sql(column: Column, name: str, *, is_given: bool) -> str:
    """Return the SQL of a column's flag; empty if it is not a flag of partial records."""
    if _is_yes_or_no(column):
        is_last = _LAST_NAME.fullmatch(name)
        if _MORE_NAME.fullmatch(name) or (is_given and not is_last):
            return f"CASE WHEN {_is_yes_sql(column)} THEN '{NOT_LAST}' ELSE '{STOP}' END"
        is_no = f"trim({column.sql}) <> '' AND NOT {_is_yes_sql(column)}"
        return f"CASE WHEN {is_no} THEN '{NOT_LAST}' ELSE '{STOP}' END" if is_last else ""
    words = {re.sub("[^a-z]", "", cell.lower()) for cell in column.values}
    is_named = bool(_FLAG_NAME.search(name) or _MORE_NAME.fullmatch(name))
    are_flags = all(map(_ANY_FLAG.fullmatch, words))
    shows_parts = any(map(_SHOWS_PARTS.fullmatch, words))
    has_more = any(re.fullmatch(f"(?:{_FLAG_WORDS[MORE]}){_SUFFIX}", word) for word in words)
    is_named = is_named or (name in {"type", "position"} and are_flags and bool(words))
    if not (is_given or (is_named and (are_flags or shows_parts or has_more)) or (are_flags and shows_parts)):
        return ""
    word = f"regexp_replace(lower({column.sql}), '[^a-z]', '', 'g')"
    cases = (
        f"WHEN regexp_full_match({word}, '(?:{text}){_SUFFIX}') THEN '{flag}'" for flag, text in _FLAG_WORDS.items()
    )
    return f"CASE {' '.join(cases)} END"


def _is_yes_or_no(column: Column) -> bool:
    return bool(column.values) and all(map(_YES_OR_NO.fullmatch, column.values))


def _is_yes_sql(column: Column) -> str:
    return f"coalesce(regexp_full_match(trim({column.sql}), '{_YES}', 'i'), FALSE)"
