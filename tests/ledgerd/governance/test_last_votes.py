"""A command waits for transactions that may be final on another node, and for nothing else."""

from types import SimpleNamespace
from urllib.parse import parse_qsl, urlsplit

import pytest

from ledgerd.governance import governance
from ledgerd.governance.governance import wait_for_last_votes


class Node:
    """Has unfinal blocks with the given numbers of transactions. Each pause of its client makes one block final."""

    def __init__(self, tx_counts):
        self.tx_counts, self.final = tx_counts, 0

    def get(self, path):
        if path == "/v1/head":
            return {"final": {"height": self.final}, "head": {"height": len(self.tx_counts)}}
        first, count = (int(value) for _, value in parse_qsl(urlsplit(path).query))
        heights = range(first, first + count)
        return {"headers": [{"header": {"height": at, "tx_count": self.tx_counts[at - 1]}} for at in heights]}

    def pause(self, _seconds):
        self.final += 1


@pytest.mark.parametrize(
    ("tx_counts", "final"),
    [([], 0), ([1], 0), ([0, 0], 0), ([0, 1], 0), ([1, 0], 1), ([0, 2, 0], 2), ([1, 1, 1], 2), ([1] * 5, 0)],
)
def test_it_waits_for_the_last_block_with_transactions_and_a_child(monkeypatch, tx_counts, final):
    node = Node(tx_counts)
    monkeypatch.setattr(governance, "time", SimpleNamespace(monotonic=lambda: 0, sleep=node.pause))
    wait_for_last_votes(node, timeout_s=600)
    assert node.final == final


def test_wait_times_out_on_a_stalled_chain():
    node = Node([1, 0])
    wait_for_last_votes(node, timeout_s=0.01)
    assert node.final == 0
