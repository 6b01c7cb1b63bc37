"""Snapshots share what they have read, but only if they see the same contents."""

from contextlib import closing, contextmanager

import pytest

from ledgerd.carrier.billing.legs.call_database import CallDatabase


@pytest.fixture
def tables():
    with closing(CallDatabase(None, bytes(32), "alpha", 1_000)) as database:
        yield database


def advance(tables, height):
    with tables.transaction():
        tables.db.execute("UPDATE book.about SET height = ?", [height])


def read_height(tables):
    with tables.snapshot() as snapshot:
        return snapshot.read_position().height


def test_a_result_is_shared_until_any_kind_of_commit(tables):
    def remember(value):
        with tables.snapshot() as snapshot:
            return snapshot.remember("key", lambda: value)

    assert (remember(1), remember(2)) == (1, 1)
    advance(tables, 5)
    assert remember(3) == 3
    tables.mark_synced(5)
    assert remember(4) == 4
    tables.skip_empty_blocks(6, 1_000)
    assert remember(5) == 5


def test_an_older_snapshot_and_a_newer_one_keep_their_own_results(tables):
    with tables.snapshot() as older:
        advance(tables, 5)
        assert (tables.read_position().height, older.read_position().height, read_height(tables)) == (5, 0, 5)


def test_a_snapshot_that_a_commit_overtakes_does_not_get_older_results(tables, monkeypatch):
    assert read_height(tables) == 0
    begin = tables._begin

    @contextmanager
    def commit_and_begin():
        advance(tables, 5)
        with begin() as cursor:
            yield cursor

    monkeypatch.setattr(tables, "_begin", commit_and_begin)
    assert read_height(tables) == 5


def test_a_snapshot_that_begins_before_the_writer_has_discarded_the_results_does_not_get_them(tables, monkeypatch):
    assert read_height(tables) == 0
    connection = tables.db
    heights = []

    class ReadingAfterEachStatement:
        cursor = connection.cursor

        def execute(self, *arguments):
            connection.execute(*arguments)
            heights.append(read_height(tables))

    with monkeypatch.context() as patch:
        patch.setattr(tables, "db", ReadingAfterEachStatement())
        tables.skip_empty_blocks(5, 1_000)
    assert heights == [5]
