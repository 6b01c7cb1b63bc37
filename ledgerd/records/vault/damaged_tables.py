"""Removes database tables that can be rebuilt, even if their pages are damaged.

A damaged table cannot be dropped in the commit that creates its replacement, because the whole commit would fail.
"""

import sqlite3
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from typing import Final

from ledgerd.base.tables.sql import render_sql

_RENAMED_PREFIX: Final = "lost_"


def rename_tables(db: sqlite3.Connection, names: Iterable[str]) -> None:
    """Rename damaged tables, in an open transaction, so that new ones can have their names.

    ``drop_renamed_tables`` deletes the old ones later.
    """
    there = _tables(db)
    for name in names:
        if name in there:
            number = sum(other.startswith(_RENAMED_PREFIX) for other in _tables(db))
            db.execute(f"ALTER TABLE {name} RENAME TO {_RENAMED_PREFIX}{number}_{name}")


def drop_renamed_tables(db: sqlite3.Connection, transaction: Callable[[], AbstractContextManager[object]]) -> None:
    """Delete the tables that ``rename_tables`` has renamed, including those left by a crash."""
    for name in _tables(db):
        if name.startswith(_RENAMED_PREFIX):
            try:
                with transaction():
                    db.execute(render_sql(t"DROP TABLE {name:name}"))
            except sqlite3.DatabaseError as error:
                if not is_damage(error):
                    raise
                _remove_from_schema(db, transaction, name)


def is_damage(error: sqlite3.DatabaseError) -> bool:
    """Return whether an SQLite error means that the database file is damaged."""
    return getattr(error, "sqlite_errorname", "").startswith("SQLITE_CORRUPT")


def _remove_from_schema(
    db: sqlite3.Connection, transaction: Callable[[], AbstractContextManager[object]], name: str
) -> None:
    """Remove a damaged table from the schema without freeing its pages, because they are unknown."""
    with transaction():
        db.execute("PRAGMA writable_schema = ON")
        db.execute("DELETE FROM sqlite_master WHERE tbl_name = ?", (name,))
    db.execute("PRAGMA writable_schema = RESET")


def _tables(db: sqlite3.Connection) -> list[str]:
    return [name for (name,) in db.execute("SELECT name FROM sqlite_master WHERE type = 'table'")]
