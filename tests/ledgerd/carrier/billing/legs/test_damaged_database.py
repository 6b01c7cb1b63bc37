"""DuckDB's own errors about a damaged file are recognised, and nothing else is."""

import struct
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import duckdb
import pytest

from ledger.errors import LedgerError
from ledgerd.carrier.billing.legs.call_database import CallDatabase, open_read_only
from ledgerd.carrier.billing.legs.damaged_database import is_damage, is_locked

HEADER_BYTES = 3 * 4096
DAMAGES = {
    "empty": lambda _: b"",
    "half": lambda data: data[: len(data) // 2],
    "zeros": lambda data: bytes(len(data)),
    "blocks": lambda data: data[:HEADER_BYTES] + b"x" * (len(data) - HEADER_BYTES),
}


def with_checksum(block):
    checksum = 5381
    for (word,) in struct.iter_unpack("<Q", block):
        checksum ^= word * 0xBF58476D1CE4E5B9 % 2**64
    return struct.pack("<Q", checksum) + block


def open_database(path):
    return closing(CallDatabase(path, bytes(32), "alpha", 1))


def test_damage_is_recognised(tmp_path):
    path = tmp_path / "calls.duckdb"
    with open_database(path) as tables, pytest.raises(duckdb.Error):
        tables.fetch_rows("SELECT ?::INTEGER", ["IO Error: Corrupt database file"])
    assert tables.damage is None
    data = path.read_bytes()
    for name, damage in DAMAGES.items():
        path.write_bytes(damage(data))
        with pytest.raises((LedgerError, duckdb.Error)) as caught, open_database(path) as tables:
            tables.fetch_rows("FROM book.about")
        assert is_damage(caught.value), (name, caught.value)


def in_later_format(data):
    """Return a database as if DuckDB 9.1.2 had written it."""
    header = data[8:12] + (998).to_bytes(8, "little") + data[20:52] + b"v9.1.2".ljust(32, b"\0") + data[84:4096]
    return with_checksum(header) + data[4096:]


def test_database_of_a_later_duckdb_is_no_damage(tmp_path):
    with open_database(path := tmp_path / "calls.duckdb"):
        pass
    assert path.read_bytes()[52:84].rstrip(b"\0") == f"v{duckdb.__version__}".encode()
    path.write_bytes(in_later_format(path.read_bytes()))
    for open_ in (open_database, open_read_only):
        with pytest.raises(LedgerError, match=r"written by DuckDB 9\.1\.2, and DuckDB") as caught, open_(path):
            pass
        assert not is_damage(caught.value)


def test_damaged_block_is_not_taken_for_a_lock(tmp_path):
    with open_database(path := tmp_path / "calls.duckdb"):
        pass
    path.write_bytes(DAMAGES["blocks"](path.read_bytes()))
    with pytest.raises(duckdb.Error, match="block") as caught:
        duckdb.connect(path)
    assert not is_locked(caught.value)


def test_closing_ends_the_query_of_another_thread_and_frees_the_file(tmp_path):
    path = tmp_path / "calls.duckdb"
    with ThreadPoolExecutor(1) as pool:
        with open_database(path) as tables:
            query = pool.submit(tables.fetch_rows, "SELECT sum(hash(range)) FROM range(3000000000)")
            time.sleep(0.2)
        assert isinstance(query.exception(), duckdb.Error)
    with open_database(path) as tables:
        assert tables.read_position().last_id == 0
