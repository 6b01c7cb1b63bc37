"""A trunk is changed after its calls were recorded."""

import asyncio
import shutil
import time
from collections import Counter
from datetime import timedelta
from decimal import Decimal

import pytest
import tomlkit

from ledgerd.base.runtime.clock import now_utc
from ledgerd.carrier.backoffice.trunks.moves import misrouted_calls, trunk_check
from ledgerd.carrier.installation.activity import read_activity
from ledgerd.carrier.service.carrier_service import CarrierService
from tests.integration.legs.kit import ADDRESSES, CENTS_A_MINUTE, DAY, MIDNIGHT_S, Carrier, amounts_of, deck, make_calls
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError, until

CALLS = make_calls(4)
OAK = {"oak": {"44": 5, "447": 9}}
AFTER_TWO_CALLS = f"{DAY}T00:30Z"
NEXT_DAY = DAY + timedelta(1)


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as carrier:
        carrier.add_partners()
        terms = {"first_day": str(DAY), "cycle": "day"}
        carrier.request("POST", "/v1/partners", {"partner": "oak", "prices": deck(OAK["oak"]), "terms": terms})
        yield carrier


def transfer(alpha, trunk, partner):
    alpha.request("POST", "/v1/trunk-transfers", {"trunk": trunk, "partner": partner, "since": AFTER_TWO_CALLS})


def replace(alpha, name="beta", **changes):
    trunk = alpha.request("GET", "/v1/trunks")["declared"][name]
    alpha.request("PUT", f"/v1/declared-trunks/{name}", trunk | changes)


def tasks(alpha):
    """Return the number of calls and their value, by kind and partner."""
    return {
        (item["kind"], item["partner"]): (item["size"]["calls"], item["worth"] and Decimal(item["worth"]["amount"]))
        for item in alpha.request("GET", "/v1/reconciliation")["items"]
    }


def misrouted(calls, *partners):
    amounts = amounts_of(calls, CENTS_A_MINUTE | OAK)
    return {("misrouted", partner): (len(calls), amounts[partner]) for partner in partners}


def notices(alpha, partner, day=DAY):
    return alpha.request("GET", f"/chains/{partner}-own/v1/settlement/statements/{partner}/{day}")["notices"]


def assert_only_noticed(alpha, calls, partner, day=DAY):
    """Assert that the removal of some calls' trunk is no task, and that its notice has their number and price."""
    assert tasks(alpha) == {}
    (notice,) = (text for text in notices(alpha, partner, day) if "trunk that has since been removed" in text)
    assert notice.startswith(f"{len(calls)} call")
    assert f"{amounts_of(calls, CENTS_A_MINUTE | OAK)[partner]:.2f} EUR" in notice


def close(alpha, partner, day, **accepted):
    account = f"/chains/{partner}-own/v1/settlement"
    alpha.request("POST", f"{account}/balances", {"partner": partner, "period": str(day), "step": "send"} | accepted)
    payments = alpha.request("GET", f"{account}/statements/{partner}/{day}")["payments"]
    return sum(Decimal(payment["amount"]) * (1 if payment["pays"] == partner else -1) for payment in payments)


def assert_stopped(alpha, *partners, day=DAY, text="that the current trunks would bill differently"):
    for partner in partners:
        with pytest.raises(RefusedError, match=text):
            close(alpha, partner, day)


def apply_trunks(alpha, *partners):
    for partner in partners:
        alpha.correct(partner, "reroute")
    alpha.wait_until_idle()
    assert tasks(alpha) == {}


def test_a_backdated_transfer_stops_both_closings_until_the_trunks_are_applied(alpha):
    alpha.deliver(CALLS, "live")
    transfer(alpha, "beta", "oak")
    transfer(alpha, "gamma", "alpha")
    assert tasks(alpha) == misrouted(CALLS[2:], "beta", "oak", "gamma")
    commands = {item["partner"]: item["command"] for item in alpha.request("GET", "/v1/reconciliation")["items"]}
    assert commands["beta"] == f"ledgerctl correction reroute beta {DAY} --reason TEXT"
    assert_stopped(alpha, "beta", "oak", "gamma")

    apply_trunks(alpha, *ADDRESSES)
    assert alpha.close_day("oak", *ADDRESSES) == amounts_of(CALLS[:2]) | amounts_of(CALLS[2:], OAK)


