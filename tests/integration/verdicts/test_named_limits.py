"""What single commands must say about a chain, a vault, a backup or a standby that they have not seen."""

import json
import shutil
import time
from datetime import timedelta
from unittest.mock import patch

import pytest

from ledger.errors import StoreError
from ledgerd.backup import whole_backup
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.backoffice.payments import anchoring
from ledgerd.carrier.upkeep.standby.follower import try_update
from ledgerd.doctor.standby_findings import examine_standby
from tests.integration.verdicts.kit import ADDRESSES, ERASED, OWN, PERSON, age, remove, run, succeed, world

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


def test_backup_says_whether_it_includes_the_governance_key(world):
    assert "including the governance key" in succeed("ledgerctl", "backup", "alpha", "with.backup")
    shutil.move("alpha/govern.pem", "offline.pem")
    assert "including the governance key" not in succeed("ledgerctl", "backup", "alpha", "without.backup")


def ask_doctor(world):
    world.alpha.start()
    try:
        time.sleep(15)
        return run("ledgerctl", "doctor", "--home", "alpha").out
    finally:
        world.alpha.stop()


@pytest.mark.parametrize("table", ["[partners.beta]", '[trunks.b]\npartner = "beta"'], ids=["assigned", "declared"])
def test_a_lost_chain_is_named_however_its_partners_trunk_was_entered(world, table):
    world.alpha.carrier.trunks.write_text(f'{table}\naddress = ["{ADDRESSES["beta"]}"]')
    shutil.rmtree("alpha/chains/beta")
    assert "the chain with beta" in succeed("ledger-verify", "carrier", "alpha").splitlines()[0].lower()
    earlier = (world.root / BACKUP).read_bytes()
    assert run("ledgerctl", "backup", "alpha", BACKUP, "--force").status == 1
    assert (world.root / BACKUP).read_bytes() == earlier


def test_doctor_reports_a_lost_chain_even_without_recent_calls(world):
    shutil.rmtree("alpha/chains/beta")
    with patch("ledgerd.doctor.service_findings.examine_reconciliation", return_value=[]):
        assert "has trunks, but no chain or account" in ask_doctor(world)


def test_doctor_accepts_a_chain_that_was_moved_out_as_the_manual_says(world):
    shutil.move("alpha/chains/beta", "separate")
    assert "directory is missing" in ask_doctor(world)
    for words in (f"remove beta {ADDRESSES['beta']}", f"add alpha b --address {ADDRESSES['beta']} --billed-elsewhere"):
        succeed("ledgerctl", "trunks", *words.split(), "--home", "alpha")
    listed = world.root / "alpha/chains.list"
    listed.write_text(listed.read_text().replace("beta\n", ""))
    assert "beta" not in ask_doctor(world)


def test_a_lost_chain_is_named_although_no_trunk_leads_to_it(world):
    world.alpha.carrier.trunks.write_text("")
    shutil.rmtree("alpha/chains/beta")
    assert "Chain beta, which chains.list names" in run("ledger-verify", "carrier", "alpha").out
    assert run("ledgerctl", "backup", "alpha", BACKUP, "--force").status == 1
    erasure = run("ledgerctl", "erase", "+442079469999", "--verify", "--home", "alpha")
    assert (erasure.status, "chain beta" in erasure.out) == (1, True), erasure
    assert "this chain has been lost" in ask_doctor(world)


def test_snapshot_without_the_own_chains_index_fails(world):
    shutil.rmtree(world.root / "alpha/chains/alpha-own/data/db")
    outcome = run("ledgerctl", "backup", "--check", "alpha")
    assert (outcome.status, "the chain's blocks are missing" in outcome.err) == (1, True), outcome


@pytest.mark.parametrize(("mishap", "is_started"), [(remove, False), (age, False), (remove, True), (age, True)])
def test_backup_of_books_that_lack_anchored_lines_fails_until_they_are_confirmed(world, mishap, is_started):
    for name in ("alpha/books.log", "alpha/books.head"):
        mishap(world.root / name, world.older / name)
    try:
        if is_started:
            world.alpha.start()
            time.sleep(30)
        for words in (["alpha", BACKUP, "--force"], ["--check", "alpha"])[: 1 if is_started else 2]:
            outcome = run("ledgerctl", "backup", *words)
            assert (outcome.status, "books.log: the books lack entries" in outcome.err) == (1, True), outcome
        if is_started:
            world.alpha.command("books", "confirm", "--yes")
            succeed("ledgerctl", "backup", "alpha", BACKUP, "--force")
    finally:
        world.alpha.stop()


