"""CometBFT: four validators that agree on blocks of transactions, with its own key-value application behind them."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import json
import re
import statistics
import subprocess
import tempfile
import time
from collections import deque
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import aiohttp
import msgspec

from benchmarks.peer_programs import built, running
from benchmarks.processes import cpu_s
from benchmarks.scale import scaled, sized_s
from benchmarks.side_by_side import Measured, rest_s
from ledgerd.setup.free_ports import free_ports

VERSION: Final = "v0.38.17"
NODES: Final = 4
LOAD_S: Final = sized_s(20.0, 2.0)
BATCH_RECORDS: Final = 1_000
REQUESTS: Final = 8
"""Under way at a time."""
CALLS_MAX: Final = 10
"""JSON-RPC calls of one request, at most by its default."""
BLOCK_BYTES: Final = 21 * 2**20
"""Its default is 4 MiB, which a second's records would fill."""
ALONE: Final = scaled(10, 1)
FINISH_S: Final = 60.0
SEPARATORS: Final = bytes(range(256)).translate(bytes.maketrans(b"=:", b"<;"))
"""Its application takes one ``=`` in a transaction, between key and value: in records another byte stands for it."""


def measure(batches: list[list[bytes]]) -> Measured:
    """Hand over the records, first by the thousand and then each on its own."""
    program = built("github.com/cometbft/cometbft", "cmd/cometbft", VERSION)
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        home = Path(directory)
        urls, processes = [], []
        with contextlib.ExitStack() as stack:
            for command, url, log in _network(program, home):
                processes.append(stack.enter_context(running(command, log)))
                urls.append(url)
            load = _Load(urls, processes)
            return asyncio.run(load.measure(batches))


def _network(program: Path, home: Path) -> Iterator[tuple[list[str | Path], str, Path]]:
    """Set up the validators; yield for each how it is started, where it answers, and where its log goes."""
    command = [program, "testnet", "--v", str(NODES), "--o", home]
    subprocess.run(command, check=True, capture_output=True, cwd=home)
    genesis = json.loads((home / "node0/config/genesis.json").read_text())
    genesis["consensus_params"]["block"]["max_bytes"] = str(BLOCK_BYTES)
    ports = free_ports(2 * NODES)
    peers = []
    for node, port in enumerate(ports[:NODES]):
        shown = subprocess.run(
            [program, "show-node-id", "--home", home / f"node{node}"], check=True, capture_output=True, text=True
        )
        peers.append(f"{shown.stdout.strip()}@127.0.0.1:{port}")
    for node in range(NODES):
        place = home / f"node{node}"
        (place / "config/genesis.json").write_text(json.dumps(genesis))
        others = ",".join(peer for number, peer in enumerate(peers) if number != node)
        _configure(
            place / "config/config.toml",
            {
                ("", "proxy_app"): '"kvstore"',
                ("", "log_level"): '"error"',
                ("rpc", "laddr"): f'"tcp://127.0.0.1:{ports[NODES + node]}"',
                ("rpc", "pprof_laddr"): '""',
                ("p2p", "laddr"): f'"tcp://127.0.0.1:{ports[node]}"',
                ("p2p", "persistent_peers"): f'"{others}"',
                ("p2p", "pex"): "false",
                ("p2p", "addr_book_strict"): "false",
                ("p2p", "allow_duplicate_ip"): "true",
                ("p2p", "send_rate"): "512000000",
                ("p2p", "recv_rate"): "512000000",
                ("mempool", "size"): "200000",
                ("mempool", "cache_size"): "400000",
                ("tx_index", "indexer"): '"null"',
            },
        )
        url = f"http://127.0.0.1:{ports[NODES + node]}"
        yield [program, "node", "--home", place], url, home / f"node{node}.log"


def _configure(path: Path, values: dict[tuple[str, str], str]) -> None:
    """Set values of a TOML file by table and key. Raises RuntimeError where it has no such key."""
    table, lines, left = "", [], dict(values)
    for line in path.read_text().splitlines():
        if found := re.fullmatch(r"\[(\w+)\]", line):
            table = found[1]
        key = line.partition("=")[0].strip()
        value = left.pop((table, key), None)
        lines.append(line if value is None else f"{key} = {value}")
    if left:
        raise RuntimeError(f"CometBFT's configuration has no {left}")
    path.write_text("\n".join(lines))


