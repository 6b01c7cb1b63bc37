"""CGRateS: takes CDRs, as a charging system does, and keeps them in memory or in PostgreSQL."""

import asyncio
import contextlib
import json
import statistics
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Final

import msgspec

from benchmarks.comparisons.peer_programs import START_S, built, running, source_of, until_listening
from benchmarks.comparisons.postgresql import DATABASE, USER, Database, running_database
from benchmarks.comparisons.side_by_side import Measured
from benchmarks.rigs.processes import cpu_s
from benchmarks.scale import sized_s
from ledgerd.setup.free_ports import HOST, free_ports

MODULE: Final = "github.com/cgrates/cgrates"
VERSION: Final = "v0.10.0"
"""The newest that there is as a Go module."""
PACKAGED_DATA: Final = Path("/usr/share/cgrates")
SET_VERSIONS: Final = "INSERT INTO versions (item, version) VALUES ('CostDetails', 2), ('SessionSCosts', 3)"
"""The rows that the engine checks when it starts. ``cgr-migrator`` would write them, but would have to be built too."""
DATABASE_CONNECTIONS: Final = 64
"""All stay open. By default, it opens up to 100 and keeps 10, so PostgreSQL would keep starting processes."""
LOAD_S: Final = sized_s(10.0, 0.3)
CONNECTIONS: Final = 16
"""Times the load's width. With PostgreSQL, it gets one for each to the database, which share the syncs to disk."""
UNDER_WAY: Final = 8_000
"""CDRs sent over all connections before their answers are read: it takes no lists, but answers as it gets done."""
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
    return built(MODULE, "cmd/cgr-engine", VERSION)


def measure_in_memory(width: int) -> Measured:
    """Send CDRs over its JSON-RPC, first many at a time and then each on its own."""
    with _running_engine({}) as (port, pid):
        measured, _ = asyncio.run(_play(port, width * CONNECTIONS, lambda: cpu_s(pid)))
    return measured


def measure_with_postgresql(width: int) -> Measured:
    """Do the same with PostgreSQL, whose CPU time counts too. Raises RuntimeError unless it has every CDR."""
    with cdr_database() as database, _running_engine({"stor_db": stor_db_of(database)}) as (port, pid):
        measured, accepted = asyncio.run(
            _play(port, width * DATABASE_CONNECTIONS, lambda: cpu_s(pid) + database.cpu_s())
        )
        ((stored,),) = database.execute("SELECT count(DISTINCT origin_id) FROM cdrs")
    if stored != accepted:
        raise RuntimeError(f"PostgreSQL has {stored:,} of the {accepted:,} CDRs that CGRateS accepted")
    return msgspec.structs.replace(
        measured, key="cgrates_postgresql", system=f"{measured.system} with PostgreSQL", promise="on disk, in a table"
    )


@contextmanager
def cdr_database() -> Iterator[Database]:
    """Run PostgreSQL with the tables that CGRateS ships. Raises MissingPeerError."""
    data = PACKAGED_DATA if PACKAGED_DATA.is_dir() else source_of(MODULE, VERSION) / "data"
    with running_database() as database:
        for name in ("create_cdrs_tables.sql", "create_tariffplan_tables.sql"):
            database.execute((data / "storage" / "postgres" / name).read_text())
        database.execute(SET_VERSIONS)
        yield database


def stor_db_of(database: Database) -> dict[str, object]:
    """Return the section of its configuration that makes a database its StorDB."""
    return {
        "db_type": "*postgres",
        "db_host": HOST,
        "db_port": database.port,
        "db_name": DATABASE,
        "db_user": USER,
        # The server asks for none, but an empty one would swallow the next word of the connection string.
        "db_password": "unused",
        "max_open_conns": DATABASE_CONNECTIONS,
        "max_idle_conns": DATABASE_CONNECTIONS,
    }


@contextmanager
def _running_engine(sections: Mapping[str, object]) -> Iterator[tuple[int, int]]:
    """Run ``cgr-engine``; yield its port and its process ID."""
    program = built_engine()
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        home = Path(directory)
        port = write_configuration(home, sections)
        with running([program, "-config_path", home, "-logger", "*stdout"], home / "log") as process:
            until_listening(port)
            yield port, process.pid


def write_configuration(home: Path, sections: Mapping[str, object]) -> int:
    """Write its configuration, with some sections added or replaced; return the port that takes JSON over TCP."""
    names = ("http", "rpc_json", "rpc_gob", "rpc_json_tls", "rpc_gob_tls", "http_tls")
    ports = free_ports(len(names))
    json_port = ports[names.index("rpc_json")]
    internal = {"db_type": "*internal"}
    configuration = {
        "general": {"node_id": "bench", "log_level": 3},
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


async def _play(port: int, connection_count: int, read_cpu_s: Callable[[], float]) -> tuple[Measured, int]:
    """Return the figures, and how many CDRs were accepted."""
    async with _connected(port, connection_count) as connections:
        first, *_ = connections
        await _until_serving(first)
        alone_ms = [1000 * await first.send([f"alone-{number}"]) for number in range(ALONE)]
        records_per_s, cpu_us = await _load(connections, read_cpu_s, UNDER_WAY // connection_count)
        single_records_per_s, _ = await _load(connections, read_cpu_s, 1)
    measured = Measured(
        key="cgrates",
        system=f"CGRateS {VERSION[1:]}",
        promise="in memory, lost when it stops",
        setting=f"nothing rated; {connection_count} TCP connections, {UNDER_WAY:,} CDRs under way",
        records_per_s=records_per_s,
        cpu_us=cpu_us,
        single_records_per_s=single_records_per_s,
        latency_ms=statistics.median(alone_ms),
    )
    return measured, sum(connection.accepted for connection in connections)


class _Connection:
    """One connection, as a proxy keeps it open."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self.writer = writer
        self.accepted = 0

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
        self.accepted += len(call_ids)
        return time.monotonic() - began_s


@asynccontextmanager
async def _connected(port: int, count: int) -> AsyncIterator[list[_Connection]]:
    connections = [_Connection(*await asyncio.open_connection("127.0.0.1", port)) for _ in range(count)]
    try:
        yield connections
    finally:
        for connection in connections:
            connection.writer.close()


async def _load(connections: list[_Connection], read_cpu_s: Callable[[], float], under_way: int) -> tuple[float, float]:
    """Send for ``LOAD_S`` over all connections; return the CDRs in a second, and the CPU time for each."""
    began_s = time.monotonic()
    used_s = read_cpu_s()
    taken = 0

    async def send(number: int, connection: _Connection) -> None:
        nonlocal taken
        turn = 0
        while time.monotonic() < began_s + LOAD_S:
            await connection.send([f"call-{under_way}-{number}-{turn}-{place}" for place in range(under_way)])
            turn += 1
            taken += under_way

    await asyncio.gather(*(send(number, connection) for number, connection in enumerate(connections)))
    return taken / (time.monotonic() - began_s), (read_cpu_s() - used_s) / taken * 1e6


async def _until_serving(connection: _Connection) -> None:
    """Wait for the service behind the port, which begins later. Raises RuntimeError where it does not."""
    give_up = time.monotonic() + START_S
    while time.monotonic() < give_up:
        with contextlib.suppress(RuntimeError):
            await connection.send(["first"])
            return
        await asyncio.sleep(0.2)
    raise RuntimeError("CGRateS takes no CDRs")
