"""Service levels on a node with a million records: counting them after a vote, and answering from the counts."""

import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from benchmarks.node.explorer import fill_development_chain, serving
from benchmarks.report import Figure
from benchmarks.scale import scaled
from ledgerd.remote import Client

RECORDS = scaled(1_000_000, 2_000)
ROUNDS = 20
POLL_S = 0.05
PROPOSALS = (
    ("level", "propose", "good-calls", "mos < 3.6", "--max", "2%", "--of", "duration > 10s"),
    ("level", "propose", "low-carbon", "carbon_per_minute > 50mg", "--max", "5%", "--cleanest-grid", "FR"),
    ("rule", "propose", "poor", "mos < 3.6"),
)


def run() -> list[Figure]:
    """Adopt two levels and a flag rule on a filled chain, and time the requests."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        data = Path(directory) / "data"
        records = fill_development_chain(data, RECORDS)
        with serving(data, "--records-table", "off") as (_, url):
            client = Client(url.rstrip("/"), (data / "dev" / "token").read_text().strip())
            for number, proposal in enumerate(PROPOSALS, 1):
                propose(client.url, data / "dev", proposal)
                while client.get("/v1/decisions")["protocol"]["decisions"] < number:
                    time.sleep(POLL_S)
            begun = time.perf_counter()
            month = time.strftime("%Y-%m", time.gmtime())
            shares = f"/v1/governance/shares?rule=mos<3.6&month={month}"
            while (answer := client.get(shares))["to_height"] < answer["last_height"]:
                time.sleep(POLL_S)
            while client.get("/v1/levels")["is_counting"]:
                time.sleep(POLL_S)
            counted_s = time.perf_counter() - begun
            slowest_ms = max(_median_ms(client, path) for path in (shares, "/v1/levels"))
    note = f"{records:,} records, counted {counted_s:.1f} s after the last vote"
    return [
        Figure("level_shares_ms", "shares of a level or flag", slowest_ms, "ms", target=50, at_most=True, note=note)
    ]


def propose(url: str, home: Path, proposal: tuple[str, ...]) -> None:
    """Have the only member of a development chain adopt a proposal."""
    access = ["--node", url, "--token-file", str(home / "token"), "--governance-key", str(home / "govern.pem")]
    command = [sys.executable, "-m", "ledgerd.cli.ledgerctl", *proposal, "--after-days", "0", *access]
    subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=True)


def _median_ms(client: Client, path: str) -> float:
    times_ms = []
    for _ in range(ROUNDS):
        begun = time.perf_counter()
        client.get(path)
        times_ms.append(1_000 * (time.perf_counter() - begun))
    return statistics.median(times_ms)
