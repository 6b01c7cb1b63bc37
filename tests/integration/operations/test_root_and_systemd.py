"""Root cannot break a service by mistake, and systemd hears whether the service has started."""

import os
import shutil
import socket
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from ledger.errors import ConfigError, LedgerError
from ledger.genesis import chain_id_of, genesis_from_json
from ledger.storage.file_access import find_denial
from ledgerd.agent.discovery.source_finder import find_call_source
from ledgerd.base.runtime.file_owner import guard_data, name_unusable_file
from ledgerd.base.runtime.listeners import listen_errors
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.machine_links import new_code
from ledgerd.carrier.service.chain_runner import _describe
from ledgerd.carrier.upkeep.standby.follower import create_standby
from ledgerd.cli.carrier import init
from ledgerd.cli.ctl import doctor
from ledgerd.setup import carrier_location
from tests.integration.operations.snapshot_kit import ctl, succeed
from tests.kits.carrier_kit import free_addresses, make_carrier
from tests.kits.service_kit import Served
from tests.kits.waiting import WAIT_S

SERVICE = 42_424
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can work for another user")


@pytest.fixture
def home(tmp_path):
    """Return a carrier's directory that root has set up for the service's user."""
    home = tmp_path / "ledgerd-serve"
    home.mkdir(mode=0o700)
    os.chown(home, SERVICE, SERVICE)
    listen, api, agent = free_addresses(3)
    printed = succeed("init", "alpha", "--home", home, "--listen", listen, "--api", api, "--agent-listen", agent)
    assert printed.endswith("systemctl start ledgerd-serve\n")
    return home


def of_root(directory):
    return [path for path in directory.rglob("*") if path.lstat().st_uid == 0]


def command(program, *words):
    return [str(Path(sys.executable).with_name(program)), *map(str, words)]


def run(program, *words):
    return subprocess.run(command(program, *words), capture_output=True, text=True, timeout=WAIT_S, check=False)


@as_root
def test_commands_give_their_files_to_the_owner(home, tmp_path):
    deck = tmp_path / "rates.csv"
    deck.write_text("prefix,destination,rate,currency\n44,United Kingdom,0.01,EUR\n")
    for words in (
        ("partner", "add", "beta", "--trunk", "203.0.113.0/24", "--their-prices", deck),
        ("trunks", "add", "alpha", "10.0.0.0/8"),
        ("standby", "invite", "--address", "127.0.0.1:1"),
        ("backup", tmp_path / "carrier.backup"),
    ):
        succeed(*words, "--home", home)
        assert of_root(home) == [], words


@as_root
def test_service_refuses_root_and_the_doctor_advises_the_unit(home):
    done = run("ledgerd", "serve", "--home", home)
    assert (done.returncode != 0, "systemctl start ledgerd-serve" in done.stderr, of_root(home)) == (True, True, [])
    assert "Start it with systemctl start ledgerd-serve" in ctl("doctor", "--home", home).output


@pytest.fixture
def node(tmp_path, monkeypatch):
    """Return the directory of a node that root has set up for the service's user, and that has never run."""
    monkeypatch.chdir(tmp_path)
    (node := tmp_path / "node").mkdir(mode=0o700)
    os.chown(node, SERVICE, SERVICE)
    succeed("node", "init", "alpha", "--home", "node", "--api", free_addresses(1)[0])
    succeed("genesis", "new", "--name", "trial", "--out", "genesis.json", "--member", "alpha.member.json:100")
    chain_id = chain_id_of(genesis_from_json(Path("genesis.json").read_bytes())).hex()
    succeed("node", "join", "genesis.json", "--home", "node", "--chain-id", chain_id)
    return node


@as_root
@pytest.mark.parametrize("has_data", [True, False])
def test_node_refuses_root(node, has_data):
    if has_data:
        os.chown(node, 0, 0)
    else:
        shutil.rmtree(node / "data")
    done = run("ledgerd", "--config", "node/node.toml")
    assert (done.returncode != 0, "systemctl start ledgerd," in done.stderr, of_root(node)) == (True, True, [])


