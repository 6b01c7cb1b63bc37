"""An account bills the same amounts on a chain and in the books."""

from contextlib import closing

import pytest

from ledger.errors import ConfigError, LedgerError
from ledgerd.carrier.settlement.disputes.notes import propose_note
from ledgerd.carrier.settlement.statements.shared_accounts import require_shared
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
    if isinstance(account, OnChain):
        shared = require_shared(client, "beta")
        before = len(shared.correspondence("beta").others)
        propose_note(shared, "beta", days_of(1), kind="credit", amount="1.00", comment="goodwill")
        assert len(shared.correspondence("beta").others) == before + 1
        assert shared.end_agreement("beta").last_day is not None
        assert shared.agreement_with("gamma") is None
    else:
        with pytest.raises(ConfigError, match="needs a response from beta"):
            require_shared(client, "beta")
        with pytest.raises(ConfigError, match="no such partner"):
            require_shared(client, "gamma")

    assert client.partners() == {"beta"}
    for stranger in ("gamma", "alpha"):
        with pytest.raises(ConfigError, match="no such partner"):
            client.check_member(stranger)
