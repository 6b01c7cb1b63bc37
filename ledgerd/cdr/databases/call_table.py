"""Finds the table of calls in a database, and reads its rows in the order of an index.

Rows are read in the order of their numbers. If the database does not number them, they are read in the order of the
call's time. The column must have an index, so that no query reads the whole table.

Source: docs/connect/databases.md.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from ledger.errors import ConfigError
from ledgerd.base.tables.column_names import normalize_name
from ledgerd.cdr.databases.known_tables import KnownTable, identify_table, known_table_names
from ledgerd.cdr.databases.session import Row, Session
from ledgerd.cdr.platforms.mapping.adapter import read_mapping
from ledgerd.cdr.platforms.mapping.mapping_file import CdrMapping

PAGE_ROWS: Final = 1000
SEARCH_ROWS: Final = 100_000
"""The most rows that one query searches for a time, so that it ends soon even without an index on the time."""
COUNT_MAX: Final = 100_000
TABLES_NAMED_MAX: Final = 20
MOMENTS: Final = ("timestamp with time zone", "timestamp")
"""Column types whose values are moments, independent of a time zone: the first is PostgreSQL's, the second MySQL's."""
LONG_TYPES: Final = ("json", "jsonb", "xml", "bytea", "blob", "longblob", "mediumblob", "longtext", "mediumtext")
"""Column types that are not read, unless a mapping names the column."""
NOT_OF_A_CALL: Final = frozenset({"id", "cdr_id"})
"""Columns that are not read from tables of SIP transactions, because they say nothing about the call."""


class KeyColumn(NamedTuple):
    """The indexed column by which rows are read in order."""

    column: str
    is_numbered: bool
    """The column has a number that the database gives each row. If False, it has the time of the call."""
    index_name: str = ""
    """The index that begins with this column; MySQL needs a hint to use it."""

    def order(self, key: str) -> tuple[int, str]:
        """Return the sort key of a value of this column, which is a number or a time."""
        return (len(key), key) if self.is_numbered else (0, key)


@dataclass(frozen=True, slots=True)
class CallTable:
    """A table of calls in a database."""

    name: str
    """The table's name, after its schema and a dot if the address names one."""
    columns: tuple[str, ...]
    """The columns that are read."""
    key: KeyColumn
    time: str
    """The column with the time of the call, empty if unknown."""
    known: KnownTable | None
    """The platform's definition of this table; None if it is unknown, or described by the user's own mapping."""
    ends: tuple[str, ...] = ()
    """The columns with the end of the call. While the call goes on, all of them are null. Without such columns, each
    row counts as a call that has ended."""

    @property
    def platform(self) -> str:
        """Return the name of the platform that creates this table; empty if unknown."""
        return self.known.platform if self.known is not None else ""


class KeyedRow(NamedTuple):
    """A row, and the value of its key column."""

    key: str
    cells: Row


Columns = Mapping[str, str]
"""The type of each column."""


def find_table(session: Session, mapping: CdrMapping | None = None, *, is_any: bool = False) -> CallTable:
    """Return the table of calls in the database of a session.

    mapping: the user's mapping for the table's columns; without it, only tables that a platform creates are found.
    is_any: also accept an unknown table if the address names it. Raises ConfigError that says what is missing, or
    DatabaseFailed.
    """
    address = session.address
    found = _read_columns(session, (address.table,) if address.table else known_table_names())
    known = {name: identify_table(name.rpartition(".")[2], columns) for name, columns in found.items()}
    if mapping is None and not (is_any and address.table):
        found = {name: columns for name, columns in found.items() if known[name] is not None}
        if "acc" in found and (table := known.get("cdrs")) is not None and table.source == "kamailio-cdrs":
            # Kamailio fills ``cdrs`` from ``acc``, which also has the failed calls.
            del found["cdrs"]
    if not found:
        raise _unknown_table_error(session)
    if len(found) > 1:
        raise ConfigError(
            "the database has several call tables",
            where=str(address),
            expected=" or ".join(f"table={name}" for name in found),
        )
    ((name, columns),) = found.items()
    if mapping is not None and address.timezone:
        raise ConfigError(
            "the time zone is set in both the URL and the mapping",
            where=str(address),
            expected="timezone in the mapping only",
        )
    table = None if mapping is not None else known[name]
    if table is not None:
        _require_time_zone(session, table, columns)
    if table is not None and table.has_whole_calls:
        mapping = read_mapping(table.source, None, table.source)
    read = [name for name, kind in columns.items() if kind not in LONG_TYPES and name.lower() not in NOT_OF_A_CALL]
    times = [table.time] if table is not None else [column for column, kind in columns.items() if _is_time_type(kind)]
    if mapping is not None:
        wanted = {
            normalize_name(column.partition(".")[0]) for source in mapping.all_sources() for column in source.columns
        }
        also = {table.time, *table.also_read} if table is not None else set()
        read = [column for column in columns if normalize_name(column) in wanted or column.lower() in also]
        if table is None:
            times = [column for clock in mapping.clocks.values() for column in clock.source.columns]
    ends = _end_time_columns(mapping) if table is None and mapping is not None else set()
    names = {normalize_name(time) for time in times}
    times = [column for column, kind in columns.items() if normalize_name(column) in names and _is_time_type(kind)]
    key = _choose_key(session, name, times)
    over = tuple(column for column in read if normalize_name(column) in ends)
    return CallTable(name, tuple(read), key, times[0] if times else "", table, over)