@as_root
def test_commands_keep_the_owner_of_a_directory_that_only_a_path_names(node, tmp_path):
    (passphrase := tmp_path / "passphrase").write_text("a passphrase for a test")
    passphrase.chmod(0o600)
    for words in (
        ("keygen", "node/next.pem"),
        ("token", "new", "proxy", "--role", "submit", "--file", node / "other-tokens.json"),
        ("passphrase", node, "--new-passphrase-file", passphrase),
    ):
        succeed(*words)
        assert of_root(node) == [], words
    (elsewhere := tmp_path / "user").mkdir()
    os.chown(elsewhere, SERVICE, SERVICE)
    succeed("keygen", "node/../user/governance.pem")
    assert elsewhere / "governance.pem" in of_root(elsewhere)


@as_root
def test_doctor_names_the_nodes_unit_and_only_the_files_that_it_needs(node, monkeypatch):
    monkeypatch.setattr(doctor, "DEFAULT_NODE_HOME", node)
    (node / "settle.env").touch(0o600)
    report = ctl("doctor", "--home", node).output
    assert ("Start it with systemctl start ledgerd." in report, "belongs to" in report) == (True, False)
    os.chown(node / "submit.pem", 0, 0)
    assert f"{node}/submit.pem: belongs to root" in ctl("doctor", "--home", node).output


@as_root
@pytest.mark.parametrize("link", ["primary.json", "service.json"])
def test_doctor_names_a_file_of_root_on_a_standby_or_worker(home, link):
    (home / link).touch(0o600)
    assert f"{home / link}: belongs to root" in ctl("doctor", "--home", home).output


def test_init_warns_if_it_hides_the_packaged_service(tmp_path, monkeypatch):
    packaged = make_carrier(tmp_path, "alpha").path
    for module in (carrier_location, init):
        monkeypatch.setattr(module, "PACKAGED_HOME", packaged)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("LEDGERD_HOME")
    assert "already has a service" not in succeed("init", "beta", "--home", tmp_path / "beta")
    assert f"already has a service in {packaged}" in succeed("init", "gamma")


@as_root
def test_file_of_root_is_named_with_its_remedy(home):
    (home / "trunks.toml").touch(0o600)
    os.chown(home / "trunks.toml", 0, 0)
    remedy = f"chown -R {SERVICE}: {home}"
    assert name_unusable_file(error := LedgerError("cannot open the database"), home)
    assert error.hint == f"{home}/trunks.toml belongs to root. As root, run: {remedy}"
    report = ctl("doctor", "--home", home).output
    assert (f"{home}/trunks.toml: belongs to root" in report, remedy in report) == (True, True)


@as_root
@pytest.mark.parametrize("failure", [PermissionError(13, "Permission denied"), ConfigError("cannot open the vault")])
def test_failed_chain_names_a_file_of_root(home, failure):
    (vault := home / "vault.sqlite").touch(0o600)
    assert _describe(failure, home).endswith(f"{vault} belongs to root. As root, run: chown -R {SERVICE}: {home}")


@contextmanager
def as_the_service():
    os.seteuid(SERVICE)
    try:
        yield
    finally:
        os.seteuid(0)


@as_root
@pytest.mark.parametrize(("parent_owner", "advises_chown"), [(SERVICE, True), (0, False)])
def test_chown_is_advised_only_inside_the_users_own_directory(parent_owner, advises_chown):
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        (closed := Path(name, "closed")).mkdir(mode=0o700)
        Path(name).chmod(0o755)
        os.chown(name, parent_owner, parent_owner)
        with as_the_service():
            with pytest.raises(PermissionError) as caught:
                (closed / "file").read_bytes()
            remedy = find_denial(caught.value).remedy
    assert (remedy.startswith(f"{closed} belongs to root. "), "chown" in remedy) == (True, advises_chown)


@as_root
def test_user_who_may_not_enter_the_packaged_directory_is_told_so(monkeypatch):
    monkeypatch.delenv("LEDGERD_HOME")
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        monkeypatch.setattr(carrier_location, "PACKAGED_HOME", Path(name))
        with as_the_service(), pytest.raises(ConfigError) as caught:
            Carrier.open(None)
    assert caught.value.hint.startswith(f"{name} belongs to root. ")


