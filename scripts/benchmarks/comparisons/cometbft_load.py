"""The submitter for CometBFT. Like ``load``, it posts, and watches what is in a block on all validators."""

import asyncio
import base64
import contextlib
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, NamedTuple

import aiohttp
import msgspec

from benchmarks.rigs.load import FINISH_S, PAUSE_S, REQUESTS
from benchmarks.rigs.processes import cpu_s

POLL_S: Final = 0.05
"""How often the validators are asked for their height. Their event stream would send all records back."""
LONE_POLL_S: Final = 0.002
"""The same while a single transaction is pending, whose latency is measured."""
_CALL: Final = b'{"jsonrpc":"2.0","id":1,"method":"broadcast_tx_sync","params":{"tx":"%b"}}'


class Transaction(NamedTuple):
    """A transaction, ready to be posted."""

    text: bytes
    records: int

    @classmethod
    def encode(cls, data: bytes, records: int) -> Transaction:
        """Return the transaction with these bytes."""
        return cls(base64.b64encode(data), records)

    def forged(self) -> Transaction:
        """Return a copy with other records under the same signature."""
        return self.encode(base64.b64decode(self.text) + b"forged", self.records)


class Played(NamedTuple):
    """What a load took until it was in blocks on all validators."""

    records: int
    took_s: float
    cpu_s: float

    @property
    def records_per_s(self) -> float:
        """The throughput."""
        return self.records / self.took_s

    @property
    def cpu_us(self) -> float:
        """The CPU time of all validators for a record."""
        return 1e6 * self.cpu_s / self.records


class _Result(msgspec.Struct):
    code: int


class _Answer(msgspec.Struct):
    result: _Result | None = None
    error: Any = None


class Validators:
    """A running network."""

    def __init__(self, session: aiohttp.ClientSession, urls: Sequence[str], pids: Sequence[int]) -> None:
        self._session = session
        self._urls = urls
        self._pids = pids
        self._height = 0
        self._pending = 0
        """Transactions that were posted, and are not yet in a block on all validators."""

    async def wait_until_running(self) -> None:
        """Wait for the first block. Raises RuntimeError."""
        give_up_s = time.monotonic() + FINISH_S
        while self._height < 1:
            if time.monotonic() > give_up_s:
                raise RuntimeError("CometBFT makes no blocks")
            await asyncio.sleep(0.2)
            with contextlib.suppress(aiohttp.ClientError):
                self._height = await self._read_lowest_height()

    async def accepts(self, transaction: Transaction) -> bool:
        """Return whether the application accepts a transaction; if so, once it is in a block."""
        is_accepted = await self._post(self._urls[0], [transaction])
        self._pending += is_accepted
        await self._follow_blocks(lambda: False)
        return is_accepted

    async def play(self, transactions: Sequence[Transaction], group: int, window: int, seconds: float) -> Played:
        """Post groups of transactions to all validators for some time. Raises RuntimeError if one is refused or lost.

        window: the posting pauses while more records than this are pending.
        """
        left, pending_max = deque(transactions), window // transactions[0].records
        began_s, used_s, records = time.monotonic(), self._cpu_s(), 0

        async def keep_posting(url: str) -> None:
            nonlocal records
            while left and time.monotonic() < began_s + seconds:
                if self._pending > pending_max:
                    await asyncio.sleep(PAUSE_S)
                    continue
                some = [left.popleft() for _ in range(min(group, len(left)))]
                self._pending += len(some)
                records += sum(transaction.records for transaction in some)
                if not await self._post(url, some):
                    raise RuntimeError("CometBFT refused a signed transaction")

        async with asyncio.TaskGroup() as tasks:
            posting = [tasks.create_task(keep_posting(url)) for url in self._urls for _ in range(REQUESTS)]
            await self._follow_blocks(lambda: not all(task.done() for task in posting))
        return Played(records, time.monotonic() - began_s, self._cpu_s() - used_s)

    async def _post(self, url: str, transactions: Sequence[Transaction]) -> bool:
        """Return whether the application accepted all. Raises RuntimeError if a validator did not ask it."""
        body = b"[%b]" % b",".join(_CALL % transaction.text for transaction in transactions)
        async with self._session.post(url, data=body) as response:
            decoded = msgspec.json.decode(await response.read(), type=list[_Answer] | _Answer)
        answers = decoded if isinstance(decoded, list) else [decoded]
        if errors := [answer.error for answer in answers if answer.error]:
            raise RuntimeError(f"CometBFT: {errors[0]}")
        return all(answer.result and not answer.result.code for answer in answers)

    async def _follow_blocks(self, is_posting: Callable[[], bool]) -> None:
        """Count the transactions of each block that all validators have, until none is pending."""
        progress_s = time.monotonic()
        while is_posting() or self._pending > 0:
            if await self._read_lowest_height() <= self._height:
                await asyncio.sleep(LONE_POLL_S if self._pending <= 1 else POLL_S)
            else:
                self._height += 1
                found = await self._get(f"{self._urls[0]}/blockchain?minHeight={self._height}&maxHeight={self._height}")
                if count := int(found["block_metas"][0]["num_txs"]):
                    self._pending -= count
                    progress_s = time.monotonic()
            if time.monotonic() > progress_s + FINISH_S:
                raise RuntimeError(f"CometBFT has accepted {self._pending} transactions that are in no block")

    async def _read_lowest_height(self) -> int:
        heights = []
        for url in self._urls:
            heights.append(int((await self._get(f"{url}/status"))["sync_info"]["latest_block_height"]))
            # The others need not spend time on an answer.
            if heights[-1] <= self._height:
                break
        return min(heights)

    async def _get(self, url: str) -> Any:
        async with self._session.get(url) as response:
            return msgspec.json.decode(await response.read())["result"]

    def _cpu_s(self) -> float:
        return sum(map(cpu_s, self._pids))


async def connected[T](urls: Sequence[str], pids: Sequence[int], use: Callable[[Validators], Awaitable[T]]) -> T:
    """Wait until a network makes blocks, and use it."""
    async with aiohttp.ClientSession() as session:
        validators = Validators(session, urls, pids)
        await validators.wait_until_running()
        return await use(validators)
