"""What single commands must say about a chain, a vault, a backup or a standby that they have not seen."""

import json
import shutil
import time
from datetime import timedelta

import pytest

from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.standby.follower import try_update
from ledgerd.doctor.standby_findings import examine_standby
from tests.integration.verdicts.kit import ERASED, OWN, PERSON, run, succeed, world

__all__ = ["world"]
pytestmark = pytest.mark.xdist_group("verdicts")
BACKUP = "files/backups/nightly.backup"


@pytest.fixture(autouse=True)
def in_world(world, monkeypatch):
    world.put_back()
    monkeypatch.chdir(world.root)


@pytest.mark.parametrize(
    ("lost", "is_started"),
    [(f"{OWN}/data", True), ("alpha/agent", True), (f"{OWN}/data/vault", True), ("alpha/chains/beta", False)],
)
def test_backup_of_a_service_that_has_lost_a_part_keeps_the_earlier_one(world, lost, is_started):
    earlier = (world.root / BACKUP).read_bytes()
    shutil.rmtree(lost)
    try:
        if is_started:
            world.alpha.start()
            time.sleep(15)
        outcome = run("ledgerctl", "backup", "alpha", BACKUP, "--force")
    finally:
        world.alpha.stop()
    assert (outcome.status, (world.root / BACKUP).read_bytes() == earlier) == (1, True), outcome
    assert (world.root / f"{BACKUP}.unverified").exists()


def test_backup_without_chains_says_so_and_passes():
    line = succeed("ledgerctl", "backup", "alpha", BACKUP, "--force", "--no-chain")
    assert line.partition("MB, ")[2].startswith("verified; not checked: the blocks of ")
    assert line.endswith("alpha/chains/beta/data, left out by --no-chain\n")


def test_audit_names_the_days_after_its_backup_and_judges_no_period_without_any(world):
    for first_day, status in ((world.today, 0), (world.today + timedelta(1), 2)):
        period = f"{first_day}..{world.today + timedelta(9)}"
        outcome = run("ledger-verify", "carrier", BACKUP, period, "--json", "report.json")
        unchecked = [item["what"] for item in json.loads((world.root / "report.json").read_text())["not_checked"]]
        assert outcome.status == status
        assert any(
            what.startswith(f"The time after the backup's last block, dated {world.today}") for what in unchecked
        )


def test_max_age_applies_to_the_open_chains_of_a_carrier():
    time.sleep(7_200)
    assert run("ledger-verify", "carrier", BACKUP, "--max-age", "30d").status == 0
    outcome = run("ledger-verify", "carrier", BACKUP, "--max-age", "1h")
    assert (outcome.status, outcome.out.count("more than 1h ago")) == (1, 2)


def test_export_for_an_auditor_needs_every_vault():
    shutil.rmtree(f"{OWN}/data/vault")
    outcome = run("ledgerctl", "audit-export", "export", "--home", "alpha")
    assert (outcome.status, "the vault is missing" in outcome.err) == (1, True)
    assert "not checked: the source" in succeed("ledgerctl", "audit-export", "export", "--home", "alpha", "--no-vault")


def test_backup_files_in_a_directory_are_searched_for_erased_data(world):
    def search():
        vault = "--vault", f"{OWN}/data/vault", "--member-secret", f"{OWN}/secret"
        outcome = run("ledgerctl", "vault", "verify", *vault, "--subject", ERASED, "--backup", "files/backups")
        return outcome.status, sorted(line[:40] for line in outcome.out.splitlines() if "files/backups" in line)

    assert search() == (0, ["ok   files/backups/nightly.backup: no er"])
    shutil.copy(world.older / BACKUP, "files/backups/earlier.backup")
    (world.root / "files/backups/oldest.backup.gz").write_bytes(b"\x1f\x8b")
    status, lines = search()
    assert (status, [line[:28] for line in lines]) == (
        1,
        ["FAIL not checked: files/back", "LEFT files/backups/earlier.b", "ok   files/backups/nightly.b"],
    )


def test_erasure_names_the_standby_until_that_has_received_it(world):
    alpha, standby = world.alpha, world.root / "standby"

    def is_named_by_doctor():
        return any(finding.about == "erasure" for finding in examine_standby(alpha.carrier.path, now_ms()))

    alpha.start()
    try:
        time.sleep(15)
        succeed("ledgerctl", "standby", "join", alpha.command("standby", "invite").split()[-1], "--home", standby)
        assert not is_named_by_doctor()
        for _ in range(2):
            outcome = run("ledgerctl", "erase", PERSON, "--reason", "letter", "--home", "alpha")
            assert (outcome.status, "LEFT standby: has not received" in outcome.out) == (1, True)
            assert ("nothing is left" not in outcome.out, is_named_by_doctor()) == (True, True)
        shutil.copytree(standby, world.root / "outdated")
        time.sleep(1)
        assert [try_update(standby), try_update(standby)] == ["", ""]
        assert not is_named_by_doctor()
    finally:
        alpha.stop()
    for home, has_person in ((world.root / "outdated", True), (standby, False)):
        assert "erasures after" in succeed("ledgerctl", "standby", "promote", "--primary-is-off", "--home", home)
        assert ("To be erased" in run("ledgerctl", "erase", PERSON, "--dry-run", "--home", home).out) == has_person


def test_comparison_of_a_period_without_calls_is_refused_and_replaces_its_report(world):
    words = "compare", "--ours", "files/ours.csv", "--theirs", "files/theirs.csv", "--json", "report.json", "--period"
    assert "every call matches in 2026-12" in succeed("ledgerctl", *words, "2026-12")
    outcome = run("ledgerctl", *words, "2026-11")
    assert (outcome.status, "neither file has calls in the period" in outcome.err) == (1, True)
    assert json.loads((world.root / "report.json").read_text())["ok"] is False
