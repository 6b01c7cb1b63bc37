"""What ledger-settle run answers on its socket."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from ledger.errors import StoreError
from ledgerd.runtime.control_socket import SOCKET_NAME
from ledgerd.settlement.service import database_socket as serve_socket
from ledgerd.settlement.service.database_socket import DatabaseRequest, request_database
from tests.ledgerd.settlement.days import make_day
from tests.ledgerd.settlement.live_days import follow


def test_who_connects_and_says_nothing_does_not_keep_the_others_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(serve_socket, "CLIENT_TIMEOUT_S", 0.2)
    monkeypatch.setattr(serve_socket, "RESPONSE_TIMEOUT_S", 5.0)
    ours, _ = follow(make_day(77, lambda _: 0, calls=10, common_ids=1.0), steps=1)
    with (
        serve_socket.serve_socket(tmp_path, ours.tables),
        socket.socket(socket.AF_UNIX) as silent,
    ):
        silent.connect(str(tmp_path / SOCKET_NAME))
        assert request_database(tmp_path, DatabaseRequest()).time_ms == ours.tables.read_position().time_ms


def test_where_no_tables_are_it_is_said_how_to_name_others(tmp_path: Path) -> None:
    with pytest.raises(StoreError, match="there is no database yet") as caught:
        request_database(tmp_path, DatabaseRequest())
    assert "--folder" in caught.value.hint
