"""A backup is verified only if it can be restored: each file of a real directory is damaged in turn."""

import asyncio
import os
import shutil
import subprocess
import sys
import time
import tomllib
from dataclasses import fields
from fnmatch import fnmatch
from pathlib import Path

import pytest
import tomlkit

from ledgerd.base.runtime.spool_files import SpoolPosition, write_cursor
from ledgerd.node.programs.ledgerd import running_node
from ledgerd.remote import Client
from ledgerd.setup.config.option_values import parse_path
from ledgerd.setup.config.options import NodeConfig, load_config
from tests.integration.operations.snapshot_kit import ctl
from tests.integration.service.virtual_kit import VirtualCarrier, virtual_carrier
from tests.kits.passphrase_kit import phrases  # noqa: F401
from tests.virtual.machine import virtual_machine

DAMAGES = {
    "zeroed": lambda path: path.write_bytes(bytes(path.stat().st_size)),
    "emptied": lambda path: path.write_bytes(b""),
    "deleted": lambda path: path.unlink(),
}
REBUILT = ("*LOCK", "*/db/LOG", "*data/records/*", "*/vault/length-*", "*/vault/index-*")
DISPENSABLE = {
    "node": (*REBUILT, "*.pub", "*.has-data", "data/spool/cursor", "data/spool/id"),
    "carrier": (
        *REBUILT,
        *("agent-copies/*", "agent/cursor", "agent/id", "trunks.history", "traffic-sums.duckdb"),
        *("activity.jsonl", "alarms.json", "alerts.json", "chains.list", "*/own-records/partner"),
    ),
}
"""The programs start and record calls whatever becomes of these."""
OPTIONAL = (
    *("govern.pem deleted", "node.toml deleted", "platform.token deleted", "books.head deleted"),
    *("profiles/* deleted", "profiles/* emptied", "*/agent-spool deleted", "*/calls.duckdb deleted"),
    *("chains/*/agent/FORMAT deleted", "carrier.format deleted"),
)
"""A directory may be like this without any damage, or the program creates the file again."""


def matches(name, patterns):
    return any(fnmatch(str(name), pattern) for pattern in patterns)


def cdr(number=1):
    end_s = time.time() - 100 * number
    return {
        "call_id": f"{number}@example.com",
        "from_tag": "1",
        "from": "sip:+442079460101@example.com",
        "to": "sip:+447700900051@example.com",
        "dst_ip": "203.0.113.7",
        "start_time": str(end_s - 60),
        "end_time": str(end_s),
        "sip_code": "200",
    }


@pytest.fixture(scope="module")
def carrier(tmp_path_factory):
    folder = tmp_path_factory.mktemp("carrier")
    deck = folder / "rates.csv"
    deck.write_text("prefix,destination,rate,currency\n44,United Kingdom,0.01,EUR\n")
    with virtual_carrier(folder, at_present=True) as alpha:
        alpha.command("partner", "add", "beta", "--trunk", "203.0.113.0/24", "--their-prices", deck)
        alpha.post_cdrs([cdr()])
        alpha.wait_until_idle()
    return alpha.carrier.path


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """A node with all its files in one directory, under other names than the manual's where an option names them."""
    home = tmp_path_factory.mktemp("node") / "alpha"
    home.mkdir()
    for words in (["a.pem"], ["b.pem"], ["govern.pem"], ["--secret", "member-secret"]):
        assert ctl("keygen", *words[:-1], home / words[-1]).is_ok
    member = f"alpha:1:{home}/a.pub:{home}/b.pub:{home}/govern.pub"
    assert ctl("genesis", "new", "--name", "trial", "--member", member, "--out", home / "chain.json").is_ok
    created = ctl("token", "new", "proxy", "--role", "cdr", "--file", home / "access.json")
    token = next(word for word in created.output.split() if word.startswith("lt_"))
    files = {
        "genesis": "chain.json",
        "data": "data",
        "key": "a.pem",
        "submit_key": "b.pem",
        "member_secret": "member-secret",
        "tokens": "access.json",
    }
    lines = [f'{option} = "{home / name}"' for option, name in files.items()]
    (home / "node.toml").write_text("\n".join([*lines, 'api = "127.0.0.1:0"', 'listen = "127.0.0.1:0"']))

    async def record_a_call():
        async with running_node(load_config({}, {}, home / "node.toml")) as running:
            client = Client(f"http://{running.api}", token)
            await asyncio.to_thread(client.submit, [cdr()], path="/v1/ingest/kamailio")

    asyncio.run(record_a_call())
    return home


