"""Runs nodes and agents of a test network as processes on this machine.

For demonstrations, benchmarks and tests.
"""

import contextlib
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from harness.cluster_agents import ClusterAgent
from ledger.errors import LedgerError
from ledgerd.remote import Client
from ledgerd.setup.cluster import ClusterNode

START_SECONDS: Final = 30.0
STOP_SECONDS: Final = 20.0
LOG_TAIL_LINES: Final = 12
LEDGERD: Final = ("-m", "ledgerd.cli.ledgerd")
"""Arguments with which Python runs a node."""
AGENT: Final = ("-m", "ledgerd.cli.agent.agent", "run")
SETTLE: Final = ("-m", "ledgerd.cli.settle.settle", "run")


class LocalProcess:
    """A program of this project in its own process, with its output in a log file.

    Attributes:
        name: its name in messages.
        url: base address of its API.
        log: the log file; every start appends to it.
        process: None before the first start.
    """

    def __init__(self, name: str, url: str, log: Path, arguments: Sequence[str]) -> None:
        """Prepare the process without starting it. arguments: of the Python interpreter."""
        self.name = name
        self.url = url
        self.log = log
        self.process: subprocess.Popen[bytes] | None = None
        self._arguments = arguments

    @property
    def is_running(self) -> bool:
        """Return whether the process is running."""
        return self.process is not None and self.process.poll() is None

    def is_ready(self) -> bool:
        """Return whether the program answers requests."""
        raise NotImplementedError

    def start(self) -> None:
        """Start the process in its own session, so that Ctrl-C does not reach it."""
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, *self._arguments],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def wait_ready(self, seconds: float = START_SECONDS) -> None:
        """Wait until the program answers. Raises LedgerError with the end of the log if it does not."""
        deadline = time.monotonic() + seconds
        while not self.is_ready():
            if not self.is_running or time.monotonic() > deadline:
                how = "exited" if not self.is_running else f"did not respond within {seconds:g} s"
                raise LedgerError(f"{self.name} {how}; last lines of its log:\n{self.log_tail()}", where=str(self.log))
            time.sleep(0.05)

    def kill(self) -> None:
        """Kill the process without letting it finish anything, and wait for its end."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def terminate(self) -> None:
        """Ask the process to stop (SIGTERM)."""
        if self.process is not None and self.is_running:
            self.process.send_signal(signal.SIGTERM)

    def wait_stopped(self, seconds: float = STOP_SECONDS) -> int:
        """Wait until the process ends, and return its exit status.

        It is killed if it does not end within ``seconds``; the status is then -9.
        """
        if self.process is None:
            return 0
        with contextlib.suppress(subprocess.TimeoutExpired):
            return self.process.wait(seconds)
        self.kill()
        return -9

    def log_tail(self) -> str:
        """Return the last lines of the log."""
        try:
            lines = self.log.read_text("utf-8", "replace").splitlines()
        except OSError:
            return "(no log)"
        return "\n".join(lines[-LOG_TAIL_LINES:])


class LocalNode(LocalProcess):
    """A ``ledgerd`` process.

    Attributes:
        place: its files and addresses.
        client: an API client with the node's token.
    """

    def __init__(self, place: ClusterNode, arguments: Sequence[str] = (), *, program: Sequence[str] = LEDGERD) -> None:
        """Prepare the process without starting it.

        arguments: further options of ``ledgerd``. program: arguments with which Python runs another program instead.
        """
        command = [*program, "--config", str(place.config), *arguments]
        super().__init__(place.member_id, place.url, place.home / "ledgerd.log", command)
        self.place = place
        self.client = Client(place.url, place.token)

    def is_ready(self) -> bool:
        """Return whether the API answers."""
        return self.client.is_ready()

    def new_client(self, timeout_s: float) -> Client:
        """Return another API client with the node's token, for example for another thread."""
        return Client(self.url, self.place.token, timeout_s=timeout_s)

    def replace_disk(self) -> None:
        """Delete the stopped node's data, and let it start without, as ``ledgerctl node repair --new-vault`` does."""
        # Imported late, because the benchmarks also use this module on releases that lack it.
        from ledgerd.setup.data_directory import STORE, VAULT, permit_creation

        shutil.rmtree(self.place.data)
        permit_creation(self.place.data, [STORE, VAULT], owner_from=self.place.home)


class LocalAgent(LocalProcess):
    """A ``ledger-agent`` process.

    Attributes:
        place: its files and addresses.
    """

    def __init__(self, place: ClusterAgent) -> None:
        """Prepare the process without starting it."""
        super().__init__("agent", place.url, place.home / "ledger-agent.log", [*AGENT, "--config", str(place.config)])
        self.place = place
        self._client = Client(place.url)

    def is_ready(self) -> bool:
        """Return whether the agent answers."""
        return self.health() is not None

    def health(self) -> dict[str, Any] | None:
        """Return the agent's ``/healthz`` answer, None if it is not healthy or does not answer."""
        try:
            found = self._client.get("/healthz")
        except LedgerError:
            return None
        return found if isinstance(found, dict) else None


class LocalSettlement(LocalProcess):
    """A ``ledger-settle run`` process for a member's node. Its token for the agent is in the file ``agent-token``."""

    def __init__(self, node: ClusterNode, agent: ClusterAgent, *, wait_s: int) -> None:
        """Prepare the process without starting it. wait_s: time that the other carrier has for its record of a call."""
        options = {
            "submit-key": node.home / "submit.pem",
            "member-secret": node.home / "secret",
            "agreement-key": node.home / "govern.pem",
            "folder": node.home / "settle",
            "node": node.url,
            "token-file": node.home / "token",
            "agent": agent.url,
            "agent-token-file": node.home / "agent-token",
            "wait": wait_s,
            "log-format": "json",
        }
        words = [str(word) for name, value in options.items() for word in (f"--{name}", value)]
        super().__init__("settle", "", node.home / "ledger-settle.log", [*SETTLE, *words])

    def is_ready(self) -> bool:
        """Return whether the log says that the service is ready."""
        return self.log.exists() and '"ready"' in self.log.read_text("utf-8", "replace")


def stop_all(nodes: Sequence[LocalProcess]) -> dict[str, int]:
    """Stop all running processes at the same time; return the exit status of each."""
    running = [node for node in nodes if node.is_running]
    for node in running:
        node.terminate()
    return {node.name: node.wait_stopped() for node in running}
