"""Every client waits for as long as its upload moves, and gives up once it has stopped."""

import asyncio
import socket
import threading
import time
from contextlib import closing, contextmanager

import pytest

from ledgerd.agent.delivery import node_client
from ledgerd.client.asyncio_http import AsyncioHttp
from ledgerd.client.blocking_http import BlockingHttp
from ledgerd.client.errors import NoAnswer
from ledgerd.client.node_requests import Request

TIMEOUT_S = 1.5
BODY = bytes(400_000)
BYTES_PER_S = 100_000
"""The body takes more than twice the timeout."""


@contextmanager
def server(*, reads):
    """Yield the URL of a server that reads one request slowly, or not at all."""

    def serve():
        connection, _ = listener.accept()
        with connection:
            received = b""
            while reads and not received.endswith(BODY):
                piece = connection.recv(4096)
                if not piece:
                    return
                received += piece
                time.sleep(len(piece) / BYTES_PER_S)
            if reads:
                connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok")
            ended.wait()

    ended = threading.Event()
    with socket.socket() as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}"
        finally:
            ended.set()
            thread.join()


async def post_blocking(url):
    with closing(BlockingHttp("", timeout_s=TIMEOUT_S)) as http:
        return (await asyncio.to_thread(http.ask, url, Request("/", BODY))).body


async def post_asyncio(url):
    http = AsyncioHttp("", timeout_s=TIMEOUT_S)
    try:
        return (await http.ask(url, Request("/", BODY))).body
    finally:
        await http.close()


async def post_as_agent(url):
    client = node_client.NodeClient(lambda: "", lambda _, reason: reason)
    client.open([url])
    answer = await client.ask("POST", url, BODY)
    await client.close()
    if not answer.status:
        raise NoAnswer(answer.body.decode())
    return answer.body


@pytest.mark.parametrize("post", [post_blocking, post_asyncio, post_as_agent])
async def test_only_an_upload_that_has_stopped_times_out(post, monkeypatch):
    monkeypatch.setattr(node_client, "RESPONSE_TIMEOUT_S", TIMEOUT_S)
    with server(reads=True) as slow, server(reads=False) as stuck:
        answer, failure = await asyncio.gather(post(slow), post(stuck), return_exceptions=True)
    assert answer == b"ok"
    assert isinstance(failure, NoAnswer)
    assert "no response" in str(failure)
