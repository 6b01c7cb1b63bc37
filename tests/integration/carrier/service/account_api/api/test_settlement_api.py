"""Settlement results through the node's API: access control and empty results."""

import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from ledgerd.base.runtime.control_socket import SOCKET_NAME
from ledgerd.base.runtime.keyfile import new_token
from ledgerd.carrier.service.account_api import page_signing
from ledgerd.carrier.service.account_api.database_socket import serve_socket
from ledgerd.carrier.service.account_api.page_requests import page_requester
from ledgerd.carrier.service.account_api.page_service import _REASONS
from tests.integration.node.api.api_kit import Api, serving
from tests.integration.node.api.messages.kit import OPENED
from tests.integration.settle_pages_kit import pages_of
from tests.ledgerd.carrier.settlement.live_days import Carrier, follow
from tests.ledgerd.rating.days import make_day

SETTLE, KEPT = new_token("analyst", ["settle"])
ENDED, ENDED_KEPT = new_token("before", ["settle"], ends_ms=1)
OTHER, OTHER_KEPT = new_token("proxy", ["submit", "private"])
TOKENS = [KEPT, ENDED_KEPT, OTHER_KEPT]
DAY = "/v1/settlement?period=2026-12-10"


@pytest.fixture(scope="module")
def ours() -> Carrier:
    ours, _ = follow(make_day(77, lambda _: 41_200, calls=60, common_ids=0.5), steps=1)
    # Records of a chain have longer places than those that are made up.
    for table, column in (("settled", "record_ours"), ("settled", "record_theirs"), ("record", "place")):
        ours.tables.db.execute(
            f"UPDATE book.{table} SET {column} = sha256({column}) || '/3' WHERE {column} IS NOT NULL"
        )
    return ours


@pytest.fixture
def folder(tmp_path: Path, ours: Carrier) -> Iterator[Path]:
    (tmp_path / "settle").mkdir()
    with serve_socket(tmp_path / "settle", ours.tables, pages_of(ours, tmp_path / "settle")):
        yield tmp_path / "settle"


async def ask(api: Api, path: str, token: str = SETTLE) -> tuple[int, dict[str, object]]:
    return await api.get(path, **({"Authorization": f"Bearer {token}"} if token else {}))


async def test_an_analyst_sees_a_day_and_each_of_its_calls(tmp_path: Path, folder: Path) -> None:
    async with serving(tmp_path, tokens=TOKENS, settlement=page_requester(folder)) as api:
        for path in (
            DAY,
            f"{DAY}&partner=bravo&order=largest&trunk=a&destination=b",
            "/v1/settlement?period=2026-12",
            "/v1/settlement",
        ):
            status, found = await ask(api, path)
            assert status == 200, found
        _, found = await ask(api, DAY)
        assert found["member_id"] == "alfa"
        differences = found["differences"]
        assert isinstance(differences, list)
        assert differences
        for call in differences:
            assert await ask(api, f"/v1/settlement/calls/{call['record_ours'] or call['record_theirs']}") == (200, call)


async def test_the_session_names_the_token_and_the_member(tmp_path: Path, folder: Path) -> None:
    async with serving(tmp_path, tokens=TOKENS, settlement=page_requester(folder)) as api:
        session = {"name": "analyst", "roles": ["read", "settle", "settle-read"], "member_id": "alfa"}
        session["own_records"] = ""
        session["steps"] = ["approve", "dispute", "offer", "propose"]
        assert await ask(api, "/v1/settlement/session") == (200, session)
        for path in ("accounts", "unpriced", "transit", "statements?digest=abcd"):
            assert (await ask(api, f"/v1/settlement/{path}"))[0] == 200


async def test_differences_are_paged(tmp_path: Path, folder: Path) -> None:
    async with serving(tmp_path, tokens=TOKENS, settlement=page_requester(folder)) as api:
        _, whole = await ask(api, DAY)
        _, first = await ask(api, DAY.replace("?", "/differences?") + "&limit=2")
        after = first["differences"][-1]["record_ours"] or first["differences"][-1]["record_theirs"]
        _, second = await ask(api, f"{DAY}&limit=2&after={after}")
        assert first["differences"] + second["differences"] == whole["differences"][:4]
        assert (second["differences_before"], second["differences_total"]) == (2, len(whole["differences"]))


