"""Proxies that announce calls, ask about them and tell what became of them: plain HTTP, as light as Python allows.

As Kamailio does with docs/kamailio/calls.cfg, they let a call wait for its node for a moment only, but tell the node
of each one, be it late.
"""

import asyncio
import json
import random
import secrets
import time
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass, field
from typing import Any, Final
from urllib.parse import quote

PATIENCE_S: Final = 0.05
"""How long a proxy waits for its node."""
INVITE_S: Final = 0.002
"""How long a call takes from one proxy to the other: as long as two proxies in one town need."""
LATE_S: Final = 4.0
"""How long a proxy waits to tell of a call that is under way already."""
TELLING_MAX: Final = 4
"""Processes that do."""
RINGING_S: Final = 3.0
"""Nobody answers sooner."""
PORTED, GONE, SHARED, ROAMING, OWN = "1", "2", "3", "4", "5"
"""The digit after a carrier's prefix says what status a number has, see ``number_list``."""
REFUSED: Final = frozenset({"altered", "contradicted"})
"""Verdicts by which a proxy may refuse a call."""


def number_list(prefix: str, partner: str) -> str:
    """Return the file from which a node knows the status of its carrier's numbers, see docs/operate/numbers.md."""
    rows = [("", "exclusive", ""), (PORTED, "ported", partner), (GONE, "ported", ""), (SHARED, "shared", partner)]
    rows.append((ROAMING, "roaming", ""))
    return "number,status,member\n" + "".join(f"+{prefix}{digit},{status},{name}\n" for digit, status, name in rows)


@dataclass(frozen=True, slots=True)
class Carrier:
    """A member: where its proxy asks, and the first digits of its numbers."""

    host: str
    port: int
    token: str
    prefix: str


@dataclass(slots=True)
class Seen:
    """What became of calls.

    Attributes:
        verdict_ms: how long each answer about a genuine call took, also one that came too late.
        known_ms: from the moment a proxy began to announce a call until the other proxy knew it.
        verdicts: of genuine calls; empty: none in time.
        forged: likewise of forged ones, those that nobody can tell left out.
    """

    verdict_ms: list[float] = field(default_factory=list)
    known_ms: list[float] = field(default_factory=list)
    verdicts: dict[str, int] = field(default_factory=dict)
    forged: dict[str, int] = field(default_factory=dict)


class _Connection(asyncio.Protocol):
    """One request at a time."""

    def __init__(self) -> None:
        self.transport: Any = None
        self.waiter: asyncio.Future[bytes] | None = None
        self.on_late: Callable[[], object] | None = None
        """Called with an answer for which nobody waits any more."""
        self._come = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self._come += data
        head, _, body = self._come.partition(b"\r\n\r\n")
        length = int(head.partition(b"Content-Length: ")[2].partition(b"\r\n")[0])
        if len(body) >= length and self.waiter is not None:
            self._come = b""
            if not self.waiter.done():
                self.waiter.set_result(body)
            elif self.on_late is not None:
                self.on_late()

    def connection_lost(self, _error: Exception | None) -> None:
        if self.waiter is not None and not self.waiter.done():
            self.waiter.set_result(b"{}")


class Proxy:
    """A carrier's proxy."""

    def __init__(self, carrier: Carrier) -> None:
        self.carrier = carrier
        self._head = f"Host: localhost\r\nUser-Agent: kamailio\r\nAuthorization: Bearer {carrier.token}\r\n\r\n"
        self._free: list[_Connection] = []
        self._late: deque[bytes] = deque()
        """Announcements of calls that had to go on before there was a connection."""
        self._telling: set[asyncio.Task[None]] = set()

    async def ask(self, path: str, patience_s: float = PATIENCE_S, **query: str) -> tuple[dict[str, Any], float]:
        """Return an answer and how many milliseconds it took; an empty one where the node is gone, or too late."""
        began = time.perf_counter()
        text = "&".join([f"{name}={quote(value, safe='')}" for name, value in query.items()])
        request = f"GET /v1/calls/{path}?{text} HTTP/1.1\r\n{self._head}".encode()
        connection = None
        try:
            async with asyncio.timeout(patience_s):
                connection = await self._connection()
                body = await self._answer(connection, request)
        except TimeoutError, OSError:
            if connection is not None:
                self._leave(connection)
            elif path == "announce":
                self._tell_late(request)
            return {}, 1000 * (time.perf_counter() - began)
        took_ms = 1000 * (time.perf_counter() - began)
        if not connection.transport.is_closing():
            self._free.append(connection)
        return json.loads(body), took_ms

    async def ask_on(self, call: dict[str, str], answer: dict[str, Any]) -> str:
        """Ask again for as long as the node wants and the phone rings; return the last verdict."""
        until = time.perf_counter() + RINGING_S
        while again_ms := answer.get("again_ms"):
            left_s = until - time.perf_counter() - again_ms / 1000
            if left_s <= 0:
                break
            await asyncio.sleep(again_ms / 1000)
            answer, _ = await self.ask("verdict", left_s, **call)
        return str(answer.get("verdict", ""))

    @staticmethod
    async def _answer(connection: _Connection, request: bytes) -> bytes:
        connection.waiter = asyncio.get_running_loop().create_future()
        connection.transport.write(request)
        return await connection.waiter

    def _leave(self, connection: _Connection) -> None:
        """Have the node answer a question for which no call waits any more."""
        ending = asyncio.get_running_loop().call_later(LATE_S, connection.transport.abort)

        def go_on() -> None:
            ending.cancel()
            connection.on_late = None
            self._free.append(connection)

        connection.on_late = go_on

    def _tell_late(self, request: bytes) -> None:
        self._late.append(request)
        if len(self._telling) < TELLING_MAX:
            task = asyncio.create_task(self._tell_all())
            self._telling.add(task)
            task.add_done_callback(self._telling.discard)

    async def _tell_all(self) -> None:
        """Tell the node of calls that it does not know, as soon as it can be reached."""
        while self._late:
            try:
                async with asyncio.timeout(LATE_S):
                    connection = await self._connection()
            except TimeoutError, OSError:
                await asyncio.sleep(1)
                continue
            if not self._late:
                self._free.append(connection)
                return
            try:
                async with asyncio.timeout(LATE_S):
                    await self._answer(connection, self._late.popleft())
            except TimeoutError:
                connection.transport.abort()
            else:
                self._free.append(connection)

    async def _connection(self) -> _Connection:
        while self._free:
            connection = self._free.pop()
            if not connection.transport.is_closing():
                return connection
        loop = asyncio.get_running_loop()
        return (await loop.create_connection(_Connection, self.carrier.host, self.carrier.port))[1]


