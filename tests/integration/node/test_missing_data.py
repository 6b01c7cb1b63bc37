"""A node that has had data never starts with an empty store or vault in its place, unless its operator says so."""

import shutil
from datetime import UTC, datetime, timedelta

import pytest
from harness.warm_start import run_program

from ledger.errors import ConfigError
from ledgerd.carrier.upgrades.from_1_9.data_note import note_existing_data
from ledgerd.setup.data_directory import PERMIT_FILE, check_data_is_present
from ledgerd.setup.node_directory import NodeDirectory
from tests.integration.node.joined_kit import JoinedNode
from tests.integration.node.recording_kit import cdr
from tests.integration.node.test_node_commands import lines_of


@pytest.fixture(scope="module")
def used(tmp_path_factory):
    """Return a stopped node that has recorded a call, and a copy of its directory."""
    with JoinedNode(tmp_path_factory.mktemp("desk")) as node:
        beside_keys = {file: file.stat().st_ino for file in node.home.iterdir()}
        node.start().succeed("feed", "kamailio", stdin=lines_of(cdr(1)))
        node.wait_for_records(1)
        node.succeed("backup", "without-chain.backup", "--no-chain")
    # The supplied unit could not have written there.
    assert beside_keys == {file: file.stat().st_ino for file in node.home.iterdir()}
    return node, shutil.copytree(node.home, node.desk / "copy", ignore=shutil.ignore_patterns("*.sock", "control"))


@pytest.fixture
def node(used):
    node, copy = used
    shutil.rmtree(node.home)
    shutil.copytree(copy, node.home)
    with node:
        yield node


def refusal(node, home=None):
    """Return why the node would not start; empty if it would."""
    home = home or node.home
    public_key = NodeDirectory(home)._node_public_key()
    try:
        check_data_is_present(NodeDirectory(home).located_config, public_key)
    except ConfigError as error:
        return error.sentence()
    return ""


def configure(node, old, new):
    file = node.home / "node.toml"
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))


def add_peer(node):
    configure(node, "peers = []", 'peers = ["wss://127.0.0.1:1"]')


def test_sole_producer_does_not_start_on_an_empty_volume_even_after_another_join(node):
    shutil.rmtree(node.home / "data")
    (node.home / "data").mkdir()
    assert node.ctl("node", "join", "genesis.json", stdin="y\n").returncode == 0
    done = run_program("ledgerd.cli.ledgerd", "--config", node.home / "node.toml")
    assert (done.returncode, "no store and no vault" in done.stderr) == (1, True), done.stderr
    assert "no peer" in node.ctl("node", "repair", "--new-vault").stderr
    assert list((node.home / "data").iterdir()) == []


def test_lost_vault_is_replaced_only_on_request_and_only_once(node):
    shutil.rmtree(node.home / "data/vault")
    assert "has no vault" in refusal(node)
    assert "--new-vault" in node.ctl("node", "repair").stderr
    node.succeed("node", "repair", "--new-vault")
    assert len(node.start().wait_for_records(1)) == 1
    node.kill()
    shutil.rmtree(node.home / "data/vault")
    assert "has no vault" in refusal(node)


def test_repair_keeps_all_but_the_store_and_refuses_a_running_node(node):
    add_peer(node)
    assert "has this data directory open" in node.start().ctl("node", "repair").stderr
    node.kill()
    data = node.home / "data"
    kept = {
        file: file.read_bytes() for name in ("vault", "spool") for file in (data / name).rglob("*") if file.is_file()
    }
    node.succeed("node", "repair")
    assert kept == {file: file.read_bytes() for file in kept}
    assert (len(list(data.glob("old-stores/*/db"))), (data / "db").exists(), refusal(node)) == (1, False, "")


def test_member_with_a_new_disk_needs_one_command(node):
    add_peer(node)
    shutil.rmtree(node.home / "data")
    node.succeed("node", "repair", "--new-vault")
    assert refusal(node) == ""


def test_backup_without_the_chain_starts_after_its_restore(node):
    shutil.rmtree(node.home)
    assert run_program("ledgerd.cli.ledgerctl", "restore", node.desk / "without-chain.backup").returncode == 0
    assert (refusal(node), (node.home / "data" / PERMIT_FILE).read_text()) == ("", "store\n")


@pytest.mark.parametrize(("has_own_key", "is_refused"), [(True, False), (False, True)])
def test_copy_of_the_keys_elsewhere_is_a_new_node_only_with_its_own_key(node, tmp_path, has_own_key, is_refused):
    second = shutil.copytree(node.home, tmp_path / "second", ignore=shutil.ignore_patterns("data"))
    (second / "node.toml").write_text((node.home / "node.toml").read_text().replace(str(node.home), str(second)))
    if has_own_key:
        for suffix in ("pem", "pub"):
            shutil.copy(second / f"submit.{suffix}", second / f"node.{suffix}")
    assert bool(refusal(node, second)) == is_refused


def test_upgrade_protects_a_node_that_had_no_note(node):
    (node.home / "node.has-data").unlink()
    note_existing_data(node.home / "node.toml")
    configure(node, "/data", "/dtaa")
    assert "no store and no vault" in refusal(node)


def test_option_permits_new_data_on_its_day_only(node, monkeypatch):
    noon = datetime(2027, 3, 1, 12, tzinfo=UTC)
    shutil.rmtree(node.home / "data")
    configure(node, "peers = []", 'create_data_on = "2027-03-01"')
    for days in (-1, 0, 1):
        monkeypatch.setattr("ledgerd.setup.data_directory.now_utc", lambda days=days: noon + timedelta(days))
        assert bool(refusal(node)) == bool(days)
