"""``ledgerctl level why`` on an uncompiled node: its time, its memory, and the slots missed meanwhile."""

import json
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from typing import Final

from benchmarks.node.compiled import uncompiled
from benchmarks.node.explorer import serving
from benchmarks.node.levels import POLL_S, PROPOSALS, propose
from benchmarks.report import Figure
from benchmarks.rigs.processes import cpu_s, own_bytes
from benchmarks.scale import sized
from ledgerd.remote import Client

SIZES: Final = {"100k": (sized(100_000, 200), 5.0), "million": (sized(1_000_000, 400), 45.0)}
"""The calls of each measurement, and its target in seconds."""
TARGET_MB: Final = 300
PER_POST: Final = 1_000
GATEWAYS: Final = [f"203.0.113.{host}" for host in range(1, 21)]
FAULTY_GATEWAY: Final = GATEWAYS[7]
PATH: Final = "/v1/ingest/kamailio"
TIMEOUT_S: Final = 120.0


def run() -> list[Figure]:
    """Post calls over twenty gateways, one of which is faulty, and have the node find it at two sizes."""
    figures = []
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        data = Path(directory) / "data"
        with uncompiled(Path(directory)), serving(data, "--records-table", "off") as (process, url):
            client = Client(url.rstrip("/"), (data / "dev" / "token").read_text().strip(), timeout_s=TIMEOUT_S)
            propose(client.url, data / "dev", PROPOSALS[0])
            while not client.get("/v1/governance")["levels"]:
                time.sleep(POLL_S)
            posted = 0
            for name, (calls, target_s) in SIZES.items():
                _post(client, range(posted, calls))
                posted = calls
                figures += _measure(client, process.pid, name=name, calls=calls, target_s=target_s)
    return figures


def _cdr(number: int, chance: Random) -> dict[str, str]:
    end_s = int(time.time()) - chance.randrange(5, 600)
    gateway = GATEWAYS[number % len(GATEWAYS)]
    is_bad = chance.random() < (0.6 if gateway == FAULTY_GATEWAY else 0.01)
    return {
        "call_id": f"{chance.getrandbits(64):016x}-{number}@sbc.example",
        "from_tag": f"{chance.getrandbits(32):08x}",
        "to_tag": f"{chance.getrandbits(32):08x}",
        # Behind +883 2 and +883 3 these are numbers of nobody.
        "from": f"sip:+8832{chance.randrange(10**8):08d}@carrier.example",
        "to": f"sip:+8833{chance.randrange(10**8):08d}@carrier.example",
        "src_ip": f"198.51.100.{chance.randrange(1, 200)}",
        "dst_ip": gateway,
        "sip_code": "200",
        "start_time": str(end_s - 60),
        "end_time": str(end_s),
        "mos_avg": "2.9" if is_bad else "4.3",
        "packets_a": "3000",
        "packets_b": "3000",
    }


def _post(client: Client, numbers: range) -> None:
    chance = Random(numbers.start)  # noqa: S311 - made-up traffic, no secret
    for start in range(0, len(numbers), PER_POST):
        results = client.submit([_cdr(number, chance) for number in numbers[start : start + PER_POST]], path=PATH)
        if refused := [result.problem for result in results if not result.is_kept]:
            raise RuntimeError(f"a CDR was rejected: {json.dumps(refused[0])}")
        if start % (20 * PER_POST) == 0:
            # Keeps the node's queue short.
            client.wait_for(results[-1], timeout_s=TIMEOUT_S)
    client.wait_for(results[-1], timeout_s=TIMEOUT_S)


def missed_slots(client: Client) -> float:
    """Return how many slots the producers have missed."""
    lines = client.get_bytes("/metrics").decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith("ledgerd_slots_missed_total"))


def _measure(client: Client, pid: int, *, name: str, calls: int, target_s: float) -> list[Figure]:
    yesterday = time.strftime("%Y-%m-%d", time.gmtime(time.time() - 86_400))
    missed = missed_slots(client)
    before_bytes = most_bytes = own_bytes(pid)
    before_cpu_s = cpu_s(pid)
    chance = Random(calls)  # noqa: S311 - made-up traffic, no secret
    begun_s = time.perf_counter()
    with ThreadPoolExecutor(1) as pool:
        analysis = pool.submit(client.level_causes, "good-calls", from_=yesterday)
        while not analysis.done():
            # Only a chain with traffic can miss a slot. The level does not cover a busy call.
            client.submit([_cdr(0, chance) | {"sip_code": "486", "mos_avg": ""}], path=PATH)
            most_bytes = max(most_bytes, own_bytes(pid))
            time.sleep(2 * POLL_S)
    took_s = time.perf_counter() - begun_s
    causes = analysis.result()
    worst = causes["rankings"][0]["groups"][0]["name"]
    if (causes["covered"], worst) != (calls, FAULTY_GATEWAY):
        raise RuntimeError(f"expected {FAULTY_GATEWAY} among {calls} calls, found {worst} among {causes['covered']}")
    note = f"{calls:,} calls, {causes['analysed']:,} decrypted, {cpu_s(pid) - before_cpu_s:.1f} s of CPU"
    added_mb = (most_bytes - before_bytes) / 1e6
    missed = missed_slots(client) - missed
    return [
        Figure(f"level_why_{name}_s", "level why", took_s, "s", target=target_s, at_most=True, note=note),
        Figure(
            f"level_why_{name}_mb",
            "the node's additional memory",
            added_mb,
            "MB",
            target=TARGET_MB,
            at_most=True,
            note=f"{most_bytes / 1e6:.0f} MB in total",
        ),
        Figure(f"level_why_{name}_missed_slots", "slots missed meanwhile", missed, "", target=0, at_most=True),
    ]
