"""An operator who types the commands of the runbook on a machine."""

import os
import re
import shlex
import shutil
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path

from chaoslab.machines import Machine
from harness.local_processes import LocalNode
from harness.warm_start import run_program

from ledgerd.setup.cluster import Cluster
from tests.integration.cluster_kit import WarmAgent
from tests.kits.waiting import wait_until

ROOT = Path(__file__).parents[3]
PAGE = (ROOT / "docs" / "operate" / "runbook.md").read_text()
SECTIONS = {part.partition("\n")[0]: part for part in PAGE.split("\n## ")}
STEP_S = 60.0
LOOK_S = 3.0


def commands(section: str) -> list[str]:
    """Return what a section has typed, one command each."""
    text = re.sub(r" \\\n\s+", " ", SECTIONS[section])
    return re.findall(r"^    (\S.*)$", text, re.MULTILINE)


class Operator:
    """Types commands on the machine of a node and its agent, with the substitutions for separate services."""

    def __init__(self, cluster: Cluster, nodes: list[LocalNode], here: Machine, agent: WarmAgent) -> None:
        self.here, self.agent = here, agent
        self.skew_ms = 0
        self.ballast: Path | None = None
        everybody = [*nodes[:3], here]
        self._places = {
            "ledgerctl doctor": " ".join(["ledgerctl doctor", *(node.place.url for node in everybody)]),
            "$CHAIN/agent": agent.url,
            "$CHAIN": here.place.url,
            "http://127.0.0.1:8090": agent.url,
            "genesis.json": str(cluster.genesis_file),
            "/var/lib/ledgerd-serve": str(here.place.data),
            "ledgerd-serve": "ledgerd",
        }

    def follow(self, section: str) -> list[str]:
        """Type all that a section has, and return what each command said."""
        return [self.type(command) for command in commands(section)]

    def type(self, command: str) -> str:
        """Type a command and return what it said."""
        for shown, real in self._places.items():
            command = command.replace(shown, real)
        program, *words = shlex.split(command)
        return self._programs()[program](words)

    def _programs(self) -> dict[str, Callable[[list[str]], str]]:
        return {
            "ledgerctl": lambda words: self._run(
                "ledgerd.cli.ledgerctl",
                [*words, "--spool", str(self.agent.place.spool)] if words[0] == "dead" else words,
            ),
            "systemctl": self._systemctl,
            "journalctl": self._journalctl,
            "chronyc": self._chronyc,
            "df": lambda words: str(shutil.disk_usage(words[-1])),
            "curl": lambda words: _body(words[-1]),
        }

    def _run(self, program: str, words: list[str]) -> str:
        done = run_program(program, *words, environment={**os.environ, "LEDGERCTL_URL": self.here.place.url})
        assert done.returncode in {0, 1, 3}, done.stderr
        assert "Traceback" not in done.stderr
        return done.stdout

    def _systemctl(self, words: list[str]) -> str:
        order, unit = words
        assert (order in {"start", "restart"}, unit) == (True, "ledgerd")
        if order == "restart" and self.here.is_running:
            self.here.terminate()
            assert self.here.wait_stopped() == 0
        self.here.start()
        self.here.wait_ready()
        return ""

    def _journalctl(self, words: list[str]) -> str:
        if words[0].startswith("--vacuum-size"):
            assert self.ballast is not None
            self.ballast.unlink()
            return ""
        options = dict(zip(words[::2], words[1::2], strict=True))
        logged = "".join(log.read_text() for log in (self.agent.log, self.here.log) if log.exists())
        lines = [line for line in logged.splitlines() if options.get("-g", "") in line]
        return "\n".join(lines[-int(options.get("-n", 1_000)) :])

    def _chronyc(self, words: list[str]) -> str:
        if words == ["makestep"]:
            self.here.set_clock(self.skew_ms, -1)
        return ""

    def sees(self, section: str, *expected: str) -> None:
        """Type the last command of a section again and again until it shows that all is over."""
        self.until(commands(section)[-1], lambda said: all(word in said for word in expected))

    def sees_it_sign(self) -> None:
        """Wait until the node may vote and seal, by its status."""
        command = commands("A node does not sign")[0]
        self.until(command, lambda said: re.search(r"signing.state +clear", said) is not None)

    def until(self, command: str, is_so: Callable[[str], bool]) -> None:
        """Type a command every few seconds until what it says is as it should be."""
        wait_until(
            lambda: f"{command}:\n{self.type(command)}", lambda: is_so(self.type(command)), STEP_S, pause_max_s=LOOK_S
        )


def _body(url: str) -> str:
    try:
        with urllib.request.urlopen(url, timeout=30) as response:
            return str(response.read().decode())
    except urllib.error.HTTPError as error:
        return error.read().decode()
