"""The table of records: what it sustains at the density of a billion calls a day, and the figures of a month.

Run it alone with ``PYTHONPATH=scripts python -m benchmarks --child table``.
"""

import asyncio
import random
import resource
import statistics
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import closing
from multiprocessing import get_context
from pathlib import Path
from typing import Any, Final

import msgspec

from benchmarks.node.dense import DUPLICATE_SHARE, LATE_MS_MAX, LATE_SHARE, MEMBERS, RECORDS_PER_MEMBER_S, Chain
from benchmarks.report import Figure
from benchmarks.rigs.traffic import prepare_records, read_batches
from benchmarks.scale import scaled
from ledger.genesis import Genesis
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import MemoryStore
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.node.api.records.columns import BLOCK_BITS, COLUMNS
from ledgerd.node.api.records.figures import compute_figures
from ledgerd.node.api.records.filters import read_filters
from ledgerd.node.api.records.table.partitions import ROW_GROUP_ROWS, partition_name
from ledgerd.node.api.records.table.record_table import RecordTable
from ledgerd.node.api.records.table.snapshot import RecordFile
from ledgerd.node.api.records.table.sums import UNSUMMED_RECORDS_MAX
from ledgerd.node.api.records.table.updates import keep_table_updated
from ledgerd.node.api.records.table.upkeep import Upkeep

SAMPLE_RECORDS: Final = scaled(50_000, 1_000)
"""Calls with quality and energy, which are repeated at other times. No row group has one of them twice."""
DENSE_SECONDS: Final = scaled(350, 4)
"""Four million records: two whole partitions."""
DAYS: Final = scaled(30, 2)
DAY_RECORDS: Final = scaled(1_333_334, 2_000)
OPEN_RECORDS: Final = scaled(UNSUMMED_RECORDS_MAX - 1, 100)
"""The most records that can be newer than the sums."""
MONTH_START_MS: Final = 20_000 * DAY_MS
ROUNDS: Final = scaled(5, 1)
_IDENTITY, _SETUP, _ANSWER, _END = 4, 5, 6, 7
"""Positions of these fields in an encoded record."""


def run() -> list[Figure]:
    """Build the table of a dense chain, and then a month of history from its records."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as name:
        directory = Path(name)
        genesis = _make_chain(directory / "chain")
        # In a new process, whose peak memory is that of the table.
        with ProcessPoolExecutor(1, mp_context=get_context("spawn")) as pool:
            figures = pool.submit(_measure_table, directory, genesis).result()
        sample = min((directory / "records").glob("*/*_*.parquet"))
        with closing(RecordTable(MemoryStore(), genesis, directory / "month")) as table:
            _make_month(table, sample)
            return [*figures, *_measure_figures(table)]


def _make_chain(directory: Path) -> Genesis:
    """Seal DENSE_SECONDS of traffic, with late records and duplicates."""
    batches = read_batches(prepare_records(SAMPLE_RECORDS), SAMPLE_RECORDS)
    calls = [msgspec.msgpack.decode(record) for batch in batches for record in batch]
    draw, chain, count = random.Random(1), Chain(directory), 0  # noqa: S311 - the same traffic each time
    with closing(chain.store):
        for _ in range(DENSE_SECONDS):
            by_member = [list[bytes]() for _ in range(MEMBERS)]
            for records in by_member * RECORDS_PER_MEMBER_S:
                kind, count = draw.random(), count + 1
                if kind < DUPLICATE_SHARE and records:
                    records.append(records[0])
                    continue
                age_ms = int(draw.random() * (LATE_MS_MAX if kind > 1 - LATE_SHARE else 1_000))
                records.append(_moved(calls[count % len(calls)], chain.time_ms - age_ms, draw.randbytes(16)))
            chain.pass_slot(by_member)
        chain.finish()
    return chain.genesis


def _moved(call: list[Any], end_ms: int, identity: bytes) -> bytes:
    """Return a call as another one that ended at ``end_ms``."""
    shift_ms = end_ms - call[_END]
    call[_IDENTITY], call[_END] = identity, end_ms
    call[_SETUP] += shift_ms
    call[_ANSWER] += shift_ms if call[_ANSWER] else 0
    return msgspec.msgpack.encode(call)


def _measure_table(directory: Path, genesis: Genesis) -> list[Figure]:
    """Run the node's background task, with its pauses, until the table has every record, closed and summed."""
    with (
        closing(LevelStore(directory / "chain")) as store,
        closing(RecordTable(store, genesis, directory / "records")) as table,
    ):
        before_mb, began_s, began_cpu_s = _rss_mb(), time.monotonic(), time.process_time()
        asyncio.run(_until_complete(table))
        took_s, cpu_s = time.monotonic() - began_s, time.process_time() - began_cpu_s
        snapshot = table.catalogue().snapshot
    records = sum(file.rows for file in snapshot.records)
    if records != DENSE_SECONDS * MEMBERS * RECORDS_PER_MEMBER_S:
        raise RuntimeError(f"the table has {records:,} records")
    size = sum((directory / "records" / file.name).stat().st_size for file in snapshot.files)
    note = f"{records:,} records; {_peak_mb() - before_mb:.0f} MB of memory at the peak"
    return [
        Figure("table_records_per_s", "table of records, dense traffic", records / took_s, "/s", 25_000, note=note),
        Figure("table_us_per_record", "its CPU time", cpu_s / records * 1e6, "us"),
        Figure("table_bytes_per_record", "its size, with sums", size / records, "bytes"),
    ]


