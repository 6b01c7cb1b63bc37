"""The table of records across restarts, damage, edits, upgrades and shortages."""

import asyncio
import os
import shutil
import sqlite3
import threading
from contextlib import closing

import duckdb
import msgspec
import pytest
from structlog.testing import capture_logs

from consensus.rows import DROPPED, DroppedBlocksRow
from ledger.codec import encode
from ledger.errors import ArchiveUnavailable, StoreDamaged, StoreError
from ledger.storage.store import WriteBatch
from ledger.util.time_units import DAY_MS
from ledgerd.node.api.records import duckdb_import
from ledgerd.node.api.records.table import catalogue, connections, partitions, record_table, upkeep
from ledgerd.node.api.records.table.record_table import LEGACY_DATABASE, RecordTable
from ledgerd.node.api.records.table.updates import share_beside
from ledgerd.node.api.records.table.upkeep import Upkeep
from tests.ledgerd.node.api.records.table.kit import SECRET, History, check_table, count, opened, settle

ENDLESS = "SELECT max(hash(n)) FROM range(1_000_000_000_000) AS _(n)"


@pytest.fixture
async def history():
    """A closed partition with its sums, and an open one."""
    history = History(seed=7)
    for after_ms in (0, DAY_MS):
        await history.add_block(after_ms)
    return history


def bodies_read(node, monkeypatch):
    """Return a list to which every transaction that is read from the store is added."""
    read, store = [], node.store._store
    body = store.body
    monkeypatch.setattr(store, "body", lambda tx_id: read.append(tx_id) or body(tx_id))
    return read


def warnings_of(logs):
    return [log["event"] for log in logs if log["log_level"] == "warning"]


async def test_a_restart_reads_neither_old_blocks_nor_files(history, tmp_path, monkeypatch):
    opened(history.node, tmp_path).close()
    await history.add_block(0)
    read = bodies_read(history.node, monkeypatch)
    monkeypatch.setattr(catalogue.Catalogue, "verify", lambda *_: pytest.fail("a file was verified again"))
    with closing(RecordTable(history.node.store, history.node.genesis, tmp_path, secret=SECRET)) as table:
        table.catch_up()
        assert table.unverified_height == 0
        settle(table, Upkeep(table))
        check_table(table, history.rows)
    assert read == [bytes.fromhex(history.rows[-1].tx_id)]


async def test_a_block_that_becomes_final_during_a_step_is_added_before_the_next_search(history, tmp_path, monkeypatch):
    loop, append = asyncio.get_running_loop(), RecordTable._append

    def append_and_add_block(table):
        append(table)
        asyncio.run_coroutine_threadsafe(history.add_block(0), loop).result()

    with closing(opened(history.node, tmp_path)) as table:
        await history.add_block(0)
        with monkeypatch.context() as patch:
            patch.setattr(RecordTable, "_append", append_and_add_block)
            assert await asyncio.to_thread(table.step)
        table.catch_up()
        assert table.progress.height >= history.rows[-1].height
        check_table(table, history.rows)


async def test_a_moved_table_is_verified_by_its_checksums(history, tmp_path, monkeypatch):
    opened(history.node, tmp_path / "old").close()
    moved = shutil.copytree(tmp_path / "old", tmp_path / "it's new")
    read = bodies_read(history.node, monkeypatch)
    with closing(RecordTable(history.node.store, history.node.genesis, moved, secret=SECRET)) as table:
        table.catch_up()
        assert table.unverified_height == history.rows[-1].height
        settle(table, Upkeep(table))
        assert (table.unverified_height, read) == (0, [])
        check_table(table, history.rows)


def rewrite(path):
    """Edit a file as someone would who wants a higher bill, and hide the time of the change."""
    before, column = path.stat(), "talk_ms" if path.parent.name == "sums" else "end_ms"
    duckdb.sql(f"COPY (SELECT * REPLACE ({column} + 60000 AS {column}) FROM '{path}') TO '{path}.new' (FORMAT parquet)")
    path.with_name(f"{path.name}.new").replace(path)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


DAMAGE = {"edited": rewrite, "cut": lambda path: os.truncate(path, 100), "deleted": lambda path: path.unlink()}


@pytest.mark.parametrize(
    ("kind", "damage"), [("closed", "edited"), ("closed", "deleted"), ("open", "cut"), ("sums", "edited")]
)
async def test_a_changed_file_is_reported_and_repaired_alone(history, tmp_path, monkeypatch, kind, damage):
    opened(history.node, tmp_path).close()
    for path in list((tmp_path / kind).iterdir()):
        DAMAGE[damage](path)
    read = bodies_read(history.node, monkeypatch)
    with closing(RecordTable(history.node.store, history.node.genesis, tmp_path, secret=SECRET)) as table:
        table.catch_up()
        assert table.unverified_height > 0
        with capture_logs() as logs:
            settle(table, Upkeep(table))
        assert (warnings_of(logs), table.unverified_height) == (["record table: rebuilding"], 0)
        assert len(read) == (kind != "sums")
        check_table(table, history.rows)
    with capture_logs() as logs:
        opened(history.node, tmp_path).close()
    assert logs == []


