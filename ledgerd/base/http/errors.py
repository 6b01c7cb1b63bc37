"""Errors of HTTP requests, and the problem documents (RFC 9457) that describe errors to clients.

``type`` is ``urn:ledgerd:problem:`` and the error's code, listed in docs/develop/api.md, "Errors".
"""

from collections.abc import Iterable
from typing import Final

from msgspec import UNSET

from ledger.errors import (
    AllowanceExceeded,
    ArchiveUnavailable,
    BadSignature,
    ConfigError,
    EncodingError,
    FieldError,
    InvalidTransaction,
    LedgerError,
    NonCanonicalEncoding,
    ProgramTooOld,
    RuleViolation,
    SignerUnavailable,
    StoreDamaged,
    StoreError,
    StoreFull,
    StoreLocked,
    StoreVersion,
    UnusableTransaction,
)
from ledger.texts import Setting
from ledgerd.base.schemas.submissions import HintPart, Problem

URN: Final = "urn:ledgerd:problem:"


class ApiError(LedgerError):
    """Base class of the errors that only the HTTP API reports, such as a missing token or a full node."""

    code = "request"
    status = 400


class Unauthorized(ApiError):
    """The request has no valid access token."""

    code = "unauthorized"
    status = 401


class Forbidden(ApiError):
    """The token lacks the required role."""

    code = "forbidden"
    status = 403


class NotFound(ApiError):
    """There is nothing at this URL."""

    code = "not-found"
    status = 404


class MethodNotAllowed(ApiError):
    """The URL exists, but not for this method."""

    code = "method-not-allowed"
    status = 405


class ContentConflict(ApiError):
    """The submitted record differs from an earlier one of the same call."""

    code = "other-content"
    status = 409


class TooLarge(ApiError):
    """The body of the request is too large."""

    code = "too-large"
    status = 413


class UnsupportedMediaType(ApiError):
    """The endpoint does not accept this type of body."""

    code = "unsupported-media-type"
    status = 415


class UnknownHost(ApiError):
    """The Host header has a name that this node does not serve: it may be an attack by DNS rebinding."""

    code = "unknown-host"
    status = 421


class SomeRecordsRefused(ApiError):
    """Some records of a request were refused; the others are on disk."""

    code = "not-all-kept"
    status = 422


class TooManyRequests(ApiError):
    """The client exceeds its rate limit."""

    code = "too-many-requests"
    status = 429


class HeadTooLarge(ApiError):
    """URL and headers of the request are too long."""

    code = "head-too-large"
    status = 431


class TooSlow(ApiError):
    """The request was not complete in time."""

    code = "too-slow"
    status = 408


class Busy(ApiError):
    """The bodies of all requests in progress together need too much memory."""

    code = "busy"
    status = 503


class Overloaded(ApiError):
    """The node accepts no more data at the moment."""

    code = "overloaded"
    status = 503


class CallEndsInFuture(ApiError):
    """The submitted call ends in the future, because the platform's clock is ahead. It can be sent again later."""

    code = "too-early"
    status = 503


class TransactionRefused(ApiError):
    """The records are valid, but the transaction that the node signed for them was refused, probably due to its key."""

    code = "not-signed"
    status = 503


class NotConfigured(ApiError):
    """The node lacks a key, a secret or another setting that it needs for this request."""

    code = "not-configured"
    status = 503


class ServiceDown(ApiError):
    """Another program of this member, which is needed for this request, does not answer."""

    code = "service-down"
    status = 503


class ChangeNotAllowed(ApiError):
    """The chain or the other carrier does not allow the requested change now."""

    code = "not-done"
    status = 409


class Joining(ApiError):
    """The node is still fetching a snapshot, and has no chain yet."""

    code = "joining"
    status = 503


class Internal(ApiError):
    """An unexpected error of this program."""

    code = "internal"
    status = 500


