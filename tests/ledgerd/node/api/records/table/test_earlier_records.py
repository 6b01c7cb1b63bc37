"""During and after a backfill, the table has each record exactly once, whenever it was created."""

from contextlib import closing

import pytest

from consensus.rows import BACKFILL, BackfillRow
from ledger.codec import encode
from ledger.storage.store import WriteBatch
from ledgerd.node.api.records.table import partitions
from ledgerd.node.api.records.table.upkeep import Upkeep
from tests.ledgerd.node.api.records.table.kit import check_table, files_on_disk, history_of, opened, search, settle


def backfilled_to(node, first_height):
    row = None if first_height == 1 else encode(BackfillRow(first_height, goal_height=1))
    node.store.write(WriteBatch([(BACKFILL, row)]))


@pytest.mark.parametrize("seed", range(3))
async def test_a_new_table_grows_backwards_with_the_backfill(seed, tmp_path, monkeypatch):
    monkeypatch.setattr(partitions, "PARTITION_RECORDS", 30)
    history = await history_of(seed, 9)
    node, last_height = history.node, history.rows[-1].height
    backfilled_to(node, last_height)
    with closing(opened(node, tmp_path / "grown")) as table:
        for first_height in [*range(last_height, 1, -7), 1]:
            backfilled_to(node, first_height)
            settle(table, Upkeep(table, None, node.clock))
            assert table.progress.from_height >= first_height
            check_table(table, history.rows)
        assert table.progress.from_height == 1
        with closing(opened(node, tmp_path / "whole")) as whole:
            assert search(table, {"counts": "any"}) == search(whole, {"counts": "any"})


async def test_a_kept_table_waits_for_its_next_block(tmp_path):
    history = await history_of(1, 4)
    node = history.node
    opened(node, tmp_path).close()
    files, kept = files_on_disk(tmp_path), list(history.rows)
    for _ in range(2):
        await history.add_block(0)
    backfilled_to(node, history.rows[-1].height)
    with closing(opened(node, tmp_path)) as table:
        assert files_on_disk(tmp_path) == files
        assert len(search(table, {"counts": "any"})) == len(kept)
        backfilled_to(node, 1)
        settle(table, Upkeep(table, None, node.clock))
        assert len(search(table, {"counts": "any"})) == len(history.rows)
        check_table(table, history.rows)
