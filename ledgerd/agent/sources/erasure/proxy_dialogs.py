"""Reads a proxy's dialog store for an erasure. It is never changed: a second writer would make the proxy lose calls.

Source: docs/connect/kamailio.md, "Store dialogs".
"""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path


def link_to_dialogs(spool: Path) -> Path:
    """Return the symbolic link beside a proxy's spool that leads to its dialog store. ledger.cfg uses it too."""
    return spool.with_name(f"{spool.name}.dialogs")


def read_dialog_values(store: Path) -> Iterator[bytes]:
    """Yield each text in a dialog store. Raises OSError, sqlite3.Error."""
    store.open("rb").close()
    # Without a log, no proxy has the store open. SQLite would create one, which the proxy may be unable to write.
    mode = "mode=ro" if Path(f"{store}-wal").exists() else "immutable=1"
    with closing(sqlite3.connect(f"{store.as_uri()}?{mode}", uri=True)) as db:
        db.text_factory = bytes
        for (table,) in db.execute("SELECT name FROM sqlite_master WHERE name IN ('dialog', 'dialog_vars')").fetchall():
            for row in db.execute(f"SELECT * FROM {table.decode()}"):  # noqa: S608 - one of two names
                yield from (value for value in row if isinstance(value, bytes))
