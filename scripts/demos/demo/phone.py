"""The demonstration of telephones in browsers: two carriers, and a customer of each who calls from a page."""

import argparse
import asyncio
import os
import secrets
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from harness.local_processes import LocalNode, LocalProcess, stop_all
from harness.stage import INTERRUPTIONS, STEP_SECONDS, NotHeld, Screen, held, start
from siplab.border import ROUTING, Border
from siplab.places import own_addresses
from siplab.sip import LabError

from ledgerd.base.runtime.keyfile import write_private
from ledgerd.setup.cluster import Cluster, ClusterNode, make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from ledgerd.setup.free_ports import free_ports

COMMAND_S: Final = 120.0
WAIT_MS: Final = 3_000
"""How long a call may wait for a node: all that two carriers have is on this one machine, which may be busy."""


class Customer(NamedTuple):
    """Somebody with a number of a carrier."""

    carrier: str
    name: str
    number: str
    prefix: str
    """Of the carrier's range. Ofcom and Bundesnetzagentur keep both for films, so nobody has these numbers."""


ANNA: Final = Customer("alpha", "Anna", "+442079460101", "+44207946")
BEN: Final = Customer("beta", "Ben", "+493023125101", "+493023125")
CUSTOMERS: Final = (ANNA, BEN)


class PhoneCarrier:
    """A carrier whose customer calls from a browser: a node, Kamailio and rtpengine.

    Attributes:
        node: has the page *Phone* at its address.
        border: the proxy and rtpengine.
    """

    def __init__(self, place: ClusterNode, border: Border, customer: Customer) -> None:
        calls, browsers = free_ports(2)
        secret = place.home / "phone.secret"
        self._secret = secrets.token_hex(32)
        write_private(secret, self._secret.encode())
        self._calls, self._browsers = f"127.0.0.1:{calls}", f"127.0.0.1:{browsers}"
        self.border, self.customer = border, customer
        self._address = ":".join(map(str, border.address))
        options = ["--calls-api", self._calls, "--phone-url", f"ws://{self._browsers}"]
        options += ["--phone-address", self._address, "--phone-secret", str(secret)]
        self.node = LocalNode(place, options)

    def control(self, *words: str) -> str:
        """Run ``ledgerctl`` with this carrier's keys."""
        environment = {**os.environ, "LEDGERCTL_URL": self.node.url, "LEDGERCTL_TOKEN": self.node.place.token}
        command = [sys.executable, "-m", "ledgerd.cli.ledgerctl", *words]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=COMMAND_S, check=False)
        held(f"ledgerctl {' '.join(words[:2])} succeeds: {done.stderr}", done.returncode == 0)
        return done.stdout

    def grant(self, customer: Customer) -> None:
        """Agree that a carrier serves a range."""
        key = self.node.place.home / "govern.pem"
        self.control("numbers", "grant", customer.carrier, customer.prefix, "--governance-key", str(key))

    def link(self) -> str:
        """Return the address that gives the customer the number."""
        key = self.node.place.home / "submit.pem"
        return self.control(
            "numbers", "certificate", self.customer.number, "--link", f"{self.node.url}/", "--submit-key", str(key)
        ).splitlines()[0]

    async def open_proxy(self, other: PhoneCarrier, changes: Mapping[str, str]) -> None:
        """Start Kamailio and rtpengine, as docs/connect/phone.md has a carrier set them up, but for ``changes``."""
        settings = {
            "LISTEN_ON": self._address,
            "DOWNSTREAM": f'"sip:{other._address}"',
            "CARRIERS": f'"{other.border.place.host}"',
            "INGEST_URL": f'"{self.node.url}/v1/ingest/kamailio"',
            "INGEST_TOKEN": f'"{self.node.place.token}"',
            "CALLS_URL": f'"http://{self._calls}"',
            "CALLS_WAIT_MS": str(WAIT_MS),
            "PHONE_PORT": f"tcp:{self._browsers}",
            "PHONE_ORIGIN": f'"{self.node.url}"',
            "PHONE_SECRET": f'"{self._secret}"',
        }
        await self.border.open({**settings, **changes}, ROUTING)


@asynccontextmanager
async def phone_carriers(
    nodes: Sequence[ClusterNode],
    changes: Mapping[str, Mapping[str, str]] | None = None,
    on_start: Callable[[LocalNode], object] = lambda _node: None,
) -> AsyncIterator[list[PhoneCarrier]]:
    """Run a carrier for each of CUSTOMERS, whose browsers can call each other, until the end. Raises NotHeld, LabError.

    nodes: of a cluster with the carriers as members. changes: to the settings of each carrier's proxy.
    on_start: called with each node as it starts.
    """
    parts = zip(nodes, own_addresses(len(CUSTOMERS)), CUSTOMERS, strict=True)
    carriers = [PhoneCarrier(node, Border(place, node.home / "proxy"), customer) for node, place, customer in parts]
    try:
        for carrier in carriers:
            on_start(carrier.node)
            start(carrier.node)
        for carrier in carriers:
            await asyncio.to_thread(carrier.node.wait_ready, STEP_SECONDS)
        granted = (asyncio.to_thread(carrier.grant, customer) for carrier in carriers for customer in CUSTOMERS)
        await asyncio.gather(*granted)
        for carrier, other in zip(carriers, reversed(carriers), strict=True):
            await carrier.open_proxy(other, (changes or {}).get(carrier.customer.carrier, {}))
        yield carriers
    finally:
        for carrier in carriers:
            await carrier.border.close()
        await asyncio.to_thread(stop_all, [carrier.node for carrier in carriers])


def make_phone_cluster(folder: Path) -> Cluster:
    """Make the keys and files of a chain whose members are the carriers of CUSTOMERS."""
    return make_cluster(
        folder,
        [customer.carrier for customer in CUSTOMERS],
        genesis_time_ms=time.time_ns() // 1_000_000,
        parameters=msgspec.structs.replace(DEFAULT_PARAMETERS, slot_ms=500, epoch_slots=600),
        name="demo",
    )


class Phones:
    """Two carriers that run until somebody ends them, and a link for each of two people."""

    def __init__(self, options: argparse.Namespace, folder: Path, screen: Screen) -> None:
        self.nodes: list[LocalProcess] = []
        self._seconds, self._screen = options.phone, screen
        self._cluster = make_phone_cluster(folder / "network")

    def run(self) -> None:
        """Start everything and wait. Raises NotHeld if something does not start."""
        self._screen.title("Two carriers, each with a node, Kamailio and rtpengine")
        try:
            asyncio.run(self._run())
        except LabError as error:
            raise NotHeld(str(error)) from None

    async def _run(self) -> None:
        ended, loop = asyncio.Event(), asyncio.get_running_loop()
        async with phone_carriers(self._cluster.nodes, on_start=self.nodes.append) as carriers:
            for carrier in carriers:
                name, number = carrier.customer.name, carrier.customer.number
                self._screen.title(f"{name}, {number}, is a customer of {carrier.customer.carrier}:")
                print(carrier.link(), flush=True)
            self._screen.title(
                "Open the two links in separate windows, and call one number from the other. Press Ctrl-C to stop."
            )
            print("If a page is closed, its carrier's test phone answers calls to that number instead.", flush=True)
            for number in INTERRUPTIONS:
                loop.add_signal_handler(number, ended.set)
            with suppress(TimeoutError):
                async with asyncio.timeout(self._seconds or None):
                    await ended.wait()
