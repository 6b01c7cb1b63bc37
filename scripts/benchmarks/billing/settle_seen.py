"""How soon a carrier sees a difference: two nodes, two agents, and ``ledger-settle run`` beside one of the nodes.

Both agents are handed the same call, one of them with a minute more of talk. The clock runs from the moment at which
the block with the second record is final on the carrier's node until its tables have the difference.
"""

import json
import secrets
import tempfile
import threading
import time
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from typing import Final

import msgspec
from harness.cluster_agents import ClusterAgent, add_agent
from harness.local_processes import LocalAgent, LocalNode, LocalProcess, LocalSettlement, stop_all

from benchmarks.report import Figure
from benchmarks.scale import scaled
from ledger.errors import LedgerError
from ledger.state_entries import DisputeRules, OverdueOutcome
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import new_token, read_key, read_secret, read_tokens
from ledgerd.carrier.billing.formats.price_lists import PriceRow, price_list_digest
from ledgerd.carrier.service.account_api.database_socket import DatabaseRequest, request_database
from ledgerd.carrier.settlement.messages.agreement_terms import Rounding, Terms
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient
from ledgerd.governance.governance import TransactionSubmitter, wait_for_last_votes
from ledgerd.remote import Client
from ledgerd.setup.cluster import ClusterNode, make_cluster

CALLS: Final = scaled(20, 1)
SEEN_TARGET_S: Final = 2
LIMIT_S: Final = 60
LOOK_S: Final = 0.02
WAIT_S: Final = 300
NAMES: Final = ("carrier-1", "carrier-2")


class Finality:
    """When blocks became final on a node."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._at_s: dict[int, float] = {}
        threading.Thread(target=self._listen, daemon=True).start()

    def _listen(self) -> None:
        try:
            for event in self._client.events():
                if event["event"] == "final":
                    self._at_s[event["height"]] = time.monotonic()
        except LedgerError:
            # The node was stopped at the end.
            return

    def of_record(self, place: str) -> float:
        """Return when the block of a record was final."""
        tx_id = place.partition("/")[0]
        return self._at_s[Client(self._client.url).get(f"/v1/transactions/{tx_id}")["promise"]["height"]]


def run() -> list[Figure]:
    """Return the longest that one of some differences took."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        home = Path(directory)
        cluster = make_cluster(home / "cluster", list(NAMES), genesis_time_ms=now_ms() // 1000 * 1000, name="bench")
        agents = [add_agent(cluster, place) for place in cluster.nodes]
        running: list[LocalProcess] = [LocalNode(place, ["--log-level", "warning"]) for place in cluster.nodes]
        try:
            for node in running:
                node.start()
            for node in running:
                node.wait_ready()
            folders = agree(cluster.nodes)
            others: list[LocalProcess] = [settling(cluster.nodes[0], agents[0])]
            for agent, folder, partner in zip(agents, folders, reversed(NAMES), strict=True):
                text = f'links = "{folder / "links"}"\n{agent.config.read_text()}\n[partners.{partner}]\ntrunk = "t"\n'
                agent.config.write_text(text)
                others.append(LocalAgent(agent))
            running += others
            for other in others:
                other.start()
            for other in others:
                other.wait_ready()
            finality = Finality(Client(cluster.nodes[0].url))
            took_s = [measure(number, agents, folders[0], finality) for number in range(CALLS)]
        finally:
            stop_all(running)
    note = f"the slowest of {CALLS}; the median is {sorted(took_s)[CALLS // 2]:.2f} s"
    text = "a difference shown after the second record is final"
    return [Figure("settle_seen_s", text, max(took_s), "s", target=SEEN_TARGET_S, at_most=True, note=note)]


def agree(places: tuple[ClusterNode, ...]) -> list[Path]:
    """Have two members agree; return the folder of each."""
    sides = []
    for place in places:
        client = Client(place.url, place.token)
        desks = [
            TransactionSubmitter([client], read_key(place.home / f"{name}.pem", is_dev=False))
            for name in ("govern", "submit")
        ]
        writes = TransactionSubmitter([client], desks[1].key, member_id=place.member_id)
        sides.append(SettlementClient(desks[0], writes, place.home / "settle", read_secret(place.home / "secret")))
    deck = [PriceRow("44", 0, None, 420_000, 0, 1, 1, "United Kingdom")]
    pin = price_list_digest(deck)
    terms = Terms(1, secrets.token_bytes(32), "EUR", [pin, pin], 2_000, 300_000, 4, 2, Rounding.HALF_UP, 30)
    ours, theirs = sides
    theirs.publish_mailbox_key()
    rules = DisputeRules(30, OverdueOutcome.DROPPED, None)
    first_day = now_ms() // DAY_MS - 1
    wait_for_last_votes(ours.signer.clients[0])
    offer = ours.offer_agreement(theirs.member_id, terms, [(deck, None)], first_day=first_day, days=1, disputes=rules)
    wait_for_last_votes(theirs.signer.clients[0])
    theirs.accept_offer(ours.member_id, offer.terms.hex())
    wait_for_last_votes(ours.signer.clients[0])
    ours.update_reference_keys_with(theirs.member_id)
    return [place.home / "settle" for place in places]


def settling(place: ClusterNode, agent: ClusterAgent) -> LocalProcess:
    """Return the service of a carrier, which may ask its agent."""
    text, token = new_token("settle", ["private"])
    tokens = [*read_tokens(agent.home / "ingest-tokens.json"), token]
    (agent.home / "ingest-tokens.json").write_bytes(msgspec.json.encode(tokens))
    (place.home / "agent-token").write_text(text)
    return LocalSettlement(place, agent, wait_s=WAIT_S)


def measure(number: int, agents: list[ClusterAgent], folder: Path, finality: Finality) -> float:
    """Return how long one difference took to be seen. Raises RuntimeError where it never was."""
    end_s = now_ms() / 1000
    for agent, talk_s in zip(agents, (60, 120), strict=True):
        call = {"call_id": f"call-{number}", "from_tag": "a", "sip_code": "200", "trunk": "t"}
        numbers = {"from": "sip:+442071838750@example.net", "to": "sip:+442071838751@example.net"}
        times = {"start_time": f"{end_s - 200:.3f}", "end_time": f"{end_s - 200 + talk_s:.3f}"}
        body = json.dumps({**call, **numbers, **times}).encode()
        headers = {"Authorization": f"Bearer {agent.token}", "Content-Type": "application/json"}
        connection = HTTPConnection(agent.listen.host, agent.listen.port, timeout=10)
        connection.request("POST", "/v1/ingest/kamailio", body, headers)
        if (status := connection.getresponse().status) != HTTPStatus.ACCEPTED:
            raise RuntimeError(f"the agent answered {status}")
        connection.close()
    deadline_s = time.monotonic() + LIMIT_S
    while time.monotonic() < deadline_s:
        found = request_database(folder, DatabaseRequest()).differences
        seen_s = time.monotonic()
        if len(found) > number:
            places = [found[-1][f"record_{side}"] for side in ("ours", "theirs")]
            return seen_s - max(finality.of_record(place) for place in places)
        time.sleep(LOOK_S)
    raise RuntimeError(f"difference {number} was not seen within {LIMIT_S} s")
