"""Reads the JSON bodies of requests to the service, and reports invalid input as such."""

from collections.abc import Iterator
from contextlib import contextmanager

import msgspec
from aiohttp import web

from ledger.errors import ConfigError, FieldError, LedgerError, PeerError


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
