"""The numbers of one carrier's calls may be in the vaults of several agents."""

from copy import copy
from unittest.mock import Mock

import pytest

from ledger.errors import LedgerError
from ledgerd.carrier.service.settlement_settings import SettleSettings, open_follower
from ledgerd.remote import ApiFault
from tests.ledgerd.carrier.billing.postings.steps import settle
from tests.ledgerd.carrier.settlement.carriers_kit import WAIT_MS, Carrier, Carriers, at, deck

PRICES = "SELECT price_ours::INT FROM book.call ORDER BY start"


def restart_with(carrier: Carrier, *agents: object) -> None:
    carrier.tables.close()
    carrier.service = open_follower(SettleSettings(carrier.client, carrier.folder, agents, WAIT_MS))
    carrier.tables = carrier.service.tables


@pytest.fixture
def second(pair: Carriers) -> Carrier:
    """Return beta's second agent, which has the first of two calls."""
    pair.start(deck("1.00"))
    pair.chain.now_ms = at(3)
    pair.call("one", at(2, 100), 60)
    second, pair.beta.vault = copy(pair.beta), {}
    pair.call("two", at(2, 200), 120)
    return second


@pytest.mark.slow
def test_calls_are_priced_after_their_agent_is_added(pair: Carriers, second: Carrier) -> None:
    pair.sync()
    assert pair.beta.tables.fetch_rows(PRICES) == [(None,), (2,)]
    restart_with(pair.beta, pair.beta, second)
    assert settle(pair, pair.beta, "2027-01-02") == "alpha pays beta 3.00 EUR."


def test_a_silent_agent_holds_up_only_calls_that_no_other_has(pair: Carriers, second: Carrier) -> None:
    silent = Mock(url="http://second", **{"post.side_effect": ApiFault("connection refused", status=0)})
    restart_with(pair.beta, silent, pair.beta)
    with pytest.raises(LedgerError, match="http://second"):
        pair.beta.service.catch_up()
    assert pair.beta.tables.fetch_rows(PRICES) == []
    silent.post.side_effect = second.post
    pair.sync()
    silent.post.side_effect = ApiFault("connection refused", status=0)
    pair.call("three", at(2, 300), 180)
    pair.sync()
    assert pair.beta.tables.fetch_rows(PRICES) == [(1,), (2,), (3,)]
