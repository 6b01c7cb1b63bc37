"""Reads the encrypted fields (*bodies*) that format 9 stored once for both records of a transit call.

In the second record, an empty body stands for that of the record before it. Triggers give it a copy when that record is
erased, encrypted again or deleted, so all other code can treat the two as independent. The encryption authenticates
the first record's key, which the second then keeps in ``sealed_for``.

Source: docs/operate/privacy.md, "The vault".
"""

import sqlite3
from typing import Final

_BODIES: Final = ("caller_body", "callee_body", "rest_body")
_COPY_TO_NEXT: Final = f"""UPDATE record SET sealed_for = old.record_key,
    {", ".join(f"{body} = iif({body} = x'', old.{body}, {body})" for body in _BODIES)}
    WHERE number = old.number + 1 AND x'' IN ({", ".join(_BODIES)})"""  # noqa: S608 - names only

JOIN_PREVIOUS_SQL: Final = "LEFT JOIN record AS previous ON previous.number = r.number - 1"
"""Required with ``is_joined``. For many records, it is faster than a subquery for each column."""


def sealed_for_sql(*, is_joined: bool = False) -> str:
    """Return the SQL for the record key with which the bodies of the record ``r`` were encrypted."""
    shared = _previous_sql("record_key", is_joined=is_joined)
    own = "coalesce(r.sealed_for, r.record_key)"
    return f"iif(x'' IN (r.caller_body, r.callee_body, r.rest_body), {shared}, {own})"


def body_sql(column: str, *, is_joined: bool = False) -> str:
    """Return the SQL for a body of the record ``r``. It is empty, and so unreadable, if a shared body is missing."""
    return f"iif(r.{column} = x'', {_previous_sql(column, is_joined=is_joined)}, r.{column})"


def _previous_sql(column: str, *, is_joined: bool) -> str:
    value = f"previous.{column}" if is_joined else f"(SELECT {column} FROM record WHERE number = r.number - 1)"  # noqa: S608 - names only
    return f"coalesce({value}, x'')"


def create_triggers(db: sqlite3.Connection) -> None:
    """Add the triggers and their column, unless they exist, in an open transaction."""
    if db.execute("SELECT 1 FROM pragma_table_info('record') WHERE name = 'sealed_for'").fetchone() is None:
        db.execute("ALTER TABLE record ADD COLUMN sealed_for BLOB")
    for name, event in (("record_changed", f"UPDATE OF {', '.join(_BODIES)}"), ("record_deleted", "DELETE")):
        db.execute(f"CREATE TRIGGER IF NOT EXISTS {name} AFTER {event} ON record BEGIN {_COPY_TO_NEXT}; END")
