"""A chain of the first release is upgraded, then switched to the newest protocol version under load."""

import io
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Self

import pytest
from harness.local_processes import LocalNode, stop_all
from harness.warm_start import run_program

from ledger.block import Header, SealedHeader
from ledger.codec import decode
from ledger.genesis import VERSION_SHARED, Genesis, genesis_to_json
from ledgerd.audit.chain.source import NodeSource
from ledgerd.audit.chain.verify import verify_chain
from ledgerd.audit.reference.chain import verify_export
from ledgerd.setup import founding
from ledgerd.setup.cluster import ClusterNode
from tests.integration.cluster.kit import is_in_step
from tests.integration.cluster_kit import Feeder, get, is_final, running_cluster, statuses, wall_ms
from tests.integration.release_kit import WarmRelease, warm_release
from tests.kits.unpacking import install_release
from tests.kits.waiting import wait_until

FIRST = "4fea4c1"
"""The commit whose program founds the chain."""
STALL_MS = 500


@pytest.fixture
def first_program(tmp_path_factory: pytest.TempPathFactory) -> Iterator[WarmRelease]:
    """The first program, taken from the history of this repository."""
    with warm_release(install_release(FIRST, tmp_path_factory.mktemp("first"))) as release:
        yield release


class FirstNode(LocalNode):
    """A node that is run by the first program."""

    def __init__(self, place: ClusterNode, release: WarmRelease) -> None:
        super().__init__(place)
        self._release = release

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = self._release.start(["--config", str(self.place.config)], log)


class Load:
    """Transactions handed to whichever node takes them, in the background."""

    def __init__(self, feeder: Feeder, nodes: list[LocalNode]) -> None:
        self.feeder, self.nodes, self._is_over = feeder, nodes, False
        self._thread = threading.Thread(target=self._run, daemon=True)

    def _run(self) -> None:
        turn = 0
        while not self._is_over:
            turn += 1
            self.feeder.send(self.nodes[turn % len(self.nodes)], records=10)
            time.sleep(0.2)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over = True
        self._thread.join()


class Stalls:
    """Notes when this machine stalls. A producer then misses its slot, whichever release it runs."""

    def __init__(self) -> None:
        self.spans_ms, self._is_over = list[tuple[int, int]](), threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def _run(self) -> None:
        before_ms = wall_ms()
        while not self._is_over.wait(0.05):
            if (now_ms := wall_ms()) - before_ms >= STALL_MS:
                self.spans_ms.append((before_ms, now_ms))
            before_ms = now_ms

    def slots(self, genesis: Genesis) -> set[int]:
        """Return the slots during a stall, and each one before, whose block the next producer may not have read."""
        slot_ms = genesis.parameters.slot_ms
        spans = [[(time_ms - genesis.genesis_time_ms) // slot_ms for time_ms in span] for span in self.spans_ms]
        return {slot for first, last in spans for slot in range(first - 1, last + 1)}

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self._thread.join()


@pytest.fixture
def stalls() -> Iterator[Stalls]:
    with Stalls() as watched:
        yield watched


@pytest.fixture
def founded(
    tmp_path: Path, first_program: WarmRelease, monkeypatch: pytest.MonkeyPatch
) -> Iterator[tuple[Feeder, list[LocalNode], list[LocalNode]]]:
    """Return a chain of four nodes that run the first program, and the same nodes as they are to be."""
    monkeypatch.setitem(founding.make_genesis.__kwdefaults__, "version", 1)
    with running_cluster(tmp_path, asleep=4, slot_ms=1_000, epoch_slots=20) as (cluster, nodes):
        for node in nodes:
            # The first program refuses options that it does not know.
            config = node.place.home / "node.toml"
            lines = config.read_text().splitlines(keepends=True)
            config.write_text("".join(line for line in lines if not line.startswith("certificate_keys")))
        old = [FirstNode(node.place, first_program) for node in nodes]
        try:
            for node in old:
                node.start()
            for node in old:
                node.wait_ready()
            yield Feeder(cluster), old, nodes
        finally:
            for node in old:
                node.kill()


def ledgerctl(node: LocalNode, *arguments: str) -> str:
    where = ["--node", node.place.url, "--token", node.place.token]
    done = run_program("ledgerd.cli.ledgerctl", *arguments, *where)
    assert done.returncode == 0, done.stderr
    return done.stdout


def version_of(node: LocalNode) -> int:
    found = get(node, "/v1/decisions")
    return found["protocol"]["version"] if found else 0


def lost_slots(headers: Sequence[Header]) -> set[int]:
    """Return the slots without a block between the first header and the last."""
    return set(range(headers[0].slot, headers[-1].slot)) - {header.slot for header in headers}


def test_upgrade_and_protocol_switch_lose_no_record(
    stalls: Stalls, founded: tuple[Feeder, list[LocalNode], list[LocalNode]]
) -> None:
    feeder, old, nodes = founded
    genesis = feeder.cluster.genesis
    running = list(old)
    with Load(feeder, running):
        wait_until("blocks", lambda: (get(old[0], "/v1/head") or {"final": {"height": 0}})["final"]["height"] > 3)
        assert set(stop_all(old).values()) == {0}
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait_ready()
        running[:] = nodes
        wait_until("all sign", lambda: all(map(is_in_step, nodes)))
        upgraded_height = get(nodes[0], "/v1/head")["head"]["height"]
        said = ledgerctl(
            nodes[0],
            "upgrade",
            "propose",
            "--governance-key",
            str(nodes[0].place.home / "govern.pem"),
            "--after-days",
            "0",
        )
        decision = said.split("approves decision ")[1].split()[0]
        wait_until("told", lambda: bool((get(nodes[1], "/v1/decisions") or {}).get("decisions")))
        ledgerctl(nodes[1], "approve", decision[:12], "--governance-key", str(nodes[1].place.home / "govern.pem"))
        assert "waiting for consents" in ledgerctl(nodes[3], "upgrade", "status")
        ledgerctl(nodes[2], "approve", decision, "--governance-key", str(nodes[2].place.home / "govern.pem"))
        wait_until("switched everywhere", lambda: {version_of(node) for node in nodes} == {VERSION_SHARED}, 120)
        time.sleep(3)
    wait_until("all final", lambda: all(is_final(nodes[0], tx_id) for tx_id in feeder.sent), 60)
    switched, horizon = (get(nodes[1], f"/v1/state?key={key}")["value"] for key in ("protocol", "horizon"))
    assert horizon["since_height"] == switched["height"] + 1
    assert horizon["complete_day"] > horizon["oldest_day"] + 60
    with closing(NodeSource(nodes[1].place.url)) as source:
        report = verify_chain(source, genesis)
    with closing(NodeSource(nodes[1].place.url)) as source:
        headers = [decode(block.sealed, SealedHeader).header for block in source.blocks()]
    assert report.ok, statuses(nodes)
    assert report.totals.records + report.totals.void == sum(feeder.sent.values())
    assert report.totals.void == 0
    export = nodes[2].client.get_bytes("/v1/export?from=1", bytes_max=1 << 30)
    assert verify_export(io.BytesIO(export), genesis_to_json(genesis)).ok
    assert (
        lost_slots([header for header in headers if header.height > upgraded_height]) - stalls.slots(genesis) == set()
    )
