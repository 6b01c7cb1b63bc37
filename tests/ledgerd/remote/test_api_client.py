"""``ledgerd.remote.Client``: the older interface of the client, with the ledger's errors, for a single node."""

import json
from typing import Any

import pytest

from ledger.errors import ConfigError, LedgerError
from ledgerd.client.errors import NoAnswer
from ledgerd.client.node_requests import Answer, Request
from ledgerd.remote import ApiFault, Client

URL = "http://a:1"


@pytest.fixture
def answers(monkeypatch: pytest.MonkeyPatch) -> list[tuple[int, Any]]:
    """What a node answers, one after another; nothing more, and it is silent."""
    left: list[tuple[int, Any]] = []

    def ask(_self: object, url: str, _request: Request) -> Answer:
        if not left:
            raise NoAnswer("no response from the node: Connection refused", where=url, hint="Is it running?")
        status, document = left.pop(0)
        return Answer(url, status, json.dumps(document).encode())

    monkeypatch.setattr("ledgerd.client.blocking_http.BlockingHttp.ask", ask)
    return left


def test_failed_request_is_not_retried(answers: list[tuple[int, Any]]) -> None:
    answers += [(503, {"title": "Overloaded", "detail": "later"}), (200, {})]
    with pytest.raises(ApiFault, match="later") as caught:
        Client(URL).get("/v1/head")
    assert (caught.value.status, caught.value.problem["title"], len(answers)) == (503, "Overloaded", 1)


@pytest.mark.usefixtures("answers")
def test_no_response_raises_an_api_fault() -> None:
    with pytest.raises(LedgerError, match=r"http://a:1: no response from the node: .*\. Is it running\?") as caught:
        Client(URL).get("/v1/head")
    assert isinstance(caught.value, ApiFault)
    assert (caught.value.status, caught.value.code) == (0, "api")
    assert not Client(URL).is_ready()


@pytest.mark.parametrize(("arguments", "where"), [(("nowhere",), "--url"), ((URL, "lt_\n"), "--token")])
def test_argument_errors_name_the_command_line_option(arguments: tuple[str, ...], where: str) -> None:
    with pytest.raises(ConfigError) as caught:
        Client(*arguments)
    assert caught.value.where == where