@pytest.mark.parametrize("finder", ["query", "scrub"])
async def test_damage_that_leaves_no_trace_in_the_file_status_is_found(history, tmp_path, monkeypatch, finder):
    monkeypatch.setattr(catalogue, "_stamp_of", lambda _: 1)
    with closing(opened(history.node, tmp_path)) as table:
        (path,) = (tmp_path / "closed").iterdir()
        path.write_bytes(bytes(path.stat().st_size))
        if finder == "query":
            with pytest.raises(StoreError, match="cannot be read"):
                count(table)
        else:
            later_ms = upkeep.clock.now_ms() + upkeep.SCRUB_INTERVAL_MS
            monkeypatch.setattr(upkeep.clock, "now_ms", lambda: later_ms)
        settle(table, Upkeep(table))
        check_table(table, history.rows)


async def test_a_file_that_cannot_be_repaired_is_never_answered_from(history, tmp_path, monkeypatch):
    with closing(opened(history.node, tmp_path)) as table:
        rewrite(next((tmp_path / "closed").iterdir()))
        count(table)
        with monkeypatch.context() as patch, capture_logs() as logs:
            patch.setattr(history.node.store._store, "body", lambda _: None)
            settle(table, Upkeep(table))
        assert warnings_of(logs) == ["record table: rebuilding", "record table: update failed"]
        with pytest.raises(StoreError, match="is being repaired"):
            count(table)


CATALOGUE_EDITS = [
    "DELETE FROM file WHERE name LIKE 'closed/%'",
    "DELETE FROM progress",
    "INSERT INTO file SELECT name || n, entry FROM file, (SELECT 1 AS n UNION SELECT 2) WHERE name LIKE 'sums/%'",
    "UPDATE file SET entry = 'x'",
    "ALTER TABLE file RENAME entry TO other",
    "overwritten",
]


@pytest.mark.slow
@pytest.mark.parametrize("edit", CATALOGUE_EDITS)
async def test_an_edited_catalogue_is_discarded(history, tmp_path, edit):
    opened(history.node, tmp_path).close()
    path = tmp_path / catalogue.CATALOGUE_NAME
    if edit == "overwritten":
        path.write_bytes(b"x" * 9000)
    else:
        with closing(sqlite3.connect(path)) as db, db:
            db.execute(edit)
    with capture_logs() as logs, closing(opened(history.node, tmp_path)) as table:
        check_table(table, history.rows)
    assert warnings_of(logs) == ["record table: rebuilding"]


@pytest.mark.parametrize("other", ["secret", "chain", "blocks", "format"])
async def test_a_table_that_is_not_this_nodes_is_rebuilt(history, tmp_path, monkeypatch, other):
    opened(history.node, tmp_path, secret=b"forged" if other == "secret" else SECRET).close()
    if other == "chain":
        history.node.genesis = msgspec.structs.replace(history.node.genesis, name="other")
    elif other == "blocks":
        history = History(seed=8)
        await history.add_block(0)
    elif other == "format":
        monkeypatch.setattr(catalogue, "TABLE_FORMAT", catalogue.TABLE_FORMAT + 1)
    with capture_logs() as logs, closing(opened(history.node, tmp_path)) as table:
        check_table(table, history.rows)
    assert warnings_of(logs) == ["record table: rebuilding"]


def write_legacy_table(directory):
    """Leave what release 1.0.0 leaves when it is killed. Only the names matter, because nothing of it is read."""
    (directory / "scratch").mkdir()
    for name in (LEGACY_DATABASE, f"{LEGACY_DATABASE}.wal", "scratch/rows.csv"):
        (directory / name).write_bytes(b"1.0.0")


async def test_the_table_of_release_1_0_0_is_replaced_once_the_new_one_is_complete(history, tmp_path):
    write_legacy_table(tmp_path)
    with closing(RecordTable(history.node.store, history.node.genesis, tmp_path)) as table:
        assert table.step()
        assert (tmp_path / LEGACY_DATABASE).exists()
        settle(table, Upkeep(table))
        check_table(table, history.rows)
        assert (table.progress.from_height, count(table)) == (1, sum(row.counts for row in history.rows))
    assert [*tmp_path.glob("records.*"), *tmp_path.glob("scratch/*")] == []


@pytest.mark.parametrize("has_records", [False, True])
async def test_an_unreachable_archive_leaves_no_hidden_gap(history, tmp_path, monkeypatch, has_records):
    write_legacy_table(tmp_path)
    node, read_block = history.node, partitions.read_block
    table = RecordTable(node.store, node.genesis, tmp_path)
    if has_records:
        table.step()
    await history.add_block(0)
    floor = history.rows[-1].height
    node.store.write(WriteBatch([(DROPPED, encode(DroppedBlocksRow(floor, floor)))]))

    def read_unless_archived(store, block_id):
        block = read_block(store._store, block_id)
        if block.sealed.header.height < floor:
            raise ArchiveUnavailable("the archive is unreachable")
        return block

    monkeypatch.setattr(partitions, "read_block", read_unless_archived)
    if has_records:
        with pytest.raises(ArchiveUnavailable):
            table.step()
    else:
        settle(table, Upkeep(table))
        assert (table.progress.from_height, table.progress.height) == (floor, node.engine.final.height)
    check_table(table, history.rows)
    assert (tmp_path / LEGACY_DATABASE).exists()
    table.close()


