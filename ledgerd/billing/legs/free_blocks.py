"""Gives back the free blocks of a small DuckDB file.

A checkpoint writes the last rows of each table again, and DuckDB keeps their former blocks for the next one. That is up
to half of a small file, and little of a large one.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from ledger.storage.durable_files import sync_directory

FILE_BYTES_MIN: Final = 1 << 20
FILE_BYTES_MAX: Final = 32 << 20
"""Copying a larger file would delay a stop by more than a few seconds."""
FREE_PERCENT_MIN: Final = 3
_COPY_SUFFIX: Final = ".new"


def release_free_blocks(path: Path) -> None:
    """Replace a database that was just closed with a copy, if that is worthwhile. After any error it stays as it is."""
    import duckdb

    with suppress(duckdb.Error, OSError):
        delete_unfinished_copy(path)
        # With a log, the file was not closed cleanly, or a reader still has it open.
        if not FILE_BYTES_MIN <= path.stat().st_size <= FILE_BYTES_MAX or Path(f"{path}.wal").exists():
            return
        try:
            _replace(path, Path(f"{path}{_COPY_SUFFIX}"))
        finally:
            delete_unfinished_copy(path)


def _replace(path: Path, copy: Path) -> None:
    import duckdb

    old, new = (str(each).replace("'", "''") for each in (path, copy))
    with duckdb.connect(config={"threads": 1, "temp_directory": "", "autoinstall_known_extensions": False}) as db:
        # Its lock keeps writers out until the copy is in place.
        db.execute(f"SET enable_progress_bar = false; ATTACH '{old}' AS old (READ_ONLY)")
        query = "SELECT block_size, total_blocks, free_blocks FROM pragma_database_size() WHERE database_name = 'old'"
        ((block_bytes, blocks, free),) = db.execute(query).fetchall()
        if 100 * free >= FREE_PERCENT_MIN * blocks:
            db.execute(f"ATTACH '{new}' AS new (BLOCK_SIZE {block_bytes})")
            copy.chmod(0o600)
            db.execute("COPY FROM DATABASE old TO new; CHECKPOINT new; DETACH new")
            copy.replace(path)
            sync_directory(path.parent)


def delete_unfinished_copy(path: Path) -> None:
    """Delete what a kill during ``release_free_blocks`` has left. Raises OSError."""
    for suffix in (f"{_COPY_SUFFIX}.wal", _COPY_SUFFIX):
        Path(f"{path}{suffix}").unlink(missing_ok=True)
