"""The OpenAPI document and docs/develop/api.md against the code, both ways; and the small things around a request."""

import re
from hashlib import sha256
from pathlib import Path

import msgspec
import pytest
from aiohttp.test_utils import make_mocked_request

from ledger import errors
from ledger.cdr import CallRecord
from ledger.errors import AllowanceExceeded, InvalidTransaction, LedgerError
from ledger.rules.record_flags import FLAGS, Flag
from ledgerd.base.http import errors as http_errors
from ledgerd.base.http.access import Tokens, host_name
from ledgerd.base.http.errors import ApiError, Forbidden, Unauthorized, problem_of, status_of
from ledgerd.base.http.json_responses import problem_response
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import Token, new_token
from ledgerd.carrier.service.account_api.api.extension import SETTLEMENT_API
from ledgerd.node.api.ingest.batch import refused_view
from ledgerd.node.api.ingest.endpoints import _batch_response, split_transactions
from ledgerd.node.api.openapi import ROUTES as NODE_ROUTES
from ledgerd.node.api.openapi import openapi_document
from ledgerd.remote.state_proofs import PARTS, parse_state_key
from tests.integration.openapi_check import faults

ROOT = Path(__file__).parents[4]
ROUTES = (*NODE_ROUTES, *SETTLEMENT_API.routes)
DOCUMENT = msgspec.json.decode(openapi_document(SETTLEMENT_API))
API_MD = (ROOT / "docs" / "develop" / "api.md").read_text()


def subclasses(kind: type[LedgerError]) -> set[type[LedgerError]]:
    """Return all classes below ``kind`` that ship."""
    found = set(kind.__subclasses__())
    found |= {below for child in found for below in subclasses(child)}
    return {each for each in found if each.__module__ in {errors.__name__, http_errors.__name__}}


def test_every_operation_has_a_name_of_its_own():
    names = [operation["operationId"] for path in DOCUMENT["paths"].values() for operation in path.values()]
    assert len(set(names)) == len(names)


def test_every_reference_leads_somewhere_and_every_schema_is_used():
    text = openapi_document(SETTLEMENT_API).decode()
    used = set(re.findall(r'"\$ref":"#/components/(\w+/\w+)"', text))
    defined = {f"{kind}/{name}" for kind in ("schemas", "responses") for name in DOCUMENT["components"][kind]}
    assert used == defined


OPERATIONS = [operation for path in DOCUMENT["paths"].values() for operation in path.values()]


def test_operations_parameters_and_schemas_are_described():
    assert [operation["operationId"] for operation in OPERATIONS if not operation["summary"]] == []
    parameters = [parameter for operation in OPERATIONS for parameter in operation.get("parameters", ())]
    assert [parameter["name"] for parameter in parameters if not parameter["description"]] == []
    assert [name for name, schema in DOCUMENT["components"]["schemas"].items() if not schema["description"]] == []


def test_required_parameters_have_valid_examples():
    for operation in OPERATIONS:
        for parameter in operation.get("parameters", ()):
            if parameter["required"] or "example" in parameter:
                assert list(faults(parameter["example"], parameter["schema"])) == [], operation["operationId"]


def test_json_bodies_have_examples_that_fit_the_document_and_the_structs():
    routes = [route for route in ROUTES if route.body and "application/json" in route.body.media_types]
    # A signed registration has no example that stays valid.
    assert [route.operation_id for route in routes if route.body.example is None] == ["registerOneself"]
    for route in (route for route in routes if route.body.example is not None):
        media = DOCUMENT["paths"][route.template][route.method.lower()]["requestBody"]["content"]["application/json"]
        assert list(faults(media["example"], media["schema"])) == [], route.operation_id
        msgspec.json.decode(msgspec.json.encode(media["example"]), type=route.body.kind)


def test_every_path_parameter_is_declared():
    for path, operations in DOCUMENT["paths"].items():
        for operation in operations.values():
            declared = [parameter["name"] for parameter in operation.get("parameters", ()) if parameter["in"] == "path"]
            assert declared == re.findall(r"{(\w+)}", path)


def test_call_record_schema_matches_the_struct_fields():
    schema = DOCUMENT["components"]["schemas"]["CallRecord"]
    assert tuple(schema["properties"]) == (*CallRecord.__struct_fields__, "link", "stream", "conference")
    assert tuple(schema["required"]) == CallRecord.__struct_fields__


@pytest.mark.parametrize("kind", [*PARTS, "unknown"])
def test_the_document_allows_exactly_the_state_keys_that_a_node_accepts(kind):
    (parameter,) = DOCUMENT["paths"]["/v1/state"]["get"]["parameters"]
    endings = ["", "/", "/alpha", "/alpha/beta", "/a/b/c", "/é", *(f"/{'0a' * size}" for size in (4, 8, 20, 32, 33))]
    for key in (kind + ending for ending in endings):
        if re.search(parameter["schema"]["pattern"], key):
            assert parse_state_key(key)[0] == kind
        else:
            with pytest.raises(errors.EncodingError):
                parse_state_key(key)


