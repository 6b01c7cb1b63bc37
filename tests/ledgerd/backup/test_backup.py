"""A restore is atomic, and a restored node signs nothing for an epoch."""

import io
import shutil
import tarfile
from pathlib import Path
from unittest.mock import ANY

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from consensus.engine import Engine
from consensus.restart_guard import SigningStatus
from ledger.errors import ConfigError, LedgerError, StoreError
from ledger.genesis import Genesis, chain_id_of
from ledger.state.validation import CheckedTransaction, KeyOf, check_transaction
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import MemoryStore
from ledgerd.agent.spool.spool import Spool
from ledgerd.backup import backup as backup_module
from ledgerd.backup.backup import check_backup, restore_single_backup, write_backup
from ledgerd.backup.backup_file import BackupReader
from ledgerd.backup.files_to_copy import save_spool_path, spool_files
from ledgerd.base.runtime.spool_files import RESTORING, SpoolPosition, read_cursor, write_cursor
from tests.ledgerd.audit.chains import NODE_KEYS, Cluster, fill, make_genesis, rules_of
from tests.ledgerd.backup.kit import files, rows

NOW_MS = 1_795_250_000_000


@pytest.fixture(scope="module")
def genesis() -> Genesis:
    return make_genesis()


@pytest.fixture(scope="module")
def node(genesis: Genesis, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The data directory of a producer that has stopped. Not to be changed."""
    path = tmp_path_factory.mktemp("node") / "data"
    store = LevelStore(path)
    fill(Cluster(genesis, [store, *(MemoryStore() for _ in range(3))]))
    store.close()
    (path / "vault").mkdir()
    (path / "vault" / "keys-2026-11.jsonl").write_text("{}\n")
    (path / "archive").mkdir()
    (path / "archive" / "1.archive").write_bytes(bytes(3_000_000))
    return path


@pytest.fixture(scope="module")
def backup(node: Path) -> bytes:
    file = io.BytesIO()
    assert write_backup(node, file, with_chain=True, now_ms=NOW_MS) == []
    assert BackupReader(io.BytesIO(file.getvalue()), name="backup").about.kind == "node"
    return file.getvalue()


def restored(data: bytes, path: Path) -> None:
    restore_single_backup(BackupReader(io.BytesIO(data), name="ledgerd.backup"), path)


def test_restore_reproduces_the_original(node: Path, backup: bytes, tmp_path: Path) -> None:
    restored(backup, tmp_path / "new")
    assert files(tmp_path / "new") == files(node)
    changed = set(rows(node)) ^ set(rows(tmp_path / "new"))
    assert {key.partition(b"/")[0] for key, _ in changed} == {b"\x70wait", b"\x70restored-height"}


def test_restored_producer_may_not_vote_immediately(genesis: Genesis, backup: bytes, tmp_path: Path) -> None:
    """Also where no peer remembers what it has signed since the backup."""

    def check(raw: bytes, key_of: KeyOf) -> CheckedTransaction:
        return check_transaction(raw, chain_id=chain_id_of(genesis), key_of=key_of, rules=rules_of(genesis))

    restored(backup, tmp_path / "new")
    store, key = LevelStore(tmp_path / "new"), NODE_KEYS["alfa"]
    engine = Engine(genesis, store, key=key, check=check, is_cautious=True)
    assert engine.signing.restart_guard.status(key.key_id) is SigningStatus.RECORD_OUTDATED
    assert not engine.signing.may_vote(key.key_id)
    store.close()


def test_backup_without_the_chain_restores_only_the_vault_files(node: Path, tmp_path: Path) -> None:
    file = io.BytesIO()
    write_backup(node, file, with_chain=False, now_ms=NOW_MS)
    restored(file.getvalue(), tmp_path / "new")
    assert set(files(tmp_path / "new")) == {"vault/keys-2026-11.jsonl", "may-create"}


def test_agent_spool_is_backed_up_only_while_closed(tmp_path: Path) -> None:
    spool = Spool(tmp_path / "spool", reserve_bytes=0)
    spool.append([(1, b"a call")], time_ms=NOW_MS)
    with pytest.raises(LedgerError, match="has this spool open"):
        write_backup(tmp_path / "spool", io.BytesIO(), with_chain=True, now_ms=NOW_MS)
    spool.close()
    (tmp_path / "spool" / "vault").mkdir()
    (tmp_path / "spool" / "vault" / "vault.sqlite").write_bytes(b"calls")
    file = io.BytesIO()
    assert write_backup(tmp_path / "spool", file, with_chain=True, now_ms=NOW_MS) == []
    assert BackupReader(io.BytesIO(file.getvalue()), name="backup").about.kind == "agent"
    restored(file.getvalue(), tmp_path / "new")
    assert files(tmp_path / "new") == files(tmp_path / "spool") | {"resend": ANY}
    assert Spool(tmp_path / "new", reserve_bytes=0).backlog == 1


@pytest.mark.parametrize("offsets", [(1_000_000, 0), (0, 1_000_000)])
def test_a_cursor_that_is_replaced_after_it_was_listed_is_copied_whole(tmp_path, monkeypatch, offsets) -> None:
    listed, replaced = (SpoolPosition(1, offset, 1) for offset in offsets)
    Spool(tmp_path / "spool").close()
    write_cursor(tmp_path / "spool", listed)

    def list_and_advance(directory):
        parts = spool_files(directory)
        write_cursor(directory, replaced)
        return parts

    monkeypatch.setattr("ledgerd.backup.live_backup.spool_files", list_and_advance)
    file = io.BytesIO()
    write_backup(tmp_path / "spool", file, with_chain=True, now_ms=NOW_MS)
    restored(file.getvalue(), tmp_path / "new")
    assert read_cursor(tmp_path / "new") == replaced


def test_backup_of_a_stopped_node_includes_its_agents_spool(node: Path, tmp_path: Path) -> None:
    """What the agent took in and nobody has made a record of yet is nowhere else."""
    shutil.copytree(node, tmp_path / "data")
    spool = Spool(tmp_path / "spool", reserve_bytes=0)
    save_spool_path(tmp_path / "data", tmp_path / "spool")
    spool.append([(1, b"a call")], time_ms=NOW_MS)
    with pytest.raises(LedgerError, match="has this spool open"):
        write_backup(tmp_path / "data", io.BytesIO(), with_chain=False, now_ms=NOW_MS)
    spool.close()
    file = io.BytesIO()
    write_backup(tmp_path / "data", file, with_chain=False, now_ms=NOW_MS)
    restored(file.getvalue(), tmp_path / "new")
    assert Spool(tmp_path / "new" / "spool", reserve_bytes=0).backlog == 1
    shutil.rmtree(tmp_path / "spool")
    with pytest.raises(LedgerError, match="Mount the disk that contains it"):
        write_backup(tmp_path / "data", io.BytesIO(), with_chain=False, now_ms=NOW_MS)
    save_spool_path(tmp_path / "data", None)
    write_backup(tmp_path / "data", io.BytesIO(), with_chain=False, now_ms=NOW_MS)


def test_spool_does_not_open_after_an_interrupted_restore(tmp_path: Path) -> None:
    """It would take in calls without its vault, and the restore could not be made again."""
    (tmp_path / RESTORING).mkdir()
    with pytest.raises(LedgerError, match="ledgerctl restore again"):
        Spool(tmp_path, reserve_bytes=0)
    assert not (tmp_path / "FORMAT").exists()


@pytest.mark.parametrize("name", ["nothing", "else"])
def test_backup_of_a_missing_or_unrelated_directory_is_refused(tmp_path: Path, name: str) -> None:
    (tmp_path / "else").mkdir()
    with pytest.raises(LedgerError):
        write_backup(tmp_path / name, io.BytesIO(), with_chain=True, now_ms=NOW_MS)


def test_existing_files_are_never_replaced(node: Path, backup: bytes, tmp_path: Path) -> None:
    shutil.copytree(node, tmp_path / "data")
    before = files(tmp_path / "data")
    (tmp_path / "data" / RESTORING).mkdir()
    with pytest.raises(ConfigError, match="is not empty"):
        restored(backup, tmp_path / "data")
    assert files(tmp_path / "data") == before


@settings(max_examples=40, suppress_health_check=[HealthCheck.function_scoped_fixture], deadline=None)
@given(st.data())
def test_a_damaged_backup_leaves_nothing(backup: bytes, tmp_path: Path, data: st.DataObject) -> None:
    """Cut anywhere, or a byte changed in what it holds."""
    size = backup.rindex(b"end.json")
    place = data.draw(st.integers(0, size - 1))
    if data.draw(st.booleans()):
        broken = backup[:place]
    else:
        broken = backup[:place] + bytes([backup[place] ^ 1]) + backup[place + 1 :]
    (tmp_path / "new").mkdir(exist_ok=True)
    try:
        restored(broken, tmp_path / "new")
    except LedgerError:
        assert list((tmp_path / "new").iterdir()) == []
    else:
        # It was in the padding, or in a date.
        assert set(files(tmp_path / "new")) == set(files_in(backup))
        shutil.rmtree(tmp_path / "new")


def files_in(backup: bytes) -> list[str]:
    with tarfile.open(fileobj=io.BytesIO(backup)) as tar:
        names = [name for name in tar.getnames() if not name.startswith(("rows/", "backup.json", "end.json"))]
    return [*names, "FORMAT"]


@pytest.mark.parametrize("name", ["../outside", "/etc/passwd", "vault/../../outside", "other/file", "vault/.hidden"])
def test_archive_entry_with_an_unsafe_path_is_refused(backup: bytes, tmp_path: Path, name: str) -> None:
    forged = io.BytesIO()
    with tarfile.open(fileobj=io.BytesIO(backup)) as old, tarfile.open(fileobj=forged, mode="w") as new:
        for info in old:
            new.addfile(info, old.extractfile(info))
            if info.name == "backup.json":
                new.addfile(tarfile.TarInfo(name))
    with pytest.raises(LedgerError, match="unexpected entry"):
        restored(forged.getvalue(), tmp_path / "new")
    assert [path.name for path in tmp_path.rglob("*")] == ["new"]


def test_interrupted_restore_cannot_be_opened_and_can_be_repeated(
    backup: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No node begins a second life in what is there then, and the next attempt makes it whole."""
    whole, sync = tmp_path / "whole", backup_module.sync_directory
    restored(backup, whole)
    for crash_at in range(1, 20):
        path, calls = tmp_path / str(crash_at), []

        def crash(directory: Path, path: Path = path, calls: list[int] = calls, crash_at: int = crash_at) -> None:
            sync(directory)
            calls.append(directory == path)
            if sum(calls) == crash_at:
                raise KeyboardInterrupt

        with monkeypatch.context() as patch:
            patch.setattr(backup_module, "sync_directory", crash)
            try:
                restored(backup, path)
            except KeyboardInterrupt:
                pass
            else:
                assert crash_at > 4
                return
        if not (path / "FORMAT").exists():
            with pytest.raises(StoreError):
                LevelStore(path, create=False)
            restored(backup, path)
        assert files(path) == files(whole)


def test_backup_check_counts_every_file(backup: bytes) -> None:
    assert check_backup(io.BytesIO(backup), name="x") == len(files_in(backup))
