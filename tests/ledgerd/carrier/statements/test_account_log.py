"""An account bills the same amounts on a chain and in the books."""

from contextlib import closing, nullcontext

import pytest

from ledger.errors import ConfigError, LedgerError
from ledgerd.carrier.settlement.disputes.notes import propose_note
from ledgerd.carrier.settlement.messages.steps import Step
from tests.ledgerd.carrier.settlement.accounts_kit import InBooks, OnChain, days_of
from tests.ledgerd.carrier.settlement.carriers_kit import at


@pytest.fixture(params=[OnChain, InBooks])
def account(request, tmp_path):
    with closing(request.param(tmp_path)) as account:
        account.chain.now_ms = at(4)
        yield account


@pytest.mark.slow
def test_each_second_is_billed_once_despite_late_calls_corrections_and_a_rebuild(account):
    first = account.call("a", at(1), 100)
    account.call("b", at(1, 50_000), 30, charged_by="alpha")
    assert account.bill(1) == 100 - 30

    account.call("late", at(1, 60_000), 7)
    account.correct(1, first, seconds=80)
    account.call("c", at(2), 500)
    assert account.bill(2) == 500 + 7 - 20

    account.alpha.restart(is_rebuilt=True)
    account.call("d", at(3), 11)
    with pytest.raises(LedgerError, match=r"already|overlaps"):
        account.bill(2, 3)
    assert account.bill(3) == 11
    history = account.alpha.client.read_statements("beta")
    assert [each.days for each in history.agreed] == [days_of(day) for day in (1, 2, 3)]
    assert [each.digest for each in history.agreed] == [sent.digest for sent in history.list_all()]


def test_a_log_takes_only_the_steps_that_it_allows_and_only_with_its_partners(account):
    client = account.alpha.client

    def outcome(step):
        return nullcontext() if client.allows(step) else pytest.raises(ConfigError, match="needs a response from beta")

    assert client.steps == (set(Step) if isinstance(account, OnChain) else set())
    before = len(client.correspondence("beta").others)
    with outcome(Step.PROPOSE):
        propose_note(client, "beta", days_of(1), kind="credit", amount="1.00", comment="goodwill")
    assert len(client.correspondence("beta").others) - before == client.allows(Step.PROPOSE)
    with outcome(Step.OFFER):
        client.end_agreement("beta")
    assert (client.agreement_with("beta").last_day is not None) == client.allows(Step.OFFER)

    assert (client.partners(), client.agreement_with("gamma")) == ({"beta"}, None)
    for stranger in ("gamma", "alpha"):
        with pytest.raises(ConfigError, match="no such partner"):
            client.check_member(stranger)