class CallLoad:
    """Calls between all carriers, at an even rate."""

    def __init__(self, carriers: Sequence[Carrier], seed: int) -> None:
        self.seen = Seen()
        self._proxies = [Proxy(carrier) for carrier in carriers]
        self._random = random.Random(seed)  # noqa: S311 - repeatable is the point
        self._name = secrets.token_hex(4)
        self._tasks: set[asyncio.Task[None]] = set()

    async def run(self, rate: int, seconds: float, *, forged_in: int = 20) -> Seen:
        """Make calls, one of ``forged_in`` with somebody else's number; return what became of them."""
        self.seen = Seen()
        clock = asyncio.get_running_loop().time
        began = clock()
        for number in range(int(rate * seconds)):
            wait_s = began + number / rate - clock()
            if wait_s > 0:
                await asyncio.sleep(wait_s)
            self._begin(self._forged(number) if number % forged_in == forged_in - 1 else self._genuine(number))
        while self._tasks:
            await asyncio.wait(self._tasks)
        return self.seen

    def _begin(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _number_of(self, proxy: Proxy) -> str:
        return f"+{proxy.carrier.prefix}{OWN}{self._random.randrange(10**8):08d}"

    async def _genuine(self, number: int) -> None:
        """Announce a call, have it arrive under another Call-ID, and tell how it went: half are answered."""
        began = time.perf_counter()
        ours, theirs = self._random.sample(self._proxies, 2)
        call = {"caller": self._number_of(ours), "callee": self._number_of(theirs)}
        told, _ = await ours.ask("announce", **call, call_id=f"{self._name}-{number}@ours", route="trunk-7")
        await asyncio.sleep(INVITE_S)
        call_id = f"{self._name}-{number}@theirs"
        answer, took_ms = await theirs.ask("verdict", **call, call_id=call_id)
        verdict = answer.get("verdict", "")
        if verdict == "unknown" and (later := await theirs.ask_on(call | {"call_id": call_id}, answer)) in REFUSED:
            # Its phone rang, and the call was ended.
            verdict = later
        self.seen.verdict_ms.append(took_ms)
        self.seen.verdicts[verdict] = self.seen.verdicts.get(verdict, 0) + 1
        if verdict == "announced":
            self.seen.known_ms.append(1000 * (time.perf_counter() - began))
        if not told.get("id"):
            return
        if not answer.get("id"):
            await ours.ask(f"{told['id']}/ended", sip_code="408")
            return
        is_answered = number % 2 == 0
        for proxy in (theirs, ours):
            if is_answered:
                await proxy.ask(f"{told['id']}/answered")
        if is_answered and number % 8 == 0:
            # Somebody on the way calls again with the same numbers.
            await self._judge_forged(theirs, call, f"{self._name}-{number}@again")
        for proxy in (theirs, ours):
            await proxy.ask(f"{told['id']}/ended", sip_code="200" if is_answered else "486")

    async def _forged(self, number: int) -> None:
        """Call with a number of a member that does not know of it."""
        ours, theirs = self._random.sample(self._proxies, 2)
        call = {"caller": self._number_of(ours), "callee": self._number_of(theirs)}
        await self._judge_forged(theirs, call, f"{self._name}-{number}@forged")

    async def _judge_forged(self, proxy: Proxy, call: dict[str, str], call_id: str) -> None:
        """Ask for as long as the phone rings, when the node says: the call may still be refused."""
        answer, _ = await proxy.ask("verdict", RINGING_S, **call, call_id=call_id)
        verdict = await proxy.ask_on(call | {"call_id": call_id}, answer)
        self.seen.forged[verdict] = self.seen.forged.get(verdict, 0) + 1
