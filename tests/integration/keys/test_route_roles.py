"""Every route of the OpenAPI documents, with every role and with none, against docs/reference/api-roles.md."""

import json
import re
from contextlib import closing
from http.client import HTTPConnection

import pytest
from harness.local_processes import stop_all
from typer.testing import CliRunner

from ledgerd.base.http.access import token_digest
from ledgerd.base.runtime.keyfile import Token, edit_tokens, new_token
from ledgerd.cli import ledgerctl
from ledgerd.setup.cluster import make_cluster
from tests.integration.cluster_kit import WarmNode, wall_ms
from tests.integration.route_roles import CHAIN_TABLE, INCLUDED, SERVICE_TABLE, expected_status, fill
from tests.integration.service.whole_way_kit import TwoServices, until
from tests.kits.waiting import WAIT_S


@pytest.fixture(scope="module")
def alpha(tmp_path_factory):
    """A service with a private chain, ``beta``."""
    with pytest.MonkeyPatch.context() as patch, TwoServices(tmp_path_factory.mktemp("roles"), patch) as two:
        until(lambda: two.alpha.request("GET", "/chains/beta/v1/head"))
        yield two.alpha


def status_of(alpha, method, path, token):
    return status_at(alpha.carrier.settings.api, method, path, token)


def status_at(address, method, path, token):
    """Return 401 or 403 for a refusal, and 200 for any other response. Streams are not read."""
    headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {token}"} if token else {})
    with closing(HTTPConnection(address, timeout=WAIT_S)) as connection:
        connection.request(method, path, None if method == "GET" else b"{}", headers)
        with connection.getresponse() as response:
            return response.status if response.status in {401, 403} else 200


def add_tokens(alpha, tokens):
    with edit_tokens(alpha.carrier.tokens) as stored:
        stored += [token for _, token in tokens]
    until(lambda: status_of(alpha, "GET", "/v1/session", tokens[-1][0]) == 200)
    return [text for text, _ in tokens]


def token_of_1_8(name, role):
    text = f"lt_{name}"
    return text, Token(name, token_digest(text), [role])


@pytest.mark.parametrize(("base", "table"), [("", SERVICE_TABLE), ("/chains/beta", CHAIN_TABLE)], ids=["own", "chain"])
def test_each_role_gets_what_the_table_says(alpha, base, table):
    paths = alpha.request("GET", f"{base}/openapi.json")["paths"]
    assert {(method.upper(), path) for path, operations in paths.items() for method in operations} == set(table)
    chains = {role: ["beta"] * (role in {"transactions", "submit"}) for role in INCLUDED}
    texts = add_tokens(alpha, [new_token(f"{role}{base}", [role], chains=chains[role]) for role in INCLUDED])
    tokens = {None: "", **dict(zip(INCLUDED, texts, strict=True))}
    wrong = {
        (role, method, path, status)
        for (method, path), needs in table.items()
        for role, token in tokens.items()
        if (status := status_of(alpha, method, base + fill(path), token)) != expected_status(needs, role)
    }
    assert wrong == set()


def test_routes_outside_the_documents_need_the_role_read(alpha):
    platform = alpha.carrier.platform_token.read_text().strip()
    for path in ("agent/metrics", "agent/healthz", "v1/reconciliation"):
        tokens = ("", platform, alpha.carrier.read_admin_token())
        assert [status_of(alpha, "GET", f"/chains/beta/{path}", token) for token in tokens] == [401, 403, 200]


def test_stored_token_reads_a_standalone_node_but_not_a_service(alpha, tmp_path, monkeypatch):
    tokens = [token_of_1_8("old-proxy", "cdr"), new_token("new-proxy", ["cdr"]), new_token("monitor", ["read"])]
    texts = add_tokens(alpha, tokens)
    assert [status_of(alpha, "GET", "/chains/beta/v1/export", text) for text in texts] == [403, 403, 200]
    monkeypatch.delenv("LEDGERD_TOKEN_FOR_READING")
    (place,) = make_cluster(tmp_path / "net", ["solo"], genesis_time_ms=wall_ms()).nodes
    with edit_tokens(place.home / "tokens.json") as stored:
        stored += [token for _, token in tokens]
    node = WarmNode(place)
    node.start()
    try:
        node.wait_ready()
        statuses = [status_at(str(place.api), "GET", "/v1/members", text) for text in ("", *texts)]
    finally:
        stop_all([node])
    assert statuses == [401, 200, 403, 200]


def test_agents_token_reads_whether_a_key_is_revoked_but_no_other_state(alpha):
    (token,) = add_tokens(alpha, [new_token("agent", ["transactions"], chains=["beta"])])
    keys = ("key/" + "ab" * 20, "member/alpha")
    assert [status_of(alpha, "GET", f"/chains/beta/v1/state?key={key}", token) for key in keys] == [200, 403]


def test_transactions_token_is_valid_only_on_its_chains(alpha, monkeypatch):
    def create(name, *options):
        words = ["token", "new", name, "--role", "transactions", "--role", "read", *options]
        return CliRunner().invoke(ledgerctl.app, [*words, "--home", str(alpha.carrier.path)])

    def statuses(token):
        requests = ("POST", "/chains/beta/v1/transactions"), ("GET", "/chains/beta/v1/export"), ("GET", "/v1/chains")
        return [status_of(alpha, *request, token) for request in (*requests, ("GET", "/metrics"))]

    named, unnamed = (create(*words).stdout.strip() for words in (["named", "--chain", "beta"], ["unnamed"]))
    stored, elsewhere = add_tokens(
        alpha, [token_of_1_8("stored", "submit"), new_token("elsewhere", ["transactions", "read"], chains=["gamma"])]
    )
    assert statuses(named) == [200, 200, 403, 403]
    assert statuses(unnamed) == statuses(stored) == statuses(elsewhere) == [403] * 4
    assert statuses(alpha.carrier.read_admin_token()) == [200] * 4
    monkeypatch.setattr("ledgerd.carrier.service.chain_runner.ChainRunner.is_shared", ALWAYS, raising=False)
    assert (statuses(unnamed), statuses(stored)) == ([200, 200, 403, 403], [200, 403, 403, 403])
    assert statuses(elsewhere) == [403] * 4
    assert "no such chain" in str(create("typo", "--chain", "betta").exception)
    assert "cannot be limited" in str(create("wide", "--chain", "beta", "--role", "private").exception)


ALWAYS = property(lambda _self: True, lambda _self, _value: None)


def test_session_that_was_signed_out_stays_ended_after_a_restart(alpha):
    def request(method, headers):
        with closing(HTTPConnection(alpha.carrier.settings.api, timeout=WAIT_S)) as connection:
            connection.request(method, "/v1/session", None, headers | {"X-Requested-With": "ledgerd"})
            response = connection.getresponse()
            return json.load(response).get("name"), re.sub(";.*", "", response.getheader("Set-Cookie", ""))

    tokens = add_tokens(alpha, [new_token(name, ["read"]) for name in ("leaves", "stays")])
    sessions = [{"Cookie": request("POST", {"Authorization": f"Bearer {token}"})[1]} for token in tokens]
    request("DELETE", sessions[0])
    alpha.stop()
    alpha.start()
    assert [request("GET", session)[0] for session in sessions] == [None, "stays"]
