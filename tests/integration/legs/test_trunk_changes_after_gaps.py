"""A trunk is changed, and its earlier calls are old, in no account, dead letters, or no longer counted."""

import shutil
import sqlite3
from contextlib import closing
from datetime import timedelta

import pytest

from ledgerd.agent.building.build_results import RejectedDocument
from ledgerd.agent.building.record_builder import RecordBuilder
from tests.integration.legs.kit import ADDRESSES, DAY, Carrier, amounts_of, deck
from tests.integration.legs.test_late_trunk_changes import (
    CALLS,
    NEXT_DAY,
    OAK,
    add_oak,
    apply_trunks,
    assert_only_noticed,
    assert_stopped,
    close,
    lose,
    misrouted,
    replace,
    sizes,
    tasks,
)
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import OWN_ADDRESS, RefusedError

AGE_DAYS = 100
OLD_DAY = DAY - timedelta(AGE_DAYS)
OLD_CALLS = [call._replace(setup_s=call.setup_s - 86_400 * AGE_DAYS) for call in CALLS]
OWN_SIDES = {"src_ip": "10.1.1.1", "dst_ip": "10.2.2.2"}


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as carrier:
        carrier.add_partners(OLD_DAY)
        rates = {"prices": deck(OAK["oak"]), "their_prices": deck(OAK["oak"])}
        terms = {"first_day": str(OLD_DAY), "cycle": "day"}
        carrier.request("POST", "/v1/partners", {"partner": "oak", "terms": terms} | rates)
        yield carrier


def post(alpha, calls, **fields):
    """Post CDRs with other fields; None removes one."""
    alpha.post_cdrs({name: value for name, value in (call.cdr() | fields).items() if value} for call in calls)
    alpha.wait_until_idle()


def wait_for_hours(alpha):
    alpha.restart(after_s=2 * 3_600)
    alpha.wait_until_idle()


@pytest.mark.parametrize("mishap", ["deleted", "older", "deleted with its copies"])
def test_calls_without_a_partner_are_a_task_after_the_routers_vault_is_lost(alpha, mishap):
    alpha.command("trunks", "add", "alpha", "10.0.0.0/8")
    alpha.deliver(CALLS[:1], "live")
    backup = alpha.back_up()
    post(alpha, CALLS[1:], **OWN_SIDES)
    if mishap == "older":
        alpha.put_back(backup, "agent/vault")
    else:
        lose(alpha, "agent/vault", *["agent-copies"] * (mishap != "deleted"))
    alpha.command("resent")
    wait_for_hours(alpha)
    assert tasks(alpha) == {}

    add_oak(alpha, "--address", OWN_SIDES["src_ip"])
    assert_stopped(alpha, "oak", text="an unknown number of calls" if "copies" in mishap else "up to 3 calls")
    post(alpha, CALLS[1:], **OWN_SIDES)
    alpha.command("trunks", "keep")
    assert alpha.close_day("oak") == amounts_of(CALLS[1:], OAK)


def test_an_open_period_of_any_age_is_compared_if_the_former_trunks_are_unknown(alpha):
    alpha.deliver(OLD_CALLS, "live")
    replace(alpha, partner="oak")
    lose(alpha, "agent/vault", "agent-copies")
    alpha.command("resent")
    assert tasks(alpha) == misrouted(CALLS, "beta", "oak")
    assert_stopped(alpha, "beta", "oak", day=OLD_DAY)
    alpha.correct("beta", "reroute", period=str(OLD_DAY))
    alpha.wait_until_idle()
    assert close(alpha, "oak", OLD_DAY) == amounts_of(CALLS, OAK)["oak"]


def forget_trunks(alpha):
    """Remove what release 1.3 did not store: the former trunks, and the tasks for sides that are not held."""
    alpha.stop()
    shutil.rmtree(alpha.carrier.path / "agent-copies")
    with closing(sqlite3.connect(alpha.carrier.path / "agent/vault/vault.sqlite")) as db, db:
        for table in "trunk_change", "unheld_side", "past_count":
            db.execute(f"DROP TABLE {table}")
    alpha.restart()
    alpha.wait_until_idle()


