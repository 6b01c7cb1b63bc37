"""A network of release 1.0.0 is upgraded while calls arrive, and keeps its agreements, disputes and balances.

A minute costs 1.00, and beta charges alpha for all calls.
"""

import json
import os
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from decimal import Decimal
from functools import partial
from pathlib import Path

import pytest
from chaoslab.machines import Machine
from harness.cluster_agents import add_agent
from harness.local_processes import LocalProcess, stop_all
from harness.warm_start import Copy, Original, run_program

from ledgerd.rating.periods import format_day
from tests.integration.carrier.settlement.carrier_commands import Carrier
from tests.integration.carrier.settlement.settle_run_kit import Settling, post_calls
from tests.integration.cluster.kit import is_in_step
from tests.integration.cluster_kit import MEMBERS, wall_ms
from tests.integration.release_kit import warm_programs, warm_release
from tests.kits.schema_kit import check_schemas
from tests.kits.unpacking import install_release
from tests.kits.waiting import wait_until
from tests.ledgerd.rating.days import DAY_MS, Call

pytestmark = [pytest.mark.timeout(600)]

TODAY = wall_ms() // DAY_MS
AGREED, DISPUTED, BUSY = TODAY - 3, TODAY - 2, TODAY - 1
EARLIER_MODULES = (
    *("ledgerd.cli.settle.settle", "ledgerd.cli.agent.agent"),
    *("ledgerd.programs.settlement_service", "ledgerd.programs.ledger_agent", "duckdb"),
)
COMMANDS_OF_1_0_0 = {"statement": "balance", "account": "statement"}
BALANCE_FIELDS = "pays", "to", "amount", "currency", "charged", "credited", "digest"


class UpgradedCarrier(Carrier):
    """A carrier that runs the programs of 1.0.0 until ``programs`` is set to None."""

    programs: Original | None = None
    services: tuple[LocalProcess, ...] = ()

    def settle(self, *arguments, folder=None):
        if self.programs is None:
            return super().settle(*arguments, folder=folder)
        arguments = (COMMANDS_OF_1_0_0.get(arguments[0], arguments[0]), *arguments[1:])
        environment = without_python_settings(self.environment())
        return run_program(
            "ledgerd.cli.settle.settle", *arguments, environment=environment, timeout=150, source=self.programs
        )

    def output(self, *arguments):
        done = self.settle(*arguments)
        assert done.returncode == 0, f"{self.name}: {arguments}: {done.stdout}{done.stderr}"
        return done.stdout

    def start_services(self):
        for service in self.services:
            service.log.unlink(missing_ok=True)
            if self.programs is None:
                service.start()
                continue
            _, *arguments = service._arguments
            if "--agreement-key" in arguments:  # new in 1.1.0
                place = arguments.index("--agreement-key")
                del arguments[place : place + 2]
            with service.log.open("ab") as log, Path(os.devnull).open("rb") as nothing:
                files, environment = (
                    [file.fileno() for file in (nothing, log, log)],
                    without_python_settings(os.environ),
                )
                service.process = Copy([*map(str, arguments)], files, environment=environment, source=self.programs)
        for service in self.services:
            service.wait_ready()


def without_python_settings(environment):
    return {name: value for name, value in environment.items() if not name.startswith(("PYTHON", "VIRTUAL_ENV"))}


def make_call(day, number):
    start_ms = day * DAY_MS + 3_600_000 + number * 20_000
    return Call(start_ms, start_ms, start_ms + 60_000, f"44770090{number:04}", f"{day}-{number}@alpha.example")


@pytest.fixture
def earlier(tmp_path):
    """Yield release 1.0.0, and the source of its programs other than the node."""
    folder = install_release("ff634c10", tmp_path / "program")
    with warm_release(folder) as release, warm_programs(folder, *EARLIER_MODULES) as programs:
        yield release, programs


@pytest.fixture
def network(tmp_path, earlier) -> Iterator[tuple[list[Machine], UpgradedCarrier, UpgradedCarrier]]:
    """Run four nodes of 1.0.0, and the agents and settlement services of two carriers with an agreement."""
    release, programs = earlier
    cluster = release.found(tmp_path / "network", MEMBERS, slot_ms=500, epoch_slots=600)
    nodes = [Machine(place, release=release) for place in cluster.nodes]
    alpha, beta = (UpgradedCarrier(node, add_agent(cluster, node.place)) for node in nodes[:2])
    alpha.programs = beta.programs = programs
    deck = tmp_path / "deck.csv"
    deck.write_text("prefix,rate,currency\n4477,1.00,EUR\n")
    try:
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait_ready()
        beta.said("mailbox")
        wait_for_all(nodes)
        offered = alpha.said("propose", beta.name, "--prices", deck, "--their-prices", deck, "--from", "2026-01-01")
        wait_for_all(nodes)
        beta.said("accept", alpha.name, offered.split()[-1])
        wait_for_all(nodes)
        alpha.said("show", beta.name)
        beta.agent.config.write_text(f'leg = "terminating"\n{beta.agent.config.read_text()}')
        for ours, theirs in ((alpha, beta), (beta, alpha)):
            ours.services = ours.agent_for(theirs), Settling(ours)
            ours.start_services()
        yield nodes, alpha, beta
    finally:
        stop_all([*alpha.services, *beta.services, *nodes])


