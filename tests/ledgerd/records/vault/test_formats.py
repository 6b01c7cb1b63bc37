"""Vaults of older formats: everything in them is there when this release opens them, whatever interrupts that."""

import shutil
import sqlite3
from contextlib import closing, suppress
from hashlib import sha256
from pathlib import Path

import pytest

from ledger.errors import StoreFull
from ledgerd.records.vault import hash_index, index_runs, key_lines, migration, schema
from ledgerd.records.vault.keyed_hashes import KeyedHashes
from ledgerd.records.vault.old_tables import party_index
from ledgerd.records.vault.vault import Vault, VaultEntry, VaultRow
from ledgerd.records.vault.vault_files import VaultFiles
from tests.ledgerd.records.vault.vault_kit import entry, forget, private_part

SECRET = bytes(range(32))
FIXTURES = Path(__file__).parents[2] / "fixtures" / "vaults"
NOVEMBER_MS = 1_795_231_128_494
CALLERS = [f"+44207183875{number}" for number in range(4)]
RINGER, RUNG = b"r" * 16, b"e" * 16
CALLEE = "sip:anna.example@host.test"

VERSIONS = [version for version in schema.CONVERTIBLE_VERSIONS if version < 9]
"""Those with a fixture. Vaults of later formats are written by their releases, as in ``old_rows``."""
olds = pytest.mark.parametrize("version", VERSIONS)


def key(number: int) -> bytes:
    """Return the record key of a record of the fixtures."""
    return sha256(b"%d" % number).digest()[:16]


def vault_of(folder: Path, version: int, more: int = 0) -> Path:
    """Return a vault of an older format in ``folder``, with ``more`` records that have no private part."""
    shutil.copytree(FIXTURES / f"format-{version}", folder)
    with closing(sqlite3.connect(folder / "vault.sqlite")) as db, db:
        db.executescript((folder / "vault.sql").read_text())
        db.executemany(
            "INSERT INTO record (record_key, content, period, caller, callee) VALUES (?, x'', '2026-11', ?, ?)",
            [(key(number), RINGER, RUNG) for number in range(5, 5 + more)],
        )
        if more and version >= 7:
            db.execute("INSERT INTO vault VALUES ('unnoted', 1)")
        if more and 3 < version < 8:
            (last,) = db.execute("SELECT max(number) FROM record").fetchone()
            begins = b"".join([key(number)[:4] for number in range(5, 5 + more)])
            db.execute("INSERT INTO key_recent VALUES (?, ?)", (last, begins))
    db.close()
    # Where earlier releases kept the first bytes of each subject's keyed hash.
    (folder / "keys-2026-11.places").write_bytes(KeyedHashes(SECRET).party_hash(CALLERS[1].encode()))
    return folder


def check(vault: Vault) -> None:
    """See that all records of the fixtures are there, and what was forgotten is not."""
    looks = [vault.private_view(key(number)) for number in range(5)]
    callers = [look.fields["caller"].value.decode() if look and "caller" in look.fields else None for look in looks]
    assert callers == [CALLERS[0], CALLERS[1], None, CALLERS[3], None]
    assert [len(look.fields) if look else 0 for look in looks] == [7, 7, 1, 7, 1]
    assert all(look and look.fields["callee"].value.decode() == CALLEE for look in looks)
    rows = vault.find([key(number) for number in range(5)])
    assert [rows[key(n)].tx_id for n in range(5)] == [b"t" * 32, None, b"t" * 32, b"t" * 32, None]
    assert vault.erasure.holds.is_held(key(0))
    assert vault.records_of(CALLERS[1]) == [(key(1), "2026-11")]
    assert [record for record, _ in vault.records_of(CALLEE)] == [key(number) for number in (0, 2, 3, 4, 1)]
    assert vault.erasure.preview_erasure(period="2026-12") == (1, 0)
    assert [(one.kind, one.what, one.records, one.held) for one in vault.erasure.logged_erasures()] == [
        ("subject", "", 1, 1),
        ("subject", "", 1, 0),
    ]
    # Early releases left a key of the subject that a hold kept all records of.
    assert [vault.erasure.has_data_of(caller) for caller in CALLERS] == [False, True, False, True]
    assert not any(one.records or one.keys for one in vault.erasure_check.remaining_data())
    for path in vault.directory.iterdir():
        assert not [caller for caller in CALLERS if vault.erasure.party_hash(caller) in path.read_bytes()]