async def test_slow_signing_returns_a_task_that_can_be_polled(
    tmp_path: Path, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_final = threading.Event()

    monkeypatch.setattr(page_signing, "open_dispute", lambda *_, **_more: is_final.wait(30) and OPENED)
    claim = {"partner": "bravo", "period": "2026-12", "reason": "duration"}
    async with serving(tmp_path, tokens=TOKENS, settlement=page_requester(folder)) as api:
        status, told = await api.post("/v1/settlement/disputes?wait=0", claim, Authorization=f"Bearer {SETTLE}")
        path = f"/v1/settlement/tasks/{told['task_id']}"
        assert (status, await ask(api, f"{path}?wait=0")) == (202, (202, told))
        is_final.set()
        for _ in range(2):
            status, found = await ask(api, path)
            assert (status, found["id"]) == (200, OPENED.id)
        assert (await ask(api, f"{path}0"))[0] == 404


@pytest.mark.parametrize(
    ("path", "status", "said"),
    [
        ("/v1/settlement?after=first", 400, "invalid record position"),
        ("/v1/settlement/differences?limit=2001", 400, "invalid number"),
        ("/v1/settlement?period=2026-13", 400, "invalid period"),
        ("/v1/settlement?partner=Bravo%20Ltd", 400, "no such partner"),
        ("/v1/settlement?partner=brawo", 409, "no such partner"),
        ("/v1/settlement/statements?digest=xyz", 400, "invalid digest"),
        ("/v1/settlement/statements/bravo/2026-12?draft=yes", 400, "must be true or false"),
        (f"/v1/settlement/calls/{'ab' * 32}/3/parties", 403, "role private"),
        ("/v1/settlement?order=random", 400, "invalid sort order"),
        ("/v1/settlement/calls/ab/3", 400, "invalid record position"),
        (f"/v1/settlement/calls/{'ab' * 32}/3", 404, "this record does not belong to any call with a partner"),
    ],
)
async def test_invalid_queries_get_an_explanatory_error(
    tmp_path: Path, folder: Path, path: str, status: int, said: str
) -> None:
    async with serving(tmp_path, tokens=TOKENS, settlement=page_requester(folder)) as api:
        found = await ask(api, path)
        assert (found[0], said in str(found[1]["detail"])) == (status, True), found


@pytest.mark.parametrize(
    ("path", "body", "said"),
    [
        ("disputes", {"partner": "Bravo", "period": "2026-12", "reason": "duration"}, "no such partner"),
        ("disputes", {"partner": "bravo", "period": "December", "reason": "duration"}, "invalid period"),
        ("disputes", {"partner": "bravo", "period": "2026-12"}, "reason"),
        ("disputes", {"partner": "bravo", "period": "2026-12", "reason": "rate", "sum": 1}, "sum"),
        ("notes", {"partner": "bravo", "period": "2026-12", "kind": "gift", "amount": "1", "words": ""}, "gift"),
        ("corrections", {"partner": "bravo", "period": "2026-12", "kind": "withdraw", "reason": "x"}, "exactly one"),
        ("rates", {"partner": "bravo", "file": {"name": "a.csv", "data": "not base64"}}, "base64"),
        ("disputes/12", {"step": "accept"}, "invalid dispute id"),
        (f"disputes/{'ab' * 32}", {"step": "decide"}, "decide"),
    ],
)
async def test_invalid_dispute_step_is_refused(
    tmp_path: Path, folder: Path, path: str, body: dict[str, object], said: str
) -> None:
    async with serving(tmp_path, tokens=TOKENS, settlement=page_requester(folder)) as api:
        status, found = await api.post(f"/v1/settlement/{path}", body, Authorization=f"Bearer {SETTLE}")
        assert (status, said in found["detail"]) == (400, True), found
        status, _ = await api.post(f"/v1/settlement/{path}", body, Authorization=f"Bearer {OTHER}")
        assert status == 403
        assert await ask(api, "/v1/settlement/disputes") == (200, {"disputes": [], "reasons": _REASONS})


@pytest.mark.parametrize(
    ("token", "status", "said"),
    [
        ("", 401, "a token is required"),
        ("lt_x", 401, "invalid token"),
        (ENDED, 401, "has expired"),
        (OTHER, 403, "required role"),
    ],
    ids=["none", "wrong", "ended", "another role"],
)
async def test_settlement_requires_a_valid_token_with_the_role(
    tmp_path: Path, folder: Path, token: str, status: int, said: str
) -> None:
    async with serving(tmp_path, tokens=TOKENS, settlement=page_requester(folder)) as api:
        for path in (DAY, f"/v1/settlement/calls/{'ab' * 32}/3"):
            found = await ask(api, path, token)
            assert (found[0], said in str(found[1]["detail"])) == (status, True), found


async def test_missing_input_gets_a_readable_error(tmp_path: Path) -> None:
    async with serving(tmp_path, tokens=TOKENS) as api:
        status, found = await ask(api, DAY, "")
        assert (status, found["type"]) == (503, "urn:ledgerd:problem:not-configured")
        assert "settlement is not enabled on this node" in str(found["detail"])
    for folder in (tmp_path, tmp_path / "none"):
        async with serving(tmp_path, tokens=TOKENS, settlement=page_requester(folder)) as api:
            status, found = await ask(api, DAY)
            assert (status, found["type"]) == (503, "urn:ledgerd:problem:service-down")
            assert str(tmp_path) not in str(found)


@pytest.mark.parametrize("answer", [b"what?", b""], ids=["something else", "a crash"])
async def test_invalid_service_response_is_503(tmp_path: Path, answer: bytes) -> None:
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / SOCKET_NAME))
        listener.listen(1)

        def serve() -> None:
            asking, _ = listener.accept()
            with asking:
                asking.recv(1 << 16)
                asking.sendall(answer)

        threading.Thread(target=serve, daemon=True).start()
        async with serving(tmp_path, tokens=TOKENS, settlement=page_requester(tmp_path)) as api:
            status, found = await ask(api, DAY)
            assert (status, "is not responding" in str(found["detail"])) == (503, True), found
