"""A journal in the format of release 1.3 has the terms, corrections and closings that were shown for it then.

``journal_of_1_3.json`` has the decrypted steps of an account, and the responses of the code that wrote them. Beta was
added, a call of 100 s was corrected to 80 s, a backdated deck extended the account, and the day was closed.
"""

import json
from pathlib import Path

import msgspec
import pytest

from ledger.errors import StoreDamaged
from ledgerd.carrier.billing.formats.balance import statement_payments
from ledgerd.carrier.billing.journal.logged_steps import LoggedStep
from ledgerd.carrier.billing.journal.own_accounts import OwnAccount
from ledgerd.carrier.billing.link_keys import LinkKeys
from ledgerd.carrier.billing.statements.statement_history import ClosingHistory
from ledgerd.carrier.billing.terms.own_account_terms import read_own_corrections
from ledgerd.carrier.billing.terms.own_terms import read_present_terms, store_terms
from ledgerd.rating.periods import format_day

EARLIER = json.loads(Path(__file__).with_name("journal_of_1_3.json").read_text())
STEPS = list(map(bytes.fromhex, EARLIER["steps"]))
SECRET = bytes(32)


def account_with(folder, steps):
    account = OwnAccount(folder, SECRET, "alpha", "beta")
    account.journal.create("beta")
    for number, step in enumerate(steps, 1):
        account.journal.write_file(f"{number:08}", step)
    return account


def test_terms_and_corrections_keep_their_ids(tmp_path):
    account = account_with(tmp_path, STEPS)
    assert EARLIER["terms"] == [
        {"id": version.id.hex(), "number": version.number, "first_day": format_day(version.terms.first_day)}
        for version in account.journal.terms
    ]
    corrections = read_own_corrections(account)
    assert json.loads(msgspec.json.encode(corrections.describe())) == EARLIER["corrections"]
    assert list(corrections.corrected_durations().values()) == [80_000]


def test_a_statement_and_its_digest_are_one_closing(tmp_path):
    journal = account_with(tmp_path, STEPS).journal
    history = ClosingHistory("alpha", journal)
    (sent,) = history.list_all()
    shown = {
        "digest": sent.digest.hex(),
        "payments": statement_payments(sent.statement, sent.details),
        "signatures": history.signatures(sent, is_agreed=True),
    }
    assert json.loads(msgspec.json.encode(shown)) == EARLIER["statement"]
    assert journal.next_height() == msgspec.msgpack.decode(STEPS[-1])["cut_off"] + 1
    logged = [entry.to_log("beta", 0, "") for entry in journal.entries()]
    assert [(each.decode(LoggedStep).what, each.actor) for each in logged] == [
        ("terms and rates", "eve"),
        ("correction", "bob"),
        ("terms", "eve"),
        ("rates", "eve"),
        ("statement", "ann"),
        ("closing", "ann"),
    ]


def test_a_statement_whose_closing_was_interrupted_closes_nothing(tmp_path):
    assert account_with(tmp_path, STEPS[:-1]).journal.closings == []


def test_a_closing_without_its_statement_is_damage(tmp_path):
    closing = msgspec.msgpack.decode(STEPS[-1]) | {"previous": ""}
    with pytest.raises(StoreDamaged, match="whose statement is missing"):
        account_with(tmp_path, [STEPS[0], msgspec.msgpack.encode(closing)]).journal.entries()


def test_new_terms_continue_the_numbers_and_leave_earlier_files_unchanged(tmp_path):
    journal = account_with(tmp_path, STEPS).journal
    files = {path: path.read_bytes() for path in journal.path.iterdir()}
    terms = msgspec.structs.replace(read_present_terms(journal), currencies=["USD", "EUR"])
    store_terms(journal, LinkKeys(tmp_path, SECRET), "beta", terms, actor="ann")
    reopened = OwnAccount(tmp_path, SECRET, "alpha", "beta").journal
    assert [(each.number, format_day(each.terms.first_day), each.terms.currencies) for each in reopened.terms[2:]] == [
        (3, "2026-12-31", ["EUR", "EUR"]),
        (4, "2026-12-20", ["USD", "EUR"]),
        (5, "2026-12-31", ["USD", "EUR"]),
    ]
    assert {path: path.read_bytes() for path in files} == files