def remove_and_assign(alpha):
    alpha.command("trunks", "remove", "beta")
    assert_only_noticed(alpha, CALLS, "beta")
    alpha.restart()
    alpha.command("trunks", "add", "oak", ADDRESSES["beta"])


def edit_while_stopped(alpha):
    alpha.stop()
    alpha.carrier.trunks.write_text(alpha.carrier.trunks.read_text().replace('partner = "beta"', 'partner = "oak"'))
    alpha.restart()


def add_beta(alpha, name, *options):
    words = "--direction", "incoming", "--address", ADDRESSES["beta"], "--number-format", "international"
    alpha.command("trunks", "add", "beta", name, *words, *options)


def transfer_from_first_moment(alpha):
    replace(alpha, since=AFTER_TWO_CALLS)
    add_beta(alpha, "earlier", "--until", AFTER_TWO_CALLS)
    transfer(alpha, "beta", "oak")


def transfer_one_address(alpha):
    replace(alpha, address=[ADDRESSES["beta"], "203.0.113.9"])
    transfer(alpha, ADDRESSES["beta"], "oak")


def narrow_a_network(alpha):
    replace(alpha, address=["198.51.100.0/24"])
    alpha.command("trunks", "add", "oak", "oak", "--direction", "incoming", "--address", ADDRESSES["beta"])


@pytest.mark.parametrize(
    ("change", "kept"),
    [
        (remove_and_assign, 0),
        (edit_while_stopped, 0),
        (transfer_from_first_moment, 2),
        (transfer_one_address, 2),
        (narrow_a_network, 0),
    ],
)
def test_any_change_of_partner_stops_both_closings_until_the_trunks_are_applied(alpha, change, kept):
    alpha.deliver(CALLS, "live")
    change(alpha)
    assert tasks(alpha) == misrouted(CALLS[kept:], "beta", "oak")
    assert_stopped(alpha, "beta", "oak")
    assert alpha.close_day("gamma") == {"gamma": amounts_of(CALLS)["gamma"]}

    apply_trunks(alpha, "beta")
    assert close(alpha, "beta", DAY) == amounts_of(CALLS[:kept])["beta"]
    assert alpha.close_day("oak") == amounts_of(CALLS[kept:], OAK)


def test_calls_that_lose_their_trunk_stop_the_closing_only_once_another_trunk_has_them(alpha):
    kept, mistaken = "198.51.100.8", "198.51.100.9"
    replace(alpha, address=[ADDRESSES["beta"], kept])
    alpha.command("trunks", "add", "beta", mistaken)
    addresses = [ADDRESSES["beta"], kept, mistaken, mistaken]
    alpha.post_cdrs(call.cdr() | {"src_ip": address} for call, address in zip(CALLS, addresses, strict=True))
    alpha.wait_until_idle()
    replace(alpha, until=AFTER_TWO_CALLS)
    assert tasks(alpha) == {}
    replace(alpha, address=[ADDRESSES["beta"]])
    assert_only_noticed(alpha, CALLS[1:2], "beta")
    alpha.command("trunks", "keep")
    assert notices(alpha, "beta") == []

    alpha.command("trunks", "remove", "beta", mistaken)
    assert_only_noticed(alpha, CALLS[2:], "beta")
    alpha.command("trunks", "add", "alpha", mistaken)
    assert (tasks(alpha), notices(alpha, "beta")) == (misrouted(CALLS[2:], "beta"), [])
    assert_stopped(alpha, "beta")
    apply_trunks(alpha, "beta")
    assert alpha.close_day() == amounts_of(CALLS) | {"beta": amounts_of(CALLS[:2])["beta"]}


def test_a_new_product_stops_the_closing_until_the_calls_are_priced_again(alpha):
    premium = {"beta": {"44": 20, "447": 30}}
    rates = {"prices": deck(premium["beta"]), "product": "premium", "first_day": str(DAY)}
    alpha.request("POST", "/v1/partners/beta/rates", rates)
    alpha.deliver(CALLS, "live")
    replace(alpha, product="premium")
    assert tasks(alpha) == misrouted(CALLS, "beta")
    assert_stopped(alpha, "beta")
    apply_trunks(alpha, "beta")
    assert alpha.close_day("beta") == amounts_of(CALLS, premium)


