"""The status names the cause of slow votes."""

from types import SimpleNamespace

import pytest

from ledgerd.node.core.monitoring.slow_votes import SlowVotes, describe_slow_votes


@pytest.mark.parametrize(
    ("round_trips_ms", "round_trip_ms", "cause"),
    [([1_500, 1_400, 1_450], 1_450, "network"), ([1_500, 20, 30], 30, "nodes"), ([1_500, 20], 1_500, "network")],
    ids=["all links", "a link that no quorum needs", "that link, with one voter down"],
)
def test_network_is_the_cause_only_if_a_quorum_needs_a_slow_link(round_trips_ms, round_trip_ms, cause):
    delay = SimpleNamespace(is_slow=True, round_ms=1_600, stride=2)
    assert describe_slow_votes(delay, round_trips_ms, 2) == SlowVotes(1_600, 2, round_trip_ms, cause)


def test_timely_votes_are_not_reported():
    assert describe_slow_votes(SimpleNamespace(is_slow=False), [900], 1) is None
