"""The links between nodes: TCP relays in a thread of this process, which can be cut, held up, slow and lossy.

What TCP makes of packets that are lost is that bytes come later, so that is what a lossy link does here.
"""

import asyncio
import contextlib
import socket
import struct
import threading
from collections import Counter
from collections.abc import Callable, Iterable
from random import Random
from typing import Final

from ledgerd.setup.config.options import Address

CHUNK_BYTES: Final = 64 * 1024
AGAIN_S: Final = 0.2
"""After this, Linux sends again what was lost, the first time."""
HOST: Final = "127.0.0.1"
CALL_S: Final = 20.0
RESET_AFTER_S: Final = (0.0, 0.0, 0.001, 0.003, 0.01)
"""When a new connection is reset: before the dialler has seen it succeed, or during its handshake."""

Way = tuple[str, str]
"""From one node to another."""


class Direction:
    """What goes one way between two nodes, over whichever connections."""

    def __init__(self) -> None:
        self.held = 0
        """How many faults hold it up."""
        self.delay_ms = 0
        self.loss = 0
        """In thousandths."""
        self._delays: Counter[int] = Counter()
        self._losses: Counter[int] = Counter()
        self.free = asyncio.Event()
        self.free.set()

    def hold(self, by: int) -> None:
        """Let nothing through for one fault more, or less."""
        self.held += by
        if self.held:
            self.free.clear()
        else:
            self.free.set()

    def slow(self, by: int, delay_ms: int) -> None:
        """Add a delay, or take it away; the longest counts."""
        self._delays[delay_ms] += by
        self.delay_ms = max(+self._delays, default=0)

    def lose(self, by: int, thousandths: int) -> None:
        """Add a loss, or take it away; the greatest counts."""
        self._losses[thousandths] += by
        self.loss = max(+self._losses, default=0)

    async def take(self, chance: Random) -> None:
        """Return when the next bytes may go."""
        await self.free.wait()
        wait_s, again_s = self.delay_ms / 1000, AGAIN_S
        while self.loss and chance.randrange(1000) < self.loss:
            wait_s += again_s
            again_s *= 2
        if wait_s:
            await asyncio.sleep(wait_s)
            await self.free.wait()


class Links:
    """All of them, and the thread that carries their bytes."""

    def __init__(self, seed: int) -> None:
        self._chance = Random(seed)  # noqa: S311 - what is lost, no secret
        self._directions: dict[Way, Direction] = {}
        self._pulled: Counter[Way] = Counter()
        self._resetting: Counter[Way] = Counter()
        self._ignored: Counter[Way] = Counter()
        self._running: dict[Way, set[asyncio.Task[None]]] = {}
        self._servers: list[asyncio.Server] = []
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="links", daemon=True)
        self._thread.start()

    def open(self, way: Way, target: Address) -> int:
        """Relay connections from one node to another's address; return the port that is dialled instead."""
        return asyncio.run_coroutine_threadsafe(self._open(way, target), self._loop).result(CALL_S)

    def open_nowhere(self) -> int:
        """Return a port at which every connection ends at once."""
        way = ("", "")
        self._pulled[way] = 1
        return self.open(way, Address(HOST, 0))

    def close(self) -> None:
        """End everything."""

        async def end() -> None:
            for server in self._servers:
                server.close()
            tasks = [task for running in self._running.values() for task in running]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

        asyncio.run_coroutine_threadsafe(end(), self._loop).result(CALL_S)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(CALL_S)
        self._loop.close()

    # -- faults: each begins with ``by`` = 1 and ends with -1 ---------------------------------------------------------

    def pull(self, ways: Iterable[Way], by: int) -> None:
        """Break connections, and refuse new ones."""
        self._call(self._break, self._pulled, list(ways), by)

    def reset(self, ways: Iterable[Way], by: int) -> None:
        """Reset connections, and new ones shortly after they were accepted."""
        self._call(self._break, self._resetting, list(ways), by)

    def ignore(self, ways: Iterable[Way], by: int) -> None:
        """Break connections, and never respond to new ones. They are closed when the fault ends."""
        self._call(self._break, self._ignored, list(ways), by)

    def hold(self, ways: Iterable[Way], by: int) -> None:
        """Let nothing arrive, and tell nobody."""
        self._call(lambda: [self._direction(way).hold(by) for way in ways])

    def slow(self, ways: Iterable[Way], by: int, delay_ms: int) -> None:
        """Let everything arrive later, and little at a time."""
        self._call(lambda: [self._direction(way).slow(by, delay_ms) for way in ways])

    def lose(self, ways: Iterable[Way], by: int, thousandths: int) -> None:
        """Lose so much, which is sent again."""
        self._call(lambda: [self._direction(way).lose(by, thousandths) for way in ways])

    # -- in the thread ------------------------------------------------------------------------------------------------

    def _call(self, function: Callable[..., object], *arguments: object) -> None:
        async def work() -> None:
            function(*arguments)

        asyncio.run_coroutine_threadsafe(work(), self._loop).result(CALL_S)

    def _direction(self, way: Way) -> Direction:
        return self._directions.setdefault(way, Direction())

    def _break(self, faults: Counter[Way], ways: list[Way], by: int) -> None:
        for way in ways:
            faults[way] += by
            if by > 0:
                for task in self._running.get(way, ()):
                    task.cancel()

    async def _open(self, way: Way, target: Address) -> int:
        running = self._running.setdefault(way, set())

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            task = asyncio.current_task()
            assert task is not None
            running.add(task)
            try:
                if self._ignored[way]:
                    while self._ignored[way]:  # noqa: ASYNC110 - faults are counters
                        await asyncio.sleep(AGAIN_S)
                elif not self._pulled[way]:
                    async with asyncio.timeout(self._chance.choice(RESET_AFTER_S) if self._resetting[way] else None):
                        await self._relay(way, reader, writer, target)
            except asyncio.CancelledError, TimeoutError:
                pass  # The link was broken.
            finally:
                running.discard(task)
                if self._resetting[way]:
                    _reset_on_close(writer)
                writer.transport.abort()

        server = await asyncio.start_server(serve, HOST, 0)
        self._servers.append(server)
        port: int = server.sockets[0].getsockname()[1]
        return port

    async def _relay(
        self, way: Way, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, target: Address
    ) -> None:
        """Carry bytes both ways until one side ends."""
        there, back = self._direction(way), self._direction((way[1], way[0]))
        # The first packet needs the way, and so does its answer.
        await there.take(self._chance)
        await back.take(self._chance)
        try:
            far_reader, far_writer = await asyncio.open_connection(target.host, target.port)
        except OSError:
            return
        pumps = [
            asyncio.create_task(self._pump(there, reader, far_writer)),
            asyncio.create_task(self._pump(back, far_reader, writer)),
        ]
        try:
            await asyncio.wait(pumps, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for pump in pumps:
                pump.cancel()
            await asyncio.gather(*pumps, return_exceptions=True)
            far_writer.transport.abort()

    async def _pump(self, direction: Direction, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(CHUNK_BYTES):
                await direction.take(self._chance)
                writer.write(data)
                await writer.drain()
            # The end of a connection takes the same way.
            await direction.take(self._chance)


def _reset_on_close(writer: asyncio.StreamWriter) -> None:
    """Make closing a connection send RST instead of FIN."""
    with contextlib.suppress(OSError):
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
