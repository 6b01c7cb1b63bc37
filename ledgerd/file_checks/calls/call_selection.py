"""Leaves out the calls that are not the supplier's: inbound calls, those on other trunks, and other periods.

Each is moved to the table ``ours_excluded`` or ``theirs_excluded`` with its heading in the reconciliation.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from ledger.errors import ConfigError
from ledger.texts import Setting, Text
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.column_names import normalize_column_name
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.base.tables.phone_numbers import CALLER_DIGITS
from ledgerd.base.tables.sql import quote_sql
from ledgerd.file_checks.calls.call_labels import AMBIGUOUS_DIRECTION, INBOUND_CONTEXT, OUTBOUND
from ledgerd.file_checks.calls.column_roles import LABELS_MAX
from ledgerd.file_checks.calls.direction_columns import VALUES_MAX, find_open_values
from ledgerd.file_checks.verdict.choices import Condition, parse_condition
from ledgerd.file_checks.verdict.reconciliation import INBOUND, OTHER_TRUNK

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.file_checks.calls.call_file import CallFile
    from ledgerd.file_checks.calls.call_table import CallTable

TRUNK: Final = "trunk"
DIRECTION: Final = "direction"
DIRECTIONS_MAX: Final = 3
TRUNKS_MAX: Final = 4
"""Number of trunks that are named, and priced, as alternatives."""
ABSENT_CALLS_MIN: Final = 3
"""So many calls of a trunk must be missing in the other file to show that it is another supplier's."""
CHANCE_MATCH_SHARE: Final = 0.02
"""This share of another supplier's calls may be matched by chance."""
EXCLUDED_VALUES_MAX: Final = 20
OWN_NUMBER_SHARE: Final = 0.03
"""A number that makes this share of the calls is taken for one of our own."""


def selection_sql(files: Sequence[CallFile], where: Sequence[str]) -> dict[str, str]:
    """Return the SQL condition for the user's ``--where`` options, by file. Raises ConfigError.

    Several values of one column are alternatives. A condition applies to each file that has its column and its value.
    """
    by_column: dict[tuple[str, bool], list[Condition]] = {}
    for condition in map(parse_condition, where):
        by_column.setdefault((normalize_column_name(condition.column), condition.is_negated), []).append(condition)
    selected: dict[str, list[str]] = {}
    for (key, is_negated), conditions in by_column.items():
        columns = {
            file: column
            for file in files
            for column in file.sample.columns
            if normalize_column_name(column.name) == key
        }
        if not columns:
            names = ", ".join(files[0].sheet.names)[:400]
            raise ConfigError(
                "no such column", where=Setting("where"), expected=names, actual=conditions[0].column, reason="conflict"
            )
        tests = {file: _matches_sql(column.sql, conditions) for file, column in columns.items()}
        tests = {file: test for file, test in tests.items() if file.sample.distinct(f"CASE WHEN {test} THEN 'y' END")}
        if not tests and not is_negated:
            file, column = next(iter(columns.items()))
            values = ", ".join(file.sample.distinct(f"trim({column.sql})", EXCLUDED_VALUES_MAX))[:400]
            raise ConfigError(
                "no row has this value",
                where=Setting("where"),
                expected=values,
                actual=conditions[0].value,
                reason="conflict",
            )
        for file, test in tests.items():
            selected.setdefault(file.name, []).append(f"NOT {test}" if is_negated else test)
    return {name: " AND ".join(tests) for name, tests in selected.items()}


def _matches_sql(text: str, conditions: Sequence[Condition]) -> str:
    escapes = str.maketrans({"!": "!!", "%": "!%", "_": "!_", "*": "%"})
    patterns = (quote_sql(condition.value.translate(escapes)) for condition in conditions)
    return "(" + " OR ".join(f"coalesce(trim({text}), '') ILIKE {pattern} ESCAPE '!'" for pattern in patterns) + ")"


