"""The SQLite file of a rate schedule. A deck that is not yet applied has a file of the same form.

    step          every upload, and every undoing of one, in order
    current_code  the rows of each prefix in the latest deck of a series, and since which upload they are the same;
                  an empty list if only earlier decks have the prefix
    earlier_code  the rows that the decks from ``first_upload`` to ``last_upload`` had
    line_page     where an upload's file has the rows of some consecutive prefixes
    seal          a keyed hash of each step, with the hash of the rows that it stored

A series is the complete decks of one tariff, or its amendments, and has the number of its first upload. A deck stores
only the prefixes in which it differs from the previous one of its series. What a deck listed never changes, so a reader
needs no transaction.
"""

import errno
import os
import sqlite3
import threading
import weakref
import zlib
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from ledger.errors import StoreDamaged, StoreError, StoreFull, StoreLocked, StoreVersion

FORMAT_VERSION: Final = 1
LOCK_WAIT_S: Final = 120.0
KEPT_CACHE_KIB: Final = 64
"""Small, because a connection is kept for each of hundreds of partners."""
_SCHEMA: Final = f"""BEGIN;
CREATE TABLE step (revision INTEGER PRIMARY KEY, upload TEXT, checksum INTEGER);
CREATE TABLE current_code (series INTEGER, prefix TEXT, first_upload INTEGER, stated TEXT, checksum INTEGER,
    PRIMARY KEY (series, prefix)) WITHOUT ROWID;
CREATE TABLE earlier_code (series INTEGER, prefix TEXT, first_upload INTEGER, stated TEXT, checksum INTEGER,
    last_upload INTEGER);
CREATE INDEX earlier_prefix ON earlier_code (series, prefix, last_upload);
CREATE TABLE line_page (upload INTEGER, first_prefix TEXT, lines BLOB, PRIMARY KEY (upload, first_prefix));
CREATE VIEW code AS SELECT *, {2**62} AS last_upload FROM current_code UNION ALL SELECT * FROM earlier_code;
PRAGMA user_version = {FORMAT_VERSION};
COMMIT"""


def damaged(path: Path) -> StoreDamaged:
    """Return the error for a schedule that cannot be read."""
    what = "the rate schedule is missing, damaged or out of date"
    return StoreDamaged(what, where=str(path), hint="Restore the directory from a backup")


def create_database(path: Path) -> None:
    """Create an empty file that only its owner can read, in place of any other. Raises StoreError."""
    try:
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600))
    except OSError as error:
        kind = StoreFull if error.errno == errno.ENOSPC else StoreError
        raise kind(f"cannot create the rate schedule: {error.strerror}", where=str(path)) from None
    with _translating_errors(path), closing(_connect(path)) as db:
        db.executescript(_SCHEMA)


@contextmanager
def open_database(path: Path) -> Iterator[sqlite3.Connection]:
    """Yield a connection; an unfinished transaction is rolled back. Raises StoreError in place of SQLite's errors."""
    with _translating_errors(path), closing(_connect(path)) as db:
        _check_format(db, path)
        yield db


class KeptConnection:
    """Reads one file repeatedly. Opening it takes ten times as long as finding the rate of a call.

    Any thread can use it. The connection is closed with this object.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._db: sqlite3.Connection | None = None
        self._file_state: tuple[int, ...] = ()
        self._close: Callable[[], object] = lambda: None

    @contextmanager
    def reading(self) -> Iterator[sqlite3.Connection]:
        """Yield the connection; a new one if the file was changed or replaced. Raises as ``open_database`` does."""
        with self._lock, _translating_errors(self._path):
            file_state = _state_of(self._path)
            if self._db is None or file_state != self._file_state:
                self._close()
                db = _connect(self._path)
                self._db = None
                self._close = weakref.finalize(self, db.close)
                _check_format(db, self._path)
                db.execute(f"PRAGMA cache_size = -{KEPT_CACHE_KIB}")
                self._db = db
                self._file_state = file_state
            yield self._db


class MemoryCopy(KeptConnection):
    """Reads a result of ``export_database`` in place of the file, which is on another machine."""

    def __init__(self, path: Path, exported: bytes) -> None:
        super().__init__(path)
        self._copy = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
        weakref.finalize(self, self._copy.close)
        self._copy.deserialize(zlib.decompress(exported))

    @contextmanager
    def reading(self) -> Iterator[sqlite3.Connection]:
        """Yield the connection. Raises StoreError."""
        with self._lock, _translating_errors(self._path):
            yield self._copy


def export_database(path: Path, bytes_max: int) -> bytes:
    """Return a compressed copy of a file; empty if the file is larger than ``bytes_max``. Raises StoreError."""
    with open_database(path) as db:
        db.execute("BEGIN")
        ((size,),) = db.execute("SELECT page_count * page_size FROM pragma_page_count, pragma_page_size").fetchall()
        data = db.serialize() if size <= bytes_max else b""
    return data and zlib.compress(data, 1)


def _state_of(path: Path) -> tuple[int, ...]:
    try:
        status = path.stat()
    except OSError:
        # Opening it gives the error.
        return ()
    return status.st_ino, status.st_size, status.st_ctime_ns


def _check_format(db: sqlite3.Connection, path: Path) -> None:
    (version,) = db.execute("PRAGMA user_version").fetchone()
    if not version:
        raise damaged(path)
    if version != FORMAT_VERSION:
        raise StoreVersion("unsupported rate schedule format", str(path), expected=FORMAT_VERSION, actual=version)


def _connect(path: Path) -> sqlite3.Connection:
    address = f"{path.absolute().as_uri()}?mode=rw"
    return sqlite3.connect(address, uri=True, timeout=LOCK_WAIT_S, isolation_level=None, check_same_thread=False)


@contextmanager
def _translating_errors(path: Path) -> Iterator[None]:
    try:
        yield
    except sqlite3.Error as error:
        # Python itself reports text that is not UTF-8, without a code.
        code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_CORRUPT) & 0xFF
        if code in {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB} or not path.exists():
            raise damaged(path) from None
        kind = {sqlite3.SQLITE_FULL: StoreFull, sqlite3.SQLITE_BUSY: StoreLocked}.get(code, StoreError)
        raise kind(f"cannot use the rate schedule: {error}", where=str(path)) from None
