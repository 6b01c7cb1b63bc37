"""A carrier with a separate node and agent, which runs settlement commands."""

import os
import subprocess
import sys
from pathlib import Path

from harness.cluster_agents import ClusterAgent
from harness.local_processes import LocalNode
from harness.warm_start import run_program

from tests.integration.cluster_kit import WarmAgent


class Carrier:
    """A member, with its keys and a node of its own."""

    def __init__(self, node: LocalNode, agent: ClusterAgent) -> None:
        self.agent, self.node, self.home, self.name = agent, node, node.place.home, node.place.member_id
        self.folder = self.home / "settle"

    def agent_for(self, other: Carrier) -> WarmAgent:
        """Return the agent of this carrier, which knows the other one by a trunk."""
        config = self.agent.config
        links = f'links = "{self.folder / "links"}"'
        config.write_text(f'{links}\n{config.read_text()}\n[partners.{other.name}]\ntrunk = "between-*"\n')
        return WarmAgent(self.agent)

    def agree(self, command: str, *arguments: object) -> subprocess.CompletedProcess[str]:
        """Run ``ledgerctl agreement``."""
        return self.settle("agreement", command, *arguments)

    def settle(self, *arguments: object, folder: Path | None = None) -> subprocess.CompletedProcess[str]:
        """Run ``ledgerctl``, or ``ledger-settle transit``, with this carrier's keys; folder: where it is started."""
        environment = self.environment()
        program = "ledgerd.cli.settle.settle" if arguments[0] == "transit" else "ledgerd.cli.ledgerctl"
        return run_program(program, *arguments, environment=environment, folder=folder, timeout=150)

    def start(self, *arguments: str) -> subprocess.Popen[bytes]:
        """Start ``ledger-settle``, which goes on until it is told to stop."""
        command = [sys.executable, "-m", "ledgerd.cli.settle.settle", *arguments]
        return subprocess.Popen(command, env=self.environment())

    def environment(self) -> dict[str, str]:
        """Return what tells ``ledger-settle`` whose keys to use."""
        keys = {"KEY": "govern.pem", "SUBMIT_KEY": "submit.pem", "MEMBER_SECRET": "secret", "FOLDER": "settle"}
        return {
            **os.environ,
            **{f"LEDGER_SETTLE_{name}": str(self.home / file) for name, file in keys.items()},
            "LEDGERCTL_URL": self.node.place.url,
            "LEDGERCTL_TOKEN": self.node.place.token,
            "COLUMNS": "200",
        }

    def said(self, command: str, *arguments: object) -> str:
        """Return what a command says that has to succeed."""
        done = self.agree(command, *arguments)
        assert done.returncode == 0, f"{self.name}: {command}: {done.stdout}{done.stderr}"
        return done.stdout
