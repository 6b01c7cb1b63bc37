"""An agent with ten million numbers in its vault, beside one with an empty vault: memory, start-up, CPU and disk.

Each is a real ``ledger-agent`` on one core that receives answered calls from Kamailio, and delivers them to a ledger
that says final at once. Run it alone with ``./scripts/bench --child agent_aged``.
"""

import contextlib
import http.client
import os
import tempfile
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from benchmarks.agent.ingest import CALL_AGE_S, CALLER, MIB, NUMBER, Bench, await_metric, metric, peak_bytes
from benchmarks.agent.ingest_load import CALLER_MIN, numbers_of, template_of
from benchmarks.agent.vault_entries import make_entries
from benchmarks.report import Figure
from benchmarks.rigs.processes import cpu_s
from benchmarks.scale import scaled
from ledgerd.agent.spool.frames import HEADER_BYTES
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.records.vault.vault import Vault

NUMBERS: Final = scaled(10_000_000, 2_000)
"""Distinct numbers in the aged vault, two in each call. All are of the present month, which is the worst case."""
COMMIT_CALLS: Final = scaled(20_000, 500)
POST_CDRS: Final = scaled(1_000, 50)
POSTS: Final = scaled(200, 2)
"""Enough to write and merge several runs of each index."""
FINAL: Final = "ledger_agent_final_records_total"


class Costs(NamedTuple):
    """What one agent needed."""

    start_s: float
    """CPU time until it listens."""
    rss_mb: float
    call_us: float
    vault_bytes: float
    """For each call."""


def run() -> list[Figure]:
    """Measure both agents."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as name:
        directory = Path(name)
        bench = Bench(directory)
        assert bench.chain.config.member_secret is not None
        _fill(directory / "aged" / "vault", read_secret(bench.chain.config.member_secret))
        young, aged = (_measure(bench, directory / spool) for spool in ("young", "aged"))
        spool_bytes = HEADER_BYTES + len(bench.cdr())
    what, disk = f"agent with {NUMBERS:,} numbers", f"a CDR takes {spool_bytes:,} bytes while it is in the spool"
    return [
        Figure("agent_aged_rss_mb", f"{what}: memory", aged.rss_mb, "MB", 400, True, f"empty: {young.rss_mb:.0f} MB"),
        Figure("agent_aged_start_s", "its CPU time to start", aged.start_s, "s", note=f"empty: {young.start_s:.2f} s"),
        Figure("agent_aged_us", "its CPU time for a call", aged.call_us, "us", note=f"empty: {young.call_us:.0f} us"),
        Figure("vault_bytes_per_call", "its vault, for a call to a new number", young.vault_bytes, "B", note=disk),
    ]


def _fill(directory: Path, secret: bytes) -> None:
    """Store calls between NUMBERS numbers. Their other fields are empty, which saves only time and disk space."""
    setup_ms = now_ms() - CALL_AGE_S * 1_000
    with contextlib.closing(Vault(directory, secret)) as vault:
        for first in range(CALLER_MIN, CALLER_MIN + NUMBERS, 2 * COMMIT_CALLS):
            callers = range(first, first + 2 * COMMIT_CALLS, 2)
            values = [[b"+883%d" % caller, b"+883%d" % (caller + 1), *[b""] * 5] for caller in callers]
            entries = make_entries(secret, values, setup_ms)
            keys = [entry.record_key for entry in entries]
            with vault.transaction(entries, record_keys_by_transaction=[(os.urandom(32), keys)]):
                pass


def _measure(bench: Bench, spool: Path) -> Costs:
    template, before = template_of(bench.cdr(), NUMBER, CALLER), _size_of(spool / "vault")
    with bench.ledger() as (_, ledger), bench.agent(spool.name, ledger) as (process, url):
        start_s = cpu_s(process.pid)
        for first in range(0, POSTS * POST_CDRS, POST_CDRS):
            documents = [template % numbers_of(number) for number in range(first, first + POST_CDRS)]
            _post(url, bench.chain.token, b"[%b]" % b",".join(documents))
        calls = await_metric(url, FINAL, POSTS * POST_CDRS)
        used_s, peak = cpu_s(process.pid) - start_s, peak_bytes(process.pid)
        if calls != POSTS * POST_CDRS:
            raise RuntimeError(f"{calls} records are final, {metric(url, 'ledger_agent_dead_letters')} dead letters")
    return Costs(start_s, peak / MIB, used_s / calls * 1e6, (_size_of(spool / "vault") - before) / calls)


def _post(url: str, token: str, body: bytes) -> None:
    with contextlib.closing(http.client.HTTPConnection(urlsplit(url).netloc, timeout=60)) as connection:
        connection.request("POST", "/v1/ingest/kamailio", body, {"Authorization": f"Bearer {token}"})
        response = connection.getresponse()
        if response.status != http.HTTPStatus.ACCEPTED:
            raise RuntimeError(f"refused: {response.read()[:300]!r}")


def _size_of(directory: Path) -> int:
    return sum(path.stat().st_size for path in directory.glob("*"))
