"""Something between a client and a node that fails as networks and proxies do."""

import http.client
import http.server
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import urlsplit


class Relay(http.server.ThreadingHTTPServer):
    """Hands requests on to a node.

    Attributes:
        faults: one for each request with a body. "lost": it arrives, and its answer does not. "cut": of that, half
            does. "slow": nothing happens
            for a second. A number: the status of an answer that says to come back at once. Bytes: an answer.
        seen: how many requests with a body came.
    """

    daemon_threads = True

    def __init__(self, node_url: str, faults: list[Any], context: ssl.SSLContext | None = None) -> None:
        self.node_url, self.faults, self.seen = node_url, faults, 0
        super().__init__(("127.0.0.1", 0), _Handler)
        if context is not None:
            self.socket = context.wrap_socket(self.socket, server_side=True)
        self.url = f"http{'s' if context else ''}://127.0.0.1:{self.server_address[1]}"

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Say nothing: who leaves early is part of the tests."""


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Relay

    def do_GET(self) -> None:
        self._hand_on(None)

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.seen += 1
        fault = self.server.faults.pop(0) if self.server.faults else None
        if isinstance(fault, int):
            self._answer(fault, b"busy", {"Retry-After": "0"})
        elif isinstance(fault, bytes):
            self._answer(200, fault, {})
        elif fault == "slow":
            time.sleep(1)
            self.close_connection = True
        else:
            self._hand_on(body, fault)

    def _hand_on(self, body: bytes | None, fault: str | None = None) -> None:
        connection = http.client.HTTPConnection(urlsplit(self.server.node_url).netloc, timeout=30)
        try:
            names = ("Authorization", "Content-Type")
            headers = {name: self.headers[name] for name in names if name in self.headers}
            connection.request(self.command, self.path, body, headers)
            response = connection.getresponse()
            data = response.read()
        finally:
            connection.close()
        self.close_connection = fault is not None
        if fault == "cut":
            self._answer(response.status, data[: len(data) // 2], {"Content-Length": str(len(data))})
        elif fault is None:
            self._answer(response.status, data, {})

    def _answer(self, status: int, body: bytes, headers: dict[str, str]) -> None:
        self.send_response(status)
        for name, value in {"Content-Length": str(len(body)), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: Any) -> None:
        """Say nothing."""


@contextmanager
def relay_to(node_url: str, *faults: Any, context: ssl.SSLContext | None = None) -> Iterator[Relay]:
    """Relay in a thread of its own."""
    with Relay(node_url, list(faults), context) as relay:
        thread = threading.Thread(target=relay.serve_forever, kwargs={"poll_interval": 0.05})
        thread.start()
        try:
            yield relay
        finally:
            relay.shutdown()
            thread.join()
