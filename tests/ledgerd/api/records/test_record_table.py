"""The table of records as a file that may be damaged or another's: it is made anew, and has what the chain has."""

from __future__ import annotations

import asyncio
import shutil
import threading
import time
from itertools import islice
from pathlib import Path
from random import Random

import duckdb
import msgspec
import pytest
from harness.synthetic_records import Traffic, generate_records
from msgspec.structs import replace
from structlog.testing import capture_logs

from ledger.block import BodyItem
from ledger.codec import encode
from ledger.errors import StoreError
from ledger.streaming_session import Shown, VideoCodec
from ledgerd.api.records import duckdb_import, table_updates
from ledgerd.api.records import record_table as module
from ledgerd.api.records.columns import COLUMNS, transaction_rows
from ledgerd.api.records.filters import read_filters
from ledgerd.api.records.record_table import DATABASE_NAME, RecordTable
from ledgerd.api.records.search_pages import ORDERS, read_page
from ledgerd.api.records.table_updates import CHECK_EVERY_S, TableCheck
from tests.integration.api_node import NOW_MS, ApiNode, sign
from tests.ledger.stream_samples import good_stream

RECORDS = list(islice(generate_records(Traffic(seed=5, start_ms=NOW_MS - 3 * 3_600_000)), 60))


@pytest.fixture
async def node() -> ApiNode:
    node = ApiNode()
    for start in (0, 20):
        await take(node, start)
    return node


async def take(node: ApiNode, start: int) -> None:
    """Have twenty more records final."""
    await node.submit_transactions([encode(sign([encode(record) for record in RECORDS[start : start + 20]]))])
    await node.tick(3)


def count(table: RecordTable) -> int:
    return len(read_page(table, read_filters({}, ()), order=ORDERS["newest"], limit=1000).records)


def opened(node: ApiNode, directory: Path) -> RecordTable:
    table = RecordTable(node.store, node.genesis, directory)
    while table.step():
        pass
    return table


