"""Opens DuckDB, and quotes texts and names for it. Only the audit of a carrier has its own code for both.

Tests: tests/ledgerd/base/tables/test_sql.py.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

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


def quote_sql(text: str | Path) -> str:
    """Return a string literal. NUL characters are dropped, because DuckDB would end the query there."""
    return "'" + str(text).replace("'", "''").replace("\0", "") + "'"


def quote_name(name: str) -> str:
    """Return the name of a table or column as an identifier."""
    return '"' + name.replace('"', '""') + '"'
