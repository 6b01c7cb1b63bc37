"""A node counts a member's included, pending and dropped transactions against its daily allowance."""

import pytest

from ledger.errors import AllowanceExceeded
from ledger.state import allowance
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.node.simulator.sim_chain import SimChain, producer_key
from p2p.messages import Transactions
from tests.kits.waiting import until
from tests.ledgerd.node.core.driver_kit import Place


@pytest.fixture
def place(monkeypatch: pytest.MonkeyPatch) -> Place:
    """Return a member on a chain at version 3, with room for three transactions a day."""
    place = Place()
    place.world = SimChain(4, version=3)
    start_ms = now_ms()
    place.clock = lambda: start_ms  # so that the day does not end
    size = len(place.transaction(1)[1])
    monkeypatch.setattr(allowance, "DEFAULT_MB", 1)
    monkeypatch.setattr(allowance, "MEGABYTE", 3 * size + size // 2)
    return place


async def test_submissions_over_the_allowance_are_refused_until_the_next_day(place: Place) -> None:
    node = place.node()
    node.start()
    for call in range(3):
        assert await node.driver.submit(place.transaction(call)[1])
    refused = place.transaction(3)[1]
    with pytest.raises(AllowanceExceeded, match="daily allowance") as caught:
        await node.driver.submit(refused)
    assert caught.value.until_ms == (place.now_ms() // DAY_MS + 1) * DAY_MS
    assert "Retry after" in caught.value.hint
    # Others have their own, and what is known here is no news.
    assert await node.driver.submit(place.transaction(4, member=1)[1])
    # What no block will hold takes room on the disk all the same, until the day is over.
    (first, *_) = list(node.engine.pool)
    node.engine.pool.drop(first.tx_id)
    with pytest.raises(AllowanceExceeded):
        await node.driver.submit(refused)
    place.clock = lambda: caught.value.until_ms
    raw = place.transaction(3, made_ms=caught.value.until_ms)[1]
    assert await node.driver.submit(raw)
    await node.stop()


async def test_transactions_from_peers_are_subject_to_the_allowance(place: Place) -> None:
    node, peer = place.node(), producer_key(1).key_id
    node.driver.peer_up(peer)
    node.start()
    for call in range(3):
        node.driver.receive(peer, Transactions([place.transaction(call)[1]]))
        await until(lambda call=call: len(node.engine.pool) == call + 1)
    node.driver.receive(peer, Transactions([place.transaction(call)[1] for call in (3, 4)]))
    node.driver.receive(peer, Transactions([place.transaction(5, member=1)[1]]))
    await until(lambda: len(node.engine.pool) == 4)
    assert [tx.envelope.member_id for tx in node.engine.pool].count(place.world.genesis.members[0].member_id) == 3
    assert node.counters.rejected == {}
    await node.stop()


async def test_a_chain_at_version_2_has_no_allowance(place: Place) -> None:
    place.world = SimChain(4, version=2)
    node = place.node()
    node.start()
    for call in range(5):
        assert await node.driver.submit(place.transaction(call)[1])
    await node.stop()
