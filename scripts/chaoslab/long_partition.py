"""A partition that outlasts a transaction: every call that a node has acknowledged must still reach the chain."""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from random import Random
from typing import Final

from harness.stage import held

from chaoslab.links import Links
from chaoslab.machines import Machine
from ledger.errors import LedgerError
from ledger.util.time_units import DAY_MS, HOUR_MS

LASTS_MS: Final = (13 * HOUR_MS, 10 * DAY_MS)
CALLS: Final = 3
RECOVERY_S: Final = 120.0
POLL_S: Final = 0.5


class LongPartitions:
    """Posts CDRs as a proxy does, which forgets each one that is acknowledged. Time passes by setting all clocks.

    Attributes:
        promised: the record keys of the acknowledged calls, by the transactions in which they became final.
    """

    def __init__(self, nodes: Sequence[Machine], links: Links, seed: int) -> None:
        self.promised: dict[str, list[bytes]] = {}
        self._nodes = nodes
        self._links = links
        self._chance = Random(seed)  # noqa: S311 - no secret
        self._ended_s = int(time.time()) - 60

    def play(self, candidates: Sequence[Machine]) -> str:
        """Cut off one of some nodes, and kill it during and after that; return what happened. Raises NotHeld."""
        node = self._chance.choice(candidates)
        others = [other for other in self._nodes if other is not node]
        ways = [way for other in others for way in ((node.name, other.name), (other.name, node.name))]
        self._links.pull(ways, 1)
        self._wait("the node is cut off", lambda: not node.client.get("/v1/status")["peers"])
        urls = [self._post(node) for _ in range(CALLS)]
        lasts_ms = self._chance.randint(*LASTS_MS)
        steps = [lambda: _crash(node), lambda: [machine.set_clock(lasts_ms, 1) for machine in self._nodes]]
        for step in self._chance.sample(steps, len(steps)):
            step()
        self._links.pull(ways, -1)
        # This may hit the node while it signs the records again.
        crash_s = time.monotonic() + self._chance.uniform(0, 8)
        self._wait("some time passes", lambda: time.monotonic() > crash_s, busy=others[0])
        _crash(node)
        for url in urls:
            self._wait(
                f"{url} on {node.name} reaches the chain", lambda url=url: self._is_final(node, url), busy=others[0]
            )
        return f"{node.name} was cut off for {lasts_ms // HOUR_MS} hours, and its {CALLS} calls reached the chain"

    def _post(self, node: Machine) -> str:
        """Return the URL of a new call's record."""
        cdr = {
            "call_id": self._chance.randbytes(8).hex(),
            "from_tag": "1",
            "sip_code": "200",
            "start_time": str(self._ended_s - 30),
            "end_time": str(self._ended_s),
        }
        (result,) = node.client.submit([cdr], path="/v1/ingest/kamailio")
        held(f"{node.name} acknowledges a call: {result.problem}", result.is_kept)
        return f"/v1/records/{result.tx_id}/{result.index}"

    def _is_final(self, node: Machine, url: str) -> bool:
        # A producer may seal a call while it is cut off. If the others were idle, they build on that block later.
        record = node.client.get(url)
        if new_url := record.get("replaced_by"):
            record = node.client.get(new_url)
        if record["promise"]["state"] != "final":
            return False
        self.promised.setdefault(record["tx_id"], []).append(bytes.fromhex(record["record_key"]))
        return True

    def _wait(self, what: str, condition: Callable[[], bool], busy: Machine | None = None) -> None:
        """busy: gets calls meanwhile, because an idle chain makes blocks final only with its heartbeats."""
        deadline_s = time.monotonic() + RECOVERY_S
        while not condition():
            held(what, time.monotonic() < deadline_s)
            if busy is not None:
                with suppress(LedgerError):
                    self._post(busy)
            time.sleep(POLL_S)


def _crash(node: Machine) -> None:
    node.kill()
    node.start()
    node.wait_ready()