def _rss_mb() -> float:
    return int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize() / 2**20


def _peak_mb() -> float:
    # Unlike ru_maxrss, this is not inherited from the parent process.
    return int(Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0]) / 1024


async def _until_complete(table: RecordTable) -> None:
    task = asyncio.create_task(keep_table_updated(table, Upkeep(table)))
    while not task.done():
        await asyncio.sleep(0.1)
        snapshot = table.catalogue().snapshot
        is_closed = all(file.partition_height == snapshot.progress.open_height for file in snapshot.segments())
        unsummed = sum(file.rows for file in snapshot.above(snapshot.progress.summed_height))
        if not table.has_new_blocks() and is_closed and unsummed < UNSUMMED_RECORDS_MAX:
            task.cancel()
            return
    task.result()


def _make_month(table: RecordTable, sample: Path) -> None:
    """Write a partition for each day in SQL, and let the table sum them as it would."""
    catalogue, upkeep = table.catalogue(), Upkeep(table)
    with ThreadPoolExecutor(1) as writer:
        for day, file in enumerate(writer.map(lambda day: _write_day(table, sample, day), range(DAYS + 1))):
            catalogue.commit(add=[file], height=file.last_height, open_height=file.first_height)
            while day < DAYS and upkeep.step():
                pass


def _write_day(table: RecordTable, sample: Path, day: int) -> RecordFile:
    """Write one day of the sample's calls, spread over all members. The day after the last has only OPEN_RECORDS."""
    day_ms, first_height, is_closed = MONTH_START_MS + day * DAY_MS, 1 + day * 86_400, day < DAYS
    rows = DAY_RECORDS if is_closed else OPEN_RECORDS
    time_ms, draw = f"n * {DAY_MS} // {DAY_RECORDS}", f"hash(n + {day * DAY_RECORDS})"
    late_ms = f"CASE WHEN n >= {rows * (1 - LATE_SHARE)} THEN ({draw} % {LATE_MS_MAX})::BIGINT ELSE 0 END"
    start_ms = f"{day_ms} + {time_ms} - {late_ms}"
    changed = {
        "position": f"(({first_height} + {time_ms} // 1000) << {BLOCK_BITS}) + n % 1000",
        "counts": f"{draw} % {round(1 / DUPLICATE_SHARE)} > 0",
        "member_id": f"'m' || {draw} // 1000 % {MEMBERS}",
    }
    for column in (f"{event}_ms" for event in ("setup", "answer", "end")):
        changed[column] = f"CASE WHEN {column} > 0 THEN {start_ms} + ({column} - setup_ms)::BIGINT ELSE 0 END"
    columns = ", ".join(f'({changed.get(name, f"s.{name}")})::{kind} AS "{name}"' for name, kind in COLUMNS.items())
    name = partition_name(day_ms, first_height, b"") if is_closed else "open/today.parquet"
    with table.session() as session:
        session.rows(f"""CREATE TEMP TABLE IF NOT EXISTS sample AS SELECT (row_number() OVER () - 1) AS k, *
            FROM (SELECT {", ".join(f'"{name}"::{kind} AS "{name}"' for name, kind in COLUMNS.items())}
                FROM '{sample}' LIMIT {SAMPLE_RECORDS})""")  # noqa: S608 - no input
        select = f"""SELECT {columns} FROM range({rows}) AS _(n)
            LEFT JOIN sample AS s ON k = n % (SELECT count(*) FROM sample)"""  # noqa: S608
        draft = session.copy(
            select, f"FORMAT parquet, COMPRESSION zstd, COMPRESSION_LEVEL 1, ROW_GROUP_SIZE {ROW_GROUP_ROWS}"
        )
        ((first_ms, last_ms),) = session.rows(f"SELECT min(setup_ms), max(setup_ms) FROM read_parquet('{draft}')")  # noqa: S608
        identity = session.place(draft, name)
    return RecordFile(
        name, identity, rows, first_ms, last_ms, first_height, first_height + 86_399, day_ms, first_height
    )


def _measure_figures(table: RecordTable) -> list[Figure]:
    """Time the request of the Calls page, for a period that begins within an hour; and the slowest grouping.

    A query has one thread and its files are cached, so its CPU time is its duration on an idle machine.
    """
    from_ms = MONTH_START_MS + HOUR_MS // 2
    filters, times = read_filters({"from": str(from_ms)}, ()), {"": list[float](), "hour": list[float]()}
    ((records,),) = table.read("SELECT count(*) FROM record WHERE counts AND setup_ms >= ?", [from_ms])
    for by in [*times] * ROUNDS:
        began_s = time.process_time()
        with table.query() as session:
            total = compute_figures(session, filters, by.split()).total
        times[by].append((time.process_time() - began_s) * 1e3)
        if total.records != records:
            raise RuntimeError(f"the figures have {total.records:,} of {records:,} records")
    note = f"{records:,} records; by hour {statistics.median(times['hour']):.0f} ms"
    return [Figure("month_figures_ms", "figures of a month", statistics.median(times[""]), "ms", 1_000, True, note)]
