"""A carrier with two nodes, each beside a proxy of its own."""

from collections.abc import Iterator

import pytest

from ledger.number_entries import NumberRangeEntry
from ledger.state.state import EMPTY_STATE
from ledgerd.call_verification.messages import Verdict
from ledgerd.call_verification.numbering import Numbering
from ledgerd.call_verification.service.call_verification import CallVerification
from tests.ledgerd.node.core.call_network import Network

ANNA, BERTA = "+442071838750", "+442071838751"
NUMBERS = Numbering(EMPTY_STATE.changed({("range", "44"): NumberRangeEntry("alba", 1, None)}))


@pytest.fixture
def network() -> Iterator[Network]:
    made = Network("alba", "alba")
    made.connect(0, 1)
    made.deliver()
    made.pass_time(10)
    yield made
    made.close()


async def test_call_within_one_member_is_verified_at_either_of_its_nodes(network: Network) -> None:
    desks = []
    for node in network.nodes:
        desk = CallVerification(node.wire, lambda: "alba", lambda: NUMBERS)
        node.wire.on_message = desk.on_message
        desks.append(desk)
    here, there = desks
    told = here.announce(ANNA, BERTA, "1@a")
    assert told.member_id == "alba"
    network.deliver()
    for desk in desks:
        answer = await desk.verdict(desk.incoming_call(ANNA, BERTA, "1@a"))
        assert answer.assessment.verdict is Verdict.ANNOUNCED
    there.do_periodic_work()
    network.deliver()
    call = here.sent.get(told.call_handle)
    assert call is not None
    assert call.arrived_ms > 0
