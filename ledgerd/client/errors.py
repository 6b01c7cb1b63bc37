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

from __future__ import annotations

from typing import Any

from ledgerd.client.outcome import State, SubmitResult

SHOWN_MAX = 200


class LedgerdError(Exception):
    """Base class of the client's errors. ``str()`` returns the whole message in one line.

    Attributes:
        what: one sentence without a full stop.
        where: the field, file or address.
        handed: the results so far, if the error interrupted the submission of records.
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
    """An argument cannot be used; ``where`` names it."""


class NodeError(LedgerdError):
    """A node did not do what was requested.

    Attributes:
        status: HTTP status, 0 without an answer.
        code: the error code in docs/develop/api.md; may be empty.
        problem: the node's answer, an RFC 9457 document.
    """

    def __init__(self, what: str, *, status: int = 0, problem: dict[str, Any] | None = None, **facts: Any) -> None:
        super().__init__(what, **facts)
        self.status = status
        self.problem = problem or {}
        self.code = str(self.problem.get("type", "")).rpartition(":")[2]


class NoAnswer(NodeError, ConnectionError):
    """No node answers: it is down, unreachable or too slow, or its certificate is not trusted."""

    @property
    def reason(self) -> str:
        """Return why there was no answer, without the words "the node", for messages about other servers."""
        return self.what.removeprefix("the node does not answer: ")


class Busy(NodeError):
    """The node could not accept the request for as long as the client tried."""


class Refused(NodeError):
    """The node refuses; repeating the request does not help."""


class TokenRefused(Refused):
    """The token is missing, unknown to this node, or lacks the role."""


class NotFound(Refused):
    """The node does not have the requested object."""


class WaitTimeout(LedgerdError, TimeoutError):
    """Records did not reach the state in time. They may still do so.

    Attributes:
        states: the state that each record has reached, in the order of the records.
    """

    states: tuple[State, ...] = ()


class InvalidReceipt(LedgerdError):
    """A receipt is not valid; ``where`` names the failed step in docs/spec/protocol.md."""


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
