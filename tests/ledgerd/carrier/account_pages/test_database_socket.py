"""Requests to the socket of ``ledger-settle run``."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest
from msgspec.structs import replace

from ledger.errors import StoreError
from ledgerd.base.runtime.control_socket import SOCKET_NAME
from ledgerd.carrier.account_pages import database_socket
from ledgerd.carrier.account_pages.database_socket import DatabaseRequest, open_database, request_database, serve_socket
from ledgerd.carrier.billing.legs import call_database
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


def test_client_falls_back_to_a_copy_if_the_service_lacks_queries(tmp_path, monkeypatch) -> None:
    """Release 1.0.0 ignores the field ``queries``."""
    local, answer = (
        follow(make_day(77, lambda _: 0, calls=20, common_ids=1.0), steps=1)[0].tables,
        database_socket.answer_request,
    )
    monkeypatch.setattr(
        database_socket, "answer_request", lambda request, *more: answer(replace(request, queries=False), *more)
    )
    with serve_socket(tmp_path, local), open_database(tmp_path) as copy:
        assert copy.read_position() == local.read_position()
    assert not list(tmp_path.glob("*.duckdb"))