def test_backup_passes_if_the_chain_anchors_more_books_meanwhile_and_so_does_that_of_its_restore(world, monkeypatch):
    copy_service = whole_backup._copy_service
    payments = ["payments record gamma --date today --reference TR-1 --amount 5 --direction sent"]

    def copy_after_a_payment(*arguments, **options):
        if payments:
            time.sleep(1)
            world.alpha.command(*payments.pop().split())
            time.sleep(30)
        return copy_service(*arguments, **options)

    monkeypatch.setattr(whole_backup, "_copy_service", copy_after_a_payment)
    world.alpha.start()
    try:
        time.sleep(15)
        succeed("ledgerctl", "backup", "alpha", BACKUP, "--force")
    finally:
        world.alpha.stop()
    assert "books.log ends before checkpoint" in run("ledger-verify", "carrier", BACKUP).err
    succeed("ledgerctl", "restore", BACKUP, "restored")
    succeed("ledgerctl", "backup", "restored", "again.backup")


def test_backup_of_an_outdated_intake_fails(world):
    age(world.root / "alpha/agent", world.older / "alpha/agent")
    for words in (["alpha", BACKUP, "--force"], ["--check", "alpha"]):
        outcome = run("ledgerctl", "backup", *words)
        assert (outcome.status, "agent/vault: the vault is older" in outcome.err) == (1, True), outcome


def test_authority_without_any_time_stamp_is_named():
    for words in (("carrier", BACKUP), ("statement", "files/statement.zip")):
        verdict = succeed("ledger-verify", *words, "--timestamp-ca", "alpha/tls.pem").splitlines()[0]
        assert "time stamps, of which" in verdict.partition("not checked: ")[2]


def test_doctor_reports_failed_anchoring_until_it_succeeds(world):
    def fail(*_arguments):
        raise StoreError("the disk has failed")

    def is_reported():
        time.sleep(30)
        return "anchoring the books has been failing" in run("ledgerctl", "doctor", "--home", "alpha").out

    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(anchoring, "read_anchor", fail)
            world.alpha.start()
            assert is_reported()
        assert not is_reported()
    finally:
        world.alpha.stop()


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
    (link := world.root / "files/backups/weekly").symlink_to(world.older / "files/backups")
    assert search()[1][0].startswith("?    files/backups/weekly: not checked")
    link.unlink()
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
        assert "standby: has not received" in run("ledgerctl", "erase", PERSON, "--dry-run", "--home", "alpha").out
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


def test_comparison_names_the_direction_only_if_that_leaves_calls_out(world):
    header = "start,called,duration_seconds,direction\n"
    outbound, inbound = (
        "2026-12-01T10:00:00Z,+442079460001,60,outbound\n",
        "2026-12-01T11:00:00Z,+4420794602,9,inbound\n",
    )
    (world.root / "theirs.csv").write_text("start,called,duration_seconds\n2026-12-01T10:00:00Z,+442079460001,60\n")
    for rows, end in ((outbound, "."), (outbound + inbound, ", with the filter direction=outbound.")):
        (world.root / "ours.csv").write_text(header + rows)
        out = succeed("ledgerctl", "compare", "--ours", "ours.csv", "--theirs", "theirs.csv")
        assert f"every call matches{end}" in out


@pytest.mark.parametrize("mistake", [("--period", "2026-11"), ("--timezone", "Nowhere"), ("--columns", "called")])
def test_comparison_names_its_filter_and_leaves_no_earlier_verdict(world, mistake):
    reports = "--json", "report.json", "--html", "report.html"
    words = "compare", "--ours", "files/ours.csv", "--theirs", "files/theirs.csv", "--where", "called=*1", *reports
    assert "every call matches, with the filter called=*1" in succeed("ledgerctl", *words)
    assert run("ledgerctl", *words, *mistake).status == 1
    assert json.loads((world.root / "report.json").read_text())["ok"] is False
    assert "The check failed" in (world.root / "report.html").read_text()
