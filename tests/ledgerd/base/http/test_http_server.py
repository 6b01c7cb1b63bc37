"""The agent's HTTP server: fragmented requests, limits and response order."""

from __future__ import annotations

import asyncio
import re
from itertools import pairwise

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from ledgerd.base.http import http_server
from ledgerd.base.http.messages import HEAD_BYTES_MAX, HEADERS_MAX, Head, Reply, path_of
from tests.ledgerd.base.http.http_peer import BODY_BYTES_MAX, Peer, post


async def settle() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


def pieces(data: bytes, cuts: list[int]) -> list[bytes]:
    places = sorted({0, len(data), *(cut % len(data) for cut in cuts)})
    return [data[begin:end] for begin, end in pairwise(places)]


@given(st.lists(st.integers(0, 10_000), max_size=6))
def test_requests_in_any_pieces_are_the_same_requests(cuts: list[int]) -> None:
    peer = Peer()
    chunked = b"POST /c HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\nT: x\r\n\r\n"
    stream = post(b"one") + b"GET /two?uuid=1 HTTP/1.1\r\n\r\n" + chunked + post(b"")
    answers = peer.send(*pieces(stream, cuts))
    assert answers == [(200, "/a one"), (200, "/two "), (200, "/c abcde"), (200, "/a ")]
    assert (peer.server.body_bytes, peer.pipe.is_closed) == (0, False)


def test_requests_sent_one_byte_at_a_time_are_answered() -> None:
    peer = Peer()
    assert peer.send(*(bytes([byte]) for byte in post(b"xyz") * 2)) == [(200, "/a xyz")] * 2


async def test_pipelined_requests_are_answered_in_order_while_reading_pauses() -> None:
    peer = Peer()
    peer.echo.is_slow = True
    assert peer.send(post(b"1") + post(b"2") + b"POST", b" /") == []
    assert (len(peer.echo.later), peer.pipe.is_reading) == (1, False)
    for number in (b"1", b"2"):
        body, answer = peer.echo.later.pop()
        assert body == number
        answer(Reply(202, body))
        await settle()
    assert peer.pipe.answers == [(202, "1"), (202, "2")]
    assert peer.pipe.is_reading
    peer.echo.is_slow = False
    assert peer.send(post(b"3")[len(b"POST /") :])[2:] == [(200, "/a 3")]
    assert peer.server.body_bytes == 0


async def test_responses_are_held_back_until_the_client_reads_again() -> None:
    peer = Peer()
    peer.connection.pause_writing()
    assert peer.send(post(b"1")) == []
    peer.connection.resume_writing()
    assert peer.pipe.answers == [(200, "/a 1")]


async def test_half_closed_connection_still_gets_its_responses() -> None:
    peer = Peer()
    peer.echo.is_slow = True
    peer.send(post(b"1") + post(b"2"))
    assert peer.connection.eof_received()
    for _ in range(2):
        peer.echo.later.pop()[1](Reply(202, b""))
        await settle()
    assert [status for status, _ in peer.pipe.answers] == [202, 202]
    assert peer.pipe.is_closed


async def test_disconnected_client_gets_no_response() -> None:
    peer = Peer()
    peer.echo.is_slow = True
    peer.send(post(b"1"))
    peer.connection.connection_lost(None)
    peer.echo.later.pop()[1](Reply(202, b""))
    await settle()
    assert (peer.pipe.written, peer.server.body_bytes) == (b"", 0)


@pytest.mark.parametrize(
    ("request_", "is_last"),
    [
        (post(b"x"), False),
        (post(b"x", "/a", "Connection: close"), True),
        (b"GET / HTTP/1.0\r\n\r\n", True),
        (b"GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n", False),
    ],
)
def test_connection_is_closed_unless_the_request_allows_keep_alive(request_: bytes, *, is_last: bool) -> None:
    peer = Peer()
    assert [status for status, _ in peer.send(request_)] == [200]
    assert (peer.pipe.is_closed, b"Connection: close" in peer.pipe.written) == (is_last, is_last)


