"""Stores the routes of records. Most have the same few, so a record refers to a row of the table ``route_list``.

Only the post-dial delay differs from call to call. It is in the record itself, and the shared row has -1 in its place.
"""

import re
import sqlite3
from collections.abc import Iterable
from typing import Final

ROUTES_SQL: Final = """coalesce((
    SELECT iif(r.post_dial_ms IS NULL, routes, replace(routes, ',-1,', ',' || r.post_dial_ms || ','))
    FROM route_list WHERE number = r.route_list), '')"""
"""The routes of the record ``r``, exactly as they were given."""
_PLACEHOLDER: Final = ",-1,"
_DELAY: Final = re.compile(r",(0|[1-9][0-9]{0,8}),(?:true|false)(?:,(?:[0-9]+|null))*\]\]\Z")
"""The end of an encoded ``CallRoute`` that has a delay."""

StoredRoutes = tuple[int | None, int | None]
"""A record's columns ``route_list`` and ``post_dial_ms``."""


def create_table(db: sqlite3.Connection) -> None:
    """Add the table and the records' columns, unless they exist."""
    db.execute("CREATE TABLE IF NOT EXISTS route_list (number INTEGER PRIMARY KEY, routes TEXT NOT NULL)")
    db.execute("CREATE UNIQUE INDEX IF NOT EXISTS route_list_routes ON route_list (routes)")
    for column in ("route_list", "post_dial_ms"):
        if db.execute("SELECT 1 FROM pragma_table_info('record') WHERE name = ?", (column,)).fetchone() is None:
            db.execute(f"ALTER TABLE record ADD COLUMN {column} INTEGER")


def store_route_lists(db: sqlite3.Connection, texts: Iterable[str]) -> dict[str, StoredRoutes]:
    """Add new routes to the table, and return what a record stores for each text."""
    parts = {text: _split_delay(text) for text in set(texts)}
    numbers = {shared: _number_of(db, shared) for shared in {shared for shared, _ in parts.values()} if shared}
    return {text: (numbers.get(shared), delay_ms) for text, (shared, delay_ms) in parts.items()}


def _split_delay(text: str) -> tuple[str, int | None]:
    if _PLACEHOLDER in text or (match := _DELAY.search(text)) is None:
        return text, None
    delay = f",{match[1]},"
    pieces = text.split(delay)
    # A trunk's name must stay as it is, because erasures search for it. An odd number of quotes ends inside a name.
    if '\\"' in text or any(piece.count('"') % 2 for piece in pieces):
        return text, None
    return _PLACEHOLDER.join(pieces), int(match[1])


def _number_of(db: sqlite3.Connection, routes: str) -> int | None:
    row = db.execute("SELECT number FROM route_list WHERE routes = ?", (routes,)).fetchone()
    return int(row[0]) if row else db.execute("INSERT INTO route_list (routes) VALUES (?)", (routes,)).lastrowid
