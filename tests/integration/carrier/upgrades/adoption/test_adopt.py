"""A carrier moves from separate services to ``ledgerd serve`` with calls at every stage, and settles them all once."""

import json
import os
import re
from contextlib import ExitStack, closing
from urllib.request import Request, urlopen

import pytest
from harness.cluster_agents import add_agent
from harness.local_processes import LocalSettlement, stop_all
from harness.warm_start import run_program

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.agent.spool.spool import Spool
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import edit_tokens, new_token, write_private
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.rating.periods import format_day
from ledgerd.remote import Client
from ledgerd.setup.cluster import make_cluster
from tests.integration.carrier.settling_kit import (
    ADDRESSES,
    PROGRAMS,
    TODAY,
    Call,
    Party,
    agree_on_rates,
    cents_from_alpha,
    other,
    owed_by_alpha,
)
from tests.integration.cluster_kit import Warm, WarmAgent, WarmNode
from tests.integration.documented_commands import blocks_of, logical_lines
from tests.kits.carrier_kit import FAST
from tests.kits.service_kit import kamailio_cdr
from tests.kits.waiting import WAIT_S, wait_until

pytestmark = pytest.mark.slow
DAY = TODAY - 2
SETTLED, FOLLOWED, SIGNED, SPOOLED, UNREAD, NEW = (Call(DAY, seconds) for seconds in range(101, 107))
INCOMING, INCOMPLETE = Call(DAY, 30, "beta"), Call(DAY, 200, "beta", at_ms=11 * HOUR_MS)
CALLS = [SETTLED, FOLLOWED, SIGNED, SPOOLED, UNREAD, NEW, INCOMING, INCOMPLETE]


class WarmSettlement(Warm, LocalSettlement):
    """A settlement service."""


class Separate:
    """A carrier with three separate services."""

    def __init__(self, cluster, place, stack):
        self.name, self.home, agent = place.member_id, place.home, add_agent(cluster, place)
        self.node, self.agent = WarmNode(place), WarmAgent(agent)
        self.settlement, self.cdrs = WarmSettlement(place, agent, wait_s=1), place.home / "cdrs.jsonl"
        self.cdrs.touch()
        text, token = new_token("settlement", ["private", "settle"])
        write_private(self.home / "agent-token", text.encode())
        with edit_tokens(agent.home / "ingest-tokens.json") as tokens:
            tokens.append(token)
        config = re.sub(r"nodes = .*", f'nodes = ["{place.url}"]', agent.config.read_text())
        agent.config.write_text(
            f'links = "{self.home}/settle/links"\n{config}\n'
            f'[watch.proxy]\nsource = "kamailio"\nfollow = "{self.cdrs}"\nsettle_s = 0\n'
        )
        stack.callback(stop_all, [self.settlement, self.agent, self.node])

    def run(self, program, *arguments):
        files = {"SUBMIT_KEY": "submit.pem", "MEMBER_SECRET": "secret", "KEY": "govern.pem", "FOLDER": "settle"}
        environment = {f"LEDGER_SETTLE_{name}": str(self.home / file) for name, file in files.items()} | {
            "LEDGERCTL_URL": self.node.url,
            "LEDGERCTL_TOKEN": self.node.place.token,
            "LEDGER_SETTLE_AGENT": self.agent.url,
            "LEDGER_SETTLE_AGENT_TOKEN_FILE": str(self.home / "agent-token"),
        }
        done = run_program(PROGRAMS[program], *arguments, environment=os.environ | environment, timeout=2 * WAIT_S)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def post(self, documents, source="kamailio"):
        post(f"{self.agent.url}/v1/ingest/{source}", self.agent.place.token, documents)

    def assign_trunk(self):
        """Do what the Trunks page does."""
        trunks = {"partner": other(self.name), "trunks": [{"field": "address", "value": ADDRESSES[other(self.name)]}]}
        post(f"{self.agent.url}/v1/trunks/assign", (self.home / "agent-token").read_text(), trunks)

    def send(self, *calls):
        self.post([call.cdr(self.name) for call in calls])

    def write(self, call):
        with self.cdrs.open("a") as file:
            file.write(json.dumps(call.cdr(self.name)) + "\n")


def post(url, token, body):
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    urlopen(Request(url, json.dumps(body).encode(), headers)).close()


def acc_lines(call):
    """Return the lines for the INVITE and the BYE of a call at alpha."""
    cdr = call.cdr("alpha")
    shared = {name: cdr[name] for name in ("from_tag", "from", "to", "src_ip", "dst_ip", "sip_code")}
    times = {"INVITE": cdr["start_time"], "BYE": cdr["end_time"]}
    return [{**shared, "callid": cdr["call_id"], "to_tag": "2", "method": each, "time": times[each]} for each in times]


