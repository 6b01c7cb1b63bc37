"""Requests and responses of ``http_server``, and the check of access tokens."""

import base64
import binascii
import hmac
from collections.abc import Collection, Sequence
from hashlib import sha256
from typing import Final, Protocol
from urllib.parse import parse_qsl

import msgspec

from ledgerd.base.http.errors import Forbidden, Unauthorized
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import with_included_roles
from ledgerd.base.runtime.spelling import check_names

FORM_TYPE: Final = "application/x-www-form-urlencoded"
TOKEN_BYTES_MAX: Final = 512
CACHED_TOKENS_MAX: Final = 1_000
"""Maximum number of accepted Authorization headers to remember, so that they need not be hashed again."""
ROLE: Final = "cdr"
"""The role that the token of a proxy needs."""


class Head(msgspec.Struct, frozen=True, gc=False):
    """Method, URL and headers of a request."""

    method: str
    path: bytes
    """Path of the URL, without the query."""
    headers: dict[bytes, bytes]
    """By lower-case name; of several headers with one name, the first."""
    query: bytes = b""
    """Query of the URL as sent, without the question mark."""


class Reply(msgspec.Struct, frozen=True, gc=False):
    """The response to a request."""

    status: int
    body: bytes
    content_type: bytes = b"application/json"
    headers: Sequence[tuple[bytes, bytes]] = ()


class KnownToken(Protocol):
    """A valid access token."""

    @property
    def sha256(self) -> str:
        """Return the SHA-256 of the token, in hex."""

    @property
    def roles(self) -> list[str]:
        """Return the roles of the token."""

    @property
    def ends_ms(self) -> int:
        """Return when the token expires, 0 for never."""


_Tokens = tuple[Sequence[tuple[bytes, bool, int]], dict[bytes, int]]
"""For each token its hash, whether it has the role, and its expiry; and the expiry of each header accepted so far."""


class TokenCheck:
    """Checks whether requests have a valid token with a certain role."""

    def __init__(self, tokens: Sequence[KnownToken], role: str = ROLE) -> None:
        """Accept ``tokens`` that have ``role``."""
        self._role = role
        self.set_tokens(tokens)

    def set_tokens(self, tokens: Sequence[KnownToken]) -> None:
        """Replace the valid tokens."""
        known = [
            (token.sha256.lower().encode(), self._role in with_included_roles(token.roles), token.ends_ms)
            for token in tokens
        ]
        # [order] Replace both at once: another thread may be accepting a header by the earlier tokens.
        self._tokens: _Tokens = known, {}

    def check(self, authorization: bytes) -> None:
        """Raise Unauthorized without a valid token, Forbidden if it lacks the role.

        authorization: the header, with a bearer token, or with a name and the token as password. Some platforms can
        send only the latter (``cred`` of FreeSWITCH).
        """
        known, let_in = self._tokens
        # The dictionary compares bytes only if the hashes are equal, so the duration reveals nothing about tokens.
        ends_ms = let_in.get(authorization)
        if ends_ms == 0:
            return
        may_submit = True
        if ends_ms is None:
            may_submit, ends_ms = _find_token(_token_digest(authorization, self._role), known)
        if 0 < ends_ms <= now_ms():
            raise Unauthorized("the token has expired", where="Authorization", hint="Request a new one")
        if not may_submit:
            raise Forbidden(
                "the token does not have the required role", where="Authorization", expected=f"role {self._role}"
            )
        if len(let_in) < CACHED_TOKENS_MAX:
            let_in[authorization] = ends_ms


def _token_digest(authorization: bytes, role: str) -> bytes:
    """Return the SHA-256 of the token in an Authorization header, in hex. Raises Unauthorized without one."""
    scheme, _, text = authorization.partition(b" ")
    if scheme.lower() == b"basic" and len(text) <= 2 * TOKEN_BYTES_MAX:
        scheme = b"bearer"
        text = password_of(text)
    if scheme.lower() != b"bearer" or not text or len(text) > TOKEN_BYTES_MAX:
        raise Unauthorized("a token is required", where="Authorization", expected=f"Bearer TOKEN with role {role}")
    return sha256(text.strip()).hexdigest().encode()


def _find_token(digest: bytes, known: Sequence[tuple[bytes, bool, int]]) -> tuple[bool, int]:
    """Return whether a token has the role, and when it expires. Raises Unauthorized for an unknown one."""
    # All tokens are compared, each in constant time, so the duration reveals nothing about them.
    found = [(may, ends_ms) for token, may, ends_ms in known if hmac.compare_digest(token, digest)]
    if not found:
        raise Unauthorized("invalid token", where="Authorization")
    return max(found, key=lambda one: (one[0], not one[1], one[1]))


def password_of(credentials: bytes) -> bytes:
    """Return the password in credentials of Basic authentication (RFC 7617), empty if they are invalid."""
    try:
        return base64.b64decode(credentials.strip(), validate=True).partition(b":")[2]
    except binascii.Error, ValueError:
        return b""


def parse_form(form: bytes, known: Collection[str]) -> dict[str, str]:
    """Return the fields of a form or a query by name. Raises FieldError for unknown and repeated ones."""
    # Decode it first: as bytes, parse_qsl accepts only ASCII.
    fields = parse_qsl(form.decode("utf-8", "replace"), keep_blank_values=True)
    check_names([name for name, _ in fields], known)
    return dict(fields)
