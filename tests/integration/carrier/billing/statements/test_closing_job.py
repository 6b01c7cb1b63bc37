"""A closing runs in the service, reads the vault once, and sees every change that is made while it runs."""

import asyncio
import json
import threading
from collections import Counter
from datetime import date, timedelta
from decimal import Decimal

import pytest

from ledger.errors import StoreFull
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.carrier.assurance.closing.period_closing import _ChainCloser
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.member_client import MemberClient
from ledgerd.carrier.billing.statements.closed_files import closed_digests, read_closed_statement
from ledgerd.carrier.billing.statements.own_account_log import OwnAccountLog
from ledgerd.carrier.billing.statements.sorted_numbers import SortedNumbers
from ledgerd.carrier.installation.own_chains import account_folders
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.records.vault.vault import Vault
from tests.integration.legs.kit import ADDRESSES, DAY, Carrier, amounts_of, deck, make_calls, upload
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError, until

JOB = "/v1/books/closing-job"
*CALLS, LATE_CALL = make_calls(7)
DOUBLED = {"44": 6, "447": 24}


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as carrier:
        carrier.add_partners()
        carrier.deliver(CALLS, "live")
        yield carrier


def start(alpha, **more):
    return alpha.request("POST", JOB, {"last_day": str(DAY), **more})


def finish(alpha):
    until(lambda: alpha.request("GET", JOB)["job"]["state"] != "running")
    return alpha.request("GET", JOB)["job"]


def closed_amounts(job):
    closed = [period for period in job["report"]["periods"] if period["state"] == "closed"]
    return {period["partner"]: Decimal(period["payments"][0]["amount"]) for period in closed}


def close_with_change(alpha, monkeypatch, change):
    """Make a change after beta's period is closed, and before gamma's turn; return the finished job."""
    close = _ChainCloser._close
    has_changed = threading.Event()

    def wait_and_close(closer, account, *arguments, **options):
        if account.partner == "gamma":
            until(has_changed.is_set)
        return close(closer, account, *arguments, **options)

    monkeypatch.setattr(_ChainCloser, "_close", wait_and_close)
    start(alpha)
    try:
        until(lambda: alpha.request("GET", JOB)["job"]["partners_done"] == 1)
        change()
        alpha.wait_until_idle()
    finally:
        has_changed.set()
    return finish(alpha)


def note_numbers_from_file(monkeypatch):
    """Return by partner the called numbers that the closing takes from its temporary file."""
    read = SortedNumbers.read
    numbers = {}

    def read_and_note(sorted_numbers, partner, records):
        known = read(sorted_numbers, partner, records)
        numbers.setdefault(partner, set()).update(callee.decode() for callee in known.callees.values())
        return known

    monkeypatch.setattr(SortedNumbers, "read", read_and_note)
    return numbers


def count_calls_of(monkeypatch, counts, owner, name):
    method = getattr(owner, name)

    def count_and_call(*arguments):
        counts[name] += 1
        return method(*arguments)

    monkeypatch.setattr(owner, name, count_and_call)


def test_the_vault_is_read_once_each_period_is_reconciled_once_and_no_terms_are_reloaded(alpha, monkeypatch):
    counts = Counter()
    count_calls_of(monkeypatch, counts, Vault, "routed_records")
    count_calls_of(monkeypatch, counts, MemberClient, "read_reconciliation")
    count_calls_of(monkeypatch, counts, OwnAccountLog, "refresh_terms")
    assert alpha.request("GET", JOB) == {"job": None}
    assert start(alpha)["partners"] == ["beta", "gamma"]
    job = finish(alpha)
    alpha.advance(30)
    assert (job["partners_done"], closed_amounts(job)) == (2, amounts_of(CALLS))
    assert counts == {"routed_records": 1, "read_reconciliation": 2}


def test_only_the_named_partners_are_closed_and_only_one_job_runs(alpha, monkeypatch):
    with pytest.raises(RefusedError, match="no such partner"):
        start(alpha, partners=["delta"])
    with pytest.raises(RefusedError, match="partners"):
        start(alpha, partners=[])
    start(alpha, partners=["beta"])
    assert list(closed_amounts(finish(alpha))) == ["beta"]

    def start_another():
        with pytest.raises(RefusedError, match="another closing is running"):
            start(alpha)

    assert list(closed_amounts(close_with_change(alpha, monkeypatch, start_another))) == ["gamma"]


def test_a_job_that_is_started_with_the_service_waits_for_its_chain(alpha, monkeypatch):
    run_settlement = ChainRunner._run_settlement

    async def run_late(runner, *arguments):
        await asyncio.sleep(10)
        await run_settlement(runner, *arguments)

    alpha.stop()
    monkeypatch.setattr(ChainRunner, "_run_settlement", run_late)
    alpha.start()
    start(alpha)
    alpha.advance(15)
    assert closed_amounts(finish(alpha)) == amounts_of(CALLS)


def test_an_erasure_during_the_job_makes_the_copied_numbers_unreadable(alpha, monkeypatch):
    numbers = note_numbers_from_file(monkeypatch)
    job = close_with_change(alpha, monkeypatch, lambda: alpha.command("erase", CALLS[0].called, "--reason", "letter"))
    assert numbers == {"beta": {call.called for call in CALLS}, "gamma": set()}
    assert closed_amounts(job) == amounts_of(CALLS)


