"""A real agent process, and a stand-in for the node that it delivers to."""

import asyncio
import json
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from typing import Any, ClassVar

import aiohttp
from aiohttp import web
from harness.warm_start import start_speaking

from ledger.genesis import genesis_to_json
from ledgerd.agent.program import ledger_agent
from ledgerd.base.runtime.clock import now_ms
from ledgerd.cli.common.extensions import find_calls
from ledgerd.setup.config.options import Address, AgentConfig
from ledgerd.setup.free_ports import free_ports
from tests.kits.waiting import WAIT_S, end_serving
from tests.ledgerd.agent.agent_kit import GENESIS, KEY, NODES, SECRET, World

ROOT = Path(__file__).parents[3]
TOKEN = "lt_proxy"
NODE_TOKEN = "lt_node"
Json = dict[str, Any]
running_agent = partial(ledger_agent.running_agent, find_calls=find_calls)


def cdr(number: int, **fields: str) -> Json:
    end_s = now_ms() // 1000
    return {
        "call_id": f"call-{number}",
        "from_tag": "a",
        "start_time": f"{end_s - 20}.494",
        "end_time": f"{end_s - 10}.521",
        "sip_code": "200",
        "from": "sip:+442071838750@example.net",
        "to": "sip:+12125550142@example.net",
        **fields,
    }


class FakeNode:
    """A node in front of a ledger in memory: what it takes is final when it is asked; it fails as told, by request."""

    def __init__(self, world: World, name: str = NODES[0]) -> None:
        self.world = world
        self.requests = 0
        self.ways: list[str] = []
        self.token = NODE_TOKEN
        self._name = name

    @property
    def taken(self) -> set[bytes]:
        """Return the keys of the records that count, having made sure that each does once."""
        assert set(self.world.counted.values()) <= {1}
        return set(self.world.counted)

    async def promises(self, request: web.Request) -> web.StreamResponse:
        self.world.ledger_ms = now_ms()
        self.world.seal()
        answer = await self.world.ask("GET", self._name + str(request.rel_url), None)
        return web.Response(status=answer.status, body=answer.body)

    async def post(self, request: web.Request) -> web.StreamResponse:
        body = await request.read()
        self.world.ledger_ms = now_ms()
        self.requests += 1
        way = self.ways.pop(0) if self.ways else "well"
        if request.headers.get("Authorization") != f"Bearer {self.token}":
            return web.json_response({"detail": "no such token"}, status=401)
        if way == "cut":
            assert request.transport is not None
            request.transport.abort()
            return web.Response()
        if way.isdigit():
            return web.Response(status=int(way), text="<html>not a problem document</html>")
        if way == "garbage":
            return web.json_response({"results": [{"status": 200}] * 50}, status=200)
        answer = await self.world.ask("POST", self._name + "/v1/transactions", body)
        if way == "lost answer":
            assert request.transport is not None
            request.transport.abort()
        return web.Response(status=answer.status, body=answer.body)


@asynccontextmanager
async def serving(node: FakeNode, port: int = 0, tls: ssl.SSLContext | None = None) -> AsyncIterator[str]:
    app = web.Application(client_max_size=32 * 1024 * 1024)
    app.router.add_post("/v1/transactions", node.post)
    app.router.add_get("/v1/promises", node.promises)
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    # One that the system gives to nobody else: some come back at theirs.
    await web.TCPSite(runner, "127.0.0.1", port or free_ports(1)[0], ssl_context=tls).start()
    try:
        yield f"{'https' if tls else 'http'}://127.0.0.1:{runner.addresses[0][1]}"
    finally:
        await end_serving(runner)


def configure(tmp_path: Path, *nodes: str, **more: Any) -> AgentConfig:
    tokens = [
        {"name": "proxy", "sha256": sha256(TOKEN.encode()).hexdigest(), "roles": ["submit"]},
        {"name": "reader", "sha256": sha256(b"lt_reader").hexdigest(), "roles": ["private"]},
    ]
    (tmp_path / "tokens.json").write_text(json.dumps(tokens))
    (tmp_path / "token").write_text(NODE_TOKEN + "\n")
    (tmp_path / "genesis.json").write_bytes(genesis_to_json(GENESIS))
    (tmp_path / "submit.pem").write_bytes(KEY.to_pem())
    (tmp_path / "secret").write_text(SECRET.hex())
    return AgentConfig(
        listen=Address("127.0.0.1", 0),
        spool=tmp_path / "spool",
        nodes=nodes or ("http://127.0.0.1:9",),
        genesis=tmp_path / "genesis.json",
        submit_key=tmp_path / "submit.pem",
        member_secret=tmp_path / "secret",
        token_file=tmp_path / "token",
        ingest_tokens=tmp_path / "tokens.json",
        **{"reserve_mib": 0, **more},
    )


class Proxy:
    """What posts CDRs to an agent."""

    def __init__(self, session: aiohttp.ClientSession, url: str) -> None:
        self._session = session
        self._url = url

    async def post(self, documents: Any, **headers: str) -> tuple[int, Json]:
        body = documents if isinstance(documents, bytes) else json.dumps(documents).encode()
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json", **headers}
        async with self._session.post(
            f"{self._url}/v1/ingest/kamailio", data=BytesIO(body), headers=headers
        ) as response:
            return response.status, await response.json(content_type=None)

    async def get(self, path: str) -> tuple[int, str]:
        async with self._session.get(self._url + path) as response:
            return response.status, await response.text()


@asynccontextmanager
async def agent_on(config: AgentConfig) -> AsyncIterator[tuple[Any, Proxy]]:
    async with (
        running_agent(config) as (agent, listen),
        aiohttp.ClientSession() as session,
    ):
        yield agent, Proxy(session, f"http://{listen}")


def dead_letters(config: AgentConfig) -> list[Json]:
    # Without a line that is being written.
    lines = (config.spool / "dead" / "letters.jsonl").read_text().rpartition("\n")[0].splitlines()
    return [json.loads(line) for line in lines]


class AgentProcess:
    """``ledger-agent run`` as a process of its own."""

    started: ClassVar[list[AgentProcess]] = []
    """The agents of the current test; see conftest.py."""

    def __init__(self, config: AgentConfig, *more: str) -> None:
        options = {
            "--listen": str(config.listen),
            "--spool": str(config.spool),
            "--nodes": ",".join(config.nodes),
            "--genesis": str(config.genesis),
            "--submit-key": str(config.submit_key),
            "--member-secret": str(config.member_secret),
            "--token-file": str(config.token_file),
            "--ingest-tokens": str(config.ingest_tokens),
            "--reserve-mib": "0",
            "--log-level": "error",
        }
        arguments = [part for option in options.items() for part in option]
        self.process = start_speaking("ledgerd.cli.agent.agent", "run", *arguments, *more)
        self.started.append(self)

    async def url(self) -> str:
        assert self.process.stdout is not None
        return (await asyncio.to_thread(self.process.stdout.readline)).strip()

    async def end(self, number: int) -> int:
        self.process.send_signal(number)
        assert self.process.stdout is not None
        status = await asyncio.to_thread(self.process.wait, WAIT_S)
        self.process.stdout.close()
        return status
