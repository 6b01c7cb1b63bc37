"""Shows the unused columns of an export that have few values, and asks whether one of them marks inbound calls.

Source: docs/reference/exports.md, "Unused columns".
"""

import re
from collections.abc import Collection, Iterator, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from ledger.texts import Setting, Text
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.column_names import normalize_column_name, split_column_name
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.base.tables.phone_numbers import EXTENSION_DIGITS_MAX
from ledgerd.file_checks.calls.call_columns import QUALITY_WORDS
from ledgerd.file_checks.calls.call_labels import OUTBOUND, direction_of
from ledgerd.file_checks.calls.call_selection import DIRECTION
from ledgerd.file_checks.calls.column_roles import LABELS_MAX
from ledgerd.file_checks.calls.direction_columns import is_class
from ledgerd.file_checks.verdict.choices import parse_condition
from ledgerd.file_checks.verdict.reconciliation import INBOUND

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.file_checks.calls.call_file import CallFile
    from ledgerd.file_checks.calls.column_contents import Column

VALUES_MAX: Final = 2 * LABELS_MAX
VALUE_CHARACTERS: Final = 40
ALTERNATIVES_MAX: Final = 4
"""The file is read again for each."""
CALLS_PER_VALUE_MIN: Final = 3
"""Values that repeat less often on average are data, and not labels."""
_DATA: Final = re.compile(rf"[0-9]{{{EXTENSION_DIGITS_MAX + 1}}}|[0-9][.,:][0-9]")
"""Finds telephone numbers, amounts, times and addresses."""
_FIGURE: Final = re.compile(r"-?[0-9]+ ?(?:%|ms)?|null|n/a|-", re.IGNORECASE)
_QUALITY: Final = re.compile(rf"\b(?:{QUALITY_WORDS})\b")
_KNOWN_FIELDS: Final = ("trunk", "account", "cause", "talk", "caller", "called", "charge")
"""A column that is named like one of these has checks of its own."""


class LabelColumn(NamedTuple):
    """An unused column with few values."""

    name: str
    calls: dict[str, int]
    """The answered calls with each value, the most frequent first."""

    def __str__(self) -> str:
        values = (
            f"{value[:VALUE_CHARACTERS] or 'empty'}: {format_count(calls, 'call')}"
            for value, calls in self.calls.items()
        )
        return f"{self.name} ({', '.join(values)})"

    @property
    def may_give_direction(self) -> bool:
        """Return whether the values divide the calls in a way that is not understood, or mark all as inbound."""
        if len(self.calls) == 1:
            return direction_of(next(iter(self.calls))) == INBOUND
        return not all(map(is_class, self.calls))


def find_unused_labels(db: DuckDBPyConnection, file: CallFile, used: Collection[Column | None]) -> list[LabelColumn]:
    """Return such columns of a file whose rows are in ``ours_text``, those with the fewest values first."""
    known = {*used, *(column for field in _KNOWN_FIELDS for column in file.roles.named_columns(field))}
    known.add(file.zone_column and file.zone_column.column)
    conditions = (*file.choices.where, *file.choices.inbound)
    decided = {normalize_column_name(parse_condition(text).column) for text in conditions}
    labels = []
    for place, column in enumerate(file.sample.columns, 1):
        if column in known or normalize_column_name(column.name) in decided or len(column.values) > VALUES_MAX:
            continue
        if not column.filled or column.is_time or any(map(_DATA.search, column.values)):
            continue
        is_quality_figure = _QUALITY.search(split_column_name(column.name)) and column.mostly(_FIGURE.fullmatch)
        if is_quality_figure:
            continue
        query = f"""SELECT coalesce(trim(cells[{place}]), ''), count(*)
            FROM ours JOIN ours_text ON ours_text.rowid = row WHERE answer_ms IS NOT NULL
            GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT {VALUES_MAX + 1}"""
        calls: dict[str, int] = dict(db.execute(query).fetchall())
        is_repeated = len(calls) == 1 or sum(calls.values()) >= CALLS_PER_VALUE_MIN * len(calls)
        if any(calls) and len(calls) <= VALUES_MAX and is_repeated and not any(map(_DATA.search, calls)):
            labels.append(LabelColumn(column.name, calls))
    return sorted(labels, key=lambda label: len(label.calls))


def label_guesses(file: str, labels: Sequence[LabelColumn]) -> Iterator[Guess]:
    """Yield one question about all the columns, for a file in which nothing else gives the direction."""
    if not (labels := [label for label in labels if label.may_give_direction]):
        return
    alternatives = []
    for label in labels:
        for value in label.calls:
            # Of more than two values, several may be inbound, so the others are asked about next.
            others = [f"{label.name}!={other}" for other in label.calls if other != value and len(label.calls) == 2]
            options = {"inbound": (f"{label.name}={value}", *others)}
            alternatives.append(Alternative(f"{value or 'an empty cell'} in {label.name} means inbound", options))
    listed = "; ".join(map(str, labels))
    advice = Text("if another value marks inbound calls, specify it with ", Setting("inbound"))
    yield Guess(
        DIRECTION,
        f"all calls in {file} are read as outbound, regardless of {listed}",
        tuple(alternatives[:ALTERNATIVES_MAX]),
        confirm={"direction": OUTBOUND},
        advice=advice if len(alternatives) > ALTERNATIVES_MAX else None,
    )
