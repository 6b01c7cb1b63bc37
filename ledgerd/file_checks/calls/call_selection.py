"""Leaves out the calls that the supplier does not bill: inbound calls, and those that went to other suppliers.

Our switch exports all its calls, but a check concerns one supplier. Any other call would raise what we seem to owe, and
could hide an overcharge.

Terms:

- A *side* is a file of calls: ``ours``, or the supplier's, ``theirs``. ``call_table`` describes their SQL tables. After
  matching, ``pair`` has the calls of both files, and ``alone_ours`` and ``alone_theirs`` have the rest.
- An *outbound* call is one that we send, and an *inbound* call one that we receive.
- A *trunk* is a connection to another carrier, so it shows who bills a call.
- A *group* is the answered calls with one value in a column. It is *absent* if the other file has almost none of them.
- A column is *open* while the user has not selected by it, with an option such as ``--where trunk=alpha``.
- A ``Guess`` with evidence tells the user what was decided. One without is a question.
- The *reconciliation* is the part of the report that counts every row of a file under one heading.

Calls are selected in these steps:

1. ``selection_sql`` turns the user's ``--where`` options into conditions, which apply when the files are loaded.
2. With one file, ``select_own_calls`` excludes the calls that are marked as inbound. About trunks, and about calls that
   only look inbound, it can only ask.
3. With two files, ``select_matched_calls`` runs instead, and uses the matches as evidence for direction and trunk.

Example. Our file has 40 calls on the trunk alpha and 8 on bravo. Read alone, all are priced, and the user is asked
which trunk is the supplier's. If the supplier's file has alpha's calls and none of bravo's, bravo's are excluded.

Invariants:

- No row is lost. ``exclude_calls`` moves it to ``ours_excluded`` or ``theirs_excluded``, with its heading.
- After matching, a call leaves both files or neither, so that an exclusion creates no mismatch.
- A trunk or account in the supplier's file is never excluded unasked: its calls may be the overcharge.

Tests:

- tests/ledgerd/file_checks/calls/test_guesses.py has the reconciliation, trunks, and calls to our own numbers.
- tests/ledgerd/file_checks/calls/test_conventions.py mixes in inbound calls and a second trunk, as in the example.
- tests/ledgerd/file_checks/exports/test_directions.py has directions in unknown words.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from ledger.errors import ConfigError
from ledger.texts import Setting, Text
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.column_names import normalize_column_name
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.base.tables.phone_numbers import CALLER_DIGITS
from ledgerd.base.tables.sql import render_sql
from ledgerd.file_checks.calls.call_labels import AMBIGUOUS_DIRECTION, INBOUND_CONTEXT, OUTBOUND
from ledgerd.file_checks.calls.column_roles import LABELS_MAX
from ledgerd.file_checks.calls.direction_columns import VALUES_MAX, find_open_values, is_class
from ledgerd.file_checks.verdict.choices import Condition, parse_condition
from ledgerd.file_checks.verdict.reconciliation import INBOUND, OTHER_TRUNK

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.file_checks.calls.call_file import CallFile
    from ledgerd.file_checks.calls.call_table import CallTable

TRUNK: Final = "trunk"
DIRECTION: Final = "direction"
DIRECTIONS_MAX: Final = 3
"""A column with no more values than this may mean inbound, outbound and internal."""
TRUNKS_MAX: Final = 4
"""Number of trunks that are named, and priced, as alternatives."""
ABSENT_CALLS_MIN: Final = 3
"""So many calls of a trunk must be missing in the other file to show that it is another supplier's."""
CHANCE_MATCH_SHARE: Final = 0.02
"""This share of another supplier's calls may be matched by chance."""
EXCLUDED_VALUES_MAX: Final = 20
"""An error lists, and a question offers to exclude, at most this many values."""
OWN_NUMBER_SHARE: Final = 0.03
"""A number that makes this share of the calls is taken for one of our own."""


class _Filter(NamedTuple):
    """What the ``--where`` conditions that are combined into one test have in common."""

    column: str
    """The column's normalised name."""
    is_negated: bool