def test_a_new_number_format_stops_the_closings_of_both_sides(alpha):
    replace(alpha, number_format="national:DE")
    replace(alpha, "gamma", number_format="")
    calls = [call._replace(called=f"77009001{call.serial:02}") for call in CALLS]
    alpha.deliver(calls, "live")
    replace(alpha, number_format="national:GB")
    assert {name: count for name, (count, _) in tasks(alpha).items()} == {("misrouted", name): 4 for name in ADDRESSES}
    apply_trunks(alpha, *ADDRESSES)
    assert alpha.close_day() == amounts_of([call._replace(called=f"+44{call.called}") for call in calls])


def test_a_new_number_format_stops_only_the_closing_whose_prices_it_changes(alpha):
    alpha.request(
        "POST", "/v1/partners/beta/rates", {"prices": deck({"44": 6, "447": 6, "49": 6}), "first_day": str(DAY)}
    )
    replace(alpha, number_format="national:DE")
    replace(alpha, "gamma", number_format="")
    calls = [call._replace(called=f"77009001{call.serial:02}") for call in CALLS]
    alpha.deliver(calls, "live")
    replace(alpha, number_format="national:GB")
    assert sizes(alpha) == {("misrouted", "gamma"): 4}
    british = [call._replace(called=f"+44{call.called}") for call in calls]
    assert alpha.close_day("beta") == amounts_of(british, {"beta": {"44": 6, "447": 6}})


def test_a_deck_that_gives_only_the_new_numbers_another_price_is_noticed(alpha):
    def upload(cents):
        alpha.request("POST", "/v1/partners/beta/rates", {"prices": deck(cents), "first_day": str(DAY)})
        alpha.wait_until_idle()

    upload({"44": 6, "447": 6, "49": 6})
    replace(alpha, number_format="national:DE")
    replace(alpha, "gamma", number_format="")
    alpha.deliver([call._replace(called=f"77009001{call.serial:02}") for call in CALLS], "live")
    replace(alpha, number_format="national:GB")
    assert ("misrouted", "beta") not in sizes(alpha)
    upload({"44": 6, "447": 7, "49": 6})
    assert sizes(alpha)["misrouted", "beta"] == 4


def test_changes_that_route_no_call_differently_ask_nothing_and_are_forgotten(alpha, monkeypatch):
    alpha.deliver(CALLS, "live")
    replace(alpha, address=["198.51.100.0/31"], number_format="")
    alpha.command("trunks", "add", "alpha", "198.51.0.0/16")
    alpha.command("trunks", "add", "oak", "198.51.100.77")
    alpha.command("trunks", "transfer", "oak", "gamma", "--since", str(NEXT_DAY))
    assert tasks(alpha) == {}
    alpha.restart(after_s=2 * 3_600)
    alpha.wait_until_idle()
    monkeypatch.delattr(trunk_check, "Comparison")
    assert alpha.close_day() == amounts_of(CALLS)


def test_calls_that_a_person_keeps_are_billed_as_recorded(alpha):
    alpha.deliver(CALLS, "live")
    words = "oak", "beta", "--replace", "--direction", "incoming", "--address", ADDRESSES["beta"]
    assert "ledgerctl trunks keep" in alpha.command("trunks", "add", *words)
    assert "Kept as recorded: 4 calls" in alpha.command("trunks", "keep")
    alpha.restart()
    assert tasks(alpha) == {}
    assert alpha.close_day() == amounts_of(CALLS)


def test_a_transfer_into_a_closed_period_stops_the_next_statement_and_becomes_an_adjustment(alpha):
    alpha.deliver(CALLS, "live")
    alpha.close_day("beta")
    transfer(alpha, "beta", "oak")
    assert_stopped(alpha, "beta", day=NEXT_DAY)
    apply_trunks(alpha, "beta")
    assert close(alpha, "beta", NEXT_DAY) == -amounts_of(CALLS[2:])["beta"]
    assert alpha.close_day("oak") == amounts_of(CALLS[2:], OAK)


