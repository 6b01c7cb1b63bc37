"""The environment for the manual's commands: a node, an agent and the files that the pages mention."""

import json
import shutil
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from harness.cluster_agents import add_agent
from harness.local_processes import stop_all
from harness.warm_commands import warm_commands
from harness.warm_start import run_program
from msgspec.structs import replace

from ledger.crypto import PrivateKey
from ledgerd.setup.cluster import ClusterNode, make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from tests.integration.cluster_kit import WarmAgent, WarmNode, post, wall_ms
from tests.integration.typed_commands import Terminal
from tests.kits.manual import read_page
from tests.kits.waiting import wait_until

CALLER, CALL_ID = "+442071838750", "1f0a-77@10.0.0.5"


def cdr_of(call_id: str) -> bytes:
    """Return a call of a minute that ended just now, as Kamailio writes it."""
    now_s = time.time()
    cdr = {"call_id": call_id, "from_tag": "1", "from": f"sip:{CALLER}@alpha.example", "sip_code": "200"}
    cdr |= {"to": "sip:+12025550123@beta.example", "start_time": str(now_s - 65), "end_time": str(now_s - 5)}
    return json.dumps(cdr).encode()


class Desk:
    """The machine of somebody who follows the documents, for the member alpha; the member beta has no node yet.

    Attributes:
        terminal: in a folder of its own for each section.
        place: TXID/INDEX of a final call whose private fields the node has.
        agent_place, agent_key: TXID/INDEX and record key of one whose private fields the agent has.
    """

    def __init__(self, home: Path) -> None:
        parameters = replace(DEFAULT_PARAMETERS, slot_ms=250, heartbeat_slots=8)
        members = ("alpha", "beta")
        self.cluster = make_cluster(
            home / "network", members, genesis_time_ms=wall_ms(), parameters=parameters, observers=members[1:]
        )
        self.alpha, self.beta = self.cluster.nodes
        self.agent_home = add_agent(self.cluster, self.alpha)
        self.node, self.agent = WarmNode(self.alpha), WarmAgent(self.agent_home)
        mapping = read_page("mapping").partition("```toml\n")[2].partition("```")[0]
        (self.agent_home.home / "our-pbx.toml").write_text("\n".join(map(str.strip, mapping.splitlines())))
        # One token will do for both.
        shutil.copy(self.alpha.home / "tokens.json", self.agent_home.home / "ingest-tokens.json")
        config = self.agent_home.config
        mapped = f'[sources.mapped.our-pbx]\nfile = "{self.agent_home.home}/our-pbx.toml"\n'
        # As docs/connect/agent.md has it: without a region, the doctor warns of national numbers.
        config.write_text(f'region = "GB"\n{config.read_text()}\n{mapped}')
        self._home, self._folders = home, 0
        self.pasted = self.alpha.token
        """What commands read that wait for it."""

    @contextmanager
    def running(self) -> Iterator[None]:
        """Have node and agent run, and a call on the chain."""
        try:
            self.node.start()
            self.node.wait_ready()
            self.agent.start()
            for member in self.cluster.nodes:
                self.govern(member, "numbers", "grant", "alpha", "+44", "+49")
            self.govern(self.beta, "candidate", "stand", "--node-key", self.beta.home / "node.pem")
            self.agent.wait_ready()
            stored = post(self.node, "/v1/ingest/kamailio", cdr_of(CALL_ID))
            self.place = f"{stored['tx_id']}/{stored['index']}"
            self.hand_to_agent(cdr_of("2@10.0.0.5"))
            wait_until("both calls are final", lambda: len(self.records()) == 2)
            (found,) = (one for one in self.records() if one["tx_id"] not in self.place)
            self.agent_place = f"{found['tx_id']}/{found['index']}"
            self.agent_key = self.node.client.get(f"/v1/records/{self.agent_place}")["record_key"]
            # As a stopped agent leaves it.
            stop_all([self.agent])
            shutil.copytree(self.agent_home.spool, self._home / "spool")
            self.agent.start()
            self.agent.wait_ready()
            with warm_commands() as self._stand_ins:
                yield
        finally:
            stop_all([self.node, self.agent])

    def records(self) -> list[dict[str, str]]:
        """Return what is final."""
        return list(self.node.client.get("/v1/records")["records"])

    def hand_to_agent(self, document: bytes, source: str = "kamailio") -> None:
        """Post a document as a platform does, whatever the agent says of it."""
        headers = {"Authorization": f"Bearer {self.alpha.token}"}
        request = urllib.request.Request(f"{self.agent_home.url}/v1/ingest/{source}", document, headers)
        with suppress(urllib.error.HTTPError), urllib.request.urlopen(request, timeout=30):
            pass

    def govern(self, member: ClusterNode, *words: object, or_not: str = "\0") -> None:
        """Sign something as one of the members. or_not: what may be said against it."""
        options = ("--governance-key", member.home / "govern.pem", "--url", self.alpha.url, "--token", self.alpha.token)
        done = run_program("ledgerd.cli.ledgerctl", *words, *options)
        assert done.returncode == 0 or or_not in done.stderr, done.stderr

    @contextmanager
    def section(self) -> Iterator[Terminal]:
        """Give a terminal in a new folder, with what alpha's people have at hand."""
        self._folders += 1
        self.pasted = self.alpha.token
        folder = self._home / str(self._folders)
        folder.mkdir()
        terminal = self.terminal = Terminal(folder)
        terminal.programs.insert(0, self._stand_ins)
        terminal.ports |= {"8080": self.alpha.api.port, "8090": self.agent_home.listen.port}
        terminal.places |= {"TXID/INDEX": self.place, "TXID/0": self.place, "TXID": self.place.partition("/")[0]}
        terminal.places |= {
            "token-file FILE": "token-file token",
            "Bearer TOKEN": f"Bearer {self.alpha.token}",
            ":TOKEN": f":{self.alpha.token}",
        }
        terminal.places |= {f"ledger.{name}.example": "127.0.0.1" for name in ("alpha", "beta", "gamma", "delta")}
        terminal.places |= {"lt_...": self.alpha.token, "phone.alpha.example": "127.0.0.1"}
        terminal.places |= {f"http://{name}:8080": self.alpha.url for name in ("a", "b", "10.0.0.1", "10.0.0.2")}
        terminal.places |= {f"https://{name}:8080": self.alpha.url for name in ("10.0.0.1", "10.0.0.2")}
        terminal.variables |= {
            "LEDGERCTL_URL": self.alpha.url,
            "LEDGERCTL_TOKEN": self.alpha.token,
            # A program that the page does not tell where to listen.
            "LEDGERD_API": terminal.here("127.0.0.1:8081"),
            "LEDGERD_LISTEN": terminal.here("127.0.0.1:9090"),
            "LEDGER_AGENT_LISTEN": terminal.here("127.0.0.1:8091"),
            "API": self.alpha.url,
            "TOKEN": self.alpha.token,
            "SINCE": time.strftime("%Y-%m-%d", time.gmtime(time.time() - 7 * 86_400)),
            "EDITOR": "true",
        }
        root = folder / "root"
        for name in ("etc", "var/lib", "var/log", "srv", "mnt/backup", "tmp", "bin"):
            (root / name).mkdir(parents=True)
        (root / "etc" / "ledgerd").symlink_to(self.alpha.home)
        (root / "etc" / "ledger-agent").symlink_to(self.agent_home.home)
        (root / "var" / "lib" / "ledgerd").symlink_to(self.alpha.data)
        (root / "var" / "lib" / "ledger-agent").symlink_to(self.agent_home.spool)
        self.be(self.alpha)
        shutil.copy(self.alpha.home / "token", folder)
        shutil.copy(self.beta.config, folder / "node.toml")
        shutil.copy(self.cluster.genesis_file, folder)
        shutil.copy(self.cluster.genesis_file, self.agent_home.home)
        try:
            yield terminal
        finally:
            terminal.close()

    def be(self, member: ClusterNode) -> None:
        """Have the keys of a member at hand."""
        for name in ("node", "submit", "govern"):
            shutil.copy(member.home / f"{name}.pem", self.terminal.folder)
            key = PrivateKey.from_pem((member.home / f"{name}.pem").read_bytes(), where=name)
            (self.terminal.folder / f"{name}.pub").write_text(key.public_key.hex())

    def stop_agent(self) -> None:
        """Have the spool of a stopped agent at hand, whatever becomes of it."""
        shutil.copytree(self._home / "spool", self.terminal.folder / "spool")
        self.pasted = CALLER
        self.terminal.variables |= {
            "LEDGER_AGENT_SPOOL": "spool",
            "LEDGER_AGENT_VAULT": "spool/vault",
            "LEDGER_AGENT_MEMBER_SECRET": str(self.alpha.home / "secret"),
        }
