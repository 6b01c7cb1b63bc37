"""A deck reads only its account's records of its days, and holds up neither new calls nor other accounts."""

import time
from collections import Counter
from datetime import timedelta
from decimal import Decimal

import pytest

from ledger.errors import StoreError
from ledgerd.carrier.billing.accounts import repricing
from ledgerd.carrier.billing.accounts.follower import AccountFollower
from ledgerd.carrier.billing.legs import partner_records
from tests.integration.legs.kit import CENTS_A_MINUTE, DAY, Carrier, amounts_of, deck, make_calls
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError, until

RATES = CENTS_A_MINUTE | {"beta": {"44": 7, "447": 20}}
DAYS = [DAY - timedelta(2), DAY - timedelta(1), DAY]
CALLS = {
    day: [call._replace(serial=10 * number + call.serial) for call in make_calls(3, day)]
    for number, day in enumerate(DAYS)
}


@pytest.fixture
def billed(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as alpha:
        alpha.add_partners()
        alpha.deliver([call for calls in CALLS.values() for call in calls], "live")
        yield alpha


def upload_deck(alpha, first_day):
    alpha.request("POST", "/v1/partners/beta/rates", {"prices": deck(RATES["beta"]), "first_day": str(first_day)})


def close_each_day(alpha, partner):
    amounts = []
    for alpha.day in DAYS:
        amounts.append(until(lambda: alpha.close_day(partner))[partner])
    return amounts


def test_a_deck_decodes_no_record_of_another_partner_or_an_earlier_day(billed, monkeypatch):
    def count_records(items):
        decoded["records"] += len(items)
        return read_records(items)

    decoded, read_records = Counter(), partner_records.read_records
    with monkeypatch.context() as patch:
        patch.setattr(partner_records, "read_records", count_records)
        upload_deck(billed, DAY)
        billed.wait_until_idle()
    # A call of the day before may have been answered at the new rates.
    assert decoded["records"] == len(CALLS[DAY]) + len(CALLS[DAYS[1]])
    rates = [CENTS_A_MINUTE, CENTS_A_MINUTE, RATES]
    assert close_each_day(billed, "beta") == [
        amounts_of(CALLS[day], of_day)["beta"] for day, of_day in zip(DAYS, rates, strict=True)
    ]


@pytest.mark.parametrize("is_restarted", [False, True])
def test_other_accounts_take_calls_and_close_while_a_deck_is_half_applied(billed, monkeypatch, is_restarted):
    def take_first_turn_only(repricer, *arguments):
        if not turns:
            turns.append(take_turn(repricer, *arguments))

    turns, take_turn = [], repricing.Repricer.take_turn
    late = make_calls(5, DAYS[0])[4]._replace(serial=99)
    calls = CALLS | {DAYS[0]: [*CALLS[DAYS[0]], late]}
    with monkeypatch.context() as patch:
        patch.setattr(repricing, "STEP_RECORDS", 1)
        patch.setattr(repricing, "TURN_S", 0)
        patch.setattr(repricing.Repricer, "take_turn", take_first_turn_only)
        upload_deck(billed, DAYS[0])
        until(lambda: turns)
        billed.post_cdrs([late.cdr()])
        billed.advance(30)
        assert close_each_day(billed, "gamma") == [amounts_of(calls[day])["gamma"] for day in DAYS]
        billed.day = DAYS[0]
        with pytest.raises(RefusedError, match="has not read all"):
            billed.close_day("beta")
        if is_restarted:
            billed.stop()
    if is_restarted:
        billed.restart()
    billed.wait_until_idle()
    assert close_each_day(billed, "beta") == [amounts_of(calls[day], RATES)["beta"] for day in DAYS]


def start_slow_deck(alpha, monkeypatch, commit_s, *, is_noticed=True):
    """Upload a deck that takes some seconds for each day; return the list of the times at which commits begin."""

    def replace_slowly(*arguments):
        commits_s.append(time.monotonic())
        time.sleep(commit_s)
        replace_legs(*arguments)

    commits_s, replace_legs = [], repricing.Repricer._replace_legs
    monkeypatch.setattr(repricing, "STEP_RECORDS", 1)
    monkeypatch.setattr(repricing.Repricer, "_replace_legs", replace_slowly)
    upload_deck(alpha, DAYS[0])
    until(lambda: commits_s or not is_noticed)
    return commits_s


def test_another_account_closes_between_the_long_commits_of_a_deck(billed, monkeypatch):
    commits_s = start_slow_deck(billed, monkeypatch, 15)
    billed.post_cdrs([make_calls(5, DAY)[4]._replace(serial=99).cdr()])
    billed.advance(12)
    billed.day = DAYS[0]
    assert billed.close_day("gamma")["gamma"] == amounts_of(CALLS[DAYS[0]])["gamma"]
    assert len(commits_s) < len(DAYS)


@pytest.mark.parametrize("is_noticed", [True, False])
def test_a_closing_waits_for_a_deck_and_then_closes_every_account(billed, monkeypatch, is_noticed):
    path = "/v1/books/closing-job"
    with monkeypatch.context() as paused:
        if not is_noticed:
            paused.setattr(AccountFollower, "catch_up", lambda _: None)
        start_slow_deck(billed, monkeypatch, 25, is_noticed=is_noticed)
        billed.request("POST", path, {"last_day": str(DAY)})
        billed.advance(1)
    until(lambda: billed.request("GET", path)["job"]["is_awaiting_rates"])
    billed.advance(90)
    report = until(lambda: billed.request("GET", path)["job"]["report"])
    assert report["problems"] == []
    closed = [period for period in report["periods"] if period["state"] == "closed"]
    assert [Decimal(period["payments"][0]["amount"]) for period in closed] == [
        amounts_of(CALLS[day], RATES)[partner] for partner in ("beta", "gamma") for day in DAYS
    ]


def test_a_deck_that_cannot_be_applied_stops_only_its_account_until_it_can(billed, monkeypatch):
    def fail(*_):
        raise StoreError("the disk cannot be read")

    late = make_calls(5, DAYS[0])[4]._replace(serial=99)
    calls = CALLS | {DAYS[0]: [*CALLS[DAYS[0]], late]}
    with monkeypatch.context() as patch:
        patch.setattr(repricing, "_read_transaction", fail)
        upload_deck(billed, DAYS[0])
        billed.advance(30)
        billed.post_cdrs([late.cdr()])
        billed.advance(30)
        assert close_each_day(billed, "gamma") == [amounts_of(calls[day])["gamma"] for day in DAYS]
    assert close_each_day(billed, "beta") == [amounts_of(calls[day], RATES)["beta"] for day in DAYS]
