"""Many nodes announce calls to each other while connections and nodes fail and recover."""

from collections import Counter
from collections.abc import Iterator
from itertools import combinations

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from p2p import limits
from tests.ledgerd.node.core.call_network import Network, call

MEMBERS = ("alba", "alba", "bora", "cima", "dora")
NODE = st.integers(0, len(MEMBERS) - 1)
PAIRS = list(combinations(range(len(MEMBERS)), 2))
SPREAD_S = (len(MEMBERS) - 1) * (limits.NOTICES_INTERVAL_MS + limits.NOTICES_RETRY_MS) // 1_000
"""A notice that came as an answer goes on to the next peer when it compares what it has, and asks for what it lacks."""


@pytest.fixture
def network() -> Iterator[Network]:
    made = Network(*MEMBERS)
    yield made
    made.close()


class Wires(RuleBasedStateMachine):
    """Whatever happens, a message arrives at most once, from whom it says, and the network finds itself again."""

    @initialize(links=st.sets(st.sampled_from(PAIRS), min_size=3))
    def begin(self, links: set[tuple[int, int]]) -> None:
        self.network = Network(*MEMBERS)
        for one, other in sorted(links):
            self.network.connect(one, other)
        self.sent: dict[bytes, tuple[str, str]] = {}
        self.notices: dict[bytes, int] = {}

    def teardown(self) -> None:
        if hasattr(self, "network"):
            try:
                self.all_is_well_in_the_end()
            finally:
                self.network.close()

    @rule(pair=st.sampled_from(PAIRS))
    def connect_or_cut(self, pair: tuple[int, int]) -> None:
        one, other = pair
        if other in self.network.linked(one):
            self.network.cut(one, other)
        else:
            self.network.connect(one, other)

    @rule(number=NODE)
    def restart(self, number: int) -> None:
        self.network.restart(number)

    @rule()
    def deliver(self) -> None:
        self.network.deliver()

    @rule(seconds=st.sampled_from([1, 12, 70]))
    def pass_time(self, seconds: int) -> None:
        self.network.pass_time(seconds)

    @rule(number=NODE, member_id=st.sampled_from(MEMBERS))
    def send(self, number: int, member_id: str) -> None:
        message = call(len(self.sent) + 1)
        self.sent[message.announcement_id] = (self.network.nodes[number].member_id, member_id)
        self.network.nodes[number].wire.send(member_id, message)

    @rule(number=NODE)
    def publish(self, number: int) -> None:
        raw = b"%d" % len(self.notices)
        assert self.network.nodes[number].wire.publish_notice(raw, until_ms=self.network.now_ms + 3_600_000)
        self.notices[raw] = number

    @precondition(lambda self: hasattr(self, "network"))
    @invariant()
    def nobody_is_accused_and_nothing_comes_twice(self) -> None:
        for node in self.network.nodes:
            assert node.rejected == []
            heard = Counter(message.announcement_id for _, message in node.heard)
            assert not heard or max(heard.values()) == 1
            for member_id, message in node.heard:
                assert self.sent[message.announcement_id] == (member_id, node.member_id)

    def all_is_well_in_the_end(self) -> None:
        """Two minutes later, whoever is connected, by one peer between at most, hears all; and in the end knows all."""
        network = self.network
        network.pass_time(130)
        for number, node in enumerate(network.nodes):
            near = set(network.linked(number))
            reached = near | {far for peer in near for far in network.linked(peer)} - {number}
            for member_id in set(MEMBERS):
                theirs = {n for n, other in enumerate(MEMBERS) if other == member_id and n != number}
                if theirs and theirs <= reached:
                    assert node.wire.is_reachable(member_id)
            message = call(len(self.sent) + 1)
            self.sent[message.announcement_id] = (node.member_id, "bora")
            assert node.wire.send("bora", message) == (2 in reached)
            network.deliver()
            if 2 in reached:
                assert network.nodes[2].heard[-1] == (node.member_id, message)
        network.pass_time(SPREAD_S - 130)
        for number, node in enumerate(network.nodes):
            for peer in network.linked(number):
                assert {raw for _, raw in node.published} == {raw for _, raw in network.nodes[peer].published}


TestWires = pytest.mark.slow(Wires.TestCase)
TestWires.settings = settings(max_examples=25, stateful_step_count=25, deadline=None)
