"""Members that join the network and leave it again, under load, by the commands that their operators type."""

import os
import subprocess
import time
from collections.abc import Callable, Sequence
from typing import Any, Final

from harness.cluster_members import add_member_node
from harness.stage import held
from harness.warm_start import TRUST, run_program

from chaoslab.machines import Machine
from ledger.errors import LedgerError
from ledgerd.setup.cluster import Cluster, ClusterNode

WEIGHT: Final = 1
"""Of a newcomer: the founders alone decide who else joins."""
PATIENCE_S: Final = 300.0
"""While everything breaks all the time, a newcomer is seldom connected for long."""
COMMAND_S: Final = 30.0


class Members:
    """Who may come and go beside the founders.

    lead: makes a newcomer reach the others through the links only.
    """

    def __init__(self, cluster: Cluster, founders: Sequence[Machine], lead: Callable[[ClusterNode], None]) -> None:
        self._cluster = cluster
        self._founders = founders
        self._lead = lead
        self._count = 0

    def join(self) -> Machine:
        """Have somebody admitted who was never there, and start their node; return it once it is in step."""
        self._count += 1
        place = add_member_node(self._cluster, f"guest-{self._count}")
        self._lead(place)
        guest = Machine(place)
        guest.start()
        pems = {"node": "node", "submit": "submit", "governance": "govern"}
        files = {f"--new-{role}-key": place.home / f"{name}.pem" for role, name in pems.items()}
        keys = [word for option in files.items() for word in option]
        try:
            self._decide(lambda names: place.member_id in names, "admit", place.member_id, "--weight", WEIGHT, *keys)
            self._until(f"{place.member_id} is in sync", lambda: _is_in_step(guest))
        except BaseException:
            guest.kill()
            raise
        return guest

    def leave(self, guest: Machine) -> Machine | None:
        """Have a newcomer removed, and end its node."""
        name = guest.place.member_id
        self._decide(lambda names: name not in names, "remove", name)
        guest.terminate()
        guest.wait_stopped()
        return None

    def _decide(self, is_done: Callable[[set[str]], bool], *proposal: object) -> None:
        """Let the founders propose and approve until it is so: commands fail while their node is down."""

        old: set[str] | None = None

        def step() -> bool:
            nonlocal old
            if old is None:
                # One that was proposed twice, because the answer got lost, stays open after it was decided.
                old = self._open()
            if not self._open() - old:
                self._type(self._founders[0], "propose", *proposal)
            for founder in self._founders:
                for proposal_id in self._open() - old:
                    self._type(founder, "approve", proposal_id)
                if is_done(self._members()):
                    return True
            return False

        self._until(f"members decide to {proposal[0]} {proposal[1]}", step)

    def _until(self, what: str, is_so: Callable[[], bool]) -> None:
        deadline_s = time.monotonic() + PATIENCE_S
        while not _tried(is_so):
            held(f"{what} within {PATIENCE_S:.0f} s", time.monotonic() < deadline_s)
            time.sleep(0.2)

    def _open(self) -> set[str]:
        return {each["proposal_id"] for each in self._ask("/v1/proposals")["proposals"]}

    def _members(self) -> set[str]:
        return {each["member_id"] for each in self._ask("/v1/members")["members"]}

    def _ask(self, path: str) -> Any:
        """Return what the first founder says that answers. Raises LedgerError where none does."""
        for founder in self._founders[:-1]:
            try:
                return founder.client.get(path)
            except LedgerError:
                continue
        return self._founders[-1].client.get(path)

    @staticmethod
    def _type(founder: Machine, *words: object) -> None:
        home = founder.place.home
        signing = ["--governance-key", home / "govern.pem", "--node", founder.url, "--token-file", home / "token"]
        environment = {name: value for name, value in os.environ.items() if not name.endswith(TRUST)}
        run_program("ledgerd.cli.ledgerctl", *words, *signing, environment=environment, timeout=COMMAND_S)


def _tried(is_so: Callable[[], bool]) -> bool:
    """Tell whether something is so; it is not while nobody answers."""
    try:
        return is_so()
    except LedgerError, TimeoutError, subprocess.TimeoutExpired:
        return False


def _is_in_step(node: Machine) -> bool:
    return bool(node.client.get("/v1/status")["sync"]["state"] == "in-step")
