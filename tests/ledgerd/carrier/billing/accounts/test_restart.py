"""A restarted service does not report that it is up to date while it would count none of its calls."""

from contextlib import closing

from ledger.util.time_units import DAY_MS
from tests.ledgerd.carrier.billing.postings.kit import start_with
from tests.ledgerd.carrier.settlement.carriers_kit import Carriers, at


def test_the_calls_are_synced_only_once_the_terms_are_read(tmp_path):
    with closing(Carriers(tmp_path, at(34))) as pair:
        start_with(pair, cycle="day")
        pair.call("call", at(1), 60)
        pair.sync()
        height, day = pair.alpha.tables.read_position().height, at(1) // DAY_MS
        pair.alpha.restart()
        service = pair.alpha.service
        assert (service.wait_until_synced(height, 0), service.count_own_calls((day, day))) == (False, [])
        service.catch_up()
        assert (service.wait_until_synced(height, 0), len(service.count_own_calls((day, day)))) == (True, 1)