def test_a_correction_during_the_job_is_billed(alpha, monkeypatch):
    file = upload("call_id,seconds\ncall-0@example.com,900\n")
    job = close_with_change(alpha, monkeypatch, lambda: alpha.correct("gamma", "correct", file=file))
    corrected = [CALLS[0]._replace(talk_s=900), *CALLS[1:]]
    assert closed_amounts(job) == amounts_of(CALLS) | {"gamma": amounts_of(corrected)["gamma"]}


def test_a_route_that_is_corrected_during_the_job_is_billed(alpha, monkeypatch):
    def move_to_premium():
        rates = {"their_prices": deck(DOUBLED), "first_day": str(DAY), "product": "premium"}
        alpha.request("POST", "/v1/partners/gamma/rates", rates)
        trunk = {"partner": "gamma", "direction": "outgoing", "address": [ADDRESSES["gamma"]], "product": "premium"}
        alpha.request("PUT", "/v1/declared-trunks/gamma", trunk | {"number_format": "international"})
        alpha.wait_until_idle()
        alpha.correct("gamma", "reroute")

    job = close_with_change(alpha, monkeypatch, move_to_premium)
    assert closed_amounts(job) == amounts_of(CALLS) | amounts_of(CALLS, {"gamma": DOUBLED})


def test_a_deck_that_is_uploaded_during_the_job_is_billed(alpha, monkeypatch):
    rates = {"their_prices": deck(DOUBLED), "first_day": str(DAY)}
    job = close_with_change(alpha, monkeypatch, lambda: alpha.request("POST", "/v1/partners/gamma/rates", rates))
    assert closed_amounts(job) == amounts_of(CALLS) | amounts_of(CALLS, {"gamma": DOUBLED})


def test_a_late_cdr_during_the_job_is_billed_in_the_open_period(alpha, monkeypatch):
    numbers = note_numbers_from_file(monkeypatch)
    job = close_with_change(alpha, monkeypatch, lambda: alpha.post_cdrs([LATE_CALL.cdr()]))
    assert numbers["gamma"] == {call.called for call in (*CALLS, LATE_CALL)}
    assert closed_amounts(job) == amounts_of(CALLS) | {"gamma": amounts_of([*CALLS, LATE_CALL])["gamma"]}


def test_a_late_cdr_that_is_held_during_the_job_stops_the_open_period(alpha, monkeypatch):
    held = LATE_CALL.cdr() | {"dst_ip": "192.0.2.99"}
    job = close_with_change(alpha, monkeypatch, lambda: alpha.post_cdrs([held]))
    assert [(period["partner"], period["state"]) for period in job["report"]["periods"]] == [
        ("beta", "closed"),
        ("gamma", "blocked"),
    ]


def test_a_closing_during_which_the_service_stopped_is_reported_until_the_next_one(alpha, monkeypatch):
    async def never(*_):
        await asyncio.Event().wait()

    with monkeypatch.context() as patch:
        patch.setattr("ledgerd.carrier.assurance.closing.closing_job.close_periods", never)
        start(alpha)
        until(alpha.carrier.unfinished_closing.exists)
        alpha.restart()
    assert alpha.request("GET", JOB) == {"job": None, "interrupted_last_day": str(DAY)}
    alpha.wait_until_idle()
    start(alpha)
    assert closed_amounts(finish(alpha)) == amounts_of(CALLS)
    alpha.restart()
    assert alpha.request("GET", JOB) == {"job": None}


def test_payment_days_count_from_the_end_of_a_period_or_from_its_closing(alpha):
    alpha.request("POST", "/v1/payment-terms/beta", {"days": 1, "counts_from": "closing"})
    alpha.request("POST", "/v1/payment-terms/gamma", {"days": 1})
    start(alpha)
    finish(alpha)
    books = alpha.request("GET", "/v1/payments")
    assert books["term_starts"] == {"beta": "closing", "gamma": "period_end"}
    chain = alpha.carrier.own_chain
    for partner, added in (("beta", {"payment_days_from": "closing"}), ("gamma", {})):
        journal = OwnJournal(account_folders(chain.settlement)[partner], read_secret(chain.member_secret))
        statement = json.loads(read_closed_statement(journal, closed_digests(journal)[-1]))
        assert {name: value for name, value in statement.items() if name == "payment_days_from"} == added
        start_day = date.fromisoformat(statement["closed_utc"][:10]) if added else DAY
        assert start_day > DAY or not added
        (period,) = (each for each in books["periods"] if each["partner"] == partner)
        assert period["due_date"] == str(start_day + timedelta(1))


def test_a_period_that_was_interrupted_after_its_files_were_stored_is_closed_once_by_the_next_job(alpha, monkeypatch):
    append = OwnJournal.append

    def fail_for_gamma(journal, entry):
        if entry.closing and journal.path.parent.name == "gamma":
            raise StoreFull("not enough disk space")
        append(journal, entry)

    with monkeypatch.context() as patch:
        patch.setattr(OwnJournal, "append", fail_for_gamma)
        start(alpha)
        _, interrupted = finish(alpha)["report"]["periods"]
    assert interrupted["obstacles"] == ["not enough disk space"]
    alpha.restart()
    alpha.wait_until_idle()
    assert alpha.request("GET", JOB) == {"job": None}
    start(alpha)
    assert closed_amounts(finish(alpha)) == {"gamma": amounts_of(CALLS)["gamma"]}
    for partner in ADDRESSES:
        periods = alpha.request("GET", f"/v1/payments?partner={partner}")["periods"]
        assert [period["statement"] for period in periods] == [f"{partner}-0001"]
