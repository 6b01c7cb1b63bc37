"""The whole way: CDRs of each platform posted to an agent, until they are final at a real node.

Load generator, agent and node share two cores, as on a carrier's small machine.
"""

import contextlib
import http.client
import os
import queue
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from itertools import batched
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from benchmarks.agent.ingest import metric
from benchmarks.agent.way_documents import (
    MESSAGES_PER_CALL,
    PLATFORMS,
    SOURCES,
    Platform,
    make_documents,
    make_hep_packets,
)
from benchmarks.report import Figure
from benchmarks.rigs.processes import end, tree_cpu_s
from benchmarks.scale import scaled, sized
from ledgerd.setup.free_ports import free_ports

CORES: Final = 2
RECORDS: Final = sized(600_000, 1_000, step=1_000)
"""Kamailio's; half a minute, of which the last block takes a second or two."""
OTHER_RECORDS: Final = sized(30_000, 1_000, step=1_000)
"""Of each other platform."""
WARM_RECORDS: Final = 1_000
"""Final before the clock starts: by then everything is loaded and the node has told the time."""
PER_POST: Final = 1_000
CONNECTIONS: Final = 4
MIRRORED_CALLS: Final = sized(10_000, 100)
MESSAGE_US_TARGET: Final = 100
"""So that one core does 10,000 messages a second."""
STUCK_S: Final = 240.0
POLL_S: Final = 0.5
RECORDS_TARGET: Final = 12_000
AGENT_US_TARGET: Final = 100
FINAL: Final = "ledger_agent_final_records_total"


class Way(NamedTuple):
    """What became final, and what it took."""

    records_per_s: float
    agent_us: float
    """CPU time of a record, all processes of the agent together."""
    node_us: float
    load_us: float

    @property
    def ceiling(self) -> float:
        """Return what the cores could do at most if none of them ever waited."""
        return CORES * 1e6 / (self.agent_us + self.node_us + self.load_us)


class Served(NamedTuple):
    """An agent that serves, and the node behind it."""

    agent_url: str
    token: str
    agent_pid: int
    node_pid: int
    """The same where the agent is inside the node."""


def run() -> list[Figure]:
    """Measure every platform, Kamailio also with the agent inside the node."""
    os.sched_setaffinity(0, sorted(os.sched_getaffinity(0))[-CORES:])
    first, *others = PLATFORMS
    bodies = make_bodies(first, RECORDS)
    with beside_a_node() as served:
        way = measure(served, first, bodies)
    with _inside_a_node() as served:
        inside = measure(served, first, bodies)
    del bodies
    figures = [
        Figure(
            "way_records_per_s",
            "Kamailio's CDRs to final, agent and node",
            way.records_per_s,
            "/s",
            target=RECORDS_TARGET,
            note=f"{way.records_per_s / way.ceiling:.2f} of what their CPU time allows on {CORES} cores",
        ),
        Figure(
            "way_inside_records_per_s",
            "the same, agent inside the node",
            inside.records_per_s,
            "/s",
            target=RECORDS_TARGET,
            note=f"{inside.records_per_s / inside.ceiling:.2f} of what it allows",
        ),
        Figure("", "the CPU time of both, in that one process", inside.agent_us, "us"),
        Figure("way_agent_us", "the agent's CPU time", way.agent_us, "us", target=AGENT_US_TARGET, at_most=True),
        Figure("way_node_us", "the node's", way.node_us, "us", note=f"{way.load_us:.0f} us to post it"),
    ]
    for platform in scaled(others, others[:1]):
        with beside_a_node() as served:
            way = measure(served, platform, make_bodies(platform, OTHER_RECORDS))
        figures.append(
            Figure(
                f"way_agent_us_{platform.name.replace('-', '_')}",
                f"the agent's CPU time, {platform.name}",
                way.agent_us,
                "us",
                target=2 * AGENT_US_TARGET,
                at_most=True,
                note=f"{way.records_per_s:,.0f} records/s",
            )
        )
    return [*figures, _measure_mirror()]


def _measure_mirror() -> Figure:
    """Mirror SIP messages to an agent, as fast as it reads them, until their calls are final."""
    packets = make_hep_packets(MIRRORED_CALLS)
    (port,) = free_ports(1)
    with beside_a_node(f"--hep=127.0.0.1:{port}") as served:
        while not _listens(port):
            time.sleep(POLL_S)
        before_s, started_s = tree_cpu_s(served.agent_pid), time.perf_counter()
        with socket.create_connection(("127.0.0.1", port)) as sender:
            for batch in batched(packets, PER_POST, strict=False):
                sender.sendall(b"".join(batch))
        took_s = time.perf_counter() - started_s
        _await_final(served, MIRRORED_CALLS)
        agent_us = (tree_cpu_s(served.agent_pid) - before_s) / len(packets) * 1e6
    return Figure(
        "way_agent_us_hep_message",
        "the agent's CPU time, a mirrored SIP message",
        agent_us,
        "us",
        target=MESSAGE_US_TARGET,
        at_most=True,
        note=f"{len(packets) / took_s:,.0f} messages/s, {MESSAGES_PER_CALL} a call",
    )


def _listens(port: int) -> bool:
    """Return whether the agent takes connections there, which it does soon after its start."""
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)):
        return True
    return False


