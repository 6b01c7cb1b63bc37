"""The server for proxies, through real sockets: its limits, the order of responses, and its end."""

import asyncio
import random
import re
from contextlib import AsyncExitStack, closing
from dataclasses import replace
from itertools import pairwise

import pytest

from ledgerd.base.http import connection_limits, http_server, request_bodies
from ledgerd.base.http.http_server import HEAD_BYTES_MAX, HEADERS_MAX, HttpServer
from ledgerd.base.http.messages import Reply
from tests.kits.waiting import WAIT_S
from tests.ledgerd.base.http.echo import BODY_BYTES_MAX, Echo, post

CHUNKED = b"POST /c HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"


class Peer:
    def __init__(self, reader, writer):
        self.reader, self.writer = reader, writer

    async def answer(self):
        async with asyncio.timeout(WAIT_S):
            self.head = await self.reader.readuntil(b"\r\n\r\n")
            length = re.search(rb"Content-Length: (\d+)", self.head)
            return int(self.head.split()[1]), (await self.reader.readexactly(int(length[1]) if length else 0)).decode()

    async def is_closed(self):
        try:
            return await asyncio.wait_for(self.reader.read(), WAIT_S) == b""
        except ConnectionResetError:
            return True


class Site:
    def __init__(self, stack):
        self.stack, self.echo, self.refused = stack, Echo(), []

    async def start(self):
        self.server = HttpServer(self.echo, lambda: self.refused.append(1))
        self.port = await self.server.start("127.0.0.1", 0)
        self.stack.push_async_callback(self.server.close, 0.1)
        return self

    async def send(self, request=b""):
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        self.stack.enter_context(closing(writer))
        writer.write(request)
        return Peer(reader, writer)


@pytest.fixture
async def unstarted():
    async with AsyncExitStack() as stack:
        yield Site(stack)


@pytest.fixture
async def site(unstarted):
    return await unstarted.start()


async def until(condition):
    async with asyncio.timeout(WAIT_S):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.002)


@pytest.mark.parametrize("seed", range(8))
async def test_requests_in_any_pieces_are_the_same_requests(site, seed):
    chunked = CHUNKED + b"3\r\nabc\r\n2\r\nde\r\n0\r\nT: x\r\n\r\n"
    stream = post(b"one") + b"GET /two?uuid=1 HTTP/1.1\r\nHost: x\r\n\r\n" + chunked + post(b"")
    peer = await site.send()
    for begin, end in pairwise(sorted({0, len(stream), *random.Random(seed).sample(range(len(stream)), 3 * seed)})):
        peer.writer.write(stream[begin:end])
        await asyncio.sleep(0.001)
    assert [await peer.answer() for _ in range(4)] == [(200, "/a one"), (200, "/two "), (200, "/c abcde"), (200, "/a ")]
    assert (site.server.body_bytes, site.echo.heads[1].query) == (0, b"uuid=1")


async def test_a_head_has_its_path_as_sent_and_the_first_of_repeated_headers(site):
    await (await site.send(post(b"", "http://h:1/a%2Fb?c=%2b", "X-A: 1", "x-a: 2"))).answer()
    (head,) = site.echo.heads
    assert (head.method, head.path, head.query, head.headers[b"x-a"]) == ("POST", b"/a%2Fb", b"c=%2b", b"1")


async def test_pipelined_requests_are_handled_one_by_one(site):
    site.echo.is_slow = True
    peer = await site.send(post(b"1") + post(b"2"))
    for number in "12":
        await until(lambda: site.echo.later)
        ((body, answer),), site.echo.later = site.echo.later, []
        answer(Reply(202, body, headers=[(b"Retry-After", b"5")]))
        assert (await peer.answer(), b"Retry-After: 5" in peer.head) == ((202, number), True)


async def test_a_body_counts_until_it_is_answered_even_if_its_client_leaves(site):
    site.echo.is_slow = True
    peer = await site.send(post(b"abc"))
    await until(lambda: site.echo.later)
    peer.writer.close()
    await peer.writer.wait_closed()
    assert site.server.body_bytes == 3
    site.echo.later[0][1](Reply(202, b""))
    await until(lambda: site.server.body_bytes == 0)


async def test_a_client_that_leaves_during_its_body_is_no_error(site, caplog):
    peer = await site.send(post(b"x" * 9)[:-1])
    await until(lambda: site.server.body_bytes == 8)
    peer.writer.close()
    await until(lambda: site.server.body_bytes == 0)
    assert (await (await site.send(post(b"1"))).answer(), caplog.records) == ((200, "/a 1"), [])


async def test_expect_header_gets_100_continue_unless_the_head_is_refused(site):
    peer = await site.send(post(b"abc", "/a", "Expect: 100-continue")[:-3])
    assert await peer.answer() == (100, "")
    peer.writer.write(b"abc" + post(b"x", "/forbidden", "Expect: 100-continue")[:-1])
    assert [await peer.answer() for _ in range(2)] == [(200, "/a abc"), (400, "path: not this one")]
    assert b"Connection: close" in peer.head