def test_flag_schema_matches_the_flag_fields_and_names():
    schema = DOCUMENT["components"]["schemas"]["Flag"]
    assert tuple(schema["properties"]) == Flag._fields
    assert schema["required"] == list(Flag._fields)
    assert schema["properties"]["name"]["enum"] == list(FLAGS)


def test_every_error_is_in_the_document_and_the_guide():
    codes = {kind.code for kind in http_errors.TITLES}
    listed = DOCUMENT["components"]["schemas"]["Problem"]["properties"]["type"]["enum"]
    assert sorted(http_errors.URN + code for code in codes) == listed
    assert [code for code in sorted(codes) if f"| `{code}` |" not in API_MD] == []
    assert subclasses(ApiError) | {ApiError} <= set(http_errors.TITLES)


def test_unexpected_error_is_a_server_error():
    assert status_of(errors.InvalidProof("x")) == 500
    assert status_of(LedgerError("x")) == 500


def test_problem_document_includes_every_detail_of_the_error():
    error = errors.RuleViolation(
        "ends first", rule="call-shape/x", where="end_ms", expected="> 5", actual=4, hint="Look"
    )
    assert msgspec.to_builtins(problem_of(error)) == {
        "type": "urn:ledgerd:problem:rule-violation",
        "title": "Inconsistent record",
        "status": 422,
        "detail": "end_ms: ends first (expected > 5, found 4). Look",
        "rule": "call-shape/x",
        "field": "end_ms",
        "expected": "> 5",
        "actual": "4",
        "hint": "Look",
    }


def test_tokens_are_found_by_their_hash_alone():
    text, kept = new_token("a", ["cdr"])
    assert kept.sha256 == sha256(text.encode()).hexdigest()
    tokens = Tokens([kept, Token("b", "00" * 32, ["private"])], lambda: 1_000)

    def ask(header: str | None) -> frozenset[str] | None:
        return tokens.roles_of(make_mocked_request("GET", "/", {"Authorization": header} if header is not None else {}))

    assert ask(None) is None
    assert ask(f"Bearer {text}") == {"cdr"}
    assert ask(f"bearer {text}") == {"cdr"}
    for header in ("", "Bearer", "Bearer ", f"Basic {text}", f"Bearer {kept.sha256}", "Bearer " + "x" * 600, text):
        with pytest.raises(Unauthorized):
            ask(header)


def test_token_is_rejected_from_its_expiry_time():
    text, kept = new_token("a", ["cdr"], ends_ms=2_000)
    request = make_mocked_request("GET", "/", {"Authorization": f"Bearer {text}"})
    times_ms = iter((1_999, 2_000))
    tokens = Tokens([kept], lambda: next(times_ms))
    assert tokens.roles_of(request) == {"cdr"}
    with pytest.raises(Unauthorized, match="the token has expired"):
        tokens.roles_of(request)


def test_request_without_the_required_role_is_rejected():
    text, kept = new_token("a", ["private"])
    request = make_mocked_request("GET", "/", {"Authorization": f"Bearer {text}"})
    Tokens([kept], lambda: 1_000).require(request, "private")
    with pytest.raises(Forbidden, match="role cdr"):
        Tokens([kept], lambda: 1_000).require(request, "cdr")
    with pytest.raises(Unauthorized):
        Tokens([], lambda: 1_000).require(make_mocked_request("GET", "/"), "cdr")


@pytest.mark.parametrize(
    ("header", "name"),
    [("a.test", "a.test"), ("A.test:80", "a.test"), ("[::1]:80", "::1"), ("", ""), (":80", ""), ("[", ""), ("a:b", ""),
     ("u@a.test", ""), ("a.test/x", ""), ("a.test?x", ""), ("a.test:99999", "")],
)  # fmt: skip
def test_the_name_in_a_host_header(header, name):
    assert host_name(header) == name


def test_transaction_array_is_distinguished_from_one_transaction():
    assert split_transactions(msgspec.msgpack.encode([b"a", b"b"])) == ([b"a", b"b"], True)
    for one in (msgspec.msgpack.encode([[1], b"s", [b"i"]]), b"", b"\xc1", msgspec.msgpack.encode("x")):
        assert split_transactions(one) == ([one], False)
    for wrong in ([], [b"x"] * 1_025):
        with pytest.raises(errors.EncodingError, match="1 to 1024"):
            split_transactions(msgspec.msgpack.encode(wrong))


def test_exceeded_allowance_returns_429_with_retry_after():
    error = AllowanceExceeded("used up", until_ms=now_ms() + 90_000)
    document = refused_view(error)
    for response in (
        problem_response(error),
        _batch_response([document] * 2, [error] * 2, is_any_new=False),
    ):
        assert response.status == 429
        assert 85 <= int(response.headers["Retry-After"]) <= 90
    # Beside one that has to be corrected, it waits in the results.
    mixed = _batch_response([document] * 2, [error, InvalidTransaction("wrong")], is_any_new=False)
    assert mixed.status == 422
