"""Responses of the aiohttp applications: JSON, and errors as problem documents (RFC 9457) without tracebacks.

``type`` is ``urn:ledgerd:problem:`` and the error's code, listed in docs/develop/api.md, "Errors".
"""

import secrets
from collections.abc import Awaitable, Callable
from typing import Any, Final

import msgspec
from aiohttp import web
from aiohttp.http_exceptions import LineTooLong

from ledger.errors import (
    AllowanceExceeded,
    LedgerError,
)
from ledgerd.base.http.errors import ApiError, Internal, MethodNotAllowed, NotFound, TooLarge, problem_of, status_of
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.logs import format_traceback, get_log, log_refusal

PROBLEM_TYPE: Final = "application/problem+json"
RETRY_AFTER_S: Final = 5
"""Time after which clients should try again, if the error is ours and may be temporary."""


def problem_response(error: LedgerError, **more: Any) -> web.Response:
    """Return the response for an error; ``more``: further members of the problem document."""
    document = msgspec.structs.replace(problem_of(error), **more)
    status = document.status
    headers = {}
    if status in {408, 429, 503, 507}:
        headers["Retry-After"] = str(RETRY_AFTER_S)
    if isinstance(error, AllowanceExceeded):
        headers["Retry-After"] = str(max(1, -(-(error.until_ms - now_ms()) // 1000)))
    if status == 401:
        headers["WWW-Authenticate"] = 'Bearer realm="ledgerd"'
    response = json_response(document, status=status, content_type=PROBLEM_TYPE, headers=headers)
    if status == 408:
        response.force_close()
    return response


def json_response(
    value: Any, *, status: int = 200, content_type: str = "application/json", headers: dict[str, str] | None = None
) -> web.Response:
    """Return a response with ``value`` as JSON."""
    return raw_response(msgspec.json.encode(value), status=status, content_type=content_type, headers=headers)


def compressed_json_response(value: Any) -> web.Response:
    """Return JSON that is compressed if the client asks for it. Never use it for secrets, which its size may reveal."""
    response = json_response(value, headers={"Vary": "Accept-Encoding"})
    response.enable_compression()
    return response


def raw_response(
    body: bytes, *, status: int = 200, content_type: str = "application/json", headers: dict[str, str] | None = None
) -> web.Response:
    """Return a response with JSON that is already encoded."""
    headers = {"Cache-Control": "no-store", "X-Content-Type-Options": "nosniff", **(headers or {})}
    return web.Response(body=body, status=status, content_type=content_type, headers=headers)


@web.middleware
async def problem_middleware(
    request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Convert all errors to problem documents."""
    try:
        return await handler(request)
    except LedgerError as error:
        if status_of(error) != 500:
            log_refusal("api", "request refused", error)
            return problem_response(error)
        return _internal_error_response(request, error)
    except web.HTTPException as error:
        return _http_error_response(error)
    except ConnectionError:
        # The client has disconnected. Nobody reads this response, but aiohttp would log an exception as our error.
        return problem_response(ApiError("the client disconnected during the request"))
    except Exception as error:  # noqa: BLE001 - the last line of defence; logged with an id
        return _internal_error_response(request, error)


def _http_error_response(error: web.HTTPException) -> web.StreamResponse:
    """Convert an error of aiohttp to a problem document."""
    if isinstance(error, web.HTTPMethodNotAllowed):
        allowed = ", ".join(sorted(error.allowed_methods))
        response = problem_response(
            MethodNotAllowed("method not allowed", where="method", expected=allowed, actual=error.method)
        )
        response.headers["Allow"] = allowed
        return response
    if error.status == 404:
        hint = "See /openapi.json for the available routes"
        return problem_response(NotFound("no such route", where="path", hint=hint))
    if error.status == 413:
        return problem_response(TooLarge("the body is too large"))
    if error.status < 400:
        raise error
    failure = ApiError(error.reason)
    return problem_response(failure, status=error.status)


def _internal_error_response(request: web.Request, error: Exception) -> web.Response:
    """Log an unexpected error under a new id, and return a response that contains only the id."""
    fault_id = secrets.token_hex(8)
    route = request.match_info.route.resource
    get_log("api").error(
        "request failed",
        fault_id=fault_id,
        method=request.method,
        route=str(route and route.canonical),
        # Without the error's words, which may be a private field.
        traceback=format_traceback(error),
    )
    return problem_response(
        Internal("internal error", hint=f"Give your operator the reference {fault_id}, which is in the log"),
        fault_id=fault_id,
    )


LINE_BYTES_MAX: Final = 32 * 1024
"""Longest URL: ``/v1/energy/pops`` with a thousand places fits."""


class HttpConnection(web.RequestHandler):
    """A connection of aiohttp that reports errors as problem documents.

    Attributes:
        is_lost: whether the connection was closed. ``transport`` is None then, but also during the TLS handshake.
    """

    __slots__ = ("is_lost",)

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.is_lost = False

    def connection_lost(self, error: BaseException | None) -> None:
        """Record that the connection was closed."""
        self.is_lost = True
        super().connection_lost(error)

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,  # noqa: ARG002 - has the bytes in it
    ) -> web.StreamResponse:
        """Return the response to an unreadable request or an error outside the routes, and close the connection."""
        if request.writer.output_size > 0:
            raise ConnectionError("the response has already started")
        if status >= 500:
            self.log_exception("request failed outside its route", exc_info=exc)
            response = problem_response(Internal("internal error"))
        elif isinstance(exc, LineTooLong):
            expected = f"a URL of at most {LINE_BYTES_MAX} bytes, and shorter headers"
            response = problem_response(ApiError("the request line or a header is too long", expected=expected))
        else:
            response = problem_response(ApiError("malformed HTTP request", expected="HTTP/1.1"))
        response.force_close()
        return response
