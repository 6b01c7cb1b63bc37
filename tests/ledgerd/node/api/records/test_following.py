"""The pages of the stream of records, against the history from which the chain was made."""

from random import Random

import pytest

from ledgerd.node.api.records import following
from tests.ledgerd.node.api.records.table.test_user_records import HistoryWithUsers, is_users

CHAIN = "0123456789abcdef"


def read_page(history, cursor):
    final_height = history.node.engine.final.height
    after = following.parse_cursor(cursor, CHAIN, final_height)
    page = following.Page(CHAIN, after, "")
    page.fill(history.node.store, after.next_height, final_height)
    return page.records, page.end.text(CHAIN)


@pytest.mark.parametrize("page_records", [1, 7, 2_000])
async def test_each_record_that_counts_arrives_once_wherever_the_reader_resumes(monkeypatch, page_records):
    monkeypatch.setattr(following, "PAGE_RECORDS", page_records)
    history, draw = HistoryWithUsers(3), Random(page_records)
    for _ in range(8):
        await history.add_block(0)
    counted = [row for row in history.rows if row.counts]
    assert len(history.rows) > len(counted) > sum(map(is_users, counted)) > 0

    got, cursor = [], "0"
    while cursor != f"{CHAIN}-{history.node.engine.final.height}":
        records, cursor = read_page(history, cursor)
        # A reader that is killed has processed only the beginning of its page.
        if records and draw.random() < 0.6:
            records = records[: draw.randint(1, len(records))]
            cursor = records[-1].cursor
        got += records
    assert [(each.tx_id, each.index, each.setup_ms, each.is_user_record) for each in got] == [
        (row.tx_id, row.index, row.record.setup_ms, is_users(row)) for row in counted
    ]
    assert read_page(history, got[-1].cursor)[0] == []