def test_calls_that_a_closing_has_accepted_do_not_stop_later_ones(alpha):
    later = [call._replace(serial=9, setup_s=call.setup_s + 86_400) for call in CALLS[:1]]
    alpha.deliver(CALLS + later, "live")
    replace(alpha, until=str(NEXT_DAY), partner="oak")
    add_beta(alpha, "later", "--since", str(NEXT_DAY))
    alpha.advance(1)
    assert close(alpha, "beta", DAY, missing=4) == amounts_of(CALLS)["beta"]
    assert tasks(alpha) == misrouted(CALLS, "oak")
    assert close(alpha, "beta", NEXT_DAY) == amounts_of(later)["beta"]


def open_items(alpha, partner):
    return alpha.request("GET", f"/v1/reconciliation?partner={partner}&from_ms={int(1000 * MIDNIGHT_S)}")["items"]


def test_a_new_tech_prefix_reads_no_call_between_other_partners(alpha, monkeypatch):
    def note_records(runner, partner, sides):
        read[partner] += len(sides)
        return read_records(runner, partner, sides)

    read, read_records = Counter(), misrouted_calls.read_records
    monkeypatch.setattr(misrouted_calls, "read_records", note_records)
    alpha.command("trunks", "add", "oak", "198.51.100.77")
    others = [call._replace(serial=50 + call.serial, setup_s=call.setup_s + 30) for call in CALLS]
    alpha.post_cdrs(call.cdr() | {"src_ip": "198.51.100.77"} for call in others)
    alpha.deliver(CALLS, "live")
    add_beta(alpha, "premium", "--tech-prefix", "99901")
    assert open_items(alpha, "oak") == []
    assert not read
    assert tasks(alpha) == {}
    # The number that gamma got may depend on the prefix at the other side.
    assert read == {"beta": len(CALLS), "gamma": len(CALLS)}
    assert open_items(alpha, "beta") == []
    assert read.total() == 2 * len(CALLS)


def test_a_statement_waits_while_the_calls_are_compared_in_the_background(alpha, monkeypatch):
    monkeypatch.setattr(trunk_check, "CLOSING_WAIT_S", 0)
    monkeypatch.setattr(trunk_check, "SYNC_WAIT_S", 0)
    alpha.deliver(CALLS, "live")
    replace(alpha, partner="oak")
    assert open_items(alpha, "gamma") == []
    waiting = [item for item in open_items(alpha, "beta") if item["kind"] == "waiting"]
    assert [item["text"].endswith("compared with the changed trunks (25% done)") for item in waiting] == [True]
    alpha.advance(5)
    assert tasks(alpha) == misrouted(CALLS, "beta", "oak")


def test_a_trunk_that_returns_from_the_carriers_own_name_is_noticed(alpha):
    alpha.deliver(CALLS, "live")
    replace(alpha, partner="alpha")
    apply_trunks(alpha, "beta")
    replace(alpha, partner="beta")
    assert tasks(alpha) == misrouted(CALLS, "beta")
    apply_trunks(alpha, "beta")
    assert alpha.close_day() == amounts_of(CALLS)


def test_a_side_that_was_the_carriers_own_stops_the_closing_until_it_is_sent_again(alpha):
    replace(alpha, partner="alpha")
    alpha.deliver(CALLS, "live")
    replace(alpha, partner="oak")
    replace(alpha, "gamma", address=[ADDRESSES["gamma"], "203.0.113.9"])
    assert tasks(alpha) == {("unbilled_side", "oak"): (4, amounts_of(CALLS, OAK)["oak"])}
    assert_stopped(alpha, "oak", text="assigned to oak after they were recorded")
    with pytest.raises(RefusedError, match="send their CDRs again"):
        alpha.correct("oak", "reroute")
    alpha.deliver(CALLS, "import")
    assert alpha.close_day("oak", "gamma") == amounts_of(CALLS, OAK) | {"gamma": amounts_of(CALLS)["gamma"]}