def _end_time_columns(mapping: CdrMapping) -> set[str]:
    """Return the columns from which a mapping reads or calculates the end of a call."""
    places = [mapping.clocks["end"].source] if "end" in mapping.clocks else []
    places += [mapping.durations[name].source for name in ("duration", "talk") if name in mapping.durations]
    return {normalize_name(column.partition(".")[0]) for place in places for column in place.columns}


def find_failures_table(session: Session, table: CallTable) -> CallTable | None:
    """Return the platform's separate table of failed calls, None if there is none, or if it cannot be read."""
    known = table.known
    if known is None or not known.failures_table or table.name.endswith(known.failures_table):
        return None
    schema, dot, _ = table.name.rpartition(".")
    found = _read_columns(session, (f"{schema}{dot}{known.failures_table}",))
    for name, columns in found.items():
        read = tuple(column for column in columns if column.lower() not in NOT_OF_A_CALL)
        return replace(table, name=name, columns=read)
    return None


def final_failures(session: Session, table: CallTable, failures: CallTable, rows: Sequence[KeyedRow]) -> list[KeyedRow]:
    """Return those of ``rows`` that count as failed calls: the last attempt of each call that no gateway answered.

    A proxy writes a row to ``failures`` for each gateway that did not answer. If another gateway answered, the call is
    in ``table``, and its failed attempts do not count.
    """
    place = next(place for place, name in enumerate(failures.columns) if name.lower() == "callid")
    call_ids = sorted({row.cells[place] or "" for row in rows})
    marks = ", ".join(["%s"] * len(call_ids))
    key = session.quote(failures.key.column)
    went_on = session.query(
        f"SELECT DISTINCT callid FROM {_quote_table(session, table.name)}"  # noqa: S608 - quoted names
        f" WHERE callid IN ({marks}) AND method = 'INVITE'",
        call_ids,
    )
    last = session.query(
        f"SELECT callid, MAX({key}) FROM {_quote_table(session, failures.name)}"  # noqa: S608 - quoted names
        f" WHERE callid IN ({marks}) GROUP BY callid",
        call_ids,
    )
    counting = {(call_id, number) for call_id, number in last if (call_id,) not in went_on}
    return [row for row in rows if (row.cells[place], row.key) in counting]


def _read_columns(session: Session, names: Sequence[str]) -> dict[str, Columns]:
    """Return the columns of each table that exists and may be read, with their types."""
    schema, dot, _ = names[0].rpartition(".")
    tables = [name.rpartition(".")[2] for name in names]
    here = "DATABASE()" if session.is_mysql else "ANY (current_schemas(false))"
    marks = ", ".join(["%s"] * len(tables))
    rows = session.query(
        "SELECT table_name, column_name, data_type FROM information_schema.columns"  # noqa: S608 - placeholders
        f" WHERE table_name IN ({marks}) AND table_schema = {'%s' if dot else here}"
        " ORDER BY table_name, ordinal_position",
        [*tables, schema] if dot else tables,
    )
    found: dict[str, dict[str, str]] = {}
    for table, column, kind in rows:
        found.setdefault(f"{schema}{dot}{table}", {})[column or ""] = (kind or "").lower()
    return dict(found)


def _unknown_table_error(session: Session) -> ConfigError:
    """Return the error for a database without a known table of calls; it lists the tables that there are."""
    here = "DATABASE()" if session.is_mysql else "ANY (current_schemas(false))"
    rows = session.query(
        f"SELECT table_name FROM information_schema.tables WHERE table_schema = {here}"  # noqa: S608 - fixed text
        f" ORDER BY table_name LIMIT {TABLES_NAMED_MAX}"
    )
    names = ", ".join(name or "" for (name,) in rows) or "no tables readable by this user"
    expected = f"a table={session.address.table}" if session.address.table else ", ".join(known_table_names())
    hint = "Grant SELECT on it, or name a table of your own with table= and its mapping: docs/connect/databases.md"
    return ConfigError(
        "no known call table found", where=str(session.address), expected=expected, actual=names, hint=hint
    )


