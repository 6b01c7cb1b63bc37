"""A statement is signed only if the database and the rates follow from the chain and the journal."""

import sqlite3
from contextlib import closing

import pytest

from ledger.errors import StoreDamaged
from ledgerd.carrier.billing.statements import chain_legs
from ledgerd.carrier.billing.statements.account_state import AccountState
from ledgerd.carrier.billing.statements.refusals import Obstructed
from ledgerd.carrier.installation.reconciliation import OpenItem, Size
from ledgerd.rating.schedule.deck_files import checksum_of
from ledgerd.rating.schedule.store import ScheduleStore
from tests.ledgerd.carrier.settlement.accounts_kit import InBooks
from tests.ledgerd.carrier.settlement.carriers_kit import FIRST_DAY, Cdr, at

pytestmark = pytest.mark.slow
ONE = "WHERE recorded_talk_ms = 100000"
CHANGES = {
    f"UPDATE book.leg SET recorded_talk_ms = 200000, price = 2 {ONE}": "another recorded duration, duration, price",
    f"UPDATE book.leg SET corrected_talk_ms = 0, price = 0 {ONE}": "is missing",
    f"UPDATE book.leg SET prefix = '49', destination = 'Germany', price = 9 {ONE}": "another destination, price",
    f"UPDATE book.leg SET prefix = '49' {ONE}": "another destination",
    f"UPDATE book.leg SET direction = 'incoming' {ONE}": "another direction",
    f"UPDATE book.leg SET currency = 'USD' {ONE}": "currency",
    f"UPDATE book.leg SET start_ms = start_ms + 86400000 * 5 {ONE}": "is missing",
    f"UPDATE book.leg SET outcome = 'duplicate' {ONE}": "is missing",
    "UPDATE book.leg SET outcome = 'matched', price = 0.5, height = 1 WHERE outcome = 'duplicate'": "must not be",
    f"DELETE FROM book.leg {ONE}": "is missing",
    f"INSERT INTO book.leg FROM book.leg {ONE}": "is there twice",
    f"INSERT INTO book.leg SELECT * REPLACE (77 AS index) FROM book.leg {ONE}": "has no such record",
    "UPDATE book.calendar SET zone = 'Asia/Tokyo'": "another time zone",
}


@pytest.fixture
def account(tmp_path):
    with closing(InBooks(tmp_path)) as account:
        account.chain.now_ms = at(1, 50_000)
        repeated = Cdr("b", at(1, 7_199.5), 50, is_incoming=False)
        account.places = account.alpha.record(Cdr("a", at(1, 10), 100, is_incoming=False), repeated)
        account.alpha.record(repeated, Cdr("c", at(1, 20_000), 0, is_incoming=False, is_answered=False))
        account.sync()
        yield account


def change(account, query):
    account.sync()
    tables = account.alpha.tables
    with tables.transaction():
        tables.db.execute(f"{query}; DELETE FROM book.closed_day")
    account.alpha.restart()


def test_each_changed_leg_stops_the_closing_until_the_database_is_rebuilt(account, monkeypatch):
    monkeypatch.setattr(chain_legs, "WINDOW_LEGS", 1)
    for query, problem in CHANGES.items():
        change(account, query)
        with pytest.raises(Obstructed, match=problem):
            account.bill(1)
        account.alpha.restart(is_rebuilt=True)
    assert account.bill(1) == 150


def test_stored_totals_must_be_those_of_the_calls(account):
    account.chain.now_ms = at(9)
    change(account, f"UPDATE book.leg SET price = 7 {ONE}")
    account.sync()
    tables = account.alpha.tables
    assert tables.closed_days("beta")
    with tables.transaction():
        tables.db.execute(f"UPDATE book.leg SET price = 1 {ONE}")
    with pytest.raises(Obstructed, match="the totals of 2027-01-01"):
        account.bill(1)