def exclude_calls(db: DuckDBPyConnection, side: str, kind: str, rows: str, *, is_matched: bool = False) -> None:
    """Move calls to the table of excluded rows.

    Args:
        db: the database.
        side: ``ours`` or ``theirs``.
        kind: their heading in the reconciliation.
        rows: a query for their row numbers.
        is_matched: both files were matched. The other file's records of these calls are excluded as well.
    """
    other = "theirs" if side == "ours" else "ours"
    db.execute(f"CREATE OR REPLACE TEMP TABLE leaving_{side} AS SELECT * FROM ({rows}) AS leaving(row)")
    if is_matched:
        db.execute(f"""CREATE OR REPLACE TEMP TABLE leaving_{other} AS
                SELECT {other} AS row FROM pair WHERE {side} IN (FROM leaving_{side});
            DELETE FROM pair WHERE {side} IN (FROM leaving_{side})""")
    for name in (side, other) if is_matched else (side,):
        db.execute(f"""INSERT INTO {name}_excluded (row, kind, seconds)
            SELECT row, '{kind}', (talk_ms + 999) // 1000 FROM {name} WHERE row IN (FROM leaving_{name})""")
        for table in (name, *([f"alone_{name}"] if is_matched else [])):
            db.execute(f"DELETE FROM {table} WHERE row IN (FROM leaving_{name})")


class _Group(NamedTuple):
    """The answered calls that have one value in a column."""

    value: str
    calls: int
    matched: int

    @property
    def is_absent(self) -> bool:
        return self.matched <= CHANCE_MATCH_SHARE * self.calls


def _count_groups(db: DuckDBPyConnection, side: str, column: str, *, is_matched: bool) -> list[_Group]:
    matched = f"count(*) FILTER (row NOT IN (SELECT row FROM alone_{side}))" if is_matched else "0"
    query = f"""SELECT texts.{column}, count(*), {matched} FROM {side} JOIN {side}_text texts ON texts.rowid = row
        WHERE texts.{column} IS NOT NULL AND answer_ms IS NOT NULL GROUP BY 1 ORDER BY 2 DESC, 1"""
    return [_Group(*row) for row in db.execute(query).fetchall()]


def _rows_with(side: str, column: str, values: Sequence[str]) -> str:
    return f"SELECT rowid FROM {side}_text WHERE {column} IN ({', '.join(map(quote_sql, values))})"


# -- one file --------------------------------------------------------------------------------------------------------


def select_own_calls(db: DuckDBPyConnection, side: CallTable, direction: str, where: Sequence[str]) -> list[Guess]:
    """Leave out the inbound calls of a file that is read alone; return the guesses about direction and trunk."""
    name = side.file.name
    guesses = list(unknown_direction_guesses(db, side))
    if (column := side.file.columns.get("direction")) and direction != "all":
        query = f"SELECT DISTINCT direction FROM {name} JOIN {name}_text texts ON texts.rowid = row"
        if not direction and db.execute(query).fetchall() == [(INBOUND,)]:
            advice = Text("if the supplier bills them, confirm with ", Setting("direction", "inbound"))
            return [
                Guess(DIRECTION, f"all calls in {side.file.file} are marked as inbound but were rated", advice=advice)
            ]
        _exclude_direction(db, name, OUTBOUND if direction == INBOUND else INBOUND, is_matched=False)
        if not direction and any(map(AMBIGUOUS_DIRECTION.fullmatch, column.values)):
            other = Alternative("they are the supplier's calls", {"direction": INBOUND})
            reading = f"terminating calls in {side.file.file} are excluded as inbound"
            guesses.append(Guess(DIRECTION, reading, (other,), confirm={"direction": OUTBOUND}))
    if not (column or direction or guesses):
        guesses += islice(inbound_guesses(db, side, where), 1)
    return guesses + list(_trunk_guesses(db, side, where))


