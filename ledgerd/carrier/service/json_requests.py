"""Reads the JSON bodies of requests to the service, and reports invalid input as such."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import msgspec
from aiohttp import web

from ledger.errors import ConfigError, FieldError, LedgerError, PeerError
from ledgerd.base.http.request_bodies import read_body

BODY_BYTES_MAX: Final = 4096


async def read_json[T](request: web.Request, kind: type[T], *, bytes_max: int = BODY_BYTES_MAX) -> T:
    """Return the body of a request. Raises FieldError."""
    body = await read_body(request, content_type="application/json", bytes_max=bytes_max)
    try:
        return msgspec.json.decode(body, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise FieldError(f"invalid request: {error}", where="body") from None


def read_query[T](request: web.Request, kind: type[T]) -> T:
    """Return the query parameters of a request. Raises FieldError."""
    try:
        return msgspec.convert(dict(request.query), kind, strict=False)
    except msgspec.ValidationError as error:
        raise FieldError(f"invalid request: {error}", where="query") from None


@contextmanager
def as_invalid_input(refusals: tuple[type[LedgerError], ...] = (ConfigError, PeerError)) -> Iterator[None]:
    """Turn a refusal into a FieldError, which has status 400."""
    try:
        yield
    except refusals as error:
        raise FieldError.from_error(error) from None
