"""The records that every part uses: traffic at a billion calls a day, made once, and signed anew for each chain.

Making a record costs far more than checking one, so the encoded records are kept in a directory for temporary files
and found there by the next run of the same day with the same generator.
"""

import os
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from hashlib import sha256
from importlib import import_module
from itertools import islice, repeat
from multiprocessing import get_context
from pathlib import Path

import msgspec
from harness.synthetic_records import Traffic, generate_records

from benchmarks.scale import scaled, sized
from ledger.codec import encode
from ledger.crypto import PrivateKey
from ledger.transaction import ITEMS_MAX, make_transaction
from ledger.util.time_units import DAY_MS, HOUR_MS

TRAFFIC_RECORDS = sized(2_000_000, 20_000, step=ITEMS_MAX)
WARM_RECORDS = scaled(3_000_000, 10_000)
"""After so many, the duplicate index is full and has begun to write its oldest minutes to disk."""
STEADY_RECORDS = scaled(5_000_000, 20_000)
"""The most that can be prepared: enough for three more minutes to pass through the full index."""
RECORDS_PER_S = 12_000
"""Calls that end each second: a billion a day. The calls that end in one second began in some twenty minutes."""
CHUNK_RECORDS = scaled(50_000, 10_000)
"""Records of one file."""
BATCH_RECORDS = scaled(ITEMS_MAX, 20)
LIFETIME_MS = 4 * HOUR_MS
KEEP_S = 86_400
"""Records of another day or version are deleted when they are this old."""
SOURCES = ("harness.synthetic_records", "ledger.cdr", "ledger.codec", "ledger.models.tables")
"""Modules whose change makes other records."""


def yesterday_ms() -> int:
    """Return the start of yesterday, UTC: the whole day is over, and inside every chain's record window."""
    return (time.time_ns() // 1_000_000 // DAY_MS - 1) * DAY_MS


def prepare_records(count: int, per_s: int = RECORDS_PER_S) -> list[Path]:
    """Return the files with the first ``count`` calls that ended after noon yesterday; missing files are made."""
    if not 0 < count <= STEADY_RECORDS:
        raise ValueError(f"1 to {STEADY_RECORDS} records, not {count}")
    directory = cache_directory()
    day_ms = yesterday_ms()
    prefix = f"{fingerprint()}-{day_ms // DAY_MS}-"
    for old in directory.iterdir():
        # Not at once: a benchmark of another version may be running.
        if not old.name.startswith(prefix) and time.time() - old.stat().st_mtime > KEEP_S:
            old.unlink(missing_ok=True)
    paths = [directory / f"{prefix}{per_s}-{index:03d}.msgpack" for index in range(-(-count // CHUNK_RECORDS))]
    missing = [(index, path) for index, path in enumerate(paths) if not path.exists()]
    if missing:
        print(f"  making {len(missing) * CHUNK_RECORDS:,} records (kept for the next run)", file=sys.stderr)
        with ProcessPoolExecutor(os.cpu_count(), mp_context=get_context("spawn")) as pool:
            list(pool.map(_make_chunk, missing, repeat(day_ms + DAY_MS // 2), repeat(per_s)))
    return paths


def read_batches(paths: list[Path], count: int) -> Iterator[list[bytes]]:
    """Yield the first ``count`` records, encoded, in the order in which the calls ended, by BATCH_RECORDS."""
    left = count
    for path in paths:
        items = msgspec.msgpack.decode(path.read_bytes(), type=list[bytes])
        for start in range(0, len(items), BATCH_RECORDS):
            if left <= 0:
                return
            batch = items[start : start + min(BATCH_RECORDS, left)]
            left -= len(batch)
            yield batch


def sign_batches(
    batches: Iterator[list[bytes]], *, key: PrivateKey, member_id: str, chain_id: bytes, now_ms: int
) -> Iterator[bytes]:
    """Yield each batch as a raw signed transaction."""
    for items in batches:
        transaction = make_transaction(
            items,
            key=key,
            member_id=member_id,
            chain_id=chain_id,
            created_ms=now_ms,
            expires_ms=now_ms + LIFETIME_MS,
        )
        yield encode(transaction)


def _make_chunk(job: tuple[int, Path], start_ms: int, per_s: int) -> None:
    """Write one file of records; under another name first, so that it is there whole or not at all."""
    index, path = job
    chunk_ms = 1_000 * CHUNK_RECORDS // per_s
    # A seed of its own gives every chunk call ids of its own, so no record counts twice.
    traffic = Traffic(
        seed=index + 1, start_ms=start_ms + index * chunk_ms, calls_per_hour=3_600 * per_s, member_secret=bytes(32)
    )
    items = [encode(record) for record in islice(generate_records(traffic), CHUNK_RECORDS)]
    partial = path.with_suffix(f".{os.getpid()}")
    partial.write_bytes(encode(items))
    partial.replace(path)


def cache_directory(name: str = "") -> Path:
    """Return a directory of this user's own in the place for temporary files, another for each ``name``."""
    directory = Path(tempfile.gettempdir()) / "-".join(["ledgerd-bench", *([name] if name else []), str(os.getuid())])
    directory.mkdir(mode=0o700, exist_ok=True)
    if directory.is_symlink() or directory.stat().st_uid != os.getuid():
        raise SystemExit(f"{directory} belongs to somebody else; set TMPDIR to another place")
    return directory


def fingerprint() -> str:
    """Return what tells records of one version of the generator from those of another."""
    digest = sha256(str(CHUNK_RECORDS).encode())
    for name in SOURCES:
        digest.update(Path(import_module(name).__file__ or "").read_bytes())
    return digest.hexdigest()[:16]
