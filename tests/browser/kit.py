"""Runs a development node as a real process for the explorer's tests."""

import itertools
import json
import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from harness.synthetic_records import Traffic, generate_records
from harness.warm_start import run_program, start_speaking
from playwright.async_api import Page, Route

from ledger.codec import encode
from ledger.crypto import PrivateKey
from ledger.genesis import Genesis, chain_id_of, genesis_from_json
from ledger.transaction import make_transaction, tx_id_of
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.node.api.explorer.page import CONTENT_SECURITY_POLICY
from ledgerd.remote import Client
from tests.kits.waiting import wait_until

ROOT = Path(__file__).parent.parent.parent
MEMBER = "dev"
HOUR_MS = 3_600_000
CHROMIUM = "chromium"
BROWSER = [
    pytest.mark.system(CHROMIUM),
    pytest.mark.xdist_group("browser"),
    pytest.mark.asyncio(loop_scope="session"),
]
"""Marks of every module here: Chromium is needed, one for all of them, on one event loop."""


@dataclass(frozen=True)
class DevNode:
    """``ledgerd --dev``.

    Attributes:
        home: its genesis file, keys and token.
        url: of its API, and of the explorer.
        token: with roles submit and private.
    """

    home: Path
    url: str
    token: str

    @property
    def client(self) -> Client:
        """Return a client with the node's own token."""
        return Client(self.url, self.token)

    def genesis(self) -> Genesis:
        """Return the genesis of its chain."""
        return genesis_from_json((self.home / "genesis.json").read_bytes())

    def key(self, name: str) -> PrivateKey:
        """Return one of its keys: node, submit or govern."""
        return read_key(self.home / f"{name}.pem", is_dev=True)

    def submit_records(self, records: int, *, seed: int = 1, per_transaction: int = 100) -> list[str]:
        """Hand in synthetic records of the last three hours; return the transactions' ids once all are final."""
        now = time.time_ns() // 1_000_000
        made = generate_records(Traffic(seed=seed, start_ms=now - 3 * HOUR_MS))
        key, chain_id = self.key("submit"), chain_id_of(self.genesis())
        tx_ids = []
        for start in range(0, records, per_transaction):
            items = [encode(record) for record in itertools.islice(made, min(per_transaction, records - start))]
            transaction = make_transaction(
                items, key=key, member_id=MEMBER, chain_id=chain_id, created_ms=now, expires_ms=now + HOUR_MS
            )
            self.client.submit_transaction(encode(transaction))
            tx_ids.append(tx_id_of(transaction.envelope).hex())
        wait_until("final", lambda: all(self.state_of(tx_id) in {"final", "void"} for tx_id in tx_ids))
        return tx_ids

    def state_of(self, tx_id: str) -> str:
        """Return how far a transaction has come."""
        return str(self.client.get(f"/v1/transactions/{tx_id}")["promise"]["state"])

    def ctl(self, *arguments: object) -> str:
        """Run ``ledgerctl`` against this node with its token; return what it says."""
        variables = {**os.environ, "LEDGERCTL_URL": self.url, "LEDGERCTL_TOKEN": self.token}
        done = run_program("ledgerd.cli.ledgerctl", *arguments, environment=variables)
        assert (done.returncode, done.stderr) == (0, ""), f"{arguments}: {done.stdout}{done.stderr}"
        return done.stdout


@contextmanager
def running_node(data: Path, *arguments: str) -> Iterator[DevNode]:
    """Run ``ledgerd --dev`` on free ports until the end."""
    command = [
        "ledgerd.cli.ledgerd",
        "--dev",
        "--data",
        data,
        *arguments,
        "--api",
        "127.0.0.1:0",
        "--listen",
        "127.0.0.1:0",
    ]
    with (data.parent / f"{data.name}.log").open("wb") as log, start_speaking(*command, log=log) as process:
        try:
            assert process.stdout is not None
            words = process.stdout.readline().split()
            node = DevNode(data / "dev", words[1], words[3])
            wait_until("the node answers", node.client.is_ready)
            yield node
        finally:
            process.terminate()


async def close_page(page: Page) -> None:
    """Close a page and its context. Playwright would raise the error of an interrupted route in the next test."""
    if not page.is_closed():
        await page.unroute_all(behavior="ignoreErrors")
    await page.context.close()


MODULES_URL = "http://localhost/"
"""Where ``serve_modules`` puts them: an origin that browsers hold for secure, as WebCrypto demands."""


async def serve_modules(page: Page) -> None:
    """Open an empty page beside the explorer's modules as they are in this checkout; no node is needed."""

    async def answer(route: Route) -> None:
        name = route.request.url.removeprefix(MODULES_URL)
        headers = {"Content-Security-Policy": CONTENT_SECURITY_POLICY}  # what the node sends with them
        if name:
            await route.fulfill(path=ROOT / "ledgerd" / "explorer" / name, headers=headers)
        else:
            head = '<!doctype html><html lang="en"><meta charset="utf-8"><title>modules</title><main></main></html>'
            await route.fulfill(body=head, content_type="text/html", headers=headers)

    await page.route(f"{MODULES_URL}**", answer)
    await page.goto(MODULES_URL)


LONG = "northern-isles-wholesale-carrier"
HIDDEN_CELLS = """
() => [...document.querySelectorAll("td")].filter((cell) => {
    const box = cell.getBoundingClientRect(), around = cell.closest(".panel").getBoundingClientRect();
    return box.width && box.right > around.right;
}).map((cell) => cell.textContent)
"""


async def change_answers(page: Page, change: Callable[[Any], Any], path: str = "") -> None:
    """Have the node's JSON, or that at ``path`` alone, changed on its way to the page."""

    async def answer(route: Route) -> None:
        # Of a member that was renamed on the way, the node knows the old name.
        response = await route.fetch(url=route.request.url.replace(LONG, "dev"))
        await route.fulfill(response=response, json=change(await response.json()))

    await page.route(lambda url: "/v1/" in url and url.endswith(path) and not url.endswith("/events"), answer)


VECTORS = Path(__file__).parent.parent / "vectors"


def vectors(name: str) -> Any:
    return json.loads((VECTORS / name).read_text())