@olds
def test_older_vault_opens_with_all_data_intact(tmp_path, version):
    folder = vault_of(tmp_path / "vault", version)
    for _ in range(2):
        vault = Vault(folder, SECRET)
        check(vault)
        assert vault._db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        assert [
            name for (name,) in vault._db.execute("SELECT name FROM sqlite_master WHERE name LIKE '%autoindex%'")
        ] == ["sqlite_autoindex_vault_1"]
        vault.close()


@olds
def test_older_vault_works_like_a_new_one(tmp_path, version):
    vault = Vault(vault_of(tmp_path / "vault", version), SECRET)
    content = vault.content_hash(b"new")
    vault.store([VaultEntry(key(3), NOVEMBER_MS, content, None), VaultEntry(key(9), NOVEMBER_MS, content, None)])
    assert vault.find([key(3), key(9)]) == dict.fromkeys([key(3), key(9)], VaultRow(content, None, 0))
    assert [record.number for record in vault.records_before(None, 9)][::5] == [8, 1]
    assert len(vault.records_after(0, 9)) == 6
    vault.erasure.holds.release(1, who="legal", now_ms=NOVEMBER_MS)
    assert sorted(vault.private_view(key(0)).fields) == ["callee"]
    vault.close()


def test_older_vault_opens_with_tables_whose_names_need_quotes(tmp_path):
    folder = vault_of(tmp_path / "vault", 8)
    with closing(sqlite3.connect(folder / "vault.sqlite")) as db:
        db.executescript('CREATE TABLE "my notes" AS SELECT 7')
    with closing(Vault(folder, SECRET)) as vault:
        check(vault)
        assert vault._db.execute('SELECT * FROM "my notes"').fetchall() == [(7,)]
        vault._db.executescript('CREATE TABLE "lost_0_my notes" AS SELECT 7')
    with closing(Vault(folder, SECRET)) as vault:
        assert vault._db.execute("SELECT name FROM sqlite_master WHERE name LIKE '%notes'").fetchall() == [
            ("my notes",)
        ]


def test_older_key_file_keeps_its_layout_until_its_month_is_erased(tmp_path):
    folder, caller = vault_of(tmp_path / "vault", 8), "+4930901820"
    backup = shutil.copytree(folder, tmp_path / "backup")
    with closing(Vault(folder, SECRET)) as vault:
        new = entry(vault, 77, caller=caller)
        for layout in (key_lines.WRAPPED, key_lines.DERIVED):
            vault.store([new])
            assert key_lines.layout_of(folder / "keys-2026-11.jsonl") is layout
            assert vault.private_part(new.record_key) == private_part(caller)
            forget(vault, caller)
            assert list(vault.private_view(new.record_key).fields) == ["callee"]
            vault.erasure.erase_month("2026-11", reason="expired", now_ms=NOVEMBER_MS)
        copy = backup / "keys-2026-11.jsonl"
        assert vault.erasure_check.count_erased_keys_in(backup)[copy] == len(list(key_lines.lines_with_keys(copy)))


def test_migrated_vault_has_the_same_schema_as_a_new_one(tmp_path):
    tables = []
    for number, folder in enumerate([tmp_path / "new", *(vault_of(tmp_path / f"{v}", v) for v in VERSIONS)]):
        vault = Vault(folder, SECRET)
        found = vault._db.execute("SELECT name, sql FROM sqlite_master WHERE name <> 'sqlite_sequence' ORDER BY name")
        # Comments aside, which are for who reads the database.
        tables.append({name: " ".join(_without_comments(sql or "").split()) for name, sql in found})
        vault.close()
        assert tables[number] == tables[0]


def _without_comments(sql: str) -> str:
    return "\n".join(line.split("--")[0] for line in sql.splitlines())


class Crash(BaseException):
    """What kills the process."""