def _require_time_zone(session: Session, table: KnownTable, columns: Columns) -> None:
    """Raise ConfigError if the table has local times, and the address does not name their time zone."""
    kind = next(kind for name, kind in columns.items() if name.lower() == table.time)
    is_moment = kind == MOMENTS[session.is_mysql]
    if table.is_local and not is_moment and not session.address.timezone:
        ((zone,),) = session.query(
            "SELECT @@system_time_zone"
            if session.is_mysql
            else "SELECT reset_val FROM pg_settings WHERE name = 'TimeZone'"
        )
        raise ConfigError(
            f"the time zone of the {table.platform} timestamps is required",
            where=str(session.address),
            expected="e.g. timezone=Europe/Vienna or timezone=UTC in the URL",
            hint=f"The database server's time zone is {zone}",
        )


def _choose_key(session: Session, name: str, times: Sequence[str]) -> KeyColumn:
    """Return the column by whose index rows are read. Raises ConfigError if there is none."""
    keys = _indexed_columns(session, name)
    found = [key for key in keys if key.is_numbered] or [key for key in keys if key.column in times]
    if found:
        return found[0]
    column = next(iter(times), "TIME")
    raise ConfigError(
        "the table has neither a sequential ID column nor an index on its time column",
        where=f"{session.address}: {name}",
        hint=f"Create an index: CREATE INDEX ledger_agent ON {name} ({column})",
    )


def _is_time_type(kind: str) -> bool:
    return kind.startswith(("timestamp", "datetime"))


def _indexed_columns(session: Session, name: str) -> list[KeyColumn]:
    """Return the first column of each index of a table."""
    schema, _, table = name.rpartition(".")
    if session.is_mysql:
        rows = session.query(
            "SELECT s.column_name, s.index_name, c.extra LIKE '%%auto_increment%%' FROM information_schema.statistics s"
            " JOIN information_schema.columns c USING (table_schema, table_name, column_name)"
            " WHERE s.table_schema = COALESCE(%s, DATABASE()) AND s.table_name = %s AND s.seq_in_index = 1",
            (schema or None, table),
        )
        return [KeyColumn(column or "", flag == "1", index or "") for column, index, flag in rows]
    rows = session.query(
        "SELECT a.attname, (a.attidentity <> '' OR pg_get_expr(d.adbin, d.adrelid) LIKE 'nextval%%')::text"
        " FROM pg_index i JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[0]"
        " LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum"
        " WHERE i.indrelid = to_regclass(%s) AND i.indisvalid AND i.indpred IS NULL",
        (_quote_table(session, name),),
    )
    return [KeyColumn(column or "", flag == "true") for column, flag in rows]


def _quote_table(session: Session, name: str) -> str:
    return ".".join(map(session.quote, name.split(".", 1)))


def _to_keyed_row(row: Row) -> KeyedRow:
    """Return a query's row with the key, its first cell, separated from the others.

    If the key is a time, its UTC offset is removed, because MySQL compares times without one.
    """
    return KeyedRow((row[0] or "").removesuffix("+00:00"), row[1:])


