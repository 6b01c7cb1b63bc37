"""A call's page finds its rate in an agreement."""

from contextlib import closing

import pytest

from ledgerd.carrier.billing.sums.overview import find_call
from ledgerd.carrier.service.account_api.call_rates import read_call_rates
from tests.ledgerd.carrier.billing.postings.kit import start_with
from tests.ledgerd.carrier.settlement.carriers_kit import Carriers, at


@pytest.mark.slow
def test_both_carriers_see_the_rate_of_a_call_on_their_chain(tmp_path):
    with closing(Carriers(tmp_path, at(34))) as pair:
        start_with(pair)
        records = pair.call("call", at(2), 120)
        pair.sync()
        for carrier, record in zip(pair.both, records, strict=True):
            (rate,) = read_call_rates(carrier.client, carrier.tables, find_call(carrier.tables, record)).rates
            assert (rate.rate, rate.currency) == ("1", "EUR")