def test_the_answer_to_head_has_no_body() -> None:
    peer = Peer()
    peer.send(b"HEAD /a HTTP/1.1\r\n\r\n")
    assert peer.pipe.written.endswith(b"Content-Length: 3\r\n\r\n")


def test_expect_header_gets_100_continue() -> None:
    peer = Peer()
    head, body = post(b"x" * 9, "/a", "Expect: 100-continue")[:-9], b"x" * 9
    peer.send(head)
    assert peer.pipe.written == b"HTTP/1.1 100 Continue\r\n\r\n"
    assert peer.send(body) == [(100, ""), (200, "/a " + "x" * 9)]


def test_request_refused_at_expect_continue_needs_no_body() -> None:
    peer = Peer()
    peer.send(post(b"x", "/forbidden", "Expect: 100-continue")[:-1])
    assert [status for status, _ in peer.pipe.answers] == [400]
    assert peer.pipe.is_ended


def test_connection_stays_usable_after_a_refused_request() -> None:
    peer = Peer()
    answers = peer.send(post(b"abc", "/forbidden") + post(b"1"))
    assert answers == [(400, "path: not this one"), (200, "/a 1")]
    assert peer.server.body_bytes == 0


@pytest.mark.parametrize(
    ("stream", "status"),
    [
        (post(b"x" * (BODY_BYTES_MAX + 1)), 413),
        (post(b"")[:-2].replace(b"Length: 0", b"Length: 99999999999") + b"\r\n", 413),
        (b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n65\r\n" + b"x" * 0x65, 413),
        (b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n" + b"1\r\nx\r\n" * 60, 413),
        (b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nT: " + b"x" * 400, 413),
        (b"POST / HTTP/1.1\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n", 400),
        (b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\nContent-Length: 3\r\n\r\n0\r\n\r\n", 400),
        (b"POST / HTTP/1.1\r\nContent-Length: 3\r\nContent-Length: 4\r\n\r\nabcd", 400),
        (b"POST / HTTP/1.1\r\nContent-Length: -1\r\n\r\n", 400),
        (b"GET /" + b"a" * HEAD_BYTES_MAX + b" HTTP/1.1\r\n\r\n", 431),
        (b"GET / HTTP/1.1\r\n" + b"A: b\r\n" * (HEADERS_MAX + 1) + b"\r\n", 431),
        (b"\x16\x03\x01\x02\x00", 400),
        (b"FOO / HTTP/1.1\r\n\r\n", 400),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 400),
    ],
)
@pytest.mark.parametrize("in_bytes", [False, True])
def test_request_over_the_limits_is_refused(stream: bytes, status: int, *, in_bytes: bool) -> None:
    peer = Peer()
    answers = peer.send(*(bytes([byte]) for byte in stream)) if in_bytes else peer.send(stream)
    assert [status for status, _ in answers] == [status]
    assert peer.send(post(b"x"))[1:] in ([], [(200, "/a x")])
    assert peer.server.body_bytes == 0


def test_endless_request_head_is_refused_with_431() -> None:
    peer = Peer()
    sent = 0
    while not peer.pipe.written and sent < 10 * HEAD_BYTES_MAX:
        sent += 1000
        peer.send(b"GET /" + b"a" * 995 if sent == 1000 else b"a" * 1000)
    assert [status for status, _ in peer.pipe.answers] == [431]
    assert sent < 2 * HEAD_BYTES_MAX


def test_total_size_of_buffered_bodies_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_server, "BODIES_BYTES_MAX", 150)
    peer = Peer()
    peer.send(post(b"x" * 90)[:-1])
    _, other = connection, pipe = peer.connect()
    connection.data_received(post(b"x" * 90))
    assert [status for status, _ in other.answers] == [503]
    assert peer.send(b"x") == [(200, "/a " + "x" * 90)]
    connection.data_received(post(b"x" * 90))
    assert [status for status, _ in pipe.answers] == [503, 200]
    assert peer.server.body_bytes == 0


def test_new_connection_is_refused_when_all_are_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_server, "CONNECTIONS_MAX", 4)
    peer = Peer()
    peer.send(b"POST / HT")
    (_, unread), (ending, _), (waiting, at_work) = (peer.connect() for _ in range(3))
    unread.unsent = 1
    ending.data_received(b"no request")
    peer.echo.is_slow = True
    waiting.data_received(post(b"x"))
    connection, late = peer.connect()
    assert (late.is_aborted, [one.is_closed for one in (peer.pipe, unread, at_work)]) == (True, [False] * 3)
    connection.connection_lost(None)
    peer.connection.connection_lost(None)
    assert not peer.connect()[1].is_aborted


def test_new_connection_evicts_the_longest_idle_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """A telephone system may keep a connection for each of its calls, long after it has asked."""
    clock = [1000.0]
    monkeypatch.setattr("ledgerd.base.http.http_server.time.monotonic", lambda: clock[0])
    monkeypatch.setattr(http_server, "CONNECTIONS_MAX", 3)
    peer = Peer()
    opened = [(peer.connection, peer.pipe), peer.connect(), peer.connect()]
    pipes = [pipe for _, pipe in opened]
    for at in (1, 2, 0):
        clock[0] += 1
        opened[at][0].data_received(post(b"x"))
    clock[0] += 1
    pipes += [peer.connect()[1]]
    assert [pipe.is_closed for pipe in pipes] == [False, True, False, False]
    # Its end is noticed later: until then it takes no place.
    pipes += [peer.connect()[1]]
    assert [pipe.is_closed for pipe in pipes] == [False, True, True, False, False]
    opened[1][0].connection_lost(None)
    pipes += [peer.connect()[1]]
    assert [pipe.is_closed for pipe in pipes] == [True, True, True, False, False, False]
    assert [status for status, _ in pipes[0].answers] == [200]


@pytest.mark.parametrize(
    ("sent", "late_s", "status"),
    [
        (b"", http_server.KEEP_ALIVE_S, None),
        (post(b"x"), http_server.KEEP_ALIVE_S, 200),
        (b"POST / HT", http_server.REQUEST_S, 408),
        (post(b"x" * 9)[:-1], http_server.REQUEST_S, 408),
    ],
)
def test_slow_request_times_out_and_is_closed(
    monkeypatch: pytest.MonkeyPatch, sent: bytes, late_s: float, status: int | None
) -> None:
    clock = [1000.0]
    monkeypatch.setattr("ledgerd.base.http.http_server.time.monotonic", lambda: clock[0])
    peer = Peer()
    peer.send(sent)
    clock[0] += late_s - 1
    peer.connection.check_timeouts(clock[0])
    assert (peer.pipe.is_closed, peer.pipe.is_ended) == (False, False)
    clock[0] += 2
    peer.connection.check_timeouts(clock[0])
    assert [found for found, _ in peer.pipe.answers] == ([] if status is None else [status])
    clock[0] += http_server.LINGER_S + 1
    peer.connection.check_timeouts(clock[0])
    assert peer.pipe.is_closed


def test_body_timeout_grows_with_the_data_received(monkeypatch: pytest.MonkeyPatch) -> None:
    """A day's export over a slow line takes longer than half a minute."""
    clock = [1000.0]
    monkeypatch.setattr("ledgerd.base.http.http_server.time.monotonic", lambda: clock[0])
    monkeypatch.setattr("ledgerd.base.http.http_server.BODY_BYTES_PER_S_MIN", 1)
    peer = Peer()
    peer.send(post(b"x" * 50)[:-1])
    peer.connection.check_timeouts(clock[0] + http_server.REQUEST_S + 48)
    assert peer.pipe.answers == []
    peer.connection.check_timeouts(clock[0] + http_server.REQUEST_S + 50)
    assert [found for found, _ in peer.pipe.answers] == [408]


def test_client_that_reads_no_responses_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = [1000.0]
    monkeypatch.setattr("ledgerd.base.http.http_server.time.monotonic", lambda: clock[0])
    peer = Peer()
    peer.connection.pause_writing()
    peer.connection.check_timeouts(clock[0] + http_server.REQUEST_S)
    assert not peer.pipe.is_aborted
    peer.connection.check_timeouts(clock[0] + http_server.REQUEST_S + 1)
    assert peer.pipe.is_aborted


REPEATED = [
    post(b"one"),
    post(b"two", "/b?c", "Content-Type: x"),
    b"GET /a HTTP/1.1\r\nHost: x\r\n\r\n",
    b"HEAD /a HTTP/1.1\r\n\r\n",
    post(b"x", "/forbidden"),
    post(b"x", "/a", "Expect: 100-continue"),
    post(b"x", "/a", "Connection: close"),
    post(b"", "/a", "Connection: upgrade", "Upgrade: x"),
    b"GET /a HTTP/1.0\r\n\r\n",
    b"CONNECT a:1 HTTP/1.1\r\n\r\n",
    b"POST /a HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n",
]
EDITS = [b"", b" ", b"\r\n", b"\n", b"\r\n\r\n", b"0", b"-1", b"\x00", REPEATED[0], REPEATED[2]]


class NoHeads(dict[bytes, Head]):
    """Has every head parsed."""

    def __setitem__(self, key: bytes, value: Head) -> None:
        pass


@st.composite
def repeated_requests(draw: st.DrawFn) -> list[bytes]:
    """Return what a peer sends: the same few requests again and again, some damaged, and cut anywhere."""
    sent = []
    for request in draw(st.lists(st.sampled_from(REPEATED[:3]) | st.sampled_from(REPEATED), min_size=2, max_size=6)):
        begin, length = draw(st.integers(0, len(request))), draw(st.integers(0, 3))
        edit = draw(st.sampled_from([None, None, None, *EDITS]))
        damaged = request if edit is None else request[:begin] + edit + request[begin + length :]
        sent += pieces(damaged, draw(st.lists(st.integers(0, 500), max_size=2))) if damaged else []
    return sent


@given(repeated_requests())
@example([REPEATED[2], REPEATED[2][:-4], b"\r\n\r\n"])
@example([REPEATED[0], REPEATED[0] * 2])
@example([REPEATED[0], REPEATED[0][:-1], b"e"])
@example([request for request in REPEATED[:6] for _ in range(2)])
@example([REPEATED[7], REPEATED[7]])
def test_a_repeated_head_makes_no_difference(sent: list[bytes]) -> None:
    outcomes = []
    for heads in ({}, NoHeads()):
        peer = Peer()
        peer.server.repeated_heads = heads
        for part in sent:
            if not peer.pipe.is_closed:
                peer.connection.data_received(part)
        # Two servers may answer in two seconds.
        answers = re.sub(rb"Date: [^\r]*", b"", peer.pipe.written)
        checked = [(head.method, head.path, head.headers) for head in peer.echo.heads]
        outcomes.append((answers, checked, peer.pipe.is_closed, peer.pipe.is_ended, peer.server.body_bytes))
    assert outcomes[0] == outcomes[1]


def test_a_repeated_head_is_not_parsed_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_server, "REPEATED_HEADS_MAX", 2)
    peer = Peer()
    peer.send(post(b"one"), post(b"two"))
    first, second = peer.echo.heads
    assert first is second
    # Also on another connection; and no more of them are kept than that.
    connection, pipe = peer.connect()
    connection.data_received(post(b"six"))
    assert (peer.echo.heads[-1], pipe.answers) == (first, [(200, "/a six")])
    peer.send(*(post(b"", f"/{number}") for number in range(5)))
    assert len(peer.server.repeated_heads) <= 2


@given(st.binary(max_size=80), st.sampled_from([b"", post(b"x"), b"POST / HTTP/1.1\r\n"]))
def test_no_bytes_break_it(noise: bytes, before: bytes) -> None:
    peer = Peer()
    peer.send(before + noise)
    peer.connection.connection_lost(None)
    assert peer.server.body_bytes == 0


@pytest.mark.parametrize(
    ("url", "path"),
    [(b"/a/b?c=d", b"/a/b"), (b"http://h:1/a?b", b"/a"), (b"http://h", b"/"), (b"*", b"*"), (b"/", b"/")],
)
def test_path_is_extracted_from_the_request_target(url: bytes, path: bytes) -> None:
    assert path_of(url) == path