def selection_sql(files: Sequence[CallFile], where: Sequence[str]) -> dict[str, str]:
    """Return the SQL condition for the user's ``--where`` options, by file. Raises ConfigError.

    Several values of one column are alternatives. A condition applies to each file that has its column and its value.
    """
    conditions_by_filter: dict[_Filter, list[Condition]] = {}
    for condition in map(parse_condition, where):
        key = _Filter(normalize_column_name(condition.column), condition.is_negated)
        conditions_by_filter.setdefault(key, []).append(condition)

    selected: dict[str, list[str]] = {}
    for (column_name, is_negated), conditions in conditions_by_filter.items():
        columns = {}
        for file in files:
            for column in file.sample.columns:
                if normalize_column_name(column.name) == column_name:
                    columns[file] = column
        if not columns:
            names = ", ".join(files[0].sheet.names)[:400]
            raise ConfigError(
                "no such column", where=Setting("where"), expected=names, actual=conditions[0].column, reason="conflict"
            )

        # Both files may have a column "trunk", each with its own names. A file without the value is left whole.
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
    """Return SQL that tests a text for any of the values. Case is ignored, and only ``*`` is a wildcard."""
    escapes = str.maketrans({"!": "!!", "%": "!%", "_": "!_", "*": "%"})
    patterns = (condition.value.translate(escapes) for condition in conditions)
    tests = (render_sql(t"coalesce(trim({text:sql}), '') ILIKE {pattern} ESCAPE '!'") for pattern in patterns)
    return f"({' OR '.join(tests)})"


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
        db.execute(
            render_sql(t"""INSERT INTO {name:sql}_excluded (row, kind, seconds)
            SELECT row, {kind}, (talk_ms + 999) // 1000 FROM {name:sql} WHERE row IN (FROM leaving_{name:sql})""")
        )
        db.execute(f"DELETE FROM {name} WHERE row IN (FROM leaving_{name})")
        if is_matched:
            db.execute(f"DELETE FROM alone_{name} WHERE row IN (FROM leaving_{name})")


class _Group(NamedTuple):
    """The answered calls that have one value in a column."""

    value: str
    calls: int
    matched: int
    """How many of the calls the other file has too. It is 0 if the files were not matched."""

    @property
    def is_absent(self) -> bool:
        return self.matched <= CHANCE_MATCH_SHARE * self.calls


def _count_groups(db: DuckDBPyConnection, side: str, column: str, *, is_matched: bool) -> list[_Group]:
    """Return the groups of a column of ``ours_text`` or ``theirs_text``, the largest first."""
    matched = f"count(*) FILTER (row NOT IN (SELECT row FROM alone_{side}))" if is_matched else "0"
    query = f"""SELECT texts.{column}, count(*), {matched} FROM {side} JOIN {side}_text texts ON texts.rowid = row
        WHERE texts.{column} IS NOT NULL AND answer_ms IS NOT NULL GROUP BY 1 ORDER BY 2 DESC, 1"""
    return [_Group(*row) for row in db.execute(query).fetchall()]


def _rows_with(side: str, column: str, values: Sequence[str]) -> str:
    return render_sql(t"SELECT rowid FROM {side:sql}_text WHERE {column:sql} IN ({values})")


# -- one file --------------------------------------------------------------------------------------------------------


