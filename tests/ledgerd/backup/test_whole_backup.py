"""A full backup contains every file of a carrier's directories, and restores each to its location."""

import io
import shutil
import tarfile
from contextlib import closing
from dataclasses import replace

import pytest

from consensus.rows import WAIT_PREFIX
from ledger.errors import LedgerError, StoreDamaged
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import MemoryStore, WriteBatch
from ledgerd.agent.spool.spool import Spool
from ledgerd.backup.files_to_copy import save_spool_path
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.base.runtime.spool_gap import read_gap
from ledgerd.carrier.billing.legs.call_database import CallDatabase, open_read_only
from ledgerd.carrier.installation.creation import create_carrier
from ledgerd.carrier.installation.directory import CarrierSettings, ChainKeys, ChainSettings
from ledgerd.carrier.settlement.messages.key_store import KeyStore
from ledgerd.cli.ctl.backup import backup, resent, restore
from ledgerd.records.vault.vault import Vault
from tests.ledgerd.audit.chains import Cluster, fill, make_genesis
from tests.ledgerd.backup.kit import files, rows


def make_spool(path):
    spool = Spool(path, reserve_bytes=0)
    spool.append([(1, b"a call")], time_ms=1)
    spool.close()


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    home = tmp_path_factory.mktemp("carrier") / "home"
    chain = home / "chains" / "beta"
    carrier = create_carrier(home, CarrierSettings(name="alpha"))
    keys = replace(ChainKeys.generate(), secret=bytes(32))
    carrier.add_chain("beta", make_genesis(), keys, ChainSettings(shared=True))
    (chain / "settlement").mkdir()
    KeyStore(chain / "settlement", keys.secret).create_mailbox_key()
    plain = ("Zürich tariff (old).csv", ".hidden/x")
    of_chain = ("settlement/letters/ab", "data/usual-calls")
    store = LevelStore(chain / "data")
    fill(Cluster(make_genesis(), [store, *(MemoryStore() for _ in range(3))]))
    store.close()
    make_spool(home / "agent")
    make_spool(chain / "agent")
    for path in (*(home / name for name in plain), *(chain / name for name in of_chain)):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"contents of {path.name}")
    for directory, secret in ((home / "agent", read_secret(carrier.secret)), (chain / "data", keys.secret)):
        Vault(directory / "vault", secret).close()
    CallDatabase(chain / "settlement" / "calls.duckdb", bytes(32), "alpha", 7).close()
    return home


@pytest.fixture
def home(original, tmp_path):
    home = shutil.copytree(original, tmp_path / "home")
    save_spool_path(home / "chains/beta/data", home / "chains/beta/agent")
    return home


def contents(path):
    return {
        name: data
        for name, data in files(path).items()
        if not name.endswith(("calls.duckdb", "agent-spool", "restored", "resend", "books.gap"))
    }


def test_carrier_directory_is_restored_to_its_original_path(home, tmp_path):
    before, rows_before = contents(home), set(rows(home / "chains/beta/data"))
    backup(str(tmp_path / "file"), home=home)
    shutil.rmtree(home)
    restore(str(tmp_path / "file"))
    assert contents(home) == before
    assert read_gap(home / "agent").from_ms > 0
    resent(spool=home / "agent")
    assert read_gap(home / "agent") is None
    assert {path.stat().st_mode & 0o077 for path in home.rglob("*") if path.is_dir() or path.suffix == ".pem"} == {0}
    changed = rows_before ^ set(rows(home / "chains/beta/data"))
    assert {key[: len(WAIT_PREFIX)] for key, _ in changed if key != b"\x70restored-height"} == {WAIT_PREFIX}
    with open_read_only(home / "chains/beta/settlement/calls.duckdb") as tables:
        assert tables.fetch_rows("SELECT member, wait_ms FROM book.about") == [("alpha", 7)]


def test_separate_directories_keep_their_paths_and_a_nodes_spool_is_found(home, tmp_path):
    chain = home / "chains/beta"
    backup(str(chain / "data"), str(tmp_path / "file"), include=[chain / "settlement", home / "agent"])
    restore(str(tmp_path / "file"), tmp_path / "new")
    for path in (chain / "data", chain / "agent", chain / "settlement", home / "agent"):
        assert contents(tmp_path / "new" / path.relative_to("/")) == contents(path) != {}


def test_data_behind_a_symbolic_link_is_copied(home, tmp_path):
    before = contents(home)
    (home / "chains/beta/data").rename(tmp_path / "disk")
    (home / "chains/beta/data").symlink_to(tmp_path / "disk")
    backup(str(home), str(tmp_path / "file"))
    restore(str(tmp_path / "file"), tmp_path / "new")
    assert contents(tmp_path / "new") == before
    shutil.rmtree(tmp_path / "disk")
    with pytest.raises(LedgerError, match="broken symbolic link"):
        backup(str(home), str(tmp_path / "other"))


@pytest.mark.parametrize("is_closed", [False, True])
def test_only_an_open_chain_can_be_left_out(home, tmp_path, is_closed):
    if is_closed:
        (home / "chains/beta/data/closed").touch()
    backup(str(home), str(tmp_path / "file"), chain=False)
    restore(str(tmp_path / "file"), tmp_path / "new")
    data = tmp_path / "new/chains/beta/data"
    names = {path.name for path in data.iterdir()}
    assert names >= {"db", "closed", "vault", "usual-calls"} if is_closed else names == {"vault"}


def test_nothing_is_overwritten(home, tmp_path):
    before = contents(home)
    with pytest.raises(LedgerError, match="inside a directory that is being backed up"):
        backup(str(home / "file"), home=home)
    backup(str(tmp_path / "file"), home=home)
    with pytest.raises(LedgerError, match="is not empty"):
        restore(str(tmp_path / "file"))
    assert contents(home) == before


@pytest.mark.parametrize("name", ["0/../outside", "1/file", "/0/file", "0//file", "0/added"])
def test_a_backup_with_an_added_file_restores_nothing(home, tmp_path, name):
    backup(str(tmp_path / "file"), home=home)
    with tarfile.open(tmp_path / "file") as old, tarfile.open(tmp_path / "forged", "w") as new:
        for info in old:
            if info.name == "end.json":
                new.addfile(tarfile.TarInfo(name), io.BytesIO())
            new.addfile(info, old.extractfile(info))
    with pytest.raises(LedgerError, match=r"unexpected entry|has been modified"):
        restore(str(tmp_path / "forged"), tmp_path / "new")
    assert list((tmp_path / "new").iterdir()) == []


def test_a_log_that_has_lost_writes_without_a_transaction_fails_verification(tmp_path, capsys):
    with closing(LevelStore(tmp_path / "data")) as store:
        store.write(WriteBatch([(b"\x71zeros", bytes(10_000))], []))
    backup(str(tmp_path / "data"), str(tmp_path / "intact"))
    (log,) = (tmp_path / "data/db").glob("*.log")
    log.write_bytes(bytes(4_096) + log.read_bytes()[4_096:])
    with pytest.raises(StoreDamaged, match="written, but failed verification"):
        backup(str(tmp_path / "data"), str(tmp_path / "damaged"))
    assert "data/db: the log has a page of zeros" in capsys.readouterr().err
    restore(str(tmp_path / "damaged"), tmp_path / "new")
    assert (tmp_path / "new/archive/damaged-store/db" / log.name).read_bytes() == log.read_bytes()