def test_a_missing_side_is_not_hidden_by_a_similar_call_of_its_partner(alpha):
    def cdr(call, delay_s=0, **fields):
        return call._replace(serial=call.serial + 10 * delay_s, setup_s=call.setup_s + delay_s).cdr() | fields

    own, spare = "10.0.0.1", "203.0.113.9"
    alpha.command("trunks", "add", "alpha", own, spare)
    # Each call from the spare address follows one of beta's that is as long, and has the same called number.
    alpha.post_cdrs([cdr(CALLS[0]), cdr(CALLS[1], dst_ip=own), cdr(CALLS[2], dst_ip=own)])
    lacking = [cdr(call, 1, src_ip=spare) for call in CALLS[:2]]
    # Another switch has recorded the supplier's side of two of beta's calls, under other Call-IDs.
    alpha.post_cdrs([*lacking, *(cdr(call, src_ip=spare, call_id=f"{call.serial}@switch") for call in CALLS[1:3])])
    alpha.wait_until_idle()
    alpha.command("trunks", "remove", "alpha", spare)
    alpha.command("trunks", "add", "beta", spare)
    assert tasks(alpha) == {("unbilled_side", "beta"): (2, amounts_of(CALLS[:2])["beta"])}
    alpha.post_cdrs(lacking)
    alpha.wait_until_idle()
    assert alpha.close_day() == amounts_of(CALLS[:3] + CALLS[:2])


def test_a_side_that_was_the_other_partners_stops_the_closing_until_it_is_sent_again(alpha):
    alpha.command("trunks", "remove", "gamma")
    alpha.command("trunks", "add", "beta", ADDRESSES["gamma"])
    alpha.deliver(CALLS, "live")
    alpha.command("trunks", "remove", "beta", ADDRESSES["gamma"])
    alpha.command("trunks", "add", "gamma", ADDRESSES["gamma"])
    assert tasks(alpha) == {("unbilled_side", "gamma"): (4, amounts_of(CALLS)["gamma"])}
    assert_stopped(alpha, "gamma", text="assigned to gamma after they were recorded")
    alpha.deliver(CALLS, "live")
    assert alpha.close_day() == amounts_of(CALLS)


def test_calls_that_had_no_partner_at_all_stop_the_closing_until_a_person_confirms(alpha):
    for name in ADDRESSES:
        replace(alpha, name, partner="alpha")
    alpha.deliver(CALLS, "live")
    replace(alpha, partner="oak")
    assert_stopped(alpha, "oak", text="up to 4 calls .* that counted as your own")
    alpha.deliver(CALLS, "live")
    alpha.command("trunks", "keep")
    assert alpha.close_day("oak") == amounts_of(CALLS, OAK)


def add_oak(alpha, *conditions):
    alpha.command("trunks", "add", "oak", "oak", "--replace", "--direction", "incoming", *conditions)


def sizes(alpha):
    return {name: calls for name, (calls, _) in tasks(alpha).items()}


def forget_seen_trunks(alpha, monkeypatch):
    monkeypatch.setattr("ledgerd.carrier.mediation.router.router.HOLD_MS", 1)
    monkeypatch.setattr("ledgerd.carrier.mediation.routed_calls.held_calls.LONGER_HOLD_MS", 0)
    monkeypatch.setattr("ledgerd.carrier.mediation.router.router.UPKEEP_S", 5)
    alpha.restart()
    until(lambda: not alpha.request("GET", "/v1/trunks")["seen"])


@pytest.mark.parametrize("is_forgotten", [False, True])
def test_calls_without_a_partner_are_a_task_whenever_a_new_trunk_may_have_had_them(alpha, monkeypatch, is_forgotten):
    alpha.command("trunks", "add", "alpha", "10.0.0.0/8")
    alpha.post_cdrs(call.cdr() | {"src_ip": "10.1.1.1", "dst_ip": "10.2.2.2", "src_trunk": "t-1"} for call in CALLS)
    alpha.wait_until_idle()
    if is_forgotten:
        forget_seen_trunks(alpha, monkeypatch)
    for conditions in (["--address", "10.1.1.1"], ["--field", "src_trunk=t-*"], ["--tech-prefix", "44"]):
        add_oak(alpha, *conditions)
        assert sizes(alpha) == {("unstored", "oak"): 4}
        assert_stopped(alpha, "oak", text="up to 4 calls .* that counted as your own")
        alpha.command("trunks", "keep")

    add_oak(alpha, "--tech-prefix", "44", "--product", "premium")
    alpha.command("trunks", "add", "alpha", "172.16.0.0/12")
    add_oak(alpha, "--address", "10.3.3.3")
    add_oak(alpha, "--field", "gateway=oak")
    add_oak(alpha, "--tech-prefix", "45", "--since", now_utc().isoformat())
    assert tasks(alpha) == {}


