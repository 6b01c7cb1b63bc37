"""docs/operate/snapshots.md: snapshots of processes under load are checked, audited and restored."""

import json
import os
import random
import re
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack, closing
from pathlib import Path
from types import SimpleNamespace

import duckdb
import pytest
from harness.warm_start import start_speaking

from consensus.rows import WAIT_PREFIX
from ledger.storage.leveldb import LevelStore
from ledgerd.backup.books_gap import read_books_gap
from ledgerd.base.runtime.clock import format_time, now_ms
from ledgerd.base.runtime.spool_gap import read_gap
from ledgerd.carrier.audit.audit import audit_carrier
from ledgerd.carrier.audit.text_report import describe_report
from tests.integration.documented_commands import ROOT
from tests.integration.operations.snapshot_kit import copy_stopped, ctl, fingerprint, succeed, under_load
from tests.integration.service.virtual_kit import VirtualCarrier
from tests.kits.carrier_kit import CLOCK_VARIABLES, free_addresses, make_carrier
from tests.kits.service_kit import Served, kamailio_cdr, serving
from tests.kits.waiting import WAIT_S, wait_until
from tests.virtual.machine import virtual_machine

END_MS = now_ms() - 600_000
CALLER = "+442071838750"
BTRFS_STAND_IN = f"""#!{sys.executable}
import os, pathlib, shutil, sys, types
from tests.integration.operations.snapshot_kit import copy_stopped
if sys.argv[2] == "delete":
    shutil.rmtree(sys.argv[3])
else:
    copy_stopped([types.SimpleNamespace(pid=int(os.environ["SERVICE_PID"]))], *map(pathlib.Path, sys.argv[4:]))
"""


def cdrs(numbers):
    """Return calls of one minute, each to another number."""
    callee = "sip:+4477009{:05d}@example.net".format
    return [kamailio_cdr(f"{n}@a", "10.0.0.1", "203.0.113.7", end_ms=END_MS, to=callee(n)) for n in numbers]


def add_partner(service, folder):
    deck = folder / "rates.csv"
    deck.write_text("prefix,destination,rate,currency\n44,United Kingdom,1.00,EUR\n")
    home = service.carrier.path
    words = "--trunk", "203.0.113.0/24", "--their-prices", deck, "--from", "yesterday", "--home", home
    succeed("partner", "add", "beta", *words)


def count_billed(service):
    days = service.get("/v1/reconciliation")["days"]
    return sum(day["outcomes"].get(name, {"calls": 0})["calls"] for day in days for name in ("billed", "to_be_billed"))


def check_audit(directory):
    report = audit_carrier(directory)
    assert report.ok, "\n".join(describe_report(report))


def check_each_call_once(home, folder, *, acknowledged, sent):
    """Run a restored service: it has the acknowledged calls, and after all were resent, each of them once."""

    def owed_euros():
        alpha.wait_until_idle()
        return float(re.search(r"alpha pays beta ([\d,.]+) EUR", alpha.command("account", "beta"))[1].replace(",", ""))

    folder.mkdir()
    with virtual_machine(at_present=True) as machine:
        alpha = VirtualCarrier(folder, "alpha", machine)
        alpha.continue_in(home)
        alpha.start()
        try:
            alpha.advance(15)
            report = ctl("doctor", "--home", home)
            assert not report.is_ok
            for expected in ("may be incomplete", "resen"):
                assert expected in report.output
            # A restored node signs nothing for two minutes.
            alpha.advance(150)
            assert acknowledged <= owed_euros() <= sent
            alpha.post_cdrs(cdrs(range(sent)))
            assert owed_euros() == sent
            alpha.command("books", "confirm", "--yes")
            alpha.audit()
        finally:
            alpha.stop()


def waits_to_sign(data):
    with closing(LevelStore(data, create=False)) as store:
        return bool(list(store.scan(WAIT_PREFIX, WAIT_PREFIX + b"\xff" * 21)))


