"""What a node makes of the directory that it is given."""

import errno
from dataclasses import replace
from pathlib import Path

import pytest

from ledger.crypto import PrivateKey
from ledger.errors import ConfigError, StoreFull
from ledger.genesis import chain_id_of, genesis_to_json
from ledger.storage.leveldb import LevelStore
from ledgerd.base.runtime.keyfile import write_key
from ledgerd.node.programs.ledgerd import refuse_foreign_files, running_node
from ledgerd.node.service.node import bind_store
from ledgerd.setup.config.options import Address, NodeConfig
from tests.p2p.snapshot_kit import GENESIS, Net, governed_rows, store_of


def test_interrupted_first_start_can_be_repeated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """By a crash or a full disk, with the format line beside its place: this is no directory of other things."""

    def full(path: Path, target: Path) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patch, pytest.raises(StoreFull):
        patch.setattr(Path, "replace", full)
        LevelStore(tmp_path)
    (tmp_path / "FORMAT.new").touch()  # a crash leaves it there
    refuse_foreign_files(tmp_path)
    LevelStore(tmp_path).close()


async def test_node_may_join_from_a_snapshot_that_predates_its_admission(tmp_path: Path) -> None:
    """It is of a final block, and peers let a new member in by one that is not final yet."""
    (tmp_path / "genesis.json").write_bytes(genesis_to_json(GENESIS))
    write_key(tmp_path / "node.pem", PrivateKey.generate())
    store = LevelStore(tmp_path / "data")
    bind_store(store, chain_id_of(GENESIS))
    net = Net({b"giver": store_of(governed_rows())}, store=store)
    net.connect()
    assert net.run()
    store.close()
    anywhere = Address("127.0.0.1", 0)
    config = NodeConfig(
        genesis=tmp_path / "genesis.json",
        data=tmp_path / "data",
        key=tmp_path / "node.pem",
        listen=anywhere,
        api=anywhere,
    )
    with pytest.raises(ConfigError, match="does not belong to a member"):
        async with running_node(config):
            pass
    async with running_node(replace(config, initial_sync="snapshot")) as running:
        assert running.node.status().sync.state == "joining"
