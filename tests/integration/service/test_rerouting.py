"""Gamma's trunk was assigned to beta. One correction moves its calls to gamma's account, and bills none twice."""

import base64
import json
from contextlib import ExitStack
from datetime import timedelta
from functools import partial

import pytest
from typer.testing import CliRunner

from ledger.errors import LedgerError
from ledgerd.cli import ledgerctl
from tests.integration.service.billing_model import NUMBERS, Agreement, Call
from tests.integration.service.whole_way_kit import OWN_ADDRESS, RefusedError, TwoServices, until, until_equal
from tests.virtual.dates import START

pytestmark = pytest.mark.usefixtures("virtual_machine")

NOON = START.replace(hour=12, minute=0, second=0, microsecond=0) - timedelta(3)
DAY = NOON.date()
BETA, GAMMA, DELTA, UNASSIGNED = "192.0.2.1", "192.0.2.2", "192.0.2.3", "198.51.100.9"
ERASED = "+33199005678"


@pytest.fixture
def pairs(tmp_path, monkeypatch):
    """Alpha with beta, gamma and delta. A second costs a cent."""
    with TwoServices(tmp_path, monkeypatch) as two, ExitStack() as stack:
        others = [two.with_partner(name) for name in ("gamma", "delta")]
        for pair in others:
            pair.beta.start()
            stack.callback(pair.beta.stop)
        for pair in (two, *others):
            pair.agree(Agreement(DAY, "UTC", 1).deck, first_day=str(DAY))
        yield two, *others


def assign(alpha, *addresses):
    alpha.set_trunks([{"field": "address", "value": address} for address in addresses])


def cdr(alpha, seconds, source, target, **fields):
    call = Call(f"call-{seconds}", "alpha", NOON.timestamp() + seconds, seconds, NUMBERS[0])
    return alpha.cdr(call, target, src_ip=source, **fields)


def post_invite_and_bye(alpha, seconds):
    """Send an incoming call as two CDRs."""
    whole = cdr(alpha, seconds, GAMMA, OWN_ADDRESS, to_tag="b")
    common = {
        name: whole[name] for name in ("call_id", "from_tag", "to_tag", "sip_code", "from", "to", "src_ip", "dst_ip")
    }
    lines = [
        common | {"method": "INVITE", "time": float(whole["start_time"]), "setup_time": whole["setup_time"]},
        common | {"method": "BYE", "time": float(whole["end_time"])},
    ]
    alpha.post_to_agent("kamailio-acc", lines)


def reroute(alpha, *options):
    words = ["correction", "reroute", "beta", str(DAY), "--reason", "Wrong trunk", *options]
    return CliRunner().invoke(ledgerctl.app, [*words, "--home", str(alpha.carrier.path)])


