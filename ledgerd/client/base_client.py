"""The methods that ``Client`` and ``AsyncClient`` have in common.

Source: docs/develop/api.md.
"""

import json
import os
import time
from collections.abc import Iterable, Mapping, Sequence
from datetime import date
from typing import TYPE_CHECKING, Any, Final, cast
from urllib.parse import quote, urlencode

import msgspec

from ledgerd.client.answers import RecordAnswer
from ledgerd.client.errors import InvalidReceipt, NoAnswer, WrongArgument
from ledgerd.client.found_records import Moment, query_of
from ledgerd.client.node_requests import (
    AddressedRequest,
    Answer,
    Request,
    Steps,
    json_of_success,
    parse_json_or_none,
    parse_success,
    response_error,
)
from ledgerd.client.nodes import Nodes
from ledgerd.client.outcome import State, SubmitResult
from ledgerd.client.submission import TRANSACTIONS_PER_REQUEST, split_batches, wait_for

if TYPE_CHECKING:
    # Imported late at run time, because only receipts need cryptography.
    from ledgerd.client.genesis import Genesis, Source
    from ledgerd.client.receipt import Receipt


class _FindResponse(msgspec.Struct):
    records: list[dict[str, Any]]
    looked_back_to_ms: int | None = None


DEFAULT_URL: Final = "http://127.0.0.1:8080"
RETRY_S: Final = 60.0
PAIRED_CALLS_PER_PAGE: Final = 10_000
FIND: Final = "/v1/records/find"