@pytest.fixture
def intact(tmp_path):
    """Return a function that puts a directory back as it was when the function first got it."""
    copy = tmp_path / "intact"
    homes = []

    def put_back(home):
        if not homes:
            homes.append(home)
            shutil.copytree(home, copy)
        shutil.rmtree(home)
        shutil.copytree(copy, home)

    yield put_back
    for home in homes:
        put_back(home)


@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.parametrize("kind", ["node", "carrier"])
def test_damage_to_a_needed_file_keeps_the_earlier_backup(request, intact, tmp_path, kind, damage):
    home = request.getfixturevalue(kind)
    backup = tmp_path / "backup"
    assert ctl("backup", home, backup).is_ok
    intact(home)
    good = backup.read_bytes()
    unnoticed = []
    for path in sorted(path for path in home.rglob("*") if path.is_file() and path.stat().st_size):
        name = f"{path.relative_to(home)} {damage}"
        if matches(path.relative_to(home), DISPENSABLE[kind]) or matches(name, OPTIONAL):
            continue
        DAMAGES[damage](path)
        if ctl("backup", "--check", home).is_ok:
            unnoticed.append(f"{name}, in a snapshot")
        result = ctl("backup", home, backup, "--force")
        if result.is_ok or backup.read_bytes() != good:
            unnoticed.append(name)
            backup.write_bytes(good)
        intact(home)
    assert unnoticed == []


@pytest.mark.parametrize(("kind", "data"), [("node", "data"), ("carrier", "chains/alpha-own/data")])
def test_partial_backups_stay_verified_but_a_lost_vault_does_not(request, intact, tmp_path, kind, data):
    home = request.getfixturevalue(kind)
    intact(home)
    (home / "govern.pem").unlink()
    for words in ([home], [home, "--no-chain"], [home / data], [home / data, "--no-chain"]):
        result = ctl("backup", *words, tmp_path / "backup", "--force")
        assert (result.is_ok, "warning" in result.output) == (True, False), result.output
    shutil.rmtree(home / data / "vault")
    assert "the vault is missing" in ctl("backup", home, tmp_path / "backup", "--force").output


@pytest.mark.parametrize("damage", DAMAGES)
def test_carrier_is_restored_without_the_dispensable_files(carrier, intact, tmp_path, damage):
    intact(carrier)
    for path in list(filter(Path.is_file, carrier.rglob("*"))):
        if matches(path.relative_to(carrier), DISPENSABLE["carrier"]):
            DAMAGES[damage](path)
    assert ctl("backup", carrier, tmp_path / "backup").is_ok
    assert ctl("restore", tmp_path / "backup", tmp_path / "restored").is_ok
    with virtual_machine(at_present=True) as machine:
        alpha = VirtualCarrier(tmp_path, "alpha", machine)
        alpha.continue_in(tmp_path / "restored")
        alpha.start()
        try:
            alpha.post_cdrs([cdr(2)])
            # A restored node signs nothing for two minutes.
            alpha.advance(150)
            alpha.wait_until_idle()
            assert "alpha pays beta 0.02 EUR" in alpha.command("account", "beta")
        finally:
            alpha.stop()


def test_a_node_whose_vault_lacks_what_its_spool_has_passed_on_fails(node, intact, tmp_path):
    intact(node)
    write_cursor(node / "data" / "spool", SpoolPosition(segment=1, offset=0, sequence=5))
    result = ctl("backup", node, tmp_path / "backup")
    assert (result.is_ok, "data/spool" in result.output) == (False, True), result.output


def test_key_outside_the_backup_is_named(node, intact, tmp_path):
    intact(node)
    moved = (node / "b.pem").rename(tmp_path / "b.pem")
    (node / "node.toml").write_text((node / "node.toml").read_text().replace(str(node / "b.pem"), str(moved)))
    result = ctl("backup", node, tmp_path / "backup")
    assert (result.is_ok, f"{moved} is not in the backup" in result.output) == (True, True)


def test_valid_key_in_the_place_of_the_submit_key_fails(node, intact, tmp_path):
    intact(node)
    shutil.copy(node / "govern.pem", node / "b.pem")
    result = ctl("backup", node, tmp_path / "backup")
    assert (result.is_ok, "b.pem: this is not a submit key of alpha" in result.output) == (False, True)