def test_dropped_calls_are_a_task_until_they_are_restored_and_compared(alpha, monkeypatch):
    def keep_days(days):
        alpha.stop()
        settings = tomlkit.parse(alpha.carrier.settings_file.read_text())
        settings["settlement"]["keep_days"] = days
        alpha.carrier.settings_file.write_text(tomlkit.dumps(settings))
        alpha.carrier = type(alpha.carrier).open(alpha.carrier.path)
        alpha.restart()
        alpha.wait_until_idle()

    for name in (
        "billing.sums.call_sums.QUIET_MS",
        "billing.statements.day_closing.INTERVAL_MS",
        "billing.statements.day_dropping.INTERVAL_MS",
    ):
        monkeypatch.setattr(f"ledgerd.carrier.{name}", 0)
    alpha.deliver(CALLS, "live")
    alpha.close_day()
    keep_days(1)
    replace(alpha, address=["198.51.100.0/31"])
    alpha.command("trunks", "add", "oak", "new", "--address", "203.0.113.9", "--port", "5080")
    alpha.command("trunks", "transfer", "oak", "gamma", "--since", now_utc().isoformat())
    assert tasks(alpha) == {}
    for change, partners in (({"product": "premium"}, ["beta"]), ({"number_format": "00"}, ADDRESSES)):
        replace(alpha, **change)
        assert sizes(alpha) == {("uncomparable", partner): 4 for partner in partners}
        alpha.command("trunks", "keep")

    replace(alpha, partner="oak", product="", number_format="international")
    assert sizes(alpha) == {("uncomparable", partner): 4 for partner in ("beta", "gamma", "oak")}
    assert_stopped(alpha, "beta", day=NEXT_DAY, text="were dropped")
    keep_days(0)
    assert tasks(alpha) == misrouted(CALLS, "beta", "oak")
    apply_trunks(alpha, "beta")
    assert close(alpha, "beta", NEXT_DAY) == -amounts_of(CALLS)["beta"]


def test_calls_that_are_held_when_their_trunk_is_removed_are_a_notice_once_they_are_recorded(alpha):
    eve = DAY - timedelta(1)
    replace(alpha, partner="oak")
    calls = [call._replace(setup_s=call.setup_s - 86_400) for call in CALLS]
    alpha.deliver(calls, "live")
    alpha.command("trunks", "remove", "oak")
    alpha.wait_until_idle()
    alpha.restart(after_s=2 * 3_600)
    alpha.wait_until_idle()
    assert sizes(alpha) == {("no_agreement", "oak"): 4}
    alpha.request("POST", "/v1/partners/oak/rates", {"prices": deck(OAK["oak"]), "first_day": str(eve)})
    alpha.wait_until_idle()
    assert_only_noticed(alpha, calls, "oak", day=eve)
    assert close(alpha, "oak", eve) == amounts_of(calls, OAK)["oak"]


def test_a_closing_without_held_calls_does_not_accept_the_removal_of_their_trunk(alpha):
    eve = DAY - timedelta(1)
    replace(alpha, partner="oak")
    calls = [call._replace(setup_s=call.setup_s - 86_400) for call in CALLS]
    alpha.deliver([*calls[1:], CALLS[0]], "live")
    alpha.command("trunks", "remove", "oak")
    alpha.wait_until_idle()
    assert close(alpha, "oak", f"{eve}..{DAY}", missing=4) == amounts_of(CALLS[:1], OAK)["oak"]
    alpha.request("POST", "/v1/partners/oak/rates", {"prices": deck(OAK["oak"]), "first_day": str(eve)})
    alpha.wait_until_idle()
    assert_only_noticed(alpha, calls[1:], "oak", day=NEXT_DAY)


