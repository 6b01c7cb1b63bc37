"""Real ``ledgerd`` processes, and what they take of the machine, read from ``/proc``."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from harness.local_processes import LEDGERD, LocalNode, stop_all

import ledger
from benchmarks.scale import scaled
from ledger.errors import LedgerError
from ledgerd.base.runtime.clock import now_ms
from ledgerd.setup.cluster import Cluster, make_cluster

_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_TICKS_PER_S = os.sysconf("SC_CLK_TCK")
_STARTER: Final = """
import json, os, sys, time
nowhere = [(os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0)]
began_s = time.perf_counter()
_, status, used = os.wait4(os.posix_spawn(sys.executable, sys.argv[1:], os.environ, file_actions=nowhere), 0)
took_s = time.perf_counter() - began_s
print(json.dumps([os.waitstatus_to_exitcode(status), took_s, used.ru_utime + used.ru_stime, used.ru_maxrss / 1024]))
"""


class Run(NamedTuple):
    """What a program took from its start to its end, with the processes that it waited for."""

    took_s: float
    cpu_s: float
    rss_mb: float
    """Most memory resident, in MB of 2^20 bytes."""


def pin_to_one_core() -> int:
    """Bind this process, and every thread it begins from now on, to one core; return which."""
    core = max(os.sched_getaffinity(0))
    os.sched_setaffinity(0, {core})
    return core


@contextmanager
def running_cluster(
    directory: Path,
    count: int,
    prepare: Callable[[Cluster], None] = lambda _cluster: None,
    program: Sequence[str] = LEDGERD,
) -> Iterator[tuple[Cluster, list[LocalNode]]]:
    """Found a chain of ``count`` members and run a node for each, until the context ends.

    prepare: changes their files before they start. program: what Python runs for a node.

    Raises LedgerError where one does not start, RuntimeError where one has ended meanwhile.
    """
    # Whole seconds: slots then begin with the clock's.
    genesis_time_ms = now_ms() // 1000 * 1000
    members = [f"carrier-{number + 1}" for number in range(count)]
    cluster = make_cluster(directory / "cluster", members, genesis_time_ms=genesis_time_ms, name="bench")
    prepare(cluster)
    nodes = [LocalNode(place, ["--log-level", "warning"], program=program) for place in cluster.nodes]
    try:
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait_ready()
        yield cluster, nodes
        for node in nodes:
            if not node.is_running:
                raise RuntimeError(f"{node.name} ended; its log ends:\n{node.log_tail()}")
    finally:
        stop_all(nodes)


def run_python(arguments: Sequence[str], folder: Path | None = None) -> Run:
    """Run Python with ``arguments`` and the project's modules; what it prints is not shown. Raises RuntimeError.

    Linux counts the memory of the process that starts a program as the program's. So a process with next to none starts
    it, not this one, which may have made millions of calls.
    """
    command = [sys.executable, "-I", "-S", "-c", _STARTER, sys.executable, "-P", *arguments]
    env = {**os.environ, "PYTHONPATH": str(Path(ledger.__file__).parents[1])}
    told = subprocess.run(command, cwd=folder, env=env, stdout=subprocess.PIPE, check=True).stdout
    status, *took = json.loads(told)
    if status:
        raise RuntimeError(f"{' '.join(arguments[:3])} ended with status {status}")
    return Run(*took)


def end(process: subprocess.Popen[Any]) -> None:
    """Ask a process to end, and make it where it does not."""
    process.terminate()
    try:
        process.wait(20)
    except subprocess.TimeoutExpired:
        process.kill()


def rss_bytes(pid: int) -> int:
    """Return how much memory of a process is resident."""
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * _PAGE_BYTES


def largest_rss_bytes(pid: int) -> int:
    """Return the most resident memory of a process, or of any that it has started."""
    sizes = [rss_bytes(pid)]
    for task in Path(f"/proc/{pid}/task").iterdir():
        # A thread or a child may end while it is read.
        with suppress(FileNotFoundError, ProcessLookupError):
            sizes += [largest_rss_bytes(int(child)) for child in (task / "children").read_text().split()]
    return max(sizes)


def peak_bytes(pid: int) -> int:
    """Return the most memory of a process that has been resident so far."""
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024


def own_bytes(pid: int) -> int:
    """Return how much memory of a process is resident and its own: no pages of files, which can be read again."""
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("RssAnon:")[2].split()[0]) * 1024


def cpu_s(pid: int) -> float:
    """Return the CPU seconds of a process, all its threads together, in its own code and in the system's."""
    # The name in parentheses may hold spaces; fields count from after it.
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / _TICKS_PER_S


def tree_cpu_s(pid: int) -> float:
    """Return the CPU seconds of a process and of all that it has started, those that ended and were waited for, too."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    total_s = sum(int(ticks) for ticks in fields[11:15]) / _TICKS_PER_S
    for task in Path(f"/proc/{pid}/task").iterdir():
        # A thread or a child may end while it is read.
        with suppress(FileNotFoundError, ProcessLookupError):
            total_s += sum(tree_cpu_s(int(child)) for child in (task / "children").read_text().split())
    return total_s


def written_bytes(pid: int) -> int:
    """Return the bytes that a process has sent to the disk so far, in whole pages."""
    words = Path(f"/proc/{pid}/io").read_text().split()
    return int(words[words.index("write_bytes:") + 1])


def main_thread_s(node: LocalNode) -> tuple[float, float]:
    """Return for how many seconds the main thread of a node has had a core, and for how many it has waited for one."""
    pid = pid_of(node)
    worked_ns, queued_ns, _ = map(int, Path(f"/proc/{pid}/task/{pid}/schedstat").read_text().split())
    return worked_ns / 1e9, queued_ns / 1e9


def pid_of(node: LocalNode) -> int:
    """Return the id of a node's process. Raises RuntimeError where it was never started."""
    if node.process is None:
        raise RuntimeError(f"{node.name} was not started")
    return node.process.pid


def final_height_of(node: LocalNode) -> int:
    """Return the height of a node's last final block. Raises LedgerError."""
    return int(node.client.get("/v1/status")["final"]["height"])


def wait_for_node(node: LocalNode, is_done: Callable[[], bool]) -> None:
    """Wait for a condition; errors of the API count as not yet. Raises RuntimeError if the node ends, or on timeout."""
    deadline = time.monotonic() + scaled(300.0, 60.0)
    while True:
        with suppress(LedgerError):
            if is_done():
                return
        if time.monotonic() > deadline or not node.is_running:
            raise RuntimeError(f"{node.name} made no progress; its log ends:\n{node.log_tail()}")
        time.sleep(0.2)
