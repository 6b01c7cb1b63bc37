"""Logs on one machine that prove what they hold: Tessera, a Merkle log, and immudb, a key-value store on one."""

import statistics
import subprocess
import tempfile
from pathlib import Path
from typing import Final

import msgspec

from benchmarks.comparisons.peer_programs import built, built_feeder, running, until_listening
from benchmarks.comparisons.side_by_side import Measured
from benchmarks.rigs.processes import cpu_s
from benchmarks.scale import sized
from ledgerd.setup.free_ports import free_ports

TESSERA: Final = "v1.0.4"
IMMUDB: Final = "v1.10.0"
LOAD_S: Final = sized(15, 1)
TESSERA_BATCH: Final = 2_048
IMMUDB_BATCH: Final = 1_000
WRITERS: Final = 16
SINGLE_WRITERS: Final = 512
IMMUDB_WRITERS_MAX: Final = 1_000
"""immudb refuses a write while so many transactions are active."""
"""As many records as our node has under way. They share the syncs to disk."""


class _Fed(msgspec.Struct, frozen=True):
    """What a feeder says."""

    records: int
    seconds: float
    alone_ms: list[float]
    cpu_s: float = 0.0

    @property
    def records_per_s(self) -> float:
        return self.records / self.seconds


def write_records(batches: list[list[bytes]], path: Path) -> Path:
    """Write records as feeders read them: before each, its length in four bytes."""
    with path.open("wb") as file:
        for batch in batches:
            file.write(b"".join(len(record).to_bytes(4) + record for record in batch))
    return path


def measure_tessera(batches: list[list[bytes]], width: int) -> Measured:
    """Add the records to a log on disk, in the feeder's own process."""
    program = built_feeder("tessera")
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        records = write_records(batches, Path(directory) / "records")
        fed = _feed(program, records, LOAD_S, width * TESSERA_BATCH)
    return Measured(
        key="tessera",
        system=f"Tessera {TESSERA[1:]}",
        promise="on disk, in a signed Merkle tree; nothing checked",
        setting=f"POSIX files, batches of {width * TESSERA_BATCH:,}, a signed tree every 100 ms",
        records_per_s=fed.records_per_s,
        cpu_us=fed.cpu_s / fed.records * 1e6,
        latency_ms=statistics.median(fed.alone_ms),
    )


def measure_immudb(batches: list[list[bytes]], width: int) -> Measured:
    """Hand the records to a server over its own protocol."""
    server, feeder = built("github.com/codenotary/immudb", "cmd/immudb", IMMUDB), built_feeder("immudb")
    port = free_ports(1)[0]
    single_writers = min(width * SINGLE_WRITERS, IMMUDB_WRITERS_MAX)
    options = {
        "address": "127.0.0.1",
        "port": port,
        "dir": "data",
        "pgsql-server": "false",
        "metrics-server": "false",
        "web-server": "false",
    }
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        home = Path(directory)
        records = write_records(batches, home / "records")
        with running([server, *(f"--{name}={value}" for name, value in options.items())], home / "log") as process:
            until_listening(port)
            before_s = cpu_s(process.pid)
            many = _feed(feeder, records, LOAD_S, IMMUDB_BATCH, width * WRITERS, port)
            used_s = cpu_s(process.pid) - before_s
            single = _feed(feeder, records, LOAD_S, 1, single_writers, port)
    return Measured(
        key="immudb",
        system=f"immudb {IMMUDB[1:]}",
        promise="on disk, provable; nothing checked",
        setting=f"{IMMUDB_BATCH:,} in a transaction, {width * WRITERS} writers; singly, {single_writers}",
        records_per_s=many.records_per_s,
        cpu_us=used_s / many.records * 1e6,
        single_records_per_s=single.records_per_s,
        latency_ms=statistics.median(many.alone_ms),
    )


def _feed(program: Path, *arguments: object) -> _Fed:
    done = subprocess.run([program, *map(str, arguments)], capture_output=True, timeout=300, check=False)
    if done.returncode:
        raise RuntimeError(f"{program.name}: {done.stderr.decode(errors='replace')[-500:]}")
    return msgspec.json.decode(done.stdout, type=_Fed)