def test_withdrawn_calls_reach_their_new_partner_once(pairs, monkeypatch):
    with_beta, with_gamma, with_delta = accounts = [pair.alpha for pair in pairs]
    alpha = with_beta
    assign(with_beta, BETA, GAMMA)
    assign(with_delta, DELTA)
    alpha.send(
        [
            cdr(alpha, 1, OWN_ADDRESS, BETA),
            cdr(alpha, 10, OWN_ADDRESS, GAMMA),
            cdr(alpha, 20, UNASSIGNED, GAMMA),
            cdr(alpha, 40, DELTA, GAMMA),
            cdr(alpha, 80, GAMMA, OWN_ADDRESS, sensitive="1"),
            cdr(alpha, 400, OWN_ADDRESS, GAMMA) | {"from": f"sip:{ERASED}@example.com"},
        ]
    )
    post_invite_and_bye(alpha, 200)
    until_equal(lambda: [account.total() for account in accounts], [1 + 10 + 20 + 40 - 200 + 400, 0, -40])
    routed = {"in_account": (7, 711), "unpriced": (1, 80)}
    until_equal(alpha.outcomes, routed)
    alpha.command("erase", ERASED, "--reason", "On request")
    assert "correction reroute beta" in alpha.command("trunks", "remove", "beta", GAMMA)
    assign(with_gamma, GAMMA)

    request = {"partner": "beta", "period": str(DAY), "reason": "Wrong trunk"}
    preview = until(
        lambda: alpha.settlement("/corrections/reroute", request | {"is_preview": True}),
        lambda preview: preview["withdrawn"] == 5,
    )
    assert (preview["passed_on"], preview["corrections"]) == (4, [])
    assert [(calls["reason"], calls["calls"]) for calls in preview["stranded"]] == [("erased", 1), ("sensitive", 1)]
    with monkeypatch.context() as patch:
        patch.setattr("ledgerd.agent.chain_agent.ChainAgent.record_window_ms", 86_400_000)
        stranded = json.loads(reroute(alpha, "--dry-run", "--json").stdout)["stranded"]
    assert [(calls["reason"], calls["calls"]) for calls in stranded] == [
        ("erased", 1),
        ("sensitive", 1),
        ("too_old", 4),
    ]
    assert alpha.outcomes() == routed

    def interrupt(*_, **__):
        raise LedgerError("interrupted")

    with monkeypatch.context() as patch:
        patch.setattr("ledgerd.carrier.billing.corrections.rerouting.send_changes", interrupt)
        with pytest.raises(RefusedError, match="interrupted"):
            alpha.settlement("/corrections/reroute", request)
    alpha.stop()
    alpha.start()
    until_equal(with_gamma.total, 10 + 20 + 40 - 200)
    output = until(lambda: reroute(alpha), lambda result: result.exit_code == 0).stdout
    assert "Calls passed on to another partner: 4." in output
    assert "1 call cannot be passed on, because the CDRs of sensitive calls are not stored" in output
    # The held call is passed on once. The others are passed on again, and recognised.
    until_equal(alpha.outcomes, {"in_account": (7, 711), "corrected": (5, 350), "duplicates": (3, 250)})
    until_equal(lambda: [account.total() for account in accounts], [1 + 400, 10 + 20 + 40 - 200, -40])
    assert "do not change any call" in str(reroute(alpha).exception)

    file = {"name": "calls.csv", "data": base64.b64encode(b"call_id,seconds\ncall-40,35\n").decode()}
    until(
        lambda: with_gamma.settlement("/corrections", request | {"partner": "gamma", "kind": "correct", "file": file})
    )
    assign(with_gamma)
    assign(with_beta, BETA, GAMMA)
    until(lambda: alpha.settlement("/corrections/reroute", request))
    until_equal(lambda: [account.total() for account in accounts], [1 + 10 + 20 + 35 - 200 + 400, 0, -40])


def test_a_supplier_that_was_really_the_customer_passes_its_side_to_another_chain(pairs):
    with_beta, with_gamma, with_delta = accounts = [pair.alpha for pair in pairs]
    assign(with_beta, BETA)
    assign(with_gamma, GAMMA)
    with_beta.send([cdr(with_beta, 10, BETA, GAMMA)])
    until_equal(lambda: [account.total() for account in accounts], [-10, 10, 0])
    assign(with_beta)
    assign(with_gamma, BETA)
    assign(with_delta, GAMMA)
    for account, calls in zip(accounts, ("1 call", "2 calls", "1 call"), strict=True):
        (obstacle,) = (each for each in account.review(DAY)["obstacles"] if each["kind"] == "misrouted")
        assert f"may be wrong by {calls}" in obstacle["text"]
    for account in (with_gamma, with_beta):
        request = {"partner": account.partner, "period": str(DAY), "reason": "Wrong trunks"}
        assert until(partial(account.settlement, "/corrections/reroute", request))["stranded"] == []
    until_equal(lambda: [account.total() for account in accounts], [0, -10, 10])
    until_equal(lambda: with_beta.request("GET", "/v1/reconciliation")["items"], [])
