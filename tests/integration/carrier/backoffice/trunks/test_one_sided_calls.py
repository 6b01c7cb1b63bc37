"""A call whose CDR lacks a side is a task, and stops the accounts that it may belong to, until someone decides."""

from datetime import timedelta

import pytest

from tests.integration.carrier.backoffice.trunks.transit_kit import NOON, OWN, Transit, cdr, model, transit_carrier
from tests.integration.service.whole_way_kit import OWN_ADDRESS, RefusedError

ADDRESSES = {"beta": "192.0.2.1", "gamma": "192.0.2.2", "delta": "192.0.2.3", "omega": "192.0.2.4"}
BETA, GAMMA = ADDRESSES["beta"], ADDRESSES["gamma"]


@pytest.fixture
def alpha(tmp_path):
    """Beta and delta are customers, and gamma and omega suppliers."""
    customer, supplier = {"sells": False}, {"buys": False}
    with transit_carrier(tmp_path, beta=customer, delta=customer, gamma=supplier, omega=supplier) as carrier:
        for partner, address in ADDRESSES.items():
            carrier.command("trunks", "add", partner, address)
        carrier.wait_until_idle()
        yield carrier


def test_a_transit_call_without_a_side_stops_the_closing_until_it_has_one(alpha):
    alpha.post_cdrs(
        [
            cdr(0, 100, src_ip=BETA, dst_ip=GAMMA),
            cdr(1, 200, dst_ip=GAMMA),
            cdr(2, 400, dst_ip=GAMMA, account="d-1"),
            cdr(3, 800, src_ip=OWN_ADDRESS, dst_ip=GAMMA),
        ]
    )
    calls = [Transit("beta", "gamma", 100), Transit(OWN, "gamma", 800)]
    assert alpha.cents() == model([*calls, Transit("", "gamma", 200 + 400)])
    assert (alpha.tasks(), alpha.stopped()) == ({"no_customer": (2, "18.00")}, {"beta", "delta"})
    assert "name no customer for 2 calls to gamma" in alpha.command("trunks", "propose")
    with pytest.raises(RefusedError, match="no known customer"):
        alpha.account_request("beta", "balances", step="send")

    alpha.command("trunks", "add", "delta", "by-account", "--direction", "incoming", "--field", "account=d-*")
    alpha.wait_until_idle()
    assert alpha.tasks() == {"no_customer": (1, "6.00")}
    alpha.post_cdrs([cdr(1, 200, src_ip=BETA, dst_ip=GAMMA), cdr(5, 1_600, src_ip=BETA)])
    calls += [Transit("beta", "gamma", 200), Transit("delta", "gamma", 400), Transit("beta", "", 1_600)]
    alpha.advance(60)
    assert alpha.cents() == model(calls)
    assert (alpha.tasks(), alpha.stopped()) == ({"no_supplier": (1, "112.00")}, {"gamma", "omega"})
    alpha.account_request("beta", "balances", step="send")
    alpha.account_request("gamma", "balances", step="send", missing=1)


def test_a_retail_carrier_is_asked_once(alpha):
    alpha.post_cdrs([cdr(0, 100, dst_ip=GAMMA)])
    alpha.wait_until_idle()
    assert list(alpha.tasks()) == ["no_customer"]
    alpha.command("trunks", "one-sided", "own")
    assert "no_customer" not in [item["kind"] for item in alpha.request("GET", "/v1/reconciliation")["items"]]
    alpha.restart(after_s=86_400)
    alpha.post_cdrs([cdr(1, 200, dst_ip=GAMMA), cdr(2, 400, src_ip=BETA)])
    assert alpha.cents() == model([Transit(OWN, "gamma", 100 + 200), Transit("beta", OWN, 400)])
    assert (alpha.tasks(), alpha.stopped(), alpha.outcomes()) == ({}, set(), {"in_account": (3, 700)})

    alpha.request("PUT", "/v1/one-sided-calls", {"one_sided_calls": "ask"})
    alpha.post_cdrs([cdr(3, 800, dst_ip=GAMMA)])
    alpha.wait_until_idle()
    assert alpha.tasks() == {"no_customer": (1, "24.00")}