def test_an_erased_call_of_a_removed_trunk_stops_the_closing_only_once_another_partner_has_the_trunk(alpha):
    alpha.deliver(CALLS[:1], "live")
    alpha.command("erase", CALLS[0].called, "--reason", "On request")
    alpha.command("trunks", "remove", "beta")
    assert (tasks(alpha), len(notices(alpha, "beta"))) == ({}, 1)
    alpha.command("trunks", "add", "oak", ADDRESSES["beta"])
    assert_stopped(alpha, "beta", "oak", text="whose CDRs were erased")


def test_an_erased_call_whose_trunk_has_moved_stops_the_closing_until_a_person_keeps_it(alpha):
    alpha.deliver(CALLS, "live")
    alpha.command("erase", CALLS[0].called, "--reason", "On request")
    replace(alpha, partner="oak")
    alpha.correct("beta", "reroute")
    alpha.wait_until_idle()
    amounts = amounts_of(CALLS[:1], CENTS_A_MINUTE | OAK)
    assert tasks(alpha) == {("uncomparable", partner): (1, amounts[partner]) for partner in ("beta", "oak")}
    assert_stopped(alpha, "beta", "oak", text="whose CDRs were erased")
    alpha.command("trunks", "keep")
    assert alpha.close_day("beta", "oak") == {"beta": amounts_of(CALLS[:1])["beta"]} | amounts_of(CALLS[1:], OAK)


def test_calls_that_a_restored_vault_lacked_are_compared_once_their_cdrs_are_resent(alpha):
    alpha.deliver(CALLS[:1], "live")
    backup = alpha.back_up()
    alpha.deliver(CALLS[1:], "live")
    alpha.put_back(backup, "chains/alpha-own/data/vault")
    transfer(alpha, "beta", "oak")
    alpha.wait_until_idle()
    assert {partner for kind, partner in tasks(alpha) if kind == "uncomparable"} == {"beta", "oak"}
    alpha.deliver(CALLS, "live")
    alpha.command("resent")
    assert tasks(alpha) == misrouted(CALLS[2:], "beta", "oak")
    apply_trunks(alpha, "beta")
    assert alpha.close_day("beta", "oak") == {"beta": amounts_of(CALLS[:2])["beta"]} | amounts_of(CALLS[2:], OAK)


def test_an_erased_call_is_a_task_only_if_a_change_may_bill_it_differently(alpha):
    def keep(*partners):
        amounts = amounts_of(CALLS[:1], CENTS_A_MINUTE | OAK)
        assert tasks(alpha) == {("uncomparable", partner): (1, amounts[partner]) for partner in partners}
        alpha.command("trunks", "keep")

    alpha.deliver(CALLS[:1], "live")
    alpha.command("erase", CALLS[0].called, "--reason", "On request")
    replace(alpha, address=[ADDRESSES["beta"], "203.0.113.9"])
    replace(alpha, "gamma", address=["198.51.100.2/31"])
    alpha.command("trunks", "add", "oak", "198.51.0.0/16")
    keep()
    replace(alpha, address=["203.0.113.9"])
    # The call's address is now only in oak's network.
    keep("beta", "gamma", "oak")
    replace(alpha, "gamma", number_format="national:GB")
    keep("beta", "gamma")
    words = "--direction", "incoming", "--address", "203.0.113.9", "--number-format", "international"
    alpha.command("trunks", "add", "oak", "oak", *words, "--port", "5080")
    keep("beta")
    assert alpha.close_day() == amounts_of(CALLS[:1])


def lose(alpha, *parts):
    alpha.stop()
    for part in parts:
        shutil.rmtree(alpha.carrier.path / part)
    alpha.restart()
    alpha.wait_until_idle()


def test_an_open_change_for_a_closed_period_outlasts_the_routers_vault(alpha):
    alpha.deliver(CALLS, "live")
    alpha.close_day("beta")
    replace(alpha, partner="oak")
    assert tasks(alpha) == misrouted(CALLS, "beta", "oak")
    lose(alpha, "agent/vault")
    assert tasks(alpha) == misrouted(CALLS, "beta", "oak")


def test_a_change_is_noticed_before_a_new_vault_has_had_a_call(alpha):
    alpha.deliver(CALLS, "live")
    lose(alpha, "agent/vault")
    replace(alpha, partner="oak")
    assert tasks(alpha) == misrouted(CALLS, "beta", "oak")