async def test_records_that_do_not_match_their_header_are_not_added(history, tmp_path, monkeypatch):
    encode_batch = duckdb_import._encode_batch
    monkeypatch.setattr(duckdb_import, "_encode_batch", lambda *args: encode_batch(*args).partition(b"\n")[2])
    with closing(RecordTable(history.node.store, history.node.genesis, tmp_path)) as table:
        with pytest.raises(StoreDamaged, match="do not match the block headers"):
            settle(table, Upkeep(table))
        assert count(table) == 0


@pytest.mark.slow
async def test_a_large_block_is_added_closed_and_summed_within_the_memory_limit(history, tmp_path, monkeypatch):
    """The table of a chain that had 110,000 records in a block once stood still for ever."""
    read_batch, copies = partitions.FinalBlocks.read_batch, 20_000

    def multiplied(*args, **kwargs):
        batch = read_batch(*args, **kwargs)
        if batch.heights[:1] == [history.rows[0].height]:
            batch.csv.write_bytes(batch.csv.read_bytes() * copies)
            batch.rows *= copies
        return batch

    monkeypatch.setattr(partitions.FinalBlocks, "read_batch", multiplied)
    with closing(opened(history.node, tmp_path)) as table:
        closed, _ = table.catalogue().snapshot.records
        assert (closed.is_closed, closed.rows, table.progress.summed_height > 0) == (True, 12 * copies, True)


async def test_the_last_disk_space_is_left_to_the_ledger(history, tmp_path, monkeypatch):
    with closing(opened(history.node, tmp_path)) as table:
        await history.add_block(0)
        with monkeypatch.context() as patch:
            patch.setattr(record_table, "free_bytes", lambda _: record_table.FREE_BYTES_MIN - 1)
            with pytest.raises(StoreError, match="not enough disk space"):
                table.step()
            check_table(table, history.rows)
        assert not table.step()
        assert count(table) == sum(row.counts for row in history.rows)


async def test_a_failed_commit_leaves_no_file(history, tmp_path, monkeypatch):
    def fail(*_):
        raise sqlite3.OperationalError("database or disk is full")

    with closing(RecordTable(history.node.store, history.node.genesis, tmp_path)) as table:
        with monkeypatch.context() as patch:
            patch.setattr(catalogue.Catalogue, "_commit", fail)
            with pytest.raises(StoreError, match="disk is full"):
                table.step()
        assert list(tmp_path.glob("*/*")) == []
        settle(table, Upkeep(table))
        check_table(table, history.rows)


async def test_an_invalid_query_discards_nothing(history, tmp_path, monkeypatch):
    with closing(opened(history.node, tmp_path)) as table:
        read = bodies_read(history.node, monkeypatch)
        with pytest.raises(StoreError, match="cannot be read"):
            table.read("SELECT caller FROM record")
        settle(table, Upkeep(table))
        assert (read, table.unverified_height) == ([], 0)


async def test_a_running_query_is_interrupted_at_the_time_limit(history, tmp_path, monkeypatch):
    with closing(opened(history.node, tmp_path)) as table:
        with monkeypatch.context() as patch:
            patch.setattr(record_table, "QUERY_LIMIT_S", 0.1)
            with pytest.raises(StoreError, match=r"time limit of 0\.1 seconds"):
                table.read(ENDLESS)
        check_table(table, history.rows)


async def test_closing_interrupts_queries_and_ends_all_work(history):
    table, started = opened(history.node, None), threading.Event()
    directory = table.catalogue().directory

    def query():
        with table.session() as session:
            started.set()
            session.rows(ENDLESS)

    running = asyncio.create_task(asyncio.to_thread(query))
    await asyncio.to_thread(started.wait, 60)
    table.close()
    with pytest.raises(StoreError, match="the node is stopping"):
        await running
    with pytest.raises(StoreError, match="the node is stopping"):
        count(table)
    assert (table.step(), Upkeep(table).step(), directory.exists()) == (False, False, False)


async def test_an_idle_table_has_no_connection(history, tmp_path, monkeypatch):
    with closing(opened(history.node, tmp_path)) as table:
        assert table._open.connections._idle
        monkeypatch.setattr(connections, "IDLE_S", 0.0)
        table.step()
        Upkeep(table).step()
        assert table._open.connections._idle == []


def test_the_table_yields_to_a_busy_node():
    assert [round(share_beside(node_share), 2) for node_share in (0.0, 0.5, 0.9, 2.0)] == [0.6, 0.35, 0.1, 0.1]
