"""The API client of the project's own programs: ``ledgerd.Client`` for one node, without retries.

Source: docs/develop/api.md.
"""

import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final

import ledgerd
from ledger.errors import ConfigError, LedgerError
from ledger.texts import Command, Text
from ledgerd.client import node_requests
from ledgerd.client.base_client import DEFAULT_URL
from ledgerd.client.errors import on_one_line
from ledgerd.client.found_records import FollowedRecord
from ledgerd.client.live_events import EVENTS, SILENCE_S, read_events
from ledgerd.client.node_requests import Request, Steps
from ledgerd.client.outcome import SubmitResult
from ledgerd.client.record_encoding import RECORDS_PATH
from ledgerd.client.record_stream import RecordStream
from ledgerd.client.submission import TIMEOUT_S, prefer_to_wait

TOKEN_HINTS: Final = {
    401: (
        "Pass a valid token with --token-file FILE, or set LEDGERCTL_TOKEN and LEDGERCTL_URL. To create one, run: "
        "ledgerctl token new NAME --role ROLE"
    ),
    403: "Create a token with that role: ledgerctl token new NAME --role ROLE --file TOKENS",
}
"""Hints by HTTP status, if the node gives none."""

STREAM_SILENCE_S: Final = 120.0
"""Time limit for the next part of a long answer: some blocks take seconds."""


class ApiFault(LedgerError):
    """A node refused a request or did not answer; ``status``: the HTTP status, 0 without an answer."""

    code = "api"

    def __init__(
        self,
        what: str,
        *,
        status: int,
        problem: dict[str, Any] | None = None,
        where: str = "",
        hint: str | Text = "",
        **facts: Any,
    ) -> None:
        self.status = status
        self.problem = problem or {}
        hint = on_one_line(hint) if isinstance(hint, str) else hint
        super().__init__(on_one_line(what), where=on_one_line(where), hint=hint, **facts)


class Client(ledgerd.Client):
    """An HTTP client for one node."""

    def __init__(
        self,
        url: str = DEFAULT_URL,
        token: str = "",
        *,
        timeout_s: float = TIMEOUT_S,
        ca_file: str | os.PathLike[str] | None = None,
    ) -> None:
        """Check the address. Raises ConfigError.

        ca_file: PEM file with the certificate authorities to trust, instead of the system's.
        """
        try:
            super().__init__(url, token, timeout_s=timeout_s, retry_s=0, ca_file=ca_file)
        except ledgerd.WrongArgument as error:
            raise ConfigError(
                error.what, where=f"--{error.where}", expected=error.expected, actual=error.actual
            ) from None

    def for_chain(self, name: str) -> Client:
        """Return a client for another chain of the same service on this machine."""
        return self._at(f"{self.url.rpartition('/')[0]}/{name}")

    def get_when_final(self, path: str, *, left_s: float) -> Any:
        """Return the JSON of a transaction or record, which the node may hold briefly until that is final.

        left_s: the longest acceptable wait. Raises ApiFault.
        """
        return self._run(self._get(path, prefer=prefer_to_wait(left_s, self._timeout_s)))

    def for_agent(self) -> Client:
        """Return a client for the agent of this chain of a service on this machine."""
        return self._at(f"{self.url}/agent")

    def _at(self, url: str) -> Client:
        return Client(url, self._token)

    def _run[T](self, steps: Steps[T]) -> T:
        with self._convert_errors():
            return super()._run(steps)

    @contextmanager
    def stream_body(self, path: str, *, accept: str = "application/json") -> Iterator[Iterator[bytes]]:
        """Yield the body at ``path`` in pieces. Raises ApiFault."""
        request = Request(path, accept=accept)
        with self._convert_errors(), self._http.pieces(self.url, request, STREAM_SILENCE_S) as pieces:
            yield pieces

    def submit_each(self, records: Iterable[Any], *, path: str = RECORDS_PATH) -> Iterator[SubmitResult]:
        """Submit records, and yield the result of each. Raises ApiFault.

        path: the endpoint to which they are posted. If it is an endpoint for CDRs, ``records`` has to contain CDRs.
        """
        with self._convert_errors():
            yield from super().submit_each(records, path=path)

    def follow_pages(self, after: str) -> Iterator[list[FollowedRecord]]:
        """Yield the records of ``follow_records`` as they arrive together. Raises ApiFault."""
        stream = RecordStream(self._nodes, after, self._timeout_s)
        while True:
            yield self._run(stream.next_page())

    def events(self, *, after: int | None = None) -> Iterator[dict[str, Any]]:  # noqa: ARG002 - always new events
        """Yield new events until the node ends the stream. Raises ApiFault.

        after: ignored; only ``ledgerd.Client.events`` can begin with an earlier block.
        """
        with self._convert_errors(), self._http.lines(self.url, EVENTS, SILENCE_S) as lines:
            yield from read_events(lines)

    @contextmanager
    def _convert_errors(self) -> Iterator[None]:
        """Convert errors of ``ledgerd.Client`` to ApiFault, and close the connection at the end."""
        try:
            yield
        except ledgerd.NodeError as error:
            raise _to_api_fault(error) from None
        except ledgerd.WrongArgument as error:
            raise ApiFault(
                error.what, status=0, where=error.where, expected=error.expected, actual=error.actual
            ) from None
        finally:
            self.close()


def response_fault(status: int, body: bytes, where: str) -> ApiFault:
    """Return the error for an HTTP response that is not successful."""
    return _to_api_fault(node_requests.response_error(status, body, where))


def _to_api_fault(error: ledgerd.NodeError) -> ApiFault:
    # The client's own hints are for programmers; TOKEN_HINTS are for users of commands.
    is_told = not error.problem or bool(error.problem.get("hint"))
    hint = Text(error.hint) if is_told else Text(Command(TOKEN_HINTS.get(error.status, "")))
    if isinstance(parts := error.problem.get("hint_parts"), list):
        words = (part.get("text", "") for part in parts if isinstance(part, dict))
        hint = Text(Command(error.hint), otherwise=on_one_line("".join(map(str, words))))
    return ApiFault(
        error.what,
        status=error.status,
        problem=error.problem,
        where=error.where,
        expected=error.expected,
        actual=error.actual,
        hint=hint,
    )
