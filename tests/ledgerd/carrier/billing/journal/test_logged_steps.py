"""No period closes on an account whose steps differ from the log of the books, and the doctor reports it."""

import getpass
import shutil
from contextlib import closing

import msgspec
import pytest

from ledger.errors import StoreError
from ledgerd.carrier.billing.journal.logged_steps import LoggedStep
from ledgerd.carrier.installation.books_log import BooksLog
from ledgerd.doctor.file_findings import examine_files
from tests.ledgerd.carrier.billing.books.kit import Books
from tests.ledgerd.carrier.settlement.accounts_kit import InBooks
from tests.ledgerd.carrier.settlement.carriers_kit import at

pytestmark = pytest.mark.slow


@pytest.fixture
def account(tmp_path):
    with closing(InBooks(tmp_path)) as account:
        account.chain.now_ms = at(4)
        account.correct(1, account.call("a", at(1), 100), seconds=80)
        account.add_partner("gamma")
        account.call("b", at(2), 5)
        assert account.bill(1) == 80
        yield account


def folder_of(account, partner):
    return account.alpha.folder / "accounts" / partner / "own-records"


def logged_steps(account):
    entries = BooksLog(account.home.path).read().entries
    return [(each.partner, each.decode(LoggedStep).what, each.actor) for each in entries if each.kind == "step"]


def test_any_damage_is_reported_and_prevents_closing_until_it_is_repaired(account):
    assert logged_steps(account) == [
        ("beta", "terms and rates", getpass.getuser()),
        ("beta", "correction", "bob"),
        ("gamma", "terms and rates", getpass.getuser()),
        ("beta", "closing", "ann"),
    ]
    beta, gamma, log = folder_of(account, "beta"), folder_of(account, "gamma"), account.home.books
    for file, damaged in [
        *((step, None) for step in beta.glob("0*")),
        (beta / "00000002", (beta / "00000003").read_bytes()),
        *((beta / name, (gamma / name).read_bytes()) for name in ("00000001", "rates.sqlite")),
        (log, log.read_bytes().replace(b'"bob"', b'"eve"')),
        (log, None),
    ]:
        intact = file.read_bytes()
        file.unlink() if damaged is None else file.write_bytes(damaged)
        assert len(list(examine_files(account.home))) == 1, file
        with pytest.raises(StoreError):
            account.bill(2)
        file.write_bytes(intact)
    assert list(examine_files(account.home)) == []
    assert account.bill(2) == 5


def test_a_lost_account_prevents_closing_until_a_person_confirms_it(account):
    shutil.rmtree(folder_of(account, "gamma").parent)
    assert ["gamma" in each.what for each in examine_files(account.home)] == [True]
    for attempt in (lambda: account.bill(2), lambda: account.add_partner("gamma")):
        with pytest.raises(StoreError, match="account with gamma is missing"):
            attempt()
    account.command("books", "confirm", "--account", "gamma", "--yes")
    account.add_partner("gamma")
    assert (list(examine_files(account.home)), account.bill(2)) == ([], 5)


def test_a_closing_that_was_lost_and_repeated_is_booked_once(account):
    def booked_costs():
        books, facts = Books(account.home.path), account.alpha.service.read_money(len(account.chain.blocks), 0)
        books.add_periods(period for each in facts for period in each.billed)
        return [period.cost for period in books.read().periods_in_force]

    assert booked_costs() == [8_000]
    (folder_of(account, "beta") / "00000003").unlink()
    account.alpha.restart()
    with pytest.raises(StoreError, match="step 3 of the account with beta"):
        account.bill(1)
    assert "closing  ann" in account.command("books", "confirm", "--account", "beta", "--yes")
    account.alpha.restart()
    assert (account.bill(1), booked_costs(), list(examine_files(account.home))) == (80, [8_000], [])


@pytest.mark.parametrize("kept_lines", [0, 3], ids=["written before there was a log", "crash before the last entry"])
def test_the_service_enters_the_steps_that_the_log_lacks(account, kept_lines):
    expected, log = sorted(step[:2] for step in logged_steps(account)), account.home.books
    log.write_bytes(b"".join(log.read_bytes().splitlines(keepends=True)[:kept_lines]))
    log.with_suffix(".head").unlink()
    journal = account.alpha.client.journal_of("beta")
    for number, entry in enumerate([] if kept_lines else journal.entries(), 1):
        earlier = msgspec.structs.replace(entry, actor="", previous="", rates_sha256="")
        journal.write_file(f"{number:08}", msgspec.msgpack.encode(earlier))
    assert list(examine_files(account.home)) == []
    account.alpha.restart()
    account.sync()
    assert sorted(step[:2] for step in logged_steps(account)) == expected
    assert account.bill(2) == 5