def test_an_old_side_that_was_the_carriers_own_is_a_task_after_an_upgrade(alpha):
    replace(alpha, partner="alpha")
    alpha.deliver(OLD_CALLS, "live")
    replace(alpha, partner="oak")
    forget_trunks(alpha)
    assert tasks(alpha) == {("unbilled_side", "oak"): (4, amounts_of(CALLS, OAK)["oak"])}
    alpha.deliver(OLD_CALLS, "live")
    assert close(alpha, "oak", OLD_DAY) == amounts_of(CALLS, OAK)["oak"]


def test_calls_without_a_partner_are_a_task_after_an_upgrade(alpha):
    alpha.command("trunks", "add", "alpha", "10.0.0.0/8")
    post(alpha, CALLS, **OWN_SIDES)
    add_oak(alpha, "--address", OWN_SIDES["src_ip"])
    forget_trunks(alpha)
    assert_stopped(alpha, "oak", text="up to 4 calls .* that counted as your own")
    post(alpha, CALLS, **OWN_SIDES)
    alpha.command("trunks", "keep")
    assert alpha.close_day("oak") == amounts_of(CALLS, OAK)


@pytest.mark.parametrize("source", [None, "192.0.2.77"])
def test_a_side_without_a_trunk_is_a_task_after_an_upgrade(alpha, monkeypatch, source):
    with monkeypatch.context() as patch:
        patch.setattr("ledgerd.carrier.mediation.router.router.HOLD_MS", 1)
        patch.setattr("ledgerd.carrier.mediation.routed_calls.held_calls.LONGER_HOLD_MS", 0)
        patch.setattr("ledgerd.carrier.mediation.router.router.UPKEEP_S", 20)
        post(alpha, CALLS, src_ip=source)
        alpha.restart()
        alpha.advance(40)
    forget_trunks(alpha)
    assert tasks(alpha) == {("unbilled_side", ""): (4, amounts_of(CALLS)["gamma"])}
    assert_stopped(alpha, "beta", text="no known trunk at the other side")
    alpha.deliver(CALLS, "live")
    assert alpha.close_day() == amounts_of(CALLS)


@pytest.mark.parametrize("is_one_call", [True, False])
def test_old_single_sides_are_one_call_only_if_they_have_one_called_number(alpha, monkeypatch, is_one_call):
    others = CALLS if is_one_call else [call._replace(called=f"{call.called[:-3]}999") for call in CALLS]
    with monkeypatch.context() as patch:
        patch.setattr("ledgerd.carrier.mediation.router.router.HOLD_MS", 1)
        patch.setattr("ledgerd.carrier.mediation.routed_calls.held_calls.LONGER_HOLD_MS", 0)
        patch.setattr("ledgerd.carrier.mediation.router.router.UPKEEP_S", 20)
        post(alpha, CALLS, dst_ip="192.0.2.77")
        post(
            alpha, [call._replace(serial=call.serial + 10 * (not is_one_call)) for call in others], src_ip="192.0.2.78"
        )
        alpha.restart()
        alpha.advance(40)
    forget_trunks(alpha)
    assert tasks(alpha) == ({} if is_one_call else {("unbilled_side", ""): (8, sum(amounts_of(CALLS).values()))})


def reject(alpha, monkeypatch, calls):
    def build_none(_builder, sides, _now_ms):
        return [RejectedDocument("a rule refuses the record")] * len(sides)

    with monkeypatch.context() as patch:
        patch.setattr(RecordBuilder, "build_sides", build_none)
        alpha.deliver(calls, "live")


def retry(alpha):
    (group,) = alpha.request("GET", "/v1/rejected-calls")["groups"]
    body = {"action": "retry", "cause": group["cause"], "last_ms": group["last_ms"]}
    alpha.request("POST", "/v1/rejected-calls", body)
    alpha.wait_until_idle()


