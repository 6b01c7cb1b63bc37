"""Whatever stops a call on its way shows in its age, and no backup of a damaged store counts as verified."""

import sqlite3
from contextlib import closing
from unittest.mock import patch

import pytest
from typer.testing import CliRunner

from ledger.errors import StoreError
from ledgerd.cli import ledgerctl
from ledgerd.doctor.findings import Level
from ledgerd.doctor.service_findings import examine_service
from tests.integration.legs.kit import Carrier, amounts_of, make_calls
from tests.integration.service.virtual_kit import virtual_carrier
from tests.kits.waiting import WAIT_S

CALLS = make_calls(6)
STAGES = {
    "router": "ledgerd.carrier.mediation.router.router.Router.step",
    "chain": "ledgerd.agent.delivery.outbox.Outbox.load",
    "account": "ledgerd.carrier.billing.accounts.follower.AccountFollower.catch_up",
}
PAGE_BYTES = 4_096


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as carrier:
        carrier.add_partners()
        carrier.deliver(CALLS[:3], "live")
        yield carrier


def urgent_findings(alpha):
    return [finding for finding in examine_service(alpha.carrier, timeout_s=WAIT_S) if finding.level is Level.BAD]


@pytest.mark.parametrize("stage", STAGES)
def test_the_age_of_a_stuck_call_is_reported_until_it_arrives(alpha, stage):
    with patch(STAGES[stage], side_effect=StoreError("the disk is failing")):
        alpha.post_cdrs(call.cdr() for call in CALLS[3:])
        alpha.advance(360)
        status = alpha.request("GET", "/v1/chains")
        assert 300_000 < status["oldest_call_age_ms"] < 365_000
        assert "stuck" in [task["kind"] for task in status["tasks"]]
        assert ("delivery", "service") in [(finding.check, finding.about) for finding in urgent_findings(alpha)]
    alpha.advance(120)
    assert alpha.request("GET", "/v1/chains")["oldest_call_age_ms"] == 0
    assert alpha.close_day() == amounts_of(CALLS)


def test_held_calls_and_an_idle_service_have_no_age(alpha):
    alpha.post_cdrs([CALLS[3].cdr() | {"src_ip": "192.0.2.99", "dst_ip": "192.0.2.98"}])
    alpha.restart(after_s=3_600)
    alpha.advance(90)
    status = alpha.request("GET", "/v1/chains")
    assert (status["calls"]["unassigned"], status["oldest_call_age_ms"]) == (1, 0)


def zero_page(path, offset):
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(bytes(min(PAGE_BYTES, path.stat().st_size - offset)))


def zero_table(path, name):
    query = "SELECT (rootpage - 1) * page_size FROM sqlite_master, pragma_page_size WHERE name = ?"
    with closing(sqlite3.connect(path)) as db:
        (offset,) = db.execute(query, (name,)).fetchone()
    zero_page(path, offset)


def test_the_doctor_names_the_routers_damaged_vault(alpha):
    alpha.stop()
    zero_table(alpha.carrier.spool / "vault/vault.sqlite", "delivered_call")
    alpha.start()
    alpha.post_cdrs(call.cdr() for call in CALLS[3:])
    alpha.advance(20)
    assert any("agent/vault/vault.sqlite" in finding.what for finding in urgent_findings(alpha))


def test_a_backup_of_any_damaged_store_is_written_but_fails(alpha, tmp_path):
    alpha.close_day()
    alpha.stop()
    backup = tmp_path / "backups" / "nightly"
    backup.parent.mkdir()
    assert alpha.run("backup", backup).endswith(", verified\n")
    intact = backup.read_bytes()
    for pattern, damage, named in (
        ("agent/vault/vault.sqlite", lambda path: zero_table(path, "delivered_call"), "agent/vault/vault.sqlite"),
        ("chains/*/data/vault/vault.sqlite", lambda path: zero_table(path, "piece"), "data/vault/vault.sqlite"),
        ("chains/*/data/vault/keys-*", lambda path: path.write_bytes(b""), "data/vault/keys-"),
        ("chains/*/data/db/*.log", lambda path: zero_page(path, 0), "alpha-own/data/db"),
        ("chains/*/data/db/*.log", lambda path: zero_page(path, PAGE_BYTES), "alpha-own/data/db"),
        ("chains/*/data/segments/*", lambda path: zero_page(path, 100), "alpha-own/data"),
        ("chains/*/settlement/accounts/beta/*/calls-*", lambda path: zero_page(path, 40), "/calls-"),
        ("chains/*/settlement/accounts/beta/*/prices-totals-*", lambda path: zero_page(path, 40), "/prices-totals-"),
        ("chains/*/settlement/accounts/beta/*/rates.sqlite", lambda path: zero_page(path, PAGE_BYTES), "/beta/"),
        ("chains/*/settlement/accounts/beta/*/rates.sqlite", lambda path: zero_page(path, 0), "/rates.sqlite"),
        ("chains/*/settlement/calls.duckdb", lambda path: zero_page(path, 0), "/calls.duckdb"),
        ("chains/*/settlement/calls.duckdb", lambda path: zero_page(path, 3 * PAGE_BYTES), "/calls.duckdb"),
    ):
        path = max(alpha.carrier.path.glob(pattern))
        contents = path.read_bytes()
        damage(path)
        result = CliRunner().invoke(ledgerctl.app, ["backup", str(alpha.carrier.path), str(backup), "--force"])
        path.write_bytes(contents)
        assert "failed verification" in str(result.exception), (pattern, result.output, result.exception)
        assert named in result.output
        assert sorted(file.name for file in backup.parent.iterdir()) == ["nightly", "nightly.unverified"]
        assert backup.read_bytes() == intact
        backup.with_suffix(".unverified").unlink()
