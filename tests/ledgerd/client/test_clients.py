"""The two clients carry the same steps; what is their own is held here, without sockets."""

import asyncio
import inspect
import json
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from ledgerd import AsyncClient, Client, NoAnswer, SubmitResult, WrongArgument
from ledgerd.client.base_client import DEFAULT_URL
from ledgerd.client.node_requests import Answer, Request
from tests.ledgerd.client.network import Network

URL = "http://a:1"


class Carrier:
    """Carries requests of both clients to a network without sockets, which is gone after so many."""

    def __init__(self, requests: int) -> None:
        self.left = requests
        self.network = Network({URL: self.answer})

    def answer(self, request: Request) -> tuple[int, Any]:
        self.left -= 1
        if self.left < 0:
            raise NoAnswer("gone")
        assert request.body is not None
        results = [{"outcome": "stored", "tx_id": str(one)} for one in json.loads(request.body)]
        return 201, {"results": results}

    def ask(self, url: str, request: Request) -> Answer:
        return self.network.ask(url, request)

    async def ask_later(self, url: str, request: Request) -> Answer:
        return self.network.ask(url, request)


@pytest.fixture
def client(monkeypatch: pytest.MonkeyPatch) -> Client:
    client = Client(URL, retry_s=0)
    monkeypatch.setattr(client._http, "ask", Carrier(2).ask)
    return client


def numbers(count: int, read: list[int]) -> Iterator[int]:
    for number in range(count):
        read.append(number)
        yield number


class SignedCarrier(Carrier):
    """Takes signed transactions, and refuses empty ones."""

    def answer(self, request: Request) -> tuple[int, Any]:
        assert request.path == "/v1/transactions"
        assert request.body is not None
        raws = msgspec.msgpack.decode(request.body, type=list[bytes])
        self.left -= 1
        results = [{"outcome": "stored" if raw else "refused", "status": 201 if raw else 422} for raw in raws]
        return (201 if all(raws) else 422), {"results": results}


