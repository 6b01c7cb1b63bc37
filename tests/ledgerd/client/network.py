"""Nodes without sockets and a clock without waiting, for tests of what the client does with their answers."""

import json
from collections.abc import Callable, Mapping
from typing import Any

from ledgerd.client.errors import NoAnswer
from ledgerd.client.node_requests import Answer, Request, Steps, Wait
from ledgerd.client.nodes import Nodes

Node = Callable[[Request], tuple[int, Any] | tuple[int, Any, str]]
"""Answers a request with a status, a body (bytes as they are, else JSON), and what Retry-After says."""


def silent(_request: Request) -> tuple[int, Any]:
    """A node that is down."""
    raise NoAnswer("no response from the node: Connection refused")


def problem(status: int, code: str, **facts: Any) -> tuple[int, Any]:
    """Return a problem document as a node has them."""
    return status, {"type": f"urn:ledgerd:problem:{code}", "title": code, "status": status, "detail": code, **facts}


class Network:
    """Some nodes by their addresses.

    Attributes:
        asked: address and path of every request, in order.
        waits: every pause, in order.
    """

    def __init__(self, nodes: Mapping[str, Node]) -> None:
        self.nodes = dict(nodes)
        self.asked: list[tuple[str, str]] = []
        self.waits: list[float] = []
        self.now = 0.0

    def client_of(self, *, retry_s: float = 60.0) -> Nodes:
        """Return the part of a client that chooses among them."""
        return Nodes(list(self.nodes), retry_s=retry_s, now_s=lambda: self.now)

    def ask(self, url: str, request: Request) -> Answer:
        """Return what a node answers."""
        self.asked.append((url, request.path))
        status, body, *more = self.nodes[url](request)
        return Answer(url, status, body if isinstance(body, bytes) else json.dumps(body).encode(), *more)

    def run[T](self, steps: Steps[T]) -> T:
        """Carry steps out."""
        try:
            wanted = next(steps)
            while True:
                if isinstance(wanted, Wait):
                    self.waits.append(wanted.seconds)
                    self.now += wanted.seconds
                    wanted = next(steps)
                    continue
                try:
                    answer = self.ask(wanted.url, wanted.request)
                except NoAnswer as error:
                    wanted = steps.throw(error)
                else:
                    wanted = steps.send(answer)
        except StopIteration as done:
            return done.value