def adopt(alpha, home):
    """Type the manual's command with this installation's files."""
    (block,) = (each for each in blocks_of("docs/operate/upgrade.md") if "adopt" in each.commands)
    (command,) = (line for line in logical_lines(block.commands) if line.startswith("ledgerctl adopt"))
    places = {
        "/etc/ledgerd/node.toml": alpha.node.place.config,
        "/etc/ledger-agent/agent.toml": alpha.agent.place.config,
        "/var/lib/ledger-settle": alpha.home / "settle",
        "/var/lib/ledgerd-serve": home,
    }
    return run_program(
        PROGRAMS["ledgerctl"], *(places.get(word, word) for word in command.replace("\\", "").split()[1:])
    )


def start(*services):
    for service in services:
        service.start()
    for service in services:
        service.wait_ready()


def run_until_the_move(alpha, beta, home):
    """Leave calls at each stage of alpha's services, and stop these."""
    start(alpha.node, beta.node)
    beta.run("ledgerctl", "agreement", "mailbox")
    agree_on_rates(alpha, beta, DAY, home.parent)
    start(alpha.settlement, beta.settlement)
    wait_until("alpha has the link keys", (alpha.home / "settle" / "links").exists)
    start(alpha.agent, beta.agent)
    alpha.assign_trunk()
    beta.assign_trunk()
    beta.send(*CALLS)
    alpha.send(SETTLED, INCOMING)
    alpha.write(FOLLOWED)
    at_node, at_agent = (kamailio_cdr(name, "10.0.0.1", "10.0.0.2", end_ms=DAY * DAY_MS + 10**6) for name in "na")
    post(f"{alpha.node.url}/v1/ingest/kamailio", alpha.node.place.token, at_node)
    alpha.post([at_agent])
    wait_until("five calls are final", lambda: len(records_of_alpha(beta)) == 5)
    refusal = adopt(alpha, home)
    assert "Stop the node" in refusal.stderr, refusal.stderr
    stop_all([alpha.node])
    alpha.send(SIGNED)
    alpha.post(acc_lines(INCOMPLETE)[:1], "kamailio-acc")
    wait_until("the call waits for its end", lambda: "ledger_agent_waiting_documents 1" in metrics_of(alpha.agent))
    stop_all([alpha.agent])
    assert "calls.duckdb" in adopt(alpha, home).stderr
    stop_all([alpha.settlement])
    with closing(Spool(alpha.agent.place.spool)) as spool:
        spool.append([(DocumentKind.KAMAILIO, json.dumps(SPOOLED.cdr("alpha")).encode())], time_ms=now_ms())
    alpha.write(UNREAD)


def metrics_of(agent):
    return Client(agent.url).get_response("/metrics", bytes_max=1 << 20)[1].decode()


def records_of_alpha(beta):
    return Client(beta.node.url).get("/v1/records?carrier=alpha&counts=any")["records"]


def test_an_adopted_carrier_keeps_its_calls_and_reaches_the_same_balance(tmp_path):
    cluster = make_cluster(tmp_path / "old", ["alpha", "beta"], genesis_time_ms=now_ms(), parameters=FAST)
    with ExitStack() as stack:
        old, beta = (Separate(cluster, place, stack) for place in cluster.nodes)
        run_until_the_move(old, beta, tmp_path / "alpha")

        done = adopt(old, tmp_path / "alpha")

        assert done.returncode == 0, done.stderr
        alpha = Party(Carrier.open(tmp_path / "alpha"), stack)
        alpha.run("ledgerctl", "trunks", "add", "alpha", "10.0.0.0/8")
        alpha.start()
        old.send(NEW, SETTLED)
        old.post(acc_lines(INCOMPLETE)[1:], "kamailio-acc")
        alpha.wait_for_calls("beta", (DAY, DAY), len(CALLS), len(CALLS))
        alpha.run("ledgerctl", "statement", "send", "beta", format_day(DAY))
        beta.run("ledgerctl", "statement", "agree", "alpha", format_day(DAY))
        balance = json.loads(beta.run("ledgerctl", "statement", "show", "alpha", format_day(DAY), "--json"))
        assert cents_from_alpha(balance["payments"]) == owed_by_alpha(CALLS)

        assert len(records_of_alpha(beta)) == len(CALLS) + 2
        with_old_token = Client(alpha.carrier.chain().api_url, old.node.place.token)
        assert len(list(with_old_token.find(number="+442071838750"))) == len(CALLS) + 2
        reconciliation = alpha.service.get("/v1/reconciliation")
        assert (reconciliation["items"], [day["remainder"]["calls"] for day in reconciliation["days"]]) == ([], [0])
        old.node.start()
        assert old.node.process.wait(WAIT_S) == 1