def bodies_read(node: ApiNode, monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """Return a list to which every transaction that is read from the store is added."""
    read: list[bytes] = []
    store = node.store._store  # which has the archive around it
    body = store.body
    monkeypatch.setattr(store, "body", lambda tx_id: read.append(tx_id) or body(tx_id))
    return read


async def test_a_restart_goes_on_where_the_table_ends(node, tmp_path, monkeypatch):
    opened(node, tmp_path / "records").close()
    await take(node, 40)
    read = bodies_read(node, monkeypatch)
    table = opened(node, tmp_path / "records")
    assert (count(table), len(read), table.height) == (60, 1, node.engine.final.height)
    table.close()


async def test_want_of_memory_throws_nothing_away(node, tmp_path, monkeypatch):
    """Where questions had it, a table of a million records was deleted, and read from the chain anew."""
    table = opened(node, tmp_path / "records")
    await take(node, 40)
    with monkeypatch.context() as patch:
        patch.setattr(table, "_add_blocks", raise_out_of_memory)
        with pytest.raises(StoreError, match="waits for memory"):
            table.step()
        assert count(table) == 40
    read = bodies_read(node, monkeypatch)
    table.step()
    assert (count(table), len(read)) == (60, 1)
    table.close()


async def test_once_nobody_asks_the_memory_of_the_answers_is_given_back(node, tmp_path, monkeypatch):
    """A node kept 40 MB of old records at hand for a question that somebody had asked days ago."""
    held = "SELECT coalesce(sum(memory_usage_bytes), 0) FROM duckdb_memory() WHERE tag = 'BASE_TABLE'"
    opened(node, tmp_path / "records").close()
    table = opened(node, tmp_path / "records")
    assert count(table) == 40
    table.step()
    assert table.read(held)[0][0] > 0
    monkeypatch.setattr(module, "IDLE_S", 0.0)
    table.step()
    assert table.read(held) == [(0,)]
    assert count(table) == 40
    table.close()


@pytest.mark.slow
async def test_a_large_block_fits_into_the_memory_of_the_table(node, tmp_path, monkeypatch):
    """The table of a chain that had 110,000 records in a block stood still for ever."""
    monkeypatch.setattr(
        duckdb_import,
        "transaction_rows",
        lambda *asked: (row for row in transaction_rows(*asked) for _ in range(8_000)),
    )
    monkeypatch.setattr(duckdb_import, "_native_plan", lambda: None)
    table = opened(node, tmp_path / "records")
    assert table.read("SELECT count(*) FROM record") == [(320_000,)]
    table.close()


def test_what_is_not_known_of_a_video_is_no_number() -> None:
    """Versions without bitrate or height counted as 0 in every mean."""
    session = good_stream(Random(5))

    def columns(*video: Shown) -> list[object]:
        record = replace(session, stream=replace(session.stream, video=list(video)))
        (row,) = transaction_rows(encode(sign([encode(record)])), BodyItem(bytes(32), b""), 0)
        names = ("video_kbps", "video_kbps_least", "video_kbps_most", "video_height_px")
        return [row[list(COLUMNS).index(name)] for name in names]

    known, unknown = (
        Shown(VideoCodec.H264, 900, 640, 360, 0, 1_000),
        Shown(VideoCodec.UNKNOWN, 0, 0, 0, 0, 3_000),
    )
    assert columns(known) == [900, 900, 900, 360]
    assert columns(unknown, known) == [900, 900, 900, None]
    assert columns(unknown) == [None] * 4


def raise_out_of_memory(*_: object) -> None:
    raise duckdb.OutOfMemoryException("failed to pin block")


async def test_a_crash_leaves_what_was_committed(node, tmp_path):
    """The copy is what is on the disk of a node killed at this moment."""
    table = opened(node, tmp_path / "records")
    shutil.copytree(tmp_path / "records", tmp_path / "killed")
    await take(node, 40)
    (tmp_path / "killed" / "scratch" / "rows.csv").write_bytes(b"1,2")
    again = opened(node, tmp_path / "killed")
    assert (count(table), count(again)) == (40, 60)
    for one in (table, again):
        one.close()


@pytest.mark.parametrize("damage", ["cut", "overwritten", "empty"])
async def test_a_damaged_table_is_made_anew(node, tmp_path, damage):
    opened(node, tmp_path / "records").close()
    path = tmp_path / "records" / DATABASE_NAME
    data = path.read_bytes()
    path.write_bytes({"cut": data[:5000], "overwritten": bytes(len(data)), "empty": b""}[damage])
    table = opened(node, tmp_path / "records")
    assert count(table) == 40
    table.close()


async def test_damage_that_shows_while_reading_mends_itself(node, tmp_path):
    opened(node, tmp_path / "records").close()
    path = tmp_path / "records" / DATABASE_NAME
    data = path.read_bytes()
    # Behind the three headers of 4 KiB.
    path.write_bytes(data[:12_288] + bytes(byte ^ 0xFF for byte in data[12_288:]))
    table = RecordTable(node.store, node.genesis, tmp_path / "records")
    for _ in range(3):
        try:
            while table.step():
                pass
            found = count(table)
        except StoreError:
            continue
        break
    assert found == 40
    table.close()


@pytest.mark.parametrize(
    "query",
    ["SELECT 1 FROM records", "SELECT caller FROM record", "SELEC 1", "SELECT leg::INTEGER FROM record", "SELECT ?"],
)
async def test_a_wrong_query_is_no_damage(node, tmp_path, monkeypatch, query):
    """It had the table deleted, and read from the chain anew."""
    table = opened(node, tmp_path / "records")
    read = bodies_read(node, monkeypatch)
    with pytest.raises(StoreError, match="cannot answer this"):
        table.read(query)
    assert not table.step()
    assert (count(table), read) == (40, [])
    table.close()


async def test_a_wrong_statement_deletes_nothing(node, tmp_path, monkeypatch):
    """While blocks are added, and while the table is opened."""
    table = opened(node, tmp_path / "records")
    await take(node, 40)
    with monkeypatch.context() as patch:
        sql = module.read_rows_sql
        patch.setattr(module, "read_rows_sql", lambda path: sql(path).replace("'leg': 'leg'", "'leg': 'no_such_type'"))
        with pytest.raises(StoreError, match="cannot take in more blocks"):
            table.step()
        assert count(table) == 40
    table.close()
    with monkeypatch.context() as patch:
        patch.setattr(module, "LATE_ROWS_MAX", "many")
        table = RecordTable(node.store, node.genesis, tmp_path / "records")
        with pytest.raises(StoreError, match="cannot take in more blocks"):
            table.step()
        table.close()
    read = bodies_read(node, monkeypatch)
    table = opened(node, tmp_path / "records")
    assert (count(table), len(read)) == (60, 1)
    table.close()


async def test_a_table_of_another_chain_or_version_is_made_anew(node, tmp_path, monkeypatch):
    opened(node, tmp_path / "records").close()
    other = RecordTable(node.store, msgspec.structs.replace(node.genesis, name="other"), tmp_path / "records")
    while other.step():
        pass
    assert count(other) == 40
    other.close()
    monkeypatch.setattr(module, "TABLE_FORMAT", module.TABLE_FORMAT + 1)
    newer = opened(node, tmp_path / "records")
    assert (count(newer), newer.read("SELECT format, chain_id FROM about")) == (
        40, [(module.TABLE_FORMAT, newer.chain_id)],
    )  # fmt: skip
    newer.close()


async def test_the_room_of_the_ledger_is_left_to_it(node, tmp_path, monkeypatch):
    table = opened(node, tmp_path / "records")
    await take(node, 40)
    monkeypatch.setattr(module, "free_bytes", lambda _: module.FREE_BYTES_MIN - 1)
    with pytest.raises(StoreError, match="no free space"):
        table.step()
    assert count(table) == 40
    monkeypatch.undo()
    assert not table.step()
    assert count(table) == 60
    table.close()


async def test_a_step_is_short(node, monkeypatch):
    monkeypatch.setattr(module, "STEP_RECORDS", 1)
    table = RecordTable(node.store, node.genesis)
    assert table.step()
    assert count(table) == 20
    assert not table.step()
    assert count(table) == 40
    table.close()


async def test_a_question_that_begins_does_not_keep_the_table_from_closing(node, tmp_path):
    """DuckDB refuses to close a connection while another thread makes a cursor from it."""
    table = opened(node, tmp_path / "records")
    connection, is_asking, may_go_on = table._db, threading.Event(), threading.Event()

    class Busy:
        """A connection whose ``cursor`` takes a while."""

        is_busy = False

        def cursor(self):
            self.is_busy = True
            is_asking.set()
            may_go_on.wait(5)
            self.is_busy = False
            return connection.cursor()

        def interrupt(self):
            connection.interrupt()
            threading.Timer(0.05, may_go_on.set).start()

        def close(self):
            assert not self.is_busy
            connection.close()

    table._db = Busy()
    question = asyncio.create_task(asyncio.to_thread(table.read, "SELECT 1"))
    await asyncio.to_thread(is_asking.wait, 5)
    await asyncio.to_thread(table.close)
    await asyncio.wait([question])
    assert table._db is None


async def test_nothing_is_read_after_the_end(node, tmp_path):
    table = opened(node, tmp_path / "records")
    table.close()
    assert not table.step()
    with pytest.raises(StoreError):
        count(table)


EDITS = {
    "a bill": "UPDATE record SET end_ms = end_ms + 360000000 WHERE position = (SELECT min(position) FROM record)",
    "another carrier": "UPDATE record SET member_id = 'charlie' WHERE position = (SELECT max(position) FROM record)",
    "a call twice": "INSERT INTO record SELECT * FROM record LIMIT 1",
    "a call less": "DELETE FROM record WHERE position = (SELECT max(position) FROM record)",
    "blocks left out": "DELETE FROM record",
}


@pytest.mark.parametrize("edit", EDITS)
async def test_an_edited_table_is_rebuilt(node, tmp_path, edit):
    """Bills were made from a table in which somebody had made calls longer while the node was stopped."""
    folder = tmp_path / "records"
    opened(node, folder).close()
    with duckdb.connect(str(folder / DATABASE_NAME)) as db:
        before = db.execute("SELECT * FROM record ORDER BY position").fetchall()
        db.execute(EDITS[edit])
    table = opened(node, folder)
    assert table.read("SELECT * FROM record ORDER BY position") != before
    assert table.unverified_height == table.height > 0
    check = TableCheck(table, node.store)
    with capture_logs() as logs:
        while check.step():
            pass
    assert [log["event"] for log in logs] == ["record table: rebuilding"]
    while table.step():
        pass
    assert table.read("SELECT * FROM record ORDER BY position") == before
    assert table.unverified_height == 0
    table.close()


async def test_a_true_table_is_compared_once_a_day(node, tmp_path, monkeypatch):
    table = opened(node, tmp_path / "records")
    check, read = TableCheck(table, node.store), bodies_read(node, monkeypatch)
    with capture_logs() as logs:
        while check.step():
            pass
        assert (len(read), check.step(), len(read), logs) == (2, False, 2, [])
    monkeypatch.setattr(table_updates.time, "monotonic", lambda: time.monotonic_ns() / 1e9 + CHECK_EVERY_S)
    while check.step():
        pass
    assert len(read) == 4
    table.close()