def make_bodies(platform: Platform, count: int) -> list[bytes]:
    """Return posts of ``count`` CDRs in all, and before them those of WARM_RECORDS."""
    documents = make_documents(platform.name, WARM_RECORDS + count)
    return [platform.join(batch) for batch in batched(documents, PER_POST, strict=False)]


def measure(served: Served, platform: Platform, bodies: list[bytes], *, connections: int = CONNECTIONS) -> Way:
    """Post CDRs and wait until they are final. Raises RuntimeError where one is refused, or lost."""
    warm = WARM_RECORDS // PER_POST
    count = PER_POST * (len(bodies) - warm)
    _post(served, platform, bodies[:warm], connections)
    _await_final(served, WARM_RECORDS)
    pids = served.agent_pid, served.node_pid
    before, load_s, started_s = [tree_cpu_s(pid) for pid in pids], time.process_time(), time.perf_counter()
    _post(served, platform, bodies[warm:], connections)
    _await_final(served, WARM_RECORDS + count)
    took_s = time.perf_counter() - started_s
    agent_s, node_s = (tree_cpu_s(pid) - was_s for pid, was_s in zip(pids, before, strict=True))
    if served.agent_pid == served.node_pid:
        node_s = 0.0
    load_s = time.process_time() - load_s
    return Way(count / took_s, *(cpu_s / count * 1e6 for cpu_s in (agent_s, node_s, load_s)))


def _post(served: Served, platform: Platform, bodies: list[bytes], connections: int) -> None:
    """Post as fast as the agent answers, over several connections."""
    left: queue.SimpleQueue[bytes] = queue.SimpleQueue()
    for body in bodies:
        left.put(body)
    refusals: list[str] = []

    def post() -> None:
        headers = {"Authorization": f"Bearer {served.token}", "Content-Type": platform.media_type}
        connection = http.client.HTTPConnection(urlsplit(served.agent_url).netloc, timeout=STUCK_S)
        with contextlib.closing(connection), contextlib.suppress(queue.Empty):
            while not refusals:
                connection.request("POST", f"/v1/ingest/{platform.name}", left.get_nowait(), headers)
                answer = connection.getresponse()
                said = answer.read()
                if answer.status != http.HTTPStatus.ACCEPTED:
                    refusals.append(f"HTTP {answer.status}: {said[:500].decode('utf-8', 'replace')}")

    threads = [threading.Thread(target=post) for _ in range(connections)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if refusals or not left.empty():
        raise RuntimeError(f"{platform.name}: not taken: {refusals[:1]}")


def _await_final(served: Served, count: int) -> None:
    until_s = time.perf_counter() + STUCK_S
    while (final := metric(served.agent_url, FINAL)) < count:
        dead = metric(served.agent_url, "ledger_agent_dead_letters")
        if dead or time.perf_counter() > until_s:
            raise RuntimeError(f"{final} of {count} records are final and {dead} are dead letters")
        time.sleep(POLL_S)


# -- processes -----------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def beside_a_node(*more: str) -> Iterator[Served]:
    """An agent of its own, and a node of a chain of one. more: options of the agent."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory, contextlib.ExitStack() as stack:
        data = Path(directory) / "data"
        node, lines = stack.enter_context(_ledgerd(data, lines=1))
        _, api, _, token = lines[0].split()
        config = Path(directory) / "agent.toml"
        config.write_text(SOURCES)
        home = data / "dev"
        options = {
            "config": config,
            "listen": "127.0.0.1:0",
            "spool": Path(directory) / "spool",
            "nodes": api,
            "genesis": home / "genesis.json",
            "submit-key": home / "submit.pem",
            "member-secret": home / "secret",
            "token-file": home / "token",
            "ingest-tokens": home / "tokens.json",
            "log-level": "error",
        }
        flags = [f"--{name}={value}" for name, value in options.items()]
        agent, lines = stack.enter_context(_started("ledgerd.cli.agent.agent", "run", *flags, *more, lines=1))
        yield Served(lines[0], token, agent.pid, node.pid)


@contextlib.contextmanager
def _inside_a_node() -> Iterator[Served]:
    """A node of a chain of one, with the agent in its process."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        spool = f"--agent-spool={directory}/spool"
        flags = [spool, "--agent-listen=127.0.0.1:0"]
        with _ledgerd(Path(directory) / "data", *flags, lines=2) as (node, lines):
            yield Served(lines[1].split()[1], lines[0].split()[3], node.pid, node.pid)


@contextlib.contextmanager
def _ledgerd(data: Path, *flags: str, lines: int) -> Iterator[tuple[subprocess.Popen[str], list[str]]]:
    free = "127.0.0.1:0"
    options = ["--dev", f"--data={data}", f"--listen={free}", f"--api={free}", "--log-level=error", *flags]
    with _started("ledgerd.cli.ledgerd", *options, lines=lines) as started:
        yield started


@contextlib.contextmanager
def _started(module: str, *arguments: str, lines: int) -> Iterator[tuple[subprocess.Popen[str], list[str]]]:
    """Run a module; yield it and the lines that it prints when it is ready."""
    command = [sys.executable, "-m", module, *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            said = [process.stdout.readline().strip() for _ in range(lines)]
            if not all(said):
                raise RuntimeError(f"{module} did not start")
            yield process, said
        finally:
            end(process)
