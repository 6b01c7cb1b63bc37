"""The carriers of the demonstrations: one that runs ``ledgerd serve``, and one that runs each program separately."""

import json
import os
import shlex
import subprocess
import sys
from collections.abc import Sequence
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, Final

import msgspec
from harness.cluster_agents import ClusterAgent
from harness.local_processes import LEDGERD, LocalAgent, LocalNode, LocalProcess, LocalSettlement
from harness.stage import Screen, held

from ledger.errors import LedgerError
from ledger.util.time_units import HOUR_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.installation.creation import create_carrier
from ledgerd.carrier.installation.directory import CarrierSettings
from ledgerd.carrier.installation.invitations.inviter import Inviter
from ledgerd.remote import Client
from ledgerd.setup.cluster import ClusterNode
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from ledgerd.setup.free_ports import free_ports

WAIT_S: Final = 5
"""How long a record waits for the other carrier's; a real one would give it minutes."""
PARAMETERS: Final = msgspec.structs.replace(DEFAULT_PARAMETERS, slot_ms=500, epoch_slots=600)
ENERGY: Final = '[energy]\ndevice_class = "none"\ngrid_zone = "GB"\nserver_mw = 850\npue_milli = 1300\n'
"""Both carriers have their servers in London."""
COMMAND_S: Final = 60.0
COLUMNS: Final = "130"


class Terminal:
    """Runs a carrier's commands."""

    def __init__(self, screen: Screen, name: str, home: Path) -> None:
        self.name, self.home, self._screen = name, home, screen

    @property
    def environment(self) -> dict[str, str]:
        """The variables that select this carrier."""
        raise NotImplementedError

    def settle(self, *arguments: object) -> str:
        """Run a settlement command of ``ledgerctl``, and return what it said; show both."""
        return self.run_shown("ledgerctl", "ledgerd.cli.ledgerctl", *arguments)

    def run_shown(self, program: str, module: str, *arguments: object, status: int = 0) -> str:
        """Run a command that must exit with a status, and return its output; show both."""
        words = [str(word) for word in arguments]
        self._screen.say(f"{self.name}$ {program} {self._shown(shlex.join(words))}")
        said = self._run(module, *words, status=status)
        for line in filter(None, said.splitlines()):
            self._screen.say(f"  {self._shown(line)}")
        return said

    def _shown(self, text: str) -> str:
        """Return a text without the long name of this carrier's folder."""
        return text.replace(f"{self.home}/", "").replace(f"{self.home.parent}/", "")

    def _run(self, module: str, *words: str, status: int = 0, may_be_behind: bool = False) -> str:
        done = subprocess.run(
            [sys.executable, "-m", module, *words],
            env={**os.environ, **self.environment, "COLUMNS": COLUMNS},
            capture_output=True,
            text=True,
            check=False,
            timeout=COMMAND_S,
        )
        is_behind = may_be_behind and "The comparison is incomplete" in done.stderr
        is_expected = done.returncode == status or is_behind
        held(f"{self.name}: {' '.join(words)}: {done.stderr.strip() or done.stdout}", is_expected)
        return done.stdout


class Carrier(Terminal):
    """A carrier with its node, its agent, and what settles its calls.

    Attributes:
        processes: all that it runs, in the order in which they are started.
    """

    def __init__(
        self, screen: Screen, place: ClusterNode, agent: ClusterAgent, node_options: Sequence[str] = ()
    ) -> None:
        super().__init__(screen, place.member_id, place.home)
        self.agent = agent
        self.node = LocalNode(place, ["--settle-folder", str(place.home / "settle"), *node_options])
        self.service = LocalAgent(agent)
        self.settling = LocalSettlement(place, agent, wait_s=WAIT_S)
        self.processes: list[LocalProcess] = [self.node, self.service, self.settling]

    @property
    def environment(self) -> dict[str, str]:
        """What docs/settle/partners.md has a carrier set."""
        return {
            "LEDGER_SETTLE_KEY": str(self.home / "govern.pem"),
            "LEDGER_SETTLE_SUBMIT_KEY": str(self.home / "submit.pem"),
            "LEDGER_SETTLE_MEMBER_SECRET": str(self.home / "secret"),
            "LEDGER_SETTLE_FOLDER": str(self.home / "settle"),
            "LEDGERCTL_URL": self.node.place.url,
            "LEDGERCTL_TOKEN": self.node.place.token,
        }

    def fetch_links(self, partner: str) -> None:
        """Look at what became of an offer: that also gets the one who made it the file for its agents."""
        self._run("ledgerd.cli.ledgerctl", "agreement", "show", partner)

    def know_partner(self, name: str, address: str) -> None:
        """Tell the agent how calls with the other carrier are recognised, and who may ask it where they went."""
        config = self.agent.config
        links = f"links = {json.dumps(str(self.home / 'settle' / 'links'))}\n"
        partner = f'\n[partners.{name}]\naddress = "{address}"\ntrunk = "to-{name}"\n'
        config.write_text(f"{links}{config.read_text()}{partner}")
        tokens = self.agent.home / "ingest-tokens.json"
        token = self._run("ledgerd.cli.ledgerctl", "token", "new", "settle", "--role", "private", "--file", str(tokens))
        (self.home / "agent-token").write_text(token)


