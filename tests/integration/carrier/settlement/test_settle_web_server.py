"""The server of ``ledgerctl web`` answers only its own page, keeps to its limits, and leaves no files."""

import asyncio
import tempfile
from contextlib import asynccontextmanager

import pytest
from aiohttp.test_utils import TestClient, TestServer

from ledgerd.file_checks.web import open_checks, server
from tests.kits.waiting import until

pytestmark = pytest.mark.asyncio
OWN = {"X-Requested-With": "ledger-settle"}
TOKEN = "a-token-for-the-whole-team"


@pytest.fixture(autouse=True)
def _own_temporary_directory(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


@asynccontextmanager
async def serving(token=""):
    async with TestClient(TestServer(server.create_app(token=token, bytes_max=1 << 20, memory_mib=0))) as client:
        yield client


async def open_check(client):
    return f"/api/checks/{(await (await client.post('/api/checks', headers=OWN)).json())['id']}"


@pytest.mark.parametrize(
    ("headers", "status"),
    [({}, 403), (OWN | {"Sec-Fetch-Site": "cross-site"}, 403), (OWN | {"Host": "rebound.example"}, 421)],
)
async def test_requests_of_other_sites_are_refused(headers, status, tmp_path):
    async with serving() as client:
        assert (await client.post("/api/checks", headers=headers)).status == status
        preflight = await client.options("/api/checks", headers={"Origin": "https://other.example"})
        assert "Access-Control-Allow-Origin" not in preflight.headers
        assert list(tmp_path.iterdir()) == []


async def test_every_route_of_the_api_requires_the_token():
    async with serving(TOKEN) as client:
        routes = [route for route in client.app.router.routes() if route.resource.canonical.startswith("/api/")]
        assert len(routes) > 8
        for route in routes:
            path = route.resource.canonical.format(id="1", role="ours")
            for headers in (OWN, OWN | {"Authorization": "Bearer wrong"}):
                assert (await client.request(route.method, path, headers=headers)).status == 401
        headers = OWN | {"Authorization": f"Bearer {TOKEN}", "Host": "billing.example"}
        assert (await client.get("/api/form", headers=headers)).status == 200


async def test_check_and_upload_limits_are_enforced_and_keep_earlier_files(tmp_path, monkeypatch):
    monkeypatch.setattr(open_checks, "CHECKS_MAX", 1)
    async with serving() as client:
        check = await open_check(client)
        assert (await client.post("/api/checks", headers=OWN)).status == 503
        first, second = [
            await client.post(f"{check}/files/ours", params={"name": "../../a.csv"}, data=b"x" * 600_000, headers=OWN)
            for _ in range(2)
        ]
        assert (first.status, second.status) == (201, 413)
        assert "must not exceed 1 MB" in (await second.json())["detail"]
        assert [path.parts[-2:] for path in tmp_path.rglob("*.csv")] == [("files", "a.csv")]
        assert (await client.post(f"{check}/run", json={}, headers=OWN)).status == 400
        assert (await client.post(f"{check}/run", json={"where": 1}, headers=OWN)).status == 400
    assert list(tmp_path.iterdir()) == []


async def test_an_unused_check_expires(tmp_path, monkeypatch):
    monkeypatch.setattr(server, "EXPIRY_INTERVAL_S", 0.01)
    async with serving() as client:
        check = await open_check(client)
        await asyncio.sleep(0.05)
        assert (await client.get(check, headers=OWN)).status == 200
        assert list(tmp_path.iterdir())
        monkeypatch.setattr(server, "IDLE_MINUTES", 0)
        await until(lambda: not list(tmp_path.iterdir()))
        assert (await client.get(check, headers=OWN)).status == 404