def test_a_dead_letter_that_is_retried_long_after_its_trunk_has_moved_is_a_task(alpha, monkeypatch):
    reject(alpha, monkeypatch, CALLS)
    replace(alpha, partner="oak")
    wait_for_hours(alpha)
    assert_stopped(alpha, "beta", "oak", text="4 calls .* that could not be recorded")
    retry(alpha)
    assert tasks(alpha) == misrouted(CALLS, "beta", "oak")
    apply_trunks(alpha, "beta")
    assert alpha.close_day("oak", "gamma") == amounts_of(CALLS, OAK) | {"gamma": amounts_of(CALLS)["gamma"]}


def test_a_dead_letter_that_is_retried_after_a_closing_and_a_removal_is_a_notice_on_the_next_statement(
    alpha, monkeypatch
):
    alpha.deliver(CALLS[:1], "live")
    reject(alpha, monkeypatch, CALLS[1:])
    alpha.command("trunks", "remove", "beta")
    add_beta = "beta", "beta", "--direction", "incoming", "--address", ADDRESSES["beta"], "--until", f"{DAY}T00:10Z"
    alpha.command("trunks", "add", *add_beta, "--number-format", "international")
    alpha.advance(1)
    assert close(alpha, "beta", DAY, missing=3) == amounts_of(CALLS[:1])["beta"]
    wait_for_hours(alpha)
    retry(alpha)
    assert_only_noticed(alpha, CALLS[1:], "beta", day=NEXT_DAY)


@pytest.mark.parametrize(("customer", "kind"), [("alpha", "unstored"), ("beta", "unbilled_side")])
def test_a_new_trunk_is_noticed_at_the_other_side_of_one_with_another_tech_prefix(alpha, customer, kind):
    def send():
        for call in CALLS:
            number = call.called[1:]
            dialled = {"to": f"sip:7701{number}@example.com", "ruri": f"sip:9902{number}@example.com"}
            alpha.post_cdrs([{name: value for name, value in call.cdr().items() if name != "dst_ip"} | dialled])
        alpha.wait_until_idle()

    alpha.command("trunks", "one-sided", "own")
    alpha.command("trunks", "remove", "gamma")
    # Any trunk without a tech prefix would have all calls compared.
    alpha.command("trunks", "remove", "alpha", OWN_ADDRESS)
    replace(alpha, partner=customer, tech_prefix="7701")
    alpha.command("trunks", "keep")
    send()
    alpha.command("trunks", "add", "oak", "in", "--direction", "incoming", "--tech-prefix", "9903")
    assert tasks(alpha) == {}
    words = "--direction", "outgoing", "--tech-prefix", "9902", "--number-format", "international"
    alpha.command("trunks", "add", "gamma", "gamma", *words)
    assert sizes(alpha) == {(kind, "gamma"): 4}
    with pytest.raises(RefusedError, match="gamma"):
        alpha.close_day("gamma")
    send()
    alpha.command("trunks", "keep")
    assert alpha.close_day("gamma") == {"gamma": amounts_of(CALLS)["gamma"]}


@pytest.mark.parametrize(("first", "second", "other"), [("beta", "oak", "gamma"), ("oak", "beta", "oak")])
def test_half_a_move_names_the_partner_that_the_trunks_have_yet_to_be_applied_to(alpha, first, second, other):
    replace(alpha, "gamma", partner="oak")
    alpha.deliver(CALLS, "live")
    replace(alpha, partner="oak")
    replace(alpha, "gamma", partner="gamma")
    alpha.correct(first, "reroute")
    alpha.advance(15)
    items = alpha.request("GET", "/v1/reconciliation")["items"]
    assert {item["command"] for item in items} == {f"ledgerctl correction reroute {second} {DAY} --reason TEXT"}
    assert_stopped(alpha, second, other, text="whose move to or from .* is incomplete")
    apply_trunks(alpha, second)
    assert alpha.close_day("oak", "gamma") == amounts_of(CALLS, OAK) | {"gamma": amounts_of(CALLS)["gamma"]}