def select_own_calls(db: DuckDBPyConnection, side: CallTable, direction: str, where: Sequence[str]) -> list[Guess]:
    """Leave out the inbound calls of a file that is read alone; return the guesses about direction and trunk.

    Args:
        db: the database.
        side: the loaded file.
        direction: the calls that the user wants priced: ``inbound``, ``outbound`` or ``all``. It may be empty.
        where: the user's ``--where`` options.
    """
    name = side.file.name
    guesses = list(unknown_direction_guesses(db, side))
    if (column := side.file.columns.get("direction")) and direction != "all":
        query = f"SELECT DISTINCT direction FROM {name} JOIN {name}_text texts ON texts.rowid = row"
        if not direction and db.execute(query).fetchall() == [(INBOUND,)]:
            # Excluding them would leave nothing to check.
            advice = Text("if the supplier bills them, confirm with ", Setting("direction", "inbound"))
            return [
                Guess(DIRECTION, f"all calls in {side.file.file} are marked as inbound but were rated", advice=advice)
            ]
        _exclude_direction(db, name, OUTBOUND if direction == INBOUND else INBOUND, is_matched=False)
        if not direction and any(map(AMBIGUOUS_DIRECTION.fullmatch, column.values)):
            # "Terminating" means inbound to a mobile network, but outbound to a wholesale carrier.
            other = Alternative("they are the supplier's calls", {"direction": INBOUND})
            reading = f"terminating calls in {side.file.file} are excluded as inbound"
            guesses.append(Guess(DIRECTION, reading, (other,), confirm={"direction": OUTBOUND}))
    if not (column or direction or guesses):
        guesses += islice(inbound_guesses(db, side, where), 1)
    return guesses + list(_trunk_guesses(db, side, where))


def unknown_direction_guesses(db: DuckDBPyConnection, side: CallTable, *, is_matched: bool = False) -> Iterator[Guess]:
    """Yield a question for each column, such as ``CallType``, whose unknown values may mark inbound calls.

    ``is_matched`` says whether both files have been matched.
    """
    file = side.file
    filtered = {normalize_column_name(parse_condition(text).column) for text in file.choices.where}
    if file.choices.direction == "all":
        return
    for place, column in enumerate(side.kinds):
        groups = _count_groups(db, file.name, f"kind_{place}", is_matched=is_matched)
        if len(groups) > VALUES_MAX or normalize_column_name(column.name) in filtered:
            continue
        values = find_open_values(file, column, [group.value for group in groups])
        # The supplier's file shows that the calls which it has are outbound.
        groups = [group for group in groups if group.value in values and group.is_absent]
        if not groups:
            continue
        # In the setting "inbound", COLUMN=VALUE declares a value inbound, and COLUMN!=VALUE declares it outbound.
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
        # An office's exchange labels the calls that it receives with a context such as "from-pstn".
        inbound = [group for group in groups if INBOUND_CONTEXT.fullmatch(group.value)]
        if 0 < len(inbound) < len(groups):
            other = Alternative("they are inbound", {"where": tuple(f"{name}!={group.value}" for group in inbound)})
            reading = f"calls in {file.file} with the following {name} values are rated ({_list_groups(inbound)})"
            yield Guess(DIRECTION, reading, (other,), confirm=confirm)
        elif "caller" not in file.columns and _may_be_directions(groups) and not _is_named(side, name, "trunk"):
            # A file with one number in each row has the other party there, whichever way the call went.
            only = (
                Alternative(f"only {group.value} is outbound", {"where": (f"{name}={group.value}",)})
                for group in groups
            )
            reading = f"all calls in {file.file} are rated, regardless of {name} ({_list_groups(groups)})"
            yield Guess(DIRECTION, reading, tuple(only), confirm=confirm)

    called = file.columns["called"].name
    is_called_filtered = any(parse_condition(text).column == called for text in where)
    if not is_called_filtered and (endings := _own_endings(db, file.name)):
        other = Alternative("they are inbound", {"where": tuple(f"{called}!=*{ending}" for ending in endings)})
        reading = (
            f"calls in {file.file} to numbers that may be your own (frequent callers such as ...{endings[0]}) "
            "are rated as outbound"
        )
        yield Guess(DIRECTION, reading, (other,), confirm=confirm)


def _own_endings(db: DuckDBPyConnection, side: str) -> list[str]:
    """Return the last digits of numbers that make many of the calls, and that are called by strangers.

    If +442079460900 makes six calls and receives one from +493023125101, that one is probably inbound. ``caller`` has
    the last eight digits of a number. A caller that shares the first four with one of ours is taken for a colleague.
    """
    rows = db.execute(f"""
        WITH own AS (SELECT caller FROM {side} WHERE length(caller) = {CALLER_DIGITS} GROUP BY caller
            HAVING count(*) >= greatest({ABSENT_CALLS_MIN}, (SELECT count(*) FROM {side}) * {OWN_NUMBER_SHARE}))
        SELECT own.caller FROM {side} call JOIN own ON own.caller = right(number::VARCHAR, {CALLER_DIGITS})
        WHERE answer_ms IS NOT NULL AND left(call.caller, 4) NOT IN (SELECT left(caller, 4) FROM own)
        GROUP BY 1 ORDER BY count(*) DESC, 1 LIMIT {EXCLUDED_VALUES_MAX}""").fetchall()
    return [ending for (ending,) in rows]


