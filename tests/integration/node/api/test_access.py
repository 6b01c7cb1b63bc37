"""Who gets an answer from which route: the server against the table in docs/reference/api-roles.md, route by route."""

import re
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from aiohttp import ClientResponse, web
from aiohttp.test_utils import TestClient, TestServer, make_mocked_request

from ledgerd.base.http.client_limits import ClientLimits
from ledgerd.base.http.messages import Forbidden, Head, TokenCheck
from ledgerd.base.runtime.keyfile import ROLES, new_token, with_included_roles
from ledgerd.carrier.service.account_api.api.extension import SETTLEMENT_API
from ledgerd.carrier.service.account_api.page_requests import WebPageRequest, WebPageResponse
from ledgerd.cli.common.extensions import load_settlement_api
from ledgerd.node.api.app import make_app
from ledgerd.node.api.calls.call_endpoints import CallEndpoints
from ledgerd.node.api.context import ApiParts
from ledgerd.node.api.openapi import openapi_document
from ledgerd.node.api.public_api import make_public_app
from ledgerd.node.api.token_for_reading import require_token_for_reading
from ledgerd.records.builder import CarrierProfile
from ledgerd.records.vault.vault import Vault
from tests.integration.api_node import SECRET, ApiNode
from tests.integration.route_roles import CHAIN_TABLE as TABLE
from tests.integration.route_roles import INCLUDED, expected_status, fill, roles_in

SECURITY_MD = (Path(__file__).parents[4] / "docs" / "operate" / "security.md").read_text()
TOKENS = {role: new_token(role, [role]) for role in ROLES}
CREDENTIALS = {"none": "", "unknown": "lt_unknown", **{role: text for role, (text, _) in TOKENS.items()}}

Route = tuple[str, str]


async def settlement(_asked: WebPageRequest) -> WebPageResponse:
    return WebPageResponse(msgspec.Raw(b"{}"))


@pytest.fixture
async def apps(tmp_path: Path) -> AsyncIterator[tuple[web.Application, web.Application]]:
    """Return the applications of the ordinary address and of that for customers."""
    vault, node = Vault(tmp_path / "vault", SECRET), ApiNode(version=2)
    tokens = [kept for _, kept in TOKENS.values()]
    parts = ApiParts(
        tokens,
        vault=vault,
        profile=CarrierProfile(SECRET),
        now_ms=node.clock,
        settlement=settlement,
        load_settlement_api=load_settlement_api,
    )
    api = require_token_for_reading(make_app(node, parts))
    # A second passes with each request: nobody asks too often.
    yield api, make_public_app(api, ClientLimits([], now_ms=iter(range(0, 10**9, 1_000)).__next__))
    vault.close()


async def ask(client: TestClient[Any, Any], route: Route, token: str) -> ClientResponse:
    """Return the answer to a request whose body and parameters say nothing; streams are not read."""
    method, path = route
    body = {"data": b"{}", "headers": {"Content-Type": "application/json"}} if method != "GET" else {"headers": {}}
    if token:
        body["headers"]["Authorization"] = f"Bearer {token}"  # type: ignore[index]
    return await client.request(method, fill(path), **body)


def test_the_table_the_document_and_the_server_have_the_same_routes() -> None:
    document = msgspec.json.decode(openapi_document(SETTLEMENT_API))["paths"]
    documented = {(method.upper(), path) for path, operations in document.items() for method in operations}
    assert set(TABLE) == documented


async def test_server_routes_match_the_access_table(apps: tuple[web.Application, web.Application]) -> None:
    for app, expected in zip(apps, (set(TABLE), {r for r in TABLE if "public_api" in TABLE[r]}), strict=True):
        await app.router.resolve(make_mocked_request("GET", "/v1/settlement"))  # This loads the routes below it.
        served = {(one.method, one.resource.canonical) for one in app.router.routes() if one.resource is not None}
        assert {route for route in served if route[0] != "HEAD"} == expected


def test_openapi_roles_match_the_access_table() -> None:
    document = msgspec.json.decode(openapi_document(SETTLEMENT_API))["paths"]
    for (method, path), needs in TABLE.items():
        security = document[path][method.lower()].get("security", [{}])
        # Whether reading needs a token depends on the node's configuration.
        roles = [] if "read" in roles_in(needs) else roles_in(needs)
        assert security[0] == ({"token": roles} if roles else {}), path


@pytest.mark.parametrize("who", CREDENTIALS)
async def test_each_route_enforces_the_roles_in_the_access_table(
    apps: tuple[web.Application, web.Application], who: str
) -> None:
    async with TestClient(TestServer(apps[0])) as client:
        for route, needs in TABLE.items():
            async with await ask(client, route, CREDENTIALS[who]) as response:
                status = response.status if response.status in {401, 403} else 200
                assert status == expected_status(needs, who if who in ROLES else None), route


def test_the_model_has_every_role() -> None:
    assert {role: with_included_roles([role]) - {role} for role in ROLES} == INCLUDED


@pytest.mark.parametrize("who", CREDENTIALS)
async def test_public_api_serves_only_public_routes(apps: tuple[web.Application, web.Application], who: str) -> None:
    async with TestClient(TestServer(apps[0])), TestClient(TestServer(apps[1])) as client:
        for route, needs in TABLE.items():
            async with await ask(client, route, CREDENTIALS[who]) as response:
                is_there = response.status != 404 or (await response.json(content_type=None)).get("field") != "path"
                assert is_there == ("public_api" in needs), (route, response.status)
                assert response.status not in {401, 403}, route


async def test_public_api_refuses_to_reveal_private_fields_even_with_a_token(
    apps: tuple[web.Application, web.Application],
) -> None:
    async with TestClient(TestServer(apps[0])), TestClient(TestServer(apps[1])) as client:
        path = f"/v1/records/{'ab' * 32}/0/receipt?reveal=all"
        async with client.get(path, headers={"Authorization": f"Bearer {CREDENTIALS['private']}"}) as response:
            assert response.status == 401


@pytest.mark.parametrize("role", ROLES)
def test_proxy_endpoints_require_the_calls_or_cdr_role(role: str) -> None:
    text, kept = TOKENS[role]
    head = Head("POST", b"/v1/calls", {b"authorization": f"Bearer {text}".encode()})
    calls, agent = CallEndpoints(ApiNode().verification, [kept]), TokenCheck([kept])
    for needed, check in (
        ("calls", lambda: calls.check_head(head)),
        ("cdr", lambda: agent.check(head.headers[b"authorization"])),
    ):
        if needed in with_included_roles([role]):
            check()
        else:
            with pytest.raises(Forbidden, match=f"role {needed}"):
                check()


def test_the_guide_explains_each_role_as_the_help_does() -> None:
    rows = dict(re.findall(r"^\| `([\w-]+)` \| ([^|`]+) \| [^|]+ \| [^|]+ \|$", SECURITY_MD, flags=re.MULTILINE))
    assert rows == ROLES
