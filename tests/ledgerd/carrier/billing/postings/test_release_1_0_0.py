"""What release 1.0.0 signed and stored keeps its meaning.

The directory release-1.0.0 has a chain and beta's database, which that release wrote with ``carriers_kit``, and the
balances that it printed. A minute costs 1.00, and beta charges for all calls.

    2026-12-31  3.00, agreed as a day and again with its month
    2027-01-28  a call that differs within the tolerance, and a dispute settled for part of the claim; agreed
    2027-01-29  a claim that was withdrawn, opened again and accepted; agreed at 11.00 instead of 1.00
    2027-01-30  alpha has sent its statement, with a call that differs within the tolerance
    2027-01-31  alpha has sent its statement, with a call of 30.00 that began after midnight by beta's clock
"""

import json
import lzma
import re
from base64 import b64decode
from itertools import count
from pathlib import Path
from unittest.mock import Mock

import pytest

from ledger.crypto import PrivateKey
from ledger.errors import StoreDamaged
from ledgerd.carrier.billing.formats.balance import balance_document
from ledgerd.carrier.billing.statements.refusals import Obstructed
from ledgerd.carrier.settlement.agreements.reference_key_deletion import delete_reference_keys
from tests.ledgerd.carrier.billing.postings.steps import account, adjustments, agree, review, settle
from tests.ledgerd.carrier.settlement.carriers_kit import FIRST_DAY, Carriers

DATA = Path(__file__).with_name("release-1.0.0")


pytestmark = pytest.mark.slow
CALLS = "SELECT start, seconds_ours, seconds_theirs, price_ours, price_theirs FROM book.call ORDER BY ALL"


@pytest.fixture
def written(pair: Carriers, monkeypatch: pytest.MonkeyPatch) -> dict:
    written, numbers = json.loads(lzma.decompress((DATA / "chain.json.xz").read_bytes())), count()
    monkeypatch.setattr(PrivateKey, "generate", lambda: PrivateKey.from_seed(b"test key %d" % next(numbers)))
    for one in (pair.beta, pair.alpha):
        one.client.key_store.create_mailbox_key()
    for one in pair.both:
        one.client.key_store.create_agreement_key(one.partner)
    for time_ms, transaction in written["blocks"]:
        pair.chain.now_ms = time_ms - 1_000
        pair.chain.submit_transaction(b64decode(transaction))
    pair.chain.now_ms = written["now_ms"]
    for one in pair.both:
        one.vault = {bytes.fromhex(key): number for key, number in written["vaults"][one.name].items()}
        one.client.update_reference_keys_with(one.partner)
        one.restart_agent()
    pair.beta.tables.close()
    (pair.beta.folder / "calls.duckdb").write_bytes(lzma.decompress((DATA / "beta.duckdb.xz").read_bytes()))
    pair.beta.restart()
    assert pair.beta.tables.fetch_rows("SELECT count(*) FROM book.call") == [(7,)]
    return written


def test_an_upgrade_keeps_calls_that_cannot_be_read_again(pair: Carriers, written: dict, monkeypatch) -> None:
    calls = pair.beta.tables.fetch_rows(CALLS)
    with monkeypatch.context() as patch:
        patch.setattr(type(pair.beta.service), "_open_blocks", Mock(side_effect=StoreDamaged("archived")))
        with pytest.raises(StoreDamaged):
            pair.beta.service.catch_up()
    assert pair.beta.tables.fetch_rows(CALLS) == calls
    pair.beta.vault.clear()
    delete_reference_keys(pair.beta.client.key_store, FIRST_DAY + 28)
    (line,) = account(pair, pair.beta).adjustments
    assert (line.period, line.amount) == ("2027-01-29", "-10.00")
    # Without its number, the call at midnight cannot be matched again: that must be visible.
    assert pair.beta.tables.fetch_rows(CALLS)[:6] == calls[:6]
    assert [(one.calls, one.amount) for one in review(pair, pair.beta, "2027-02-01").differences] == [(1, "30.00")]
    assert agree(pair, pair.beta, "2027-01-30") == "alpha pays beta 2.00 EUR."


def test_an_upgraded_and_a_rebuilt_database_continue_the_account(pair: Carriers, written: dict) -> None:
    ours, theirs = (account(pair, one) for one in pair.both)
    assert [one.payments for one in ours.periods[1:]] == [one.payments for one in theirs.periods[1:]]
    assert {one.period: one.state for one in theirs.periods if "12" in one.period} == {
        "2026-12": "agreed",
        "2026-12-31": "superseded",
    }
    mail = pair.beta.client.correspondence("alpha")
    for period, printed in written["balances"].items():
        document = balance_document(mail.statements[bytes.fromhex(review(pair, pair.beta, period).digest)].statement)
        assert {name: document[name] for name in printed} == printed
    ((text, charged_by, amount),) = adjustments(pair)
    assert re.fullmatch(r"Dispute \w+ for 2027-01-29, refunding what was billed after dispute \w+", text)
    assert (charged_by, amount) == ("beta", "-10.00")

    assert agree(pair, pair.beta, "2027-01-30") == "alpha pays beta 2.00 EUR."
    with pytest.raises(Obstructed, match=r"own records by 30\.00 EUR"):
        agree(pair, pair.beta, "2027-01-31", force=True)
    assert settle(pair, pair.beta, "2027-01-31") == "beta pays alpha 9.00 EUR."
    assert adjustments(pair) == []
