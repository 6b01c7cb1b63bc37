"""Times each reading route, command and client method of a node, on a small and a large chain of small transactions.

The routes come from the API's own table, so a new one is timed without an entry here. The slowest rows come first.
"""

import json
import os
import statistics
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from datetime import timedelta
from functools import partial
from http import HTTPStatus
from itertools import islice
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode

from harness.local_processes import LocalNode, stop_all

import ledgerd
from benchmarks.audits.small_transactions import seal_chain
from benchmarks.report import Figure
from benchmarks.rigs.processes import run_python, wait_for_node
from benchmarks.scale import scaled, sized
from ledgerd.client.record_encoding import RECORDS_PATH, encode_records
from ledgerd.node.api.openapi import ROUTES
from ledgerd.setup.cluster import Cluster

MEMBER: Final = "solo"
PARTNER: Final = "partner"
"""A member without a running node or records. The probe ``pairs`` has calls that both have recorded."""
LEVEL: Final = "good-calls"
RECORDS_PER_TRANSACTION: Final = 5
TRANSACTIONS_PER_BLOCK: Final = 100
BLOCKS: Final = {"small": 2, "large": sized(2_000, 3)}
REPEATS: Final = scaled(5, 1)
REPEAT_S_MAX: Final = 1.0
"""What takes longer is timed once."""
BUSY_S_MAX: Final = 120.0
RETRY_S: Final = 0.2
ROWS: Final = scaled(20_000, 100)
NOT_TIMED: Final = (
    "/v1/events",
    "/v1/calls/",
    "/v1/route",
    "/v1/registrations/",
    "/checkpoint",
    "/tile/",
    "/explorer/",
)
"""These never end, need a call in progress or a checkpoint key, or are files."""
NEEDS_MORE: Final = (
    "/v1/archive/{number}",
    "/v1/numbers/{number}",
    "/v1/levels/calls",
    "/v1/levels/why",
    "/v1/energy/pops",
)
"""These need an archive file, a number or sites, which these chains lack, or a level, which is adopted last."""
SEARCHES: Final = ("limit=1000", "order=worst", "order=oldest", "sip=604", "mos_below=1.2&talk_above=600")

Row = tuple[str, Callable[[], object]]


def run() -> list[Figure]:
    """Return a figure for each row and chain."""
    figures = []
    for size, blocks in BLOCKS.items():
        with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
            figures += _measure(Path(directory), size, blocks)
    return sorted(figures, key=lambda figure: (figure.unit != "ms", -figure.value))


def _measure(directory: Path, size: str, blocks: int) -> list[Figure]:
    cluster = seal_chain(
        directory / "net",
        (MEMBER,),
        blocks=blocks,
        transactions=TRANSACTIONS_PER_BLOCK,
        records=RECORDS_PER_TRANSACTION,
        observers=(PARTNER,),
    )
    count = blocks * TRANSACTIONS_PER_BLOCK * RECORDS_PER_TRANSACTION
    node = LocalNode(cluster.nodes[0], ["--log-level", "warning"])
    os.environ |= {"LEDGERCTL_URL": node.place.url, "LEDGERCTL_TOKEN": node.place.token, "LEDGERD_HOME": os.devnull}
    try:
        node.start()
        node.wait_ready()
        wait_for_node(node, lambda: node.client.get("/v1/records?limit=1")["to_height"] >= blocks)
        with ledgerd.Client(genesis=cluster.genesis_file) as client:
            (call,) = client.records(limit=1)
            _run_ledgerctl(directory, f"trunks add {PARTNER} 203.0.113.0/24 {_access_options()}")
            rows = [
                *_routes(client, call),
                *_methods(client, call),
                *_commands(directory, call, str(cluster.genesis_file)),
            ]
            figures = _time_rows(rows, size)
            follow_ms = _time_ms(lambda: sum(1 for _ in islice(client.follow_records(), count)))
            records = [client.record(call.tx_id, call.index)["record"]] * ROWS
            encode_ms = _time_ms(lambda: list(encode_records(records, RECORDS_PATH)))
            # Last, because the node counts all records for a new level.
            _adopt_level(directory, cluster, node)
            figures += _time_rows(_level_rows(directory, client, call), size)
    finally:
        stop_all([node])
    return [
        *figures,
        Figure(_key(size, "follow per s"), f"follow_records, {size}", 1e3 * count / follow_ms, "/s"),
        Figure(_key(size, "encode us"), f"Client.submit's own time for a record, {size}", 1e3 * encode_ms / ROWS, "us"),
    ]


def _time_rows(rows: Iterable[Row], size: str) -> list[Figure]:
    return [Figure(_key(size, name), f"{name}, {size}", _time_ms(work), "ms") for name, work in rows]


def _key(size: str, name: str) -> str:
    return "_".join(["interface", size, *"".join(each if each.isalnum() else " " for each in name.lower()).split()])


def _time_ms(work: Callable[[], object]) -> float:
    """Return the median of some runs. The first may fill a cache, which is part of what a user waits for."""
    times_s: list[float] = []
    while len(times_s) < REPEATS and sum(times_s) < REPEAT_S_MAX:
        began_s = time.perf_counter()
        work()
        times_s.append(time.perf_counter() - began_s)
    return 1e3 * statistics.median(times_s)