def unknown_direction_guesses(db: DuckDBPyConnection, side: CallTable, *, is_matched: bool = False) -> Iterator[Guess]:
    """Yield a question for each column whose values may mark inbound calls. is_matched: both files were matched."""
    file = side.file
    filtered = {normalize_column_name(parse_condition(text).column) for text in file.choices.where}
    for place, column in enumerate(side.kinds if file.choices.direction != "all" else ()):
        groups = _count_groups(db, file.name, f"kind_{place}", is_matched=is_matched)
        if len(groups) > VALUES_MAX or normalize_column_name(column.name) in filtered:
            continue
        values = find_open_values(file, column, [group.value for group in groups])
        # The supplier's file shows that the calls which it has are outbound.
        groups = [group for group in groups if group.value in values and group.is_absent]
        if not groups:
            continue
        outbound = {group.value: f"{column.name}!={group.value}" for group in groups}
        alternatives = []
        for value in islice(outbound, LABELS_MAX):
            # Of more than two values, several may be inbound, so the others stay open.
            others = [text for other, text in outbound.items() if other != value and len(outbound) == 2]
            options = {"inbound": (f"{column.name}={value}", *others)}
            alternatives.append(Alternative(f"{value} means inbound", options))
        reading = f"{column.name} in {file.file} may give the direction, but these calls are read as outbound"
        confirm = {"inbound": tuple(outbound.values())}
        yield Guess(DIRECTION, f"{reading} ({_list_groups(groups, VALUES_MAX)})", tuple(alternatives), confirm=confirm)


def inbound_guesses(db: DuckDBPyConnection, side: CallTable, where: Sequence[str]) -> Iterator[Guess]:
    """Yield doubts about calls that look inbound in a file that has no column for the direction."""
    file = side.file
    confirm = {"direction": OUTBOUND}
    for column, name in _open_groups(side, where).items():
        groups = _count_groups(db, file.name, column, is_matched=False)
        inbound = [group for group in groups if INBOUND_CONTEXT.fullmatch(group.value)]
        if 0 < len(inbound) < len(groups):
            other = Alternative("they are inbound", {"where": tuple(f"{name}!={group.value}" for group in inbound)})
            reading = f"calls in {file.file} with the following {name} values are rated ({_list_groups(inbound)})"
            yield Guess(DIRECTION, reading, (other,), confirm=confirm)
        elif "caller" not in file.columns and 1 < len(groups) <= DIRECTIONS_MAX and not _is_named(side, name, "trunk"):
            # A file with one number in each row has the other party there, whichever way the call went.
            only = (Alternative(f"only {g.value} is outbound", {"where": (f"{name}={g.value}",)}) for g in groups)
            reading = f"all calls in {file.file} are rated, regardless of {name} ({_list_groups(groups)})"
            yield Guess(DIRECTION, reading, tuple(only), confirm=confirm)
    called = file.columns["called"].name
    if not any(parse_condition(text).column == called for text in where) and (endings := _own_endings(db, file.name)):
        other = Alternative("they are inbound", {"where": tuple(f"{called}!=*{ending}" for ending in endings)})
        reading = (
            f"calls in {file.file} to numbers that may be your own (frequent callers such as ...{endings[0]}) "
            "are rated as outbound"
        )
        yield Guess(DIRECTION, reading, (other,), confirm=confirm)


def _own_endings(db: DuckDBPyConnection, side: str) -> list[str]:
    """Return the last digits of numbers that make many of the calls, and that are called by strangers."""
    rows = db.execute(f"""
        WITH own AS (SELECT caller FROM {side} WHERE length(caller) = {CALLER_DIGITS} GROUP BY caller
            HAVING count(*) >= greatest({ABSENT_CALLS_MIN}, (SELECT count(*) FROM {side}) * {OWN_NUMBER_SHARE}))
        SELECT own.caller FROM {side} call JOIN own ON own.caller = right(number::VARCHAR, {CALLER_DIGITS})
        WHERE answer_ms IS NOT NULL AND left(call.caller, 4) NOT IN (SELECT left(caller, 4) FROM own)
        GROUP BY 1 ORDER BY count(*) DESC, 1 LIMIT {EXCLUDED_VALUES_MAX}""").fetchall()
    return [ending for (ending,) in rows]


def _exclude_direction(db: DuckDBPyConnection, side: str, direction: str, *, is_matched: bool) -> None:
    kind = OTHER_TRUNK if side == "ours" and direction == OUTBOUND else INBOUND
    exclude_calls(db, side, kind, _rows_with(side, "direction", [direction]), is_matched=is_matched)


def _open_groups(side: CallTable, where: Sequence[str]) -> dict[str, str]:
    """Return the file's names for the columns ``group_0`` and so on, except those that the user has selected by."""
    given = {normalize_column_name(parse_condition(text).column) for text in (*where, *side.file.choices.inbound)}
    names = {f"group_{place}": column.name for place, column in enumerate(side.groups)}
    return {group: name for group, name in names.items() if normalize_column_name(name) not in given}