@as_root
@pytest.mark.parametrize("failure", [PermissionError(13, "Permission denied"), ConfigError("cannot open the vault")])
def test_daemon_names_a_file_of_root_in_any_of_its_directories(failure):
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        os.chown(name, SERVICE, SERVICE)
        (vault := Path(name, "vault.sqlite")).touch(0o600)
        with as_the_service(), pytest.raises(LedgerError) as caught, guard_data("ledger-agent", None, Path(name)):
            raise failure
    assert caught.value.hint == f"{vault} belongs to root. As root, run: chown -R {SERVICE}: {name}"


@as_root
def test_connect_names_the_directory_that_it_may_not_enter():
    with tempfile.TemporaryDirectory(dir="/tmp") as name, as_the_service(), pytest.raises(PermissionError) as caught:
        find_call_source(name, "UTC")
    assert caught.value.filename == name


def test_volume_with_only_snapshots_counts_as_empty(tmp_path):
    for name in ("primary", "standby"):
        (tmp_path / name / ".snapshots/latest").mkdir(parents=True)
    succeed("init", "alpha", "--home", tmp_path / "primary")
    create_standby(tmp_path / "standby", new_code(Carrier.open(tmp_path / "primary"), "wss://127.0.0.1:1"))
    assert carrier_location.is_standby(tmp_path / "standby")
    assert [path.parent.parent.name for path in sorted(tmp_path.glob("*/.snapshots/latest"))] == ["primary", "standby"]


def test_service_reports_ready_once_its_api_listens(tmp_path):
    carrier = make_carrier(tmp_path, "alpha")
    address = f"@ledgerd-test-{os.getpid()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(address.replace("@", "\0"))
        manager.settimeout(WAIT_S)
        words = command("ledgerd", "serve", "--home", carrier.path)
        with subprocess.Popen(words, env=os.environ | {"NOTIFY_SOCKET": address}) as process:
            try:
                assert manager.recv(100) == b"READY=1"
                assert Served(carrier, process, None).get("/v1/chains")["chains"] == []
            finally:
                process.terminate()


@pytest.mark.parametrize("is_journal", [True, False])
@pytest.mark.parametrize(
    "words",
    [
        ("ledgerd", "serve", "--home"),
        ("ledgerd", "--config"),
        ("ledger-agent", "run", "--config"),
        ("ledgerd", "--no-such-option"),
        ("ledger-settle", "run", "--log-level"),
    ],
)
def test_fatal_error_has_its_priority_only_in_the_journal(tmp_path, words, is_journal):
    with (tmp_path / "journal").open("w+") as journal:
        status = os.fstat(journal.fileno())
        stream = {"JOURNAL_STREAM": f"{status.st_dev}:{status.st_ino + (not is_journal)}"}
        subprocess.run(command(*words, tmp_path / "missing"), stderr=journal, env=os.environ | stream, check=False)
        journal.seek(0)
        assert {line.startswith("<3>") for line in journal} == {is_journal}


def test_privileged_port_is_explained(tmp_path):
    printed = succeed("init", "alpha", "--home", tmp_path / "alpha", "--endpoint", "alpha.example:443")
    with pytest.raises(ConfigError) as caught, listen_errors("listen"):
        raise PermissionError(13, "Permission denied")
    assert ("below 1024" in printed, "below 1024" in caught.value.hint) == (True, True)


def test_backup_of_a_node_takes_a_kubernetes_secret_once(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (secret := tmp_path / "secret/..2027_01_04").mkdir(parents=True)
    succeed("init", "alpha", "--home", "alpha")
    (secret / "password").write_text("a test password")
    (secret.parent / "..data").symlink_to(secret.name)
    (secret.parent / "password").symlink_to("..data/password")
    succeed("backup", "alpha", "all.backup", "--include", secret.parent)
    succeed("restore", "all.backup", "restored")
    restored = tmp_path / "restored" / secret.parent.relative_to("/")
    assert {path.name: path.read_text() for path in restored.iterdir()} == {"password": "a test password"}