@pytest.mark.parametrize("kind", ["adjustment", "late call", "correction", "without number"])
def test_a_closed_period_is_compared_if_it_has_changed_or_should_have(account, kind):
    assert account.bill(1) == 150
    account.alpha.record(Cdr("d", at(2), 10, is_incoming=False))
    query, cents = f"UPDATE book.leg SET price = 9, prefix = '4' {ONE}", 10
    if kind == "late call":
        account.alpha.record(Cdr("e", at(1, 999), 7, is_incoming=False))
        query, cents = "DELETE FROM book.leg WHERE recorded_talk_ms = 7000", 17
    elif kind == "correction":
        account.correct(1, account.places[:1], 40)
        query, cents = f"UPDATE book.leg SET corrected_talk_ms = NULL, price = 1, height = 1 {ONE}", -50
    elif kind == "without number":
        account.sync()
        account.alpha.vault.clear()
        account.alpha.record(Cdr("f", at(2, 50_000), 10, is_incoming=False))
    change(account, query)
    with pytest.raises(Obstructed, match="the call at 2027-01-01"):
        account.bill(2)
    if kind != "without number":
        account.alpha.restart(is_rebuilt=True)
        assert account.bill(2) == cents


def test_calls_whose_numbers_are_gone_are_priced_by_their_stored_digits_only_if_a_user_accepts_that(account):
    account.alpha.vault.clear()
    change(account, f"UPDATE book.leg SET price = 9 {ONE}")
    with pytest.raises(Obstructed, match="another price"):
        account.bill(1)
    change(account, f"UPDATE book.leg SET price = 1 {ONE}")
    with pytest.raises(Obstructed, match="the vault has lost the numbers of 2 calls"):
        account.bill(1)
    assert account.bill(1, missing=2) == 150


def test_accepting_missing_calls_does_not_accept_lost_numbers(account, monkeypatch):
    rejected = OpenItem("dead_letters", "beta", Size(5, 300), at(1), None, "5 rejected calls", "Retry them", "")
    monkeypatch.setattr(AccountState, "read_open_items", lambda *_: [rejected])
    account.alpha.vault.clear()
    with pytest.raises(Obstructed, match="the vault has lost the numbers of 2 calls") as refusal:
        account.bill(1, missing=5)
    assert refusal.value.obstacles[0].value == "7"
    assert account.bill(1, missing=7) == 150


@pytest.mark.parametrize(
    "query",
    [
        "UPDATE current_code SET stated = replace(stated, '60000000', '90000000')",
        "INSERT INTO current_code SELECT series, '442', first_upload, stated, 0 FROM current_code",
        "INSERT INTO current_code SELECT series, '442', 0, stated, 0 FROM current_code",
        "INSERT INTO earlier_code SELECT *, 99 FROM current_code; DELETE FROM current_code",
    ],
)
def test_changed_rates_stop_the_closing(account, query):
    rates = account.alpha.client.journal_of("beta").rates.path
    honest = rates.read_bytes()
    with closing(sqlite3.connect(rates)) as db:
        db.create_function("checksum_of", 1, checksum_of)
        db.executescript(f"{query}; UPDATE current_code SET checksum = checksum_of(prefix || stated)")
    with pytest.raises(StoreDamaged, match="rate"):
        account.bill(1)
    rates.write_bytes(honest)
    assert account.bill(1) == 150


def test_a_step_that_was_added_to_the_rates_without_the_key_never_counts(account):
    journal = account.alpha.client.journal_of("beta")
    counted = journal.rate_steps
    ScheduleStore(journal.rates.path).undo(1, actor="eve", time_ms=FIRST_DAY)
    account.alpha.restart()
    account.sync()
    assert (journal.rate_steps, bool(account.alpha.client.find_damage("beta"))) == (counted, True)


def test_a_deleted_statement_is_noticed(account):
    account.bill(1)
    journal = account.alpha.client.journal_of("beta")
    name = f"calls-{journal.closings[0].digest.hex()}"
    assert name in journal.entries()[-1].digests
    (journal.path / name).unlink()
    with pytest.raises(StoreDamaged, match=name):
        journal.verify()