@pytest.mark.parametrize("parts", [["agent/vault"], ["agent/vault", "agent-copies"]])
def test_a_change_is_still_noticed_after_the_routers_vault_is_lost(alpha, parts):
    alpha.deliver(CALLS, "live")
    replace(alpha, partner="oak")
    lose(alpha, *parts)
    assert tasks(alpha) == misrouted(CALLS, "beta", "oak")


@pytest.mark.parametrize("parts", [["agent/vault"], ["agent/vault", "agent-copies"]])
def test_a_removal_is_still_noticed_after_the_routers_vault_is_lost(alpha, parts):
    alpha.deliver(CALLS, "live")
    alpha.command("erase", CALLS[0].called, "--reason", "On request")
    alpha.command("trunks", "remove", "beta")
    lose(alpha, *parts)
    assert sizes(alpha) == {("no_customer", ""): 3}
    removed, erased = sorted(notices(alpha, "beta"))
    assert removed.startswith("3 calls")
    assert f"{amounts_of(CALLS[1:])['beta']:.2f} EUR" in removed
    assert "whose CDRs were erased" in erased
    assert f"{amounts_of(CALLS[:1])['beta']:.2f} EUR" in erased


def test_calls_that_arrive_right_after_a_command_use_its_trunks(alpha):
    alpha.wait_until_idle()
    # The service looks at its files on each whole second.
    alpha.advance(1.1 - time.time() % 1)
    alpha.command("trunks", "transfer", "oak", "beta", "--since", AFTER_TWO_CALLS)
    alpha.deliver(CALLS, "live")
    assert tasks(alpha) == {}
    assert alpha.close_day("beta", "oak") == {"beta": amounts_of(CALLS[:2])["beta"]} | amounts_of(CALLS[2:], OAK)


def test_trunks_that_change_while_the_intake_restarts_stay_in_use(alpha, monkeypatch):
    open_intake, is_restarting, has_changed = CarrierService._open_intake, [], []

    async def open_after_the_change(service, platform):
        is_restarting.append(True)
        while not has_changed:  # noqa: ASYNC110 - set by the test's thread
            await asyncio.sleep(0.1)
        await service.apply_trunks()  # as the stopping router does before its last step
        await open_intake(service, platform)

    monkeypatch.setattr(CarrierService, "_open_intake", open_after_the_change)
    alpha.carrier.agent_config.write_text("# edited\n")
    until(lambda: is_restarting)
    alpha.command("trunks", "transfer", "oak", "beta", "--since", AFTER_TWO_CALLS)
    has_changed.append(True)
    alpha.advance(5)
    alpha.deliver(CALLS, "live")
    assert alpha.close_day("beta", "oak") == {"beta": amounts_of(CALLS[:2])["beta"]} | amounts_of(CALLS[2:], OAK)


def test_a_transfer_and_its_application_name_the_calls_the_amounts_and_the_partner(alpha):
    alpha.deliver(CALLS, "live")
    asked = {"trunk": "beta", "partner": "oak", "since": AFTER_TWO_CALLS}
    moving = alpha.request("POST", "/v1/trunk-transfers", asked)["transfer"]["moving"]
    amounts = amounts_of(CALLS[2:], CENTS_A_MINUTE | OAK)
    before, after = (Decimal(moving[name]["EUR"]) for name in ("former_amounts", "amounts"))
    assert (moving["calls"], before, after, moving["is_complete"]) == (2, amounts["beta"], amounts["oak"], True)
    alpha.wait_until_idle()
    reroute = {"partner": "beta", "period": str(DAY), "reason": "Sold"}
    for is_preview in (True, False):
        path = "/chains/beta-own/v1/settlement/corrections/reroute"
        view = alpha.request("POST", path, reroute | {"is_preview": is_preview})
        assert (view["new_partners"], Decimal(view["withdrawn_amounts"]["EUR"])) == ({"oak": 2}, amounts["beta"])
    applied = [each.text for each in read_activity(alpha.carrier) if each.text.startswith("Applied")]
    assert applied == ["Applied the trunks to 2 earlier calls, 2 passed on to oak: Sold"]