def test_the_task_outlasts_the_held_calls(alpha, monkeypatch):
    monkeypatch.setattr("ledgerd.carrier.mediation.router.router.HOLD_MS", 1)
    monkeypatch.setattr("ledgerd.carrier.mediation.routed_calls.held_calls.LONGER_HOLD_MS", 0)
    monkeypatch.setattr("ledgerd.carrier.mediation.router.router.UPKEEP_S", 20)
    unknown = [cdr(2, 400, src_ip="192.0.2.77", dst_ip=GAMMA), cdr(3, 800, src_ip="10.1.1.1", dst_ip=GAMMA)]
    alpha.post_cdrs([cdr(0, 100, dst_ip=GAMMA), cdr(1, 200, dst_ip=GAMMA), *unknown])
    alpha.restart()
    alpha.advance(40)
    assert alpha.outcomes()["expired"] == (4, 1_500)
    assert (alpha.tasks(), alpha.stopped()) == ({"no_customer": (4, "45.00")}, {"beta", "delta"})

    alpha.command("trunks", "add", "delta", "192.0.2.77")
    alpha.command("trunks", "add", OWN, "10.1.1.1")
    alpha.advance(2)
    alpha.post_cdrs([cdr(0, 100, src_ip=BETA, dst_ip=GAMMA), cdr(1, 200, dst_ip=GAMMA), *unknown])
    calls = [Transit("beta", "gamma", 100), Transit("delta", "gamma", 400), Transit(OWN, "gamma", 200 + 800)]
    assert (alpha.cents(), alpha.tasks()) == (model(calls), {"no_customer": (1, "6.00")})
    assert "name no customer for 1 call to gamma" in alpha.command("trunks", "propose")
    alpha.request("PUT", "/v1/one-sided-calls", {"one_sided_calls": "own"})
    assert (alpha.tasks(), alpha.stopped()) == ({}, set())


def test_calls_that_expired_on_unassigned_trunks_stop_the_closing_until_they_are_resent(alpha, monkeypatch):
    monkeypatch.setattr("ledgerd.carrier.mediation.router.router.HOLD_MS", 1)
    monkeypatch.setattr("ledgerd.carrier.mediation.routed_calls.held_calls.LONGER_HOLD_MS", 0)
    monkeypatch.setattr("ledgerd.carrier.mediation.router.router.UPKEEP_S", 20)
    known = cdr(0, 100, src_ip=BETA, dst_ip=GAMMA)
    unknown = [cdr(n, 100, after_s=3_600 * (n - 1), src_ip="192.0.2.77", dst_ip="192.0.2.88") for n in (1, 2)]
    alpha.post_cdrs([known, *unknown])
    alpha.restart()
    alpha.advance(40)
    assert alpha.outcomes()["expired"] == (2, 200)
    alpha.command("trunks", "add", "beta", "192.0.2.77")
    alpha.command("trunks", "add", "omega", "192.0.2.88")
    alpha.advance(2)
    # A repeat of another call with the same times stands for none of them.
    alpha.post_cdrs([known, unknown[0]])
    alpha.wait_until_idle()
    with pytest.raises(RefusedError, match=r"lack 1 call \(1.7 minutes\) that expired on unassigned trunks"):
        alpha.account_request("beta", "balances", step="send")

    row = f"{NOON + timedelta(hours=1, seconds=2):%F %T},+33199001234,+442079460002,100,192.0.2.77,192.0.2.88"
    header = "Answer Time,Calling Number,Called Number,Billsec,Orig IP,Term IP"
    alpha.import_file(f"{header}\n{row}\n", choices={"timezone": "UTC"})
    assert alpha.cents() == model([Transit("beta", "gamma", 100), Transit("beta", "omega", 200)])
    alpha.account_request("beta", "balances", step="send")


def leg(number, seconds, direction, address, *, is_bridged=True):
    """Return a CDR of FreeSWITCH."""
    start_us = int(NOON.timestamp() + 60 * number + (direction == "outbound")) * 10**6
    answer_us = int(NOON.timestamp() + 60 * number + 5) * 10**6
    times = {"start_uepoch": start_us, "answer_uepoch": answer_us, "end_uepoch": answer_us + seconds * 10**6}
    name, other = (f"{each}-{number}" for each in (direction, "outbound" if direction == "inbound" else "inbound"))
    variables = {"uuid": name, "sip_call_id": name, "direction": direction, "sip_network_ip": address}
    variables |= {"hangup_cause": "NORMAL_CLEARING"} | {key: str(value) for key, value in times.items()}
    profile = {"caller_id_number": "+33199001234", "destination_number": f"+442079460{number:03}"}
    return {
        "variables": variables | ({"bridge_uuid": other} if is_bridged else {}),
        "callflow": [{"caller_profile": profile | {"network_addr": address}}],
    }