class BaseClient:
    """Base class of ``Client`` and ``AsyncClient``: checks their arguments, and defines the steps of each request.

    Attributes:
        url: the first node's base address.
    """

    def __init__(
        self,
        url: str | Sequence[str] | None,
        token: str | None,
        *,
        genesis: Source | None,
        timeout_s: float,
        retry_s: float,
    ) -> None:
        """Check the arguments. Raises WrongArgument."""
        if url is None:
            # As for ledgerctl. The token in the environment is only sent to the address in the environment.
            url = os.environ.get("LEDGERCTL_URL") or DEFAULT_URL
            token = os.environ.get("LEDGERCTL_TOKEN") if token is None else token
        for name, seconds, expected in (("timeout_s", timeout_s, "more than 0"), ("retry_s", retry_s, "0 or more")):
            if not isinstance(seconds, int | float) or seconds < 0 or (seconds == 0 and name == "timeout_s"):
                raise WrongArgument("invalid number of seconds", where=name, expected=expected, actual=seconds)
        if not isinstance(url, Iterable):
            raise WrongArgument("invalid URL", where="url", expected="http://HOST:PORT or a list of URLs", actual=url)
        self._token = token or ""
        self._timeout_s = timeout_s
        self._nodes = Nodes([url] if isinstance(url, str) else url, retry_s=retry_s, now_s=time.monotonic)
        self.url = self._nodes.urls[0]
        if not (isinstance(self._token, str) and self._token.isascii() and self._token.isprintable()):
            raise WrongArgument("invalid token", where="token", expected="the token printed by ledgerctl token new")
        self._genesis: Genesis | None = None
        if genesis is not None:
            from ledgerd.client.genesis import read_genesis

            self._genesis = read_genesis(genesis)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({', '.join(self._nodes.urls)})"

    def _get(self, path: str, *, prefer: str = "") -> Steps[Any]:
        return json_of_success((yield from self._nodes.ask(Request(path, prefer=prefer))), path)

    def _wait_for_all(self, handed: Iterable[SubmitResult], state: str, timeout_s: float | None) -> Steps[list[State]]:
        return wait_for(
            self._nodes, handed, state, timeout_s=timeout_s, request_timeout_s=self._timeout_s, now_s=time.monotonic
        )

    def _record(self, tx_id: str, index: int) -> Steps[RecordAnswer]:
        record: RecordAnswer = yield from self._get(_record_path(tx_id, index))
        return record

    def _find(self, number: str, call_id: str, times: Mapping[str, Moment | None]) -> Steps[list[RecordAnswer]]:
        search = {name: text for name, text in (("number", number), ("call_id", call_id)) if text} | query_of(times)
        while True:
            body = json.dumps(search).encode()
            answer = yield from self._nodes.ask(Request(FIND, body), is_own=True)
            response = parse_success(_FindResponse, answer, FIND)
            # For a Call-ID, a node searches some thousand calls at a time.
            if response.records or response.looked_back_to_ms is None:
                return cast("list[RecordAnswer]", response.records)
            search["until"] = str(response.looked_back_to_ms)

    def _level_causes(self, level: str, first: date | str | None, last: date | str | None) -> Steps[dict[str, Any]]:
        query = {"level": level, "from": first, "to": last}
        causes: dict[str, Any] = (yield from self._await_field("/v1/levels/why", query, "causes"))["causes"]
        return causes

    def _await_field(self, path: str, query: Mapping[str, object], field: str) -> Steps[dict[str, Any]]:
        """Repeat a request until the node has finished its work, and a field of the response is no longer null."""
        given = urlencode({name: value for name, value in query.items() if value is not None})
        target = f"{path}?{given}" if given else path
        while True:
            # The node holds each request for a while, so this needs no pause.
            answer = yield from self._nodes.ask(Request(target), is_own=True)
            if (document := parse_success(dict[str, Any], answer, target)).get(field, ()) is not None:
                return document

    def _pairs(self, member: str | None, first: date | str | None, last: date | str | None) -> Steps[dict[str, Any]]:
        query = {"member": member, "from": first, "to": last}
        summary: dict[str, Any] = (yield from self._await_field("/v1/pairs", query, "summary"))["summary"]
        return summary

    def _paired_calls(
        self, member: str, day: date | str, kind: str | None, limit: int | None
    ) -> Steps[list[dict[str, Any]]]:
        calls: list[dict[str, Any]] = []
        page = None
        while limit is None or len(calls) < limit:
            wanted = PAIRED_CALLS_PER_PAGE if limit is None else min(limit - len(calls), PAIRED_CALLS_PER_PAGE)
            query = {"day": day, "kind": kind, "limit": wanted, "page": page}
            answer = yield from self._await_field(f"/v1/pairs/{quote(member, safe='')}", query, "calls")
            calls += answer["calls"]
            if (page := answer["next_page"]) is None:
                break
        return calls

    def _record_pairs(self, tx_id: str, index: int) -> Steps[list[dict[str, Any]]]:
        answer = yield from self._await_field(f"{_record_path(tx_id, index)}/pairs", {}, "calls")
        calls: list[dict[str, Any]] = answer["calls"]
        return calls

    def _receipt(self, tx_id: str, index: int, reveal: str | Sequence[str]) -> Steps[Receipt]:
        from ledgerd.client.receipt import check_receipt

        if self._genesis is None:
            raise WrongArgument(
                "a genesis file is required to verify a receipt",
                where="genesis",
                hint=(
                    'Use Client(url, genesis="genesis.json"), with a file from a source you trust rather '
                    "than from this node"
                ),
            )
        names = reveal if isinstance(reveal, str) else ",".join(reveal)
        path = f"{_record_path(tx_id, index)}/receipt" + (f"?reveal={quote(names)}" if names else "")
        answer: Answer = yield from self._nodes.ask(Request(path), is_own=bool(names))
        if answer.status != 200:
            raise response_error(answer.status, answer.body, answer.url + path)
        receipt = check_receipt(answer.body, self._genesis)
        if (receipt.tx_id, receipt.index) != (tx_id, index):
            raise InvalidReceipt("the receipt is for a different record", where="tx_id, index")
        return receipt

    def _get_bytes(self, path: str, bytes_max: int) -> Steps[bytes]:
        answer: Answer = yield from self._nodes.ask(Request(path, bytes_max=bytes_max))
        if answer.status != 200:
            raise response_error(answer.status, answer.body, answer.url + path)
        return answer.body

    def _get_response(self, path: str, bytes_max: int) -> Steps[tuple[int, bytes]]:
        answer: Answer = yield AddressedRequest(self._nodes.preferred_url, Request(path, bytes_max=bytes_max))
        return answer.status, answer.body

    def _post(self, path: str, body: bytes, content_type: str) -> Steps[Any]:
        return json_of_success((yield from self._nodes.ask(Request(path, body, content_type))), path)

    def _submit_transactions(self, raws: Any) -> Steps[list[dict[str, Any]]]:
        path = "/v1/transactions"
        if isinstance(raws, bytes):
            raise WrongArgument("expected a list of transactions, got a single one", where="raws", actual=raws)
        all_results: list[dict[str, Any]] = []
        for group in split_batches(raws, count_max=TRANSACTIONS_PER_REQUEST):
            body = msgspec.msgpack.encode(group)
            answer: Answer = yield from self._nodes.ask(Request(path, body, "application/msgpack"))
            document = parse_json_or_none(answer.body)
            results = document.get("results") if isinstance(document, dict) else None
            if not isinstance(results, list):
                raise response_error(answer.status, answer.body, answer.url + path)
            all_results += results
        return all_results

    def _submit_transaction(self, raw: bytes) -> Steps[dict[str, Any]]:
        path = "/v1/transactions"
        answer: Answer = yield from self._nodes.ask(Request(path, raw, "application/msgpack"))
        document = parse_json_or_none(answer.body)
        if answer.status not in {200, 201} or not isinstance(document, dict):
            raise response_error(answer.status, answer.body, answer.url + path)
        return document

    def _is_ready(self) -> Steps[bool]:
        for url in self._nodes.urls:
            try:
                answer: Answer = yield AddressedRequest(url, Request("/v1/head"))
            except NoAnswer:
                continue
            if answer.status == 200 and isinstance(parse_json_or_none(answer.body), dict):
                return True
        return False


def _record_path(tx_id: str, index: int) -> str:
    """Return the path of a record in the API of a node. Raises WrongArgument."""
    if not isinstance(tx_id, str) or not tx_id:
        raise WrongArgument("invalid transaction id", where="tx_id", expected="64 hex digits", actual=tx_id)
    if not isinstance(index, int):
        raise WrongArgument("invalid record index", where="index", expected="an integer", actual=index)
    return f"/v1/records/{quote(tx_id, safe='')}/{index}"
