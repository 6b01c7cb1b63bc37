"""A call is priced with the commit of its records, and its legs are the same however they were made."""

import subprocess
from contextlib import contextmanager
from decimal import Decimal

import pytest
from harness.earlier_releases import python_of
from harness.reference_carrier.installation import add_partner, read_balances
from harness.reference_carrier.model import Model
from harness.reference_carrier.partners import Shape, make_partners
from harness.reference_carrier.traffic import Traffic

from ledger.codec import decode
from ledger.errors import StoreError
from ledger.transaction import Kind, Transaction
from ledgerd.agent.delivery.delivery import Delivery
from ledgerd.agent.spool.spool import Spool
from ledgerd.carrier.billing.legs.call_database import FILE_NAME, open_read_only
from ledgerd.carrier.billing.legs.new_legs import NewLegs
from ledgerd.carrier.billing.legs.writer import LegWriter
from ledgerd.records.vault.vault import Vault
from tests.integration.carrier.billing.statements.forgeries import rows_of
from tests.integration.carrier.billing.statements.kit import get
from tests.integration.legs.kit import (
    ADDRESSES,
    CENTS_A_MINUTE,
    DAY,
    REAL_DAY,
    Carrier,
    PresentCarrier,
    amounts_of,
    deck,
    make_calls,
)
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError, speed_up, until, until_equal
from tests.kits.unpacking import install_release
from tests.kits.waiting import WAIT_S
from tests.virtual.dates import START


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as carrier:
        yield carrier


@pytest.fixture
def read_back(monkeypatch):
    """The keys of the records that are looked up in a vault."""
    keys, look_up = [], Vault.routed_records
    monkeypatch.setattr(
        Vault, "routed_records", lambda vault, wanted, *rest: keys.extend(wanted) or look_up(vault, wanted, *rest)
    )
    return keys


def read_rows(alpha, query):
    """Return rows of the stopped service's database."""
    with open_read_only(alpha.carrier.own_chain.settlement / FILE_NAME) as tables:
        return tables.fetch_rows(query)


def read_all_tables(alpha):
    alpha.stop()
    queries = (
        "SELECT * EXCLUDE (found_ms) FROM book.leg",
        "FROM book.quality",
        "FROM book.ported",
        "FROM book.unmatched",
    )
    return [read_rows(alpha, f"{query} ORDER BY ALL") for query in queries]


def test_committed_legs_equal_the_model_and_those_that_are_rebuilt(alpha, monkeypatch, read_back):
    shape = Shape(today=START.date(), partners=4, with_ledgerd=0, days=11, prefixes=400, us_rows=60)
    partners = make_partners(shape)
    traffic, spools, append = Traffic(shape, partners), set(), Spool.append
    calls = traffic.history(500)
    for partner in partners:
        add_partner(alpha.request, shape, partner)
    alpha.wait_until_idle()
    monkeypatch.setattr(Spool, "append", lambda spool, *a, **k: spools.add(spool.directory) or append(spool, *a, **k))
    alpha.post_cdrs(traffic.arrivals(calls))
    alpha.wait_until_idle()
    assert [read_balances(alpha.request, each) for each in partners] == list(map(Model(calls).balances, partners))
    assert (spools, read_back) == ({alpha.carrier.spool}, [])

    committed = read_all_tables(alpha)
    alpha.rebuild_database()
    assert len(read_back) == len(committed[0]) > 2 * len(calls)
    assert read_all_tables(alpha) == committed


def test_records_that_share_a_block_with_a_checkpoint_are_not_read_back(alpha, monkeypatch, read_back):
    def note_kinds(new_legs, block, moves):
        blocks.append({decode(each, Transaction).envelope.kind for each in block.transactions})
        return find(new_legs, block, moves)

    calls, blocks, find = make_calls(20), [], NewLegs.find
    for name, value in (("POLL_S", 0.1), ("IDLE_ROUND_MS", 0), ("BATCHES_PAUSE_MS", 0)):
        monkeypatch.setattr(f"ledgerd.carrier.backoffice.payments.anchoring.{name}", value)
    alpha.add_partners()
    alpha.wait_until_idle()
    monkeypatch.setattr(NewLegs, "find", note_kinds)
    for call in calls:
        alpha.post_cdrs([call.cdr()])
        alpha.advance(2)
    alpha.wait_until_idle()
    assert {Kind.RECORDS, Kind.ANCHOR} in blocks
    assert read_back == []
    assert alpha.close_day() == amounts_of(calls)


