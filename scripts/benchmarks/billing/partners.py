"""One installation with a private chain for each of 20 partners: its cost for a call, and when it is idle."""

import asyncio
import inspect
import json
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from http import HTTPStatus
from itertools import batched
from pathlib import Path
from typing import Any
from unittest.mock import patch

from benchmarks.billing.carrier_directories import make_carriers
from benchmarks.report import Figure
from benchmarks.rigs.processes import end, rss_bytes, tree_cpu_s
from benchmarks.scale import scaled
from ledger.util.time_units import DAY_MS
from ledgerd.agent.sources.file_feed import AgentConnection
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.base.runtime.process.file_limit import raise_file_limit
from ledgerd.base.runtime.python_process import run_main
from ledgerd.carrier.app.main import THREADS_MAX, running_service
from ledgerd.carrier.billing.terms.proposed_terms import ProposedTerms
from ledgerd.carrier.installation.directory import Carrier, Chain
from ledgerd.carrier.service.chain_settings import settlement_settings
from ledgerd.carrier.settlement.agreements.proposal import draft_offer, send_offer
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient
from ledgerd.governance.governance import TransactionSubmitter, wait_for_last_votes
from ledgerd.rating.periods import format_day
from ledgerd.remote import Client

PARTNERS = scaled(20, 1)
CALLS = scaled(40_000, 20)
POST_CALLS = 1_000
REST_S = scaled(40.0, 0.1)
"""After the last call: settlement catches up, and worker processes end."""
MEASURE_S = scaled(120.0, 0.5)
"""Two heartbeat blocks of each chain."""
WAIT_S = 400.0


def run() -> list[Figure]:
    """Measure the hub's process. Its partners are connected, have agreements, and run in this process."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        folder = Path(directory)
        hub, *partners = make_carriers(folder, PARTNERS)
        api = Client(hub.api_url, hub.read_admin_token(), timeout_s=WAIT_S)
        with serving_here(partners), serving(hub) as pid:
            agree_with_all(hub, partners, api)
            before_s = tree_cpu_s(pid)
            deliver_calls(hub, api, range(CALLS))
            call_us = 1e6 * (tree_cpu_s(pid) - before_s) / CALLS
            time.sleep(REST_S)
            before_s, began_s = tree_cpu_s(pid), time.monotonic()
            time.sleep(MEASURE_S)
            percent = 100 * (tree_cpu_s(pid) - before_s) / (time.monotonic() - began_s)
            megabytes = rss_bytes(pid) / 1e6
            until_all_chains(api, lambda chain: chain["peers"] == 1 and not chain["settlement_error"])
    label = f"ledgerd serve with {PARTNERS} partners"
    return [
        Figure("partners_idle_cpu_percent", f"{label}, idle", percent, "%", target=5, at_most=True),
        Figure("partners_rss_mb", f"{label}, memory", megabytes, "MB", target=2_000, at_most=True),
        Figure("partners_call_us", f"{label}, CPU time from a CDR to its final record", call_us, "us"),
    ]


@contextmanager
def serving(carrier: Carrier, program: Sequence[str] = (sys.executable, "-m", "ledgerd.cli.ledgerd")) -> Iterator[int]:
    """Run a carrier's service as a process of its own, and yield its id."""
    command = [*program, "serve", "--home", str(carrier.path), "--log-level", "error"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as process:
        try:
            if not process.stdout or not process.stdout.readline():
                raise RuntimeError("ledgerd serve did not start")
            yield process.pid
        finally:
            end(process)


def _conversions() -> list[Any]:
    """Return the service's conversions; none for the releases of ``--against`` that are not given any."""
    if "conversions" not in inspect.signature(running_service).parameters:
        return []
    from ledgerd.carrier.upgrades.service_conversions import ServiceConversions

    return [ServiceConversions()]


@contextmanager
def serving_here(carriers: Sequence[Carrier]) -> Iterator[None]:
    """Run the services of several carriers in a thread."""
    raise_file_limit()
    done = threading.Event()

    async def serve() -> int:
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(THREADS_MAX))
        stop = asyncio.Event()

        async def serve_one(carrier: Carrier) -> None:
            async with running_service(carrier, *_conversions()) as service:
                await service.run(stop)

        running = asyncio.gather(*map(serve_one, carriers))
        await asyncio.to_thread(done.wait)
        stop.set()
        await running
        return 0

    with ThreadPoolExecutor(1) as thread:
        serving = thread.submit(run_main, serve())
        try:
            yield
        finally:
            done.set()
            serving.result()