@olds
def test_interrupted_format_migration_loses_nothing(tmp_path, version, monkeypatch):
    """Stopped before each step in turn, then let through: nothing is lost, and nothing done twice."""
    monkeypatch.setattr(migration, "STEP_RECORDS", 40)
    monkeypatch.setattr(party_index, "REBUILT_ROW_RECORDS", 7)
    monkeypatch.setattr(party_index, "SPAN_RECORDS", 30)
    monkeypatch.setattr(hash_index, "TAIL_POSITIONS_MAX", 10)
    monkeypatch.setattr(hash_index, "REBUILD_POSITIONS", 50)
    steps = [
        (index_runs, "sync_directory"),
        (migration, "replace_key_file"),
        (migration, "sync_directory"),
        (party_index, "index_some_missing_records"),
        (VaultFiles, "transaction"),
    ]
    stops, left = 0, 0

    def stopping(step):
        def stop(*given, **named):
            nonlocal left
            left -= 1
            if left < 0:
                raise Crash
            return step(*given, **named)

        return stop

    while left <= 0:
        folder = vault_of(tmp_path / f"vault-{stops}", version, more=100)
        left = stops
        with monkeypatch.context() as patch:
            for where, name in steps:
                patch.setattr(where, name, stopping(getattr(where, name)))
            with suppress(Crash):
                Vault(folder, SECRET).close()
        vault = Vault(folder, SECRET)
        check(vault)
        assert len(vault.find([key(number) for number in range(105)])) == 105
        vault._files.fill_chosen_table("2026-11")
        assert vault._db.execute("SELECT count(*) FROM chosen").fetchone() == (104,)
        assert vault._db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        assert vault._db.execute("PRAGMA user_version").fetchone() == (schema.FORMAT_VERSION,)
        vault.close()
        assert not [path.name for path in folder.iterdir() if "new" in path.name]
        stops += 1
    assert stops > 5


def test_migration_preserves_erased_months_and_holds(tmp_path):
    vault = Vault(vault_of(tmp_path / "vault", "6-month"), SECRET)
    for _ in range(2):
        shown = [vault.private_view(key(number)) for number in range(3)]
        assert [len(view.fields) for view in shown if view] == [0, 7, 7]
        assert {why.reason for why in shown[0].erased.values()} == {"retention: kept 1 month after its month"}
        assert [(one.what, one.records, one.held) for one in vault.erasure.logged_erasures()] == [
            ("2026-10", 1, 1),
            ("", 0, 2),
        ]
        vault.close()
        vault = Vault(tmp_path / "vault", SECRET)
    vault.erasure.holds.release(1, who="legal", now_ms=NOVEMBER_MS)
    shown = [vault.private_view(key(number)) for number in range(3)]
    assert [sorted(view.fields) for view in shown if view] == [[], [], ["callee"]]
    vault.close()


@pytest.mark.parametrize(
    ("version", "name"),
    [(6, "key_recent"), (6, "key_bucket"), (6, "call_mark"), (6, "party"), (7, "key_recent"), (7, "key_bucket")],
)
def test_older_vault_with_a_damaged_index_still_opens(tmp_path, version, name):
    folder = vault_of(tmp_path / "vault", version, more=100)
    with closing(sqlite3.connect(folder / "vault.sqlite")) as db, db:
        (root,) = db.execute("SELECT rootpage FROM sqlite_master WHERE name = ?", (name,)).fetchone()
        (size,) = db.execute("PRAGMA page_size").fetchone()
    db.close()
    with (folder / "vault.sqlite").open("r+b") as file:
        file.seek((root - 1) * size)
        file.write(b"\xff" * 100)
    vault = Vault(folder, SECRET)
    check(vault)
    assert len(vault.find([key(number) for number in range(105)])) == 105
    vault.close()


def test_migration_without_enough_space_leaves_the_old_vault_intact(tmp_path, monkeypatch):
    folder = vault_of(tmp_path / "vault", 6)
    monkeypatch.setattr(migration.shutil, "disk_usage", lambda _: shutil._ntuple_diskusage(10**9, 10**9, 5))
    with pytest.raises(StoreFull, match="bytes free, found 5"):
        Vault(folder, SECRET)
    with closing(sqlite3.connect(folder / "vault.sqlite")) as db, db:
        assert db.execute("SELECT count(*) FROM record").fetchone() == (5,)
        assert db.execute("PRAGMA user_version").fetchone() == (6,)
    db.close()


@olds
def test_migration_is_reported_and_announced_in_advance_if_long(tmp_path, version, monkeypatch):
    monkeypatch.setattr(migration, "NOTIFY_RECORDS_MIN", 100)
    told: list[str] = []
    Vault(vault_of(tmp_path / "few", version, more=10), SECRET, told.append).close()
    converted = f"vault converted from format {version} to 11: earlier releases cannot open it any more"
    assert told == [converted]
    folder = vault_of(tmp_path / "many", version, more=100)
    Vault(folder, SECRET, told.append).close()
    Vault(folder, SECRET, told.append).close()
    began = "converting the vault: 106 records, about 20 s per million"
    assert told == ([converted, began, converted] if version < 7 else [converted, converted])
