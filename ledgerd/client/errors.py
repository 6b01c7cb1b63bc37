"""The errors of the client.

::

    LedgerdError                what happened, where, what was expected, what to do
    +-- WrongArgument           an argument cannot be used                             (also a ValueError)
    +-- NodeError               a node did not do what was requested; ``status`` is the HTTP status
    |   +-- NoAnswer            no node answers                                        (also a ConnectionError)
    |   +-- Busy                the node could not accept the request for as long as the client tried
    |   +-- Refused             the node refuses; repeating the request does not help
    |       +-- TokenRefused    the token is missing, unknown, or lacks the role
    |       +-- NotFound        the node does not have the requested object
    +-- WaitTimeout             a record did not reach a state in time                 (also a TimeoutError)
    +-- InvalidReceipt          a receipt is not valid
"""

from typing import Any

from ledgerd.client.outcome import State, SubmitResult

SHOWN_MAX = 200


class LedgerdError(Exception):
    """Base class of all client errors. ``str()`` returns the full message on one line.

    Attributes:
        what: A one-sentence description of the problem.
        where: The affected field, file or address.
        handed: The results so far, if the error interrupted a submission.
    """

    def __init__(
        self, what: str, *, where: str = "", expected: object = "", actual: object = "", hint: str = ""
    ) -> None:
        self.what = on_one_line(what)
        self.where = on_one_line(where)
        self.expected = _shorten(expected)
        self.actual = _shorten(actual)
        self.hint = on_one_line(hint)
        self.handed: tuple[SubmitResult, ...] = ()
        super().__init__(what)

    def __str__(self) -> str:
        text = f"{self.where}: {self.what}" if self.where else self.what
        facts = [f"{name} {fact}" for name, fact in (("expected", self.expected), ("found", self.actual)) if fact]
        text += f" ({', '.join(facts)})" if facts else ""
        return f"{text}. {self.hint}" if self.hint else text

    def __reduce__(self) -> tuple[Any, ...]:
        # By default, pickle calls the class with ``args`` alone, which lacks the keyword arguments.
        return _restore_error, (type(self), self.args, self.__dict__)


class WrongArgument(LedgerdError, ValueError):
    """An argument is invalid; ``where`` contains its name."""


class NodeError(LedgerdError):
    """A request to a node failed.

    Attributes:
        status: The HTTP status, or 0 if there was no response.
        code: The error code (see docs/develop/api.md); may be empty.
        problem: The node's response, an RFC 9457 problem document.
    """

    def __init__(self, what: str, *, status: int = 0, problem: dict[str, Any] | None = None, **facts: Any) -> None:
        super().__init__(what, **facts)
        self.status = status
        self.problem = problem or {}
        self.code = str(self.problem.get("type", "")).rpartition(":")[2]


class NoAnswer(NodeError, ConnectionError):
    """No node responded: the nodes are down, unreachable or too slow, or their certificates are not trusted."""

    @property
    def reason(self) -> str:
        """Return why there was no answer, without the words "the node", for messages about other servers."""
        return self.what.removeprefix("no response from the node: ")


class Busy(NodeError):
    """The node was still unable to accept the request when the client stopped retrying."""


class Refused(NodeError):
    """The node rejected the request. Retrying will not help."""


class TokenRefused(Refused):
    """The token is missing, invalid, or lacks the required role."""


class NotFound(Refused):
    """The requested object was not found on the node."""


class WaitTimeout(LedgerdError, TimeoutError):
    """Some records did not reach the requested state in time, although they may still reach it.

    Attributes:
        states: The current state of each record, in order.
    """

    states: tuple[State, ...] = ()


class InvalidReceipt(LedgerdError):
    """A receipt failed verification; ``where`` names the failed step in docs/spec/protocol.md."""


def _restore_error(kind: type[LedgerdError], args: tuple[Any, ...], facts: dict[str, Any]) -> LedgerdError:
    error = kind.__new__(kind, *args)
    error.args = args
    error.__dict__.update(facts)
    return error


def on_one_line(text: str) -> str:
    """Return a text that another program has sent as one line that is safe to print: control characters are escaped."""
    return text if text.isprintable() else text.encode("unicode_escape").decode()


def _shorten(value: object) -> str:
    text = on_one_line(value.hex() if isinstance(value, bytes) else str(value))
    return text if len(text) <= SHOWN_MAX else text[: SHOWN_MAX - 3] + "..."
