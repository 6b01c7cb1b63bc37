"""Whichever records of a call were final when a chain halted, the two chains together bill the call exactly once."""

from contextlib import ExitStack, closing
from itertools import product
from types import SimpleNamespace

import pytest

from ledger.cdr import LinkedRecord
from ledger.codec import decode, encode
from ledger.commitment import PRIVATE_FIELDS, make_private_part
from ledger.errors import ConfigError
from ledger.readable_json import from_readable
from ledger.record_summary import record_keys
from ledger.transaction import Kind, Transaction, tx_id_of
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.postings.lines import balances
from ledgerd.carrier.billing.postings.views import Approval
from ledgerd.carrier.billing.statements.account_log import open_account
from ledgerd.carrier.billing.statements.statements import send_statement
from ledgerd.carrier.settlement.disputes.notes import answer_note
from ledgerd.carrier.settlement.history.note_history import read_notes
from ledgerd.carrier.settlement.statements.approval import agree_to_statement
from ledgerd.carrier.upgrades.settlement_database import convert_database
from ledgerd.carrier.upkeep.leaving import carry_over, final_account
from ledgerd.carrier.upkeep.leaving.carry_over import AccountTransfer
from ledgerd.carrier.upkeep.leaving.unfinal_records import indexed_records
from ledgerd.client.submission import SubmitResult
from ledgerd.governance.governance import TransactionProgress
from ledgerd.records.vault.private_parts import PrivateView
from tests.ledgerd.carrier.settlement import carriers_kit
from tests.ledgerd.carrier.settlement.carriers_kit import FIRST_DAY, Carriers, Cdr, at, deck

RATES = deck("0.60", "44")
CLOSED, OPEN = FIRST_DAY, FIRST_DAY + 1
STARTS = [(at(1), at(1)), (at(2), at(2)), (at(2, -1), at(2, 1)), (at(2, 1), at(2, -1))]
"""When a call began by alpha's clock and by beta's."""
STATES = ("final", "waiting", "missing")


class Halted:
    """One carrier's side of a halted chain, as ``open_closed_chain`` gives it."""

    def __init__(self, carrier):
        self.carrier, self.settlement, self.partner = carrier, carrier.client, carrier.partner
        self.partners = [self.partner]
        self.folder, self.agents, self.left_behind = carrier.folder, [carrier], []
        self.waiting, self.cdrs = [], {}

    def record(self, cdrs, *, is_final):
        self.carrier.record(*cdrs)
        transaction = decode(self.carrier.chain.blocks[-1].transactions[0], Transaction)
        self.cdrs |= {item.key: cdr for item, cdr in zip(indexed_records(transaction), cdrs, strict=True)}
        if not is_final:
            self.waiting.append(transaction)
            del self.carrier.chain.blocks[-1], self.carrier.chain.times[-1]

    def unfinal_transactions(self):
        return iter(self.waiting)

    def private_view(self, key):
        texts = {"callee": self.cdrs[key].called, "call_id": self.cdrs[key].call_id}
        part = make_private_part(texts, [bytes(32)] * len(PRIVATE_FIELDS))
        return PrivateView({field.name: field for field in part.fields}, {}, None)

    @property
    def node(self):
        blocks = self.carrier.chain.blocks
        bodies = {tx_id_of(decode(raw, Transaction).envelope): raw for block in blocks for raw in block.transactions}
        engine = SimpleNamespace(final=blocks[-1], index=SimpleNamespace(find=lambda *_: set()))
        store = SimpleNamespace(body=bodies.get, last=blocks[-1])
        return SimpleNamespace(chain_id=b"c" * 32, genesis=carriers_kit.GENESIS, engine=engine, store=store)


class Intake:
    """Takes records for the successor, each once."""

    def __init__(self, carrier):
        self.carrier = carrier

    def submit_each(self, documents):
        carrier, items = self.carrier, []
        for document in documents:
            record = from_readable(document["record"], LinkedRecord)
            (key,) = record_keys(carrier.name, [record])
            items += [] if key in carrier.vault else [encode(record)]
            carrier.vault[key] = document["private"]["callee"]["value"]
        if items:
            signer, times = carrier.client.signer, {"created_ms": 1, "expires_ms": 2, "kind": Kind.RECORDS}
            names = {"key": signer.key, "member_id": carrier.name, "chain_id": signer.chain_id}
            carrier.chain.submit_transaction(encode(carriers_kit.make_transaction(items, **names, **times)))
        return [SubmitResult("stored", "ab") for _ in documents]


@pytest.fixture
def story(tmp_path, monkeypatch):
    monkeypatch.setattr(final_account, "read_raw_block", lambda store, _height: store.last)
    monkeypatch.setattr(carry_over, "wait_until_final", lambda *_, **__: TransactionProgress("final", 1))
    with ExitStack() as stack:

        def found(name, now_ms, window_days=35):
            carriers = stack.enter_context(closing(Carriers(tmp_path / name, now_ms)))
            carriers.start(RATES)
            get, rules = carriers.chain.get, {"parameters": {"record_window_ms": window_days * DAY_MS}}
            carriers.chain.get = lambda url: rules if url == "/v1/decisions" else get(url)
            return carriers

        def transfer(halted, successor):
            halted.carrier.tables.close()
            (account,) = stack.enter_context(
                final_account.open_final_accounts(halted, halted.partners, convert_database)
            )
            return AccountTransfer(halted, account, successor.client, Intake(successor), "tester")

        yield SimpleNamespace(found=found, transfer=transfer)


def run(transfer, first_day=None, *, accept=False):
    return "\n".join(transfer.run(first_day, accept_partner_periods=accept))


