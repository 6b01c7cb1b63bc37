"""Nodes in one process that peer over loopback, for what is said of calls."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager

from aiohttp import web

from ledger.crypto import PrivateKey
from ledger.storage.store import MemoryStore
from ledgerd.base.runtime.clock import now_ms
from ledgerd.call_verification.messages import CallAnnouncement, CallMessage
from ledgerd.node.service.node import Node
from ledgerd.node.service.peer_transport import make_transport
from ledgerd.node.simulator.sim_chain import SimChain
from ledgerd.setup.config.options import NodeConfig
from p2p.transport import PATH, Transport
from tests.kits.waiting import end_serving

Start = Callable[..., Awaitable["End"]]


class End:
    """A node, and what it heard of calls."""

    def __init__(self, world: SimChain, number: int, store: MemoryStore) -> None:
        self.key = PrivateKey.from_seed(b"node %d" % number)
        self.node = Node(world.genesis, store, key=self.key)
        assert self.node.call_service is not None
        self.wire = self.node.call_service.messenger
        self.member_id = self.node.member_id or ""
        self.heard: list[tuple[str, CallMessage]] = []
        self.wire.on_message = lambda member_id, message: self.heard.append((member_id, message))
        self.published: list[tuple[str, bytes]] = []
        self.wire.on_published = lambda member_id, raw: self.published.append((member_id, raw))
        self.transport: Transport | None = None
        self.url = ""

    async def open(self, stack: AsyncExitStack, peers: Sequence[End]) -> None:
        """Listen, and dial ``peers``; nobody is told of the address."""
        config = NodeConfig(peers=tuple(peer.url for peer in peers))
        self.transport = make_transport(self.node, config, "", None)
        app = web.Application()
        app.router.add_get(PATH, self.transport.handle)
        runner = web.AppRunner(app, shutdown_timeout=1)
        await runner.setup()
        stack.push_async_callback(end_serving, runner)
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        self.url = f"ws://127.0.0.1:{runner.addresses[0][1]}"
        self.node.driver.attach(self.transport)
        stack.push_async_callback(self.transport.stop)
        await self.transport.start()
        self.node.start()
        stack.push_async_callback(self.node.stop)


@asynccontextmanager
async def ends() -> AsyncIterator[Start]:
    """Yield what starts the node of a member, given its number and the nodes to dial."""
    world = SimChain(4)
    async with AsyncExitStack() as stack:

        async def start(number: int, *peers: End, store: MemoryStore | None = None) -> End:
            end = End(world, number, store or MemoryStore())
            await end.open(stack, peers)
            return end

        yield start


def announced(number: int = 1) -> CallAnnouncement:
    """Return an announcement."""
    return CallAnnouncement(number.to_bytes(16), "442071838750", "4930901820", bytes(16), now_ms())
