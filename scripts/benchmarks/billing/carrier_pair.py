"""Two carriers with one chain and an agreement, each a real ``ledgerd serve``, and the calls between them."""

import base64
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from http import HTTPStatus
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple

from benchmarks.billing.carrier_directories import make_carriers
from benchmarks.rigs.processes import end, tree_cpu_s, written_bytes
from ledgerd.agent.sources.file_feed import AgentConnection
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.mediation.trunks.trunks_file import write_trunks
from ledgerd.cdr.trunks.assigned import Trunk
from ledgerd.remote import ApiFault, Client

SEED: Final = 13
SUBSCRIBERS: Final = 250_000
NETWORKS: Final = ("192.0.2", "198.51.100")
"""Of each carrier's gateways."""
GATEWAYS: Final = 8
NUMBERS: Final = ("+442071", "+33142")
"""How the numbers of each carrier's subscribers begin."""
DECK: Final = "prefix,destination,rate,currency,increment\n44,United Kingdom,0.60,EUR,1/1\n33,France,1.20,EUR,1/1\n"
CENTS_PER_S: Final = (1, 2)
"""What each carrier charges by that deck."""
WAIT_S: Final = 1800.0
POLL_S: Final = 0.5
METRICS_BYTES_MAX: Final = 1 << 22


class Call(NamedTuple):
    """An answered call."""

    cdr: bytes
    """Both carriers' platforms write the same CDR."""
    cents: int
    """What the first carrier owes for it; negative if the second does."""