@pytest.mark.parametrize("raws", [[b"tx"] * 2_500, [b"tx"] * 999 + [b""] * 2, []])
def test_signed_transactions_are_submitted_together(monkeypatch: pytest.MonkeyPatch, raws: list[bytes]) -> None:
    carrier, waiting = SignedCarrier(3), SignedCarrier(3)
    client, later = Client(URL, retry_s=0), AsyncClient(URL, retry_s=0)
    monkeypatch.setattr(client._http, "ask", carrier.ask)
    monkeypatch.setattr(later._http, "ask", waiting.ask_later)
    results = client.submit_transactions(raws)
    assert [one["outcome"] for one in results] == ["stored" if raw else "refused" for raw in raws]
    assert asyncio.run(later.submit_transactions(raws)) == results
    assert carrier.left == waiting.left == 3 - -(-len(raws) // 1_000)


def test_interrupted_batch_reports_the_records_already_submitted(client: Client) -> None:
    with pytest.raises(NoAnswer, match="gone") as caught:
        client.submit(range(5_000), path="/x")
    assert [one.tx_id for one in caught.value.handed] == [str(number) for number in range(2_000)]


def test_unserialisable_record_error_reports_the_records_already_submitted(client: Client) -> None:
    with pytest.raises(WrongArgument, match="record 1500") as caught:
        client.submit([*range(1_500), {1, 2}], path="/x")
    assert len(caught.value.handed) == 1_000


def test_generator_is_consumed_as_it_is_submitted(client: Client) -> None:
    read: list[int] = []
    outcomes = client.submit_each(numbers(5_000, read), path="/x")
    assert next(outcomes) == SubmitResult("stored", "0")
    assert len(read) == 1_001


async def test_async_client_reports_the_records_submitted_before_an_interruption(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    client = AsyncClient(URL, retry_s=0)
    monkeypatch.setattr(client._http, "ask", Carrier(2).ask_later)
    with pytest.raises(NoAnswer, match="gone") as caught:
        await client.submit(range(5_000), path="/x")
    assert len(caught.value.handed) == 2_000


def test_sync_and_async_clients_have_the_same_signatures_and_docstrings() -> None:
    ours, theirs = (
        {name: value for name, value in vars(kind).items() if inspect.isfunction(value) and not name.startswith("_")}
        for kind in (Client, AsyncClient)
    )
    assert ours.keys() == theirs.keys()
    for name, function in ours.items():
        assert inspect.signature(function).parameters == inspect.signature(theirs[name]).parameters
        assert function.__doc__ == theirs[name].__doc__


def test_url_and_token_default_to_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("LEDGERCTL_URL", raising=False)
    monkeypatch.setenv("LEDGERCTL_TOKEN", "lt_set")
    assert (Client().url, Client()._token) == (DEFAULT_URL, "lt_set")
    monkeypatch.setenv("LEDGERCTL_URL", URL)
    assert (Client().url, Client(token="lt_given")._token) == (URL, "lt_given")
    # It is not for whoever else is asked.
    assert Client("http://other:1")._token == ""
    assert repr(Client([URL, "http://b:1"], "lt_secret")) == "Client(http://a:1, http://b:1)"
    with pytest.raises(WrongArgument, match="token: invalid token"):
        Client(URL, "lt_\n")


WRONG = {
    "timeout_s: invalid number of seconds": lambda: Client(URL, timeout_s="30"),  # type: ignore[arg-type]
    "retry_s: invalid number of seconds": lambda: Client(URL, retry_s=-1),
    "url: invalid URL": lambda: Client(8080),  # type: ignore[arg-type]
    "handed: expected the result": lambda: Client(URL).wait_for("ab"),  # type: ignore[arg-type]
    "handed: expected the result of a submission": lambda: Client(URL).wait_for_all(5),  # type: ignore[arg-type]
    "timeout_s: invalid number of seconds .found 3": lambda: Client(URL).wait_for_all([], timeout_s="3"),  # type: ignore[arg-type]
    "path: invalid path": lambda: Client(URL).get(None),  # type: ignore[arg-type]
    "body: must be bytes": lambda: Client(URL).post("/v1/records", {}),  # type: ignore[arg-type]
    "after: invalid block height": lambda: next(Client(URL).events(after="5")),  # type: ignore[arg-type]
    "raws: expected a list of transactions, got a single one": lambda: Client(URL).submit_transactions(b"\x93"),  # type: ignore[arg-type]
    "limit: invalid limit": lambda: next(Client(URL).records(limit="5")),  # type: ignore[arg-type]
    "tx_id: invalid transaction id": lambda: Client(URL).record(None, 0),  # type: ignore[arg-type]
    "index: invalid record index": lambda: Client(URL).record("ab", "0"),  # type: ignore[arg-type]
}


@pytest.mark.parametrize("expected", WRONG)
def test_invalid_arguments_raise_a_readable_error(expected: str) -> None:
    """They ended in a TypeError from inside the client."""
    with pytest.raises(WrongArgument, match=expected):
        WRONG[expected]()


def test_progress_is_shown_on_request(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    client = Client(URL, retry_s=0)
    monkeypatch.setattr(client._http, "ask", Carrier(9).ask)
    client.submit(range(1_500), path="/x")
    assert capsys.readouterr().err == ""
    client.submit(range(1_500), path="/x", progress=True)
    assert capsys.readouterr().err == "1,500 of 1,500 records submitted\n"
    monkeypatch.setattr("ledgerd.client.progress_line.EVERY_S", 0)
    client.submit(range(1_500), path="/x", progress=True)
    assert capsys.readouterr().err.splitlines() == [
        f"{count} of 1,500 records submitted" for count in ("1,000", "1,500")
    ]


@pytest.mark.parametrize("path", ["v1/head", "", "/v1/records?from=a b", "/v1/\u00e9", "/v1/\n"])
def test_invalid_path_is_refused(path: str) -> None:
    with pytest.raises(WrongArgument, match="path: invalid path"):
        Client(URL).get(path)