def test_legs_outlast_a_restart_and_a_failed_write_before_their_records_are_billed(alpha, monkeypatch, read_back):
    def fail(*_):
        raise StoreError("the disk is full")

    calls = make_calls(10)
    alpha.add_partners()
    alpha.wait_until_idle()
    with monkeypatch.context() as patch:
        patch.setattr(LegWriter, "add_batch", fail)
        alpha.post_cdrs(call.cdr() for call in calls)
        alpha.advance(30)
        alpha.stop()
    assert read_rows(alpha, "FROM book.leg") == []
    alpha.restart()
    alpha.wait_until_idle()
    assert read_back == []
    assert alpha.close_day() == amounts_of(calls)


def test_a_deck_that_arrives_between_the_commit_and_finality_applies(alpha, monkeypatch):
    calls, rates = make_calls(10), CENTS_A_MINUTE | {"beta": {"44": 7, "447": 20}}
    alpha.add_partners()
    alpha.wait_until_idle()
    with monkeypatch.context() as patch:
        patch.setattr(Delivery, "_take_unsent", lambda _: [])
        alpha.post_cdrs(call.cdr() for call in calls)
        alpha.advance(30)
        alpha.request("POST", "/v1/partners/beta/rates", {"prices": deck(rates["beta"]), "first_day": str(DAY)})
        alpha.advance(30)
    alpha.wait_until_idle()
    assert alpha.close_day() == amounts_of(calls, rates)


def test_a_backdated_deck_replaces_all_legs_or_none(alpha, monkeypatch):
    def fail_at_second_step(writer, records, *rest):
        if records:
            steps.append(len(records))
        if len(steps) > 1:
            raise StoreError("the disk is full")
        add_again(writer, records, *rest)

    calls, rates = make_calls(10), CENTS_A_MINUTE | {"beta": {"44": 7, "447": 20}}
    steps, add_again, total = [], LegWriter.add_records_again, "SELECT sum(price) FROM book.leg WHERE partner = 'beta'"
    alpha.add_partners()
    alpha.deliver(calls[:5], "live")
    alpha.deliver(calls[5:], "live")
    with monkeypatch.context() as patch:
        patch.setattr("ledgerd.carrier.billing.accounts.repricing.STEP_RECORDS", 1)
        patch.setattr(LegWriter, "add_records_again", fail_at_second_step)
        alpha.request("POST", "/v1/partners/beta/rates", {"prices": deck(rates["beta"]), "first_day": str(DAY)})
        until(lambda: len(steps) > 1)
        with pytest.raises(RefusedError, match="409"):
            alpha.close_day()
        alpha.stop()
    assert read_rows(alpha, total) == [(amounts_of(calls)["beta"],)]
    alpha.restart()
    alpha.wait_until_idle()
    assert alpha.close_day() == amounts_of(calls, rates)


def test_simultaneous_calls_to_neighbouring_numbers_keep_their_routes(alpha):
    addresses = ADDRESSES | {"ash": "198.51.100.3", "oak": "198.51.100.4"}
    routes = [("ash", "oak"), ("beta", "gamma"), ("beta", "oak")]
    alpha.add_partners()
    for name, side in (("ash", "prices"), ("oak", "their_prices")):
        body = {"partner": name, side: deck({"44": 5}), "trunks": [addresses[name]], "terms": {"first_day": str(DAY)}}
        alpha.request("POST", "/v1/partners", body)
    (first,) = make_calls(1)
    cdrs = [
        first._replace(serial=serial).cdr() | {"src_ip": addresses[customer], "dst_ip": addresses[supplier]}
        for serial, (customer, supplier) in enumerate(routes)
    ]
    # One side of the first call is recorded last, because its trunk is not known yet.
    alpha.post_cdrs([cdrs[0] | {"dst_ip": "198.51.100.5"}, *cdrs[1:]])
    alpha.wait_until_idle()
    alpha.request("PUT", "/v1/trunks/oak", {"trunks": [{"field": "address", "value": "198.51.100.4/31"}]})
    alpha.wait_until_idle()

    groups = alpha.request("GET", f"/v1/traffic?first_day={DAY}&last_day={DAY}&by=customer,supplier")["groups"]
    assert sorted((each["key"]["customer"], each["key"]["supplier"]) for each in groups) == routes