class Calls:
    """Makes calls in both directions, each with a Call-ID of its own."""

    def __init__(self) -> None:
        self._random = Random(SEED)  # noqa: S311 - test data

    def make(self, count: int, *, ended_ms: int, spread_ms: int) -> list[Call]:
        """Return calls in the order of their ends, which are in the ``spread_ms`` before ``ended_ms``."""
        return [self._call(ended_ms - spread_ms * (count - number) // count) for number in range(count)]

    def _call(self, end_ms: int) -> Call:
        draw = self._random
        sender, seconds = draw.randrange(2), 1 + int(draw.expovariate(1 / 150))
        answer_ms = end_ms - 1000 * seconds
        cdr = {
            "call_id": f"{draw.getrandbits(96):024x}@sbc.example",
            "from_tag": f"{draw.getrandbits(32):08x}",
            "setup_time": _seconds(answer_ms - draw.randrange(2_000, 15_000)),
            "start_time": _seconds(answer_ms),
            "end_time": _seconds(end_ms),
            "sip_code": "200",
            "from": f"sip:{NUMBERS[sender]}{draw.randrange(SUBSCRIBERS):06}@sbc.example",
            "to": f"sip:{NUMBERS[1 - sender]}{draw.randrange(SUBSCRIBERS):06}@sbc.example",
            "src_ip": f"{NETWORKS[sender]}.{1 + draw.randrange(GATEWAYS)}",
            "dst_ip": f"{NETWORKS[1 - sender]}.{1 + draw.randrange(GATEWAYS)}",
        }
        cents = seconds * CENTS_PER_S[1 - sender]
        return Call(json.dumps(cdr).encode(), -cents if sender else cents)


def _seconds(time_ms: int) -> str:
    return f"{time_ms // 1000}.{time_ms % 1000:03}"


def body_of(calls: Sequence[Call]) -> bytes:
    """Return one post with the CDRs of some calls."""
    return b"[" + b",".join(call.cdr for call in calls) + b"]"


def until[T](read: Callable[[], T], pause_s: float = POLL_S) -> T:
    """Return the first true result. A service refuses requests while it starts. Raises RuntimeError."""
    deadline_s, last = time.monotonic() + WAIT_S, object()
    while time.monotonic() < deadline_s:
        try:
            if result := read():
                return result
        except ApiFault as error:
            last = error
        time.sleep(pause_s)
    raise RuntimeError(f"timed out; last error: {last}")


class Service:
    """One carrier, and its process while that runs."""

    def __init__(self, carrier: Carrier, partner: str) -> None:
        self.carrier, self.partner, self.pid = carrier, partner, 0
        self.api = Client(carrier.api_url, carrier.read_admin_token(), timeout_s=WAIT_S)
        self.intake = AgentConnection(carrier.agent_url, "kamailio", carrier.read_admin_token())

    def settlement(self, path: str, body: object = None) -> Any:
        """Send a request to the settlement API."""
        url = f"/chains/{self.partner}/v1/settlement{path}"
        if body is None:
            return self.api.get(url)
        return self.api.post(url, json.dumps(body).encode(), content_type="application/json")

    def chain(self) -> Any:
        """Return the status of the chain."""
        return next(iter(self.api.get("/v1/chains")["chains"]), {})

    def is_delivered(self, calls: int) -> bool:
        """Return whether this many calls are final. Raises RuntimeError if one is a dead letter."""
        status = self.api.get("/v1/chains")
        if status["chains"][0]["dead_letters"]:
            raise RuntimeError(f"{self.carrier.name} has dead letters")
        return bool(status["calls"]["delivered"] >= calls and not status["chains"][0]["backlog"])

    def metric(self, start: str, label: str = "") -> float:
        """Return the sum of the samples that begin with ``start`` and contain ``label``."""
        lines = self.api.get_response("/metrics", bytes_max=METRICS_BYTES_MAX)[1].decode().splitlines()
        return sum(float(line.rpartition(" ")[2]) for line in lines if line.startswith(start + "{") and label in line)


class Pair:
    """Two carriers, and what has been posted to both.

    python: the interpreter of the release that runs them.
    """

    def __init__(self, folder: Path, python: str = sys.executable) -> None:
        folder.mkdir()
        first, second = make_carriers(folder, 1)
        self.both = Service(first, second.name), Service(second, first.name)
        for service in self.both:
            for carrier, network in zip((first, second), NETWORKS, strict=True):
                write_trunks(service.carrier, carrier.name, [Trunk("address", f"{network}.0/24")])
        self._python = python
        self._calls = self._cents = 0

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run both services. At their first start, they make an agreement."""
        with ExitStack() as stack:
            processes = []
            for service in self.both:
                home = f"--home={service.carrier.path}"
                command = [self._python, "-P", "-m", "ledgerd.cli.ledgerd", "serve", home, "--log-level=error"]
                process = subprocess.Popen(
                    command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, env=_environment()
                )
                processes.append(stack.enter_context(process))
                stack.callback(end, process)
                stack.enter_context(closing(service.intake))
                service.pid = process.pid
            if not all(process.stdout and process.stdout.readline() for process in processes):
                raise RuntimeError("ledgerd serve did not start")
            for service in self.both:
                until(lambda: service.chain().get("sync") == "in-step")  # noqa: B023 - called at once
            if not self._calls:
                self._agree()
            yield

    def _agree(self) -> None:
        first, second = self.both
        if not until(lambda: second.settlement("/agreements"))["has_mailbox"]:
            second.settlement("/mailbox", {"browser_key": None})
        until(lambda: first.settlement("/agreements")["partners"][0]["has_mailbox"])
        deck = {"name": "rates.csv", "data": base64.b64encode(DECK.encode()).decode()}
        terms = {"first_day": f"{datetime.now(UTC) - timedelta(days=2):%F}"}
        request = {"partner": first.partner, "prices": deck, "their_prices": deck, "terms": terms}
        path = f"/agreements/{second.partner}/{first.settlement('/agreements', request)['offer']['id']}"
        until(lambda: second.settlement(path))
        second.settlement(path, {"step": "accept"})
        until(lambda: first.chain()["agreements"] and second.chain()["agreements"])

    def post(self, calls: Sequence[Call]) -> None:
        """Post the CDRs of calls to both carriers. Raises RuntimeError if they are refused."""
        body = body_of(calls)
        for service in self.both:
            if (answer := service.intake(body, "application/json")).status != HTTPStatus.ACCEPTED:
                raise RuntimeError(f"the intake responded with {answer}")
        self._calls += len(calls)
        self._cents += sum(call.cents for call in calls)

    def wait_until_settled(self) -> None:
        """Wait until both carriers have matched and priced all that was posted."""
        until(lambda: all(service.is_delivered(self._calls) for service in self.both))
        for service in self.both:
            until(lambda: service.metric("ledger_settle_calls", '"matched"') >= self._calls, 2 * POLL_S)  # noqa: B023

    def check_accounts(self) -> None:
        """Raise RuntimeError unless both accounts have each call once, at its price."""
        for service in self.both:
            (account,) = service.settlement("/accounts")["accounts"]
            payments = [payment for period in account["periods"] for payment in period["payments"]]
            first = self.both[0].carrier.name
            cents = sum(100 * Decimal(each["amount"]) * (1 if each["pays"] == first else -1) for each in payments)
            found = service.metric("ledger_settle_calls"), cents
            if found != (self._calls, self._cents):
                raise RuntimeError(f"expected {self._calls} calls for {self._cents} cents, found {found}")

    def cpu_s(self) -> float:
        """Return the CPU time of one service so far: the mean of the two."""
        return sum(tree_cpu_s(service.pid) for service in self.both) / len(self.both)

    def stored_bytes(self) -> float:
        """Return the size of one carrier's directory. Stop the services first, so that no write-ahead log counts."""
        files = (file for service in self.both for file in service.carrier.path.rglob("*") if file.is_file())
        return sum(file.stat().st_size for file in files) / len(self.both)

    def written_bytes(self) -> float:
        """Return the bytes that one service has sent to the disk so far, in whole pages."""
        return sum(written_bytes(service.pid) for service in self.both) / len(self.both)


def _environment() -> dict[str, str]:
    """Return the environment in which each release imports its own modules."""
    return {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