def _routes(client: ledgerd.Client, call: ledgerd.FoundRecord) -> Iterator[Row]:
    values: dict[str, Any] = {
        "tx_id": call.tx_id,
        "index": call.index,
        "block": call.height,
        "member_id": MEMBER,
        "member": MEMBER,
        "month": f"{call.setup:%Y-%m}",
        "size": call.height,
        "new": call.height,
        "rule": "mos < 3.6",
        "key": f"member/{MEMBER}",
        "q": call.tx_id[:16],
    }
    for route in ROUTES:
        if route.method == "GET" and not route.template.startswith(NOT_TIMED + NEEDS_MORE):
            query = {each.name: values[each.name] for each in route.query_parameters if each.is_required}
            member = {"member_id": PARTNER} if route.template.startswith("/v1/pairs/") else {}
            path = f"{route.template.format(**values | member)}?{urlencode(query)}"
            yield f"GET {route.template}", partial(_download, client, path)
    for query_text in SEARCHES:
        yield f"GET /v1/records?{query_text}", partial(client.get, f"/v1/records?{query_text}")
    yield "GET /v1/records/figures?by=carrier,day", partial(client.get, "/v1/records/figures?by=carrier,day")


def _download(client: ledgerd.Client, path: str) -> None:
    """Wait while the node is still counting, as a user must. Raises RuntimeError for an error's response."""
    until_s = time.monotonic() + BUSY_S_MAX
    status, body = client.get_response(path, bytes_max=1 << 32)
    while status == HTTPStatus.SERVICE_UNAVAILABLE and time.monotonic() < until_s:
        time.sleep(RETRY_S)
        status, body = client.get_response(path, bytes_max=1 << 32)
    if status >= 400:
        raise RuntimeError(f"{path}: {status} {json.loads(body)}")


def _methods(client: ledgerd.Client, call: ledgerd.FoundRecord) -> Iterator[Row]:
    yield f"Client.records, {ROWS:,} at most", lambda: list(client.records(limit=ROWS))
    yield "Client.record", partial(client.record, call.tx_id, call.index)
    yield "Client.receipt", partial(client.receipt, call.tx_id, call.index)
    yield "Client.find", partial(client.find, number="+442071838750")
    yield "Client.pairs", client.pairs
    yield "Client.paired_calls", partial(client.paired_calls, PARTNER, call.setup.date())
    yield "Client.record_pairs", partial(client.record_pairs, call.tx_id, call.index)
    yield "Client.events, the first", lambda: next(client.events(after=0))
    yield "Client.is_ready", client.is_ready


def _commands(directory: Path, call: ledgerd.FoundRecord, genesis: str) -> Iterator[Row]:
    place = f"{call.tx_id}/{call.index}"
    url = os.environ["LEDGERCTL_URL"]
    month = f"{call.setup:%Y-%m}"
    # The commands on rules end with status 1 if a call matches.
    ledgerctl = {
        "status": "status",
        "members": "members",
        "proposals": "proposals",
        "records": "records",
        "records into a pipe": f"records --limit {ROWS}",
        "records --json": f"records --limit {ROWS} --json",
        "show block": f"show block {call.height}",
        "show record": f"show record {place}",
        "receipt": f"receipt {place} --out receipt.json --force",
        "export": "export calls.parquet --force",
        "export --private": "export own.parquet --private --force",
        "chain-export": "chain-export chain.export --force",
        "rule try": "rule try mos>4.9",
        "energy report": f"energy report {month} {_access_options()}",
        "trunks list": f"trunks list {_access_options()}",
        "pairs": "pairs",
        "pairs --day": f"pairs {PARTNER} --day {call.setup:%Y-%m-%d}",
    }
    verify = {
        "receipt": "receipt receipt.json",
        "chain": "chain chain.export",
        "export": f"export calls.parquet {url}",
        "rule": f"rule {url} mos>4.9 --month {month}",
    }
    for name, words in ledgerctl.items():
        yield f"ledgerctl {name}", partial(_run_ledgerctl, directory, words)
    for name, words in verify.items():
        arguments = ["-m", "ledgerd.cli.verify.verify", *words.split(), "--genesis", genesis]
        yield f"ledger-verify {name}", partial(run_python, arguments, directory)


def _access_options() -> str:
    """Return the options that lead to the node, for commands that otherwise use a carrier's directory."""
    return f"--url {os.environ['LEDGERCTL_URL']} --token-file net/{MEMBER}/token"


def _run_ledgerctl(directory: Path, words: str) -> None:
    run_python(["-m", "ledgerd.cli.ledgerctl", *words.split()], directory)


def _adopt_level(directory: Path, cluster: Cluster, node: LocalNode) -> None:
    """Have both members approve a level, and wait until the node has counted its calls."""
    own_key, partners_key = (place.home.relative_to(directory) / "govern.pem" for place in cluster.nodes)
    _run_ledgerctl(directory, f"level propose {LEVEL} mos<3.6 --max 2% --after-days 0 --governance-key {own_key}")
    (decision,) = node.client.get("/v1/proposals")["decisions"]
    _run_ledgerctl(directory, f"approve {decision['decision_id']} --governance-key {partners_key}")
    wait_for_node(node, lambda: bool(node.client.get("/v1/governance")["levels"]))
    wait_for_node(node, lambda: not node.client.get("/v1/levels")["is_counting"])


def _level_rows(directory: Path, client: ledgerd.Client, call: ledgerd.FoundRecord) -> Iterator[Row]:
    """The vault has none of these calls. The probe ``level_why`` also decrypts them."""
    first_day = call.setup.date() - timedelta(1)
    yield "Client.level_causes", partial(client.level_causes, LEVEL, from_=first_day)
    yield "ledgerctl level why", partial(_run_ledgerctl, directory, f"level why {LEVEL} --from {first_day}")
    yield "ledgerctl level list", partial(_run_ledgerctl, directory, "level list")
