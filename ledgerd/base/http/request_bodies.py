"""Reads the bodies of requests, within limits for their size, their speed and their memory together."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

import msgspec
from aiohttp import hdrs, web

from ledger.errors import FieldError
from ledgerd.base.http.errors import (
    Overloaded,
    TooLarge,
    TooSlow,
    UnsupportedMediaType,
)

BODIES_BYTES_MAX: Final = 256 * 1024 * 1024
"""Maximum size of all request bodies in memory: one body may have 64 MiB, and clients may send slowly."""
JSON_BYTES_MAX: Final = 4096
BODY_PAUSE_S: Final = 30.0
"""The longest wait for more of a body."""
BODY_BYTES_PER_S_MIN: Final = 1024
"""Each wait uses up some of BODY_PAUSE_S, and this many bytes earn a second of it back."""


@dataclass(slots=True)
class BodyMemory:
    """Total size of the request bodies in memory."""

    size: int = 0


BODY_MEMORY: web.AppKey[BodyMemory] = web.AppKey("bodies", BodyMemory)


@contextmanager
def count_body_memory(request: web.Request, body: bytes) -> Iterator[None]:
    """Add the size of a body to ``BodyMemory`` while the context is open, because the body is still in memory."""
    bodies = request.app[BODY_MEMORY]
    bodies.size += len(body)
    try:
        yield
    finally:
        bodies.size -= len(body)


async def body_chunks(request: web.BaseRequest) -> AsyncIterator[bytes]:
    """Yield a body as it arrives. Raises TooSlow if it stalls or only trickles, however fast it began."""
    if request.content.is_eof():
        # A single CDR arrives together with its head, and needs no timer.
        if whole := request.content.read_nowait():
            yield whole
        return
    clock = asyncio.get_running_loop().time
    left_s = BODY_PAUSE_S
    while not request.content.at_eof():
        began_s = clock()
        try:
            async with asyncio.timeout(left_s):
                chunk = await request.content.readany()
        except TimeoutError:
            expected = f"at least {BODY_BYTES_PER_S_MIN} bytes a second, with no pause over {BODY_PAUSE_S:.0f} s"
            raise TooSlow("timed out reading the request", where="body", expected=expected) from None
        left_s = min(BODY_PAUSE_S, left_s - (clock() - began_s) + len(chunk) / BODY_BYTES_PER_S_MIN)
        if chunk:
            yield chunk


async def read_body(request: web.Request, *, content_type: str, bytes_max: int) -> bytes:
    """Return the body of a request.

    Raises UnsupportedMediaType for another type or a compressed body, TooLarge if the body exceeds ``bytes_max``,
    TooSlow if it stalls, and Overloaded if the bodies of all requests together need too much memory.
    """
    if request.content_type != content_type:
        raise UnsupportedMediaType(
            "unsupported content type", where="Content-Type", expected=content_type, actual=request.content_type
        )
    if (request.charset or "utf-8").lower() not in {"utf-8", "utf8"}:
        raise UnsupportedMediaType(
            "JSON must be encoded as UTF-8", where="Content-Type", expected="utf-8", actual=request.charset
        )
    encoding = request.headers.get(hdrs.CONTENT_ENCODING, "identity")
    if encoding.lower() != "identity":
        raise UnsupportedMediaType(
            "encoded request bodies are not supported", where="Content-Encoding", actual=encoding
        )
    return await read_any_body(request, bytes_max=bytes_max)


async def read_any_body(request: web.Request, *, bytes_max: int) -> bytes:
    """Return the body of a request, whatever its type. Raises TooLarge, TooSlow or Overloaded, like ``read_body``."""
    if (request.content_length or 0) > bytes_max:
        raise _too_large(bytes_max)
    bodies = request.app[BODY_MEMORY]
    parts = bytearray()
    try:
        async for chunk in body_chunks(request):
            parts += chunk
            bodies.size += len(chunk)
            if len(parts) > bytes_max:
                raise _too_large(bytes_max)
            if bodies.size > BODIES_BYTES_MAX:
                raise Overloaded(
                    "the server is receiving too much data", where="body", hint="Keep the data and retry later"
                )
        return bytes(parts)
    finally:
        bodies.size -= len(parts)


def _too_large(bytes_max: int) -> TooLarge:
    return TooLarge("the body is too large", where="body", expected=f"at most {bytes_max} bytes")


async def read_json[T](request: web.Request, kind: type[T], *, bytes_max: int = JSON_BYTES_MAX) -> T:
    """Return the body of a request. Raises FieldError."""
    body = await read_body(request, content_type="application/json", bytes_max=bytes_max)
    try:
        return msgspec.json.decode(body, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise FieldError(f"invalid request: {error}", where="body") from None
