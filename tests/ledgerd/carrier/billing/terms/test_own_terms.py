"""Terms and their link keys are stored in two files. If they disagree, the account says so."""

from contextlib import closing

import pytest
from msgspec.structs import replace

from ledger.errors import StoreError
from ledgerd.carrier.billing.terms.own_terms import read_present_terms, store_terms
from tests.ledgerd.carrier.settlement.accounts_kit import InBooks


@pytest.fixture
def log(tmp_path):
    with closing(InBooks(tmp_path)) as account:
        yield account.alpha.client


@pytest.mark.slow
def test_the_key_of_an_interrupted_change_is_reported_until_the_change_is_repeated(log, monkeypatch):
    def fill_disk(_entry):
        raise StoreError("the disk is full")

    journal = log.journal_of("beta")
    terms = replace(read_present_terms(journal), currencies=["EUR", "USD"])
    with monkeypatch.context() as patch:
        patch.setattr(journal, "append", fill_disk)
        with pytest.raises(StoreError):
            store_terms(journal, log.key_store, "beta", terms, actor="ann")
    assert log.refresh_terms(())[1].problems == ["agreement 2 with beta: the step with its terms is missing"]

    store_terms(journal, log.key_store, "beta", terms, actor="ann")
    links, agreed = log.refresh_terms(())
    assert (agreed.problems, [link.number for link in links]) == ([], [1, 2])
    assert links[0].secret == links[1].secret
    assert [(each.currency, each.their_currency) for each in agreed.terms] == [("EUR", "EUR"), ("EUR", "USD")]


def test_terms_without_their_key_are_reported(log):
    (problem,) = log.read_terms([]).problems
    assert problem.startswith("agreement 1 with beta: the link keys are missing")
