"""The routes for sessions, tokens and activity.

Source: docs/operate/access.md.
"""

import asyncio
from typing import Annotated, Final

import msgspec
from aiohttp import hdrs, web

from ledger.errors import ConfigError, FieldError
from ledger.storage.durable_files import is_present
from ledger.texts import Setting
from ledger.util.time_units import DAY_MS
from ledgerd.base.http.access import Bearer, token_digest
from ledgerd.base.http.errors import Forbidden, NotFound, Unauthorized
from ledgerd.base.http.json_responses import json_response
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Content, Parameter, Route
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import ADMIN_ROLES, ROLES, edit_tokens, new_token, read_tokens
from ledgerd.base.schemas.types import Count
from ledgerd.carrier.app.access.auth_proxy import NAME_CHARACTERS_MAX
from ledgerd.carrier.app.access.history import LISTED_MAX, list_activity
from ledgerd.carrier.app.access.sessions import SESSION_MS
from ledgerd.carrier.app.access.sign_in import SIGN_IN
from ledgerd.carrier.backoffice.payments.money_routes import MONEY
from ledgerd.carrier.installation.activity import Activity, record_activity
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.service.carrier_service import SERVICE
from ledgerd.carrier.service.json_requests import as_invalid_input


class SignedInUser(msgspec.Struct, frozen=True):
    """The user of a request. The name is empty if there is none."""

    name: str = ""
    roles: list[str] = []
    is_single_sign_on: bool = False


class TokenRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to give a person or system access."""

    name: str
    roles: Annotated[list[str], msgspec.Meta(min_length=1, max_length=len(ROLES))]
    days: Annotated[int, msgspec.Meta(ge=0, le=3_660)] = 0
    """For how long it is valid; 0: until it is revoked."""


class ListedToken(msgspec.Struct, frozen=True):
    """A token, without its secret."""

    name: str
    roles: list[str]
    ends_ms: int | None


class TokenList(msgspec.Struct, frozen=True):
    """All tokens."""

    tokens: list[ListedToken]


class CreatedToken(msgspec.Struct, frozen=True):
    """A new token, which cannot be shown again."""

    token: str


class ActivityList(msgspec.Struct, frozen=True):
    """What users have done, the latest first."""

    activity: list[Activity]
    has_more: bool


async def get_session(request: web.Request) -> SignedInUser:
    """Return who is signed in."""
    user = request.app[SERVICE].tokens.bearer_of(request)
    return SignedInUser(user.name, sorted(user.roles), not user.digest) if user else SignedInUser()


async def post_session(request: web.Request) -> web.Response:
    """Exchange a token for a session cookie. A session cannot renew itself."""
    sign_in = request.app[SIGN_IN]
    user = request.app[SERVICE].tokens.bearer_of(request)
    has_bearer = request.headers.get(hdrs.AUTHORIZATION, "").lower().startswith("bearer ")
    if user is None or not user.digest or not has_bearer:
        raise Unauthorized("a token is required", where="Authorization", expected="Bearer TOKEN")
    response = json_response(await get_session(request))
    cookie = sign_in.sessions.begin(user.digest, now_ms())
    # TLS ends at a reverse proxy, so only the browser knows whether the page has it.
    is_secure = not request.headers.get(hdrs.ORIGIN, "").startswith("http://")
    response.set_cookie(
        sign_in.cookie, cookie, max_age=SESSION_MS // 1000, secure=is_secure, httponly=True, samesite="Strict"
    )
    return response


async def delete_session(request: web.Request) -> web.Response:
    """Sign out."""
    sign_in = request.app[SIGN_IN]
    response = json_response(SignedInUser())
    await asyncio.to_thread(sign_in.sessions.end, request.cookies.get(sign_in.cookie, ""), now_ms())
    response.del_cookie(sign_in.cookie)
    return response


def _require_admin(request: web.Request) -> Bearer:
    user = request.app[SERVICE].tokens.require(request, ADMIN_ROLES[0])
    if not user.roles.issuperset(ADMIN_ROLES):
        raise Forbidden("only an administrator can manage access", expected=f"roles {', '.join(ADMIN_ROLES)}")
    return user


async def get_tokens(request: web.Request) -> TokenList:
    """List the tokens."""
    _require_admin(request)
    with as_invalid_input():
        tokens = await asyncio.to_thread(read_tokens, request.app[SERVICE].carrier.tokens)
    return TokenList([ListedToken(token.name, token.roles, token.ends_ms or None) for token in tokens])


async def post_token(request: web.Request) -> CreatedToken:
    """Create a token."""
    _require_admin(request)
    service = request.app[SERVICE]
    body = await read_json(request, TokenRequest)
    with as_invalid_input():
        text = await asyncio.to_thread(_create_token, service.carrier, body)
        service.reload_tokens()
    return CreatedToken(text)


def _create_token(carrier: Carrier, wanted: TokenRequest) -> str:
    name = wanted.name.strip()
    if not name.strip(".") or len(name) > NAME_CHARACTERS_MAX or not name.isprintable() or set(name) & set("/{}"):
        raise ConfigError(
            "invalid name",
            where=Setting("name"),
            expected=f"up to {NAME_CHARACTERS_MAX} characters, without slashes or braces",
        )
    if unknown := set(wanted.roles) - ROLES.keys():
        raise ConfigError("unknown role", where=Setting("roles"), expected=", ".join(ROLES), actual=min(unknown))
    text, token = new_token(name, wanted.roles, now_ms() + wanted.days * DAY_MS if wanted.days else 0)
    with edit_tokens(carrier.tokens) as tokens:
        if any(each.name == name for each in tokens):
            raise ConfigError("a token with this name already exists", where=Setting("name"))
        tokens.append(token)
    record_activity(carrier, "access", f"Created the token {name} ({', '.join(wanted.roles)})")
    return text


async def delete_token(request: web.Request) -> TokenList:
    """Revoke a token, which also ends its sessions."""
    service = request.app[SERVICE]
    user = _require_admin(request)
    with as_invalid_input():
        await asyncio.to_thread(_revoke_token, service.carrier, request.match_info["name"], user)
        service.reload_tokens()
    return await get_tokens(request)


def _revoke_token(carrier: Carrier, name: str, user: Bearer) -> None:
    operators = token_digest(carrier.read_admin_token()) if is_present(carrier.admin_token) else ""
    with edit_tokens(carrier.tokens) as tokens:
        token = next((each for each in tokens if each.name == name), None)
        if token is None:
            raise NotFound("no such token", where="name", actual=name)
        if token.sha256.lower() in {user.digest, operators}:
            raise ConfigError("you cannot revoke your own token or the operator's")
        tokens.remove(token)
    record_activity(carrier, "access", f"Revoked the token {name}")


async def get_activity(request: web.Request) -> ActivityList:
    """List who changed rates, trunks, the books or access, and who saw numbers."""
    service = request.app[SERVICE]
    service.tokens.require(request, "settle-read")
    try:
        until_ms = msgspec.convert(request.query.get("until_ms", now_ms()), int, strict=False)
    except msgspec.ValidationError:
        raise FieldError("must be an integer", where="until_ms") from None
    books = await asyncio.to_thread(request.app[MONEY].books.read)
    activity = await asyncio.to_thread(list_activity, service.carrier, books, request.query.get("search", ""), until_ms)
    return ActivityList(activity, has_more=len(activity) == LISTED_MAX)


_USER: Final = {200: Content(SignedInUser)}
ACCESS_ROUTES: Final = (
    Route("GET", "/v1/session", get_session, "getSession", "Get the signed-in user", errors=[401]),
    Route("POST", "/v1/session", post_session, "postSession", "Start a browser session", responses=_USER, errors=[401]),
    Route(
        "DELETE", "/v1/session", delete_session, "deleteSession", "End a browser session", responses=_USER, errors=[401]
    ),
    Route("GET", "/v1/tokens", get_tokens, "getTokens", "List the tokens", roles=ADMIN_ROLES),
    Route(
        "POST",
        "/v1/tokens",
        post_token,
        "postToken",
        "Create a token",
        body=Content(TokenRequest, example={"name": "billing", "roles": ["settle"], "days": 90}),
        roles=ADMIN_ROLES,
    ),
    Route(
        "DELETE",
        "/v1/tokens/{name}",
        delete_token,
        "deleteToken",
        "Revoke a token",
        parameters=[Parameter("name", str, "The token's name.", example="billing")],
        roles=ADMIN_ROLES,
        errors=[404],
    ),
    Route(
        "GET",
        "/v1/activity",
        get_activity,
        "getActivity",
        "List who changed or saw what",
        parameters=[
            Parameter("search", str, "Words that each entry must contain.", example="beta rates"),
            Parameter("until_ms", Count, "The latest time to list. By default, now."),
        ],
        roles=["settle-read"],
        errors=[503],
    ),
)