def wait_for_all(nodes):
    """Wait until every node has the blocks that are final on any of them."""

    def heights():
        return [node.client.get("/v1/status")["final"]["height"] for node in nodes]

    highest = max(heights())
    wait_until("the same final block", lambda: min(heights()) >= highest)


def open_dispute(nodes, alpha, beta, day):
    """Have beta charge for ten calls, one of them ten minutes too long; return the name of alpha's claim."""
    calls = [make_call(day, number) for number in range(10)]
    post_calls(alpha.agent, calls)
    post_calls(beta.agent, [replace(calls[0], end_ms=calls[0].end_ms + 600_000), *calls[1:]])
    for carrier in (alpha, beta):
        wait_until("the calls", lambda carrier=carrier: count_calls(carrier, day) == (10, 10))
    beta.output("statement", "send", alpha.name, format_day(day))
    wait_for_all(nodes)
    name = alpha.output("dispute", "open", beta.name, format_day(day), "--reason", "duration").split()[1]
    wait_for_all(nodes)
    return name


def count_calls(carrier, day):
    """Return how many calls of a day the carrier and its partner have recorded."""
    partner = MEMBERS[1 - MEMBERS.index(carrier.name)]
    done = carrier.settle("account", partner, format_day(day), "--json")
    lines = json.loads(done.stdout)["lines"] if done.returncode == 0 else []
    return tuple(sum(line[side]["calls"] for line in lines) for side in ("ours", "theirs"))


def agree_balance(nodes, alpha, beta, day):
    beta.output("statement", "send", alpha.name, format_day(day))
    wait_for_all(nodes)
    alpha.output("statement", "agree", beta.name, format_day(day))
    wait_for_all(nodes)


def read_balance(ours, theirs, day):
    return json.loads(ours.output("statement", "show", theirs.name, format_day(day), "--json"))


def post_until(stop, carriers):
    """Post calls to both carriers, and retry as a proxy does while an agent is down; return how many."""
    posted = 0
    while not stop.wait(0.1):
        for carrier in carriers:
            wait_until("the agent", partial(try_post, carrier, make_call(BUSY, posted)))
        posted += 1
    return posted


def try_post(carrier, call):
    try:
        post_calls(carrier.agent, [call])
    except OSError:
        return False
    return True


def upgrade(nodes, carriers):
    """Stop all nodes, agents and settlement services, and start them with this release."""
    services = [service for carrier in carriers for service in carrier.services]
    assert set(stop_all([*services, *nodes]).values()) == {0}
    for node in nodes:
        node.release = None
        node.start()
    for node in nodes:
        node.wait_ready()
    for carrier in carriers:
        carrier.programs = None
        carrier.start_services()
    wait_until("they sign", lambda: all(map(is_in_step, nodes)))


def test_agreements_disputes_and_balances_survive_an_upgrade_under_load(network, tmp_path):
    nodes, alpha, beta = network
    beta.output("dispute", "accept", open_dispute(nodes, alpha, beta, AGREED))
    wait_for_all(nodes)
    agree_balance(nodes, alpha, beta, AGREED)
    claim = open_dispute(nodes, alpha, beta, DISPUTED)
    balance = read_balance(alpha, beta, AGREED)
    agreement = alpha.node.client.get(f"/v1/state?key=agreement/{alpha.name}/{beta.name}")["value"]

    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        posting = pool.submit(post_until, stop, (alpha, beta))
        try:
            upgrade(nodes, (alpha, beta))
        finally:
            stop.set()
    posted = posting.result()
    assert posted > 0

    for ours, theirs in ((alpha, beta), (beta, alpha)):
        wait_until("the calls", lambda ours=ours: count_calls(ours, BUSY) == (posted, posted))
        assert ours.node.client.get(f"/v1/state?key=agreement/{alpha.name}/{beta.name}")["value"] == agreement
        after = read_balance(ours, theirs, AGREED)
        assert [after[field] for field in BALANCE_FIELDS] == [balance[field] for field in BALANCE_FIELDS]
    beta.output("dispute", "accept", claim)
    wait_for_all(nodes)
    for day in (DISPUTED, BUSY):
        agree_balance(nodes, alpha, beta, day)
    for ours, theirs in ((alpha, beta), (beta, alpha)):
        balances = [read_balance(ours, theirs, day) for day in (AGREED, DISPUTED, BUSY)]
        assert [(one["pays"], Decimal(one["amount"])) for one in balances] == [
            (alpha.name, amount) for amount in (10, 10, posted)
        ]
        assert json.loads(ours.output("account", theirs.name, "--json"))["adjustments"] == []
    stop_all([*alpha.services, *beta.services, *nodes])
    assert check_schemas(tmp_path / "network", "1.0.0") >= {"vault", "calls-shared", "catalogue"}
