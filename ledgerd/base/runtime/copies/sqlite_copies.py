"""Reads an SQLite database of a backup or snapshot without changing any file."""

import shutil
import sqlite3
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from ledger.storage.durable_files import is_present
from ledgerd.base.runtime.copies.scratch_files import scratch_directory


@contextmanager
def read_sqlite(path: Path) -> Iterator[sqlite3.Connection]:
    """Yield a connection that neither changes nor creates a file there. Raises sqlite3.Error, OSError."""
    logs = [log for suffix in ("-wal", "-journal") if is_present(log := Path(f"{path}{suffix}")) and log.stat().st_size]
    if not logs:
        with closing(sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro&immutable=1", uri=True)) as db:
            yield db
        return
    # After a crash, and so in a snapshot, SQLite has to write in order to read.
    with scratch_directory(Path(tempfile.gettempdir())) as directory:
        for file in (path, *logs):
            shutil.copyfile(file, directory / file.name)
        with closing(sqlite3.connect(directory / path.name)) as db:
            yield db
