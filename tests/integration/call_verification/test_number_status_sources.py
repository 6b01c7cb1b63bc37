"""Where a carrier keeps the status of its numbers: a file, a database, a service of its own."""

import sqlite3
from contextlib import AsyncExitStack, closing
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from ledger.errors import ConfigError
from ledgerd.call_verification.number_status import NumberStatus
from ledgerd.call_verification.sent_calls import SentCalls
from ledgerd.call_verification.service import number_status_sources
from ledgerd.call_verification.service.number_responder import NumberResponder
from ledgerd.call_verification.service.number_status_sources import use_number_status_source
from tests.kits.waiting import until

ANNA, PORTED = "442079460101", "442079460102"
EXCLUSIVE = NumberStatus(is_exclusive=True)
TO_BETA = NumberStatus(False, frozenset({"beta"}))


@pytest.fixture
def responder() -> NumberResponder:
    async def may_lack_calls() -> bool:
        return False

    return NumberResponder(SentCalls(), may_lack_calls, lambda _digits: True)


async def test_a_file_is_read_again_when_it_changes(responder, tmp_path: Path, monkeypatch):
    monkeypatch.setattr(number_status_sources, "POLL_INTERVAL_S", 0.01)
    path = tmp_path / "numbers.csv"
    path.write_text(f"number,status,member\n+4420,exclusive,\n+{PORTED},ported,beta\n")
    async with AsyncExitStack() as stack:
        use_number_status_source(stack, str(path), responder)
        assert [await responder.find_status(one) for one in (ANNA, PORTED, "49")] == [EXCLUSIVE, TO_BETA, None]
        path.write_text("number,status\n+4420,exklusiv\n")
        (tmp_path / "next.csv").write_text(f"number,status,member\n+{ANNA},ported,beta\n")
        (tmp_path / "next.csv").replace(path)

        async def is_ported():
            return await responder.find_status(ANNA) == TO_BETA

        await until(is_ported)


@pytest.mark.parametrize("is_number", [True, False])
async def test_database_is_queried_on_each_lookup(responder, tmp_path: Path, is_number: bool):
    path = tmp_path / "numbers.db"
    with closing(sqlite3.connect(path)) as database:
        database.execute(
            f"CREATE TABLE numbers (number {'INTEGER' if is_number else 'TEXT'}, status TEXT, member TEXT)"
        )
        rows = [("4420" if is_number else "+4420", "exclusive", None), (PORTED, "ported", "beta")]
        database.executemany("INSERT INTO numbers VALUES (?, ?, ?)", rows)
        database.commit()
        async with AsyncExitStack() as stack:
            use_number_status_source(stack, str(path), responder)
            assert [await responder.find_status(one) for one in (ANNA, PORTED, "49")] == [EXCLUSIVE, TO_BETA, None]
            database.execute("UPDATE numbers SET status = 'roaming'")
            database.commit()
            assert await responder.find_status(ANNA) == NumberStatus(is_exclusive=False)


@pytest.mark.parametrize("number", ["+44 20 7946 0101", "00442079460101", "020 7946 0101"])
async def test_a_database_with_numbers_that_would_never_be_found_is_refused(responder, tmp_path: Path, number: str):
    path = tmp_path / "numbers.db"
    with closing(sqlite3.connect(path)) as database:
        database.execute("CREATE TABLE numbers (number TEXT, status TEXT, member TEXT)")
        database.executemany("INSERT INTO numbers VALUES (?, 'exclusive', NULL)", [(number,), ("+4420",)])
        database.commit()
    async with AsyncExitStack() as stack:
        with pytest.raises(ConfigError, match="invalid number format in 1 row"):
            use_number_status_source(stack, str(path), responder)


async def test_http_source_is_cached_and_its_failures_give_no_status(responder):
    asked: list[str] = []
    answers: dict[str, Any] = {
        f"+{ANNA}": {"status": "exclusive"},
        f"+{PORTED}": {"status": "ported", "member": "beta"},
        "+1": {"status": None},
        "+2": {"status": "exclusiv"},
        "+3": ["exclusive"],
    }

    async def answer(request: web.Request) -> web.Response:
        asked.append(request.query["number"])
        if asked[-1] not in answers:
            return web.Response(status=500)
        return web.json_response(answers[asked[-1]])

    app = web.Application()
    app.router.add_get("/status", answer)
    server = TestServer(app)
    async with AsyncExitStack() as stack:
        await server.start_server()
        stack.push_async_callback(server.close)
        use_number_status_source(stack, str(server.make_url("/status")), responder)
        found = [await responder.find_status(one) for one in (ANNA, PORTED, "1", "2", "3", "4", ANNA)]
        assert found == [EXCLUSIVE, TO_BETA, None, None, None, None, EXCLUSIVE]
        # An answer is kept for some seconds.
        assert asked.count(f"+{ANNA}") == 1
        await server.close()
        assert await responder.find_status("44") is None


@pytest.mark.parametrize("content", [None, b"\xff\xfe", b"SQLite format 3\0", b"number\n"])
async def test_unreadable_source_is_a_config_error(responder, tmp_path: Path, content):
    path = tmp_path / "numbers"
    if content is not None:
        path.write_bytes(content)
    async with AsyncExitStack() as stack:
        with pytest.raises(ConfigError):
            use_number_status_source(stack, str(path), responder)
