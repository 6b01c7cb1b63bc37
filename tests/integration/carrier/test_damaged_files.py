"""Whatever happens to a file of a carrier's directory, the balance is right, or the doctor names the file.

``LEDGERD_FILES='*'`` also starts the services once for each matching file and kind of damage, in about 15 minutes.
"""

import json
import os
import shutil
import time
from contextlib import ExitStack, suppress
from fnmatch import fnmatch
from pathlib import Path
from typing import NamedTuple

import msgspec
import pytest

from ledger.errors import LedgerError
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.cli.ctl.doctor import _examine_carrier
from ledgerd.doctor.findings import Level
from ledgerd.rating.periods import format_day
from tests.integration.carrier.settling_kit import (
    TODAY,
    TRUNKS,
    Call,
    Party,
    agree_on_rates,
    cents_from_alpha,
    owed_by_alpha,
)
from tests.kits.carrier_kit import FAST, make_carrier, make_chain

FIRST, SECOND = TODAY - 3, TODAY - 2
OLD, RECENT = [Call(FIRST, 101), Call(FIRST, 12, "beta")], [Call(SECOND, 203), Call(SECOND, 24, "beta")]
NEW = [Call(SECOND, 405), Call(SECOND, 46, "beta")]
DAMAGES = ("deleted", "truncated", "older")
IRREPLACEABLE = (
    *("carrier.toml", "agent.toml", "govern.pub", "tls.*", "secret", "tokens.json", "admin.token"),
    *("chains/beta/*.toml", "chains/beta/*.json", "chains/beta/*.pem", "chains/beta/secret"),
    *("chains/beta/settlement/keys", "chains/beta/data/vault/keys-*"),
)
DERIVED = (
    *("agent/watch/inbox.*", "*agent/cursor", "*agent/id", "*/vault/index-*", "*/vault/length-*"),
    *("chains/beta/data/records/*", "chains/beta/settlement/calls.duckdb*", "chains/beta/settlement/letters/*"),
)
OUTCOME_S = 25


