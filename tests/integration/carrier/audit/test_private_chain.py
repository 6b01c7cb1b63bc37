"""The audit of an account on a chain with a partner: a rate notice, a correction, a late call and a wrong statement."""

import shutil
import time
from datetime import UTC, datetime
from decimal import Decimal
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from ledgerd.carrier.audit.audit import audit_carrier
from ledgerd.carrier.audit.export import write_export
from ledgerd.carrier.audit.text_report import describe_report
from ledgerd.carrier.billing.postings.entries import Cause
from ledgerd.carrier.billing.postings.posting import _Poster
from tests.integration.carrier.audit.kit import run_sql
from tests.integration.legs.kit import upload
from tests.integration.service.billing_model import Agreement, Call
from tests.integration.service.test_whole_way import DAYS, at
from tests.integration.service.whole_way_kit import TwoServices, until, until_equal
from tests.virtual.machine import virtual_machine

ADDRESS, DEAR, CHEAP = "192.0.2.1", "12025550100", "12025559999"
DATABASE = "chains/beta/settlement/calls.duckdb"
WRONG_STATEMENT = f"account beta, {DAYS[3]}: the agreed statements differ from the incoming calls"
pytestmark = pytest.mark.xdist_group("private_chain_audit")


def deliver(two, calls, *, only=None):
    for one in [only] if only else two.both:
        one.send([one.cdr(call, ADDRESS) for call in calls])
    time.sleep(20)


def overcharge(poster, draft=_Poster.draft):
    made = draft(poster)
    surcharge = replace(made.entries[0], causes=int(Cause.RECOUNT), calls=0, seconds=0, amount=10_000)
    return made._replace(entries=[*made.entries, surcharge])


@pytest.fixture(scope="module")
def audited(tmp_path_factory):
    """Return alpha's directory. Both carriers have signed 1.00 too much for the last of three days."""
    with virtual_machine(), TwoServices(tmp_path_factory.mktemp("pair"), None) as two:
        for one in two.both:
            one.set_trunks([{"field": "address", "value": ADDRESS}])
        two.agree(Agreement(None, "", 1).deck, first_day=str(DAYS[0]), notice_days=0)
        senders = ["alpha", "beta", "beta", "beta"]
        deliver(two, [Call(f"c{n}", name, at(DAYS[max(n, 1)], n + 1), 100 + n, DEAR) for n, name in enumerate(senders)])
        deliver(two, [Call("single", "beta", at(DAYS[1], 9), 7, CHEAP)], only=two.beta)
        until(lambda: two.settle(two.beta, DAYS[1], difference="1.00"))
        deliver(two, [Call("late", "beta", at(DAYS[1], 10), 50, CHEAP)])
        correction = {"partner": "beta", "period": str(DAYS[2]), "kind": "correct", "reason": "A lost BYE"}
        two.alpha.settlement("/corrections", correction | {"file": upload("call_id,seconds\nc2,90\n")})
        today = str(datetime.fromtimestamp(time.time(), UTC).date())
        notice = {"partner": "beta", "file": upload(Agreement(None, "", 2).deck), "effective": today}
        two.alpha.settlement("/rates", notice)
        time.sleep(90)
        deliver(two, [Call("noticed", "beta", time.time() - 40, 30, DEAR)])
        until(lambda: two.settle(two.alpha, DAYS[2], difference="9.00"))
        with patch.object(_Poster, "draft", overcharge):
            two.settle(two.alpha, DAYS[3])
        until_equal(lambda: two.alpha.review(DAYS[3])["state"], "agreed")
    return two.alpha.carrier.path


def test_only_the_wrong_statement_is_found_and_the_open_call_is_listed(audited):
    report = audit_carrier(audited)
    assert list(map(str, report.problems)) == [f"{WRONG_STATEMENT} (expected 5.15 EUR, found 6.15 EUR)"]
    (account,) = report.accounts
    revenue = Decimal("0.05") * (101 + 90 + 103) + Decimal("0.01") * 50 + Decimal("0.10") * 30
    assert (account.open_calls, Decimal(account.revenue), Decimal(account.cost)) == (1, revenue, 5)
    unproven = [(each.count, each.amounts) for each in report.not_checked if each.what.startswith("On chain")]
    assert unproven == [(1, {"EUR": "3.00"}), (1, {"EUR": "0.07"})]


def test_the_balance_has_agreed_statements_that_are_not_booked_yet(audited, tmp_path):
    home = shutil.copytree(audited, tmp_path / "alpha")
    for name in ("books.log", "books.head"):
        (home / name).unlink(missing_ok=True)
    charged, surcharge = Decimal("0.05") * (101 + 90 + 103) + Decimal("0.01") * (50 + 7), 1
    for source in (audited, home):
        (balance,) = audit_carrier(source).balances
        assert (balance.partner, Decimal(balance.balance)) == ("beta", charged + surcharge - 5)
    write_export(home, tmp_path / "export")
    unchecked = audit_carrier(tmp_path / "export").not_checked
    assert [each.count for each in unchecked if each.what.startswith("Agreed statements")] == [3]


@pytest.mark.parametrize(
    ("change", "what"),
    [
        (f"prefix = '{CHEAP[:8]}', price_ours = 0.6, price_theirs = 0.6", "the destination differs"),
        ("prefix = '1', price_ours = 0.6, price_theirs = 0.6", "the price does not follow"),
        ("direction = 'outgoing', price_ours = 1.5, price_theirs = 1.5", "the direction differs"),
        ("outcome = 'duplicate'", "marked as a duplicate, but no other record"),
        ("price_theirs = 1.5", "the price does not follow from the agreed rates (expected 3.00 EUR"),
    ],
    ids=["destination", "fewer digits", "direction", "duplicate", "rate before the notice"],
)
def test_a_changed_open_call_is_named(audited, tmp_path, change, what):
    home = shutil.copytree(audited, tmp_path / "alpha")
    query = f"UPDATE settled SET {change} WHERE talk_ms_ours = 30000 RETURNING record_ours, record_theirs"
    (places,) = run_sql(home / DATABASE, query)
    problems = map(str, audit_carrier(home).problems)
    assert any(what in problem and any(place in problem for place in places) for problem in problems)


def test_an_export_is_signed_without_a_chain_of_the_carriers_own_and_lists_unread_calls(audited, tmp_path):
    home, export = shutil.copytree(audited, tmp_path / "alpha"), tmp_path / "export"
    write_export(home, export)
    assert (report := audit_carrier(export)).problems == []
    assert "its own audit, with the vault, found 1 problem when" in list(describe_report(report))[1]
    emptied = "DELETE FROM settled", "DELETE FROM record", "DELETE FROM closed_day"
    run_sql(home / DATABASE, "UPDATE about SET height = 0", *emptied)
    assert [each.count for each in audit_carrier(home).not_checked if "yet to price" in each.what] == [6]
