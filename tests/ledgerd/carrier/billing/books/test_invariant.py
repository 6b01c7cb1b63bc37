"""Opening balance + charges + notes - payments = closing balance, with the same figure wherever it is shown."""

import csv
import shutil
import subprocess
from collections import Counter
from datetime import date, timedelta
from decimal import Decimal

import pytest

from ledgerd.carrier.billing.books.account_statement import statement_rows
from ledgerd.carrier.billing.books.double_entry import list_postings, render_hledger
from ledgerd.carrier.billing.books.journal import list_journal
from tests.ledgerd.carrier.billing.books.history import ACCOUNTS, History


def check_statement(history, account, first, last):
    statement = history.books.statement(*account, first, last)
    running = history.total(account, last=first - timedelta(1))
    sums = {
        group: history.total(account, {group}, first, last) for group in ("opening", "charges", "notes", "payments")
    }
    shown = statement.opening_balance, statement.charges, statement.notes, statement.payments, statement.closing_balance
    opening, charges, notes, payments, closing = map(Decimal, shown)
    assert (opening - running, charges, notes, -payments) == tuple(sums.values())
    assert opening + charges + notes - payments == closing == history.total(account, last=last)
    head, *rows, foot = statement_rows([statement])
    assert (head[-1], foot[-1], foot[4]) == (running, closing, account[1])
    assert [row[0] for row in rows] == sorted(row[0] for row in rows)
    for *_, debit, credit, balance in rows:
        running += debit - credit
        assert (balance, min(debit, credit)) == (running, 0)
    assert running == closing


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 8))])
def test_every_view_equals_the_model(tmp_path, seed):
    history = History(tmp_path, seed, steps=60)
    books, journal = history.books, list_journal(history.books.read(), date.min, date.max)
    first, last = sorted(history.draw.choice(history.facts).day for _ in range(2))
    assert len({row.entry_id for row in journal}) == len(journal)
    for account in ACCOUNTS:
        closing = history.total(account)
        assert books.column("balance", *account) == closing
        assert books.column("overdue", *account) + books.column("unpaid", *account) == closing
        held = sum(amount for (key, _), amount in history.held.items() if key == account)
        assert books.column("in_doubt", *account) == -held
        assert sum(row.debit - row.credit for row in journal if (row.partner, row.currency) == account) == closing
        check_statement(history, account, date(2026, 1, 1), date.max)
        check_statement(history, account, first, last)
        unused = books.balances().on_account.get(account, 0)
        assert all(unused * left >= 0 for left in books.balances().outstanding(account).values())

    sums = Counter()
    for days in ((date.min, last - timedelta(1)), (last, last), (last + timedelta(1), date.max)):
        for posting in list_postings(books.read(), *days):
            sums[posting.account, posting.currency] += posting.debit - posting.credit
        assert {key: amount for key, amount in sums.items() if amount} == history.trial_balance(days[1])


@pytest.mark.system("hledger")
def test_hledger_computes_the_same_balances(tmp_path):
    history, file = History(tmp_path, seed=1, steps=120), tmp_path / "books.journal"
    file.write_bytes(render_hledger(list_postings(history.books.read(), date.min, date.max)))

    def hledger(*words):
        command = [shutil.which("hledger"), "-f", file, *words]
        return subprocess.run(command, env={"LANG": "C.UTF-8"}, check=True, capture_output=True, text=True).stdout

    hledger("check", "ordereddates")
    assert hledger("tags") == ""
    for end in (date(2027, 2, 1), date(2027, 5, 1), date(2030, 1, 1)):
        rows = csv.DictReader(hledger("balance", f"--end={end}", "-N", "--layout=bare", "-O", "csv").splitlines())
        balances = {(row["account"], row["commodity"]): Decimal(row["balance"]) for row in rows}
        assert balances == history.trial_balance(end - timedelta(1))
