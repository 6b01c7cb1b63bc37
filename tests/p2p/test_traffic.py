"""Traffic is counted by direction and message type, and only loopback addresses count as local."""

import pytest

from p2p.addresses import is_remote
from p2p.messages import TYPE_BYTES, Peers, Transactions
from p2p.traffic import Traffic


def test_messages_and_bytes_are_counted_apart() -> None:
    traffic = Traffic()
    traffic.count_received(Peers([]), 10)
    traffic.count_received(Peers([]), 20)
    traffic.count_sent(Transactions([]), 300)
    found = {(way, kind): (flow.messages, flow.octets) for way, kind, flow in traffic.counts() if flow.messages}
    assert found == {("in", "Peers"): (2, 30), ("out", "Transactions"): (1, 300)}
    assert len(list(traffic.counts())) == 2 * len(TYPE_BYTES)


@pytest.mark.parametrize(
    ("address", "leaves"),
    [
        ("ws://127.0.0.1:9090", False),
        ("wss://[::1]:9090", False),
        ("ws://localhost:9090", False),
        ("127.0.0.1", False),
        ("::1", False),
        ("ws://10.0.0.7:9090", True),
        ("wss://ledger.beta.example:443", True),
        ("10.0.0.7", True),
        ("?", True),
    ],
)
def test_only_loopback_addresses_count_as_local(address: str, leaves: bool) -> None:
    assert is_remote(address) is leaves
