"""A cluster of real ``ledgerd`` processes for tests, and signed transactions to feed it."""

import itertools
import json
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.client import HTTPResponse
from pathlib import Path

import msgspec
from harness.local_processes import LocalAgent, LocalNode, LocalProcess, stop_all
from harness.synthetic_records import Traffic, generate_records
from harness.warm_start import start_program

from ledger.codec import encode
from ledger.genesis import chain_id_of
from ledger.transaction import make_transaction, tx_id_of
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.setup.cluster import Cluster, make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS

MEMBERS = ("alpha", "beta", "gamma", "delta")
HOUR_MS = 3_600_000
ANSWER_S = 30
"""A node on a busy machine answers late; one that is not there refuses at once."""


def wall_ms() -> int:
    """Return the wall clock."""
    return time.time_ns() // 1_000_000


class Warm(LocalProcess):
    """A program that is there in a moment, see ``warm_start``."""

    def start(self) -> None:
        """See ``LocalProcess.start``."""
        first, *rest = self._arguments
        if first != "-m" and not first.endswith(".py"):
            super().start()
            return
        arguments = rest if first == "-m" else self._arguments
        with self.log.open("ab") as log:
            self.process = start_program(arguments, log)


class WarmNode(Warm, LocalNode):
    """A node."""


class WarmAgent(Warm, LocalAgent):
    """An agent."""


class Feeder:
    """Signs synthetic records as one member and hands them to nodes as raw transactions."""

    def __init__(self, cluster: Cluster, member: int = 0, seed: int = 1, start_ms: int | None = None) -> None:
        self.cluster = cluster
        place = cluster.nodes[member]
        self._member_id = place.member_id
        self._key = read_key(place.home / "submit.pem", is_dev=False)
        self._records = generate_records(Traffic(seed=seed, start_ms=start_ms or wall_ms() - 3 * HOUR_MS))
        self.sent: dict[bytes, int] = {}
        """Records of each transaction that a node said it has on disk."""

    def make(self, records: int, *, now_ms: int | None = None) -> tuple[bytes, bytes]:
        """Return id and bytes of a fresh transaction, made at ``now_ms`` by the wall clock or by another."""
        now = wall_ms() if now_ms is None else now_ms
        tx = make_transaction(
            [encode(record) for record in itertools.islice(self._records, records)],
            key=self._key,
            member_id=self._member_id,
            chain_id=chain_id_of(self.cluster.genesis),
            created_ms=now,
            expires_ms=now + HOUR_MS,
        )
        return tx_id_of(tx.envelope), encode(tx)

    def send(self, node: LocalNode, records: int = 20) -> bytes | None:
        """Hand in a fresh transaction; its id once it is on the node's disk, None where the node did not say so."""
        tx_id, raw = self.make(records)
        try:
            answer = post(node, "/v1/transactions", raw, "application/msgpack")
        except OSError:
            return None
        if not any(result.get("outcome") in {"stored", "known"} for result in answer.get("results", [answer])):
            return None
        self.sent[tx_id] = records
        return tx_id


def post(node: LocalNode, path: str, body: bytes, content_type: str = "application/json") -> dict:
    """Post to a node's API with its token."""
    headers = {"Authorization": f"Bearer {node.place.token}", "Content-Type": content_type}
    request = urllib.request.Request(node.place.url + path, data=body, headers=headers)
    with urllib.request.urlopen(request, timeout=ANSWER_S) as response:
        return json.load(response)


def open_path(node: LocalNode, path: str) -> HTTPResponse:
    """Request a path from a node's API with its token."""
    request = urllib.request.Request(node.place.url + path, headers={"Authorization": f"Bearer {node.place.token}"})
    return urllib.request.urlopen(request, timeout=ANSWER_S)


def get(node: LocalNode, path: str) -> dict | None:
    """Ask a node's API; None where it does not answer."""
    try:
        with open_path(node, path) as response:
            return json.load(response)
    except OSError:
        return None


def metric(node: LocalNode, name: str) -> float:
    """Return the sum of a metric's samples."""
    with open_path(node, "/metrics") as response:
        lines = response.read().decode().splitlines()
    values = [line for line in lines if line.split("{")[0].split(" ")[0] == name]
    assert values, f"no metric {name}"
    return sum(float(line.rsplit(" ", 1)[1]) for line in values)


def is_final(node: LocalNode, tx_id: bytes) -> bool:
    """Tell whether a node calls a transaction final."""
    answer = get(node, f"/v1/transactions/{tx_id.hex()}")
    return bool(answer) and answer["promise"]["state"] == "final"


def statuses(nodes: list[LocalNode]) -> str:
    """Return one line for each node, for a failed assertion."""
    return "\n".join(f"{node.name}: {get(node, '/v1/status')}" for node in nodes)


@contextmanager
def running_cluster(
    home: Path,
    *,
    slot_ms: int = 500,
    age_slots: int = 0,
    asleep: int = 0,
    arguments: tuple[str, ...] = (),
    prepare: Callable[[Cluster], None] | None = None,
    **parameters: int,
) -> Iterator[tuple[Cluster, list[LocalNode]]]:
    """Four nodes that are up; all are ended on the way out.

    age_slots: how long ago the chain was founded. asleep: how many of the nodes, the last ones, are left to be started.
    prepare: may change their files before they start.
    """
    cluster = make_cluster(
        home,
        MEMBERS,
        genesis_time_ms=wall_ms() - age_slots * slot_ms,
        parameters=msgspec.structs.replace(DEFAULT_PARAMETERS, slot_ms=slot_ms, **parameters),
    )
    if prepare is not None:
        prepare(cluster)
    nodes = [WarmNode(place, arguments) for place in cluster.nodes]
    awake = nodes[: len(nodes) - asleep]
    try:
        for node in awake:
            node.start()
        for node in awake:
            node.wait_ready()
        yield cluster, nodes
    finally:
        stop_all(nodes)
