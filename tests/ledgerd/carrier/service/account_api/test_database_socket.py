"""Requests to the socket of ``ledger-settle run``."""

import socket
from contextlib import closing
from pathlib import Path

import pytest

from ledger.errors import StoreError
from ledgerd.base.runtime.control_socket import SOCKET_NAME
from ledgerd.carrier.billing.legs import call_database
from ledgerd.carrier.service.account_api import database_copy, database_socket
from ledgerd.carrier.service.account_api.database_socket import (
    DatabaseRequest,
    open_database,
    request_database,
    serve_socket,
)
from tests.kits.waiting import wait_until
from tests.ledgerd.carrier.settlement.live_days import follow
from tests.ledgerd.rating.days import make_day


def test_silent_client_does_not_block_others(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(database_socket, "CLIENT_TIMEOUT_S", 0.2)
    monkeypatch.setattr(database_socket, "RESPONSE_TIMEOUT_S", 5.0)
    ours, _ = follow(make_day(77, lambda _: 0, calls=10, common_ids=1.0), steps=1)
    with (
        serve_socket(tmp_path, ours.tables),
        socket.socket(socket.AF_UNIX) as silent,
    ):
        silent.connect(str(tmp_path / SOCKET_NAME))
        assert request_database(tmp_path, DatabaseRequest()).time_ms == ours.tables.read_position().time_ms


def test_missing_database_error_says_how_to_name_another(tmp_path: Path) -> None:
    with pytest.raises(StoreError, match="the settlement database does not exist yet") as caught:
        request_database(tmp_path, DatabaseRequest())
    assert "--folder" in caught.value.hint


def test_a_command_reads_the_running_database_without_a_copy(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(call_database, "BATCH_ROWS", 7)
    local = follow(make_day(77, lambda _: 0, calls=40, common_ids=1.0), steps=1)[0].tables
    query = "SELECT *, start::DATE, [1], 'x'::BLOB FROM book.call_row WHERE partner = $name ORDER BY ALL"
    expected = local.fetch_rows(query, {"name": "bravo"})
    with serve_socket(tmp_path, local), open_database(tmp_path) as remote:
        assert not list(tmp_path.glob("*.duckdb"))
        assert remote.differences() == local.differences()
        with remote.snapshot() as snapshot:
            local.db.execute("DELETE FROM book.settled")
            assert next(snapshot.fetch_batches(query, {"name": "bravo"})) == expected[:7]
            assert [row for rows in snapshot.fetch_batches(query, {"name": "bravo"}) for row in rows] == expected
        assert remote.fetch_rows("SELECT count(*) FROM book.settled") == [(0,)]
        for refused in ("DELETE FROM book.record", "SELECT 1; DROP TABLE book.seen", "SELECT missing"):
            with pytest.raises(StoreError, match="cannot read the settlement database"):
                remote.fetch_rows(refused)
    with pytest.raises(StoreError, match="has stopped"):
        remote.read_position()


class EndlessReader(call_database.LocalReader):
    """Its copy creates a file, and then runs until it is interrupted."""

    def _create_empty_copy(self, path):
        path.touch()
        self._copy_cursors[path].execute("SELECT sum(hash(range)) FROM range(1e15::BIGINT)")


@pytest.fixture
def tables(tmp_path, monkeypatch):
    monkeypatch.setattr(database_copy, "REPORT_INTERVAL_S", 0.01)
    with closing(call_database.CallDatabase(tmp_path / "calls.duckdb", bytes(32), "alpha", 7)) as tables:
        yield tables


def test_service_shows_that_it_is_copying_and_stops_when_the_client_is_killed(tmp_path, tables):
    (tmp_path / "copy-0123456789abcdef.duckdb").touch()
    with serve_socket(tmp_path, EndlessReader(tables.db)):
        assert not list(tmp_path.glob("copy-*"))
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(tmp_path / SOCKET_NAME))
            client.sendall(b'{"copy": true}\n')
            assert [client.recv(1) for _ in range(3)] == [b" "] * 3
            wait_until(lambda: "there is no copy", lambda: list(tmp_path.glob("copy-*")))
        wait_until(lambda: "the copy remains", lambda: not list(tmp_path.glob("copy-*")))


def test_copy_without_progress_is_given_up(tmp_path, tables, monkeypatch):
    monkeypatch.setattr(database_copy, "STALL_TIMEOUT_S", 0.05)
    with (
        serve_socket(tmp_path, EndlessReader(tables.db)),
        pytest.raises(StoreError, match="has made no progress"),
        database_socket.temporary_copy(tmp_path),
    ):
        pass
    assert not list(tmp_path.glob("copy-*"))