def test_cdrs_of_one_side_stop_the_closing_until_the_other_sides_arrive(alpha):
    def import_for(partner, direction):
        rows = (f"{NOON + timedelta(hours=hour):%F %T},+33199001234,+442079460900,{hour}0\n" for hour in (1, 2))
        text = f"Start Time,Calling Number,Called Number,Billsec\n{''.join(rows)}"
        alpha.import_file(text, partner=partner, direction=direction, choices={"timezone": "UTC"})

    def lacking():
        alpha.wait_until_idle()
        return {kind: calls for kind, (calls, _) in alpha.tasks().items()}, alpha.stopped()

    def post(*legs):
        for document in legs:
            assert alpha.post_to_agent("freeswitch", document)[0] in {200, 202}

    post(leg(0, 100, "inbound", BETA), leg(0, 100, "outbound", GAMMA), leg(1, 50, "inbound", BETA, is_bridged=False))
    post(leg(2, 200, "inbound", BETA))
    import_for("delta", "incoming")
    assert lacking() == ({"no_supplier": 3}, {"gamma", "omega"})
    post(leg(2, 200, "outbound", GAMMA), leg(3, 400, "inbound", OWN_ADDRESS), leg(3, 400, "outbound", GAMMA))
    import_for("omega", "outgoing")
    assert lacking() == ({}, set())
    calls = [Transit("beta", "gamma", 300), Transit("beta", OWN, 50), Transit(OWN, "gamma", 400)]
    assert alpha.cents() == model([*calls, Transit("delta", "omega", 30)])


def test_lost_legs_of_both_directions_do_not_cancel_out(alpha):
    def post(*legs):
        for document in legs:
            assert alpha.post_to_agent("freeswitch", document)[0] in {200, 202}
        alpha.wait_until_idle()

    post(leg(0, 100, "inbound", BETA), leg(0, 100, "outbound", GAMMA))
    post(leg(10, 200, "inbound", BETA), leg(30, 400, "outbound", GAMMA))
    assert (alpha.stopped(), alpha.noticed()) == (set(), {"beta", "gamma"})
    post(leg(10, 200, "outbound", GAMMA), leg(30, 400, "inbound", BETA))
    assert (alpha.stopped(), alpha.noticed()) == (set(), set())
    assert alpha.cents() == model([Transit("beta", "gamma", 700)])


def test_lost_legs_that_look_like_the_only_forwarded_call_are_a_notice(alpha):
    def import_for(partner, direction, *calls):
        rows = (
            f"{NOON + timedelta(hours=hour):%F %T},+33199001234,+44207946090{last},{hour}0\n" for hour, last in calls
        )
        text = f"Start Time,Calling Number,Called Number,Billsec\n{''.join(rows)}"
        alpha.import_file(text, partner=partner, direction=direction, choices={"timezone": "UTC"})
        alpha.wait_until_idle()

    import_for("beta", "incoming", (1, 1))
    import_for("gamma", "outgoing", (1, 1))
    assert alpha.noticed() == set()
    # One byte of each number's hash is kept, so one of three pairs of numbers is all but sure to differ.
    for hour in (2, 3, 4):
        import_for("beta", "incoming", (hour, hour))
        import_for("gamma", "outgoing", (hour, hour + 3))
        if noticed := alpha.noticed():
            break
    assert (alpha.stopped(), noticed) == (set(), {"beta", "gamma"})
    alpha.account_request("beta", "balances", step="send")


def test_calls_that_are_erased_before_they_reach_an_account_still_stop_the_closing(alpha):
    held = cdr(1, 200, src_ip="192.0.2.77", dst_ip="192.0.2.88")
    unreadable = cdr(2, 400, src_ip=BETA, dst_ip=GAMMA, end_time="never")
    alpha.post_cdrs([cdr(0, 100, src_ip=BETA, dst_ip=GAMMA), held])
    alpha.post_to_agent("kamailio", unreadable)
    alpha.wait_until_idle()
    assert set(alpha.tasks()) == {"unassigned", "dead_letters"}
    for number in (1, 2):
        alpha.command("erase", f"+442079460{number:03}", "--reason", "letter")
    alpha.restart()
    assert (alpha.cents(), alpha.tasks()) == (model([Transit("beta", "gamma", 100)]), {})
    with pytest.raises(RefusedError, match=r"lack 2 calls \(3.3 minutes\) erased before reaching an account"):
        alpha.account_request("beta", "balances", step="send")
    alpha.account_request("beta", "balances", step="send", missing=2)


def test_a_sensitive_call_lacks_a_side_unless_a_subscriber_is_there(alpha):
    whole = cdr(0, 100, src_ip=BETA, dst_ip=GAMMA, sensitive="1")
    of_subscriber = cdr(2, 400, src_ip=OWN_ADDRESS, dst_ip=GAMMA, sensitive="1")
    alpha.post_cdrs([whole, of_subscriber, cdr(1, 200, src_ip=BETA, sensitive="1")])
    alpha.wait_until_idle()
    assert (list(alpha.tasks()), alpha.stopped()) == (["no_supplier"], {"gamma", "omega"})
    alpha.post_cdrs([whole, cdr(1, 200, src_ip=BETA, dst_ip=GAMMA, sensitive="1")])
    alpha.wait_until_idle()
    assert (alpha.tasks(), alpha.stopped(), alpha.outcomes()["unpriced"]) == ({}, set(), (5, 1_000))
