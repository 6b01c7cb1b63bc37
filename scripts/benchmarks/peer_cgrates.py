"""CGRateS: takes CDRs, as a charging system does, and keeps them in memory."""

from __future__ import annotations

import asyncio
import contextlib
import json
import statistics
import tempfile
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

from benchmarks.peer_programs import START_S, built, running, until_listening
from benchmarks.processes import cpu_s
from benchmarks.side_by_side import Measured
from ledgerd.setup.free_ports import free_ports

VERSION: Final = "v0.10.0"
"""The newest that there is as a Go module."""
LOAD_S: Final = 10.0
CONNECTIONS: Final = 16
UNDER_WAY: Final = 500
"""CDRs sent over a connection before their answers are read: it takes no lists, but answers as it gets done."""
ALONE: Final = 50
FLAGS: Final = [f"*{name}:false" for name in ("rals", "chargers", "attributes", "export", "stats", "thresholds")]
PLACE: Final = "CALL-ID"
"""Where a request has that of its call."""
EVENT: Final = {
    "OriginID": PLACE,
    "OriginHost": "192.0.2.10",
    "Source": "kamailio",
    "RequestType": "*none",
    "ToR": "*voice",
    "Account": "+442079460101",
    "Subject": "+442079460101",
    "Destination": "+12125550142",
    "SetupTime": "2026-12-20T10:00:00Z",
    "AnswerTime": "2026-12-20T10:00:05Z",
    "Usage": "60s",
    "mos": "4.2",
    "codec": "PCMA",
}
"""A CDR, by the names that it has for the fields of ours."""
REQUEST: Final = {
    "id": 1,
    "method": "CDRsV1.ProcessEvent",
    "params": [{"Tenant": "cgrates.org", "ID": PLACE, "Flags": ["*store:true", *FLAGS], "Event": EVENT}],
}
TEMPLATE: Final = json.dumps(REQUEST)
READ_BYTES: Final = 1 << 16


def built_engine() -> Path:
    """Return ``cgr-engine``, which is built on first use. Raises MissingPeerError."""
    return built("github.com/cgrates/cgrates", "cmd/cgr-engine", VERSION)


def measure() -> Measured:
    """Send CDRs over its JSON-RPC, first many at a time and then each on its own."""
    program = built_engine()
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        home = Path(directory)
        port = write_configuration(home, {})
        with running([program, "-config_path", home, "-logger", "*stdout"], home / "log") as process:
            until_listening(port)
            return asyncio.run(_play(port, process.pid))


def write_configuration(home: Path, sections: Mapping[str, object]) -> int:
    """Write its configuration, with some sections added or replaced; return the port that takes JSON over TCP."""
    names = ("http", "rpc_json", "rpc_gob", "rpc_json_tls", "rpc_gob_tls", "http_tls")
    ports = free_ports(len(names))
    json_port = ports[names.index("rpc_json")]
    internal = {"db_type": "*internal"}
    configuration = {
        "general": {"node_id": "bench"},
        "logger": {"level": 3},
        "listen": {name: f"127.0.0.1:{port}" for name, port in zip(names, ports, strict=True)},
        "data_db": internal,
        "stor_db": internal,
        "cdrs": {"enabled": True, "store_cdrs": True},
        # Without these two it never serves CDRs.
        "schedulers": {"enabled": True},
        "apiers": {"enabled": True},
        # By default, it would reach its own services at a fixed port.
        "rpc_conns": {"*localhost": {"conns": [{"address": f"127.0.0.1:{json_port}", "transport": "*json"}]}},
        **sections,
    }
    (home / "cgrates.json").write_text(json.dumps(configuration))
    return json_port


async def _play(port: int, pid: int) -> Measured:
    async with _connected(port) as connections:
        first, *_ = connections
        await _until_serving(first)
        alone_ms = [1000 * await first.send([f"alone-{number}"]) for number in range(ALONE)]
        records_per_s, cpu_us = await _load(connections, pid, UNDER_WAY)
        single_records_per_s, _ = await _load(connections, pid, 1)
    return Measured(
        key="cgrates",
        system=f"CGRateS {VERSION[1:]}",
        promise="in memory, lost when it stops",
        setting=f"nothing rated; {CONNECTIONS} TCP connections, {UNDER_WAY} CDRs under way on each",
        records_per_s=records_per_s,
        cpu_us=cpu_us,
        single_records_per_s=single_records_per_s,
        latency_ms=statistics.median(alone_ms),
    )


class _Connection:
    """One connection, as a proxy keeps it open."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self.writer = writer

    async def send(self, call_ids: list[str]) -> float:
        """Send a CDR of each call; return the seconds until all are answered. Raises RuntimeError where one fails."""
        began_s = time.monotonic()
        self.writer.write("".join(TEMPLATE.replace(PLACE, call_id) for call_id in call_ids).encode())
        said = b""
        while said.count(b"\n") < len(call_ids):
            said += (part := await self._reader.read(READ_BYTES))
            if not part:
                raise RuntimeError("CGRateS has hung up")
        if said.count(b'"error":null') < len(call_ids):
            raise RuntimeError(f"CGRateS: {said[:300].decode()}")
        return time.monotonic() - began_s


@asynccontextmanager
async def _connected(port: int) -> AsyncIterator[list[_Connection]]:
    connections = [_Connection(*await asyncio.open_connection("127.0.0.1", port)) for _ in range(CONNECTIONS)]
    try:
        yield connections
    finally:
        for connection in connections:
            connection.writer.close()


async def _load(connections: list[_Connection], pid: int, under_way: int) -> tuple[float, float]:
    """Send for ``LOAD_S`` over all connections; return the CDRs in a second, and the CPU time for each."""
    began_s, used_s, taken = time.monotonic(), cpu_s(pid), 0

    async def send(number: int, connection: _Connection) -> None:
        nonlocal taken
        turn = 0
        while time.monotonic() < began_s + LOAD_S:
            await connection.send([f"call-{under_way}-{number}-{turn}-{place}" for place in range(under_way)])
            turn += 1
            taken += under_way

    await asyncio.gather(*(send(number, connection) for number, connection in enumerate(connections)))
    return taken / (time.monotonic() - began_s), (cpu_s(pid) - used_s) / taken * 1e6


async def _until_serving(connection: _Connection) -> None:
    """Wait for the service behind the port, which begins later. Raises RuntimeError where it does not."""
    give_up = time.monotonic() + START_S
    while time.monotonic() < give_up:
        with contextlib.suppress(RuntimeError):
            await connection.send(["first"])
            return
        await asyncio.sleep(0.2)
    raise RuntimeError("CGRateS takes no CDRs")
