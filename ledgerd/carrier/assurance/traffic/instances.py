"""Opens the instances of DuckDB in which legs are paired and sums are kept."""

import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Lock
from typing import TYPE_CHECKING, Final

from ledger.errors import StoreError
from ledgerd.base.tables.sql import RETURN_FREED_MEMORY, open_duckdb
from ledgerd.carrier.billing.legs.damaged_database import first_line

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

MEMORY_MIB: Final = 384


def connect(spill_directory: str, *, threads: int) -> DuckDBPyConnection:
    """Return a new instance in memory."""
    import duckdb

    db = open_duckdb(
        memory_mib=MEMORY_MIB, threads=threads, spill_directory=spill_directory, settings=RETURN_FREED_MEMORY
    )
    # Since 2.0, DuckDB starts further threads to read remote files.
    with suppress(duckdb.CatalogException):
        db.execute("SET async_threads = 0")
    return db


class Workspace:
    """The instance in which legs are paired. It stays open, because opening it takes longer than a small query."""

    def __init__(self, prefix: Path) -> None:
        """prefix: begins the name of its temporary directory."""
        self._prefix = prefix
        self._lock = Lock()
        self._db: DuckDBPyConnection | None = None

    @contextmanager
    def cursor(self) -> Iterator[DuckDBPyConnection]:
        """Yield a new connection. Raises StoreError."""
        import duckdb

        try:
            with self._lock:
                # A second thread would need 40 % more CPU time for the same legs.
                db = self._db = self._db or connect(f"{self._prefix}{secrets.token_hex(8)}", threads=1)
            with db.cursor() as cursor:
                yield cursor
        except duckdb.Error as error:
            # The instance may be unusable. It closes when its last connection does.
            self._db = None
            raise StoreError(f"cannot read the calls: {first_line(error)}") from None

    def close(self) -> None:
        """Release the memory until the next use. No query may be running."""
        if self._db is not None:
            self._db.close()
        self._db = None
