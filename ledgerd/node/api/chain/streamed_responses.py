"""Streamed responses: live events (Server-Sent Events), exports of the chain, and archive files."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from itertools import count
from typing import Any, Final

import msgspec
from aiohttp import hdrs, web

from ledger.errors import EncodingError
from ledgerd.audit.archive.archive_file import make_archive, span_of_file
from ledgerd.audit.chain.export import export_chain
from ledgerd.base.http.errors import NotFound, Overloaded
from ledgerd.node.api.backend import Subscription
from ledgerd.node.api.chain.event_replay import ResumedEvents
from ledgerd.node.api.chain.transparency_log import check_history_ready
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.query_parameters import number_in
from ledgerd.node.api.views import to_json_value

EXPORTS_MAX: Final = 2
"""Maximum number of exports at the same time, because each reads the disk as fast as it can."""
HEARTBEAT_S: Final = 15
"""Interval of comments in a stream without events. They keep the connection open, and reveal a broken one."""
EVENT_TIMEOUT_S: Final = 60.0
"""A client that reads no events for this long is disconnected."""
EXPORT_TIMEOUT_S: Final = 600.0
"""A client that reads nothing of an export for this long is disconnected.

It is long, because an audit may need minutes for a large block. But it is limited, because other clients may be waiting
until one of the EXPORTS_MAX exports ends."""
NUMBER_DIGITS_MAX: Final = 15
CHUNK_BYTES: Final = 256 * 1024
"""Size of the pieces in which an export is sent."""

OPEN_STREAMS: web.AppKey[set[Subscription]] = web.AppKey("live", set[Subscription])
"""The open streams of events."""
EXPORT_SLOTS: web.AppKey[asyncio.Semaphore] = web.AppKey("exports", asyncio.Semaphore)
"""Limits the number of exports at the same time."""


async def get_events(request: web.Request) -> web.StreamResponse:
    """Stream live events, such as new blocks and final ones, after those final ones that the client has missed."""
    events = ResumedEvents(request.app[CONTEXT].node, request.headers.get(hdrs.LAST_EVENT_ID, ""))
    return await stream_events(request, events, events.event_id)


async def stream_events(
    request: web.Request, subscription: Subscription, event_id: Callable[[], str] | None = None
) -> web.StreamResponse:
    """Stream events until they end or the client disconnects.

    event_id: returns the position after the latest event. Without it, events are numbered from 0.
    """
    live = request.app[OPEN_STREAMS]
    live.add(subscription)
    response = web.StreamResponse(headers={"Cache-Control": "no-store", "X-Accel-Buffering": "no"})
    response.content_type = "text/event-stream"
    try:
        await response.prepare(request)
        # A client that is cut off before the first event can resume too.
        position = b"" if event_id is None else f"id: {event_id()}\n".encode()
        await write_with_timeout(request, response, b": ledgerd\n%s\n" % position, EVENT_TIMEOUT_S)
        await _write_events(request, response, subscription.__aiter__(), event_id or map(str, count()).__next__)
    except ConnectionError:
        # The client has disconnected, as every browser does in the end.
        pass
    finally:
        live.discard(subscription)
        subscription.close()
    return response


async def end_streams(app: web.Application) -> None:
    """End all live streams, because the node is stopping."""
    live = app[OPEN_STREAMS]
    for subscription in list(live):
        subscription.close()


async def _write_events(
    request: web.Request,
    response: web.StreamResponse,
    events: AsyncIterator[dict[str, Any]],
    event_id: Callable[[], str],
) -> None:
    """Write events until they end, and a comment as keep-alive if there are none for a while."""
    pending = asyncio.ensure_future(events.__anext__())
    try:
        while True:
            done, _ = await asyncio.wait({pending}, timeout=HEARTBEAT_S)
            if not done:
                await write_with_timeout(request, response, b": still here\n\n", EVENT_TIMEOUT_S)
                continue
            try:
                event = pending.result()
            except StopAsyncIteration:
                return
            # Before the next event moves the position.
            position = event_id().encode()
            pending = asyncio.ensure_future(events.__anext__())
            data = msgspec.json.encode(to_json_value(event))
            lines = b"id: %s\nevent: %s\ndata: %s\n\n" % (position, _event_name(event), data)
            await write_with_timeout(request, response, lines, EVENT_TIMEOUT_S)
    finally:
        pending.cancel()


async def get_export(request: web.Request) -> web.StreamResponse:
    """Stream all blocks and transactions from a height up to the last final block, as an audit needs them."""
    node = request.app[CONTEXT].node
    height = max(number_in(request, "from", 1), 1)
    last_height = number_in(request, "to", 0) or None
    return await _stream_file(
        request, lambda: export_chain(node.store, node.genesis, first_height=height, last_height=last_height)
    )


async def get_archive(request: web.Request) -> web.StreamResponse:
    """Stream an archive file by its number. Raises NotFound while its blocks are not all final."""
    context = request.app[CONTEXT]
    node = context.node
    text = request.match_info["number"]
    if not text.isascii() or not text.isdigit() or len(text) > NUMBER_DIGITS_MAX:
        raise EncodingError("invalid archive number", where="number", expected="0 or more", actual=text)
    span = span_of_file(node.chain_id, int(text))
    if span.last_height >= node.engine.final.height:
        raise NotFound(
            "some blocks in this archive are not final yet",
            where="number",
            expected=f"a final height above {span.last_height}",
            actual=node.engine.final.height,
        )
    await check_history_ready(context, node.engine.final.height)
    return await _stream_file(request, lambda: make_archive(node.store, context.reader, span))


async def _stream_file(request: web.Request, make_pieces: Callable[[], Iterator[bytes]]) -> web.StreamResponse:
    """Stream a file while it is being made. Raises Overloaded."""
    running = request.app[EXPORT_SLOTS]
    if running.locked():
        raise Overloaded("too many concurrent exports", expected=f"at most {EXPORTS_MAX}")
    async with running:
        pieces = make_pieces()
        # The first chunk is made before the status is sent, so that an early error is still a problem document.
        chunk = await asyncio.to_thread(_next_chunk, pieces)
        response = web.StreamResponse(headers={"Cache-Control": "no-store"})
        response.content_type = "application/octet-stream"
        await response.prepare(request)
        # A later error cuts the file short. Its reader notices, because the end mark is missing.
        while chunk:
            await write_with_timeout(request, response, chunk, EXPORT_TIMEOUT_S)
            chunk = await asyncio.to_thread(_next_chunk, pieces)
    return response


async def write_with_timeout(request: web.Request, response: web.StreamResponse, data: bytes, seconds: float) -> None:
    """Write a part of a response. Raises ConnectionError if the client has left, or reads nothing for ``seconds``."""
    try:
        async with asyncio.timeout(seconds):
            await response.write(data)
    except TimeoutError:
        if request.transport is not None:
            request.transport.abort()
        raise ConnectionAbortedError from None


def _next_chunk(pieces: Iterator[bytes]) -> bytes:
    """Return the next pieces joined to about CHUNK_BYTES; empty at the end. Call it in a thread: it reads the disk."""
    chunk = bytearray()
    for piece in pieces:
        chunk += piece
        if len(chunk) >= CHUNK_BYTES:
            break
    return bytes(chunk)


def _event_name(event: dict[str, Any]) -> bytes:
    """Return the name of an event. A name that would break the stream's format is replaced."""
    name = str(event.get("event", "event"))
    return name.encode() if name.replace("-", "").replace("_", "").isalnum() and name.isascii() else b"event"