def test_key_in_a_hardware_token_is_no_missing_file(node, intact, tmp_path):
    intact(node)
    config = node / "node.toml"
    config.write_text(config.read_text().replace(str(node / "b.pem"), "pkcs11:token=ledger;object=submit"))
    result = ctl("backup", node, tmp_path / "backup")
    assert (result.is_ok, "pkcs11" in result.output) == (True, False)


def test_protected_node_is_verified_as_far_as_the_passphrase_is_known(node, intact, tmp_path, phrases):  # noqa: F811
    intact(node)
    (node / "govern.pem").unlink()
    assert ctl("passphrase", node, "--new-passphrase-file", phrases.file("a long test phrase")).is_ok
    phrases.give()
    assert ctl("backup", node, tmp_path / "first").output.endswith("no passphrase was given\n")
    phrases.give("a long test phrase")
    assert ctl("backup", node, tmp_path / "second").output.endswith(" MB, verified\n")
    phrases.give()
    with (node / "node.toml").open("a") as config:
        config.write(f'\npassphrase_file = "{phrases.file("a long test phrase")}"\n')
    assert ctl("backup", node, tmp_path / "third").output.endswith(" MB, verified\n")


FILE_OPTIONS = [
    option.name
    for option in fields(NodeConfig)
    if option.metadata["parse"] is parse_path
    and option.name not in {"data", "agent_spool", "settle_folder", "passphrase_file"}
]


def test_file_of_every_option_is_checked(node, intact, tmp_path):
    intact(node)
    config = tomllib.loads((node / "node.toml").read_text())
    added = [option for option in FILE_OPTIONS if option not in config]
    for option in added:
        (node / option).write_bytes(bytes(10))
    with (node / "node.toml").open("a") as file:
        file.writelines(f'\n{option} = "{node / option}"' for option in added)
    output = ctl("backup", node, tmp_path / "backup").output
    assert "api_tls_key" in added
    assert [option for option in added if f"{node / option}: " not in output] == []


def test_empty_api_key_of_a_carrier_fails(carrier, intact, tmp_path):
    intact(carrier)
    shutil.copy(carrier / "tls.pem", carrier / "api.pem")
    shutil.copy(carrier / "tls.key", carrier / "api.key")
    settings = tomlkit.parse((carrier / "carrier.toml").read_text()).unwrap()
    settings |= {"api_tls_certificate": "api.pem", "api_tls_key": str(carrier / "api.key")}
    (carrier / "carrier.toml").write_text(tomlkit.dumps(settings))
    assert ctl("backup", carrier, tmp_path / "backup").is_ok
    (carrier / "api.key").write_text("")
    assert f"{carrier}/api.key: " in ctl("backup", carrier, tmp_path / "backup", "--force").output
    assert f"{carrier}/api.key: " in ctl("backup", "--check", carrier).output
    assert f"{carrier}/api.key: " in ctl("backup", "--check", tmp_path / "backup.unverified").output
    assert ctl("backup", "--check", tmp_path / "backup").is_ok
    (carrier / "carrier.toml").write_text(tomlkit.dumps(settings | {"settlement": {"webhook_file": "hook"}}))
    assert f"{carrier}/hook: the file is missing" in ctl("backup", "--check", carrier).output


@pytest.mark.parametrize("then", ["backup", "start"])
def test_copies_of_a_killed_backup_are_deleted(carrier, intact, tmp_path, then):
    intact(carrier)
    (target := tmp_path / "target").mkdir()
    program = """import os, sys
from ledgerd.cli import ledgerctl
from ledgerd.doctor import backup_check
backup_check.examine_copies = lambda *_: os._exit(9)
ledgerctl.app(sys.argv[1:])"""
    environment = {name: value for name, value in os.environ.items() if name != "TMPDIR"}
    command = [sys.executable, "-c", program, "backup", carrier, target / "monday"]
    assert subprocess.run(command, env=environment, check=False).returncode == 9
    assert list(target.rglob("node.pem"))
    if then == "backup":
        assert ctl("backup", carrier, tmp_path / "tuesday").is_ok
    else:
        with virtual_machine(at_present=True) as machine:
            (tmp_path / "run").mkdir()
            alpha = VirtualCarrier(tmp_path / "run", "alpha", machine)
            alpha.continue_in(carrier)
            alpha.start()
            alpha.stop()
    assert [*target.iterdir(), *carrier.rglob("copy-*")] == []
