"""``ledgerctl backup`` takes a consistent copy without stopping the services."""

import io
import random
import threading

import pytest
from structlog.testing import capture_logs
from typer.testing import CliRunner

from ledger.errors import StoreError
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import WriteBatch
from ledgerd.agent.spool.spool import Spool
from ledgerd.backup.backup import restore_single_backup, write_backup
from ledgerd.backup.backup_file import BackupReader
from ledgerd.backup.files_to_copy import BackupParts
from ledgerd.backup.live_backup import serve_backups
from ledgerd.base.runtime.control_socket import SOCKET_NAME
from ledgerd.cli import ledgerctl
from ledgerd.records.vault.vault import Vault
from tests.ledgerd.records.vault.vault_kit import SECRET, entry, key

NOW_MS = 1_795_250_000_000


@pytest.fixture
def node(tmp_path):
    """What a node with an agent in its process has open, under a path longer than a socket's may be."""
    home = tmp_path / ("long" * 30) / "data"
    home.mkdir(parents=True)
    store, vault = LevelStore(home, reserve_bytes=0), Vault(home / "vault", SECRET)
    spool = Spool(tmp_path / "spool", reserve_bytes=0)
    store.write(WriteBatch([(b"\x70first", b"")], [(bytes(32), random.Random(1).randbytes(5_000_000))]))
    vault.store([entry(vault, 1)])
    spool.append([(1, b"a call")], time_ms=NOW_MS)
    parts = BackupParts("node", home, store, vault, tmp_path / "spool")
    with serve_backups(parts):
        yield parts
    for each in (spool, vault, store):
        each.close()


def test_backup_taken_during_writes_restores_store_vault_and_spool(node, tmp_path):
    is_over = threading.Event()

    def write():
        number = 2
        while not is_over.is_set():
            node.vault.store([entry(node.vault, number)])
            node.store.write(WriteBatch([(b"\x71%d" % number, b"")], [(number.to_bytes(32), bytes(1_000))]))
            number += 1

    writing = threading.Thread(target=write)
    writing.start()
    try:
        for number in range(3):
            path = tmp_path / f"{number}.backup"
            done = CliRunner().invoke(ledgerctl.app, ["backup", str(node.directory), str(path)])
            assert "MB, verified" in done.output, done
            assert path.stat().st_mode & 0o777 == 0o600
    finally:
        is_over.set()
        writing.join()
    done = CliRunner().invoke(ledgerctl.app, ["restore", str(path), str(tmp_path / "new")])
    assert f"{tmp_path}/new: node as of 20" in done.output
    store, vault = LevelStore(tmp_path / "new"), Vault(tmp_path / "new" / "vault", SECRET)
    numbers = [int(row[1:]) for row, _ in store.scan(b"\x71", b"\x72")]
    assert len(numbers) > 1
    assert all(store.body(number.to_bytes(32)) == bytes(1_000) for number in numbers)
    assert store.damage is None
    assert vault.private_part(key(1)) is not None
    assert Spool(tmp_path / "new" / "spool", reserve_bytes=0).backlog == 1
    store.close()
    vault.close()


def test_backup_fails_if_the_vault_closes_while_it_is_written(node, tmp_path, monkeypatch):
    class Stopping(io.BytesIO):
        """A slow disk: the vault is closed before all is written."""

        def write(self, data):
            if self.tell() > 1_000_000:
                node.vault.close()
            return super().write(data)

    with pytest.raises(StoreError, match="backup was interrupted"):
        write_backup(node.directory, Stopping(), with_chain=True, now_ms=NOW_MS)


def test_abandoned_backup_blocks_no_other(node, tmp_path):
    class Full(io.BytesIO):
        def write(self, data):
            raise OSError(28, "No space left on device")

    with pytest.raises(OSError, match="No space left"):
        write_backup(node.directory, Full(), with_chain=True, now_ms=NOW_MS)
    node.vault.store([entry(node.vault, 2)])
    file = io.BytesIO()
    write_backup(node.directory, file, with_chain=False, now_ms=NOW_MS)
    restore_single_backup(BackupReader(io.BytesIO(file.getvalue()), name="x"), tmp_path / "new")
    assert not (tmp_path / "new" / "FORMAT").exists()


def test_backup_socket_is_removed_on_exit(tmp_path):
    store = LevelStore(tmp_path / "data")
    with serve_backups(BackupParts("node", tmp_path / "data", store)):
        assert (tmp_path / "data" / SOCKET_NAME).is_socket()
    assert not (tmp_path / "data" / SOCKET_NAME).exists()
    store.close()


def test_directory_that_cannot_hold_a_socket_is_reported(tmp_path):
    """Everything else works there."""
    (tmp_path / SOCKET_NAME).mkdir()
    with capture_logs() as logs, serve_backups(BackupParts("agent", tmp_path)):
        pass
    assert [line["event"] for line in logs] == ["backup socket could not be created"]