class Scene(NamedTuple):
    """Two stopped carriers in ``live``, their copy in ``latest``, and alpha's earlier state in ``older``."""

    live: Path
    latest: Path
    older: Path

    @property
    def home(self):
        return self.live / "alpha"

    def reset(self):
        for name in ("alpha", "beta"):
            shutil.rmtree(self.live / name, ignore_errors=True)
            shutil.copytree(self.latest / name, self.live / name)

    def files(self, patterns=("*",)):
        home = self.latest / "alpha"
        names = (str(path.relative_to(home)) for path in home.rglob("*") if path.is_file())
        return sorted(name for name in names if any(fnmatch(name, pattern) for pattern in patterns))

    def damage(self, name, how):
        """Damage one of alpha's files; return False if that changes nothing."""
        path, older = self.home / name, self.older / name
        data = path.read_bytes()
        if how == "deleted":
            path.unlink()
            return True
        if how == "truncated" or older.exists():
            path.write_bytes(data[: len(data) // 2] if how == "truncated" else older.read_bytes())
        return path.read_bytes() != data

    def complaints(self):
        findings = _examine_carrier(self.home, "", 10)
        return [f"{each.about}: {each.what} -> {each.todo}" for each in findings if each.level is not Level.OK]


def drop_file(inbox, calls):
    name = f"{calls[0].seconds}.json"
    (inbox.parent / name).write_text(json.dumps([call.cdr("alpha") for call in calls]))
    (inbox.parent / name).rename(inbox / name)


def balance_of(alpha):
    period = f"{format_day(FIRST)}..{format_day(SECOND)}"
    status, statement = alpha.service.request("GET", f"/chains/beta/v1/settlement/statements/beta/{period}")
    return cents_from_alpha(statement["payments"]) if status == 200 else None


def wait_for_balance(alpha, calls):
    alpha.service.until(lambda: time.sleep(0.4) or balance_of(alpha) == owed_by_alpha(calls))


@pytest.fixture(scope="module")
def scene(tmp_path_factory):
    """Since the older copy, and the backup made with it, there have been a second agreement and more calls."""
    scene = Scene(*(tmp_path_factory.mktemp(name) for name in Scene._fields))
    carriers = [make_carrier(scene.live, name, settlement={"wait": 1}) for name in ("alpha", "beta")]
    make_chain(*carriers, parameters=msgspec.structs.replace(FAST, heartbeat_slots=20), partners=TRUNKS)
    inbox = scene.live / "inbox"
    inbox.mkdir()
    carriers[0].agent_config.write_text(f'[watch.inbox]\nsource = "kamailio"\ndirectory = "{inbox}"\nsettle_s = 0\n')
    with ExitStack() as stack:
        alpha, beta = (Party(carrier, stack) for carrier in carriers)
        beta.start()
        for day, calls in ((FIRST, OLD), (SECOND, RECENT)):
            alpha.start()
            alpha.wait_until_running("beta")
            beta.wait_until_running("alpha")
            beta.run("ledgerctl", "agreement", "mailbox")
            agree_on_rates(alpha, beta, day)
            drop_file(inbox, calls)
            beta.send(calls)
            alpha.wait_for_calls("beta", (day, day), 2, 2)
            if day == FIRST:
                alpha.run("ledgerctl", "backup", "alpha.backup")
                alpha.stop()
                shutil.copytree(scene.home, scene.older, dirs_exist_ok=True)
    for name in ("alpha", "beta"):
        shutil.copytree(scene.live / name, scene.latest / name)
    return scene


@pytest.fixture
def parties(scene):
    scene.reset()
    with ExitStack() as stack:
        yield [Party(Carrier.open(scene.live / name), stack) for name in ("alpha", "beta")]


def test_a_backup_from_before_an_agreement_is_completed_from_files_and_the_partners_keys(scene, parties):
    alpha, beta = parties
    shutil.rmtree(scene.home)
    alpha.run("ledgerctl", "restore", "alpha.backup")
    alpha.start()
    # The file in done/ is read again at once, when alpha cannot know about the second agreement yet.
    assert alpha.service.until(lambda: alpha.service.get("/v1/chains")["waiting"])["beta"]["calls"] == len(RECENT)
    beta.start()
    for party in parties:
        party.send(NEW)
    alpha.service.until(lambda: alpha.service.chain("beta")["missing_link_keys"])
    said = "\n".join(scene.complaints())
    assert "settlement/links lacks the link keys" in said
    assert "4 calls waiting (no link keys)" in said
    assert "lacks the CDRs from" in said
    assert 'ledgerd_service_chain_blocked{chain="beta",reason="link_keys"} 1' in alpha.service.get("/metrics")

    beta.run("ledgerctl", "agreement", "export-keys", "alpha", "keys.txt")
    assert "did not export it for you" in beta.run(
        "ledgerctl", "agreement", "import-keys", "alpha", "keys.txt", status=1
    )
    assert "of agreement 2." in alpha.run("ledgerctl", "agreement", "import-keys", "beta", "keys.txt")
    alpha.wait_for_calls("beta", (FIRST, SECOND), 6, 6)
    wait_for_balance(alpha, OLD + RECENT + NEW)
    alpha.run("ledgerctl", "resent")
    assert not [line for line in scene.complaints() if "lacks" in line]


def test_the_doctor_names_each_irreplaceable_file_while_the_service_is_down(scene):
    scene.reset()
    assert len(scene.complaints()) == 1
    for name in scene.files(IRREPLACEABLE):
        for how in DAMAGES:
            if scene.damage(name, how) and (name, how) != ("chains/beta/settlement/keys", "older"):
                assert any(str(scene.home / name) in line for line in scene.complaints()), (name, how)
            shutil.copy(scene.latest / "alpha" / name, scene.home / name)


def test_derived_files_are_rebuilt(scene, parties):
    alpha, _ = parties
    for name in scene.files(DERIVED):
        scene.damage(name, "truncated" if name != "chains/beta/agent/id" else "deleted")
    for party in parties:
        party.start()
        party.send(NEW)
    wait_for_balance(alpha, OLD + RECENT + NEW)
    assert "settlement database is unreadable" in alpha.service.log.read_text()
    assert "no fault tolerance left" not in alpha.service.log.read_text(), "a private chain needs both members"


def outcome_of(scene, name):
    """Run both services; return how the damage to a file has ended, or None if it has gone unnoticed."""
    with ExitStack() as stack:
        alpha, beta = (Party(Carrier.open(scene.latest / each), stack) for each in ("alpha", "beta"))
        for party in (beta, alpha):
            # The platform has its own copy of its token.
            token, party.carrier = (
                party.carrier.platform_token,
                Carrier(scene.live / party.name, party.carrier.settings),
            )
            party.carrier.platform_token = token
            with suppress(AssertionError, OSError, ValueError, LedgerError):
                party.start()
                party.send(NEW)
        # A database's own files are repaired or replaced together.
        named = Path(name).parent if Path(name).parent.name == "db" else Path(name)
        deadline_s, lines = time.monotonic() + OUTCOME_S, []
        try:
            while time.monotonic() < deadline_s:
                time.sleep(1.5)
                with suppress(AttributeError, OSError, LedgerError):
                    if balance_of(alpha) == owed_by_alpha(OLD + RECENT + NEW):
                        return "same balance"
                lines = scene.complaints()
                if naming := [line for line in lines if str(named) in line]:
                    return naming[0]
        finally:
            for party in (alpha, beta):
                if hasattr(party, "service"):
                    party.stop(kill=True)
        print(*lines, sep="\n")
    return None


@pytest.mark.skipif(not os.environ.get("LEDGERD_FILES"), reason="LEDGERD_FILES is not set")
@pytest.mark.timeout(7_200)
def test_every_file(scene):
    unnoticed = []
    for name in scene.files(os.environ["LEDGERD_FILES"].split()):
        for how in DAMAGES:
            scene.reset()
            if scene.damage(name, how):
                outcome = outcome_of(scene, name)
                print(f"{name} {how}: {outcome}", flush=True)
                unnoticed += [(name, how)] * (outcome is None)
    assert not unnoticed


def test_the_doctor_names_a_running_copy_and_a_partner_that_has_closed_the_chain(scene, parties, tmp_path):
    """Beta only dials out, so it has to reach alpha to say that it has closed the chain."""
    alpha, beta = parties
    beta.run("ledgerctl", "address", "alpha", "127.0.0.1:1")
    alpha.carrier.chain().write_peers([])
    beta.carrier.settings_file.write_text(
        beta.carrier.settings_file.read_text().replace(beta.carrier.settings.endpoint, "")
    )
    for party in parties:
        party.start()
    advice = "ledgerctl address alpha HOST:PORT"
    beta.service.until(lambda: any(advice in each.todo for each in _examine_carrier(beta.carrier.path, "", 10)))
    assert alpha.carrier.settings.endpoint in beta.run("ledgerctl", "address", "alpha", alpha.carrier.settings.listen)
    beta.wait_until_running("alpha")

    with ExitStack() as stack:
        copy = Party(make_carrier(tmp_path, "beta", dial_out=True), stack)
        shutil.copytree(scene.latest / "beta/chains", copy.carrier.chains_path, dirs_exist_ok=True)
        copy.start()
        beta.service.until(lambda: beta.service.chain("alpha")["has_second_node"])
        said = beta.run("ledgerctl", "doctor", "--quiet", status=1)
        assert f"a copy of {beta.carrier.path} is running" in said
        assert "unreachable" not in said

    beta.run("ledgerctl", "close", tmp_path / "alpha.closing", "--yes")
    alpha.service.until(lambda: alpha.service.chain("beta")["partner_absence"] == "closed")
    for party in parties:
        party.stop()
    alpha.start()
    alpha.service.until(lambda: alpha.service.chain("beta")["partner_absence"] == "closed")
    said = "\n".join(scene.complaints())
    assert "beta has closed this chain" in said
    assert "unreachable" not in said
