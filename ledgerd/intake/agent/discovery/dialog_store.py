"""Creates the SQLite file in which Kamailio or OpenSIPS stores its calls in progress.

Both proxies derive a column's type from its declaration, and refuse a table whose version they do not expect.

Source: docs/connect/kamailio.md, "Store dialogs".
"""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple

SQLITE_SCHEME: Final = "sqlite://"


class _Table(NamedTuple):
    version: int
    key: str
    integers: str
    texts: str
    others: tuple[str, ...] = ()
    indexed: str = ""


_KAMAILIO_KEY: Final = "id INTEGER PRIMARY KEY"
_SIDES: Final = (
    "callid from_uri from_tag to_uri to_tag caller_cseq callee_cseq caller_route_set callee_route_set caller_contact "
    "callee_contact caller_sock callee_sock"
)
_TABLES: Final[Mapping[str, Mapping[str, _Table]]] = {
    "kamailio": {
        "dialog": _Table(
            version=7,
            key=_KAMAILIO_KEY,
            integers="hash_entry hash_id state start_time timeout sflags iflags",
            texts=f"{_SIDES} toroute_name req_uri xdata",
            indexed="hash_entry, hash_id",
        ),
        "dialog_vars": _Table(
            version=1,
            key=_KAMAILIO_KEY,
            integers="hash_entry hash_id",
            texts="dialog_key dialog_value",
            indexed="hash_entry, hash_id",
        ),
    },
    "opensips": {
        "dialog": _Table(
            version=12,
            key="dlg_id BIGINT(10) PRIMARY KEY",
            integers="caller_ping_cseq callee_ping_cseq state start_time timeout module_flags flags",
            texts=f"{_SIDES} mangled_from_uri mangled_to_uri script_flags rt_on_answer rt_on_timeout rt_on_hangup",
            others=("vars BLOB(4096)", "profiles TEXT(512)"),
        ),
    },
}


def create_dialog_store(path: Path, platform: str) -> None:
    """Create an empty store, which only its owner can read. Raises OSError, sqlite3.Error."""
    path.touch(mode=0o600)
    with closing(sqlite3.connect(path)) as db, db:
        # With a rollback journal, each of a call's twenty rows would cost several syncs.
        db.execute("PRAGMA journal_mode = WAL")
        db.execute("CREATE TABLE version (table_name CHAR(32) UNIQUE, table_version INTEGER)")
        for name, table in _TABLES[platform].items():
            integers = (f"{column} INTEGER DEFAULT 0" for column in table.integers.split())
            texts = (f"{column} CHAR(255)" for column in table.texts.split())
            db.execute(f"CREATE TABLE {name} ({', '.join([table.key, *integers, *texts, *table.others])})")
            if table.indexed:
                db.execute(f"CREATE INDEX {name}_by_hash ON {name} ({table.indexed})")
            db.execute("INSERT INTO version VALUES (?, ?)", (name, table.version))
