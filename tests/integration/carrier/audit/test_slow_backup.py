"""A backup passes its audit even if work goes on while its settlement database is copied."""

from contextlib import contextmanager
from decimal import Decimal

from ledgerd.carrier.audit.audit import audit_carrier
from ledgerd.carrier.audit.units import ALL_DAYS
from ledgerd.cli.ctl import backup
from tests.integration.carrier.audit.kit import CLOSED_DAY, AuditedCarrier, calls_on
from tests.integration.legs.kit import amounts_of
from tests.integration.service.virtual_kit import virtual_carrier

CALLS = calls_on(CLOSED_DAY, 0)
LATE_CALLS = calls_on(CLOSED_DAY, 50)


def audit_slow_backup(tmp_path, monkeypatch, late_calls):
    copy_database = backup._copy_database

    @contextmanager
    def copy_slowly(*arguments):
        with copy_database(*arguments) as copy:
            yield copy
        if late_calls:
            alpha.deliver(late_calls, "live")
        alpha.close(CLOSED_DAY)
        alpha.request("GET", "/v1/money")
        alpha.advance(120)

    monkeypatch.setattr(backup, "_copy_database", copy_slowly)
    with virtual_carrier(tmp_path, kind=AuditedCarrier) as alpha:
        alpha.add_partners()
        alpha.deliver(CALLS, "live")
        file = alpha.back_up()
    return audit_carrier(file, ALL_DAYS)


def test_a_closing_is_in_the_backup(tmp_path, monkeypatch):
    report = audit_slow_backup(tmp_path, monkeypatch, [])
    assert report.ok, report
    assert Decimal(report.balances[0].balance) == amounts_of(CALLS)["beta"]


def test_billed_calls_that_the_copy_lacks_accuse_nobody(tmp_path, monkeypatch):
    report = audit_slow_backup(tmp_path, monkeypatch, LATE_CALLS)
    assert report.problems == []
    assert not report.ok