_STATUS: Final[dict[type[LedgerError], int]] = {
    EncodingError: 400,
    InvalidTransaction: 422,
    UnusableTransaction: 422,
    AllowanceExceeded: 429,
    StoreFull: 507,
    StoreError: 503,
    ConfigError: 503,
    ProgramTooOld: 503,
}
"""HTTP status of each class of errors; subclasses without an entry have that of their base class."""

TITLES: Final[dict[type[LedgerError], str]] = {
    EncodingError: "Invalid encoding",
    NonCanonicalEncoding: "Non-canonical encoding",
    FieldError: "Invalid field",
    InvalidTransaction: "The transaction is invalid",
    BadSignature: "Invalid signature",
    RuleViolation: "Inconsistent record",
    UnusableTransaction: "Not valid in the chain's current state",
    AllowanceExceeded: "Daily allowance exceeded",
    StoreError: "Storage error",
    StoreFull: "The disk is full",
    SignerUnavailable: "The hardware token does not sign",
    StoreDamaged: "The store is damaged",
    StoreLocked: "The store is in use",
    StoreVersion: "Incompatible store version",
    ArchiveUnavailable: "Archived data unavailable",
    ConfigError: "Not configured",
    ProgramTooOld: "The node must be upgraded",
    ApiError: "The request cannot be served",
    Unauthorized: "Authentication required",
    Forbidden: "Permission denied",
    NotFound: "Not found",
    MethodNotAllowed: "Method not allowed",
    ContentConflict: "Already submitted with different content",
    TooLarge: "The body is too large",
    UnsupportedMediaType: "Unsupported media type",
    UnknownHost: "Unknown host",
    SomeRecordsRefused: "Some records were rejected",
    TooManyRequests: "Too many requests",
    HeadTooLarge: "The request cannot be served",
    TooSlow: "The request cannot be served",
    Busy: "The request cannot be served",
    Overloaded: "Overloaded",
    CallEndsInFuture: "The call ends in the future",
    TransactionRefused: "The node's own transaction was rejected",
    NotConfigured: "Not configured",
    ServiceDown: "A required service is not responding",
    ChangeNotAllowed: "Not allowed in the current state",
    Joining: "The node is still joining the chain",
    Internal: "Internal error",
}
"""Title for people of each class of errors; a test compares them with docs/develop/api.md."""


def status_of(error: LedgerError) -> int:
    """Return the HTTP status of the response for an error."""
    if isinstance(error, ApiError):
        return error.status
    if error.code == Overloaded.code:
        return Overloaded.status
    return next((_STATUS[kind] for kind in type(error).__mro__ if kind in _STATUS), 500)


def problem_of(error: LedgerError) -> Problem:
    """Return the problem document (RFC 9457) that describes an error to the client."""
    # ``ledgerd.node.core`` has another class for this error, with the same code.
    kinds = Overloaded.__mro__ if error.code == Overloaded.code else type(error).__mro__
    title = next((TITLES[kind] for kind in kinds if kind in TITLES), "Internal error")
    field = error.setting.name if error.setting else error.where
    hint = error.hint_text.worded(_name_field)
    is_plain_hint = error.hint_text.plain() == hint
    return Problem(
        type=URN + error.code,
        title=title,
        status=status_of(error),
        detail=LedgerError.from_error(error, where=field, hint=hint).sentence(),
        rule=error.rule if isinstance(error, RuleViolation) else "",
        field=field,
        expected=error.expected,
        actual=error.actual,
        hint=hint,
        reason=error.reason if error.setting else "",
        summary="" if is_plain_hint and not error.setting else error.summary(),
        hint_parts=UNSET if is_plain_hint else hint_parts(error.hint_text.without_terminal(lambda _: True)),
    )


def hint_parts(parts: Iterable[str | Setting]) -> list[HintPart]:
    """Return the words and settings of a hint as the API sends them."""
    return [
        HintPart(text=part) if isinstance(part, str) else HintPart(field=part.name, value=part.value)
        for part in parts
        if part
    ]


def _name_field(setting: Setting) -> str:
    return f"{setting.name}={setting.value}" if setting.value else setting.name