async def test_connection_stays_usable_after_a_refused_request(site):
    peer = await site.send(post(b"abc", "/forbidden") + post(b"1"))
    assert [await peer.answer() for _ in range(2)] == [(400, "path: not this one"), (200, "/a 1")]


REFUSED = {
    "long body": (post(b"x" * (BODY_BYTES_MAX + 1)), 413),
    "announced body": (post(b"").replace(b"Length: 0", b"Length: 99999999999"), 413),
    "long chunk": (CHUNKED + b"65\r\n" + b"x" * 0x65, 413),
    "many chunks": (CHUNKED + b"1\r\nx\r\n" * 101 + b"0\r\n\r\n", 413),
    "other encoding": (CHUNKED.replace(b"chunked", b"gzip, chunked") + b"0\r\n\r\n", 400),
    "chunks and length": (post(b"", "/a", "Transfer-Encoding: chunked") + b"0\r\n\r\n", 400),
    "two lengths": (post(b"abc", "/a", "Content-Length: 4") + b"d", 400),
    "negative length": (post(b"").replace(b"Length: 0", b"Length: -1"), 400),
    "long URL": (post(b"", "/" + "a" * HEAD_BYTES_MAX), 431),
    "endless URL": (b"GET /" + b"a" * 2 * HEAD_BYTES_MAX, 431),
    "long headers": (post(b"", "/a", *["A: " + "b" * (HEAD_BYTES_MAX // 2)] * 2), 431),
    "many headers": (post(b"", "/a", *["A: b"] * HEADERS_MAX), 431),
    "endless headers": (b"GET / HTTP/1.1\r\n" + b"A: b\r\n" * 1_000, 431),
    "TLS": (b"\x16\x03\x01\x02\x00", 400),
    "HTTP/2": (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 400),
}


@pytest.mark.parametrize("case", REFUSED)
async def test_request_over_the_limits_is_refused(site, case):
    stream, status = REFUSED[case]
    assert (await (await site.send(stream)).answer())[0] == status
    assert site.server.body_bytes == 0


async def test_total_size_of_bodies_is_limited(site, monkeypatch):
    monkeypatch.setattr(http_server, "BODIES_BYTES_MAX", 150)
    slow = await site.send(post(b"x" * 90)[:-1])
    await until(lambda: site.server.body_bytes == 89)
    other = await site.send(post(b"x" * 90))
    assert (await other.answer())[0] == 503
    slow.writer.write(b"x")
    assert await slow.answer() == (200, "/a " + "x" * 90)
    other.writer.write(post(b"x" * 90))
    assert (await other.answer())[0] == 200


async def test_a_stalled_body_times_out(site, monkeypatch):
    monkeypatch.setattr(request_bodies, "BODY_PAUSE_S", 0.05)
    peer = await site.send(post(b"x" * 9)[:-1])
    assert ((await peer.answer())[0], b"Connection: close" in peer.head, site.server.body_bytes) == (408, True, 0)


async def test_a_new_connection_replaces_the_longest_idle_one_and_is_refused_if_all_are_busy(unstarted, monkeypatch):
    """A telephone system may keep a connection for each of its calls, long after it has asked."""
    monkeypatch.setattr(connection_limits, "CONNECTIONS_MAX", 2)
    site = await unstarted.start()
    peers = []
    for _ in range(3):
        peers.append(await site.send(post(b"x")))
        assert await peers[-1].answer() == (200, "/a x")
    assert await peers[0].is_closed()
    site.echo.is_slow = True
    for peer in peers[1:]:
        peer.writer.write(post(b"x"))
    await until(lambda: len(site.echo.later) == 2)
    assert (await (await site.send()).is_closed(), site.refused) == (True, [1])


@pytest.mark.slow
async def test_client_that_reads_no_responses_is_disconnected(unstarted, monkeypatch):
    monkeypatch.setattr(http_server, "LIMITS", replace(http_server.LIMITS, unread_s=0.3))
    site = await unstarted.start()
    await site.send(post(b"", "/large") * 30)
    await until(lambda: site.echo.heads)
    await until(lambda: not site.server._server.connections)
    assert len(site.echo.heads) < 30


async def test_closing_answers_complete_requests_and_drops_the_others(site):
    site.echo.is_slow = True
    complete, uploading, idle = [await site.send(request) for request in (post(b"1"), post(b"22")[:-1], b"")]
    await until(lambda: site.server.body_bytes == 2)
    closing_task = asyncio.create_task(site.server.close(10 * WAIT_S))
    assert await uploading.is_closed()
    assert await idle.is_closed()
    site.echo.later[0][1](Reply(202, b"kept"))
    assert await complete.answer() == (202, "kept")
    await asyncio.wait_for(closing_task, WAIT_S)
