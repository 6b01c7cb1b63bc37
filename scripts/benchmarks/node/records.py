"""Records found and taken out: a real ``ledgerd`` with a chain behind it, asked over HTTP, and ``ledgerctl export``."""

import statistics
import tempfile
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlencode

import msgspec
from harness.local_processes import LocalNode, stop_all

from benchmarks.report import Figure
from benchmarks.rigs.processes import cpu_s, pid_of, run_python
from benchmarks.rigs.solo import SoloChain, fill_chain
from benchmarks.rigs.traffic import prepare_records, yesterday_ms
from benchmarks.scale import scaled
from ledger.crypto import PrivateKey
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.setup.cluster import make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS

SIZES = scaled((100_000, 1_000_000), (500, 1_000))
KEYS = {
    SIZES[0]: (
        "first_page_ms_100000",
        "filtered_page_ms_100000",
        "export_parquet_records_per_s_100000",
        "export_rss_mb_100000",
    ),
    SIZES[1]: ("first_page_ms", "filtered_page_ms", "export_parquet_records_per_s", "export_rss_mb"),
}
FILL_S = 240.0
READ_S = 300.0
"""How long the node may take, after its start, to have its chain in the table."""
PAGES = scaled(40, 2)
MEMBER = "solo"


class Asked(NamedTuple):
    """What a page took: from the request to the whole answer in the median, and of the node's CPU in the mean."""

    took_ms: float
    cpu_ms: float


def run() -> list[Figure]:
    """Measure with a small chain and a large one."""
    return [figure for records in SIZES for figure in _measure(records)]


def _measure(records: int) -> list[Figure]:
    paths = prepare_records(records)
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        parameters = msgspec.structs.replace(DEFAULT_PARAMETERS, producer_count=1)
        cluster = make_cluster(Path(directory) / "net", [MEMBER], genesis_time_ms=now_ms(), parameters=parameters)
        node = LocalNode(cluster.nodes[0], ["--log-level", "warning"])
        keys = [
            PrivateKey.from_pem((node.place.home / name).read_bytes(), where=name)
            for name in ("node.pem", "submit.pem")
        ]
        chain = SoloChain(cluster.genesis, *keys)
        fill_chain(node.place.data, paths, records_max=records, seconds=FILL_S, chain=chain)
        try:
            node.start()
            node.wait_ready()
            read_s = _until_read(node)
            day = datetime.fromtimestamp(yesterday_ms() / 1000, UTC).date().isoformat()
            after = datetime.fromtimestamp((yesterday_ms() + DAY_MS) / 1000, UTC).date().isoformat()
            first = _ask(node, {})
            filtered = _ask(node, {"carrier": MEMBER, "from": day, "until": after})
            export_s, export_mb = _export(node, Path(directory) / "calls.parquet")
        finally:
            stop_all([node])
    size = f"{records:,} records"
    first_key, filtered_key, export_key, memory_key = KEYS[records]
    # Of a small export most is the start of the command.
    floor = 150_000 if records == max(SIZES) else None
    note = f"{first.cpu_ms:.0f} ms of CPU; the node read its chain in {read_s:.0f} s"
    return [
        Figure(first_key, f"first page, {size}", first.took_ms, "ms", 50, at_most=True, note=note),
        Figure(
            filtered_key,
            f"page of a carrier and day, {size}",
            filtered.took_ms,
            "ms",
            50,
            at_most=True,
            note=f"{filtered.cpu_ms:.0f} ms of CPU",
        ),
        Figure(
            export_key, f"export as Parquet, {size}", records / export_s, "/s", floor, note="of CPU time, both ends"
        ),
        Figure(memory_key, f"memory of an export, {size}", export_mb, "MB", 400, at_most=True),
    ]


def _until_read(node: LocalNode) -> float:
    """Return how long the node still takes to have its chain in the table. Raises RuntimeError."""
    started = time.monotonic()
    while time.monotonic() < started + READ_S:
        page = node.client.get("/v1/records?limit=1")
        if page["final_height"] == page["to_height"]:
            return time.monotonic() - started
        time.sleep(0.2)
    raise RuntimeError(f"the table of records is at block {page['to_height']:,} of {page['final_height']:,}")


def _ask(node: LocalNode, query: dict[str, str]) -> Asked:
    """Ask for a page again and again."""
    times, cpu_before_s = [], cpu_s(pid_of(node))
    for _ in range(PAGES):
        begun = time.perf_counter()
        page = node.client.get(f"/v1/records?{urlencode(query)}")
        times.append(time.perf_counter() - begun)
        if len(page["records"]) != 100:
            raise RuntimeError(f"{len(page['records'])} records on a page of 100")
    used_s = cpu_s(pid_of(node)) - cpu_before_s
    return Asked(statistics.median(times) * 1000, used_s * 1000 / PAGES)


def _export(node: LocalNode, target: Path) -> tuple[float, float]:
    """Return the CPU seconds that node and command take for an export, and the most memory of the command, in MB."""
    before = cpu_s(pid_of(node))
    used = run_python(["-m", "ledgerd.cli.ledgerctl", "export", str(target), "--url", node.place.url])
    return cpu_s(pid_of(node)) - before + used.cpu_s, used.rss_mb