class Service(LocalProcess):
    """A ``ledgerd serve`` process."""

    def __init__(self, name: str, url: str, home: Path) -> None:
        super().__init__(name, url, home.with_suffix(".log"), [*LEDGERD, "serve", "--home", str(home)])

    def is_ready(self) -> bool:
        """Return whether the service accepts CDRs."""
        try:
            Client(self.url).get("/healthz")
        except LedgerError:
            return False
        return True


class ServedCarrier(Terminal):
    """A carrier as ``ledgerctl init`` creates it. Its commands use its private chain with ``partner``."""

    def __init__(self, screen: Screen, folder: Path, name: str, partner: str) -> None:
        super().__init__(screen, name, folder / name)
        listen, self._api, self._intake = (f"127.0.0.1:{port}" for port in free_ports(3))
        addresses = {"endpoint": f"wss://{listen}", "listen": listen, "api": self._api, "agent_listen": self._intake}
        self._directory = create_carrier(self.home, CarrierSettings(name=name, **addresses))
        with (self.home / "carrier.toml").open("a") as settings:
            settings.write(f"\n[settlement]\nwait = {WAIT_S}\n")
        self._directory.agent_config.write_text(ENERGY)
        self.partner = partner
        self.token = self._directory.read_admin_token()
        self.service = Service(name, self._directory.api_url, self.home)

    @property
    def environment(self) -> dict[str, str]:
        """The variables that select this carrier."""
        return {"LEDGERD_HOME": str(self.home), "LEDGERD_CHAIN": self.partner}

    def differences(self) -> list[dict[str, Any]]:
        """Return the calls that this carrier found to differ so far."""
        said = self._run("ledgerd.cli.ledgerctl", "differences", "--last", "0", "--json", may_be_behind=True)
        return [json.loads(line) for line in said.splitlines()]

    def review(self, partner: str, period: str) -> Any:
        """Return the statement of a period, with everything that stops this carrier from signing it."""
        return json.loads(self._run("ledgerd.cli.ledgerctl", "statement", "review", partner, period, "--json"))

    def invite(self) -> Any:
        """Invite the partner to a chain that makes blocks faster than usual; return the invitation."""
        Inviter(self._directory).invite_to_new_chain(
            [self.partner], expires_ms=now_ms() + HOUR_MS, parameters=PARAMETERS
        )
        return self.send("/v1/invitations", {"partner": self.partner})

    def has_chain(self) -> bool:
        """Return whether the private chain is running."""
        return self.get(f"/chains/{self.partner}/v1/settlement/agreements") is not None

    def get(self, path: str) -> Any:
        """Read from the service's API; return None if it cannot answer yet."""
        status, answer = _request(self._api, self.token, "GET", path, None)
        return answer if status == HTTPStatus.OK else None

    def send(self, path: str, body: object, method: str = "POST") -> Any:
        """Make a request that the web page would make, and return the response."""
        status, answer = _request(self._api, self.token, method, path, body)
        held(f"{self.name}: {method} {path}: {answer}", status < HTTPStatus.MULTIPLE_CHOICES)
        return answer

    def post(self, documents: Sequence[dict[str, str]]) -> None:
        """Hand CDRs to the service, as a proxy does."""
        token = self._directory.platform_token.read_text().strip()
        status, _ = _request(self._intake, token, "POST", "/v1/ingest/kamailio", documents)
        held(f"{self.name} accepts all records (status {status})", status == HTTPStatus.ACCEPTED)


def _request(address: str, token: str, method: str, path: str, body: object) -> tuple[int, Any]:
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    with closing(HTTPConnection(address, timeout=COMMAND_S)) as connection:
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        return response.status, json.loads(response.read())
