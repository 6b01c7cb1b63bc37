"""A call that the service has acknowledged is on its period's statement, or stops it. Later calls do not."""

import asyncio
import threading
from datetime import datetime, time, timedelta
from zoneinfo import ZoneInfo

import pytest

from ledgerd.agent.delivery.delivery import Delivery
from ledgerd.carrier.billing.statements.account_state import AccountState
from ledgerd.carrier.mediation.router.router import Router
from tests.integration.service.billing_model import Call
from tests.integration.service.test_invoice_checks import BETA, deck
from tests.integration.service.whole_way_kit import (
    OWN_ADDRESS,
    RefusedError,
    Service,
    cents_from_alpha,
    until_equal,
)
from tests.virtual.dates import START

pytestmark = pytest.mark.usefixtures("virtual_machine")

DAY, ZONE = START.date() - timedelta(3), "America/New_York"
END_S = int(datetime.combine(DAY + timedelta(1), time(), ZoneInfo(ZONE)).timestamp())
"""The calls just before and after the period's end are on the same day in UTC."""


@pytest.fixture
def alpha(tmp_path):
    """A second costs one cent. The account has a call of 100 s."""
    service = Service(tmp_path, "alpha")
    service.chain = "beta-own"
    service.start()
    try:
        terms = {"terms": {"billing_timezone": ZONE}, "answers": {"rate_unit": "minute"}}
        service.request(
            "POST", "/v1/partners", {"partner": "beta", "trunks": [BETA], "their_prices": deck("0.60")} | terms
        )
        send(service, END_S - 3_600, 100)
        until_equal(lambda: review(service), (100, []))
        yield service
    finally:
        service.stop()


def send(alpha, start_s, seconds, **fields):
    call = Call(f"c{seconds}", "alpha", start_s, seconds, f"442079460{seconds:03}")
    assert alpha.send([alpha.cdr(call, BETA, **fields)])[0] < 300


def send_part(alpha, call_id, method, time_s):
    part = {"callid": call_id, "method": method, "time": time_s, "from_tag": "a", "to_tag": "b", "sip_code": "200"}
    part |= {"from": "sip:+33199001234@a", "to": "sip:+442079460000@b", "src_ip": OWN_ADDRESS, "dst_ip": BETA}
    assert alpha.post_to_agent("kamailio-acc", [part])[0] < 300


def review(alpha):
    statement = alpha.settlement(f"/statements/beta/{DAY}")
    return cents_from_alpha(statement["payments"]), [each["kind"] or each["code"] for each in statement["obstacles"]]


def close(alpha, **accepted):
    alpha.sign(DAY, "send", **accepted)
    return review(alpha)[0]


def stall(monkeypatch, kind, name):
    """Make a coroutine method wait until the returned event is set."""
    released, method = threading.Event(), getattr(kind, name)

    async def stalled(*arguments, **options):
        while not released.is_set():  # noqa: ASYNC110 - another thread sets it
            await asyncio.sleep(0.02)
        return await method(*arguments, **options)

    monkeypatch.setattr(kind, name, stalled)
    return released


def test_a_cdr_that_is_not_routed_yet_stops_the_closing(alpha, monkeypatch):
    released = stall(monkeypatch, Router, "_deliver")
    try:
        send(alpha, END_S - 60, 20)
        with pytest.raises(RefusedError, match="not yet in the account"):
            close(alpha)
    finally:
        released.set()
    until_equal(lambda: review(alpha), (120, []))
    assert close(alpha) == 120


def test_only_calls_of_the_period_stop_it_on_their_way_to_the_chain(alpha, monkeypatch):
    # A restart ends the minute for which the first call counts as recent.
    alpha.stop()
    alpha.start()
    until_equal(lambda: review(alpha), (100, []))
    released = stall(monkeypatch, Delivery, "_choose_node")
    try:
        send(alpha, END_S + 60, 30)
        until_equal(lambda: alpha.outcomes().get("waiting"), (1, 30))
        assert review(alpha) == (100, [])
        send(alpha, END_S - 60, 20)
        until_equal(lambda: alpha.outcomes().get("waiting"), (2, 50))
        with pytest.raises(RefusedError, match="not yet in the account"):
            close(alpha)
    finally:
        released.set()
    until_equal(lambda: review(alpha), (120, []))


def test_closing_succeeds_while_later_calls_keep_arriving(alpha, monkeypatch):
    read_open_items, seconds = AccountState.read_open_items, iter(range(1, 100))

    def after_a_call(account, days):
        send(alpha, END_S + 86_400, next(seconds))
        send_part(alpha, f"running-{next(seconds)}", "INVITE", END_S + 1)
        return read_open_items(account, days)

    monkeypatch.setattr(AccountState, "read_open_items", after_a_call)
    assert close(alpha) == 100
    assert next(seconds) > 1


def test_an_incomplete_call_needs_confirmation(alpha):
    send_part(alpha, "long", "INVITE", END_S - 10)
    send_part(alpha, "without-start", "BYE", END_S - 10)
    send_part(alpha, "next-period", "BYE", END_S + 10)
    with pytest.raises(RefusedError, match="whose start or end has not arrived"):
        close(alpha, missing=1)
    send_part(alpha, "long", "BYE", END_S + 40)
    until_equal(lambda: review(alpha), (150, ["incomplete"]))
    assert close(alpha, missing=1) == 150


def test_a_call_that_waits_for_quality_reports_stops_the_closing(alpha, monkeypatch):
    monkeypatch.setattr("ledgerd.agent.building.call_assembly.JoinTimeouts.call_wait_ms", lambda *_: 3_600_000)
    send(alpha, END_S + 60, 30)
    send(alpha, END_S - 90, 0, sip_code="486")
    assert review(alpha) == (100, [])
    send(alpha, END_S - 60, 20)
    with pytest.raises(RefusedError, match=r"1 call \(0.3 minutes\) with beta not yet in the account"):
        close(alpha, missing=1)


def test_a_call_that_arrives_while_the_statement_is_drafted_is_billed(alpha, monkeypatch):
    read_open_items = AccountState.read_open_items

    def after_a_call(account, days):
        monkeypatch.setattr(AccountState, "read_open_items", read_open_items)
        send(alpha, END_S - 60, 20)
        until_equal(alpha.outcomes, {"in_account": (2, 120)})
        return read_open_items(account, days)

    monkeypatch.setattr(AccountState, "read_open_items", after_a_call)
    assert close(alpha) == 120
    until_equal(lambda: (account := alpha.account()) and (account.agreed, account.open), (120, 0))
