"""Recognises a damaged settlement database, and sets it aside, so that it is rebuilt from the chain.

Source: docs/operate/runbook.md, "A file is damaged".
"""

import re
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from ledger.errors import LedgerError, StoreError
from ledger.storage.durable_files import disk_errors, is_present, store_error_of, sync_directory
from ledgerd.base.runtime.logs import get_log

DAMAGED_SUFFIX: Final = ".damaged"
_DAMAGE: Final = re.compile(
    r"(?:cannot (?:open|read|write to) the settlement database: |cannot write the database copy: )?"
    r"(?:(?:IO|FATAL|Data Corruption) Error: .*)?"
    r"(?:Serialization Error|Corrupt database file|Could not read enough bytes|not a valid DuckDB|Corrupt WAL"
    r"|Failure while replaying WAL)",
    re.IGNORECASE,
)
"""DuckDB has no error codes, and reports a damaged file with the same exception as a full disk. Other errors
may quote a user's text, so the beginning of the message counts too."""

_NEWER_FORMAT: Final = re.compile(r"IO Error: Trying to read a database file with (?:storage )?version number")
_WRITER_VERSION: Final = slice(52, 84)
"""Where the file's header has the version of the DuckDB that created it."""


def is_damage(error: BaseException) -> bool:
    """Return whether an error means that no version of DuckDB can read the database."""
    return _DAMAGE.match(error.what if isinstance(error, LedgerError) else str(error)) is not None


def refuse_newer_format(error: BaseException, path: Path) -> None:
    """Raise StoreError if a file needs a later DuckDB. It is intact, and a rebuild could lose its old calls."""
    import duckdb

    if not _NEWER_FORMAT.match(str(error)):
        return
    with disk_errors(path), path.open("rb") as file:
        version = re.match(rb"v(\d+\.\d+\.\d+)", file.read(_WRITER_VERSION.stop)[_WRITER_VERSION])
    writer = f"DuckDB {version[1].decode()}" if version else "a later DuckDB"
    raise StoreError(
        f"the settlement database was written by {writer}, and DuckDB {duckdb.__version__} cannot read it",
        where=str(path),
        hint="Keep the file, upgrade the duckdb package, and restart the service",
    ) from None


def is_locked(error: BaseException) -> bool:
    """Return whether DuckDB cannot open a database because another process has it open."""
    return str(error).startswith("IO Error: Could not set lock on file")


def first_line(error: BaseException) -> str:
    """Return DuckDB's message without the query that it quotes."""
    return str(error).partition("\n")[0]


@contextmanager
def reading_errors() -> Iterator[None]:
    """Raise StoreError in place of DuckDB's errors."""
    import duckdb

    try:
        yield
    except duckdb.Error as error:
        raise StoreError(f"cannot read the settlement database: {first_line(error)}") from None


@contextmanager
def writing_errors() -> Iterator[None]:
    """Raise StoreError in place of the errors of DuckDB, the index of duplicates and the disk."""
    import duckdb

    try:
        yield
    except (duckdb.Error, sqlite3.Error, OSError) as error:
        raise StoreError(f"cannot write to the settlement database: {first_line(error)}") from None


def set_aside(path: Path, error: BaseException) -> None:
    """Rename a closed database. It is kept, because days whose link keys were deleted cannot be rebuilt."""
    kept = path.with_name(path.name + DAMAGED_SUFFIX)
    reason = first_line(error)
    get_log("ledger-settle").warning("settlement database is unreadable, rebuilding it", error=reason, kept=str(kept))
    try:
        for suffix in (".wal", ".deleted"):
            path.with_name(path.name + suffix).unlink(missing_ok=True)
        if is_present(path):
            path.replace(kept)
        sync_directory(path.parent)
    except OSError as failure:
        raise store_error_of(failure, path) from failure
