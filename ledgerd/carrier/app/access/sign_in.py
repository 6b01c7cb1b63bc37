"""Finds the user of each request to the service, and records who saw telephone numbers.

Source: docs/operate/access.md, "Sign in".
"""

import asyncio
import re
from typing import Final

from aiohttp import hdrs, web
from aiohttp.typedefs import Handler

from ledgerd.base.http.access import VISIT, Bearer, Visit, token_digest
from ledgerd.base.http.errors import Forbidden, Unauthorized
from ledgerd.base.http.reading import SAFE_METHODS, check_reading, is_open, require_token
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.carrier.app.access.auth_proxy import AuthProxy
from ledgerd.carrier.app.access.chain_scope import limit_to_scope
from ledgerd.carrier.app.access.sessions import Sessions
from ledgerd.carrier.installation.activity import ACTOR, record_activity
from ledgerd.carrier.service.carrier_service import CarrierService

_JSON_WEB_TOKEN: Final = re.compile(r"eyJ[\w-]+(?:\.[\w-]*){2,4}", re.ASCII)
_CHAIN: Final = re.compile(r"(?:/v1)?/chains/([^/]+)/")
_RATE_STEP: Final = re.compile(r"/chains/[^/]+/v1/settlement/(rates|agreements)(/.+)?")
_READINGS: Final = {
    "/find": "Searched calls by number or Call-ID",
    "/traffic/search": "Searched calls by number",
    "/cdrs": "Exported CDRs",
    "invoice-checks": "Opened an invoice check",
    "trunk": "Viewed sample calls of trunks",
    "/receipt": "Downloaded a receipt",
}
"""What a request with the private role did, by a part of its path."""


class SignIn:
    """The ways to sign in to one service."""

    def __init__(self, service: CarrierService) -> None:
        """Raises ConfigError."""
        self._service = service
        carrier = service.carrier
        self._proxy = AuthProxy(carrier) if carrier.settings.auth_proxy else None
        self.sessions = Sessions(read_secret(carrier.secret), carrier.ended_sessions)
        # Browsers send a cookie to all ports of its host, where other carriers' services may run.
        self.cookie = f"ledgerd-{carrier.name}"

    @web.middleware
    async def middleware(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Identify the user, and refuse one who may not read what is requested."""
        service = self._service
        if is_open(request.method, request.rel_url.raw_path):
            return await handler(request)
        if VISIT in request and request[VISIT].is_local:
            return await handler(request)
        is_closed = service.carrier.settings.token_for_reading
        visit = request[VISIT] = Visit(self._browser_user(request))
        try:
            user = service.tokens.bearer_of(request)
        except Unauthorized:
            if is_closed:
                raise
            user = None
        if user is not None:
            visit.user = self._limit(request, user, is_closed=is_closed)
        if is_closed:
            # A chain's own API knows which of its routes a request is for.
            is_forwarded = "rest" in request.match_info
            (require_token if is_forwarded else check_reading)(request, service.tokens)
        ACTOR.set(user.name if user else "")
        response = await handler(request)
        if response.status < web.HTTPBadRequest.status_code:
            await self._record(request, visit)
        return response

    def _limit(self, request: web.Request, user: Bearer, *, is_closed: bool) -> Bearer:
        """Return the user with the roles that apply to the request's chain, or to the service. Raises Forbidden."""
        tokens = self._service.tokens_in_force
        chains = next((token.chains for token in tokens if token.sha256.lower() == user.digest), [])
        name = request.match_info.get("chain", "") if request.path.startswith("/chains/") else ""
        runner = self._service.find_chain(name)[0] if name else None
        # A token must not get less than a request without one.
        needs_role = is_closed or request.method not in SAFE_METHODS
        return limit_to_scope(user, chains, runner, is_for_chain=bool(name) and needs_role)

    def _browser_user(self, request: web.Request) -> Bearer | None:
        """Return the user of a request that has no token, by the proxy's headers or the session cookie."""
        scheme, space, token = request.headers.get(hdrs.AUTHORIZATION, "").partition(" ")
        has_bearer = scheme.lower() == "bearer" and bool(space)
        if has_bearer and not self._is_identity_token(token):
            return None
        user = self._proxy.user_of(request) if self._proxy else None
        cookie = "" if has_bearer else request.cookies.get(self.cookie, "")
        if user is None and (digest := self.sessions.token_of(cookie, now_ms())):
            user = self._service.tokens.find(digest)
        # Another site cannot add a header without a preflight request, which the service never approves.
        is_from_own_page = request.method in SAFE_METHODS or "X-Requested-With" in request.headers
        is_cross_site = request.headers.get("Sec-Fetch-Site") in {"cross-site", "same-site"}
        if user is not None and (is_cross_site or not is_from_own_page):
            raise Forbidden("cross-site requests are not allowed", hint="Use the service's own page, or send a token")
        return user

    def _is_identity_token(self, token: str) -> bool:
        """Return whether a token is an identity provider's, which a proxy passes on. It grants nothing here."""
        return bool(_JSON_WEB_TOKEN.fullmatch(token)) and not self._service.tokens.is_listed(token_digest(token))

    async def _record(self, request: web.Request, visit: Visit) -> None:
        carrier = self._service.carrier
        path = request.path
        runner, partner = self._service.find_chain(chain[1] if (chain := _CHAIN.match(path)) else "")
        partner = partner or (runner.sole_partner if runner is not None else "")
        if visit.saw_numbers and not path.startswith("/v1/erasure"):
            text = next((text for part, text in _READINGS.items() if part in path), "Viewed a call")
            await asyncio.to_thread(record_activity, carrier, "numbers", f"{text} ({path})", partner)
        if request.method == hdrs.METH_POST and (step := _RATE_STEP.fullmatch(path)):
            text = (
                "Submitted a rate notice"
                if step[1] == "rates"
                else "Answered an offer"
                if step[2]
                else "Submitted an offer"
            )
            await asyncio.to_thread(record_activity, carrier, "rates", text, partner)


SIGN_IN: Final = web.AppKey("sign_in", SignIn)