def _is_named(side: CallTable, name: str, *fields: str) -> bool:
    return any(column.name == name for field in fields for column in side.file.roles.named_columns(field))


def _trunk_guesses(db: DuckDBPyConnection, side: CallTable, where: Sequence[str]) -> Iterator[Guess]:
    if any(
        _is_named(side, column.name, "trunk")
        for column in side.groups
        if column.name not in _open_groups(side, where).values()
    ):
        return
    for column, name in _open_groups(side, where).items():
        groups = _count_groups(db, side.file.name, column, is_matched=False) if _is_named(side, name, "trunk") else []
        if len(groups) > 1:
            alternatives = tuple(
                Alternative(
                    f"only {group.value or 'the unnamed trunk'} belongs to the supplier",
                    {"where": (f"{name}={group.value}",)},
                )
                for group in groups[:TRUNKS_MAX]
            )
            reading = f"all calls in {side.file.file} are rated, regardless of {name} ({_list_groups(groups)})"
            yield Guess(TRUNK, reading, alternatives, confirm={"where": (f"{name}=*",)})
            return


def _list_groups(groups: Sequence[_Group], limit: int = TRUNKS_MAX) -> str:
    listed = [f"{group.value or 'none'}: {format_count(group.calls, 'call')}" for group in groups[:limit]]
    return ", ".join([*listed, *(["..."] if len(groups) > limit else [])])


# -- two files -------------------------------------------------------------------------------------------------------


def select_matched_calls(
    db: DuckDBPyConnection, sides: Mapping[str, CallTable], direction: str, where: Sequence[str]
) -> list[Guess]:
    """Leave out the directions and trunks that the other file shows to be somebody else's; return the guesses."""
    for name, side in sides.items():
        if "direction" in side.file.columns and direction != "all":
            groups = {group.value: group for group in _count_groups(db, name, "direction", is_matched=True)}
            present = [value for value, group in groups.items() if not group.is_absent]
            # What is outbound for us may be inbound in their file, so there only the matches can decide.
            kept = direction if name == "ours" and direction else present[0] if len(present) == 1 else ""
            kept = kept or (OUTBOUND if name == "ours" and OUTBOUND in groups else "")
            if kept:
                _exclude_direction(db, name, INBOUND if kept == OUTBOUND else OUTBOUND, is_matched=True)
    guesses = [guess for side in sides.values() for guess in _select_trunks(db, side, where)]
    return [*unknown_direction_guesses(db, sides["ours"], is_matched=True), *guesses]


def _select_trunks(db: DuckDBPyConnection, side: CallTable, where: Sequence[str]) -> Iterator[Guess]:
    file = side.file
    for column, name in _open_groups(side, where).items():
        groups = _count_groups(db, file.name, column, is_matched=True)
        absent = [group for group in groups if group.is_absent]
        present = [group for group in groups if not group.is_absent]
        is_divided = present and 2 * sum(group.matched for group in present) > sum(group.calls for group in present)
        if not is_divided or max((group.calls for group in absent), default=0) < ABSENT_CALLS_MIN:
            if len(present) > 1 and _is_named(side, name, "trunk"):
                reading = f"all calls in {file.file} are included, regardless of {name} ({_list_groups(groups)})"
                yield Guess(TRUNK, reading, evidence="they also appear in the other file")
            continue
        # The supplier may well bill calls that we do not have, so its own are never left out without the user's word.
        if file.name == "ours" and _is_named(side, name, "trunk", "account"):
            rows = _rows_with("ours", column, [group.value for group in absent])
            exclude_calls(db, "ours", OTHER_TRUNK, f"{rows} INTERSECT SELECT row FROM alone_ours", is_matched=True)
            reading = f"calls in {file.file} with the following {name} values are excluded ({_list_groups(absent)})"
            yield Guess(TRUNK, reading, evidence="none of them appear in the other file")
        elif len(absent) <= EXCLUDED_VALUES_MAX:
            other = Alternative("they are excluded", {"where": tuple(f"{name}!={group.value}" for group in absent)})
            reading = f"calls with the following {name} values appear only in {file.file} ({_list_groups(absent)})"
            yield Guess(TRUNK, reading, (other,), confirm={"where": (f"{name}=*",)})
            return