class _Load:
    """One client of the first validator, who reads the blocks of the last."""

    def __init__(self, urls: list[str], processes: list[subprocess.Popen[bytes]]) -> None:
        self.urls = urls
        self.pids = [process.pid for process in processes]
        self._number = 0

    async def measure(self, batches: list[list[bytes]]) -> Measured:
        """Play all loads, one after the other."""
        connector = aiohttp.TCPConnector(limit=REQUESTS)
        async with aiohttp.ClientSession(connector=connector, json_serialize=_encode) as session:
            await self._until_running(session)
            alone_ms = []
            for number in range(ALONE):
                await asyncio.sleep(rest_s(number, ALONE))
                alone_ms.append(await self._one_alone(session, batches[0][number]))
            many = deque(b"".join(batch) for batch in batches)
            records_per_s, cpu_us = await self._play(session, many, BATCH_RECORDS, calls=1)
            singles = deque(record for batch in batches for record in batch)
            single_records_per_s, _ = await self._play(session, singles, 1, calls=CALLS_MAX)
        return Measured(
            key="cometbft",
            system=f"CometBFT {VERSION[1:]}, four validators",
            promise="in a block on all four; nothing checked",
            setting=f"key-value application, no index, {BLOCK_BYTES >> 20} MiB a block",
            records_per_s=records_per_s,
            cpu_us=cpu_us,
            single_records_per_s=single_records_per_s,
            latency_ms=statistics.median(alone_ms),
        )

    async def _play(
        self, session: aiohttp.ClientSession, values: deque[bytes], records: int, *, calls: int
    ) -> tuple[float, float]:
        """Hand over ``values``, of so many records each; return the rate until all are in blocks, and the CPU time."""
        height = await self._height(session, self.urls[0])
        began_s, used_s, taken = time.monotonic(), self._cpu_s(), 0

        async def post() -> None:
            nonlocal taken
            while values and time.monotonic() < began_s + LOAD_S:
                some = [values.popleft() for _ in range(min(calls, len(values)))]
                answers = await self._call(session, [("broadcast_tx_sync", {"tx": self._transaction(v)}) for v in some])
                refused = [v for v, answer in zip(some, answers, strict=True) if answer.get("result", {}).get("code")]
                full = [v for v, answer in zip(some, answers, strict=True) if "error" in answer]
                if refused:
                    raise RuntimeError(f"CometBFT refuses a transaction: {answers[0]}")
                taken += len(some) - len(full)
                if full:
                    # Its pool is: the same again later.
                    values.extend(full)
                    await asyncio.sleep(0.1)

        await asyncio.gather(*(post() for _ in range(REQUESTS)))
        last_s = await self._until_in_blocks(session, height, taken)
        return taken * records / (last_s - began_s), (self._cpu_s() - used_s) / (taken * records) * 1e6

    async def _until_in_blocks(self, session: aiohttp.ClientSession, height: int, count: int) -> float:
        """Wait until the blocks after ``height`` hold ``count`` transactions on all validators; return when."""
        give_up = time.monotonic() + FINISH_S
        while count > 0:
            if time.monotonic() > give_up:
                raise RuntimeError(f"CometBFT has taken {count} transactions that are in no block")
            if min([await self._height(session, url) for url in self.urls]) <= height:
                await asyncio.sleep(0.02)
                continue
            height += 1
            answer = await self._call(session, [("blockchain", {"minHeight": str(height), "maxHeight": str(height)})])
            count -= int(answer[0]["result"]["block_metas"][0]["num_txs"])
        return time.monotonic()

    async def _one_alone(self, session: aiohttp.ClientSession, record: bytes) -> float:
        """Return the milliseconds until a record that comes alone is in a block."""
        began_s = time.monotonic()
        answers = await self._call(session, [("broadcast_tx_commit", {"tx": self._transaction(record)})])
        if "error" in answers[0]:
            raise RuntimeError(f"CometBFT: {answers[0]}")
        return (time.monotonic() - began_s) * 1000

    def _transaction(self, value: bytes) -> str:
        self._number += 1
        return base64.b64encode(b"%012d=%s" % (self._number, value.translate(SEPARATORS))).decode()

    async def _call(self, session: aiohttp.ClientSession, calls: list[tuple[str, dict[str, Any]]]) -> list[Any]:
        body = [{"jsonrpc": "2.0", "id": i, "method": name, "params": values} for i, (name, values) in enumerate(calls)]
        async with session.post(self.urls[0], json=body if len(body) > 1 else body[0]) as response:
            answer = msgspec.json.decode(await response.read())
        return answer if isinstance(answer, list) else [answer]

    async def _height(self, session: aiohttp.ClientSession, url: str) -> int:
        async with session.get(f"{url}/status") as response:
            answer = await response.json()
        return int(answer["result"]["sync_info"]["latest_block_height"])

    async def _until_running(self, session: aiohttp.ClientSession) -> None:
        give_up = time.monotonic() + FINISH_S
        while time.monotonic() < give_up:
            with contextlib.suppress(aiohttp.ClientError):
                if min([await self._height(session, url) for url in self.urls]) > 1:
                    return
            await asyncio.sleep(0.2)
        raise RuntimeError("CometBFT makes no blocks")

    def _cpu_s(self) -> float:
        return sum(cpu_s(pid) for pid in self.pids)


def _encode(value: object) -> str:
    return msgspec.json.encode(value).decode()