def _exclude_direction(db: DuckDBPyConnection, side: str, direction: str, *, is_matched: bool) -> None:
    """Exclude the calls that a file marks with a direction."""
    # Headings are from our point of view. If our outbound calls are not this supplier's, they are another one's.
    kind = OTHER_TRUNK if side == "ours" and direction == OUTBOUND else INBOUND
    exclude_calls(db, side, kind, _rows_with(side, "direction", [direction]), is_matched=is_matched)


def _open_groups(side: CallTable, where: Sequence[str]) -> dict[str, str]:
    """Return the file's names for the columns ``group_0`` and so on, except those that the user has selected by."""
    given = {normalize_column_name(parse_condition(text).column) for text in (*where, *side.file.choices.inbound)}
    names = {f"group_{place}": column.name for place, column in enumerate(side.groups)}
    return {group: name for group, name in names.items() if normalize_column_name(name) not in given}


def _may_be_directions(groups: Sequence[_Group]) -> bool:
    """Return whether there are a few values, and these do not only classify destinations, as ``mobile`` does."""
    return 1 < len(groups) <= DIRECTIONS_MAX and not all(is_class(group.value) for group in groups)


def _is_named(side: CallTable, name: str, *fields: str) -> bool:
    """Return whether the header ``name`` suggests one of the fields."""
    return any(column.name == name for field in fields for column in side.file.roles.named_columns(field))


def _trunk_guesses(db: DuckDBPyConnection, side: CallTable, where: Sequence[str]) -> Iterator[Guess]:
    """Yield at most one question about which trunk is the supplier's, unless the user has selected by a trunk."""
    open_columns = _open_groups(side, where)
    selected_by = [column.name for column in side.groups if column.name not in open_columns.values()]
    if any(_is_named(side, name, "trunk") for name in selected_by):
        return
    for column, name in open_columns.items():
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
            groups = _count_groups(db, name, "direction", is_matched=True)
            if kept := _billed_direction(name, groups, direction):
                _exclude_direction(db, name, INBOUND if kept == OUTBOUND else OUTBOUND, is_matched=True)
    guesses = [guess for side in sides.values() for guess in _select_trunks(db, side, where)]
    return [*unknown_direction_guesses(db, sides["ours"], is_matched=True), *guesses]


def _billed_direction(side: str, groups: Sequence[_Group], given: str) -> str:
    """Return the direction with which a file marks the supplier's calls; empty if nothing shows it."""
    # What is outbound for us may be inbound in their file, so there only the matches can decide.
    if side == "ours" and given:
        return given
    present = [group.value for group in groups if not group.is_absent]
    if len(present) == 1 and present[0]:
        return present[0]
    has_outbound = any(group.value == OUTBOUND for group in groups)
    return OUTBOUND if side == "ours" and has_outbound else ""


def _select_trunks(db: DuckDBPyConnection, side: CallTable, where: Sequence[str]) -> Iterator[Guess]:
    """Exclude our absent trunks and accounts, and ask about other absent groups. This happens as it is iterated."""
    file = side.file
    for column, name in _open_groups(side, where).items():
        groups = _count_groups(db, file.name, column, is_matched=True)
        absent = [group for group in groups if group.is_absent]
        present = [group for group in groups if not group.is_absent]
        # A column tells suppliers apart if some groups mostly match, and another of some size does not match at all.
        do_present_match = 2 * sum(group.matched for group in present) > sum(group.calls for group in present)
        separates_suppliers = do_present_match and any(group.calls >= ABSENT_CALLS_MIN for group in absent)
        if not separates_suppliers:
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
