"""Requests to nodes and their answers, without any I/O.

An operation that takes several requests is written once as ``Steps``: a generator that yields requests and receives the
answers. ``Client`` and ``AsyncClient`` only send the requests in different ways.

Source: docs/develop/api.md.
"""

import json
from collections.abc import Generator
from dataclasses import dataclass
from typing import Any, Final

import msgspec

from ledgerd.client.errors import Busy, NodeError, NotFound, Refused, TokenRefused, WrongArgument
from ledgerd.client.outcome import TEMPORARY_STATUSES

RESPONSE_BYTES_MAX: Final = 256 * 1024 * 1024
PROBLEM: Final = "urn:ledgerd:problem:"

PERMANENT_PROBLEMS: Final = frozenset(
    {"not-configured", "not-signed", "config", "internal", "store-damaged", "store-version", "store-locked"}
)
"""Codes of errors that last until somebody repairs the node, although their HTTP status means a temporary problem."""

_WRONG_SERVER: Final = "Use the node's API address, not its peer address"
_HINTS: Final = {
    401: (
        "Pass a token with Client(url, token=...). The node's operator can create one with: ledgerctl token "
        "new NAME --role ROLE --file TOKENS"
    ),
    403: ("The node's operator can create a token with that role: ledgerctl token new NAME --role ROLE --file TOKENS"),
}
"""Hints for the user by HTTP status, for answers that contain no hint."""


@dataclass(frozen=True, slots=True)
class Request:
    """A request that can be sent to any node.

    Attributes:
        path: the path, with its query.
        bytes_max: maximum length of the answer; a longer one is cut.
        prefer: the ``Prefer`` header, if there is one.
    """

    path: str
    body: bytes | None = None
    content_type: str = "application/json"
    bytes_max: int = RESPONSE_BYTES_MAX
    accept: str = "application/json"
    prefer: str = ""

    def __post_init__(self) -> None:
        path = self.path if isinstance(self.path, str) else ""
        if not path.startswith("/") or not path.isascii() or not path.isprintable() or " " in path:
            raise WrongArgument(
                "invalid path",
                where="path",
                expected="a percent-encoded path such as /v1/status",
                actual=self.path,
            )
        if not isinstance(self.body, bytes | bytearray | memoryview | None):
            raise WrongArgument(
                "must be bytes", where="body", expected="e.g. json.dumps(...).encode()", actual=self.body
            )

    @property
    def method(self) -> str:
        """Return the HTTP method."""
        return "GET" if self.body is None else "POST"


@dataclass(frozen=True, slots=True)
class Answer:
    """A node's answer.

    Attributes:
        url: the node's address.
        retry_after: the header Retry-After; may be empty.
    """

    url: str
    status: int
    body: bytes
    retry_after: str = ""


@dataclass(frozen=True, slots=True)
class AddressedRequest:
    """A request in an operation (see ``Steps``): the client sends it to the node at ``url``.

    The operation then receives the node's Answer; if there is none, NoAnswer is raised in it.
    """

    url: str
    request: Request


@dataclass(frozen=True, slots=True)
class Wait:
    """A pause in an operation (see ``Steps``): the client waits ``seconds``, then continues the operation."""

    seconds: float


type Steps[T] = Generator[AddressedRequest | Wait, Any, T]
"""An operation, such as submitting records, as a generator that yields requests and pauses.

It is sent the answers to its requests, and returns a T.
"""


def parse_json_or_none(data: bytes) -> Any:
    """Decode JSON; return None if it is invalid."""
    try:
        return json.loads(data)
    except ValueError, RecursionError:
        return None


def problem_of(body: bytes) -> dict[str, Any] | None:
    """Return the problem document (RFC 9457) in the body of an answer, or None."""
    problem = parse_json_or_none(body)
    return problem if isinstance(problem, dict) and "title" in problem else None


def is_temporary(answer: Answer) -> bool:
    """Return whether repeating the request later may help."""
    if answer.status not in TEMPORARY_STATUSES:
        return False
    document = parse_json_or_none(answer.body)
    if not isinstance(document, dict):
        # The answer of a proxy in front of the node.
        return True
    # Answers of /healthz have no title, and those of batches have a result for each record: both are complete.
    return "title" in document and "results" not in document and _problem_code(document) not in PERMANENT_PROBLEMS


def json_of_success(answer: Answer, path: str) -> Any:
    """Return the JSON of a successful answer. Raises NodeError for any other."""
    if answer.status == 200:
        try:
            return json.loads(answer.body)
        except ValueError, RecursionError:
            pass
    raise response_error(answer.status, answer.body, answer.url + path)


def parse_success[T](kind: type[T], answer: Answer, path: str) -> T:
    """Return the JSON of a successful answer, converted to ``kind``. Raises NodeError for any other."""
    if answer.status == 200:
        try:
            return msgspec.json.decode(answer.body, type=kind)
        except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
            pass
    raise response_error(answer.status, answer.body, answer.url + path)


def response_error(status: int, body: bytes, where: str) -> NodeError:
    """Convert an unsuccessful answer to the matching NodeError."""
    problem = problem_of(body)
    kind = _error_type(status, _problem_code(problem or {}))
    if problem is None:
        return kind(
            "the response is not from a ledgerd node",
            status=status,
            where=where,
            actual=f"status {status}, {len(body)} bytes",
            hint=_WRONG_SERVER,
        )
    return kind(
        problem_message(problem),
        status=status,
        problem=problem,
        where=str(problem.get("field", "")),
        expected=problem.get("expected", ""),
        actual=problem.get("actual", ""),
        hint=str(problem.get("hint", "")) or _HINTS.get(status, ""),
    )


def _problem_code(problem: dict[str, Any]) -> str:
    return str(problem.get("type", "")).removeprefix(PROBLEM)


def _error_type(status: int, code: str) -> type[NodeError]:
    if status < 400:
        return NodeError
    if status in {401, 403}:
        return TokenRefused
    if status == 404:
        return NotFound
    return Busy if status in TEMPORARY_STATUSES and code not in PERMANENT_PROBLEMS else Refused


def problem_message(problem: dict[str, Any]) -> str:
    """Return the message of a problem document, without the parts that its other fields contain as well."""
    detail = str(problem.get("detail", problem.get("title", "refused")))
    field = str(problem.get("field", ""))
    detail = detail.removeprefix(f"{field}: ") if field else detail
    return detail.split(" (expected ")[0].split(" (found ")[0].removesuffix(". " + str(problem.get("hint", "")))