def send(carriers, days):
    carriers.sync()
    send_statement(carriers.alpha.client, carriers.alpha.tables, "beta", days, Approval(force=True))
    carriers.sync()


def agree(carriers, days):
    approval = Approval(force=True, unpriced=1_000, unexplained="100000")
    agree_to_statement(carriers.beta.client, carriers.beta.tables, "alpha", days, approval)


def billed(carriers):
    """Return in cents what beta pays alpha by all agreed statements."""
    carriers.sync()
    with open_account(carriers.alpha.client, carriers.alpha.tables, "beta") as account:
        return sum(balances(each.entries)["EUR"] for each in account.books.in_force) // 100


@pytest.mark.slow
def test_every_call_is_billed_once_whichever_of_its_records_were_final(story):
    old, cdrs, owed = story.found("old", at(4)), {}, 0
    cases = product(STARTS, ("alpha", "beta"), product(STATES, repeat=2))
    for number, (starts, charged_by, states) in enumerate(cases):
        seconds = 10 + number * number
        for name, start_ms, state in zip(("alpha", "beta"), starts, states, strict=True):
            cdr = Cdr(f"call {number}", start_ms, seconds, name == charged_by, f"+44207183{number:04d}")
            cdrs.setdefault((name, state), []).append(cdr)
        # Alpha sends the statements and proposes the note, so its records count.
        owed += (states[0] != "missing") * (seconds if charged_by == "alpha" else -seconds)
    sides = [Halted(carrier) for carrier in old.both]
    for side in sides:
        side.record(cdrs[side.carrier.name, "final"], is_final=True)
    send(old, (CLOSED, CLOSED))
    agree(old, (CLOSED, CLOSED))
    on_old = billed(old)
    for side in sides:
        side.record(cdrs[side.carrier.name, "waiting"], is_final=False)

    new = story.found("new", at(5))
    transfers = [story.transfer(side, successor) for side, successor in zip(sides, new.both, strict=True)]
    said = [run(transfer) for transfer in transfers * 2]
    assert said[:2] == said[2:]
    assert "only if beta also runs the carry-over" in said[0]
    assert "This uses your records" in said[1].partition("by alpha DIFFERS")[2]
    (note,) = read_notes(new.beta.client, "alpha")
    answer_note(new.beta.client, "alpha", note.id, "accept")
    send(new, (OPEN, OPEN))
    agree(new, (OPEN, OPEN))
    assert on_old + billed(new) == owed


@pytest.mark.slow
@pytest.mark.parametrize("first", [0, 1], ids=["open for the first", "agreed for the first"])
def test_a_statement_that_is_final_for_one_carrier_only_is_billed_once(story, first):
    old = story.found("old", at(4))
    sides = [Halted(carrier) for carrier in old.both]
    for side in sides:
        is_incoming = side.carrier is old.alpha
        side.record([Cdr("a", at(1), 100, is_incoming), Cdr("b", at(2), 20, is_incoming)], is_final=True)
    send(old, (CLOSED, CLOSED))
    # Alpha's copy of the chain ends here; beta's has one more final block.
    shorter = carriers_kit.Chain(0)
    vars(shorter).update({**vars(old.chain), "blocks": [*old.chain.blocks]})
    del shorter.get
    agree(old, (CLOSED, CLOSED))
    old.alpha.chain, old.alpha.client.signer.clients = shorter, [shorter]

    new = story.found("new", at(5))
    transfers = [story.transfer(side, successor) for side, successor in zip(sides, new.both, strict=True)]
    run(transfers[first])
    with pytest.raises(ConfigError, match=f"2027-01-01 is agreed only in {('your', 'their')[first]} copy"):
        run(transfers[1 - first])
    run(transfers[1 - first], accept=True)
    send(new, (CLOSED, OPEN))
    agree_to_statement(new.beta.client, new.beta.tables, "alpha", (CLOSED, OPEN), Approval())
    assert billed(new) == (20 if first else 120)


@pytest.mark.slow
def test_carriers_whose_records_differ_are_told_why_their_amounts_do(story):
    old = story.found("old", at(4))
    sides = [Halted(carrier) for carrier in old.both]
    for side, seconds in zip(sides, (100, 144), strict=True):
        is_incoming = side.carrier is old.alpha
        side.record([Cdr("a", at(1), seconds, is_incoming), Cdr("b", at(2), 1_540, is_incoming)], is_final=True)
    new = story.found("new", at(5))
    for side, successor, amount in zip(sides, new.both, ("16.40", "16.84"), strict=True):
        said = run(story.transfer(side, successor))
        assert f"2 calls in open periods: beta pays alpha {amount} EUR.\nThis uses your records for 1 call " in said
        assert "(known difference: 0.44 EUR)" in said


def test_calls_beyond_the_record_window_are_refused_until_they_are_left_out(story):
    old = story.found("old", at(4))
    side = Halted(old.alpha)
    side.record([Cdr("a", at(1), 100, True), Cdr("b", at(2), 20, True)], is_final=True)
    new = story.found("new", at(5), window_days=4)
    transfer, height = story.transfer(side, new.alpha), len(new.chain.blocks)
    with pytest.raises(ConfigError, match="2027-01-01 are older than the successor chain's record window"):
        run(transfer)
    assert len(new.chain.blocks) == height
    said = run(transfer, OPEN)
    assert "on the successor: 1 record " in said
    assert "before 2027-01-02 are not carried over: 1 call in open periods: beta pays alpha 1.00 EUR" in said
    assert run(transfer) == said
