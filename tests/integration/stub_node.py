"""A node as a proxy sees it when it asks about calls: it answers as a test wants it to, or not at all."""

import json
import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Self
from urllib.parse import parse_qs, urlsplit

TOKEN = "node-token"


class StubNode:
    """Keeps what it is asked.

    Attributes:
        answer: what it says to every question, as JSON; bytes as they are.
        again_ms: when it wants to be asked again, for callers of whom it does not say the same.
        status: with which HTTP status.
        takes_s: how long it thinks about each.
        is_asleep: it takes questions, and does not answer before ``wake``.
        asked: the last part of each address, and its parameters, of a form or a query.
        asked_s: when, by a clock that never goes back.
        addresses: whole, as a log has them.
        proxies: those that say that they are there.
    """

    def __init__(self) -> None:
        self.answer: dict[str, Any] | bytes = {}
        self.again_ms: dict[str, int] = {}
        self.status = 200
        self.takes_s = 0.0
        self.is_asleep = False
        self.asked: list[tuple[str, dict[str, str]]] = []
        self.asked_s: list[float] = []
        self.proxies: set[str] = set()
        self.addresses: set[str] = set()
        self._awake = threading.Event()
        node = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            # Else the second half of an answer waits 40 ms for a word from the other side.
            disable_nagle_algorithm = True

            def do_POST(self) -> None:
                self.answer(self.rfile.read(int(self.headers["Content-Length"])).decode())

            def do_GET(self) -> None:
                self.answer("")

            def answer(self, form: str) -> None:
                parts = urlsplit(self.path)
                known = self.headers["Authorization"] == f"Bearer {TOKEN}" and parts.path.startswith("/v1/calls/")
                parameters = {name: values[0] for name, values in parse_qs(form or parts.query).items()}
                path = parts.path.removeprefix("/v1/calls/")
                node.addresses.add(self.path)
                if path.startswith("proxies/"):
                    node.proxies.add(path)
                else:
                    node.asked.append((path, parameters))
                    node.asked_s.append(time.monotonic())
                if node.is_asleep:
                    node._awake.wait()
                elif path == "verdict":
                    time.sleep(node.takes_s)
                body = node.said_of(parameters.get("caller", ""))
                # Whoever asked may have gone.
                with suppress(ConnectionError):
                    self.send_response(node.status if known else 401)
                    self.send_header("Content-Length", str(len(body)))
                    self.end_headers()
                    self.wfile.write(body)

            def log_message(self, *_arguments: object) -> None:
                """Keep the tests' output clean."""

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._server.daemon_threads = True
        self.url = f"http://127.0.0.1:{self._server.server_port}"
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.05,))

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_error: object) -> None:
        self.wake()
        self.stop()

    def asked_of(self, caller: str) -> list[float]:
        """Return when it was asked about calls from this number."""
        about = zip(self.asked, self.asked_s, strict=False)
        return [at_s for (_, parameters), at_s in about if parameters.get("caller") == f"sip:{caller}@lab.test"]

    def said_of(self, caller: str) -> bytes:
        """Return the answer to a question about a call from this URI."""
        if isinstance(self.answer, bytes):
            return self.answer
        own = {"again_ms": self.again_ms[caller]} if caller in self.again_ms else {}
        return json.dumps(self.answer | own).encode()

    def wake(self) -> None:
        """Answer all that was asked."""
        self.is_asleep = False
        self._awake.set()

    def stop(self) -> None:
        """Be down: nobody listens any more."""
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()
