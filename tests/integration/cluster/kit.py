"""Samples and helpers that several test files share."""

import json
import struct
import urllib.error
import urllib.request
from typing import Any

from chaoslab.machines import Machine
from harness.local_processes import LocalNode
from harness.warm_start import start_program

from tests.integration.cluster_kit import Feeder, get, is_final
from tests.integration.fault_kit import flip
from tests.kits.waiting import wait_until

FED = 12
"""Transactions of the chain, each of its own size and place."""


def damage_tables(node: LocalNode) -> None:
    """Change bits in the rows of LevelDB: in every block of them, for whichever is needed."""
    for table in (node.place.data / "db").glob("*.ldb"):
        # The beginning of a table is rows.
        for offset in range(100, table.stat().st_size * 3 // 4, 2_000):
            flip(table, offset)


def health(node: LocalNode) -> tuple[int, str]:
    """Return what ``/healthz`` says, with its HTTP status."""
    try:
        with urllib.request.urlopen(node.place.url + "/healthz", timeout=30) as answer:
            return answer.status, json.load(answer)["status"]
    except urllib.error.HTTPError as error:
        with error:
            return error.code, json.load(error)["status"]


def feed(feeder: Feeder, node: LocalNode) -> None:
    """Hand in transactions, and wait until they are final there."""
    for tx_id in [feeder.send(node, 40) for _ in range(FED)]:
        assert tx_id is not None
        wait_until("all is final", lambda tx_id=tx_id: is_final(node, tx_id))


def restart(node: LocalNode) -> None:
    """Stop a node and start it again: what LevelDB had in its log is in tables then."""
    node.terminate()
    assert node.wait_stopped() == 0
    node.start()
    node.wait_ready()


class SkewedNode(LocalNode):
    """A node whose clock is ahead by ``skew_ms``."""

    skew_ms = 0

    def start(self) -> None:
        """See ``LocalNode.start``."""
        clock = self.place.home / "clock"
        clock.write_bytes(struct.pack("q", self.skew_ms * 1_000_000))
        _, *arguments = self._arguments
        with self.log.open("ab") as log:
            self.process = start_program(arguments, log, clock=clock)


def signing(node: LocalNode) -> dict[str, Any]:
    """Return what a node says of whether it may sign."""
    status = get(node, "/v1/status")
    return status["signing"] if status else {"state": "no answer"}


def make_final(feeder: Feeder, node: LocalNode, count: int = 1) -> None:
    """Have this many transactions recorded, one after the other."""
    for _ in range(count):
        tx_id = feeder.send(node)
        assert tx_id is not None
        wait_until("a transaction is final", lambda tx_id=tx_id: is_final(node, tx_id))


def is_in_step(node: Machine) -> bool:
    status = get(node, "/v1/status")
    return bool(status and (status["sync"]["state"], status["signing"]["state"]) == ("in-step", "clear"))
