"""Creates the SQLite file in which Kamailio or OpenSIPS stores its calls in progress.

A proxy refuses a table whose version it does not expect, so the tables come from the installed proxy's own scripts.

Kamailio stores the variables of a ringing call, but its dialog only after the answer. If the call ends before that, or
the proxy restarts, it never deletes them. Another writer would make Kamailio's own writes fail, so a trigger deletes
them within those writes. While the store has no dialog, ledger.cfg does it, through the same view.

Source: docs/connect/kamailio.md, "Store dialogs".
"""

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Final

from ledger.errors import ConfigError

SQLITE_SCHEME: Final = "sqlite://"
PREFIXES: Final = (Path("/usr"), Path("/usr/local"))
"""Where a proxy may be installed, if it is not on the PATH."""
RINGING_S_MAX: Final = 900
"""No call rings for so long. Kamailio gives up after 180 seconds by default."""

_SCRIPT_DIRECTORIES: Final = {"kamailio": "share/kamailio/db_sqlite", "opensips": "share/opensips/sqlite"}
_PACKAGES: Final = {"kamailio": "kamailio-sqlite-modules", "opensips": "opensips-sqlite-module"}
_SCRIPTS: Final = ("standard-create.sql", "dialog-create.sql")
_SETUP_KEYS: Final = "('ledger_setup_time', 'setup_time')"
"""The supplied kamailio.cfg removes the prefix from the names in ledger.cfg."""
_CLEANING: Final = f"""
BEGIN IMMEDIATE;
CREATE INDEX ledger_by_setup ON dialog_vars (dialog_value) WHERE dialog_key IN {_SETUP_KEYS};
CREATE VIEW ledger_without_dialog AS
    SELECT hash_entry, hash_id, dialog_value AS setup_time FROM dialog_vars AS setup
    WHERE dialog_key IN {_SETUP_KEYS}
    AND NOT EXISTS (SELECT 1 FROM dialog WHERE hash_entry = setup.hash_entry AND hash_id = setup.hash_id);
CREATE TRIGGER ledger_delete_variables INSTEAD OF DELETE ON ledger_without_dialog BEGIN
    DELETE FROM dialog_vars WHERE hash_entry = old.hash_entry AND hash_id = old.hash_id;
END;
CREATE TRIGGER ledger_delete_ended AFTER DELETE ON dialog BEGIN
    DELETE FROM ledger_without_dialog WHERE setup_time < CAST(strftime('%s', 'now') - {RINGING_S_MAX} AS TEXT);
END;
COMMIT;
"""  # noqa: S608 - a constant


def create_dialog_store(path: Path, platform: str) -> None:
    """Create an empty store, which only its owner can read. Raises ConfigError, OSError, sqlite3.Error."""
    scripts = [(_find_scripts(platform) / name).read_text("utf-8") for name in _SCRIPTS]
    path.touch(mode=0o600)
    with closing(sqlite3.connect(path)) as db:
        # Until this commits, the file stays empty, and counts as missing.
        db.executescript("\n".join(["BEGIN;", *scripts, "COMMIT;"]))
        # With a rollback journal, each of a call's twenty rows would cost several syncs.
        db.execute("PRAGMA journal_mode = WAL")
    add_cleaning(path)


def add_cleaning(path: Path) -> None:
    """Make a store of Kamailio delete the variables of ended calls, unless it does. Raises sqlite3.Error."""
    with closing(sqlite3.connect(path)) as db:
        names = {name for (name,) in db.execute("SELECT name FROM sqlite_master")}
        if {"dialog", "dialog_vars"} <= names and "ledger_without_dialog" not in names:
            db.executescript(_CLEANING)


def _find_scripts(platform: str) -> Path:
    program = shutil.which(platform)
    prefixes = [*([Path(program).resolve().parents[1]] if program else []), *PREFIXES]
    for directory in (prefix / _SCRIPT_DIRECTORIES[platform] for prefix in prefixes):
        if all((directory / name).is_file() for name in _SCRIPTS):
            return directory
    raise ConfigError(
        "cannot create the dialog store, because the proxy's SQLite schema is not installed",
        where=str(PREFIXES[0] / _SCRIPT_DIRECTORIES[platform]),
        hint=f"Run apt-get install {_PACKAGES[platform]}, and repeat this command",
    )
