"""Two carriers with running settlement services, and the CDRs of their calls."""

import json
import urllib.request
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import msgspec
from harness.cluster_agents import ClusterAgent, add_agent
from harness.local_processes import LocalProcess, LocalSettlement, stop_all
from harness.warm_start import run_program

from ledgerd.base.runtime.keyfile import new_token, read_tokens
from ledgerd.setup.cluster import Cluster
from tests.integration.carrier.settlement.carrier_commands import Carrier
from tests.integration.cluster_kit import Warm, running_cluster
from tests.ledgerd.rating.days import Call

WAIT_S = 5


class Settling(Warm, LocalSettlement):
    """``ledger-settle run`` of one carrier."""

    def __init__(self, carrier: Carrier, *more_agents: str) -> None:
        home, agent = carrier.home, carrier.agent
        text, token = new_token("settle", ["private"])
        tokens = [*read_tokens(agent.home / "ingest-tokens.json"), token]
        (agent.home / "ingest-tokens.json").write_bytes(msgspec.json.encode(tokens))
        (home / "agent-token").write_text(text)
        self.folder = carrier.folder
        super().__init__(carrier.node.place, agent, wait_s=WAIT_S)
        self._arguments = [*self._arguments, *(f"--agent={url}" for url in more_agents)]

    def said(self, *arguments: object, statuses: Sequence[int] = (0,)) -> str:
        """Return what a command says of the tables."""
        done = run_program("ledgerd.cli.ledgerctl", *arguments, "--folder", self.folder)
        assert done.returncode in statuses, done.stderr + self.log_tail()
        return done.stdout

    def outcomes(self) -> Counter[str]:
        """Return how many differences there are of each kind so far, even while the service is behind."""
        lines = self.said("differences", "--last", 0, "--json", statuses=(0, 2)).splitlines()
        return Counter(json.loads(line)["outcome"] for line in lines)


def post_calls(agent: ClusterAgent, calls: Sequence[Call], caller: str = "+442071838750") -> None:
    """Post the CDRs of calls."""
    headers = {"Authorization": f"Bearer {agent.token}", "Content-Type": "application/json"}
    body = json.dumps(make_cdrs(calls, caller)).encode()
    with urllib.request.urlopen(
        urllib.request.Request(f"{agent.url}/v1/ingest/kamailio", body, headers), timeout=30
    ) as response:
        assert response.status == 202


def make_cdrs(calls: Sequence[Call], caller: str = "+442071838750") -> list[dict[str, str]]:
    """Return Kamailio's CDRs of calls; one that stands twice comes from two proxies."""
    seen = Counter[Call]()
    documents = []
    for call in calls:
        seen[call] += 1
        times = {"setup_time": call.setup_ms, "start_time": call.answer_ms or call.setup_ms, "end_time": call.end_ms}
        documents.append(
            {
                **{name: f"{value / 1000:.3f}" for name, value in times.items()},
                "call_id": call.call_id,
                "from_tag": f"proxy-{seen[call]}",
                "sip_code": "200" if call.answer_ms else "486",
                "from": f"sip:{caller}@example.net",
                "to": f"sip:+{call.called}@example.net",
                "trunk": "between-1",
            }
        )
    return documents


@contextmanager
def two_carriers(folder: Path) -> Iterator[list[Carrier]]:
    """Run a cluster in which two members have agents."""
    agents: list[ClusterAgent] = []

    def prepare(cluster: Cluster) -> None:
        agents.extend(add_agent(cluster, node) for node in cluster.nodes[:2])

    with running_cluster(folder, slot_ms=250, prepare=prepare) as (_, nodes):
        yield [Carrier(node, agent) for node, agent in zip(nodes, agents, strict=False)]


@contextmanager
def settling(ours: Carrier, theirs: Carrier, deck: Path, *terms: object) -> Iterator[list[Settling]]:
    """Have two carriers agree on prices, and run what records and settles the calls between them."""
    theirs.said("mailbox")
    prices = ("--prices", deck, "--their-prices", deck, "--from", "2026-01-01")
    theirs.said("accept", ours.name, ours.said("propose", theirs.name, *prices, *terms).split()[-1])
    ours.said("show", theirs.name)
    # Of calls that it was handed.
    theirs.agent.config.write_text(f'leg = "terminating"\n{theirs.agent.config.read_text()}')
    sides = [Settling(ours), Settling(theirs)]
    running: list[LocalProcess] = [*sides, ours.agent_for(theirs), theirs.agent_for(ours)]
    try:
        for process in running:
            process.start()
        for process in running:
            process.wait_ready()
        yield sides
    finally:
        stop_all(running)