@pytest.fixture(scope="module")
def service_snapshots(tmp_path_factory):
    """Snapshots of a volume with a service, which no longer exists."""
    folder, draw, snapshots = tmp_path_factory.mktemp("service"), random.Random(1), []
    (volume := folder / "volume").mkdir()
    with serving(make_carrier(volume, "alpha")) as service:
        add_partner(service, folder)
        with under_load(lambda numbers: service.post_cdrs(cdrs(numbers))) as load:
            service.until(lambda: count_billed(service))
            for number in range(3):
                time.sleep(draw.uniform(0, 3))
                before, time_ms = load.acknowledged, now_ms()
                path = copy_stopped([service.process], volume, folder / f"snapshot{number}")
                snapshots.append(SimpleNamespace(path=path, time_ms=time_ms, acknowledged=before, sent=load.sent))
        assert "has this directory open" in ctl("backup", "--check", volume).output
    volume.rename(folder / "later")
    return snapshots


@pytest.mark.parametrize("number", range(3))
def test_snapshot_of_a_service_is_checked_audited_and_restored(service_snapshots, tmp_path, monkeypatch, number):
    monkeypatch.setattr("ledgerd.doctor.snapshot_check.LINKED_BYTES_MIN", 2_000)
    snapshot, home = service_snapshots[number], tmp_path / "new/alpha"
    before = fingerprint(snapshot.path)
    for directory in (snapshot.path, snapshot.path / "alpha"):
        assert succeed("backup", "--check", directory).endswith(" MB, verified\n")
    check_audit(snapshot.path)
    output = succeed("restore", snapshot.path, tmp_path / "new", "--time", format_time(snapshot.time_ms))
    assert fingerprint(snapshot.path) == before
    assert "books confirm" in output
    assert {read_books_gap(home).from_ms, read_gap(home / "agent").from_ms} == {snapshot.time_ms // 1000 * 1000}
    assert waits_to_sign(home / "chains/alpha-own/data")
    check_each_call_once(home, tmp_path / "run", acknowledged=snapshot.acknowledged, sent=snapshot.sent)


def test_erased_number_is_found_in_a_snapshot(service_snapshots, tmp_path):
    snapshot = service_snapshots[-1].path
    home = shutil.copytree(snapshot.with_name("later") / "alpha", tmp_path / "alpha")
    chain = home / "chains/alpha-own"
    vault = "--vault", chain / "data/vault", "--member-secret", chain / "secret", "--subject", CALLER
    succeed("vault", "shred", *vault, "--reason", "request")
    before = fingerprint(snapshot)
    result = ctl("vault", "verify", *vault, "--backup", snapshot)
    assert re.search(rf"LEFT {snapshot}: .* with erased data", result.output), result.output
    assert fingerprint(snapshot) == before


@pytest.mark.parametrize(
    "name", ["secret", "carrier.toml", "*/node.pem", "*/data/vault/keys-*l", "*/segments/*", "*/db/CURRENT"]
)
def test_damage_in_a_snapshot_is_named(service_snapshots, tmp_path, name):
    snapshot = shutil.copytree(service_snapshots[-1].path, tmp_path / "snapshot")
    path = next((snapshot / "alpha").glob(name.replace("*/", "**/", 1)))
    path.write_bytes(bytes(path.stat().st_size))
    before = fingerprint(snapshot)
    result = ctl("backup", "--check", snapshot)
    assert (result.is_ok, f"{snapshot}/alpha/" in result.output) == (False, True), result.output
    assert fingerprint(snapshot) == before


def test_damaged_block_of_a_database_that_still_opens_is_found(service_snapshots, tmp_path):
    snapshot = shutil.copytree(service_snapshots[-1].path, tmp_path / "snapshot")
    (path,) = snapshot.rglob("calls.duckdb")
    with duckdb.connect(path) as db:
        db.execute("CREATE TABLE later AS SELECT hash(range) AS value FROM range(50_000); CHECKPOINT")
        (block,) = db.execute("SELECT max(block_id) FROM pragma_storage_info('later')").fetchone()
    with path.open("r+b") as file:
        file.seek(3 * 4096 + block * 65_536 + 100)
        file.write(b"damage")
    duckdb.connect(path, read_only=True).close()
    assert f"{path}: cannot read the settlement database" in ctl("backup", "--check", snapshot).output


def test_links_are_followed_only_inside_a_snapshot(service_snapshots, tmp_path):
    snapshot = shutil.copytree(service_snapshots[-1].path, tmp_path / "snapshot")
    secret = snapshot / "alpha/secret"
    secret.rename(snapshot / "kept")
    secret.symlink_to("../kept")
    succeed("backup", "--check", snapshot)
    secret.unlink()
    secret.symlink_to(service_snapshots[-1].path / "alpha/secret")
    for words in (["backup", "--check", snapshot], ["restore", snapshot, tmp_path / "new", "--time", "2026-01-01"]):
        assert "leads out of the snapshot" in ctl(*words).output


@pytest.mark.parametrize(
    ("words", "problem"),
    [
        (["--in-place"], "--time is required"),
        (["--in-place", "--time", "yesterday"], "invalid time"),
        (["--in-place", "--time", "2999-01-01"], "in the future"),
        (["--time", "2026-01-01"], "exactly one of"),
        (["{}/new", "--time", "2026-01-01"], "inside the snapshot"),
    ],
)
def test_incomplete_restore_command_changes_nothing(service_snapshots, words, problem):
    snapshot = service_snapshots[0].path
    before = fingerprint(snapshot)
    assert problem in ctl("restore", snapshot, *(word.format(snapshot) for word in words)).output
    assert fingerprint(snapshot) == before


def write_config(path, **options):
    path.write_text("".join(f"{name} = {json.dumps(value, default=str)}\n" for name, value in options.items()))


def test_snapshot_of_a_node_and_an_agent_needs_nothing_of_the_live_volume(tmp_path):
    volume, draw = tmp_path / "volume", random.Random(2)
    (etc := volume / "etc").mkdir(parents=True)
    for words in (["a.pem"], ["b.pem"], ["--secret", "member-secret"]):
        succeed("keygen", *words[:-1], etc / words[-1])
    member = f"alpha:1:{etc}/a.pub:{etc}/b.pub"
    succeed("genesis", "new", "--name", "trial", "--member", member, "--out", etc / "chain.json")
    created = succeed("token", "new", "a", "--role", "cdr", "--role", "transactions", "--file", etc / "access.json")
    token = next(word for word in created.split() if word.startswith("lt_"))
    (etc / "token").touch(0o600)
    (etc / "token").write_text(token)
    api, listen, embedded, intake = free_addresses(4)
    keys = {"genesis": etc / "chain.json", "submit_key": etc / "b.pem", "member_secret": etc / "member-secret"}
    of_node = {"data": volume / "data", "key": etc / "a.pem", "tokens": etc / "access.json", "api": api}
    of_node |= {"listen": listen, "agent_spool": volume / "embedded", "agent_listen": embedded}
    write_config(etc / "node.toml", **keys, **of_node)
    of_agent = {"spool": volume / "spool", "nodes": [f"http://{api}"], "member": "alpha", "listen": intake}
    write_config(etc / "agent.toml", **keys, **of_agent, token_file=etc / "token", ingest_tokens=etc / "access.json")

    def post(numbers):
        for address, own in ((embedded, numbers[::2]), (intake, numbers[1::2])):
            http = Served(None, None, None)
            status, body = http.request("POST", "/v1/ingest/kamailio", cdrs(own), token=token, base=f"http://{address}")
            assert status == 202, body

    with ExitStack() as stack:
        processes, snapshots = [], []
        for name, command in (("node", ["ledgerd.cli.ledgerd"]), ("agent", ["ledgerd.cli.agent.agent", "run"])):
            log = tmp_path / f"{name}.log"
            errors = stack.enter_context(log.open("ab"))
            processes.append(
                stack.enter_context(start_speaking(*command, "--config", etc / f"{name}.toml", log=errors))
            )
            stack.callback(processes[-1].kill)
            wait_until(log.read_text, lambda log=log: '"ready"' in log.read_text())
        with under_load(post) as load:
            wait_until(
                lambda: load.error, lambda: all(any(volume.glob(f"{name}/vault/keys-*")) for name in ("data", "spool"))
            )
            for number in range(3):
                time.sleep(draw.uniform(0.5, 1.5))
                snapshots.append(copy_stopped(processes, volume, tmp_path / f"snapshot{number}"))
    # Anything that still reads the live volume fails.
    for path in filter(Path.is_file, volume.rglob("*")):
        path.write_bytes(b"")
    for snapshot in snapshots:
        before = fingerprint(snapshot), fingerprint(volume)
        assert re.fullmatch(
            r".* MB, verified\n", re.sub(r".*during a write\n", "", succeed("backup", "--check", snapshot))
        )
        assert (fingerprint(snapshot), fingerprint(volume)) == before
    assert "is not in the snapshot" in ctl("backup", "--check", snapshots[0] / "data").output
    (snapshots[0] / "etc/token").write_text("")
    (snapshots[0] / "spool/vault/vault.sqlite").unlink()
    output = ctl("backup", "--check", snapshots[0]).output
    assert ("snapshot0/etc/token: " in output, "snapshot0/spool/vault/vault.sqlite: " in output) == (True, True)
    shutil.rmtree(volume)
    snapshots[1].rename(volume)
    succeed("restore", volume, "--in-place", "--time", "2026-01-01T01:00+01:00")
    assert waits_to_sign(volume / "data")
    assert {read_gap(volume / name).from_ms for name in ("embedded", "spool")} == {1_767_225_600_000}


@pytest.mark.system("restic", "jq")
@pytest.mark.timeout(900)
def test_recipe_with_restic_survives_a_lost_disk(tmp_path):
    """With its temporary directory on btrfs, this takes real snapshots."""
    page = (ROOT / "docs/operate/snapshots.md").read_text()
    home, programs = tmp_path / "lib/ledgerd-serve", tmp_path / "bin"
    page = re.sub(r"/(var/lib|var/cache|etc|mnt/backup)/", lambda match: f"{tmp_path}/{match[1].split('/')[-1]}/", page)
    page = re.sub(r"(?m)^(systemctl|chown) .*\n", "", page)
    script, set_up, restore, expire = re.findall(r"(?s)```sh\n(.*?)```", page)
    for name in ("lib", "etc", "bin"):
        (tmp_path / name).mkdir()
    (tmp_path / "etc/ledgerd-snapshot.env").write_text(re.search(r"(?s)```ini\n(.*?)```", page)[1])
    (tmp_path / "etc/ledgerd-snapshot.password").write_text("a test password")
    path = os.pathsep.join([str(programs), str(Path(sys.executable).parent), os.environ["PATH"]])
    environment = {"PATH": path, "PYTHONPATH": os.pathsep.join([str(ROOT), str(ROOT / "scripts")]), **CLOCK_VARIABLES}

    def run(commands):
        commands = f"{set_up.splitlines()[0]}\n{commands}"
        done = subprocess.run(
            ["sh", "-ec", commands], env=environment, capture_output=True, text=True, timeout=3 * WAIT_S, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    if "real" not in run(f"btrfs subvolume create {home} && echo real || mkdir {home}"):
        (programs / "btrfs").write_text(BTRFS_STAND_IN)
        (programs / "btrfs").chmod(0o700)
    carrier = make_carrier(tmp_path, "alpha")
    shutil.copytree(carrier.path, home, dirs_exist_ok=True)
    run(set_up)
    with serving(type(carrier).open(home)) as service:
        environment["SERVICE_PID"] = str(service.process.pid)
        add_partner(service, tmp_path)
        with under_load(lambda numbers: service.post_cdrs(cdrs(numbers)), batch=5) as load:
            service.until(lambda: count_billed(service))
            assert "verified" in run(script)
            acknowledged = load.acknowledged
            assert "using parent snapshot" in run(script)
    run(expire)
    assert len(json.loads(run("restic snapshots --json"))) == 1
    shutil.rmtree(home)
    assert "books confirm" in run(restore)
    check_audit(home)
    check_each_call_once(home, tmp_path / "run", acknowledged=acknowledged, sent=load.sent)
