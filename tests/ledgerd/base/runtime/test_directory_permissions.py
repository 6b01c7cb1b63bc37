"""Data directories are their owner's alone, whoever makes them; of older ones that are open the log tells."""

import os
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from ledger.storage.data_directory import copy_for_audit
from ledger.storage.leveldb import LevelStore
from ledgerd.agent.spool.spool import Spool
from ledgerd.base.runtime.disk_usage import warn_world_readable
from ledgerd.base.runtime.keyfile import make_private_directory
from ledgerd.records.vault.vault import Vault
from ledgerd.setup.config.options import NodeConfig, secret_paths
from ledgerd.setup.development import make_development_chain


@pytest.fixture(autouse=True)
def _usual_umask() -> Iterator[None]:
    """As in a shell: what asks for no mode is open to all."""
    before = os.umask(0o022)
    yield
    os.umask(before)


def copy_of_a_store(path: Path) -> None:
    """Copy a store as an audit does."""
    LevelStore(path.with_name("original")).close()
    copy_for_audit(path.with_name("original"), path)


MAKERS: dict[str, Callable[[Path], object]] = {
    "node": make_private_directory,
    "store": lambda path: LevelStore(path).close(),
    "development": lambda path: make_development_chain(NodeConfig(data=path, dev=True), 1_800_000_000_000),
    "audit": copy_of_a_store,
    "agent": lambda path: Spool(path, reserve_bytes=0).close(),
    "vault": lambda path: Vault(path, bytes(32)).close(),
}


@pytest.mark.parametrize("who", MAKERS)
def test_a_new_directory_is_its_owners_alone(who: str, tmp_path: Path) -> None:
    MAKERS[who](tmp_path / "data")
    assert (tmp_path / "data").stat().st_mode & 0o777 == 0o700


def test_world_readable_directory_is_reported_with_the_fix(tmp_path: Path) -> None:
    directory, key = tmp_path / "a b", tmp_path / "key.pem"
    directory.mkdir(0o755)
    key.write_text("secret")
    with capture_logs() as lines:
        warn_world_readable([directory, key, None, tmp_path / "none", directory])
    assert [line["path"] for line in lines] == [str(directory), str(key)]
    for line in lines:
        subprocess.run(line["to_end_it"], shell=True, check=True)
    assert (directory.stat().st_mode & 0o777, key.stat().st_mode & 0o777) == (0o700, 0o600)
    with capture_logs() as lines:
        warn_world_readable([directory, key])
    assert lines == []


def test_group_readable_directory_causes_no_warning(tmp_path: Path) -> None:
    tmp_path.chmod(0o750)
    with capture_logs() as lines:
        warn_world_readable([tmp_path])
    assert lines == []


def test_the_keys_of_a_development_chain_are_no_secret() -> None:
    config = NodeConfig(data=Path("data"), key=Path("key"))
    assert set(secret_paths(config)) == {Path("data"), Path("key")}
    config = NodeConfig(data=Path("data"), key=Path("key"), dev=True)
    assert set(secret_paths(config)) == {Path("data")}
