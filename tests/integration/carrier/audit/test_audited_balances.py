"""The audit's balances and later changes agree with the statement of account, also for a period that has ended."""

import re
from datetime import timedelta
from decimal import Decimal

import pytest

from ledgerd.carrier.audit.audit import audit_carrier
from ledgerd.carrier.audit.text_report import describe_report
from ledgerd.carrier.audit.units import parse_period
from tests.integration.carrier.audit.kit import CLOSED_DAY, DROPPED_DAY, PAID, AuditedCarrier, calls_on
from tests.integration.legs.kit import DAY, amounts_of
from tests.integration.service.virtual_kit import virtual_carrier

FIRST_CALLS, SECOND_CALLS = calls_on(DROPPED_DAY, 0), calls_on(CLOSED_DAY, 10)
FEE, CREDIT = Decimal("7.00"), Decimal("0.10")
pytestmark = pytest.mark.xdist_group("audited_balances")


@pytest.fixture(scope="module")
def alpha(tmp_path_factory):
    """Return a carrier that has made entries for two closed days afterwards, and whose payment was returned."""
    with virtual_carrier(tmp_path_factory.mktemp("balances"), kind=AuditedCarrier) as carrier:
        carrier.add_partners()
        carrier.deliver(FIRST_CALLS + SECOND_CALLS, "live")
        carrier.close(DROPPED_DAY)
        carrier.close(CLOSED_DAY)
        payment = carrier.pay("1", PAID)
        returned = {"reason": "Returned", "returned_on": str(DAY + timedelta(3))}
        carrier.request("POST", f"/v1/payments/{payment['id']}/reversal", returned)
        carrier.run("note", "credit", "beta", DROPPED_DAY, CREDIT, "--reason", "credit-note")
        carrier.run("books", "fee", "beta", FEE, "--issued-by", "us", "--period", CLOSED_DAY, "--reference", "fee")
        carrier.advance(30)
        carrier.stated = {
            day: Decimal(re.search(r"closing balance (\S+)", carrier.run("books", "show", "beta", day))[1])
            for day in (DROPPED_DAY, CLOSED_DAY, DAY, DAY + timedelta(3))
        }
        carrier.stop()
    return carrier


def audit(alpha, day):
    report = audit_carrier(alpha.carrier.path, parse_period(str(day)))
    assert report.ok, report.problems
    return report


def test_the_balance_at_the_end_of_a_period_is_that_of_the_statement_of_account(alpha):
    first = amounts_of(FIRST_CALLS)["beta"] - CREDIT
    both = first + amounts_of(SECOND_CALLS)["beta"] + FEE
    assert list(alpha.stated.values()) == [first, both, both - PAID, both]
    assert {day: Decimal(audit(alpha, day).balances[0].balance) for day in alpha.stated} == alpha.stated


def test_the_report_dates_the_balances_and_says_that_a_period_has_no_calls(alpha):
    text = "\n".join(describe_report(audit(alpha, DAY)))
    assert f"Balances at the end of {DAY} (positive" in text
    assert "Answered calls\n  none\n" in text


def test_entries_that_were_made_for_a_period_after_its_end_are_later_changes(alpha):
    (change,) = audit(alpha, DROPPED_DAY).changes
    assert (change.what, "admin" in change.actor) == (f"Entered the credit note of 0.10 EUR for {DROPPED_DAY}", True)
    assert [change.what for change in audit(alpha, DAY).changes] == [f"Reversed the payment of 0.30 EUR dated {DAY}"]
