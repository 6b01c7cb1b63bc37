"""A real node with more records than fit into its blocks: a call for help does not wait behind them."""

from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from harness.local_processes import LocalNode, stop_all

from ledgerd.setup.cluster import make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from tests.integration.cluster_kit import Feeder, WarmNode, get, post, wall_ms
from tests.kits.waiting import wait_until
from tests.ledgerd.agent.agent_kit import cdr

BLOCK_RECORDS = 50
RECORDS = 20
"""Of a transaction: a block has room for two of them, and for another record."""
TRANSACTIONS = 120
"""A minute of blocks: the node cannot be through when the last of them come in."""


@pytest.fixture
def busy(tmp_path: Path) -> Iterator[tuple[Feeder, LocalNode]]:
    """Yield a node, and who has given it records for many blocks."""
    parameters = msgspec.structs.replace(DEFAULT_PARAMETERS, slot_ms=1_000, block_records_max=BLOCK_RECORDS)
    cluster = make_cluster(tmp_path, ("alpha",), genesis_time_ms=wall_ms(), parameters=parameters)
    node, feeder = WarmNode(cluster.nodes[0]), Feeder(cluster)
    try:
        node.start()
        node.wait_ready()
        for _ in range(TRANSACTIONS):
            assert feeder.send(node, RECORDS)
        yield feeder, node
    finally:
        stop_all([node])


def test_a_call_for_help_is_first_in_the_next_block(busy: tuple[Feeder, LocalNode]) -> None:
    """By then the node has records for a minute of blocks, and this one comes last."""
    feeder, node = busy
    # The call is compared with the block before its own.
    wait_until("there is a block", lambda: get(node, "/v1/blocks/1") is not None)
    answer = post(node, "/v1/ingest/kamailio", cdr(1, end_ms=wall_ms() - 60_000, to="urn:service:sos"))
    head = get(node, "/v1/head")
    assert head is not None

    def height_of(tx_id: str) -> int | None:
        found = get(node, f"/v1/transactions/{tx_id}")
        assert found is not None
        return int(found["promise"]["height"] or 0) or None

    last = [*feeder.sent][-1].hex()
    assert height_of(last) is None, "no records wait: the call would be in the next block anyway"
    wait_until("the call is in a block", lambda: height_of(answer["tx_id"]) is not None)
    height = height_of(answer["tx_id"]) or 0
    block = get(node, f"/v1/blocks/{height}")
    assert block is not None
    # Heights are compared, because an early block is dated after the moment at which it was sealed.
    assert height <= head["head"]["height"] + 1
    assert block["transactions"][0]["tx_id"] == answer["tx_id"]
    assert len(block["transactions"]) == 3
    height_of_last = height_of(last)
    assert height_of_last is None or height_of_last > height
