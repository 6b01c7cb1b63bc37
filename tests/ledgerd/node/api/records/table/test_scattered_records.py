"""A page of the worst calls has the same records, whether they are read from transactions or from the table."""

from contextlib import closing
from random import Random

import pytest

from ledger.storage.leveldb import LevelStore
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.node.api.records import scattered_records, search_pages
from tests.integration import api_node
from tests.ledgerd.node.api.records.table.kit import opened, search
from tests.ledgerd.node.api.records.table.test_user_records import HistoryWithUsers

LIMIT = 40


@pytest.mark.slow
@pytest.mark.usefixtures("small_limits")
async def test_records_from_transactions_equal_those_of_the_table(tmp_path, monkeypatch):
    from_transactions = {}

    def read_scattered(store, places):
        records = scattered_records.read_scattered(store, places)
        from_transactions.update(records)
        return records

    monkeypatch.setattr(search_pages, "read_scattered", read_scattered)
    with closing(LevelStore(tmp_path / "data")) as store:
        monkeypatch.setattr(api_node, "MemoryStore", lambda: store)
        history, draw = HistoryWithUsers(3), Random(3)
        for size in (5, 60, 5, 5, 60, 5):
            await history.add_block(draw.choice([0, 0, HOUR_MS, DAY_MS]), size)
        with closing(opened(history.node, tmp_path / "records")) as table:
            rated = [each for each in search(table, {"counts": "any"}) if each["mos_milli"]]
            expected = sorted(rated, key=lambda each: (each["mos_milli"], each["height"], each["index"]))
            assert {(each["counts"], each["is_user_record"]) for each in expected} == {
                (True, False),
                (True, True),
                (False, False),
            }
            assert not from_transactions

            assert search(table, {"counts": "any"}, "worst", LIMIT) == expected
            assert len(from_transactions) == len(expected)

            from_transactions.clear()
            monkeypatch.setattr(scattered_records, "READ_BYTES_MAX", 12_000)
            assert search(table, {"counts": "any"}, "worst", LIMIT) == expected
            assert 0 < len(from_transactions) < len(expected)
