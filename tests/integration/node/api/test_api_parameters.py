"""Routes accept exactly the parameters that the OpenAPI document lists."""

import re
from collections.abc import AsyncIterator, Iterator
from typing import Any
from urllib.parse import quote, urlencode

import pytest
import pytest_asyncio
from aiohttp.test_utils import TestClient, TestServer
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from ledger.codec import encode
from ledgerd.audit.transparency_log.signed_notes import LogKey
from ledgerd.base.runtime.keyfile import new_token
from ledgerd.base.runtime.spelling import suggest_name
from ledgerd.cli.common.extensions import load_settlement_api
from ledgerd.node.api.app import make_app
from ledgerd.node.api.context import ApiParts
from ledgerd.node.api.query_parameters import UNCHECKED_ROUTES
from tests.integration.api_node import MEMBER, ApiNode, sign
from tests.integration.node.api.api_kit import call_record
from tests.integration.openapi_check import DOCUMENT, check_answer, resolve

ROUTES = [
    (method, path, operation)
    for path, operations in DOCUMENT["paths"].items()
    for method, operation in operations.items()
    if path not in UNCHECKED_ROUTES
    and path != "/v1/events"  # which goes on for ever
    and not path.startswith("/v1/settlement")  # which this node does not have
]
PARAMETERS = [
    (path, one) for method, path, operation in ROUTES if method == "get" for one in operation.get("parameters", ())
]
BY_THE_CHAIN = {
    "carrier": MEMBER,
    "rule": "has(mos)",
    "page": None,
    "to_height": 0,
    "height": 0,
    "old": 0,
    "pop": ["london=GB,1.3"],
}
"""What is within its schema and may yet be refused, for what the chain has or another parameter says; what is not."""
OFTEN_WRONG = ("", " ", "x", "-1", "1.0", "+1", "\u0665", "0x1", "caller;", "a/b", "A" * 300, "9" * 30, "null", "%00")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def client() -> AsyncIterator[TestClient]:
    """Return a client of a node that has a final block and signs notes."""
    node = ApiNode()
    await node.submit_transactions([encode(sign([encode(call_record(1))]))])
    await node.tick(3)
    token, kept = new_token("all", ["submit", "private"])
    app = make_app(
        node,
        ApiParts(tokens=[kept], now_ms=node.clock, log_key=LogKey.generate(), load_settlement_api=load_settlement_api),
    )
    async with TestClient(TestServer(app), headers={"Authorization": f"Bearer {token}"}) as made:
        yield made


def usual(parameter: dict[str, Any]) -> Any:
    """Return a value that is right on any chain."""
    schema = parameter["schema"]
    if "example" in parameter:
        return parameter["example"]
    return "0" * 64 if parameter["name"] == "tx_id" else schema.get("default", schema.get("minimum"))


def address(path: str, parameters: list[dict[str, Any]], **given: Any) -> str:
    """Return an address with ``given``, and with usual values of whatever else is required."""
    values = {one["name"]: usual(one) for one in parameters if one["required"]} | given
    for one in parameters:
        if one["in"] == "path":
            path = path.replace(f"{{{one['name']}}}", quote(str(values.pop(one["name"])), safe=""))
    return f"{path}?{urlencode(values, doseq=True)}"


async def ask(client: TestClient, path: str, method: str = "get") -> tuple[int, Any]:
    """Return status and body; where that is JSON, it is as the document says."""
    async with client.request(method, path) as response:
        if response.content_type not in {"application/json", "application/problem+json"}:
            return response.status, None
        value = await response.json(content_type=None)
        check_answer(method, path, response.status, response.content_type, value)
        return response.status, value


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.parametrize(("method", "path", "operation"), ROUTES, ids=lambda value: str(value)[:50])
async def test_a_parameter_that_a_route_does_not_know_is_refused_with_the_nearest_name(client, method, path, operation):
    parameters = operation.get("parameters", [])
    names = [one["name"] for one in parameters if one["in"] == "query"]
    wrong = {f"{name}s": suggest_name(f"{name}s", names) for name in names} | {"zzzzzz": ""}
    for name, meant in wrong.items():
        status, problem = await ask(client, address(path, parameters, **{name: "1"}), method)
        # Proxies give a CDR up for 400.
        assert (status, problem["field"]) == (404 if path.startswith("/v1/ingest/") else 400, name)
        assert meant in problem["expected"]


@pytest.mark.asyncio(loop_scope="module")
async def test_explorer_urls_accept_unknown_query_parameters(client):
    for path in ("/?utm_source=mail", "/explorer/app.js?v=2"):
        async with client.get(path) as response:
            assert response.status == 200


