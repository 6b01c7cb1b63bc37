"""Which node is asked, and for how long."""

import pytest

from ledgerd.client.errors import Busy, NoAnswer, WrongArgument
from ledgerd.client.node_requests import Request
from ledgerd.client.nodes import PAUSE_S_MAX, base_url
from tests.ledgerd.client.network import Network, problem, silent

A, B = "http://a:1", "http://b:1"
HEAD = Request("/v1/head")


def fine(_request: Request) -> tuple[int, object]:
    return 200, {}


def member(name: str, chain: str = "c1"):
    def answer(request: Request) -> tuple[int, object]:
        return 200, {"chain_id": chain, "member_id": name} if request.path == "/v1/status" else {"taken_by": name}

    return answer


def test_client_fails_over_to_the_next_node_and_keeps_using_it() -> None:
    network = Network({A: silent, B: fine})
    nodes = network.client_of()
    assert [network.run(nodes.ask(HEAD)).url for _ in range(2)] == [B, B]
    assert [url for url, _ in network.asked] == [A, B, B]
    assert network.waits == []


def test_all_nodes_are_retried_with_backoff_until_the_timeout() -> None:
    network = Network({A: silent, B: silent})
    with pytest.raises(NoAnswer):
        network.run(network.client_of(retry_s=60).ask(HEAD))
    assert len(network.asked) == 2 * (len(network.waits) + 1)
    assert 45 < network.now <= 60
    assert network.waits[0] <= 0.2
    assert max(network.waits) <= PAUSE_S_MAX


def test_each_node_is_tried_once_when_retries_are_disabled() -> None:
    network = Network({A: silent, B: silent})
    with pytest.raises(NoAnswer):
        network.run(network.client_of(retry_s=0).ask(HEAD))
    assert (network.asked, network.waits) == ([(A, "/v1/head"), (B, "/v1/head")], [])


@pytest.mark.parametrize("status", [429, 503, 507])
def test_client_waits_as_long_as_an_overloaded_node_asks(status: int) -> None:
    answers = iter([(*problem(status, "overloaded"), "7"), (*problem(status, "overloaded"), "5"), (200, {})])
    network = Network({A: lambda _request: next(answers)})
    assert network.run(network.client_of().ask(HEAD)).status == 200
    assert network.waits == [7, 5]


def test_waits_never_exceed_the_timeout() -> None:
    network = Network({A: lambda _request: (*problem(503, "overloaded", hint="Wait"), "3600")})
    with pytest.raises(Busy, match=r"overloaded\. Wait") as caught:
        network.run(network.client_of().ask(HEAD))
    assert (caught.value.status, caught.value.code, network.waits) == (503, "overloaded", [])


def test_error_that_needs_the_operator_is_not_retried() -> None:
    network = Network({A: lambda _request: (*problem(503, "not-configured"), "5")})
    assert network.run(network.client_of().ask(HEAD)).status == 503
    assert network.waits == []
    network = Network({A: lambda _request: (*problem(503, "not-configured"), "5"), B: fine})
    assert network.run(network.client_of().ask(HEAD)).url == B


def test_reason_for_waiting_is_reported_once(caplog: pytest.LogCaptureFixture) -> None:
    is_up = iter([False, False, False, True, False, True])
    network = Network({A: lambda request: fine(request) if next(is_up) else silent(request)})
    nodes = network.client_of()
    for _ in range(2):
        network.run(nodes.ask(HEAD))
    assert [record.getMessage() for record in caplog.records] == [
        "trying again: no response from the node: Connection refused"
    ] * 2


def test_not_found_response_is_returned_without_failover() -> None:
    network = Network({A: lambda _request: problem(404, "not-found"), B: fine})
    assert network.run(network.client_of().ask(HEAD)).status == 404


def test_records_go_to_another_node_of_the_same_carrier() -> None:
    network = Network({A: member("alpha"), B: member("alpha")})
    nodes = network.client_of()
    assert network.run(nodes.ask(HEAD, is_own=True)).url == A
    network.nodes[A] = silent
    assert network.run(nodes.ask(HEAD, is_own=True)).url == B


@pytest.mark.parametrize("other", [member("beta"), member("alpha", "c2")])
def test_records_never_go_to_nodes_of_two_carriers_or_chains(other) -> None:  # type: ignore[no-untyped-def]
    """The ledger counts a call once for each carrier: better to wait for one's own node."""
    network = Network({A: member("alpha"), B: other})
    nodes = network.client_of(retry_s=10)
    network.run(nodes.ask(HEAD, is_own=True))
    network.nodes[A] = silent
    with pytest.raises(NoAnswer):
        network.run(nodes.ask(HEAD, is_own=True))
    assert (B, "/v1/head") not in network.asked
    # Reading is the same at every node.
    assert network.run(nodes.ask(HEAD)).url == B
    network.nodes[A] = member("alpha")
    assert [network.run(nodes.ask(HEAD, is_own=own)).url for own in (True, False)] == [A, B]


def test_token_refusal_by_another_carriers_node_is_ignored() -> None:
    def stranger(request: Request) -> tuple[int, object]:
        return member("beta")(request) if request.path == "/v1/status" else problem(401, "unauthorized")

    network = Network({A: silent, B: stranger})
    nodes = network.client_of(retry_s=10)
    with pytest.raises(NoAnswer):
        network.run(nodes.ask(HEAD, is_own=True))
    network.nodes[A] = member("alpha")
    assert network.run(nodes.ask(HEAD, is_own=True)).url == A
    network.nodes[A] = stranger
    assert network.run(nodes.ask(HEAD, is_own=True)).status == 401
    network = Network({A: stranger, B: member("alpha")})
    assert network.run(network.client_of().ask(HEAD, is_own=True)).url == B


def test_node_urls_are_normalised_and_invalid_ones_are_refused() -> None:
    assert base_url("https://[::1]:8080/") == "https://[::1]:8080"
    for wrong in ("", "host:80", "ftp://h", "http://", "http://h/v1", "http://h:x", "http://h?x", "http://u:p@h", 5):
        with pytest.raises(WrongArgument, match=r"expected http://HOST:PORT"):
            base_url(wrong)  # type: ignore[arg-type]
    with pytest.raises(WrongArgument, match="node URL is required"):
        Network({}).client_of()