def until_all_chains(api: Client, condition: Callable[[dict[str, Any]], object]) -> None:
    _until(api, lambda status: sum(bool(condition(chain)) for chain in status["chains"]) == PARTNERS)


def _until(api: Client, condition: Callable[[dict[str, Any]], bool]) -> None:
    deadline_s = time.monotonic() + WAIT_S
    while not condition(status := api.get("/v1/chains")):
        if time.monotonic() > deadline_s:
            raise RuntimeError(f"timed out with {status}")
        time.sleep(scaled(2.0, 0.2))


@contextmanager
def _waiting_patiently() -> Iterator[None]:
    """Let transactions take longer to become final, and poll less: all partners share this process."""
    with (
        patch("ledgerd.carrier.settlement.messages.chain_account_log.TIMEOUT_S", WAIT_S),
        patch("ledgerd.governance.governance.POLL_S", 2),
    ):
        yield


def agree_with_all(hub: Carrier, partners: Sequence[Carrier], api: Client, days_back: int = 1) -> None:
    """Wait until the partners are connected, and make an agreement with each."""
    deck = hub.path.parent / "deck.csv"
    deck.write_text("prefix,destination,rate,currency\n33,France,0.02,EUR\n")
    until_all_chains(api, lambda chain: chain["sync"] == "in-step")
    with ThreadPoolExecutor(PARTNERS) as threads, _waiting_patiently():
        list(threads.map(partial(agree, hub, deck, days_back=days_back), partners))
    until_all_chains(api, lambda chain: chain["agreements"])


def agree(hub: Carrier, deck: Path, partner: Carrier, days_back: int = 1) -> None:
    """Make an agreement between two running carriers, with the same rate deck for both."""
    ours, theirs = _governing(hub.chain(partner.name)), _governing(partner.chain())
    theirs.publish_mailbox_key()
    terms = ProposedTerms(first_day=format_day(now_ms() // DAY_MS - days_back))
    wait_for_last_votes(ours.signer.clients[0], timeout_s=WAIT_S)
    offer = send_offer(ours, draft_offer(hub.name, partner.name, terms, prices=deck, their_prices=deck))
    wait_for_last_votes(theirs.signer.clients[0], timeout_s=WAIT_S)
    theirs.accept_offer(hub.name, offer.terms.hex())


def _governing(chain: Chain) -> SettlementClient:
    carrier = chain.carrier
    client = settlement_settings(chain, Client(chain.api_url, carrier.read_admin_token())).settlement
    key = read_key(carrier.govern_key, is_dev=False)
    return client.with_signer(TransactionSubmitter(client.signer.clients, key, member_id=carrier.name))


def deliver_calls(hub: Carrier, api: Client, numbers: range) -> None:
    """Post calls from customers to the partners in turn, and wait until all are final. numbers: counted from 0."""
    end_s = now_ms() // 1000
    cdrs = [
        {
            "call_id": f"{number}@hub.example",
            "from_tag": "1",
            "start_time": f"{end_s - 60 - number % 600}.000",
            "end_time": f"{end_s - number % 600}.000",
            "sip_code": "200",
            "from": f"sip:+4420718{number:05}@hub.example",
            "to": f"sip:+331426{number:05}@hub.example",
            "src_ip": f"10.0.0.{number % 50}",
            "dst_ip": f"192.0.2.{number % PARTNERS}",
        }
        for number in numbers
    ]
    with closing(AgentConnection(hub.agent_url, "kamailio", hub.read_admin_token())) as post:
        for batch in batched(cdrs, POST_CALLS, strict=False):
            answer = post(json.dumps(batch).encode(), "application/json")
            if answer.status != HTTPStatus.ACCEPTED:
                raise RuntimeError(f"the intake responded with {answer}")
    _until(api, lambda status: status["calls"]["delivered"] == numbers.stop)
    until_all_chains(api, lambda chain: not chain["backlog"] and not chain["dead_letters"])