@pytest.mark.asyncio(loop_scope="module")
async def test_only_repeatable_parameters_may_be_given_twice(client):
    status, problem = await ask(client, "/v1/keys?member_id=carrier-a&member_id=carrier-b")
    assert (status, problem["detail"]) == (400, "member_id: duplicate parameter (expected one value)")
    assert (await ask(client, "/v1/energy/pops?server_mw=45&pop=a=GB&pop=b=FR"))[0] == 200


def fits(text: str, schema: dict[str, Any]) -> bool:
    """Tell whether a text in an address is what a schema allows."""
    schema = resolve(schema)
    if "anyOf" in schema:
        return any(fits(text, one) for one in schema["anyOf"])
    if schema["type"] == "array":
        return fits(text, schema["items"])
    if schema["type"] == "integer":
        is_number = re.fullmatch("[0-9]+", text) is not None
        return is_number and schema["minimum"] <= int(text) <= schema["maximum"]
    if "enum" in schema:
        return text in schema["enum"]
    forms = {"date": r"\d{4}-\d\d-\d\d", "date-time": r"\d{4}-\d\d-\d\dT.*"}
    pattern = schema.get("pattern") or forms.get(schema.get("format", ""), "")
    return re.search(pattern, text) is not None


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.parametrize(("path", "parameter"), PARAMETERS, ids=lambda value: str(value)[:50])
async def test_values_outside_the_openapi_schema_are_refused(client, path, parameter):
    schema, parameters = resolve(parameter["schema"]), DOCUMENT["paths"][path]["get"]["parameters"]
    beyond = [str(schema[end] + step) for end, step in (("minimum", -1), ("maximum", 1)) if end in schema]
    for text in [text for text in (*OFTEN_WRONG, *beyond) if not fits(text, schema)]:
        status, problem = await ask(client, address(path, parameters, **{parameter["name"]: text}))
        assert status in ({400} if parameter["in"] == "query" else {400, 404}), (text, problem)


def promised(schema: dict[str, Any]) -> st.SearchStrategy[Any]:
    """Return values that a schema allows."""
    schema = resolve(schema)
    if "anyOf" in schema:
        return st.one_of([promised(one) for one in schema["anyOf"]])
    if "enum" in schema:
        return st.sampled_from(schema["enum"])
    if schema["type"] == "integer":
        return st.integers(schema["minimum"], schema["maximum"])
    if "pattern" in schema:
        return st.from_regex(schema["pattern"].replace("$", r"\Z"))
    forms = {"date": st.dates().map(str), "date-time": st.datetimes().map(lambda moment: f"{moment.isoformat()}Z")}
    return forms.get(schema.get("format", ""), st.text(st.characters(codec="utf-8"), max_size=50))


def within() -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the parameters whose schema says all about them."""
    # Numbers have more spellings than a pattern can say.
    written = {("/v1/route", "callee")}
    only_together = {("/v1/producers/forecast", name) for name in ("kind", "item", "member_id")}
    # A period must end after it begins, and has a greatest length.
    only_together |= {("/v1/pairs", "from")}
    only_together |= {("/v1/levels/why", "from"), ("/v1/energy", "month"), ("/v1/energy/export", "month")}
    return (
        (path, one)
        for path, one in PARAMETERS
        if one["name"] not in BY_THE_CHAIN and (path, one["name"]) not in written | only_together
    )


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.parametrize(("path", "parameter"), list(within()), ids=lambda value: str(value)[:50])
@settings(max_examples=5, derandomize=True, deadline=None, suppress_health_check=list(HealthCheck))
@given(data=st.data())
async def test_all_is_taken_that_the_document_promises(client, path, parameter, data):
    parameters = DOCUMENT["paths"][path]["get"]["parameters"]
    value = data.draw(promised(parameter["schema"]))
    status, problem = await ask(client, address(path, parameters, **{parameter["name"]: value}))
    assert status in {200, 404}, problem


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.parametrize(("query", "missing"), [("kind=key", "item"), ("item=00", "kind"), ("member_id=alpha", "kind")])
async def test_forecast_of_an_incomplete_change_names_the_missing_parameter(client, query, missing):
    status, problem = await ask(client, f"/v1/producers/forecast?{query}")
    assert (status, problem["detail"]) == (400, f"{missing}: this parameter is required to forecast a change")


@pytest.mark.asyncio(loop_scope="module")
async def test_chain_dependent_parameters_accept_values_on_the_chain(client):
    for path, one in PARAMETERS:
        value = BY_THE_CHAIN.get(one["name"])
        if value is not None:
            parameters = DOCUMENT["paths"][path]["get"]["parameters"]
            assert (await ask(client, address(path, parameters, **{one["name"]: value})))[0] == 200
