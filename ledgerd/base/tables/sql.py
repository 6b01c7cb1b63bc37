"""Opens DuckDB, and makes SQL from t-strings. Only the audit of a carrier has its own code for both.

What a t-string interpolates is a value, unless its format says otherwise:

    {partner}          a value: text, path, whole number, truth value or None
    {path:literal}     a value that ``bind_sql`` writes as a literal too
    {column:name}      the name of a table or column
    {condition:sql}    SQL that the code has made; never text from outside

Another t-string, or the result of ``bind_sql``, nests with its values. The items of a list or any other iterable are
separated by commas, and the format applies to each.

Tests: tests/ledgerd/base/tables/test_sql.py.
"""

from collections.abc import Iterable, Mapping
from pathlib import Path
from string.templatelib import Template
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ledger.errors import StoreError

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

RETURN_FREED_MEMORY: Final[Mapping[str, str | bool]] = {
    "allocator_flush_threshold": "4MiB",
    "allocator_bulk_deallocation_flush_threshold": "4MiB",
    "enable_external_file_cache": False,
}
"""For an instance that stays open. By default, each thread keeps up to 128 MiB that it has freed, and caches files."""


def open_duckdb(
    file: Path | None = None,
    *,
    memory_mib: int | None = None,
    threads: int | None = None,
    spill_directory: Path | str | None = None,
    settings: Mapping[str, str | bool] | None = None,
) -> DuckDBPyConnection:
    """Return a new instance, which computes in UTC, prints no progress bar and downloads no extension.

    Args:
        file: the database. By default, it is in memory.
        memory_mib: the memory limit. DuckDB's default is 80 % of the machine's memory.
        threads: the number of threads. DuckDB's default is one for each core.
        spill_directory: takes what exceeds the memory limit. With an empty string, such a query fails instead.
        settings: further options of DuckDB.

    Raises:
        StoreError: if the database cannot be opened. Queries raise ``duckdb.Error``.
    """
    # Most commands never need DuckDB, and importing it is slow.
    import duckdb

    config: dict[str, Any] = {"autoinstall_known_extensions": False, **(settings or {})}
    if memory_mib is not None:
        config["memory_limit"] = f"{memory_mib}MiB"
    if threads is not None:
        config["threads"] = threads
    if spill_directory is not None:
        config["temp_directory"] = str(spill_directory)
    try:
        db = duckdb.connect(file or ":memory:", config=config)
    except duckdb.Error as error:
        cause = str(error).partition("\n")[0]
        raise StoreError(f"cannot open the database: {cause}", where=str(file or "")) from None
    # Without GLOBAL, each cursor would use the machine's time zone.
    return db.execute("SET GLOBAL TimeZone = 'UTC'; SET enable_progress_bar = false")


class BoundSql(NamedTuple):
    """A statement or a part of one, with a parameter for each ``?``."""

    sql: str
    parameters: tuple[Any, ...]


def bind_sql(template: Template) -> BoundSql:
    """Return SQL whose values are parameters, as in ``db.execute(*bind_sql(t"FROM call WHERE id = {call_id}"))``."""
    parameters: list[object] = []
    sql = _render(template, parameters)
    return BoundSql(sql, tuple(parameters))


def render_sql(template: Template) -> str:
    """Return SQL whose values are literals.

    Views, COPY and ATTACH take no parameters. Elsewhere, literals let DuckDB plan a query once and skip row groups,
    and let a part be used in several statements.
    """
    return _render(template, None)


def _render(template: Template, parameters: list[object] | None) -> str:
    """Return the SQL of a template, and append its values to ``parameters``. With None, they become literals."""
    parts = []
    is_in_quotes = False
    for part in template:
        if isinstance(part, str):
            is_in_quotes ^= part.count("'") % 2 == 1
            parts.append(part)
        elif part.conversion or part.format_spec not in {"", "literal", "name", "sql"}:
            raise ValueError(f"unknown format of {part.expression} in SQL")
        elif is_in_quotes and part.format_spec != "sql":
            # The value's own quotes would end the literal, and its text would be run.
            raise ValueError(f"{part.expression} is between quotes in SQL")
        else:
            parts.append(_render_item(part.value, part.format_spec, parameters))
    return "".join(parts)


def _render_item(item: object, form: str, parameters: list[object] | None) -> str:
    if form == "literal":
        parameters = None
    match item:
        case Template():
            return _render(item, parameters)
        case BoundSql() if parameters is not None:
            parameters += item.parameters
            return item.sql
        case str() if form == "sql":
            return item
        case str() if form == "name":
            return quote_name(item)
        case Iterable() if not isinstance(item, str | bytes | BoundSql):
            return ", ".join(_render_item(member, form, parameters) for member in item)
        case _ if form in {"sql", "name"}:
            raise TypeError(f"{type(item).__name__} is neither SQL nor a name")
        case _ if parameters is not None:
            parameters.append(str(item) if isinstance(item, Path) else item)
            return "?"
        case _:
            return _literal(item)


def _literal(value: object) -> str:
    match value:
        case None:
            return "NULL"
        case bool():
            return str(value).upper()
        case int():
            # After a minus, a bare negative number would begin a comment.
            return f"{value:d}" if value >= 0 else f"({value:d})"
        case str() | Path():
            return quote_sql(value)
        case _:
            raise TypeError(f"{type(value).__name__} has no literal in SQL")


def quote_sql(text: str | Path) -> str:
    """Return a string literal. NUL characters are dropped, because DuckDB would end the query there."""
    return "'" + str(text).replace("'", "''").replace("\0", "") + "'"


def quote_name(name: str) -> str:
    """Return the name of a table or column as an identifier."""
    return '"' + name.replace('"', '""') + '"'
