"""The dialog store has the installed proxy's tables, and forgets the calls that can no longer be ringing."""

import sqlite3
import time
from contextlib import closing

import pytest

from ledger.errors import ConfigError
from ledgerd.agent.discovery import dialog_store
from ledgerd.agent.discovery.source import ProxyFiles
from ledgerd.cli.agent.proxy_files import create_proxy_files

KAMAILIO = """CREATE TABLE dialog (hash_entry INTEGER, hash_id INTEGER);
CREATE TABLE dialog_vars (hash_entry INTEGER, hash_id INTEGER, dialog_key VARCHAR(9), dialog_value VARCHAR(9));"""


@pytest.fixture
def install(tmp_path, monkeypatch):
    monkeypatch.setattr(dialog_store, "PREFIXES", (tmp_path,))
    monkeypatch.setenv("PATH", str(tmp_path))

    def write(directory, tables, version):
        (folder := tmp_path / "share" / directory).mkdir(parents=True, exist_ok=True)
        (folder / "standard-create.sql").write_text("CREATE TABLE version (table_name, table_version);")
        (folder / "dialog-create.sql").write_text(f"INSERT INTO version VALUES ('dialog', {version});\n{tables}")

    return write


def test_store_is_made_from_the_installed_schema_and_then_kept(tmp_path, install):
    files = ProxyFiles("opensips", tmp_path / "cdrs.jsonl", tmp_path / "dialogs.db")
    with pytest.raises(ConfigError, match="apt-get install opensips-sqlite-module"):
        list(create_proxy_files(files))
    for version in (11, 12):
        install("opensips/sqlite", "CREATE TABLE dialog (dlg_id);", version)
        list(create_proxy_files(files))
        with closing(sqlite3.connect(tmp_path / "cdrs.jsonl.dialogs")) as db:
            assert db.execute("SELECT table_version FROM version").fetchall() == [(11,)]
    assert files.dialogs.stat().st_mode & 0o777 == 0o640


@pytest.mark.parametrize("exists", [False, True])
def test_end_of_a_call_deletes_only_the_variables_of_calls_that_are_over(tmp_path, install, exists):
    files = ProxyFiles("kamailio", tmp_path / "unsent.jsonl", tmp_path / "dialogs.db")
    if exists:
        with closing(sqlite3.connect(files.dialogs)) as db:
            db.executescript(KAMAILIO)
    else:
        install("kamailio/db_sqlite", KAMAILIO, 8)
    list(create_proxy_files(files))
    ages_s = {"ringing": 170, "long": 7200, "over": dialog_store.RINGING_S_MAX + 5, "ending": 60}
    with closing(sqlite3.connect(files.dialogs)) as db:
        for number, (name, age_s) in enumerate(ages_s.items()):
            values = {"ledger_to": name, "ledger_setup_time": f"{time.time() - age_s:.6f}"}
            db.executemany("INSERT INTO dialog_vars VALUES (1, ?, ?, ?)", [(number, *pair) for pair in values.items()])
        db.execute("INSERT INTO dialog VALUES (1, 1), (1, 3)")
        db.execute("DELETE FROM dialog WHERE hash_id = 3")
        left = db.execute("SELECT dialog_value FROM dialog_vars WHERE dialog_key = 'ledger_to'").fetchall()
    assert left == [("ringing",), ("long",), ("ending",)]
