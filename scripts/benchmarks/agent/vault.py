"""A vault that has grown old: the cost of another record, and the time to find and to erase a number's calls."""

import os
import random
import statistics
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from benchmarks.agent.vault_entries import make_entries
from benchmarks.report import Figure
from benchmarks.scale import scaled, sized
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.upkeep.erasures.subject_records import SubjectRecords
from ledgerd.records.vault.stored_spellings import calls_of_party
from ledgerd.records.vault.vault import Vault
from ledgerd.records.vault.vault_files import ALL_MONTHS

COMMIT_RECORDS: Final = scaled(5_000, 500)
RECORDS: Final = sized(10_000_000, 5_000, step=COMMIT_RECORDS)
SEARCHED_RECORDS: Final = sized(500_000, COMMIT_RECORDS, step=COMMIT_RECORDS)
"""The size of a second vault, for an erasure that searches every CDR."""
CALLS_PER_NUMBER: Final = 80
FREQUENT_CALLER: Final = "+442079460000"
FREQUENT_STEP: Final = 500
"""FREQUENT_CALLER makes one in this many calls, and so is in every segment."""
MONTHS: Final = 10
LAST_COMMITS: Final = max(1, RECORDS // COMMIT_RECORDS // 20)
"""The number of commits whose cost is reported."""
SEARCHES: Final = scaled(50, 5)
ERASURES: Final = scaled(5, 1)
SECRET: Final = bytes(range(32))
FIRST_MS: Final = 1_767_225_600_000
"""2026-01-01."""
MONTH_MS: Final = 31 * DAY_MS
_CDR: Final = (
    b'{"method":"INVITE","call_id":"%b","from_tag":"%b","to_tag":"%b","cseq":"102","setup_time":"%d.123456",'
    b'"start_time":"%d.482","end_time":"%d.901","from":"sip:%b@carrier.test","to":"sip:%b@carrier.test",'
    b'"ruri":"sip:%b@10.0.0.9:5060","src_ip":"10.0.0.5","sip_code":"200","sip_reason":"OK","mos_average":"4.3",'
    b'"mos_average_packetloss":"0","mos_average_jitter":"2"}'
)


def run() -> list[Figure]:
    """Fill a vault, look for numbers in it, and erase some."""
    with _filled_vault(RECORDS) as (vault, used_s, open_s):
        numbers = [_number(number) for number in random.Random(2).sample(range(_numbers_in(RECORDS)), SEARCHES)]  # noqa: S311 - the same each time
        finds_s = [_find(vault, number) for number in numbers]
        erase_s = statistics.median(_erase(vault, number) for number in numbers[:ERASURES])
        frequent_s = _erase(vault, FREQUENT_CALLER)
    with _filled_vault(SEARCHED_RECORDS) as (vault, _, _):
        begun = time.perf_counter()
        if not SubjectRecords.find(vault, _number(0), "GB").erase("benchmark", FIRST_MS).records:
            raise RuntimeError("nothing was erased")
        request_s = time.perf_counter() - begun
    first_us, put_us = (
        1e6 * sum(part) / LAST_COMMITS / COMMIT_RECORDS for part in (used_s[:LAST_COMMITS], used_s[-LAST_COMMITS:])
    )
    note = f"the slowest {max(finds_s) * 1000:.0f} ms; the vault opens in {open_s:.1f} s"
    size, find_ms = f"{RECORDS:,} records", statistics.median(finds_s) * 1000
    return [
        Figure("vault_find_ms", f"calls of a number, {size}", find_ms, "ms", 1_000, True, note),
        Figure("vault_us_per_record", "one more record", put_us, "us", note=f"the first ones {first_us:.0f} us"),
        Figure("vault_erase_s", f"erasing a number's {CALLS_PER_NUMBER} calls", erase_s, "s"),
        Figure("vault_erase_frequent_s", "erasing a caller who is in every segment", frequent_s, "s"),
        Figure("vault_request_s", f"a whole erasure with its search, {SEARCHED_RECORDS:,} records", request_s, "s"),
    ]


@contextmanager
def _filled_vault(records: int) -> Iterator[tuple[Vault, list[float], float]]:
    """Yield a vault that was filled and opened again, the CPU time of each commit, and the time to open it."""
    draw = random.Random(1)  # noqa: S311 - the same each time
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        with closing(Vault(Path(directory), SECRET)) as vault:
            used_s = []
            for first in range(0, records, COMMIT_RECORDS):
                values = [_values(draw, first + at, _numbers_in(records)) for at in range(COMMIT_RECORDS)]
                used_s.append(_store(vault, values, FIRST_MS + first * MONTHS // records * MONTH_MS))
        begun = time.perf_counter()
        with closing(Vault(Path(directory), SECRET)) as vault:
            yield vault, used_s, time.perf_counter() - begun


def _values(draw: random.Random, call: int, numbers: int) -> list[bytes]:
    """Return the private fields of a call, with the CDR that Kamailio writes for it."""
    caller = (_number(draw.randrange(numbers)) if call % FREQUENT_STEP else FREQUENT_CALLER).encode()
    callee, text, setup_s = _number(draw.randrange(numbers)).encode(), draw.randbytes(32).hex().encode(), call // 100
    names = text[:32] + b"@10.0.0.5", text[32:48], text[48:]
    times = [FIRST_MS // 1000 + setup_s + seconds for seconds in (0, 3, 3 + draw.randrange(300))]
    return [caller, callee, *names, b"10.0.0.5 10.0.0.9", _CDR % (*names, *times, caller, callee, callee)]


def _store(vault: Vault, values: list[list[bytes]], setup_ms: int) -> float:
    """Salt and store records as the agent does; return the CPU time."""
    begun = time.process_time()
    entries = make_entries(SECRET, values, setup_ms)
    keys = [entry.record_key for entry in entries]
    vault.find(keys)
    with vault.transaction(entries, record_keys_by_transaction=[(os.urandom(32), keys)]):
        pass
    return time.process_time() - begun


def _find(vault: Vault, number: str) -> float:
    """Find the records of a number in any notation, and their positions on the ledger; return the time."""
    begun = time.perf_counter()
    calls = calls_of_party(vault, number, "GB", ALL_MONTHS)
    if not calls or len(vault.find_by_number(calls)) != len(calls):
        raise RuntimeError(f"{len(calls)} records of {number}")
    return time.perf_counter() - begun


def _erase(vault: Vault, number: str) -> float:
    """Erase a caller or callee, without searching other fields; return the time."""
    begun = time.perf_counter()
    vault.erasure.erase_party(number, reason="benchmark", now_ms=FIRST_MS)
    took_s = time.perf_counter() - begun
    if vault.calls_of(number):
        raise RuntimeError(f"{number} was not erased")
    return took_s


def _numbers_in(records: int) -> int:
    return 2 * records // CALLS_PER_NUMBER


def _number(number: int) -> str:
    return f"+44203{number:07}"
