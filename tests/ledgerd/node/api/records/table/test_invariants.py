"""Every final record is in the table exactly once and the sums equal a scan: at every step, and after any crash."""

import csv
import io
import re
import shutil
from collections import Counter
from random import Random

import duckdb
import pytest
from structlog.testing import capture_logs

from ledger.errors import FieldError, StoreError
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.audit.archive.storage import FolderStorage, open_storage
from ledgerd.node.api.records import downloads
from ledgerd.node.api.records.filters import read_filters
from ledgerd.node.api.records.parquet_export import find_part
from ledgerd.node.api.records.table.catalogue import Catalogue
from ledgerd.node.api.records.table.record_table import RecordTable
from ledgerd.node.api.records.table.upkeep import Retention, Upkeep
from tests.kits.manual import read_page
from tests.ledgerd.node.api.records.table import kit

pytestmark = pytest.mark.usefixtures("small_limits")


def random_query(draw, rows):
    widths = [1, HOUR_MS, DAY_MS]
    low, high = sorted(draw.choice(rows).record.setup_ms // width * width for width in draw.choices(widths, k=2))
    choices = {
        "from": str(low),
        "until": str(high + draw.choice(widths)),
        "carrier": "carrier-b",
        "sip": "2xx",
        "mos_method": draw.choice(["none", "g107"]),
        "counts": draw.choice(["no", "any"]),
        "talk_above": "30",
    }
    return {name: value for name, value in choices.items() if draw.random() < (0.8 if len(value) == 13 else 0.2)}


@pytest.mark.slow
async def test_queries_equal_a_scan_while_the_table_grows_and_is_pruned(tmp_path):
    history, draw = kit.History(seed=1), Random(1)
    table = RecordTable(history.node.store, history.node.genesis, tmp_path)
    upkeep, was_compacted = Upkeep(table, Retention(keep_ms=2 * DAY_MS), history.node.clock), False
    for after_ms in [0, 0, 0, HOUR_MS, 0, 0, DAY_MS] * 4:
        await history.add_block(after_ms)
        while table.step():
            pass
        for _ in range(draw.randrange(4)):
            upkeep.step()
        was_compacted |= any(file.is_compacted for file in table.catalogue().snapshot.sums)
        rows = [row for row in history.rows if row.height >= table.progress.from_height]
        kit.check_figures(table, rows, random_query(draw, rows), [draw.choice(["carrier", "minute", "hour", "day"])])
    kit.settle(table, upkeep)
    kit.check_table(table, history.rows)
    assert was_compacted
    assert 1 < table.progress.from_height < history.rows[-1].height
    assert any(not row.counts for row in history.rows)
    assert kit.files_on_disk(tmp_path) == {file.name for file in table.catalogue().snapshot.files}
    table.close()


@pytest.mark.slow
async def test_pages_and_downloads_keep_their_order_across_partitions(tmp_path, monkeypatch):
    history, draw = await kit.history_of(seed=2, blocks=12), Random(2)
    table = kit.opened(history.node, tmp_path)
    assert sum(file.is_closed for file in table.catalogue().snapshot.records) > 1
    keys = {
        "newest": lambda row: (-row.record.setup_ms, -row.height, -row.index),
        "oldest": lambda row: (row.record.setup_ms, row.height, row.index),
        "worst": lambda row: (row.record.quality.mean.mos_milli, row.height, row.index),
    }
    for order, key in keys.items():
        for query in ({"counts": "any"}, random_query(draw, history.rows)):
            rows = [row for row in kit.matching(history.rows, query) if order != "worst" or row.record.quality]
            actual = [(record["tx_id"], record["index"]) for record in kit.search(table, query, order, limit=31)]
            assert actual == [(row.tx_id, row.index) for row in sorted(rows, key=key)]
    monkeypatch.setattr(downloads, "PART_RECORDS", 45)
    height, last, places = 0, table.progress.height, []
    while height < last:
        with table.query() as session:
            part, height = downloads.make_part(session, read_filters({"counts": "any"}, ()), "csv", height, last)
        with io.TextIOWrapper(part) as text:
            lines = csv.DictReader(text, list(downloads.EXPORTED_COLUMNS))
            places += [(line["tx_id"], int(line["index"])) for line in lines]
    assert places == [(row.tx_id, row.index) for row in history.rows]
    table.close()


@pytest.mark.slow
async def test_a_crash_before_or_after_any_commit_loses_and_repeats_nothing(tmp_path, monkeypatch):
    """Each copy of the directory is what a node that is killed at that moment leaves."""
    history, copies, commit = kit.History(seed=3), [], Catalogue._commit
    for after_ms in (0, 0, DAY_MS, 0, 0, DAY_MS):
        await history.add_block(after_ms, size=25)
    retention = Retention(DAY_MS, FolderStorage(tmp_path / "archive"))

    def copy_around(catalogue, *arguments):
        copies.append(shutil.copytree(tmp_path / "records", tmp_path / f"before-{len(copies)}"))
        commit(catalogue, *arguments)
        copies.append(shutil.copytree(tmp_path / "records", tmp_path / f"after-{len(copies)}"))

    with monkeypatch.context() as patch:
        patch.setattr(Catalogue, "_commit", copy_around)
        table = kit.opened(history.node, tmp_path / "records", retention)
    final, archived = table.progress, retention.archive.names()
    table.close()
    assert final.dropped_height
    for copy in copies:
        with capture_logs() as logs:
            table = kit.opened(history.node, copy, retention)
        kit.check_table(table, history.rows)
        assert (table.progress.from_height, table.progress.height) == (final.from_height, final.height)
        assert kit.files_on_disk(copy) == {file.name for file in table.catalogue().snapshot.files}
        assert [log for log in logs if log["log_level"] != "info"] == []
        table.close()
    assert retention.archive.names() == archived


async def test_a_partition_is_dropped_only_once_the_archive_has_it(tmp_path, monkeypatch):
    history = kit.History(seed=4)
    for after_ms in (0, 0, DAY_MS, 3 * DAY_MS):
        await history.add_block(after_ms)
    archive = open_storage(f"memory://{tmp_path.name}")
    table = RecordTable(history.node.store, history.node.genesis, tmp_path / "records")
    upkeep = Upkeep(table, Retention(DAY_MS, archive), history.node.clock)
    with monkeypatch.context() as patch:
        patch.setattr("ledgerd.audit.archive.storage.upload", lambda *_: 1 / 0)
        while table.step() or upkeep.step() or upkeep.step():
            pass
        with pytest.raises(StoreError, match="division by zero"):
            upkeep.archive_step()
        assert (upkeep.step(), table.progress.from_height) == (False, 1)
    kit.settle(table, upkeep)
    kit.check_table(table, history.rows)
    for name in archive.names():
        with archive.open_file(name) as file:
            (tmp_path / name).write_bytes(file.read(1 << 20))
    moved = duckdb.sql(f"""SELECT tx_id, "index" FROM '{tmp_path}/*.parquet' ORDER BY position""").fetchall()
    kept = table.read('SELECT tx_id, "index" FROM record ORDER BY position')
    (sql,) = re.findall(r"```sql\n(.+?)```", read_page("records"), flags=re.DOTALL)
    calls = Counter(row.member for row in history.rows[: len(moved)] if row.counts)
    assert [row[:2] for row in duckdb.sql(sql.replace("s3://bucket/calls", str(tmp_path))).fetchall()] == sorted(
        calls.items()
    )
    assert moved
    assert moved + kept == [(row.tx_id, row.index) for row in history.rows]
    with pytest.raises(FieldError, match="past the retention period"), table.query() as session:
        find_part(session, history.rows[0].height, table.progress.height, 10)
    table.close()


async def test_a_query_keeps_the_files_that_retention_drops_meanwhile(tmp_path):
    history = kit.History(seed=5)
    for after_ms in (0, 3 * DAY_MS):
        await history.add_block(after_ms)
    table = kit.opened(history.node, tmp_path)
    with table.query() as session:
        kit.settle(table, Upkeep(table, Retention(DAY_MS), history.node.clock))
        assert table.progress.dropped_height
        assert session.rows(f"SELECT count(*) FROM {session.source(session.snapshot.records)}") == [
            (len(history.rows),)
        ]
    assert list((tmp_path / "closed").iterdir()) == []
    table.close()
