"""The doctor names a background job that fails, and stops doing so once it succeeds."""

import shutil

import pytest

from ledgerd.doctor.service_findings import examine_service
from tests.integration.operations.test_backup_verification import cdr
from tests.integration.service.virtual_kit import virtual_carrier


@pytest.fixture
def alpha(tmp_path):
    deck = tmp_path / "rates.csv"
    deck.write_text("prefix,destination,rate,currency\n44,United Kingdom,0.01,EUR\n")
    with virtual_carrier(tmp_path, at_present=True) as alpha:
        alpha.command("partner", "add", "beta", "--trunk", "203.0.113.0/24", "--their-prices", deck)
        alpha.post_cdrs([cdr()])
        alpha.wait_until_idle()
        yield alpha


def failing_jobs(alpha):
    return [finding.what for finding in examine_service(alpha.carrier, timeout_s=30) if finding.check == "jobs"]


def test_records_table_that_cannot_be_written_is_reported_until_it_can(alpha):
    assert failing_jobs(alpha) == []
    table = alpha.carrier.own_chain.data / "records"
    alpha.stop()
    shutil.rmtree(table)
    table.write_text("not a directory")
    alpha.restart()
    alpha.post_cdrs([cdr(2)])
    alpha.wait_until_idle()
    assert any(
        what.startswith("records table: adding new blocks") and str(table) in what for what in failing_jobs(alpha)
    )
    table.unlink()
    alpha.advance(130)
    assert failing_jobs(alpha) == []


def test_unreadable_terms_are_reported_until_they_are_restored(alpha):
    (step,) = alpha.carrier.own_chain.settlement.rglob("00000001")
    alpha.stop()
    intact = step.read_bytes()
    step.write_bytes(bytes(len(intact)))
    alpha.restart()
    alpha.advance(10)
    assert any(what.startswith("reading agreed terms") and "beta" in what for what in failing_jobs(alpha))
    step.write_bytes(intact)
    alpha.restart()
    alpha.advance(10)
    assert failing_jobs(alpha) == []