class TableReader:
    """Reads the rows of one table, a page at a time."""

    def __init__(self, session: Session, table: CallTable) -> None:
        self._session = session
        self._table = table
        self._source = f"{_quote_table(session, table.name)} t"
        if table.key.index_name:
            self._source += f" FORCE INDEX ({session.quote(table.key.index_name)})"
        # Without the table's name, ORDER BY would refer to the text expression of the column, which has no index.
        self._key = f"t.{session.quote(table.key.column)}"
        self._time = f"t.{session.quote(table.time)}"
        cells = ", ".join(session.text_expression(column) for column in (table.key.column, *table.columns))
        self._select = f"SELECT {cells} FROM {self._source} WHERE {self._key}"  # noqa: S608 - quoted names

    def read_page(self, first: str, limit: int = PAGE_ROWS) -> list[KeyedRow]:
        """Return up to ``limit`` rows, sorted by key, from the key ``first`` on; more if all have the same key."""
        while True:
            where = ">= %s" if first else "IS NOT NULL"
            values = [first] if first else []
            rows = self._session.query(f"{self._select} {where} ORDER BY {self._key} LIMIT {limit}", values)
            # The whole page has the same key, so reading cannot continue within it: all rows with this key are needed.
            if len(rows) < limit or rows[-1][0] != rows[0][0]:
                return [_to_keyed_row(row) for row in rows]
            limit *= 4

    def pages_of_days(self, first_day: str, end_day: str) -> Iterator[list[KeyedRow]]:
        """Yield the rows whose time is from one day up to, but without, another, page by page."""
        if self._table.key.is_numbered:
            return self._numbered_pages_of_days(first_day, end_day)
        return self._timed_pages_of_days(first_day, end_day)

    def _numbered_pages_of_days(self, first_day: str, end_day: str) -> Iterator[list[KeyedRow]]:
        sql = (
            f"{self._select} >= %s AND {self._key} < %s AND {self._time} >= %s AND {self._time} < %s"
            f" ORDER BY {self._key} LIMIT {PAGE_ROWS}"
        )
        for start, end in self._number_ranges():
            first = start
            while page := list(map(_to_keyed_row, self._session.query(sql, [first, end, first_day, end_day]))):
                yield page
                first = int(page[-1].key) + 1

    def _timed_pages_of_days(self, first_day: str, end_day: str) -> Iterator[list[KeyedRow]]:
        first = first_day
        before: set[Row] = set()
        while True:
            page = self.read_page(first)
            rows = [row for row in page if row.key < end_day and (row.key != first or row.cells not in before)]
            if not rows:
                return
            yield rows
            first = page[-1].key
            before = {row.cells for row in page if row.key == first}

    def pages_between(self, first: str, end: str) -> Iterator[list[KeyedRow]]:
        """Yield the rows from the key ``first`` up to, but without, ``end``. Successive pages overlap."""
        order = self._table.key.order
        while True:
            page = self.read_page(first)
            yield [row for row in page if order(row.key) < order(end)]
            if not page or page[-1].key == first or order(page[-1].key) >= order(end):
                return
            first = page[-1].key

    def next_key(self, first: str) -> str | None:
        """Return the lowest key that is not below ``first``, None if there is none."""
        key = self._session.text_expression(self._table.key.column)
        sql = f"SELECT {key} FROM {self._source} WHERE {self._key} >= %s ORDER BY {self._key} LIMIT 1"  # noqa: S608
        return next((_to_keyed_row(row).key for row in self._session.query(sql, [first])), None)

    def count_between(self, first: str, end: str) -> int:
        """Return how many rows have a key from ``first`` up to, but without, ``end``."""
        sql = f"SELECT COUNT(*) FROM {self._source} WHERE {self._key} >= %s AND {self._key} < %s"  # noqa: S608
        ((count,),) = self._session.query(sql, [first, end])
        return int(count or 0)

    def last_rows(self, limit: int) -> list[KeyedRow]:
        """Return the newest rows, in the order of their keys."""
        rows = self._session.query(f"{self._select} IS NOT NULL ORDER BY {self._key} DESC LIMIT {limit}")
        return [_to_keyed_row(row) for row in reversed(rows)]

    def rows_with_keys(self, keys: Sequence[str]) -> list[KeyedRow]:
        """Return the rows with these keys."""
        marks = ", ".join(["%s"] * len(keys))
        rows = self._session.query(f"{self._select} IN ({marks})", keys) if keys else []
        return [_to_keyed_row(row) for row in rows]

    def count_after(self, key: str) -> int:
        """Return how many rows have a greater key; COUNT_MAX if there are more than that."""
        where = f"{self._key} > %s" if key else f"{self._key} IS NOT NULL"
        sql = f"SELECT COUNT(*) FROM (SELECT 1 FROM {self._source} WHERE {where} LIMIT {COUNT_MAX}) AS rest"  # noqa: S608
        ((count,),) = self._session.query(sql, [key] if key else [])
        return int(count or 0)

    def first_key_since(self, day: str) -> str:
        """Return the lowest key of the rows from a day on, ``2026-12-01``; empty if the table has no times.

        Numbers need not be in the order of times, for example after old calls were copied in from another server, so
        every row before that key has to be looked at.
        """
        if not self._table.key.is_numbered:
            return day
        if not self._table.time:
            return ""
        sql = (
            f"SELECT MIN({self._key}) FROM {self._source}"  # noqa: S608 - quoted names
            f" WHERE {self._key} >= %s AND {self._key} < %s AND {self._time} >= %s"
        )
        after_last = 0
        for first, after_last in self._number_ranges():
            ((key,),) = self._session.query(sql, [first, after_last, day])
            if key is not None:
                return key
        return str(after_last)

    def _number_ranges(self) -> Iterator[tuple[int, int]]:
        """Divide the numbers of all present rows into ranges that one query can search; each is without its end."""
        ((least, most),) = self._session.query(f"SELECT MIN({self._key}), MAX({self._key}) FROM {self._source}")  # noqa: S608
        while least is not None and most is not None and int(least) <= int(most):
            end = min(int(least) + SEARCH_ROWS, int(most) + 1)
            yield int(least), end
            least = self.next_key(str(end)) if end <= int(most) else None
