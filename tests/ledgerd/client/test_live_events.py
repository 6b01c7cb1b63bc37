"""Each final block once, in order, whatever becomes of the connection."""

import json
import logging
from typing import Any

import pytest

from ledgerd.client.errors import NoAnswer, NodeError
from ledgerd.client.live_events import EventFollower, read_events
from ledgerd.client.node_requests import Request
from tests.ledgerd.client.network import Network, problem, silent

URL = "http://a:1"


class Chain:
    """A node with so many final blocks."""

    def __init__(self, height: int, chain_id: str = "c1") -> None:
        self.height, self.chain_id = height, chain_id

    def __call__(self, request: Request) -> tuple[int, Any]:
        if request.path == "/v1/head":
            return 200, {"chain_id": self.chain_id, "final": {"height": self.height}}
        height = int(request.path.removeprefix("/v1/blocks/"))
        if height > self.height + 1:
            return problem(404, "not-found")
        header = {"height": height, "slot": 2 * height, "producer_key_id": "k", "tx_count": 1, "totals": {"records": 5}}
        return 200, {"block_id": f"b{height}", "is_final": height <= self.height, "header": header}


def line_of(height: int, event: str = "final") -> list[bytes]:
    return [f'data: {{"event": "{event}", "height": {height}}}\n'.encode(), b"\n"]


def shown(network: Network, following: EventFollower, *heights: int) -> list[int]:
    """Return the heights shown after final events of these."""
    events_after = [
        one for height in heights for line in line_of(height) for one in following.process_stream_line(line)
    ]
    return [one if isinstance(one, int) else one["height"] for one in events_after]


def test_only_new_events_are_delivered_at_first() -> None:
    network = Network({URL: Chain(10)})
    following = EventFollower(network.client_of(), None)
    assert network.run(following.wait_for_node()) == URL
    assert list(network.run(following.missed_heights())) == []
    assert shown(network, following, 11, 12) == [11, 12]


def test_seen_events_are_not_repeated() -> None:
    network = Network({URL: Chain(10)})
    following = EventFollower(network.client_of(), 7)
    network.run(following.wait_for_node())
    assert list(network.run(following.missed_heights())) == [8, 9, 10]
    assert shown(network, following, 9, 10, 11) == [11]


def test_events_missed_during_an_outage_come_first() -> None:
    chain = Chain(10)
    network = Network({URL: chain})
    following = EventFollower(network.client_of(), None)
    network.run(following.wait_for_node())
    network.run(following.missed_heights())
    assert shown(network, following, 11) == [11]
    chain.height = 14
    network.run(following.wait_for_node())
    assert list(network.run(following.missed_heights())) == [12, 13, 14]
    assert shown(network, following, 14, 15) == [15]


def test_a_gap_in_the_stream_is_filled() -> None:
    network = Network({URL: Chain(1)})
    following = EventFollower(network.client_of(), None)
    network.run(following.wait_for_node())
    assert shown(network, following, 2, 5) == [2, 3, 4, 5]


def test_stream_events_are_passed_through_unchanged() -> None:
    following = EventFollower(Network({URL: Chain(1)}).client_of(), None)
    lines = [b": still here\n", b"\n", b'data: {"event": "dropped"}\n', b"\n", b'data: {"event": "final"}\n', b"\n"]
    assert [one for line in lines for one in following.process_stream_line(line)] == [
        {"event": "dropped"},
        {"event": "final"},
    ]


def test_missed_block_is_fetched_in_the_format_of_a_stream_event() -> None:
    """A node that took over is not as far yet."""
    chain = Chain(2)
    network = Network({URL: chain})
    steps = EventFollower(network.client_of(), None).final_event_at(4)
    answers = [network.ask(URL, next(steps).request)]  # type: ignore[union-attr]
    steps.send(answers[0])
    chain.height = 4
    assert network.run(steps) == {
        "event": "final", "height": 4, "id": "b4", "slot": 8, "producer_key_id": "k", "transactions": 1,
        "totals": {"records": 5},
    }  # fmt: skip


def test_unreachable_node_is_an_error_at_first_but_is_retried_once_seen(caplog: pytest.LogCaptureFixture) -> None:
    network = Network({URL: silent})
    following = EventFollower(network.client_of(retry_s=0), None)
    with pytest.raises(NoAnswer):
        network.run(following.wait_for_node())
    network.nodes[URL] = Chain(3)
    network.run(following.wait_for_node())
    network.run(following.missed_heights())

    def back_after_an_hour(request: Request) -> tuple[int, Any]:
        return Chain(5)(request) if network.now > 3_600 else silent(request)

    network.nodes[URL] = back_after_an_hour
    with caplog.at_level(logging.WARNING):
        assert network.run(following.wait_for_node()) == URL
    assert [record.getMessage() for record in caplog.records] == [
        "trying again: no response from the node: Connection refused"
    ]
    assert list(network.run(following.missed_heights())) == [4, 5]


def test_other_chain_at_the_same_address_is_reported() -> None:
    network = Network({URL: Chain(3)})
    following = EventFollower(network.client_of(), None)
    network.run(following.wait_for_node())
    network.run(following.missed_heights())
    network.nodes[URL] = Chain(1, "c2")
    with pytest.raises(NodeError, match=r"on a different chain \(expected c1, found c2\)"):
        network.run(following.wait_for_node())


def test_response_that_is_not_from_a_node_is_reported() -> None:
    network = Network({URL: lambda _request: (200, [1])})
    with pytest.raises(NodeError, match="the response is not from a ledgerd node"):
        network.run(EventFollower(network.client_of(), None).wait_for_node())


def test_event_reader_skips_comments_and_invalid_json() -> None:
    lines = [
        b": hello\n",
        b"\n",
        b"data: not json\n",
        b"\n",
        b"data: " + json.dumps({"a": 1}).encode() + b"\r\n",
        b"\r\n",
    ]
    assert list(read_events(lines)) == [{"a": 1}]