@pytest.mark.parametrize("subscriber", ["+442079460001", "1234"])
def test_simultaneous_calls_to_and_from_subscribers_are_no_transit_call(alpha, subscriber):
    own_address = "198.51.100.9"
    alpha.add_partners()
    alpha.request("PUT", "/v1/declared-trunks/alpha", {"partner": "alpha", "address": [own_address]})
    (first,) = make_calls(1)
    received = first._replace(called=subscriber).cdr() | {"dst_ip": own_address}
    placed = first._replace(serial=1, called="+447700900123").cdr() | {"src_ip": own_address}
    # The number of the transit call is translated, so that its legs have only their CDR in common.
    translated = first._replace(serial=2, called="+441632960123").cdr() | {"ruri": "sip:+441134960123@example.com"}
    alpha.post_cdrs([received, placed, translated])
    alpha.wait_until_idle()

    groups = alpha.request("GET", f"/v1/traffic?first_day={DAY}&last_day={DAY}&by=customer,supplier")["groups"]
    found = sorted((each["key"]["customer"], each["key"]["supplier"], each["attempts"]) for each in groups)
    assert found == [("", "gamma", 1), ("beta", "", 1), ("beta", "gamma", 1)]


@contextmanager
def serving_release(alpha, folder):
    python = python_of(install_release("68334170", folder))
    command = [python, "-P", "-m", "ledgerd.cli.ledgerd", "serve", "--home", alpha.carrier.path, "--log-level", "error"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline()
            yield
        finally:
            process.terminate()
            process.communicate(timeout=WAIT_S)


def test_accounts_of_release_1_3_keep_their_calls_and_amounts(tmp_path, monkeypatch):
    def review(partner):
        return alpha.request("GET", f"/chains/{partner}-own/v1/settlement/statements/{partner}/{REAL_DAY}")

    def read_amounts():
        return {name: sum(Decimal(each["amount"]) for each in review(name)["payments"]) for name in ADDRESSES}

    def correct(partner, **body):
        request = {"partner": partner, "period": str(REAL_DAY), "reason": "test", **body}
        until(lambda: alpha.request("POST", f"/chains/{partner}-own/v1/settlement/corrections", request))

    alpha, calls = PresentCarrier(tmp_path, "alpha", None), make_calls(8, REAL_DAY)
    fork = calls[0]._replace(talk_s=calls[0].talk_s + 120).cdr() | {"from_tag": "b"}
    with serving_release(alpha, tmp_path / "release"):
        alpha.add_partners()
        alpha.post_cdrs([*(call.cdr() for call in calls[:6]), fork])
        until_equal(read_amounts, amounts_of(calls[:6]))
        places = {row["call_id"]: row["record"] for row in rows_of(get(alpha, f"/statements/beta/{REAL_DAY}/cdrs"))}
        correct("beta", kind="correct", changes=[{"record": places["call-1@example.com"], "seconds": 1_200}])
        correct("beta", kind="withdraw", changes=[{"record": places["call-2@example.com"]}])
        corrected = [calls[0], calls[1]._replace(talk_s=1_200), *calls[3:]]
        until_equal(read_amounts, amounts_of(calls[:6]) | {"beta": amounts_of(corrected[:5])["beta"]})
        until(lambda: not any(review(name)["obstacles"] for name in ADDRESSES))
    views = "SELECT * FROM book.call ORDER BY ALL", "SELECT * FROM book.seen ORDER BY ALL"
    before = [read_rows(alpha, query) for query in views]
    assert sorted(row[1] for row in before[0]) == ["duplicate"] * 2 + ["matched"] * 12

    speed_up(monkeypatch)
    alpha.start()
    try:
        until(read_amounts)
        alpha.stop()
        assert [read_rows(alpha, query) for query in views] == before
        assert read_rows(alpha, "SELECT count(*) FROM book.leg") == [(14,)]
        alpha.start()
        alpha.post_cdrs(call.cdr() for call in calls)
        expected = amounts_of(calls) | {"beta": amounts_of(corrected)["beta"]}
        until_equal(read_amounts, expected)
        assert until(alpha.close_day) == expected
    finally:
        alpha.stop()
